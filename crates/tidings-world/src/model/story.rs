//! The steps of a search, in words.

use std::fmt::Write as _;

use tidings_core::{Delta, Span};

use super::owner::{Change, Deed, KEYS};
use super::real::{DeltaId, Heard, Held, Outcome, Real};
use super::search::MOST_OTHERS;

/// Something that can happen in a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Happening {
    /// The owner does something.
    Deed(Deed),
    /// A node tells another one something that arrives at once.
    Tells { from: Place, to: usize, delta: DeltaId, heard: Heard },
    /// A node sends something that is on its way for a while.
    Sends { from: Place, delta: DeltaId },
    /// A delayed delta arrives, and may arrive again.
    Arrives { to: usize, delta: DeltaId, heard: Heard },
    /// A delayed delta is lost, or has arrived for the last time.
    Lost { delta: DeltaId },
    /// At one of the other nodes, all values expire that can.
    Expires { who: usize },
    /// One of the other nodes starts again, and knows nothing.
    Forgets { who: usize },
}

/// The owner, or one of the other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Owner,
    Other(usize),
}

impl Happening {
    /// This step in words. `names` are the names of the other nodes.
    pub(super) fn tell(&self, real: &Real, names: [&str; MOST_OTHERS]) -> String {
        let name = |place: Place| match place {
            Place::Owner => "the owner",
            Place::Other(other) => names[other],
        };
        match *self {
            Self::Deed(deed) => format!("the owner {}", deed.tell()),
            Self::Tells { from, to, delta, heard } => {
                let told = tell_delta(real.delta(delta));
                let outcome = heard.outcome.tell();
                format!("{} tells {} {told}: {outcome}", name(from), names[to])
            }
            Self::Sends { from, delta } => {
                format!("{} sends {}; it takes a while", name(from), tell_delta(real.delta(delta)))
            }
            Self::Arrives { to, delta, heard } => {
                let told = tell_delta(real.delta(delta));
                let outcome = heard.outcome.tell();
                format!("{} gets, late, {told}: {outcome}", names[to])
            }
            Self::Lost { delta } => format!("on its way no more: {}", tell_delta(real.delta(delta))),
            Self::Expires { who } => format!("at {} all expires that can", names[who]),
            Self::Forgets { who } => format!("{} starts again and knows nothing", names[who]),
        }
    }
}

impl Deed {
    fn tell(self) -> String {
        match self {
            Self::Write([Some(Change::Put), Some(Change::Put)]) => "writes a and b together".to_owned(),
            Self::Write(changes) => {
                let deeds = KEYS.iter().zip(changes).filter_map(|(key, change)| match change? {
                    Change::Put => Some(format!("writes {key}")),
                    Change::Lend => Some(format!("writes {key} for a time")),
                    Change::Delete => Some(format!("deletes {key}")),
                });
                deeds.collect::<Vec<_>>().join(" and, together, ")
            }
            Self::Expire => "lets expire what can".to_owned(),
            Self::Raise(gc) => format!("raises its gc_version to {gc}"),
            Self::GoOn => "begins another life with all that it has".to_owned(),
            Self::StartAnew => "begins another life with nothing".to_owned(),
        }
    }
}

impl Outcome {
    fn tell(self) -> &'static str {
        match self {
            Self::Ignored => "old news",
            Self::Gap => "of no use there",
            Self::Taken => "taken",
        }
    }
}

fn tell_delta(delta: &Delta) -> String {
    let Delta { generation, through, gc, max, .. } = delta;
    let mut told = match &delta.span {
        Span::Forgotten(_) => format!("that life {generation} is forgotten"),
        Span::Reset => format!("everything of life {generation}, through {through}, gc {gc}"),
        Span::After(after) => format!("life {generation} after {after} through {through} of {max}, gc {gc}"),
    };
    told += " (";
    for (place, (key, entry)) in delta.entries.iter().enumerate() {
        let comma = if place > 0 { ", " } else { "" };
        let _ = match Held::of(entry) {
            Held::Nothing => Ok(()),
            Held::Tombstone(version) => write!(told, "{comma}{version}: no {key}"),
            Held::Write(version, mark) if mark.version == version => write!(told, "{comma}{version}: {key}"),
            Held::Write(version, mark) => write!(told, "{comma}{version}: {key} of {}", mark.version),
        };
    }
    if delta.entries.is_empty() {
        told += "no entries";
    }
    told + ")"
}
