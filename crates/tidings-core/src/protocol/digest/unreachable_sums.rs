//! Which nodes are unreachable for a node, as a few sums of their ids.
//!
//! A SYN has these sums. Where two nodes differ in few, the sums name them.

use crate::types::name::NodeId;
use crate::wire::message::MAX_UNREACHABLE_SUMS;

/// The sums of `ids`: one for each of them, up to [`MAX_UNREACHABLE_SUMS`], and none if there are no ids.
pub(crate) fn xor_sums(ids: &[NodeId]) -> Vec<u32> {
    if ids.is_empty() {
        Vec::new()
    } else {
        xor_into_buckets(ids, ids.len().next_power_of_two().min(MAX_UNREACHABLE_SUMS))
    }
}

fn xor_into_buckets(ids: &[NodeId], count: usize) -> Vec<u32> {
    let mut sums = vec![0; count];
    ids.iter().for_each(|id| sums[bucket_index(*id, count)] ^= truncated_id(*id));
    sums
}

/// The sum in which `id` is.
fn bucket_index(id: NodeId, count: usize) -> usize {
    usize::try_from((id.0 >> 32) % count as u64).unwrap_or_default()
}

#[allow(clippy::cast_possible_truncation)] // The other half says in which sum it is.
fn truncated_id(id: NodeId) -> u32 {
    id.0 as u32
}

/// Those of `ids` that may be missing in `theirs`. If some sums differ by one id, it is these ids. If each sum differs by
/// several, it is all ids in them.
pub(crate) fn ids_missing_from_sums(ids: &[NodeId], theirs: &[u32]) -> Vec<NodeId> {
    let mut differences = match theirs.len() {
        0 => xor_sums(ids),
        count => xor_into_buckets(ids, count),
    };
    differences.iter_mut().zip(theirs).for_each(|(sum, theirs)| *sum ^= theirs);
    let difference = |id: NodeId| differences[bucket_index(id, differences.len())];
    let mut missing: Vec<_> = ids.iter().copied().filter(|id| difference(*id) != 0).collect();
    if missing.iter().any(|id| difference(*id) == truncated_id(*id)) {
        missing.retain(|id| difference(*id) == truncated_id(*id));
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    fn ids(count: usize) -> Vec<NodeId> {
        let mut rng = Rng::new(7);
        (0..count).map(|_| NodeId(rng.next_u64())).collect()
    }

    #[test]
    fn few_missing_ids_are_named_whatever_else_both_know() {
        for (count, lacking) in [(1, 1), (2, 1), (700, 1), (700, 2), (700, 5)] {
            let all = ids(count);
            let mut known = xor_sums(&all[lacking..]);
            let mut told = Vec::new();
            while told.len() < lacking {
                let named = ids_missing_from_sums(&all, &known);
                assert!(
                    named.iter().all(|id| all[..lacking].contains(id)),
                    "{lacking} of {count}: {named:?}"
                );
                told.extend(named);
                let left: Vec<_> = all
                    .iter()
                    .copied()
                    .filter(|id| !all[..lacking].contains(id) || told.contains(id))
                    .collect();
                known = xor_sums(&left);
            }
            assert_eq!(ids_missing_from_sums(&all, &known), []);
        }
    }

    #[test]
    fn where_much_is_missing_any_may_be() {
        let all = ids(700);
        assert_eq!(ids_missing_from_sums(&all, &[]).len(), 700);
        assert_eq!(ids_missing_from_sums(&[], &xor_sums(&all)), []);
    }
}
