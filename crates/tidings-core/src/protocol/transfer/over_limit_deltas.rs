//! Merges consecutive deltas of one owner on a stream, after the first was rejected for exceeding the size
//! limits.
//!
//! Deltas arrive in version order. If an owner wrote too much and then deleted old keys, the new values
//! arrive before the tombstones that free the space for them. Applied as one merged delta, they fit.

use std::collections::BTreeSet;

use crate::types::delta::{Delta, DeltaSpan};
use crate::types::state_size::{StateSize, key_value_bytes};

/// A delta that was rejected as too large, merged with the deltas that followed it on the same stream.
#[derive(Debug)]
pub(crate) struct OverLimitDeltas {
    merged_delta: Delta,
    payload_bytes: usize,
}

/// The result of appending a delta to [`OverLimitDeltas`].
pub(crate) enum AppendOutcome {
    /// The merged delta has not reached the owner's newest version, so more deltas will follow.
    Partial(OverLimitDeltas),
    /// The merged delta has reached the owner's newest version, and can be applied as this single delta.
    Complete(Delta),
    /// The merged delta alone exceeds this node's size limits for one owner's state, so it was dropped.
    TooLarge,
}

impl OverLimitDeltas {
    pub(crate) fn new(delta: Delta) -> Self {
        Self { payload_bytes: delta_payload_bytes(&delta), merged_delta: delta }
    }

    /// Returns whether `next_delta` belongs to the same incarnation of the same owner, and starts where this
    /// merged delta ends.
    pub(crate) fn is_continued_by(&self, next_delta: &Delta) -> bool {
        (next_delta.owner, next_delta.generation) == (self.merged_delta.owner, self.merged_delta.generation)
            && next_delta.span == DeltaSpan::After(self.merged_delta.through)
    }

    /// Merges `next_delta` into the deltas held so far. The caller must have checked
    /// [`is_continued_by`](Self::is_continued_by).
    pub(crate) fn append(mut self, next_delta: &Delta, limits: StateSize) -> AppendOutcome {
        self.payload_bytes += delta_payload_bytes(next_delta);
        self.merged_delta.entries.extend_from_slice(&next_delta.entries);
        if !(StateSize { keys: self.merged_delta.entries.len(), bytes: self.payload_bytes }).is_within(limits)
        {
            return AppendOutcome::TooLarge;
        }
        let mut delta = Delta {
            through: next_delta.through,
            gc: next_delta.gc,
            max: next_delta.max,
            ..self.merged_delta
        };
        if delta.through < delta.max {
            return AppendOutcome::Partial(Self { merged_delta: delta, payload_bytes: self.payload_bytes });
        }
        // A key that was rewritten during the stream appears twice, so keep only its last write.
        let mut seen_keys = BTreeSet::new();
        delta.entries.reverse();
        delta.entries.retain(|(key, _)| seen_keys.insert(key.clone()));
        delta.entries.reverse();
        AppendOutcome::Complete(delta)
    }
}

fn delta_payload_bytes(delta: &Delta) -> usize {
    delta.entries.iter().map(|(key, entry)| key_value_bytes(key, entry.value.as_ref())).sum()
}
