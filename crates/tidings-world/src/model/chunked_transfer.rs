//! The model checker's shadow replica, which the core fills from chunks of one key each.
//!
//! The shadow belongs to no particular node. Any node can send the next chunk, for any request, and the
//! finished delta can arrive at any node. A node that receives nothing stands for a source's pinned replica.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use tidings_core::internal::{Assembly, ChunkRequest, ShadowReplica};

use super::memoized_core::{DeltaId, DeterministicBuildHasher, MemoizedCore, NOW, ReplicaId, index_to_u32};

/// The id of an interned shadow replica, together with that shadow's generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ShadowId {
    index: u32,
    pub generation: u8,
}

/// What the arrival of a chunk leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChunkOutcome {
    Partial(ShadowId),
    Complete(DeltaId),
}

/// The interned shadows, and the cached results of adding chunks to them.
#[derive(Default)]
pub(super) struct ChunkedTransfers {
    shadows: Vec<ShadowReplica>,
    outcomes: HashMap<(ReplicaId, Option<ShadowId>), Rc<[ChunkOutcome]>, DeterministicBuildHasher>,
}

impl ChunkedTransfers {
    /// Returns the outcome of every chunk that the replica `sender` can send to the holder of `shadow`.
    pub(super) fn outcomes(
        &mut self,
        core: &mut MemoizedCore,
        sender: ReplicaId,
        shadow_id: Option<ShadowId>,
    ) -> Rc<[ChunkOutcome]> {
        if let Some(cached) = self.outcomes.get(&(sender, shadow_id)) {
            return Rc::clone(cached);
        }
        let generation = core.compact_replica(sender).generation;
        let shadow = shadow_id.map(|id| self.shadows[id.index as usize].clone());
        let mut request = ChunkRequest::default();
        request.cursors.extend(shadow.iter().map(|shadow| shadow.cursor().clone()));
        let mut outcomes = BTreeSet::new();
        for wants_whole_deltas in [false, true] {
            request.wants_whole_deltas = wants_whole_deltas;
            for chunk in core.sendable_chunks(sender, &request) {
                let shadow = shadow.clone().filter(|shadow| shadow.is_continued_by(&chunk));
                assert!(shadow.is_some() || chunk.after.is_none(), "a chunk must fit its request");
                outcomes.insert(match ShadowReplica::assemble(shadow, chunk, NOW) {
                    Assembly::Partial(shadow) => {
                        ChunkOutcome::Partial(ShadowId { index: self.intern(shadow), generation })
                    }
                    Assembly::Complete(delta) => ChunkOutcome::Complete(
                        core.encode_and_intern_delta(delta).expect("chunks add up to a valid delta"),
                    ),
                });
            }
        }
        let outcomes: Rc<[_]> = outcomes.into_iter().collect();
        self.outcomes.insert((sender, shadow_id), Rc::clone(&outcomes));
        outcomes
    }

    fn intern(&mut self, shadow: ShadowReplica) -> u32 {
        let index = self.shadows.iter().position(|known| *known == shadow).unwrap_or_else(|| {
            self.shadows.push(shadow);
            self.shadows.len() - 1
        });
        index_to_u32(index)
    }
}
