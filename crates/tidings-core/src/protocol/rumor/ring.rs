//! The ring of ids: all known nodes, in the order of their ids.
//!
//! All nodes that know the same cluster see the same ring. Each node is linked to those that are 1, 4, 16, ... places
//! away. These links lead from any node to any other in few steps, and no node is left to chance. They lead both ways:
//! of the two nodes at the ends of a link, only the one that learns something first has to tell the other. (With links
//! to the nodes 1, 2, 4, ... places ahead, a node is never told by the nodes that it tells. Then it takes half as many
//! messages more to reach all nodes in the same time.)

use crate::types::name::NodeId;

/// The nodes that stand 1, 4, 16, ... places after and before `id` on the ring. `ids` are in rising order. Where a node
/// does not `serve`, the next one that does takes its place. The nearest nodes come first, no node comes twice, and
/// `id` does not come at all.
pub(crate) fn linked_nodes(ids: &[NodeId], id: NodeId, serve: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let place = ids.partition_point(|other| *other < id);
    let count = ids.len();
    let after = |step: usize| ids[(place + step) % count];
    let before = |step: usize| ids[(place + count - step) % count];
    let serves = |other: &NodeId| *other != id && serve(*other);
    let mut found = Vec::with_capacity(8);
    let distances = std::iter::successors(Some(1), |distance| Some(4 * distance));
    for distance in distances.take_while(|distance| 2 * distance <= count) {
        let ahead = (distance..count).map(after).find(serves);
        let behind = (distance..count).map(before).find(serves);
        for next in ahead.into_iter().chain(behind) {
            if !found.contains(&next) {
                found.push(next);
            }
        }
    }
    found
}

/// The nodes [`linked_nodes`] `id`, but at most `most`. If there are fewer, the nearest others that serve are added.
pub(crate) fn select_linked_nodes(
    ids: &[NodeId],
    id: NodeId,
    serve: impl Fn(NodeId) -> bool,
    most: usize,
) -> Vec<NodeId> {
    let mut found = linked_nodes(ids, id, &serve);
    let place = ids.partition_point(|other| *other < id);
    let count = ids.len();
    for next in (1..count).map(|step| ids[(place + step) % count]) {
        if found.len() >= most {
            break;
        }
        if next != id && !found.contains(&next) && serve(next) {
            found.push(next);
        }
    }
    found.truncate(most);
    found
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use super::*;

    fn ids(count: u64) -> Vec<NodeId> {
        (0..count).map(NodeId).collect()
    }

    #[test]
    fn distances_grow_fourfold_both_ways() {
        let all = |_| true;
        assert_eq!(linked_nodes(&ids(40), NodeId(7), all), [8, 6, 11, 3, 23, 31].map(NodeId));
        assert_eq!(linked_nodes(&ids(2), NodeId(1), all), [NodeId(0)]);
        assert_eq!(linked_nodes(&ids(1), NodeId(0), all), []);
    }

    #[test]
    fn whoever_does_not_serve_is_passed_over() {
        let odd = |id: NodeId| id.0 % 2 == 1;
        assert_eq!(linked_nodes(&ids(8), NodeId(0), odd), [1, 7, 5, 3].map(NodeId));
        assert_eq!(linked_nodes(&ids(8), NodeId(0), |_| false), []);
    }

    #[test]
    fn where_few_stand_around_the_nearest_make_up_the_number() {
        assert_eq!(
            select_linked_nodes(&ids(12), NodeId(0), |_| true, 8),
            [1, 11, 4, 8, 2, 3, 5, 6].map(NodeId)
        );
        assert_eq!(select_linked_nodes(&ids(4), NodeId(0), |_| true, 8), [1, 3, 2].map(NodeId));
        assert_eq!(select_linked_nodes(&ids(200), NodeId(0), |id| id.0 < 3, 8), [1, 2].map(NodeId));
    }

    /// The search looks at about as many nodes as it finds, however many stand on the ring.
    #[test]
    fn few_are_looked_at_among_many() {
        for (count, gap, most) in [(100_u64, 1, 10), (100_000, 1, 20), (100_000, 10, 200)] {
            let looked_at = Cell::new(0);
            let serve = |id: NodeId| {
                looked_at.set(looked_at.get() + 1);
                id.0.is_multiple_of(gap)
            };
            let found = linked_nodes(&ids(count), NodeId(7), serve);
            assert!(looked_at.get() <= most, "{} are looked at for {}", looked_at.get(), found.len());
        }
    }

    /// Whichever nodes serve, all of them are reached from one of them, in a few steps.
    #[test]
    fn everybody_is_reached() {
        for (count, gap) in [(1_u64, 2), (2, 2), (31, 3), (128, 2), (100, 7), (1_000, 100)] {
            let ring = ids(count);
            let serve = |id: NodeId| id.0 % gap != 1;
            let serving: BTreeSet<_> = ring.iter().copied().filter(|&id| serve(id)).collect();
            let mut reached = BTreeSet::from([NodeId(0)]);
            let mut steps = 0;
            while reached != serving {
                let next: Vec<_> = reached.iter().flat_map(|&id| linked_nodes(&ring, id, serve)).collect();
                reached.extend(next);
                steps += 1;
                assert!(steps <= 8, "{count} nodes, every {gap}th away");
            }
        }
    }
}
