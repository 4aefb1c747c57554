//! The newest entries of a replica, as they were just before a collection of tombstones.
//!
//! A collection covers all of the owner's versions, so a peer that lacks only the last write would need a
//! reset. The tail spares it that. A delta from the tail is one that the replica could have sent before the
//! collection, so to the receiver it is merely a late delta.

use super::Replica;
use crate::types::key_value::Key;
use crate::types::state_size::{StateSize, key_value_bytes};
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
    /// Copies the newest whole versions of `replica`, up to half of its bytes. For a peer that lacks
    /// more, a reset is less than twice as large as the missing versions.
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
            tail_bytes > replica.bytes() / 2
        })?;
        let base_version = first_omitted.version.max(replica.gc_version);
        let entries = replica.entries_after(base_version).map(|(key, entry)| (key.clone(), entry.clone()));
        let replica = Replica::restored(replica.generation, replica.max_version, replica.gc_version, entries);
        Some(Self { base_version, replica })
    }

    pub(crate) fn size(&self) -> StateSize {
        self.replica.size()
    }

    /// Returns whether a peer that has received this tail can go on with `later`.
    pub(crate) fn is_followed_by(&self, later: &Self) -> bool {
        self.leads_to(&later.replica) && self.replica.max_version >= later.base_version
    }

    /// Returns whether a peer that has received this tail needs no reset from `later`.
    pub(crate) fn leads_to(&self, later: &Replica) -> bool {
        self.replica.generation == later.generation
            && (later.gc_version..later.max_version).contains(&self.replica.max_version)
    }

    /// Returns the tail's entries if they continue `peer_revision`.
    pub(crate) fn replica_for_peer(&self, peer_revision: (Generation, Version)) -> Option<&Replica> {
        let (peer_generation, peer_version) = peer_revision;
        let covers_peer = peer_generation == self.replica.generation
            && (self.base_version..self.replica.max_version).contains(&peer_version);
        covers_peer.then_some(&self.replica)
    }
}
