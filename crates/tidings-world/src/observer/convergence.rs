//! Finds the first moment after the latest disturbance at which all nodes agree.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::MemberState;

use super::{Convergence, Disturbance};
use crate::{Place, Simulation};

#[derive(Debug, Default)]
pub(super) struct ConvergenceTracker {
    disturbance: Disturbance,
    disturbed_at: Duration,
    /// A node that is behind. The cluster cannot converge until this node takes a step, so other steps need no check.
    straggler: Option<Place>,
    pub(super) result: Option<Convergence>,
}

impl ConvergenceTracker {
    pub(super) fn on_disturbance(&mut self, sim: &Simulation, disturbance: Disturbance) {
        *self = Self { disturbance, disturbed_at: sim.now(), straggler: None, result: None };
        self.check(sim);
    }

    pub(super) fn on_step(&mut self, sim: &Simulation, place: Place) {
        if self.straggler == Some(place) {
            self.check(sim);
        }
    }

    pub(super) fn check(&mut self, sim: &Simulation) {
        if self.result.is_some() {
            return;
        }
        let running = sim.running();
        // The nodes before the last straggler were up to date a moment ago, so they are checked last.
        let (earlier, later) =
            running.split_at(running.partition_point(|&place| Some(place) < self.straggler));
        self.straggler = later.iter().chain(earlier).copied().find(|&place| is_behind(sim, place, &running));
        if self.straggler.is_none() && !running.is_empty() {
            self.result = Some(Convergence { after: self.disturbance, took: sim.now() - self.disturbed_at });
        }
    }
}

/// Whether `place` has a wrong view of some node, or a change of its own that is not complete.
fn is_behind(sim: &Simulation, place: Place, running: &[Place]) -> bool {
    let core = sim.core(place);
    let is_current = |&owner: &Place| {
        owner == place
            || (core.standing(sim.id(owner)) == Some(MemberState::Live)
                && sim.copy_at(place, owner) == sim.copy_at(owner, owner))
    };
    let sees_stopped_node_as_live = || {
        let live = core
            .ids()
            .iter()
            .filter(|&&id| id != sim.id(place) && core.standing(id) == Some(MemberState::Live));
        live.count() >= running.len()
    };
    !running.iter().all(is_current)
        || sees_stopped_node_as_live()
        || core.unsaved().is_some()
        || core.load(sim.nodes[place.0].moment(sim.now)).requests > 0
}

impl Simulation {
    /// Groups the running nodes so that no node knows a node of another group.
    pub(crate) fn islands(&self) -> Vec<Vec<Place>> {
        let knows = |one: Place, other: Place| self.core(one).standing(self.id(other)).is_some();
        let mut unassigned: BTreeSet<Place> = self.running().into_iter().collect();
        let mut islands = Vec::new();
        while let Some(first) = unassigned.pop_first() {
            let mut island = vec![first];
            let mut next = 0;
            while let Some(&member) = island.get(next) {
                unassigned.retain(|&other| {
                    let is_linked = knows(member, other) || knows(other, member);
                    island.extend(is_linked.then_some(other));
                    !is_linked
                });
                next += 1;
            }
            island.sort_unstable();
            islands.push(island);
        }
        islands
    }
}
