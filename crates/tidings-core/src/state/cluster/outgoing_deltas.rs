//! Builds and measures the deltas that a peer lacks.
//!
//! Each method takes the peer's digest entry for one owner and compares it with the local replica, as in
//! Scuttlebutt reconciliation.

use std::cmp::Ordering;

use super::Cluster;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::time::Moment;
use crate::wire::size;

impl Cluster {
    /// Compares this node's state of an owner with a peer's digest entry for that owner. `Greater` means that
    /// this node is ahead of the peer.
    pub(crate) fn compare_digest_entry(&self, peer_entry: &DigestEntry) -> Ordering {
        let certificate_ordering = self.compare_with_death_certificate(peer_entry);
        certificate_ordering.unwrap_or_else(|| {
            self.digest_entry(peer_entry.id).known_revision().cmp(&peer_entry.known_revision())
        })
    }

    /// Builds the next delta for a peer that sent `peer_entry`, using at most `max_bytes`. Returns `None` if
    /// the peer lacks nothing, or if nothing fits.
    pub(crate) fn next_delta(
        &self,
        peer_entry: &DigestEntry,
        now: Moment,
        max_bytes: usize,
    ) -> Option<Delta> {
        if planted!(NeverRelaysSomeOwners)
            && peer_entry.id != self.local_id
            && peer_entry.id.0.is_multiple_of(4)
        {
            return None;
        }
        if let Some(stored) = self.death_certificates.get(peer_entry.id) {
            let delta = Delta::forgotten(peer_entry.id, stored.certificate.to_relative_time(now));
            let can_send = !stored.is_refuted && size::delta_len(&delta) <= max_bytes;
            return can_send.then_some(delta);
        }
        let endpoint = self.endpoint(peer_entry.id)?;
        let source = self.delta_source(peer_entry)?;
        // A delta from a retained tail states the current version, so that the peer asks for the rest. That
        // number may have a longer encoding.
        let max = endpoint.replica().max_version();
        let reserved_bytes = if source.max_version() < max { size::MAX_VARINT_LEN } else { 0 };
        let delta = source.build_delta(
            peer_entry.id,
            &endpoint.introduction(now),
            peer_entry.replica_revision(),
            now,
            max_bytes.checked_sub(reserved_bytes)?,
        )?;
        Some(Delta { max, ..delta })
    }

    /// Returns whether the next version that the peer lacks is too large for a datagram of `datagram_size`
    /// bytes, even on its own.
    pub(crate) fn needs_stream(&self, peer_entry: &DigestEntry, datagram_size: usize) -> bool {
        let max_bytes = size::max_bytes_per_version(datagram_size);
        self.next_version_len(peer_entry, max_bytes) > max_bytes
    }

    pub(crate) fn next_version_len(&self, peer_entry: &DigestEntry, stop_after_bytes: usize) -> usize {
        self.delta_source(peer_entry)
            .map_or(0, |source| source.next_version_len(peer_entry.replica_revision(), stop_after_bytes))
    }

    /// Estimates how many bytes of the owner's state the peer lacks. Counting stops soon after the total
    /// exceeds `stop_after_bytes`.
    pub(crate) fn estimate_missing_bytes(&self, peer_entry: &DigestEntry, stop_after_bytes: usize) -> usize {
        let mut peer_entry = *peer_entry;
        let mut total_bytes = 0;
        // After a retained tail, the peer still lacks the versions since that collection.
        while let Some(source) = self.delta_source(&peer_entry) {
            let bytes = source.estimate_missing_bytes(peer_entry.replica_revision(), stop_after_bytes);
            total_bytes += bytes;
            if bytes == 0 || total_bytes > stop_after_bytes || self.retained_tails.is_empty() {
                break;
            }
            peer_entry.generation = source.generation();
            peer_entry.max = source.max_version();
        }
        total_bytes
    }

    /// Returns an upper bound on the number of the owner's versions that the peer lacks.
    pub(crate) fn versions_behind(&self, peer_entry: &DigestEntry) -> u64 {
        let local_entry = self.digest_entry(peer_entry.id);
        let peer_revision =
            peer_entry.replica_revision().filter(|(generation, _)| *generation == local_entry.generation);
        local_entry.max.0.saturating_sub(peer_revision.map_or(0, |(_, max)| max.0))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{
        SECOND, at_second, death_certificate_delta, delta_with_one_write, first_delta, heartbeat_state,
        node_id, single_node_cluster,
    };
    use super::*;
    use crate::types::key_value::Value;
    use crate::types::node_name::NodeId;
    use crate::types::version::{Generation, Version};

    const MAX_BYTES: usize = 1_000;

    fn digest_entry(id: NodeId, generation: u64, max: u64) -> DigestEntry {
        DigestEntry { id, generation: Generation(generation), max: Version(max) }
    }

    /// Returns the cluster state of the node "ann". It holds generation 2 of the node "bob" up to version 3.
    /// The values of versions 2 and 3 have `value_len` bytes.
    fn cluster_with_one_peer(value_len: usize) -> Cluster {
        let mut ann = single_node_cluster("ann", 9);
        ann.apply_delta(&first_delta("bob", heartbeat_state(2, 1), 0), at_second(0), SECOND);
        for version in [2, 3] {
            let mut delta = delta_with_one_write("bob", version);
            delta.generation = Generation(2);
            delta.entries[0].1.value = Some(Value::from(vec![7; value_len]));
            ann.apply_delta(&delta, at_second(0), SECOND);
        }
        ann
    }

    #[test]
    fn every_outdated_peer_entry_gets_a_delta() {
        let mut ann = single_node_cluster("ann", 99);
        let names: Vec<_> = (0..16).map(|number| format!("node-{number}")).collect();
        for name in &names {
            ann.apply_delta(&delta_with_one_write(name, 1), at_second(0), SECOND);
            let peer_entry = DigestEntry::unknown(node_id(name));
            let delta = ann.next_delta(&peer_entry, at_second(0), MAX_BYTES).unwrap();
            assert_eq!((delta.owner, delta.through), (node_id(name), Version(1)));
            assert_eq!(ann.compare_digest_entry(&peer_entry), Ordering::Greater);
            assert_eq!(ann.next_delta(&delta.digest_entry(), at_second(0), MAX_BYTES), None);
        }
        assert_eq!(ann.next_delta(&DigestEntry::unknown(node_id("stranger")), at_second(0), MAX_BYTES), None);
    }

    #[test]
    fn oversized_or_refuted_death_certificate_is_not_sent() {
        let mut ann = single_node_cluster("ann", 9);
        let bob = node_id("bob");
        ann.apply_delta(&death_certificate_delta("bob", heartbeat_state(1, 5), 0, 100), at_second(0), SECOND);
        let peer_entry = DigestEntry::unknown(bob);
        let delta = ann.next_delta(&peer_entry, at_second(10), MAX_BYTES).unwrap();
        assert_eq!(delta, death_certificate_delta("bob", heartbeat_state(1, 5), 10, 90));
        let delta_len = size::delta_len(&delta);
        assert_eq!(ann.next_delta(&peer_entry, at_second(10), delta_len), Some(delta));
        assert_eq!(ann.next_delta(&peer_entry, at_second(10), delta_len - 1), None);
        ann.on_forgotten_node_heartbeat(bob, heartbeat_state(1, 6), at_second(1));
        assert_eq!(ann.next_delta(&peer_entry, at_second(10), MAX_BYTES), None);
    }

    /// The largest write that fits in a datagram needs no stream, but a write that is one byte larger does.
    #[test]
    fn a_version_too_large_for_a_datagram_needs_a_stream() {
        const DATAGRAM_SIZE: usize = 1_200;
        let max_bytes = size::max_bytes_per_version(DATAGRAM_SIZE);
        let bob = node_id("bob");
        let lagging_entry = digest_entry(bob, 2, 2);
        let fits_datagram = |value_len: &usize| {
            cluster_with_one_peer(*value_len).next_version_len(&lagging_entry, usize::MAX)
                + size::MAX_DELTA_HEADER_LEN
                <= max_bytes + size::MAX_DELTA_HEADER_LEN
        };
        let max_value_len = (1..DATAGRAM_SIZE).take_while(fits_datagram).last().unwrap();
        let at_limit = cluster_with_one_peer(max_value_len);
        let over_limit = cluster_with_one_peer(max_value_len + 1);
        assert_eq!(at_limit.next_version_len(&lagging_entry, usize::MAX), max_bytes);
        assert!(!at_limit.needs_stream(&lagging_entry, DATAGRAM_SIZE));
        assert!(over_limit.needs_stream(&lagging_entry, DATAGRAM_SIZE));
        for peer_entry in [digest_entry(bob, 2, 3), DigestEntry::unknown(node_id("stranger"))] {
            assert!(!over_limit.needs_stream(&peer_entry, DATAGRAM_SIZE));
            assert_eq!(over_limit.next_version_len(&peer_entry, usize::MAX), 0);
        }
    }

    #[test]
    fn estimates_the_bytes_that_a_peer_lacks() {
        let ann = cluster_with_one_peer(100);
        let bob = node_id("bob");
        assert_eq!(ann.estimate_missing_bytes(&digest_entry(bob, 2, 3), MAX_BYTES), 0);
        assert_eq!(ann.estimate_missing_bytes(&DigestEntry::unknown(node_id("stranger")), MAX_BYTES), 0);
        let missing_bytes = ann.estimate_missing_bytes(&digest_entry(bob, 2, 2), MAX_BYTES);
        assert!((100..200).contains(&missing_bytes), "{missing_bytes}");
    }

    #[test]
    fn peer_lag_counts_versions_of_the_current_incarnation() {
        let ann = cluster_with_one_peer(1);
        let bob = node_id("bob");
        for (peer_entry, expected_lag) in [
            (digest_entry(bob, 2, 3), 0),
            (digest_entry(bob, 2, 1), 2),
            (digest_entry(bob, 1, 1), 3),
            (digest_entry(bob, 1, 900), 3),
            (DigestEntry::unknown(bob), 3),
            (digest_entry(bob, 2, 9), 0),
            (DigestEntry::unknown(node_id("stranger")), 0),
        ] {
            assert_eq!(ann.versions_behind(&peer_entry), expected_lag, "{peer_entry:?}");
        }
    }
}
