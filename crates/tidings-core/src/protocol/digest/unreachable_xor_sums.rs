//! A compact encoding of the set of nodes that a node considers unreachable: up to 16 buckets, each the XOR
//! of the ids in it.
//!
//! Every SYN carries these sums. If the receiver's bucket differs from the sender's by a single id, XORing
//! the two sums yields that id. The receiver thus finds an unreachable node that the sender still considers
//! live, and can report the failed probes of that node to the sender.

use crate::types::node_name::NodeId;
use crate::wire::message::MAX_UNREACHABLE_SUMS;

/// Encodes a set of node ids compactly: divides `ids` into buckets, and returns for each bucket the XOR sum
/// of the lower 32 bits of its ids. The number of sums is the number of ids rounded up to a power of two, at
/// most [`MAX_UNREACHABLE_SUMS`], and zero for no ids.
pub(crate) fn xor_sums(ids: &[NodeId]) -> Vec<u32> {
    if ids.is_empty() {
        Vec::new()
    } else {
        xor_into_buckets(ids, ids.len().next_power_of_two().min(MAX_UNREACHABLE_SUMS))
    }
}

fn xor_into_buckets(ids: &[NodeId], bucket_count: usize) -> Vec<u32> {
    let mut sums = vec![0; bucket_count];
    for id in ids {
        sums[bucket_index(*id, bucket_count)] ^= truncated_id(*id);
    }
    sums
}

/// Returns the index of the sum that `id` belongs to, which depends on the upper 32 bits of the id.
fn bucket_index(id: NodeId, bucket_count: usize) -> usize {
    usize::try_from((id.0 >> 32) % bucket_count as u64).unwrap_or_default()
}

#[allow(clippy::cast_possible_truncation)] // The upper half of the id selects the bucket.
fn truncated_id(id: NodeId) -> u32 {
    id.0 as u32
}

/// Returns the entries of `ids` that may be missing from the peer's set of unreachable nodes, whose XOR sums
/// are `peer_sums`. An id is certainly missing if its bucket differs by exactly that id, or if the peer's bucket
/// is empty. If no id is certain, all ids in the differing buckets are returned.
pub(crate) fn ids_missing_from_sums(ids: &[NodeId], peer_sums: &[u32]) -> Vec<NodeId> {
    let mut differences = match peer_sums.len() {
        0 => xor_sums(ids),
        bucket_count => xor_into_buckets(ids, bucket_count),
    };
    for (difference, peer_sum) in differences.iter_mut().zip(peer_sums) {
        *difference ^= peer_sum;
    }
    let difference = |id: NodeId| differences[bucket_index(id, differences.len())];
    let mut missing: Vec<_> = ids.iter().copied().filter(|id| difference(*id) != 0).collect();
    let is_certain = |&id: &NodeId| {
        let peer_sum = peer_sums.get(bucket_index(id, differences.len()));
        difference(id) == truncated_id(id) || peer_sum.is_none_or(|&sum| sum == 0)
    };
    if missing.iter().any(is_certain) {
        missing.retain(is_certain);
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    fn random_ids(count: usize) -> Vec<NodeId> {
        let mut rng = Rng::new(7);
        (0..count).map(|_| NodeId(rng.next_u64())).collect()
    }

    #[test]
    fn xor_sums_reveal_a_few_missing_ids() {
        for (id_count, missing_count) in [(1, 1), (2, 1), (700, 1), (700, 2), (700, 5)] {
            let all_ids = random_ids(id_count);
            let mut peer_sums = xor_sums(&all_ids[missing_count..]);
            let mut found_ids = Vec::new();
            while found_ids.len() < missing_count {
                let candidates = ids_missing_from_sums(&all_ids, &peer_sums);
                assert!(
                    candidates.iter().all(|id| all_ids[..missing_count].contains(id)),
                    "{missing_count} of {id_count}: {candidates:?}"
                );
                found_ids.extend(candidates);
                let peer_ids: Vec<_> = all_ids
                    .iter()
                    .copied()
                    .filter(|id| !all_ids[..missing_count].contains(id) || found_ids.contains(id))
                    .collect();
                peer_sums = xor_sums(&peer_ids);
            }
            assert_eq!(ids_missing_from_sums(&all_ids, &peer_sums), []);
        }
    }

    #[test]
    fn all_ids_count_as_missing_if_the_peer_sends_no_xor_sums() {
        let all_ids = random_ids(700);
        for count in [2, 3, 5, 8, 700] {
            assert_eq!(ids_missing_from_sums(&all_ids[..count], &[]), all_ids[..count]);
        }
        assert_eq!(ids_missing_from_sums(&[], &xor_sums(&all_ids)), []);
    }
}
