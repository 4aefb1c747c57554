//! Builds the chunks of a delta, which a [`ShadowReplica`](super::shadow::ShadowReplica) puts together again.

use super::{Replica, encoded_entries_len};
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::delta_chunk::{ChunkCursor, ChunkRequest, DeltaChunk, MAX_CATCH_UP_BYTES};
use crate::types::key_value::{Entry, Key};
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Revision, Version};
use crate::wire::size;

impl Replica {
    /// Builds the next chunk for a peer at `peer_revision`, or returns `None` if the peer lacks nothing.
    ///
    /// The chunk continues the furthest of the peer's cursors that this replica can continue. It has at least one
    /// further key, and as many as fit into `max_bytes`.
    #[must_use]
    pub fn build_chunk(
        &self,
        owner: NodeId,
        introduction: &Introduction,
        peer_revision: Option<Revision>,
        request: &ChunkRequest,
        now: Moment,
        max_bytes: usize,
    ) -> Option<DeltaChunk> {
        let (span, _) = self.version_range_for_peer(peer_revision)?;
        let base = span.base_version();
        let through = match self.entries_after(base).next() {
            Some((_, entry)) if span != DeltaSpan::Reset && !request.wants_whole_deltas => entry.version,
            _ => self.max_version,
        };
        let can_continue = |cursor: &&ChunkCursor| {
            (cursor.owner, cursor.generation, cursor.base) == (owner, self.generation, base)
                && (base..=through).contains(&cursor.through)
                && self.catch_up_len(cursor, through) <= MAX_CATCH_UP_BYTES
        };
        let cursor = request.cursors.iter().filter(can_continue).max_by_key(|cursor| &cursor.last_key);

        let mut unsent = self
            .entries
            .starting_at_key(cursor.map_or("", |cursor| cursor.last_key.as_str()))
            .skip_while(|(key, _)| cursor.is_some_and(|cursor| **key <= cursor.last_key))
            .filter(|(_, entry)| base < entry.version && entry.version <= through)
            .peekable();
        let mut entries = Vec::new();
        let mut chunk_bytes = 0;
        while let Some(&(key, entry)) = unsent.peek() {
            chunk_bytes += size::entry_len(base, key, entry);
            if chunk_bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.extend(unsent.next());
        }
        let last_key = unsent.peek().and(entries.last()).map(|&(key, _)| key.clone());
        entries.extend(cursor.into_iter().flat_map(|cursor| self.writes_behind(cursor, through)));
        entries.sort_by_key(|(_, entry)| entry.version);

        let partial_delta = Delta {
            owner,
            generation: self.generation,
            introduction: (base == Version(0)).then(|| introduction.clone()),
            span,
            through,
            gc: self.gc_version,
            max: self.max_version,
            entries: entries.iter().map(|&(key, entry)| (key.clone(), entry.to_relative_time(now))).collect(),
        };
        let after = cursor.map(|cursor| (cursor.through, cursor.last_key.clone()));
        let unchanged_keys =
            cursor.into_iter().flat_map(|cursor| self.keys_to_confirm(cursor)).cloned().collect();
        Some(DeltaChunk { partial_delta, after, unchanged_keys, last_key, replica_size: self.size() })
    }

    /// Returns the bytes that it takes to bring the keys that `cursor` has passed up to `through`.
    fn catch_up_len(&self, cursor: &ChunkCursor, through: Version) -> usize {
        let names_len: usize = self.keys_to_confirm(cursor).map(|key| 1 + key.as_str().len()).sum();
        names_len + encoded_entries_len(self.writes_behind(cursor, through), MAX_CATCH_UP_BYTES)
    }

    /// Iterates over the unchanged keys that `cursor` has passed, if tombstones no longer show all deletions since.
    fn keys_to_confirm(&self, cursor: &ChunkCursor) -> impl Iterator<Item = &Key> {
        self.entries
            .starting_at_key("")
            .take_while(|(key, _)| cursor.through < self.gc_version && **key <= cursor.last_key)
            .filter(|(_, entry)| cursor.base < entry.version && entry.version <= cursor.through)
            .map(|(key, _)| key)
    }

    /// Iterates over the newer writes, up to `through`, to the keys that `cursor` has passed.
    fn writes_behind(&self, cursor: &ChunkCursor, through: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries_after(cursor.through)
            .take_while(move |(_, entry)| entry.version <= through)
            .filter(|(key, _)| **key <= cursor.last_key)
    }
}
