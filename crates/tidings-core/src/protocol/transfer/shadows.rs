//! The shadow replicas of a node, which outlive the fetches that fill them.
//!
//! Sources that have the same version of an owner fill one shadow. A source with a later version continues a
//! copy, so that a challenger which loses its trial has not spoilt the leader's work.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::lru_list::LruList;
use crate::state::cluster::Cluster;
use crate::state::replica::shadow::{Assembly, ShadowReplica};
use crate::types::delta::Delta;
use crate::types::delta_chunk::{ChunkCursor, DeltaChunk};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::time::Moment;
use crate::wire::transfer_section::MAX_CURSORS;

/// The time without a chunk after which a shadow is dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The total size of all shadows, as a multiple of the limit for one replica.
const MAX_TOTAL_REPLICAS: usize = 4;

#[derive(Debug)]
pub(crate) struct Shadows {
    shadows: LruList<ShadowReplica>,
    replica_limits: StateSize,
}

/// The result of [`Shadows::add_chunk`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChunkOutcome {
    Staged,
    /// The node already has the chunk's entries.
    Redundant,
    Complete(Box<Delta>),
    /// The owner's state has this size, which exceeds the node's limits.
    TooLarge(StateSize),
    /// The chunk builds on a shadow that the node does not have.
    Gap,
}

impl Shadows {
    pub(crate) fn new(replica_limits: StateSize) -> Self {
        Self { shadows: LruList::new(MAX_CURSORS, replica_limits.times(MAX_TOTAL_REPLICAS)), replica_limits }
    }

    /// Iterates over the cursors, beginning with the one that advanced last.
    pub(crate) fn cursors(&self) -> impl Iterator<Item = &ChunkCursor> {
        self.shadows.iter().map(ShadowReplica::cursor)
    }

    /// Returns whether a transfer of `owner` has had to start again with a later incarnation.
    pub(crate) fn span_a_restart_of(&self, owner: NodeId) -> bool {
        let generations =
            || self.cursors().filter(|cursor| cursor.owner == owner).map(|cursor| cursor.generation);
        generations().min() != generations().max()
    }

    pub(crate) fn add_chunk(&mut self, chunk: DeltaChunk, now: Moment) -> ChunkOutcome {
        let delta = &chunk.partial_delta;
        if delta.through == delta.max && !chunk.replica_size.is_within(self.replica_limits) {
            return ChunkOutcome::TooLarge(chunk.replica_size);
        }
        let is_same_delta = |shadow: &ShadowReplica| {
            shadow.cursor().through == delta.through && shadow.is_continued_by(&chunk)
        };
        let covers_chunk = |shadow: &ShadowReplica| {
            chunk.last_key.as_ref().is_some_and(|last_key| *last_key <= shadow.cursor().last_key)
        };
        if self.shadows.iter().any(|shadow| is_same_delta(shadow) && covers_chunk(shadow)) {
            return ChunkOutcome::Redundant;
        }
        let mut shadow = self.shadows.take(is_same_delta);
        if shadow.is_none() && chunk.after.is_some() {
            let Some(original) = self.shadows.iter().find(|shadow| shadow.is_continued_by(&chunk)) else {
                return ChunkOutcome::Gap;
            };
            shadow = Some(original.clone());
        }
        match ShadowReplica::assemble(shadow, chunk, now) {
            Assembly::Complete(delta) => ChunkOutcome::Complete(Box::new(delta)),
            Assembly::Partial(shadow) => {
                let size = shadow.size();
                if !size.is_within(self.replica_limits) {
                    return ChunkOutcome::TooLarge(size);
                }
                self.shadows.insert(shadow, size, now);
                ChunkOutcome::Staged
            }
        }
    }

    /// Drops the shadows that are idle, or that the visible replicas have overtaken.
    pub(crate) fn expire(&mut self, cluster: &Cluster, now: Moment) {
        self.shadows.expire(now - IDLE_TIMEOUT);
        self.shadows.retain(|shadow| {
            let &ChunkCursor { owner, generation, through, .. } = shadow.cursor();
            cluster.compare_digest_entry(&DigestEntry { id: owner, generation, max: through }).is_lt()
        });
    }
}
