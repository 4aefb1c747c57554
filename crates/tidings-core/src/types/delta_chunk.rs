//! The parts in which a large delta travels if it has to be applied whole (docs/protocol/transfers.md,
//! "Chunks").
//!
//! Chunks divide a delta by key, not by version. Two sources can hold the same key at different versions, so
//! in version order a key could fall between the chunks of one source and those of the next.

use std::collections::BTreeSet;

use crate::types::delta::Delta;
use crate::types::key_value::Key;
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::version::{Generation, Version};

/// The most bytes that a chunk spends on updating keys that an earlier source has sent. These updates cannot
/// be divided, so beyond this limit the transfer starts again.
pub(crate) const MAX_CATCH_UP_BYTES: usize = 128 << 10;

/// The entries of a delta whose keys lie in one range.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeltaChunk {
    /// The delta with only this chunk's entries. Applying it to a replica would lose the other keys.
    pub partial_delta: Delta,
    /// The `through` version and the last key of the preceding chunk, or `None` in the first chunk. This
    /// chunk also has the writes that were made to earlier keys since that version.
    pub after: Option<(Version, Key)>,
    /// If the chunk [follows a collection](Self::follows_collection), the earlier keys that are unchanged. The
    /// tombstones of the others may be gone.
    pub unchanged_keys: BTreeSet<Key>,
    /// The last key of the range, or `None` in the last chunk.
    pub last_key: Option<Key>,
    /// The size of the sender's replica, by which a receiver can refuse it at the first chunk.
    pub replica_size: StateSize,
}

impl DeltaChunk {
    /// Returns whether the sender has collected tombstones that are newer than the preceding chunk.
    #[must_use]
    pub fn follows_collection(&self) -> bool {
        self.after.as_ref().is_some_and(|(version, _)| *version < self.partial_delta.gc)
    }

    /// Returns the position after this chunk, or `None` if it is the last one.
    #[must_use]
    pub fn end(&self) -> Option<ChunkCursor> {
        let Delta { owner, generation, through, .. } = self.partial_delta;
        let base = self.partial_delta.base_version();
        Some(ChunkCursor { owner, generation, base, through, last_key: self.last_key.clone()? })
    }
}

/// How much of a delta a node has: the entries in `(base, through]` whose keys are at most `last_key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkCursor {
    pub(crate) owner: NodeId,
    pub(crate) generation: Generation,
    pub(crate) base: Version,
    pub(crate) through: Version,
    pub(crate) last_key: Key,
}

/// The chunks that a fetch asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChunkRequest {
    /// Whether no delta may be truncated, because the node is joining.
    pub wants_whole_deltas: bool,
    /// The deltas that the node has in part.
    pub cursors: Vec<ChunkCursor>,
}
