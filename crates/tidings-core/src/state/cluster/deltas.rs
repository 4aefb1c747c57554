//! What this node can tell another one, which has an owner as its digest entry says.

use std::cmp::Ordering;

use super::Cluster;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::time::Moment;
use crate::wire::size;

impl Cluster {
    /// Compares what is known here of an owner with what `theirs` says is known there.
    pub(crate) fn compare_digest_entry(&self, theirs: &DigestEntry) -> Ordering {
        let forgotten = self.compare_with_certificate(theirs);
        forgotten
            .unwrap_or_else(|| self.digest_entry(theirs.id).known_revision().cmp(&theirs.known_revision()))
    }

    /// The next delta for a node at `theirs`, in at most `room` bytes.
    pub(crate) fn next_delta(&self, theirs: &DigestEntry, now: Moment, room: usize) -> Option<Delta> {
        if planted!(NeverRelaysSomeOwners) && theirs.id != self.local_id && theirs.id.0.is_multiple_of(4) {
            return None;
        }
        if let Some(held) = self.certificates.get(theirs.id) {
            let delta = Delta::forgotten(theirs.id, held.certificate.to_relative_time(now));
            return Some(delta).filter(|delta| !held.is_refuted && size::delta_len(delta) <= room);
        }
        let endpoint = self.endpoint(theirs.id)?;
        endpoint.replica().build_delta(
            theirs.id,
            &endpoint.introduction(now),
            theirs.replica_revision(),
            now,
            room,
        )
    }

    /// Whether the next delta for a node at `theirs` does not fit a datagram of `datagram` bytes, even alone.
    pub(crate) fn needs_stream(&self, theirs: &DigestEntry, datagram: usize) -> bool {
        let room = size::max_bytes_per_version(datagram);
        self.endpoint(theirs.id)
            .is_some_and(|endpoint| endpoint.replica().next_version_len(theirs.replica_revision()) > room)
    }

    /// The room that the next delta for a node at `theirs` takes.
    pub(crate) fn next_delta_len(&self, theirs: &DigestEntry) -> usize {
        let next = self
            .endpoint(theirs.id)
            .map_or(0, |endpoint| endpoint.replica().next_version_len(theirs.replica_revision()));
        next + size::MAX_DELTA_HEADER_LEN
    }

    /// About how many bytes are left to tell a node at `theirs`. The count ends a little above `enough`.
    pub(crate) fn estimate_missing_bytes(&self, theirs: &DigestEntry, enough: usize) -> usize {
        self.endpoint(theirs.id).map_or(0, |endpoint| {
            endpoint.replica().estimate_missing_bytes(theirs.replica_revision(), enough)
        })
    }

    /// How many versions a node at `theirs` is behind, at most.
    pub(crate) fn versions_behind(&self, theirs: &DigestEntry) -> u64 {
        let ours = self.digest_entry(theirs.id);
        let from = theirs.replica_revision().filter(|(generation, _)| *generation == ours.generation);
        ours.max.0.saturating_sub(from.map_or(0, |(_, max)| max.0))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{
        SECOND, at_second, certificate_delta, first_delta, heartbeat_state, node_id, single_node_cluster,
        write_delta,
    };
    use super::*;
    use crate::types::entry::Value;
    use crate::types::name::NodeId;
    use crate::types::version::{Generation, Version};

    const ROOM: usize = 1_000;

    fn line(id: NodeId, generation: u64, max: u64) -> DigestEntry {
        DigestEntry { id, generation: Generation(generation), max: Version(max) }
    }

    /// Ann, who knows bob through version 3 of his second life. Each write in it has `len` bytes.
    fn knowing_bob(len: usize) -> Cluster {
        let mut ann = single_node_cluster("ann", 9);
        ann.apply_delta(&first_delta("bob", heartbeat_state(2, 1), 0), at_second(0), SECOND);
        for version in [2, 3] {
            let mut delta = write_delta("bob", version);
            delta.generation = Generation(2);
            delta.entries[0].1.value = Some(Value::from(vec![7; len]));
            ann.apply_delta(&delta, at_second(0), SECOND);
        }
        ann
    }

    #[test]
    fn whoever_lacks_something_is_told_it_whatever_its_owner_is_called() {
        let mut ann = single_node_cluster("ann", 99);
        let names: Vec<_> = (0..16).map(|number| format!("node-{number}")).collect();
        for name in &names {
            ann.apply_delta(&write_delta(name, 1), at_second(0), SECOND);
            let theirs = DigestEntry::unknown(node_id(name));
            let told = ann.next_delta(&theirs, at_second(0), ROOM).unwrap();
            assert_eq!((told.owner, told.through), (node_id(name), Version(1)));
            assert_eq!(ann.compare_digest_entry(&theirs), Ordering::Greater);
            assert_eq!(ann.next_delta(&told.digest_entry(), at_second(0), ROOM), None);
        }
        assert_eq!(ann.next_delta(&DigestEntry::unknown(node_id("stranger")), at_second(0), ROOM), None);
    }

    #[test]
    fn a_certificate_is_told_where_it_fits_until_it_is_refuted() {
        let mut ann = single_node_cluster("ann", 9);
        let bob = node_id("bob");
        ann.apply_delta(&certificate_delta("bob", heartbeat_state(1, 5), 0, 100), at_second(0), SECOND);
        let theirs = DigestEntry::unknown(bob);
        let told = ann.next_delta(&theirs, at_second(10), ROOM).unwrap();
        assert_eq!(told, certificate_delta("bob", heartbeat_state(1, 5), 10, 90));
        let len = size::delta_len(&told);
        assert_eq!(ann.next_delta(&theirs, at_second(10), len), Some(told));
        assert_eq!(ann.next_delta(&theirs, at_second(10), len - 1), None);
        ann.on_forgotten_node_heartbeat(bob, heartbeat_state(1, 6), at_second(1));
        assert_eq!(ann.next_delta(&theirs, at_second(10), ROOM), None);
    }

    /// A version of the largest size that fits a datagram, and one with a byte more.
    #[test]
    fn what_no_datagram_carries_needs_a_stream() {
        const DATAGRAM: usize = 1_200;
        let room = size::max_bytes_per_version(DATAGRAM);
        let bob = node_id("bob");
        let behind = line(bob, 2, 2);
        let fits =
            |len: &usize| knowing_bob(*len).next_delta_len(&behind) <= room + size::MAX_DELTA_HEADER_LEN;
        let most = (1..DATAGRAM).take_while(fits).last().unwrap();
        let ann = knowing_bob(most);
        let more = knowing_bob(most + 1);
        assert_eq!(ann.next_delta_len(&behind), room + size::MAX_DELTA_HEADER_LEN);
        assert!(!ann.needs_stream(&behind, DATAGRAM));
        assert!(more.needs_stream(&behind, DATAGRAM));
        for theirs in [line(bob, 2, 3), DigestEntry::unknown(node_id("stranger"))] {
            assert!(!more.needs_stream(&theirs, DATAGRAM));
            assert_eq!(more.next_delta_len(&theirs), size::MAX_DELTA_HEADER_LEN);
        }
    }

    #[test]
    fn what_is_left_to_tell_is_counted_to_a_little_above_what_is_enough() {
        let ann = knowing_bob(100);
        let bob = node_id("bob");
        assert_eq!(ann.estimate_missing_bytes(&line(bob, 2, 3), ROOM), 0);
        assert_eq!(ann.estimate_missing_bytes(&DigestEntry::unknown(node_id("stranger")), ROOM), 0);
        let left = ann.estimate_missing_bytes(&line(bob, 2, 2), ROOM);
        assert!((100..200).contains(&left), "{left}");
    }

    #[test]
    fn the_depth_of_one_who_is_behind_is_in_versions_of_this_life() {
        let ann = knowing_bob(1);
        let bob = node_id("bob");
        for (theirs, depth) in [
            (line(bob, 2, 3), 0),
            (line(bob, 2, 1), 2),
            (line(bob, 1, 1), 3),
            (line(bob, 1, 900), 3),
            (DigestEntry::unknown(bob), 3),
            (line(bob, 2, 9), 0),
            (DigestEntry::unknown(node_id("stranger")), 0),
        ] {
            assert_eq!(ann.versions_behind(&theirs), depth, "{theirs:?}");
        }
    }
}
