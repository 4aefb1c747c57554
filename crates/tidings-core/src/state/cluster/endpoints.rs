//! All known nodes, found by their ids.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::state::cluster::endpoint::EndpointState;
use crate::types::name::NodeId;

/// All known nodes, this one included.
///
/// Each heartbeat that comes in takes a look-up, and thousands of these structures do not fit any processor's cache. So
/// the index is a sorted list rather than a tree. Ids are hashes, so that the place of an id can be guessed from the id
/// itself. The states stay where they are, in the order in which the nodes were met, this node first.
///
/// Invariants: `ids` rise; `states[slots[n]]` is the state of `ids[n]`; the first state is this node's.
#[derive(Debug)]
pub(crate) struct Endpoints {
    ids: Vec<NodeId>,
    state_indices: Vec<u32>,
    states: Vec<EndpointState>,
    /// The place that was found last. One message leads to many look-ups of the same node.
    last_found_index: AtomicUsize,
}

impl Endpoints {
    /// This node alone.
    pub(crate) fn new(me: NodeId, own: EndpointState) -> Self {
        Self {
            ids: vec![me],
            state_indices: vec![0],
            states: vec![own],
            last_found_index: AtomicUsize::new(0),
        }
    }

    /// Adds a node that is not known yet.
    ///
    /// # Panics
    /// If the node is known.
    pub(crate) fn insert(&mut self, id: NodeId, state: EndpointState) {
        let place = self.find_index(id).expect_err("a node is met once");
        self.ids.insert(place, id);
        self.state_indices.insert(place, to_state_index(self.states.len()));
        self.states.push(state);
    }

    /// Removes a node, if it is known. This node itself always is, and cannot be removed.
    pub(crate) fn remove(&mut self, id: NodeId) {
        let Ok(place) = self.find_index(id) else { return };
        let slot = self.state_indices[place];
        assert!(slot > 0, "a node does not forget itself");
        self.ids.remove(place);
        self.state_indices.remove(place);
        self.states.swap_remove(slot as usize);
        // The last state stands in its place now.
        let last = to_state_index(self.states.len());
        if let Some(moved) = self.state_indices.iter_mut().find(|moved| **moved == last) {
            *moved = slot;
        }
    }

    /// Adds nodes that are not known yet, many at a time.
    pub(crate) fn extend(&mut self, nodes: impl ExactSizeIterator<Item = (NodeId, EndpointState)>) {
        let known = self.states.len();
        let count = nodes.len();
        self.ids.reserve_exact(count);
        self.states.reserve_exact(count);
        for (id, state) in nodes {
            self.ids.push(id);
            self.states.push(state);
        }
        let new = (known..self.states.len()).map(to_state_index);
        let slots = self.state_indices.drain(..).chain(new);
        let mut index: Vec<_> = self.ids.drain(..).zip(slots).collect();
        index.sort_unstable();
        (self.ids, self.state_indices) = index.into_iter().unzip();
    }

    /// How many known nodes there are.
    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    /// This node.
    pub(crate) fn own(&self) -> &EndpointState {
        &self.states[0]
    }

    /// This node, to be changed.
    pub(crate) fn own_mut(&mut self) -> &mut EndpointState {
        &mut self.states[0]
    }

    /// Whether `id` is known.
    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.find_index(id).is_ok()
    }

    /// What is known of `id`.
    pub(crate) fn get(&self, id: NodeId) -> Option<&EndpointState> {
        #[cfg(test)]
        tests::touch();
        let place = self.find_index(id).ok()?;
        Some(&self.states[self.state_indices[place] as usize])
    }

    /// What is known of `id`, to be changed.
    pub(crate) fn get_mut(&mut self, id: NodeId) -> Option<&mut EndpointState> {
        let place = self.find_index(id).ok()?;
        Some(&mut self.states[self.state_indices[place] as usize])
    }

    /// All ids, in rising order.
    pub(crate) fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    /// The ids between two, both included.
    pub(crate) fn ids_in_range(&self, bounds: RangeInclusive<NodeId>) -> &[NodeId] {
        let first = self.ids.partition_point(|id| id < bounds.start());
        let rest = &self.ids[first..];
        &rest[..rest.partition_point(|id| id <= bounds.end())]
    }

    /// All nodes from `first` on, by id.
    pub(crate) fn iter_from_id(&self, first: NodeId) -> impl Iterator<Item = (NodeId, &EndpointState)> {
        self.iter_from_index(self.ids.partition_point(|id| *id < first))
    }

    /// All nodes after the first `place` of them, by id.
    pub(crate) fn iter_from_index(&self, place: usize) -> impl Iterator<Item = (NodeId, &EndpointState)> {
        let place = place.min(self.ids.len());
        let state = |&slot: &u32| {
            #[cfg(test)]
            tests::touch();
            &self.states[slot as usize]
        };
        let slots = self.state_indices[place..].iter().map(state);
        self.ids[place..].iter().copied().zip(slots)
    }

    /// The place of `id` among all ids, or the place that it would have.
    #[inline]
    fn find_index(&self, id: NodeId) -> Result<usize, usize> {
        let last = self.last_found_index.load(Ordering::Relaxed);
        if self.ids.get(last) == Some(&id) {
            return Ok(last);
        }
        let place = self.interpolation_search(id);
        if let Ok(found) = place {
            self.last_found_index.store(found, Ordering::Relaxed);
        }
        place
    }

    fn interpolation_search(&self, id: NodeId) -> Result<usize, usize> {
        /// The place is hardly ever farther from the guess, unless somebody chose names for their ids.
        const MAX_LINEAR_SCAN: usize = 32;
        let guess = self.estimate_index(id);
        let (before, after) = self.ids.split_at(guess);
        let place = if after[0] < id {
            let near = &after[..after.len().min(MAX_LINEAR_SCAN)];
            near.iter().position(|other| *other >= id).map(|steps| guess + steps)
        } else {
            let near = &before[before.len().saturating_sub(MAX_LINEAR_SCAN)..];
            near.iter().rev().position(|other| *other < id).map(|steps| guess - steps)
        };
        match place {
            Some(place) if self.ids[place] == id => Ok(place),
            Some(place) => Err(place),
            None => self.ids.binary_search(&id),
        }
    }

    /// A guess at the place of `id`: where it would be if ids lay evenly, corrected by the id that is there.
    fn estimate_index(&self, id: NodeId) -> usize {
        let most = self.ids.len() - 1;
        let place = self.expected_ids_in_range(id.0).min(most);
        let there = self.ids[place];
        if there < id {
            (place + self.expected_ids_in_range(id.0 - there.0)).min(most)
        } else {
            place.saturating_sub(self.expected_ids_in_range(there.0 - id.0))
        }
    }

    /// How many ids lie in a part of this size of their range, on the mean.
    #[allow(clippy::cast_possible_truncation)] // No more than there are.
    fn expected_ids_in_range(&self, part: u64) -> usize {
        ((u128::from(part) * self.ids.len() as u128) >> u64::BITS) as usize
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
    use crate::state::cluster::endpoint::NodeRecord;
    use crate::state::phi::HeartbeatHistory;
    use crate::state::replica::Replica;
    use crate::types::name::NodeName;
    use crate::types::rng::Rng;
    use crate::types::time::Moment;
    use crate::types::version::{Generation, Heartbeat};

    thread_local! {
        static TOUCHED: Cell<usize> = const { Cell::new(0) };
    }

    pub(super) fn touch() {
        TOUCHED.set(TOUCHED.get() + 1);
    }

    /// How often a node was looked at since the last call.
    pub(crate) fn touched() -> usize {
        TOUCHED.replace(0)
    }

    /// A node that is told from others by its heartbeat.
    fn state(number: u64) -> EndpointState {
        let name = NodeName::new("ann").unwrap();
        let address = ([10, 0, 0, 1], 1).into();
        let record = NodeRecord { replica: Replica::new(Generation(1)), address, name };
        let pulse = HeartbeatHistory::new(Moment::default(), std::time::Duration::from_secs(1));
        EndpointState::new(record, Heartbeat(number), Moment::default(), pulse)
    }

    /// Compares what is found with a tree, for ids that are spread evenly, and for ids that somebody chose.
    #[test]
    fn everybody_is_found_wherever_ids_lie() {
        let mut rng = Rng::new(1);
        let spreads: [fn(u64) -> u64; 4] = [
            |word| word,
            |word| word >> 40,
            |word| word | 0xffff << 48,
            |word| {
                if word & 1 == 0 { word >> 50 } else { word }
            },
        ];
        for spread in spreads {
            for count in [1, 2, 9, 100, 3_000] {
                let ids: Vec<_> = (0..count).map(|_| NodeId(spread(rng.next_u64()))).collect();
                let mut tree = BTreeMap::from([(ids[0], 0)]);
                let mut all = Endpoints::new(ids[0], state(0));
                for (number, &id) in (0_u64..).zip(&ids) {
                    if let std::collections::btree_map::Entry::Vacant(free) = tree.entry(id) {
                        free.insert(number);
                        all.insert(id, state(number));
                    }
                }
                assert!(all.ids().iter().eq(tree.keys()));
                assert!(tree.iter().all(|(&id, &n)| all.get(id).unwrap().heartbeat == Heartbeat(n)));
                let stranger = NodeId(spread(rng.next_u64()));
                assert_eq!(all.contains(stranger), tree.contains_key(&stranger));
                let first = stranger.min(ids[0]);
                let last = stranger.max(ids[0]);
                assert!(all.ids_in_range(first..=last).iter().eq(tree.range(first..=last).map(|(id, _)| id)));
                assert!(all.iter_from_id(first).map(|(id, _)| id).eq(tree.range(first..).map(|(&id, _)| id)));
            }
        }
    }

    #[test]
    fn whoever_is_removed_is_gone_and_nobody_else() {
        let mut all = Endpoints::new(NodeId(50), state(50));
        all.extend([90, 10, 60, 70].map(|id| (NodeId(id), state(id))).into_iter());
        [60, 70, 61].into_iter().for_each(|id| all.remove(NodeId(id)));
        assert_eq!(all.ids(), [10, 50, 90].map(NodeId));
        assert!(all.iter_from_id(NodeId(0)).all(|(id, state)| state.heartbeat == Heartbeat(id.0)));
        all.insert(NodeId(60), state(60));
        assert_eq!(all.get(NodeId(60)).unwrap().heartbeat, Heartbeat(60));
    }

    #[test]
    fn many_at_a_time_are_as_one_after_the_other() {
        let mut all = Endpoints::new(NodeId(50), state(50));
        all.insert(NodeId(70), state(70));
        all.extend([90, 10, 60].map(|id| (NodeId(id), state(id))).into_iter());
        assert_eq!(all.ids(), [10, 50, 60, 70, 90].map(NodeId));
        assert!(all.iter_from_id(NodeId(0)).all(|(id, state)| state.heartbeat == Heartbeat(id.0)));
        assert_eq!(all.own().heartbeat, Heartbeat(50));
    }
}
