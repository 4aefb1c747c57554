//! Joins the deltas of an owner on a stream, after one of them was rejected as too large.
//!
//! Deltas come in the order of their versions. If an owner wrote too much and then deleted old keys, the new values come
//! before the tombstones that make room for them. Applied as one delta, they fit.

use std::collections::BTreeSet;

use crate::types::delta::{Delta, DeltaSpan};
use crate::types::state_size::{StateSize, key_value_bytes};

/// A rejected delta, and those that followed it.
#[derive(Debug)]
pub(crate) struct DeltaBacklog {
    merged_delta: Delta,
    bytes: usize,
}

/// What a backlog has come to after another delta.
pub(crate) enum AppendOutcome {
    /// More deltas of the owner are to come.
    Partial(DeltaBacklog),
    /// The backlog reaches the owner's newest version.
    Complete(Delta),
    /// The backlog alone exceeds the limits, so it was dropped.
    TooLarge,
}

impl DeltaBacklog {
    pub(crate) fn new(delta: Delta) -> Self {
        Self { bytes: delta_payload_bytes(&delta), merged_delta: delta }
    }

    /// Whether `next` begins where this backlog ends.
    pub(crate) fn is_continued_by(&self, next: &Delta) -> bool {
        (next.owner, next.generation) == (self.merged_delta.owner, self.merged_delta.generation)
            && next.span == DeltaSpan::After(self.merged_delta.through)
    }

    /// Appends `next`, which [continues](Self::is_continued_by) this backlog.
    pub(crate) fn append(mut self, next: &Delta, limits: StateSize) -> AppendOutcome {
        self.bytes += delta_payload_bytes(next);
        self.merged_delta.entries.extend_from_slice(&next.entries);
        if !(StateSize { keys: self.merged_delta.entries.len(), bytes: self.bytes }).is_within(limits) {
            return AppendOutcome::TooLarge;
        }
        let mut delta = Delta { through: next.through, gc: next.gc, max: next.max, ..self.merged_delta };
        if delta.through < delta.max {
            return AppendOutcome::Partial(Self { merged_delta: delta, bytes: self.bytes });
        }
        // A key that was written again during the stream is there twice. The later write counts.
        let mut seen = BTreeSet::new();
        delta.entries.reverse();
        delta.entries.retain(|(key, _)| seen.insert(key.clone()));
        delta.entries.reverse();
        AppendOutcome::Complete(delta)
    }
}

fn delta_payload_bytes(delta: &Delta) -> usize {
    delta.entries.iter().map(|(key, entry)| key_value_bytes(key, entry.value.as_ref())).sum()
}
