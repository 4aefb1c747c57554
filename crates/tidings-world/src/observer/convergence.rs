//! Finds the first moment after the latest disturbance at which all nodes agree.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::MemberState;

use super::{Convergence, Disturbance};
use crate::{NodeIndex, Simulation};

#[derive(Debug, Default)]
pub(super) struct ConvergenceTracker {
    disturbance: Disturbance,
    disturbed_at: Duration,
    /// A node that is behind. The cluster cannot converge until this node takes a step, so other steps need no check.
    straggler: Option<NodeIndex>,
    pub(super) result: Option<Convergence>,
}

impl ConvergenceTracker {
    pub(super) fn on_disturbance(&mut self, sim: &Simulation, disturbance: Disturbance) {
        *self = Self { disturbance, disturbed_at: sim.now(), straggler: None, result: None };
        self.check_converged(sim);
    }

    pub(super) fn on_step(&mut self, sim: &Simulation, place: NodeIndex) {
        if self.straggler == Some(place) {
            self.check_converged(sim);
        }
    }

    pub(super) fn check_converged(&mut self, sim: &Simulation) {
        if self.result.is_some() {
            return;
        }
        let running = sim.running_nodes();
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
fn is_behind(sim: &Simulation, place: NodeIndex, running: &[NodeIndex]) -> bool {
    let core = sim.core(place);
    let is_current = |&owner: &NodeIndex| {
        owner == place
            || (core.member_state(sim.id(owner)) == Some(MemberState::Live)
                && sim.replica_revision(place, owner) == sim.replica_revision(owner, owner))
    };
    let sees_stopped_node_as_live = || {
        let live = core
            .node_ids()
            .iter()
            .filter(|&&id| id != sim.id(place) && core.member_state(id) == Some(MemberState::Live));
        live.count() >= running.len()
    };
    !running.iter().all(is_current)
        || sees_stopped_node_as_live()
        || core.pending_persist_mark().is_some()
        || core.bookkeeping_stats(sim.nodes[place.0].local_moment(sim.now)).requests > 0
}

impl Simulation {
    /// Groups the running nodes so that no node knows a node of another group.
    pub(crate) fn islands(&self) -> Vec<Vec<NodeIndex>> {
        let knows = |one: NodeIndex, other: NodeIndex| self.core(one).member_state(self.id(other)).is_some();
        let mut unassigned: BTreeSet<NodeIndex> = self.running_nodes().into_iter().collect();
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
