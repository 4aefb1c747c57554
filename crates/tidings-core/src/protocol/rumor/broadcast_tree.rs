//! The spanning tree along which an idle cluster pushes an update, so that each node receives one copy.
//!
//! As in Plumtree (Leitão et al. 2007), updates are pushed along a tree, and only announced on the remaining
//! links of the [`ring_overlay`](super::ring_overlay). Unlike in Plumtree, the tree needs no state and no
//! repair messages. Every node computes it from the member list by reverse path forwarding: a node's parent
//! is the linked node that is closest to the writer on the ring.

use super::ring_overlay::link_distances;
use crate::types::node_name::NodeId;

/// Returns the children of the node `id` in the tree whose root is `root`, farthest first. `ring` must be
/// sorted. The result is empty unless `ring` contains both nodes.
pub(crate) fn children(ring: &[NodeId], root: NodeId, id: NodeId) -> Vec<NodeId> {
    let (Ok(root_index), Ok(own_index)) = (ring.binary_search(&root), ring.binary_search(&id)) else {
        return Vec::new();
    };
    let ring_len = ring.len();
    let own_offset = (own_index + ring_len - root_index) % ring_len;
    let mut children: Vec<NodeId> = linked_offsets(own_offset, ring_len)
        .filter(|&offset| parent_offset(offset, ring_len) == Some(own_offset))
        .map(|offset| ring[(root_index + offset) % ring_len])
        .collect();
    // The node exactly opposite is linked in both directions.
    children.dedup();
    // The farthest children have the deepest subtrees, so they should start first.
    children.reverse();
    children
}

/// Returns the position of the parent of the node at `offset`, or `None` for the root. Both positions are
/// counted from the root.
fn parent_offset(offset: usize, ring_len: usize) -> Option<usize> {
    if offset == 0 {
        return None;
    }
    linked_offsets(offset, ring_len).min_by_key(|&linked| linked.min(ring_len - linked))
}

fn linked_offsets(offset: usize, ring_len: usize) -> impl Iterator<Item = usize> {
    link_distances(ring_len)
        .flat_map(move |distance| [(offset + distance) % ring_len, (offset + ring_len - distance) % ring_len])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_reaches_every_node_once_in_few_hops() {
        for node_count in (1..70).chain([128, 1_000]) {
            let ring: Vec<_> = (0..node_count).map(NodeId).collect();
            let root = NodeId(node_count / 3);
            let mut reached = vec![root];
            let mut level = vec![root];
            for _ in 0..node_count.ilog2() + 2 {
                level = level.iter().flat_map(|&id| children(&ring, root, id)).collect();
                reached.extend(&level);
            }
            reached.sort_unstable();
            assert_eq!(reached, ring);
        }
    }
}
