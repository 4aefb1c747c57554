//! The steps of a search, in words.

use std::fmt::Write as _;

use tidings_core::{Delta, DeltaSpan};

use super::memoized_core::{ApplyResult, CompactEntry, DeltaId, DeltaOutcome, MemoizedCore};
use super::owner::{KEYS, KeyChange, OwnerAction};
use super::search::MAX_OTHER_NODES;

/// Something that can happen in a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transition {
    /// The owner does something.
    OwnerAction(OwnerAction),
    /// A node tells another one something that arrives at once.
    DeliverImmediately { from: ModelNode, to: usize, delta: DeltaId, result: ApplyResult },
    /// A node sends something that is on its way for a while.
    SendDelayed { from: ModelNode, delta: DeltaId },
    /// A delayed delta arrives, and may arrive again.
    DeliverDelayed { to: usize, delta: DeltaId, result: ApplyResult },
    /// A delayed delta is lost, or has arrived for the last time.
    DropDelayed { delta: DeltaId },
    /// At one of the other nodes, all values expire that can.
    ExpireValues { node: usize },
    /// One of the other nodes starts again, and knows nothing.
    RestartEmpty { node: usize },
}

/// The owner, or one of the other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ModelNode {
    Owner,
    Other(usize),
}

impl Transition {
    /// This step in words. `names` are the names of the other nodes.
    pub(super) fn describe(&self, real: &MemoizedCore, names: [&str; MAX_OTHER_NODES]) -> String {
        let name = |place: ModelNode| match place {
            ModelNode::Owner => "the owner",
            ModelNode::Other(other) => names[other],
        };
        match *self {
            Self::OwnerAction(deed) => format!("the owner {}", deed.describe()),
            Self::DeliverImmediately { from, to, delta, result: heard } => {
                let told = describe_delta(real.delta(delta));
                let outcome = heard.outcome.describe();
                format!("{} tells {} {told}: {outcome}", name(from), names[to])
            }
            Self::SendDelayed { from, delta } => {
                format!("{} sends {}; it takes a while", name(from), describe_delta(real.delta(delta)))
            }
            Self::DeliverDelayed { to, delta, result: heard } => {
                let told = describe_delta(real.delta(delta));
                let outcome = heard.outcome.describe();
                format!("{} gets, late, {told}: {outcome}", names[to])
            }
            Self::DropDelayed { delta } => {
                format!("on its way no more: {}", describe_delta(real.delta(delta)))
            }
            Self::ExpireValues { node: who } => format!("at {} all expires that can", names[who]),
            Self::RestartEmpty { node: who } => format!("{} starts again and knows nothing", names[who]),
        }
    }
}

impl OwnerAction {
    fn describe(self) -> String {
        match self {
            Self::Write([Some(KeyChange::Put), Some(KeyChange::Put)]) => "writes a and b together".to_owned(),
            Self::Write(changes) => {
                let deeds = KEYS.iter().zip(changes).filter_map(|(key, change)| match change? {
                    KeyChange::Put => Some(format!("writes {key}")),
                    KeyChange::PutExpiring => Some(format!("writes {key} for a time")),
                    KeyChange::Delete => Some(format!("deletes {key}")),
                });
                deeds.collect::<Vec<_>>().join(" and, together, ")
            }
            Self::ExpireValues => "lets expire what can".to_owned(),
            Self::RaiseGcVersion(gc) => format!("raises its gc_version to {gc}"),
            Self::RestartWithState => "begins another life with all that it has".to_owned(),
            Self::RestartEmpty => "begins another life with nothing".to_owned(),
        }
    }
}

impl DeltaOutcome {
    fn describe(self) -> &'static str {
        match self {
            Self::Ignored => "old news",
            Self::Gap => "of no use there",
            Self::Applied => "taken",
        }
    }
}

fn describe_delta(delta: &Delta) -> String {
    let Delta { generation, through, gc, max, .. } = delta;
    let mut told = match &delta.span {
        DeltaSpan::Forgotten(_) => format!("that life {generation} is forgotten"),
        DeltaSpan::Reset => format!("everything of life {generation}, through {through}, gc {gc}"),
        DeltaSpan::After(after) => {
            format!("life {generation} after {after} through {through} of {max}, gc {gc}")
        }
    };
    told += " (";
    for (place, (key, entry)) in delta.entries.iter().enumerate() {
        let comma = if place > 0 { ", " } else { "" };
        let _ = match CompactEntry::from_entry(entry) {
            CompactEntry::Absent => Ok(()),
            CompactEntry::Tombstone(version) => write!(told, "{comma}{version}: no {key}"),
            CompactEntry::Write(version, mark) if mark.version == version => {
                write!(told, "{comma}{version}: {key}")
            }
            CompactEntry::Write(version, mark) => write!(told, "{comma}{version}: {key} of {}", mark.version),
        };
    }
    if delta.entries.is_empty() {
        told += "no entries";
    }
    told + ")"
}
