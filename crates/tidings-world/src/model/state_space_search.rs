//! The model checker's breadth-first search over all reachable states.
//!
//! States are canonicalised by symmetry reduction, so that states that differ only in the order of nodes or
//! in-flight deltas are visited once. Parent links give a shortest counterexample.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use super::chunked_transfer::{ChunkOutcome, ChunkedTransfers, ShadowId};
use super::invariants::{InvariantViolation, check_no_key_lost, check_replica, check_replicas_agree};
use super::key_owner::{MAX_INCARNATIONS, ModelOwner, OwnerAction};
use super::memoized_core::{
    DeltaApplyResult, DeltaId, DeltaOutcome, DeterministicBuildHasher, MemoizedCore, ReplicaId, index_to_u32,
};
use super::transition::{ModelNode, Transition};
use super::{Bounds, Counterexample, Invariant, SearchResult, SearchStats};

/// Explores all states within `bounds` and checks the invariants in each. Stops early only if an invariant is
/// violated.
///
/// # Panics
/// If a value exceeds the limits documented in [`Bounds`].
#[must_use]
pub fn explore(bounds: Bounds) -> SearchResult {
    assert!(bounds.versions < 16 && bounds.delayed <= 2, "these bounds are too wide: {bounds:?}");
    assert!((1..=MAX_NON_OWNER_NODES).contains(&bounds.others), "these bounds are too wide: {bounds:?}");
    assert!(
        (1..=MAX_INCARNATIONS).contains(&usize::from(bounds.lives)),
        "these bounds are too wide: {bounds:?}"
    );
    let mut search = BreadthFirstSearch::new(bounds);
    let counterexample = search.run();
    let (replica_count, delta_count) = search.core.replica_and_delta_counts();
    let undecodable_deltas = search.core.undecodable_delta_count;
    let stats = SearchStats {
        replicas: replica_count as u64,
        deltas: delta_count as u64,
        unreadable: undecodable_deltas,
        ..search.stats
    };
    let depth = search.shortest_path_to(search.states.len() - 1).len() - 1;
    SearchResult { states: search.states.len(), depth, tally: stats, broken: counterexample }
}

/// The maximum number of nodes besides the owner, which is the model's only writer.
pub(super) const MAX_NON_OWNER_NODES: usize = 3;

/// The id of an interned owner state, including its write history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct OwnerStateId(u32);

/// One state of the model: the owner, the other nodes' replicas, and the deltas in flight. In canonical form,
/// the replicas and the deltas are sorted, because their order makes no difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct SearchState {
    owner: OwnerStateId,
    non_owner_replicas: [ReplicaId; MAX_NON_OWNER_NODES],
    delayed_deltas: [DeltaId; 2],
    shadow: Option<ShadowId>,
}

/// A transition from some state, with the resulting state and any invariant that the transition violates.
struct SearchStep {
    transition: Transition,
    next_state: SearchState,
    violation: Option<InvariantViolation>,
}

struct BreadthFirstSearch {
    bounds: Bounds,
    core: MemoizedCore,
    chunked_transfers: Option<ChunkedTransfers>,
    owners: Vec<ModelOwner>,
    owner_ids: HashMap<ModelOwner, OwnerStateId, DeterministicBuildHasher>,
    owner_actions_cache: HashMap<OwnerStateId, Rc<[(OwnerAction, OwnerStateId)]>, DeterministicBuildHasher>,
    pruned_owner_cache: HashMap<(OwnerStateId, u8), OwnerStateId, DeterministicBuildHasher>,
    states: Vec<SearchState>,
    /// For each state, the index of the state from which it was first reached.
    parent_indices: Vec<u32>,
    visited_states: HashSet<SearchState, DeterministicBuildHasher>,
    states_checked_for_convergence:
        HashSet<(ReplicaId, [ReplicaId; MAX_NON_OWNER_NODES]), DeterministicBuildHasher>,
    /// The counterexample for the first state that fails to converge. It is reported only if no other
    /// invariant is violated.
    first_convergence_failure: Option<Counterexample>,
    stats: SearchStats,
}

impl BreadthFirstSearch {
    fn new(bounds: Bounds) -> Self {
        let chunked_transfers = bounds.chunks.then(ChunkedTransfers::default);
        let mut core = MemoizedCore::new(bounds);
        let owner = ModelOwner::new(&mut core);
        let mut search = Self {
            bounds,
            core,
            chunked_transfers,
            owners: Vec::new(),
            owner_ids: HashMap::default(),
            owner_actions_cache: HashMap::default(),
            pruned_owner_cache: HashMap::default(),
            states: Vec::new(),
            parent_indices: Vec::new(),
            visited_states: HashSet::default(),
            states_checked_for_convergence: HashSet::default(),
            first_convergence_failure: None,
            stats: SearchStats::default(),
        };
        let owner = search.intern_owner(owner);
        let initial_state = SearchState {
            owner,
            non_owner_replicas: [ReplicaId(0); MAX_NON_OWNER_NODES],
            delayed_deltas: [DeltaId(0); 2],
            shadow: None,
        };
        search.states.push(initial_state);
        search.parent_indices.push(0);
        search.visited_states.insert(initial_state);
        search
    }

    fn run(&mut self) -> Option<Counterexample> {
        let mut steps = Vec::new();
        let mut state_index = 0;
        while state_index < self.states.len() {
            let state = self.states[state_index];
            self.collect_successors(state, &mut steps);
            for step in steps.drain(..) {
                self.record_step_in_stats(state, &step);
                if let Some(violation) = step.violation {
                    return Some(self.build_counterexample(state_index, vec![step.transition], violation));
                }
                if step.next_state == state {
                    continue;
                }
                let next_state = self.canonicalize(step.next_state);
                if !self.visited_states.insert(next_state) {
                    continue;
                }
                self.states.push(next_state);
                self.parent_indices.push(index_to_u32(state_index));
                if let Err((transitions, violation)) = self.check_state(next_state) {
                    let is_safety_violation = violation.invariant != Invariant::Settles;
                    let counterexample =
                        self.build_counterexample(self.states.len() - 1, transitions, violation);
                    if is_safety_violation {
                        return Some(counterexample);
                    }
                    self.first_convergence_failure = Some(counterexample);
                }
            }
            state_index += 1;
        }
        self.first_convergence_failure.take()
    }

    /// Appends every transition that is possible in `state` to `steps`.
    fn collect_successors(&mut self, state: SearchState, steps: &mut Vec<SearchStep>) {
        for &(action, owner) in &*self.owner_actions(state.owner) {
            steps.push(SearchStep {
                transition: Transition::OwnerAction(action),
                next_state: SearchState { owner, ..state },
                violation: None,
            });
        }
        for from in std::iter::once(ModelNode::Owner).chain(self.non_owner_nodes()) {
            self.collect_chunk_steps(state, from, steps);
            let sendable_deltas = self.core.sendable_deltas(self.replica_at(state, from));
            for &delta in &*sendable_deltas {
                for to in (0..self.bounds.others).filter(|to| from != ModelNode::NonOwner(*to)) {
                    let result = self.core.apply_delta(state.non_owner_replicas[to], delta);
                    let transition = Transition::DeliverDeltaImmediately { from, to, delta, result };
                    steps.push(self.build_replica_update_step(state, to, result, transition));
                }
                if state.can_delay_another_delta(self.bounds.delayed)
                    && !state.delayed_deltas.contains(&delta)
                {
                    let transition = Transition::SendDelayedDelta { from, delta };
                    steps.push(SearchStep {
                        transition,
                        next_state: state.with_delayed_delta_replaced(DeltaId(0), delta),
                        violation: None,
                    });
                }
            }
        }
        for delta in state.delayed_deltas.into_iter().filter(|delta| *delta != DeltaId(0)) {
            for to in 0..self.bounds.others {
                let result = self.core.apply_delta(state.non_owner_replicas[to], delta);
                steps.push(self.build_replica_update_step(
                    state,
                    to,
                    result,
                    Transition::DeliverDelayedDelta { to, delta, result },
                ));
            }
            let next_state = state.with_delayed_delta_replaced(delta, DeltaId(0));
            steps.push(SearchStep {
                transition: Transition::DropDelayedDelta { delta },
                next_state,
                violation: None,
            });
        }
        for node in 0..self.bounds.others {
            let result = self.core.expire_values(state.non_owner_replicas[node]);
            if result.resulting_replica != state.non_owner_replicas[node] {
                steps.push(self.build_replica_update_step(
                    state,
                    node,
                    result,
                    Transition::ExpireValues { node },
                ));
            }
            let next_state = state.with_replica(node, ReplicaId(0));
            steps.push(SearchStep {
                transition: Transition::RestartWithoutState { node },
                next_state,
                violation: None,
            });
        }
    }

    /// Appends a step for each chunk that the node `from` can send.
    fn collect_chunk_steps(&mut self, state: SearchState, from: ModelNode, steps: &mut Vec<SearchStep>) {
        let sender = self.replica_at(state, from);
        let Some(transfers) = &mut self.chunked_transfers else { return };
        for &outcome in &*transfers.outcomes(&mut self.core, sender, state.shadow) {
            match outcome {
                ChunkOutcome::Partial(shadow) => steps.push(SearchStep {
                    transition: Transition::SendChunk { from },
                    next_state: SearchState { shadow: Some(shadow), ..state },
                    violation: None,
                }),
                ChunkOutcome::Complete(delta) => {
                    let state = SearchState { shadow: None, ..state };
                    for to in 0..self.bounds.others {
                        let result = self.core.apply_delta(state.non_owner_replicas[to], delta);
                        let transition = Transition::CompleteShadow { from, to, delta, result };
                        steps.push(self.build_replica_update_step(state, to, result, transition));
                    }
                }
            }
        }
    }

    fn build_replica_update_step(
        &self,
        state: SearchState,
        to: usize,
        result: DeltaApplyResult,
        transition: Transition,
    ) -> SearchStep {
        let violation =
            self.find_step_violation(self.owner(state.owner), state.non_owner_replicas[to], result);
        SearchStep { transition, next_state: state.with_replica(to, result.resulting_replica), violation }
    }

    /// Checks all invariants of `state`. An error holds the violation, and any transitions that lead from
    /// `state` to it, such as the exchanges run by the convergence check.
    fn check_state(&mut self, state: SearchState) -> Result<(), (Vec<Transition>, InvariantViolation)> {
        let owner = *self.owner(state.owner);
        let other_replicas = state.non_owner_replicas.iter().take(self.bounds.others);
        let replicas: Vec<_> = std::iter::once(&owner.replica)
            .chain(other_replicas)
            .map(|id| self.core.compact_replica(*id))
            .collect();
        for (position, replica) in replicas.iter().enumerate() {
            check_replica(&owner, replica).map_err(|violation| (Vec::new(), violation))?;
            for earlier_replica in &replicas[..position] {
                check_replicas_agree(replica, earlier_replica)
                    .map_err(|violation| (Vec::new(), violation))?;
            }
        }
        if self.first_convergence_failure.is_some()
            || !self.states_checked_for_convergence.insert((owner.replica, state.non_owner_replicas))
        {
            return Ok(());
        }
        let mut transitions = Vec::new();
        self.check_convergence(&owner, state.non_owner_replicas, &mut transitions)
            .map_err(|violation| (transitions, violation))
    }

    /// Checks convergence: runs complete exchanges between all nodes until nothing changes, after which every
    /// node must hold the owner's state. Appends the exchanges to `transitions`.
    fn check_convergence(
        &mut self,
        owner: &ModelOwner,
        other_replicas: [ReplicaId; MAX_NON_OWNER_NODES],
        transitions: &mut Vec<Transition>,
    ) -> Result<(), InvariantViolation> {
        let convergence_failure = |description: &str| {
            Err(InvariantViolation { invariant: Invariant::Settles, description: description.to_owned() })
        };
        let mut other_replicas = other_replicas[..self.bounds.others].to_vec();
        let mut has_changed = true;
        while has_changed {
            has_changed = false;
            // The owner sends last, so that nodes first learn all they can from each other.
            for from in self.non_owner_nodes().chain([ModelNode::Owner]) {
                for to in (0..other_replicas.len()).filter(|to| from != ModelNode::NonOwner(*to)) {
                    let sender = match from {
                        ModelNode::Owner => owner.replica,
                        ModelNode::NonOwner(index) => other_replicas[index],
                    };
                    let Some((delta, result)) = self.core.sync_replica(sender, other_replicas[to]) else {
                        continue;
                    };
                    transitions.push(Transition::DeliverDeltaImmediately { from, to, delta, result });
                    if let Some(violation) = self.find_step_violation(owner, other_replicas[to], result) {
                        return Err(violation);
                    }
                    check_replica(owner, &self.core.compact_replica(result.resulting_replica))?;
                    if result.outcome == DeltaOutcome::VersionGap {
                        return convergence_failure(
                            "a node received a delta that it cannot apply, because earlier versions are \
                             missing",
                        );
                    }
                    has_changed |= result.resulting_replica != other_replicas[to];
                    other_replicas[to] = result.resulting_replica;
                }
            }
        }
        let owner_replica = self.core.expire_values(owner.replica).resulting_replica;
        let has_converged =
            other_replicas.iter().all(|id| self.core.expire_values(*id).resulting_replica == owner_replica);
        if has_converged {
            Ok(())
        } else {
            convergence_failure("the replicas still differ after all nodes have exchanged their state")
        }
    }

    /// Returns the invariant that is violated when the replica `receiver` changes as `result` describes, or
    /// `None` if all invariants hold.
    fn find_step_violation(
        &self,
        owner: &ModelOwner,
        receiver: ReplicaId,
        result: DeltaApplyResult,
    ) -> Option<InvariantViolation> {
        let old = self.core.compact_replica(receiver);
        let new = self.core.compact_replica(result.resulting_replica);
        let check_history = || check_no_key_lost(owner, &old, &new, self.bounds.may_hide).err();
        result.violated_invariant.map(InvariantViolation::from_core_failure).or_else(check_history)
    }

    fn non_owner_nodes(&self) -> impl Iterator<Item = ModelNode> + use<> {
        (0..self.bounds.others).map(ModelNode::NonOwner)
    }

    /// Returns the canonical form of `state`, in which the nodes and the delayed deltas are sorted. It also
    /// drops the history of any incarnation that no replica or delta refers to.
    fn canonicalize(&mut self, mut state: SearchState) -> SearchState {
        let mut generation_mask = state.shadow.map_or(0_u8, |shadow| 1 << shadow.generation);
        for id in state.non_owner_replicas {
            generation_mask |= 1 << self.core.compact_replica(id).generation;
        }
        for id in state.delayed_deltas.into_iter().filter(|id| *id != DeltaId(0)) {
            generation_mask |= 1 << self.core.delta(id).generation.0;
        }
        state.owner = self.prune_owner_history(state.owner, generation_mask);
        state.non_owner_replicas[..self.bounds.others].sort_unstable();
        state.delayed_deltas.sort_unstable();
        state
    }

    /// Drops the write history of `owner`'s past incarnations, except the generations whose bits are set in
    /// `generation_mask`. Returns the id of the resulting owner state.
    fn prune_owner_history(&mut self, owner: OwnerStateId, generation_mask: u8) -> OwnerStateId {
        if let Some(&cached) = self.pruned_owner_cache.get(&(owner, generation_mask)) {
            return cached;
        }
        let pruned =
            self.owner(owner).retain_incarnations(|generation| generation_mask >> generation & 1 == 1);
        let pruned = self.intern_owner(pruned);
        self.pruned_owner_cache.insert((owner, generation_mask), pruned);
        pruned
    }

    fn owner_actions(&mut self, owner: OwnerStateId) -> Rc<[(OwnerAction, OwnerStateId)]> {
        if let Some(cached) = self.owner_actions_cache.get(&owner) {
            return Rc::clone(cached);
        }
        let actions = self.owners[owner.0 as usize].possible_actions(&mut self.core, self.bounds);
        let actions: Rc<[_]> =
            actions.into_iter().map(|(action, next_owner)| (action, self.intern_owner(next_owner))).collect();
        self.owner_actions_cache.insert(owner, Rc::clone(&actions));
        actions
    }

    fn intern_owner(&mut self, owner: ModelOwner) -> OwnerStateId {
        let next_id = OwnerStateId(index_to_u32(self.owners.len()));
        let id = *self.owner_ids.entry(owner).or_insert(next_id);
        if id == next_id {
            self.owners.push(owner);
        }
        id
    }

    fn owner(&self, id: OwnerStateId) -> &ModelOwner {
        &self.owners[id.0 as usize]
    }

    fn replica_at(&self, state: SearchState, node: ModelNode) -> ReplicaId {
        match node {
            ModelNode::Owner => self.owner(state.owner).replica,
            ModelNode::NonOwner(index) => state.non_owner_replicas[index],
        }
    }

    /// Returns the indices of the states on the shortest path from the initial state to the state at
    /// `state_index`.
    fn shortest_path_to(&self, state_index: usize) -> Vec<usize> {
        let mut path = vec![state_index];
        while let Some(&last) = path.last().filter(|last| **last != 0) {
            path.push(self.parent_indices[last] as usize);
        }
        path.reverse();
        path
    }

    /// Builds a counterexample from the path to the state at `state_index`, followed by `final_transitions`.
    fn build_counterexample(
        &mut self,
        state_index: usize,
        final_transitions: Vec<Transition>,
        InvariantViolation { invariant, description }: InvariantViolation,
    ) -> Counterexample {
        let mut names = ["x", "y", "z"];
        let mut descriptions = Vec::new();
        let mut steps = Vec::new();
        for pair in self.shortest_path_to(state_index).windows(2) {
            self.collect_successors(self.states[pair[0]], &mut steps);
            let goal = self.states[pair[1]];
            let step = steps.drain(..).find(|step| self.canonicalize(step.next_state) == goal);
            let SearchStep { transition, next_state, .. } = step.expect("there is a step to each state");
            descriptions.push(transition.describe(&self.core, names));
            // Canonicalisation sorts the nodes by replica, so the names must be permuted in the same way.
            let mut permutation = [0, 1, 2];
            permutation[..self.bounds.others].sort_by_key(|index| next_state.non_owner_replicas[*index]);
            names = permutation.map(|index| names[index]);
        }
        descriptions
            .extend(final_transitions.iter().map(|transition| transition.describe(&self.core, names)));
        Counterexample { promise: invariant, what: description, story: descriptions }
    }

    fn record_step_in_stats(&mut self, state: SearchState, step: &SearchStep) {
        self.stats.steps += 1;
        let (delta, to, result, is_delayed) = match step.transition {
            Transition::OwnerAction(action) => {
                self.stats.count_owner_action(action);
                return;
            }
            Transition::DeliverDeltaImmediately { delta, to, result, .. }
            | Transition::CompleteShadow { delta, to, result, .. } => (delta, to, result, false),
            Transition::DeliverDelayedDelta { delta, to, result } => (delta, to, result, true),
            Transition::ExpireValues { .. } => {
                self.stats.expiries += 1;
                return;
            }
            Transition::SendDelayedDelta { .. }
            | Transition::SendChunk { .. }
            | Transition::DropDelayedDelta { .. }
            | Transition::RestartWithoutState { .. } => return,
        };
        let old = self.core.compact_replica(state.non_owner_replicas[to]);
        let new = self.core.compact_replica(result.resulting_replica);
        self.stats.count_delta(self.core.delta(delta), is_delayed, result.outcome, old, new);
    }
}

impl SearchState {
    fn with_replica(mut self, node: usize, replica: ReplicaId) -> Self {
        self.non_owner_replicas[node] = replica;
        self
    }

    /// Returns whether fewer than `max_delayed` deltas are in flight.
    fn can_delay_another_delta(&self, max_delayed: usize) -> bool {
        self.delayed_deltas.iter().filter(|delta| **delta != DeltaId(0)).count() < max_delayed
    }

    /// Returns the state with the in-flight delta `old` replaced by `new`. `DeltaId(0)` stands for an empty
    /// slot.
    fn with_delayed_delta_replaced(mut self, old: DeltaId, new: DeltaId) -> Self {
        let slot =
            self.delayed_deltas.iter().position(|delta| *delta == old).expect("the old delta is in flight");
        self.delayed_deltas[slot] = new;
        self
    }
}
