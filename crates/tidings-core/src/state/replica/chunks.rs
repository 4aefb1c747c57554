//! Builds the chunks of a delta, which a [`ShadowReplica`](super::shadow::ShadowReplica) puts together again.

use super::{Replica, encoded_entries_len};
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::delta_chunk::{ChunkCursor, ChunkRequest, DeltaChunk};
use crate::types::key_value::{Entry, Key};
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Revision, Version};
use crate::wire::size;

/// The most bytes that a chunk spends on updating keys that an earlier source has sent. These updates cannot
/// be divided, so beyond this limit the transfer starts again.
const MAX_CATCH_UP_BYTES: usize = 128 << 10;

impl Replica {
    /// Builds the next chunk for a peer at `peer_revision`, or returns `None` if the peer lacks nothing.
    ///
    /// The chunk continues the furthest of the peer's cursors that this replica can continue. It has at least one
    /// further key, and as many as fit into `max_bytes`.
    #[doc(hidden)]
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
                && (self.gc_version <= cursor.through || planted!(ContinuesShadowAcrossCollection))
                && encoded_entries_len(self.writes_behind(cursor, through), MAX_CATCH_UP_BYTES)
                    <= MAX_CATCH_UP_BYTES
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
        Some(DeltaChunk { partial_delta, after, last_key, replica_size: self.size() })
    }

    /// Iterates over the newer writes, up to `through`, to the keys that `cursor` has passed.
    fn writes_behind(&self, cursor: &ChunkCursor, through: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries_after(cursor.through)
            .take_while(move |(_, entry)| entry.version <= through)
            .filter(|(key, _)| **key <= cursor.last_key)
    }
}
