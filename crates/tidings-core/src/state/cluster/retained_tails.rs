//! Keeps a [`ReplicaTail`] for each recent collection of an owner's tombstones.
//!
//! A slow peer can miss several collections while it receives one reset, and would then need the next. If its
//! link can keep up with the owner at all, it misses fewer bytes than the reset has. Tails of the replica's
//! own size therefore let it catch up.

use super::Cluster;
use crate::state::replica::Replica;
use crate::state::replica::tail::ReplicaTail;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;

/// For how many rounds a tail is kept. It may hold values that have since been overwritten or deleted.
const TAIL_RETENTION_ROUNDS: u64 = 900;
/// The maximum number of tails of one owner. Collections are at least ten rounds apart by default.
const MAX_TAILS: usize = 90;

#[derive(Debug)]
pub(super) struct RetainedTail {
    tail: ReplicaTail,
    last_round: u64,
}

impl Cluster {
    /// Keeps the tail of the replica of node `id`, whose tombstones are about to be collected. Earlier tails
    /// stay if they lead to this one, as far as the limits allow.
    pub(crate) fn retain_tail(&mut self, id: NodeId) {
        let mut tails = self.retained_tails.remove(&id).unwrap_or_default();
        let Some(replica) = self.endpoint(id).map(|endpoint| endpoint.replica()) else { return };
        let Some(tail) = ReplicaTail::new(replica) else { return };
        if tails.first().is_some_and(|previous| !previous.tail.is_followed_by(&tail)) {
            tails.clear();
        }
        tails.insert(0, RetainedTail { tail, last_round: self.round + TAIL_RETENTION_ROUNDS });
        tails.truncate(MAX_TAILS);
        let limits = StateSize { bytes: replica.bytes(), ..self.max_state_per_node };
        let mut total = StateSize { keys: 0, bytes: 0 };
        tails.retain(|retained| {
            total.keys += retained.tail.size().keys;
            total.bytes += retained.tail.size().bytes;
            total.is_within(limits)
        });
        self.retained_tails.insert(id, tails);
    }

    /// Drops the tails that are too old, and those of forgotten nodes.
    pub(super) fn expire_tails(&mut self) {
        self.retained_tails.retain(|&id, tails| {
            tails.retain(|retained| self.round <= retained.last_round);
            !tails.is_empty() && self.endpoints.get(id).is_some()
        });
    }

    /// Returns the replica from which to build the next delta for a peer that sent `peer_entry`. This is a
    /// retained tail if that spares the peer a reset. Returns `None` if the owner is unknown.
    pub(crate) fn delta_source(&self, peer_entry: &DigestEntry) -> Option<&Replica> {
        let current = self.endpoint(peer_entry.id)?.replica();
        let tails = self.retained_tails.get(&peer_entry.id).filter(|tails| {
            peer_entry.max < current.gc_version()
                && tails.first().is_some_and(|newest| newest.tail.leads_to(current))
        });
        let tail = tails
            .into_iter()
            .flatten()
            .find_map(|retained| retained.tail.replica_for_peer(peer_entry.replica_revision()?));
        Some(tail.unwrap_or(current))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{SECOND, at_second, delta_with_one_write, node_id, single_node_cluster};
    use super::*;
    use crate::types::delta::{Delta, DeltaSpan};
    use crate::types::key_value::{Entry, Key, Value};
    use crate::types::version::{Generation, Version};
    use crate::wire::size;

    /// Returns a cluster that has seen bob write two values of `value_len` bytes, then write and delete a small
    /// key, and collect its tombstone as version 5.
    fn cluster_after_collection(value_len: usize) -> Cluster {
        let mut cluster = single_node_cluster("ann", 9);
        let writes = [("a", Some(value_len)), ("b", Some(value_len)), ("c", Some(1)), ("c", None)];
        for (version, (key, len)) in (1..).zip(writes) {
            let entry = Entry::new(len.map(|len| Value::from(vec![7; len])), Version(version));
            let entries = vec![(Key::new(key).unwrap(), entry)];
            cluster.apply_delta(
                &Delta { entries, ..delta_with_one_write("bob", version) },
                at_second(0),
                SECOND,
            );
        }
        let collection = Delta { gc: Version(4), entries: Vec::new(), ..delta_with_one_write("bob", 5) };
        cluster.apply_delta(&collection, at_second(0), SECOND);
        cluster
    }

    fn peer_entry(version: u64) -> DigestEntry {
        DigestEntry { id: node_id("bob"), generation: Generation(1), max: Version(version) }
    }

    fn delta_after(cluster: &Cluster, version: u64) -> Delta {
        let peer_entry = peer_entry(version);
        let max_bytes = cluster.next_version_len(&peer_entry, usize::MAX) + size::MAX_DELTA_HEADER_LEN;
        cluster.next_delta(&peer_entry, at_second(0), max_bytes).unwrap()
    }

    #[test]
    fn peer_within_the_tail_gets_the_collected_tombstone() {
        let cluster = cluster_after_collection(3_000);
        let delta = delta_after(&cluster, 2);
        assert_eq!(delta.span, DeltaSpan::After(Version(2)));
        assert_eq!((delta.through, delta.gc, delta.max), (Version(4), Version(0), Version(5)));
        assert_eq!(delta.entries, [(Key::new("c").unwrap(), Entry::new(None, Version(4)))]);
        assert!(!cluster.needs_stream(&peer_entry(2), 1_200));
        assert!(cluster.estimate_missing_bytes(&peer_entry(2), usize::MAX) < 100);
        assert_eq!(delta_after(&cluster, 4).gc, Version(4));
    }

    #[test]
    fn delta_from_the_tail_respects_the_size_limit() {
        let mut cluster = cluster_after_collection(3_000);
        let far_ahead = Delta { span: DeltaSpan::After(Version(5)), ..delta_with_one_write("bob", 1 << 40) };
        cluster.apply_delta(&far_ahead, at_second(0), SECOND);
        assert_eq!(delta_after(&cluster, 2).max, Version(1 << 40));
        for max_bytes in 0..100 {
            let delta = cluster.next_delta(&peer_entry(2), at_second(0), max_bytes);
            assert!(delta.is_none_or(|delta| size::delta_len(&delta) <= max_bytes), "{max_bytes}");
        }
    }

    #[test]
    fn other_lagging_peers_get_a_reset() {
        let cluster = cluster_after_collection(3_000);
        assert_eq!(delta_after(&cluster, 1).span, DeltaSpan::Reset);
        let earlier_incarnation = DigestEntry { generation: Generation(0), ..peer_entry(2) };
        assert!(cluster.needs_stream(&earlier_incarnation, 1_200));
        assert_eq!(delta_after(&cluster_after_collection(100), 2).span, DeltaSpan::Reset);
    }

    #[test]
    fn tail_is_dropped_after_its_retention() {
        let mut cluster = cluster_after_collection(3_000);
        for _ in 0..TAIL_RETENTION_ROUNDS {
            cluster.begin_round();
        }
        assert_eq!(delta_after(&cluster, 2).span, DeltaSpan::After(Version(2)));
        cluster.begin_round();
        assert_eq!(delta_after(&cluster, 2).span, DeltaSpan::Reset);
    }

    #[test]
    fn tail_is_dropped_when_the_incarnation_ends() {
        let mut cluster = cluster_after_collection(3_000);
        cluster.drop_ephemeral_values(node_id("bob"));
        assert_eq!(delta_after(&cluster, 2).span, DeltaSpan::Reset);
    }
}
