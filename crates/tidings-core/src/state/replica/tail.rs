//! The newest entries of a replica, as they were just before a collection of tombstones.
//!
//! A collection covers all of the owner's versions, so a peer that lacks only the last write would need a
//! reset. The tail spares it that. A delta from the tail is one that the replica could have sent before the
//! collection, so to the receiver it is merely a late delta.

use super::Replica;
use crate::types::key_value::Key;
use crate::types::state_size::key_value_bytes;
use crate::types::version::{Generation, Version};

/// A replica of at most this many bytes has no tail, because its reset is cheap.
const MAX_CHEAP_RESET_BYTES: usize = 4 * 1024;

/// A copy of a replica that has only the entries above `base_version`.
#[derive(Debug)]
pub(crate) struct ReplicaTail {
    base_version: Version,
    replica: Replica,
}

impl ReplicaTail {
    /// Copies the newest whole versions of `replica`, up to a quarter of its bytes. For a peer that lacks
    /// more, a reset is less than four times as large as the missing versions.
    ///
    /// Returns `None` if the replica is so small that it needs no tail.
    pub(crate) fn new(replica: &Replica) -> Option<Self> {
        if replica.bytes() <= MAX_CHEAP_RESET_BYTES {
            return None;
        }
        let mut tail_bytes = 0;
        let mut newest_first = replica.entries_from((Version(0), Key::lower_bound())).rev();
        let (_, first_omitted) = newest_first.find(|(key, entry)| {
            tail_bytes += key_value_bytes(key, entry.value.as_ref());
            tail_bytes > replica.bytes() / 4
        })?;
        let base_version = first_omitted.version.max(replica.gc_version);
        let entries = replica.entries_after(base_version).map(|(key, entry)| (key.clone(), entry.clone()));
        let replica = Replica::restored(replica.generation, replica.max_version, replica.gc_version, entries);
        Some(Self { base_version, replica })
    }

    /// Returns the tail's entries if a peer at `peer_revision` would need a reset from the `current` replica,
    /// and no longer would after receiving them.
    pub(crate) fn replica_for_peer(
        &self,
        current: &Replica,
        peer_revision: (Generation, Version),
    ) -> Option<&Replica> {
        let (peer_generation, peer_version) = peer_revision;
        let is_same_incarnation =
            peer_generation == current.generation && self.replica.generation == current.generation;
        let covers_peer = (self.base_version..current.gc_version).contains(&peer_version);
        let reaches_collection =
            (current.gc_version..current.max_version).contains(&self.replica.max_version);
        (is_same_incarnation && covers_peer && reaches_collection).then_some(&self.replica)
    }
}
