//! The search: all states that can be reached, the nearest first.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use super::invariants::{InvariantViolation, check_no_key_lost, check_replica, check_replicas_agree};
use super::memoized_core::{
    ApplyResult, DeltaId, DeltaOutcome, DeterministicBuildHasher, MemoizedCore, ReplicaId, index_to_u32,
};
use super::owner::{MAX_INCARNATIONS, ModelOwner, OwnerAction};
use super::transition::{ModelNode, Transition};
use super::{Bounds, Counterexample, Invariant, SearchResult, SearchStats};

/// Goes through all states within `bounds`. It ends early only if a promise is broken.
///
/// # Panics
/// If the bounds are wider than [`Bounds`] allows.
#[must_use]
pub fn explore(bounds: Bounds) -> SearchResult {
    assert!(bounds.versions < 16 && bounds.delayed <= 2, "these bounds are too wide: {bounds:?}");
    assert!((1..=MAX_OTHER_NODES).contains(&bounds.others), "these bounds are too wide: {bounds:?}");
    assert!(
        (1..=MAX_INCARNATIONS).contains(&usize::from(bounds.lives)),
        "these bounds are too wide: {bounds:?}"
    );
    let mut search = BreadthFirstSearch::new(bounds);
    let broken = search.run();
    let (replicas, deltas) = search.core.replica_and_delta_counts();
    let unreadable = search.core.undecodable_deltas;
    let tally = SearchStats { replicas: replicas as u64, deltas: deltas as u64, unreadable, ..search.stats };
    let depth = search.path_to(search.states.len() - 1).len() - 1;
    SearchResult { states: search.states.len(), depth, tally, broken }
}

/// The most nodes beside the owner.
pub(super) const MAX_OTHER_NODES: usize = 3;

/// The id of an owner with its memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct OwnerId(u32);

/// A state of the search. The other nodes are sorted, and so are the delayed deltas, since their order makes no
/// difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct SearchState {
    owner: OwnerId,
    other_replicas: [ReplicaId; MAX_OTHER_NODES],
    delayed_deltas: [DeltaId; 2],
}

/// Something that can happen in a state, and the state after it.
struct SearchStep {
    transition: Transition,
    next_state: SearchState,
    violation: Option<InvariantViolation>,
}

struct BreadthFirstSearch {
    bounds: Bounds,
    core: MemoizedCore,
    owners: Vec<ModelOwner>,
    owner_ids: HashMap<ModelOwner, OwnerId, DeterministicBuildHasher>,
    owner_actions_cache: HashMap<OwnerId, Rc<[(OwnerAction, OwnerId)]>, DeterministicBuildHasher>,
    pruned_owner_cache: HashMap<(OwnerId, u8), OwnerId, DeterministicBuildHasher>,
    states: Vec<SearchState>,
    /// For each state, the state from which it was first reached.
    parent_indices: Vec<u32>,
    visited_states: HashSet<SearchState, DeterministicBuildHasher>,
    convergence_checked: HashSet<(ReplicaId, [ReplicaId; MAX_OTHER_NODES]), DeterministicBuildHasher>,
    /// The first state in which not all nodes settle. It is told if nothing worse is found.
    first_convergence_failure: Option<Counterexample>,
    stats: SearchStats,
}

impl BreadthFirstSearch {
    fn new(bounds: Bounds) -> Self {
        let mut real = MemoizedCore::new(bounds);
        let owner = ModelOwner::new(&mut real);
        let mut search = Self {
            bounds,
            core: real,
            owners: Vec::new(),
            owner_ids: HashMap::default(),
            owner_actions_cache: HashMap::default(),
            pruned_owner_cache: HashMap::default(),
            states: Vec::new(),
            parent_indices: Vec::new(),
            visited_states: HashSet::default(),
            convergence_checked: HashSet::default(),
            first_convergence_failure: None,
            stats: SearchStats::default(),
        };
        let owner = search.intern_owner(owner);
        let start = SearchState {
            owner,
            other_replicas: [ReplicaId(0); MAX_OTHER_NODES],
            delayed_deltas: [DeltaId(0); 2],
        };
        search.states.push(start);
        search.parent_indices.push(0);
        search.visited_states.insert(start);
        search
    }

    fn run(&mut self) -> Option<Counterexample> {
        let mut steps = Vec::new();
        let mut at = 0;
        while at < self.states.len() {
            let state = self.states[at];
            self.collect_successors(state, &mut steps);
            for step in steps.drain(..) {
                self.count_step(state, &step);
                if let Some(fault) = step.violation {
                    return Some(self.build_counterexample(at, vec![step.transition], fault));
                }
                if step.next_state == state {
                    continue;
                }
                let next = self.canonicalize(step.next_state);
                if !self.visited_states.insert(next) {
                    continue;
                }
                self.states.push(next);
                self.parent_indices.push(index_to_u32(at));
                if let Err((happenings, fault)) = self.check_state(next) {
                    let is_worst = fault.invariant != Invariant::Settles;
                    let broken = self.build_counterexample(self.states.len() - 1, happenings, fault);
                    if is_worst {
                        return Some(broken);
                    }
                    self.first_convergence_failure = Some(broken);
                }
            }
            at += 1;
        }
        self.first_convergence_failure.take()
    }

    /// All that can happen in `state`.
    fn collect_successors(&mut self, state: SearchState, steps: &mut Vec<SearchStep>) {
        for &(deed, owner) in &*self.owner_actions(state.owner) {
            steps.push(SearchStep {
                transition: Transition::OwnerAction(deed),
                next_state: SearchState { owner, ..state },
                violation: None,
            });
        }
        for from in std::iter::once(ModelNode::Owner).chain(self.other_nodes()) {
            let tellings = self.core.sendable_deltas(self.replica_at(state, from));
            for &delta in &*tellings {
                for to in (0..self.bounds.others).filter(|to| from != ModelNode::Other(*to)) {
                    let heard = self.core.apply_delta(state.other_replicas[to], delta);
                    let happening = Transition::DeliverImmediately { from, to, delta, result: heard };
                    steps.push(self.replica_update_step(state, to, heard, happening));
                }
                if state.can_delay_another(self.bounds.delayed) && !state.delayed_deltas.contains(&delta) {
                    let happening = Transition::SendDelayed { from, delta };
                    steps.push(SearchStep {
                        transition: happening,
                        next_state: state.with_delayed_delta_replaced(DeltaId(0), delta),
                        violation: None,
                    });
                }
            }
        }
        for delta in state.delayed_deltas.into_iter().filter(|delta| *delta != DeltaId(0)) {
            for to in 0..self.bounds.others {
                let heard = self.core.apply_delta(state.other_replicas[to], delta);
                steps.push(self.replica_update_step(
                    state,
                    to,
                    heard,
                    Transition::DeliverDelayed { to, delta, result: heard },
                ));
            }
            let next = state.with_delayed_delta_replaced(delta, DeltaId(0));
            steps.push(SearchStep {
                transition: Transition::DropDelayed { delta },
                next_state: next,
                violation: None,
            });
        }
        for who in 0..self.bounds.others {
            let heard = self.core.expire_values(state.other_replicas[who]);
            if heard.replica_after != state.other_replicas[who] {
                steps.push(self.replica_update_step(
                    state,
                    who,
                    heard,
                    Transition::ExpireValues { node: who },
                ));
            }
            let next = state.with_replica(who, ReplicaId(0));
            steps.push(SearchStep {
                transition: Transition::RestartEmpty { node: who },
                next_state: next,
                violation: None,
            });
        }
    }

    fn replica_update_step(
        &self,
        state: SearchState,
        to: usize,
        heard: ApplyResult,
        happening: Transition,
    ) -> SearchStep {
        let fault = self.find_step_violation(self.owner(state.owner), state.other_replicas[to], heard);
        SearchStep {
            transition: happening,
            next_state: state.with_replica(to, heard.replica_after),
            violation: fault,
        }
    }

    /// Checks what has to hold in `state`. An error has the steps that are needed to see it.
    fn check_state(&mut self, state: SearchState) -> Result<(), (Vec<Transition>, InvariantViolation)> {
        let owner = *self.owner(state.owner);
        let others = state.other_replicas.iter().take(self.bounds.others);
        let views: Vec<_> =
            std::iter::once(&owner.replica).chain(others).map(|id| self.core.compact_replica(*id)).collect();
        for (place, one) in views.iter().enumerate() {
            check_replica(&owner, one).map_err(|fault| (Vec::new(), fault))?;
            for other in &views[..place] {
                check_replicas_agree(one, other).map_err(|fault| (Vec::new(), fault))?;
            }
        }
        if self.first_convergence_failure.is_some()
            || !self.convergence_checked.insert((owner.replica, state.other_replicas))
        {
            return Ok(());
        }
        let mut happenings = Vec::new();
        self.check_convergence(&owner, state.other_replicas, &mut happenings)
            .map_err(|fault| (happenings, fault))
    }

    /// Lets all nodes tell each other everything until nothing changes any more. Then all of them have to hold what the
    /// owner holds.
    fn check_convergence(
        &mut self,
        owner: &ModelOwner,
        others: [ReplicaId; MAX_OTHER_NODES],
        happenings: &mut Vec<Transition>,
    ) -> Result<(), InvariantViolation> {
        let fault = |what: &str| {
            Err(InvariantViolation { invariant: Invariant::Settles, description: what.to_owned() })
        };
        let mut others = others[..self.bounds.others].to_vec();
        let mut moved = true;
        while moved {
            moved = false;
            // The owner comes last, so that nodes learn all they can from the others.
            for from in self.other_nodes().chain([ModelNode::Owner]) {
                for to in (0..others.len()).filter(|to| from != ModelNode::Other(*to)) {
                    let teller = match from {
                        ModelNode::Owner => owner.replica,
                        ModelNode::Other(other) => others[other],
                    };
                    let Some((delta, heard)) = self.core.sync_replica(teller, others[to]) else { continue };
                    happenings.push(Transition::DeliverImmediately { from, to, delta, result: heard });
                    self.find_step_violation(owner, others[to], heard).map_or(Ok(()), Err)?;
                    check_replica(owner, &self.core.compact_replica(heard.replica_after))?;
                    if heard.outcome == DeltaOutcome::Gap {
                        return fault("one is told what is of no use to it");
                    }
                    moved |= heard.replica_after != others[to];
                    others[to] = heard.replica_after;
                }
            }
        }
        let own = self.core.expire_values(owner.replica).replica_after;
        let equal = others.iter().all(|id| self.core.expire_values(*id).replica_after == own);
        if equal { Ok(()) } else { fault("all told each other everything, and they differ") }
    }

    /// What is wrong with a replica of this owner after it heard something.
    fn find_step_violation(
        &self,
        owner: &ModelOwner,
        hearer: ReplicaId,
        heard: ApplyResult,
    ) -> Option<InvariantViolation> {
        let old = self.core.compact_replica(hearer);
        let new = self.core.compact_replica(heard.replica_after);
        let of_owner = || check_no_key_lost(owner, &old, &new, self.bounds.may_hide).err();
        heard.violated_invariant.map(InvariantViolation::from_core_failure).or_else(of_owner)
    }

    fn other_nodes(&self) -> impl Iterator<Item = ModelNode> + use<> {
        (0..self.bounds.others).map(ModelNode::Other)
    }

    /// `state` without what makes no difference: the order of nodes and deltas, and the memory of lives that none of
    /// them is of.
    fn canonicalize(&mut self, mut state: SearchState) -> SearchState {
        let mut lives = 0_u8;
        for id in state.other_replicas {
            lives |= 1 << self.core.compact_replica(id).generation;
        }
        for id in state.delayed_deltas.into_iter().filter(|id| *id != DeltaId(0)) {
            lives |= 1 << self.core.delta(id).generation.0;
        }
        state.owner = self.prune_owner_history(state.owner, lives);
        state.other_replicas[..self.bounds.others].sort_unstable();
        state.delayed_deltas.sort_unstable();
        state
    }

    /// The owner with the memory of its present life and of `lives` alone. Each generation is a bit of `lives`.
    fn prune_owner_history(&mut self, owner: OwnerId, lives: u8) -> OwnerId {
        if let Some(&known) = self.pruned_owner_cache.get(&(owner, lives)) {
            return known;
        }
        let rest = self.owner(owner).retain_incarnations(|generation| lives >> generation & 1 == 1);
        let rest = self.intern_owner(rest);
        self.pruned_owner_cache.insert((owner, lives), rest);
        rest
    }

    fn owner_actions(&mut self, owner: OwnerId) -> Rc<[(OwnerAction, OwnerId)]> {
        if let Some(known) = self.owner_actions_cache.get(&owner) {
            return Rc::clone(known);
        }
        let deeds = self.owners[owner.0 as usize].possible_actions(&mut self.core, self.bounds);
        let deeds: Rc<[_]> = deeds.into_iter().map(|(deed, next)| (deed, self.intern_owner(next))).collect();
        self.owner_actions_cache.insert(owner, Rc::clone(&deeds));
        deeds
    }

    fn intern_owner(&mut self, owner: ModelOwner) -> OwnerId {
        let next = OwnerId(index_to_u32(self.owners.len()));
        let id = *self.owner_ids.entry(owner).or_insert(next);
        if id == next {
            self.owners.push(owner);
        }
        id
    }

    fn owner(&self, id: OwnerId) -> &ModelOwner {
        &self.owners[id.0 as usize]
    }

    fn replica_at(&self, state: SearchState, place: ModelNode) -> ReplicaId {
        match place {
            ModelNode::Owner => self.owner(state.owner).replica,
            ModelNode::Other(other) => state.other_replicas[other],
        }
    }

    /// The states on the way from the start to the one at `place`.
    fn path_to(&self, place: usize) -> Vec<usize> {
        let mut way = vec![place];
        while let Some(&last) = way.last().filter(|last| **last != 0) {
            way.push(self.parent_indices[last] as usize);
        }
        way.reverse();
        way
    }

    /// Tells the steps to the state at `place`, and what happened there.
    fn build_counterexample(
        &mut self,
        place: usize,
        last: Vec<Transition>,
        InvariantViolation { invariant: promise, description: what }: InvariantViolation,
    ) -> Counterexample {
        let mut names = ["x", "y", "z"];
        let mut story = Vec::new();
        let mut steps = Vec::new();
        for pair in self.path_to(place).windows(2) {
            self.collect_successors(self.states[pair[0]], &mut steps);
            let goal = self.states[pair[1]];
            let step = steps.drain(..).find(|step| self.canonicalize(step.next_state) == goal);
            let SearchStep { transition: happening, next_state: next, .. } =
                step.expect("there is a step to each state");
            story.push(happening.describe(&self.core, names));
            // The next state is sorted by what the nodes hold. The names have to follow their nodes.
            let mut places = [0, 1, 2];
            places[..self.bounds.others].sort_by_key(|place| next.other_replicas[*place]);
            names = places.map(|place| names[place]);
        }
        story.extend(last.iter().map(|last| last.describe(&self.core, names)));
        Counterexample { promise, what, story }
    }

    fn count_step(&mut self, state: SearchState, step: &SearchStep) {
        self.stats.steps += 1;
        let (delta, to, heard, is_late) = match step.transition {
            Transition::OwnerAction(deed) => return self.stats.count_owner_action(deed),
            Transition::DeliverImmediately { delta, to, result: heard, .. } => (delta, to, heard, false),
            Transition::DeliverDelayed { delta, to, result: heard } => (delta, to, heard, true),
            Transition::ExpireValues { .. } => return self.stats.expiries += 1,
            Transition::SendDelayed { .. }
            | Transition::DropDelayed { .. }
            | Transition::RestartEmpty { .. } => return,
        };
        let old = self.core.compact_replica(state.other_replicas[to]);
        let new = self.core.compact_replica(heard.replica_after);
        self.stats.count_delta(self.core.delta(delta), is_late, heard.outcome, old, new);
    }
}

impl SearchState {
    fn with_replica(mut self, other: usize, replica: ReplicaId) -> Self {
        self.other_replicas[other] = replica;
        self
    }

    /// Whether another delta can be delayed, if there can be `most`.
    fn can_delay_another(&self, most: usize) -> bool {
        self.delayed_deltas.iter().filter(|delta| **delta != DeltaId(0)).count() < most
    }

    /// The same state with `new` on its way in the place of `old`.
    fn with_delayed_delta_replaced(mut self, old: DeltaId, new: DeltaId) -> Self {
        let place = self.delayed_deltas.iter().position(|delta| *delta == old).expect("it is on its way");
        self.delayed_deltas[place] = new;
        self
    }
}
