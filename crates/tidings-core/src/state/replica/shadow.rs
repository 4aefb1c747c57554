//! Collects the chunks of a delta beside the visible replica, until the delta can be applied whole.

use std::collections::BTreeMap;

use crate::types::delta::Delta;
use crate::types::delta_chunk::{ChunkCursor, DeltaChunk};
use crate::types::key_value::{Entry, Key};
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::Moment;
use crate::types::version::Version;

/// The part of a delta that has arrived. For the keys up to its cursor, it keeps the replica's promise (P1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShadowReplica {
    cursor: ChunkCursor,
    /// The highest version that any source had. Keys that were overwritten up to there may be missing.
    max: Version,
    /// The entries, whose times to live run from the arrival of their chunks.
    entries: BTreeMap<Key, Entry>,
    size: StateSize,
}

/// The result of [`ShadowReplica::assemble`].
#[derive(Debug)]
pub enum Assembly {
    /// Further chunks are needed.
    Partial(ShadowReplica),
    /// The chunk was the last one of this delta.
    Complete(Delta),
}

impl ShadowReplica {
    /// Returns how much of the delta has arrived.
    #[must_use]
    pub fn cursor(&self) -> &ChunkCursor {
        &self.cursor
    }

    pub(crate) fn size(&self) -> StateSize {
        self.size
    }

    /// Returns whether this shadow has everything that `chunk` builds on.
    #[must_use]
    pub fn is_continued_by(&self, chunk: &DeltaChunk) -> bool {
        let cursor = &self.cursor;
        let delta = &chunk.partial_delta;
        (cursor.owner, cursor.generation, cursor.base)
            == (delta.owner, delta.generation, delta.base_version())
            && chunk.after.as_ref().is_none_or(|(version, key)| {
                (*version..=delta.through).contains(&cursor.through) && *key <= cursor.last_key
            })
    }

    /// Adds `chunk` to the `shadow` that it [continues](Self::is_continued_by). A first chunk needs none.
    #[must_use]
    pub fn assemble(shadow: Option<Self>, chunk: DeltaChunk, now: Moment) -> Assembly {
        let end = chunk.end().filter(|_| !planted!(SwapsInIncompleteShadow));
        let lacks_tombstones = chunk.follows_collection() && !planted!(ContinuesShadowAcrossCollection);
        let mut delta = chunk.partial_delta;
        let mut entries = BTreeMap::new();
        let mut bytes = 0;
        if let Some(shadow) = shadow
            && let Some((_, after_key)) = &chunk.after
        {
            delta.max = delta.max.max(shadow.max);
            entries = shadow.entries;
            bytes = shadow.size.bytes;
            if *after_key < shadow.cursor.last_key || lacks_tombstones {
                entries.retain(|key, _| {
                    key <= after_key && (!lacks_tombstones || chunk.unchanged_keys.contains(key))
                });
                bytes = entries.iter().map(|(key, entry)| key_value_bytes(key, entry.value.as_ref())).sum();
            }
        }
        let writes = delta.entries.iter().map(|(key, entry)| (key, entry.value.as_ref()));
        let size = StateSize { keys: entries.len(), bytes }.after_writes(writes, |key| entries.get(key));
        entries.extend(delta.entries.drain(..).map(|(key, entry)| (key, entry.to_local_time(now))));
        if let Some(cursor) = end {
            return Assembly::Partial(Self { cursor, max: delta.max, entries, size });
        }
        delta.entries.extend(entries.into_iter().map(|(key, entry)| (key, entry.to_relative_time(now))));
        delta.entries.sort_by_key(|(_, entry)| entry.version);
        Assembly::Complete(delta)
    }
}
