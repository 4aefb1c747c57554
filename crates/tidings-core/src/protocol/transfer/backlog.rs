//! Joins the deltas of an owner on a stream, after one of them was rejected as too large.
//!
//! Deltas come in the order of their versions. If an owner wrote too much and then deleted old keys, the new values come
//! before the tombstones that make room for them. Applied as one delta, they fit.

use std::collections::BTreeSet;

use crate::types::delta::{Delta, Span};
use crate::types::limits::{Limits, weight};

/// A rejected delta, and those that followed it.
#[derive(Debug)]
pub(crate) struct Backlog {
    delta: Delta,
    bytes: usize,
}

/// What a backlog has come to after another delta.
pub(crate) enum Appended {
    /// More deltas of the owner are to come.
    Partial(Backlog),
    /// The backlog reaches the owner's newest version.
    Complete(Delta),
    /// The backlog alone exceeds the limits, so it was dropped.
    TooLarge,
}

impl Backlog {
    pub(crate) fn new(delta: Delta) -> Self {
        Self { bytes: bytes_of(&delta), delta }
    }

    /// Whether `next` begins where this backlog ends.
    pub(crate) fn is_continued_by(&self, next: &Delta) -> bool {
        (next.owner, next.generation) == (self.delta.owner, self.delta.generation)
            && next.span == Span::After(self.delta.through)
    }

    /// Appends `next`, which [continues](Self::is_continued_by) this backlog.
    pub(crate) fn append(mut self, next: &Delta, limits: Limits) -> Appended {
        self.bytes += bytes_of(next);
        self.delta.entries.extend_from_slice(&next.entries);
        if !(Limits { keys: self.delta.entries.len(), bytes: self.bytes }).is_within(limits) {
            return Appended::TooLarge;
        }
        let mut delta = Delta { through: next.through, gc: next.gc, max: next.max, ..self.delta };
        if delta.through < delta.max {
            return Appended::Partial(Self { delta, bytes: self.bytes });
        }
        // A key that was written again during the stream is there twice. The later write counts.
        let mut seen = BTreeSet::new();
        delta.entries.reverse();
        delta.entries.retain(|(key, _)| seen.insert(key.clone()));
        delta.entries.reverse();
        Appended::Complete(delta)
    }
}

fn bytes_of(delta: &Delta) -> usize {
    delta.entries.iter().map(|(key, entry)| weight(key, entry.value.as_ref())).sum()
}
