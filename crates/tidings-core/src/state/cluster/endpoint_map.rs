//! A map from node id to [`EndpointState`], optimised for lookups.
//!
//! The map is a sorted vector of ids with interpolation search. It also supports the range scans that digests
//! need.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::state::cluster::endpoint_state::EndpointState;
use crate::types::node_name::NodeId;

/// The states of all known nodes, including the local node, by node id.
///
/// Every received heartbeat needs a lookup, and thousands of these maps in a simulation do not fit in the CPU
/// cache. The index is therefore a sorted vector instead of a tree. Ids are hashes, so the position of an id
/// can be estimated from its value. The states are stored separately in insertion order, so that an insertion
/// does not shift them.
///
/// Invariants: `ids` is sorted; `states[state_indices[n]]` is the state of `ids[n]`; `states[0]` is the local
/// node's.
#[derive(Debug)]
pub(crate) struct EndpointMap {
    ids: Vec<NodeId>,
    state_indices: Vec<u32>,
    states: Vec<EndpointState>,
    /// The index in `ids` of the last successful lookup. It is cached because one message causes many lookups
    /// of the same node.
    last_found_index: AtomicUsize,
}

impl EndpointMap {
    /// Creates a map that contains only the local node.
    pub(crate) fn new(local_id: NodeId, own_state: EndpointState) -> Self {
        Self {
            ids: vec![local_id],
            state_indices: vec![0],
            states: vec![own_state],
            last_found_index: AtomicUsize::new(0),
        }
    }

    /// Adds a node that is not in the map yet.
    ///
    /// # Panics
    /// Panics if the node is already in the map.
    pub(crate) fn insert(&mut self, id: NodeId, state: EndpointState) {
        let index = self.find_index(id).expect_err("the node must not be in the map yet");
        self.ids.insert(index, id);
        self.state_indices.insert(index, to_state_index(self.states.len()));
        self.states.push(state);
    }

    /// Removes the node `id`, if it is in the map. Panics if `id` is the local node.
    pub(crate) fn remove(&mut self, id: NodeId) {
        let Ok(index) = self.find_index(id) else { return };
        let state_index = self.state_indices[index];
        assert!(state_index > 0, "a node does not forget itself");
        self.ids.remove(index);
        self.state_indices.remove(index);
        self.states.swap_remove(state_index as usize);
        // `swap_remove` has moved the last state into the freed slot, so that state's index must be
        // corrected.
        let last_state_index = to_state_index(self.states.len());
        if let Some(moved_index) =
            self.state_indices.iter_mut().find(|moved_index| **moved_index == last_state_index)
        {
            *moved_index = state_index;
        }
    }

    /// Adds many nodes at once. None of them may be in the map yet.
    pub(crate) fn extend(&mut self, nodes: impl ExactSizeIterator<Item = (NodeId, EndpointState)>) {
        let old_len = self.states.len();
        let count = nodes.len();
        self.ids.reserve_exact(count);
        self.states.reserve_exact(count);
        for (id, state) in nodes {
            self.ids.push(id);
            self.states.push(state);
        }
        let new_state_indices = (old_len..self.states.len()).map(to_state_index);
        let state_indices = self.state_indices.drain(..).chain(new_state_indices);
        let mut sorted_pairs: Vec<_> = self.ids.drain(..).zip(state_indices).collect();
        sorted_pairs.sort_unstable();
        (self.ids, self.state_indices) = sorted_pairs.into_iter().unzip();
    }

    /// Returns the number of known nodes, including the local node.
    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns the state of the local node.
    pub(crate) fn own_endpoint(&self) -> &EndpointState {
        &self.states[0]
    }

    /// Returns the state of the local node for modification.
    pub(crate) fn own_endpoint_mut(&mut self) -> &mut EndpointState {
        &mut self.states[0]
    }

    /// Returns whether the node `id` is known.
    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.find_index(id).is_ok()
    }

    /// Returns the state of the node `id`, or `None` if that node is unknown.
    pub(crate) fn get(&self, id: NodeId) -> Option<&EndpointState> {
        #[cfg(test)]
        tests::count_endpoint_access();
        let index = self.find_index(id).ok()?;
        Some(&self.states[self.state_indices[index] as usize])
    }

    /// Returns the state of the node `id` for modification, or `None` if that node is unknown.
    pub(crate) fn get_mut(&mut self, id: NodeId) -> Option<&mut EndpointState> {
        let index = self.find_index(id).ok()?;
        Some(&mut self.states[self.state_indices[index] as usize])
    }

    /// Returns all node ids in ascending order.
    pub(crate) fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    /// Returns the node ids within `id_range`, in ascending order.
    pub(crate) fn ids_in_range(&self, id_range: RangeInclusive<NodeId>) -> &[NodeId] {
        let start_index = self.ids.partition_point(|id| id < id_range.start());
        let rest = &self.ids[start_index..];
        &rest[..rest.partition_point(|id| id <= id_range.end())]
    }

    /// Iterates over the nodes in order of id, starting at `first_id`.
    pub(crate) fn iter_from_id(&self, first_id: NodeId) -> impl Iterator<Item = (NodeId, &EndpointState)> {
        self.iter_from_index(self.ids.partition_point(|id| *id < first_id))
    }

    /// Iterates over the nodes in order of id, skipping the first `index` of them.
    pub(crate) fn iter_from_index(&self, index: usize) -> impl Iterator<Item = (NodeId, &EndpointState)> {
        let index = index.min(self.ids.len());
        let state_at = |&state_index: &u32| {
            #[cfg(test)]
            tests::count_endpoint_access();
            &self.states[state_index as usize]
        };
        let states = self.state_indices[index..].iter().map(state_at);
        self.ids[index..].iter().copied().zip(states)
    }

    /// Returns the index of `id` in `ids`, or as an error the index at which it would be inserted, like
    /// `binary_search`.
    #[inline]
    fn find_index(&self, id: NodeId) -> Result<usize, usize> {
        let last_index = self.last_found_index.load(Ordering::Relaxed);
        if self.ids.get(last_index) == Some(&id) {
            return Ok(last_index);
        }
        let result = self.interpolation_search(id);
        if let Ok(index) = result {
            self.last_found_index.store(index, Ordering::Relaxed);
        }
        result
    }

    fn interpolation_search(&self, id: NodeId) -> Result<usize, usize> {
        /// The number of ids to scan from the estimated index before falling back to binary search. The real
        /// index is rarely farther away, unless someone chose node names to get particular ids.
        const MAX_LINEAR_SCAN: usize = 32;
        let estimated_index = self.estimate_index(id);
        let (before, after) = self.ids.split_at(estimated_index);
        let scanned_index = if after[0] < id {
            let nearby_ids = &after[..after.len().min(MAX_LINEAR_SCAN)];
            nearby_ids.iter().position(|other_id| *other_id >= id).map(|steps| estimated_index + steps)
        } else {
            let nearby_ids = &before[before.len().saturating_sub(MAX_LINEAR_SCAN)..];
            nearby_ids.iter().rev().position(|other_id| *other_id < id).map(|steps| estimated_index - steps)
        };
        match scanned_index {
            Some(index) if self.ids[index] == id => Ok(index),
            Some(index) => Err(index),
            None => self.ids.binary_search(&id),
        }
    }

    /// Estimates the index of `id` by assuming evenly spread ids, then refines the estimate once using the id
    /// found at that index.
    fn estimate_index(&self, id: NodeId) -> usize {
        let max_index = self.ids.len() - 1;
        let index = self.expected_ids_in_range(id.0).min(max_index);
        let id_at_index = self.ids[index];
        if id_at_index < id {
            (index + self.expected_ids_in_range(id.0 - id_at_index.0)).min(max_index)
        } else {
            index.saturating_sub(self.expected_ids_in_range(id_at_index.0 - id.0))
        }
    }

    /// Returns the expected number of known ids in a range that is `range_width` ids wide.
    #[allow(clippy::cast_possible_truncation)] // The result is at most the number of ids.
    fn expected_ids_in_range(&self, range_width: u64) -> usize {
        ((u128::from(range_width) * self.ids.len() as u128) >> u64::BITS) as usize
    }
}

fn to_state_index(count: usize) -> u32 {
    u32::try_from(count).expect("the configuration allows fewer nodes")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use super::*;
    use crate::state::cluster::endpoint_state::NodeRecord;
    use crate::state::phi_accrual::HeartbeatHistory;
    use crate::state::replica::Replica;
    use crate::types::node_name::NodeName;
    use crate::types::rng::Rng;
    use crate::types::time::Moment;
    use crate::types::version::{Generation, Heartbeat};

    thread_local! {
        static ACCESS_COUNT: Cell<usize> = const { Cell::new(0) };
    }

    pub(super) fn count_endpoint_access() {
        ACCESS_COUNT.set(ACCESS_COUNT.get() + 1);
    }

    /// Returns how many endpoint states were read on this thread since the last call, and resets the counter.
    pub(crate) fn take_access_count() -> usize {
        ACCESS_COUNT.replace(0)
    }

    /// Returns an endpoint state that tests can recognise by its heartbeat.
    fn endpoint_with_heartbeat(heartbeat: u64) -> EndpointState {
        let name = NodeName::new("ann").unwrap();
        let address = ([10, 0, 0, 1], 1).into();
        let record = NodeRecord { replica: Replica::new(Generation(1)), address, name };
        let heartbeat_history = HeartbeatHistory::new(Moment::default(), std::time::Duration::from_secs(1));
        EndpointState::new(record, Heartbeat(heartbeat), Moment::default(), heartbeat_history)
    }

    /// Covers both evenly spread ids and clustered ids, which someone could produce by choosing names.
    #[test]
    fn lookups_match_a_btree_map_for_any_id_distribution() {
        let mut rng = Rng::new(1);
        let distributions: [fn(u64) -> u64; 4] = [
            |random_bits| random_bits,
            |random_bits| random_bits >> 40,
            |random_bits| random_bits | 0xffff << 48,
            |random_bits| {
                if random_bits & 1 == 0 { random_bits >> 50 } else { random_bits }
            },
        ];
        for distribution in distributions {
            for count in [1, 2, 9, 100, 3_000] {
                let ids: Vec<_> = (0..count).map(|_| NodeId(distribution(rng.next_u64()))).collect();
                let mut reference_map = BTreeMap::from([(ids[0], 0)]);
                let mut endpoints = EndpointMap::new(ids[0], endpoint_with_heartbeat(0));
                for (heartbeat, &id) in (0_u64..).zip(&ids) {
                    if let std::collections::btree_map::Entry::Vacant(vacant_entry) = reference_map.entry(id)
                    {
                        vacant_entry.insert(heartbeat);
                        endpoints.insert(id, endpoint_with_heartbeat(heartbeat));
                    }
                }
                assert!(endpoints.ids().iter().eq(reference_map.keys()));
                assert!(reference_map.iter().all(|(&id, &heartbeat)| endpoints.get(id).unwrap().heartbeat == Heartbeat(heartbeat)));
                let random_id = NodeId(distribution(rng.next_u64()));
                assert_eq!(endpoints.contains(random_id), reference_map.contains_key(&random_id));
                let first_id = random_id.min(ids[0]);
                let last_id = random_id.max(ids[0]);
                assert!(
                    endpoints
                        .ids_in_range(first_id..=last_id)
                        .iter()
                        .eq(reference_map.range(first_id..=last_id).map(|(id, _)| id))
                );
                assert!(
                    endpoints
                        .iter_from_id(first_id)
                        .map(|(id, _)| id)
                        .eq(reference_map.range(first_id..).map(|(&id, _)| id))
                );
            }
        }
    }

    #[test]
    fn removing_a_node_leaves_the_others_intact() {
        let mut endpoints = EndpointMap::new(NodeId(50), endpoint_with_heartbeat(50));
        endpoints.extend([90, 10, 60, 70].map(|id| (NodeId(id), endpoint_with_heartbeat(id))).into_iter());
        for id in [60, 70, 61] {
            endpoints.remove(NodeId(id));
        }
        assert_eq!(endpoints.ids(), [10, 50, 90].map(NodeId));
        assert!(endpoints.iter_from_id(NodeId(0)).all(|(id, state)| state.heartbeat == Heartbeat(id.0)));
        endpoints.insert(NodeId(60), endpoint_with_heartbeat(60));
        assert_eq!(endpoints.get(NodeId(60)).unwrap().heartbeat, Heartbeat(60));
    }

    #[test]
    fn extend_is_equivalent_to_inserting_one_by_one() {
        let mut endpoints = EndpointMap::new(NodeId(50), endpoint_with_heartbeat(50));
        endpoints.insert(NodeId(70), endpoint_with_heartbeat(70));
        endpoints.extend([90, 10, 60].map(|id| (NodeId(id), endpoint_with_heartbeat(id))).into_iter());
        assert_eq!(endpoints.ids(), [10, 50, 60, 70, 90].map(NodeId));
        assert!(endpoints.iter_from_id(NodeId(0)).all(|(id, state)| state.heartbeat == Heartbeat(id.0)));
        assert_eq!(endpoints.own_endpoint().heartbeat, Heartbeat(50));
    }
}
