//! The overlay along which rumors travel: a ring of all known nodes, sorted by id.
//!
//! Nodes that know the same members compute the same ring. Each node is linked to the nodes 1, 4, 16, ...
//! positions away, so a few hops reach every node, and unlike with random targets no node is missed by
//! chance. The links go in both directions, so only the end of a link that learns an update first has to send
//! it. With one-way links at distances 1, 2, 4, ..., as in Chord, reaching all nodes in the same time takes
//! 50 % more messages.

use crate::types::node_name::NodeId;

/// Returns the nodes that are 1, 4, 16, ... positions after and before `id` on the ring, nearest first. `ids`
/// must be sorted. An ineligible node is replaced by the next eligible one in the same direction. The result
/// has no duplicates and never contains `id`.
pub(crate) fn linked_nodes(ids: &[NodeId], id: NodeId, is_eligible: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let position = ids.partition_point(|other_id| *other_id < id);
    let ring_len = ids.len();
    let node_after = |step: usize| ids[(position + step) % ring_len];
    let node_before = |step: usize| ids[(position + ring_len - step) % ring_len];
    let is_candidate = |other_id: &NodeId| *other_id != id && is_eligible(*other_id);
    let mut linked = Vec::with_capacity(8);
    for distance in link_distances(ring_len) {
        let successor = (distance..ring_len).map(node_after).find(is_candidate);
        let predecessor = (distance..ring_len).map(node_before).find(is_candidate);
        for candidate in successor.into_iter().chain(predecessor) {
            if !linked.contains(&candidate) {
                linked.push(candidate);
            }
        }
    }
    linked
}

/// Returns the distances 1, 4, 16, ... at which nodes are linked on a ring of `ring_len` nodes.
pub(super) fn link_distances(ring_len: usize) -> impl Iterator<Item = usize> {
    std::iter::successors(Some(1), |distance| Some(4 * distance))
        .take_while(move |distance| 2 * distance <= ring_len)
}

/// Returns at most `max_nodes` of the [`linked_nodes`] of `id`. If there are fewer, adds the nearest eligible
/// nodes that follow `id` on the ring.
pub(crate) fn select_linked_nodes(
    ids: &[NodeId],
    id: NodeId,
    is_eligible: impl Fn(NodeId) -> bool,
    max_nodes: usize,
) -> Vec<NodeId> {
    let mut linked = linked_nodes(ids, id, &is_eligible);
    let position = ids.partition_point(|other_id| *other_id < id);
    let ring_len = ids.len();
    for candidate in (1..ring_len).map(|step| ids[(position + step) % ring_len]) {
        if linked.len() >= max_nodes {
            break;
        }
        if candidate != id && !linked.contains(&candidate) && is_eligible(candidate) {
            linked.push(candidate);
        }
    }
    linked.truncate(max_nodes);
    linked
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use super::*;

    fn consecutive_ids(count: u64) -> Vec<NodeId> {
        (0..count).map(NodeId).collect()
    }

    #[test]
    fn links_are_at_powers_of_four_in_both_directions() {
        let always_eligible = |_| true;
        assert_eq!(
            linked_nodes(&consecutive_ids(40), NodeId(7), always_eligible),
            [8, 6, 11, 3, 23, 31].map(NodeId)
        );
        assert_eq!(linked_nodes(&consecutive_ids(2), NodeId(1), always_eligible), [NodeId(0)]);
        assert_eq!(linked_nodes(&consecutive_ids(1), NodeId(0), always_eligible), []);
    }

    #[test]
    fn links_skip_ineligible_nodes() {
        let is_odd = |id: NodeId| id.0 % 2 == 1;
        assert_eq!(linked_nodes(&consecutive_ids(8), NodeId(0), is_odd), [1, 7, 5, 3].map(NodeId));
        assert_eq!(linked_nodes(&consecutive_ids(8), NodeId(0), |_| false), []);
    }

    #[test]
    fn selection_fills_spare_slots_with_nearest_successors() {
        assert_eq!(
            select_linked_nodes(&consecutive_ids(12), NodeId(0), |_| true, 8),
            [1, 11, 4, 8, 2, 3, 5, 6].map(NodeId)
        );
        assert_eq!(select_linked_nodes(&consecutive_ids(4), NodeId(0), |_| true, 8), [1, 3, 2].map(NodeId));
        assert_eq!(
            select_linked_nodes(&consecutive_ids(200), NodeId(0), |id| id.0 < 3, 8),
            [1, 2].map(NodeId)
        );
    }

    /// The number of eligibility checks depends on the number of links, not on the size of the ring.
    #[test]
    fn link_lookup_examines_few_nodes_on_a_large_ring() {
        for (node_count, stride, max_checks) in [(100_u64, 1, 10), (100_000, 1, 20), (100_000, 10, 200)] {
            let check_count = Cell::new(0);
            let is_eligible = |id: NodeId| {
                check_count.set(check_count.get() + 1);
                id.0.is_multiple_of(stride)
            };
            let linked = linked_nodes(&consecutive_ids(node_count), NodeId(7), is_eligible);
            assert!(
                check_count.get() <= max_checks,
                "{} are looked at for {}",
                check_count.get(),
                linked.len()
            );
        }
    }

    /// Following the links from one node reaches all eligible nodes within eight hops, for several patterns
    /// of ineligible nodes.
    #[test]
    fn links_reach_every_eligible_node_in_few_hops() {
        for (node_count, stride) in [(1_u64, 2), (2, 2), (31, 3), (128, 2), (100, 7), (1_000, 100)] {
            let ring = consecutive_ids(node_count);
            let is_eligible = |id: NodeId| id.0 % stride != 1;
            let eligible_ids: BTreeSet<_> = ring.iter().copied().filter(|&id| is_eligible(id)).collect();
            let mut reached = BTreeSet::from([NodeId(0)]);
            let mut steps = 0;
            while reached != eligible_ids {
                let next_hop: Vec<_> =
                    reached.iter().flat_map(|&id| linked_nodes(&ring, id, is_eligible)).collect();
                reached.extend(next_hop);
                steps += 1;
                assert!(steps <= 8, "{node_count} nodes, every {stride}th away");
            }
        }
    }
}
