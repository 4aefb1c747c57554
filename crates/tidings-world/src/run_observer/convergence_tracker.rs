//! Measures the convergence time: how long after the latest disturbance (such as a write, a crash or the end
//! of a fault) all running nodes first agree.
//!
//! Checking every node after every step would be slow, so the tracker watches one node that is known to be
//! behind.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::MemberState;
use tidings_core::internal::SimulatorHooks;

use super::{Convergence, Disturbance};
use crate::{NodeIndex, Simulation};

#[derive(Debug, Default)]
pub(super) struct ConvergenceTracker {
    last_disturbance: Disturbance,
    last_disturbance_at: Duration,
    /// A node that has not converged yet. The cluster cannot converge until this node handles an event, so
    /// convergence need not be checked after the events of other nodes.
    unconverged_node: Option<NodeIndex>,
    pub(super) result: Option<Convergence>,
}

impl ConvergenceTracker {
    pub(super) fn on_disturbance(&mut self, sim: &Simulation, disturbance: Disturbance) {
        *self = Self {
            last_disturbance: disturbance,
            last_disturbance_at: sim.now(),
            unconverged_node: None,
            result: None,
        };
        self.check_converged(sim);
    }

    pub(super) fn on_step(&mut self, sim: &Simulation, node_index: NodeIndex) {
        if self.unconverged_node == Some(node_index) {
            self.check_converged(sim);
        }
    }

    pub(super) fn check_converged(&mut self, sim: &Simulation) {
        if self.result.is_some() {
            return;
        }
        let running = sim.running_nodes();
        // The nodes before the last straggler were up to date at the previous check, so they are checked
        // last.
        let (earlier, later) =
            running.split_at(running.partition_point(|&node_index| Some(node_index) < self.unconverged_node));
        self.unconverged_node = later
            .iter()
            .chain(earlier)
            .copied()
            .find(|&node_index| is_node_unconverged(sim, node_index, &running));
        if self.unconverged_node.is_none() && !running.is_empty() {
            self.result = Some(Convergence {
                after: self.last_disturbance,
                took: sim.now() - self.last_disturbance_at,
            });
        }
    }
}

/// Returns whether a node has an outdated view of some other node, an unsaved write, or an unfinished change
/// request.
fn is_node_unconverged(sim: &Simulation, node_index: NodeIndex, running: &[NodeIndex]) -> bool {
    let core = sim.core(node_index);
    let is_current = |&owner: &NodeIndex| {
        owner == node_index
            || (core.member_state(sim.id(owner)) == Some(MemberState::Live)
                && sim.replica_revision(node_index, owner) == sim.replica_revision(owner, owner))
    };
    let sees_stopped_node_as_live = || {
        let live_peers = core
            .node_ids()
            .iter()
            .filter(|&&id| id != sim.id(node_index) && core.member_state(id) == Some(MemberState::Live));
        live_peers.count() >= running.len()
    };
    !running.iter().all(is_current)
        || sees_stopped_node_as_live()
        || core.pending_persist_mark().is_some()
        || core.bookkeeping_stats(sim.nodes[node_index.0].local_monotonic_time(sim.now)).requests > 0
}

impl Simulation {
    /// Returns the islands of the cluster: the groups of running nodes in which no node knows a node of
    /// another group.
    pub(crate) fn disconnected_groups(&self) -> Vec<Vec<NodeIndex>> {
        let knows_node = |viewer: NodeIndex, subject: NodeIndex| {
            self.core(viewer).member_state(self.id(subject)).is_some()
        };
        let mut unassigned: BTreeSet<NodeIndex> = self.running_nodes().into_iter().collect();
        let mut islands = Vec::new();
        while let Some(first_node) = unassigned.pop_first() {
            let mut island = vec![first_node];
            let mut next_position = 0;
            while let Some(&member) = island.get(next_position) {
                unassigned.retain(|&candidate| {
                    let is_linked = knows_node(member, candidate) || knows_node(candidate, member);
                    if is_linked {
                        island.push(candidate);
                    }
                    !is_linked
                });
                next_position += 1;
            }
            island.sort_unstable();
            islands.push(island);
        }
        islands
    }
}
