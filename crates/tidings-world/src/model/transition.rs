//! The transitions of the model checker, and the descriptions with which they appear in a counterexample.

use std::fmt::Write as _;

use tidings_core::internal::{Delta, DeltaSpan};

use super::key_owner::{KEYS, KeyChange, OwnerAction};
use super::memoized_core::{CompactKeyEntry, DeltaApplyResult, DeltaId, DeltaOutcome, MemoizedCore};
use super::state_space_search::MAX_NON_OWNER_NODES;

/// One atomic change from a state of the model to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transition {
    /// The owner writes, collects tombstones, expires values or restarts.
    OwnerAction(OwnerAction),
    /// A node sends a delta that another node receives immediately.
    DeliverDeltaImmediately { from: ModelNode, to: usize, delta: DeltaId, result: DeltaApplyResult },
    /// A node sends a delta that stays in flight.
    SendDelayedDelta { from: ModelNode, delta: DeltaId },
    /// An in-flight delta arrives at a node, and stays in flight so that it can arrive again.
    DeliverDelayedDelta { to: usize, delta: DeltaId, result: DeltaApplyResult },
    /// An in-flight delta is removed, because it is lost or has arrived for the last time.
    DropDelayedDelta { delta: DeltaId },
    /// A node sends a chunk that does not complete the shadow replica.
    SendChunk { from: ModelNode },
    /// A node sends the last chunk, and the receiver applies the assembled delta.
    CompleteShadow { from: ModelNode, to: usize, delta: DeltaId, result: DeltaApplyResult },
    /// All values that can expire do so at one non-owner node.
    ExpireValues { node: usize },
    /// A non-owner node restarts, and loses its replica of the owner's state.
    RestartWithoutState { node: usize },
}

/// A node in the model: the owner, or one of the other nodes by its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ModelNode {
    Owner,
    NonOwner(usize),
}

impl Transition {
    /// Describes the transition for a counterexample. `names` holds the names of the nodes other than the
    /// owner.
    pub(super) fn describe(&self, core: &MemoizedCore, names: [&str; MAX_NON_OWNER_NODES]) -> String {
        let node_name = |node: ModelNode| match node {
            ModelNode::Owner => "the owner",
            ModelNode::NonOwner(index) => names[index],
        };
        match *self {
            Self::OwnerAction(action) => format!("the owner {}", action.describe()),
            Self::DeliverDeltaImmediately { from, to, delta, result } => {
                let delta_text = describe_delta(core.delta(delta));
                let outcome = result.outcome.describe();
                format!("{} delivers to {} {delta_text}: {outcome}", node_name(from), names[to])
            }
            Self::SendDelayedDelta { from, delta } => {
                format!("{} sends {}, which is delayed", node_name(from), describe_delta(core.delta(delta)))
            }
            Self::DeliverDelayedDelta { to, delta, result } => {
                let delta_text = describe_delta(core.delta(delta));
                let outcome = result.outcome.describe();
                format!("{} receives the delayed {delta_text}: {outcome}", names[to])
            }
            Self::DropDelayedDelta { delta } => {
                format!("the network drops the delayed {}", describe_delta(core.delta(delta)))
            }
            Self::SendChunk { from } => format!("{} sends a chunk to the shadow replica", node_name(from)),
            Self::CompleteShadow { from, to, delta, result } => {
                let delta_text = describe_delta(core.delta(delta));
                let outcome = result.outcome.describe();
                format!(
                    "with a chunk from {}, {} completes {delta_text}: {outcome}",
                    node_name(from),
                    names[to]
                )
            }
            Self::ExpireValues { node } => format!("{} expires all values that have a TTL", names[node]),
            Self::RestartWithoutState { node } => format!("{} restarts without its state", names[node]),
        }
    }
}

impl OwnerAction {
    fn describe(self) -> String {
        match self {
            Self::Write([Some(KeyChange::Put), Some(KeyChange::Put)]) => "writes a and b together".to_owned(),
            Self::Write(changes) => {
                let descriptions = KEYS.iter().zip(changes).filter_map(|(key, change)| match change? {
                    KeyChange::Put => Some(format!("writes {key}")),
                    KeyChange::PutExpiring => Some(format!("writes {key} with a TTL")),
                    KeyChange::Delete => Some(format!("deletes {key}")),
                });
                descriptions.collect::<Vec<_>>().join(" and in the same write ")
            }
            Self::ExpireValues => "expires all values that have a TTL".to_owned(),
            Self::RaiseGcVersion(gc_version) => format!("raises its gc_version to {gc_version}"),
            Self::RestartWithState => "restarts with its state".to_owned(),
            Self::RestartWithoutState => "restarts without its state".to_owned(),
        }
    }
}

impl DeltaOutcome {
    fn describe(self) -> &'static str {
        match self {
            Self::IgnoredAsStale => "ignored as stale",
            Self::VersionGap => "ignored because earlier versions are missing",
            Self::Applied => "applied",
        }
    }
}

fn describe_delta(delta: &Delta) -> String {
    let Delta { generation, through, gc, max, .. } = delta;
    let mut text = match &delta.span {
        DeltaSpan::Forgotten(_) => format!("notice that generation {generation} is forgotten"),
        DeltaSpan::Reset => format!("full state of generation {generation}, through {through}, gc {gc}"),
        DeltaSpan::After(after) => {
            format!("delta of generation {generation} after {after} through {through} of {max}, gc {gc}")
        }
    };
    text += " (";
    for (position, (key, entry)) in delta.entries.iter().enumerate() {
        let separator = if position > 0 { ", " } else { "" };
        let _ = match CompactKeyEntry::from_entry(entry) {
            CompactKeyEntry::Absent => Ok(()),
            CompactKeyEntry::Tombstone(version) => write!(text, "{separator}{version}: {key} deleted"),
            CompactKeyEntry::Value(version, tag) if tag.version == version => {
                write!(text, "{separator}{version}: {key}")
            }
            CompactKeyEntry::Value(version, tag) => {
                write!(text, "{separator}{version}: {key} as written in {}", tag.version)
            }
        };
    }
    if delta.entries.is_empty() {
        text += "no entries";
    }
    text + ")"
}
