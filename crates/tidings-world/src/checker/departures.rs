//! Checks F6: when a node leaves, the remaining nodes learn of its departure.
//!
//! A leaving node is checked when it finishes leaving. The other nodes are checked at the end of the
//! convergence phase.

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Gossiper, MemberState, Moment, NodeId};

use super::{Checker, Promise};
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

impl Checker {
    /// Checks that other nodes know of a graceful leave (promise F6). Runs once, when the node has finished
    /// leaving.
    ///
    /// If a peer confirmed the leave, another node must know of it, and of every departure that the leaving
    /// node knew of. An unconfirmed leave is a violation if a healthy peer remains and no fault could have
    /// blocked the message.
    pub(super) fn check_departure(&mut self, now: Moment, node_index: NodeIndex, core: &Gossiper) {
        let has_departed = core.has_left() && !core.is_stopping_for_restart();
        let Some(own_id) = self.node_observations_mut(node_index).node_id.filter(|_| has_departed) else {
            return;
        };
        if std::mem::replace(&mut self.node_observations_mut(node_index).has_left, true) {
            return;
        }
        if self.owner_history(own_id).is_some_and(|history| history.running_processes.len() > 1) {
            return; // Another process has the same name and may keep running.
        }
        let is_staying = |peer: &NodeIndex| {
            let record = &self.node_observations[peer.0];
            let history = record.node_id.and_then(|id| self.owner_histories.get(&id));
            *peer != node_index
                && history.is_some_and(|history| {
                    history.running_processes.contains(peer) && history.cluster == core.config().cluster
                })
                && !record.has_left
        };
        let staying_nodes: Vec<_> =
            (0..self.node_observations.len()).map(NodeIndex).filter(is_staying).collect();
        if core.is_departure_confirmed() {
            let departed_ids = core
                .node_ids()
                .iter()
                .copied()
                .filter(|id| core.member_state(*id) == Some(MemberState::Departed));
            let departed_ids: Vec<_> = departed_ids.chain([own_id]).collect();
            let knows_live_peer = core.member_counts()[0].1 > 1;
            // The node that confirmed the departure may have crashed since.
            let crashed_recently = |peer: &NodeIndex| {
                let record = &self.node_observations[peer.0];
                let history = record.node_id.and_then(|id| self.owner_histories.get(&id));
                let crash_cutoff = now - 2 * record.gossip_interval;
                !record.has_left
                    && history.is_some_and(|history| {
                        history.running_processes.is_empty()
                            && history
                                .last_unavailable_at
                                .is_some_and(|unavailable_at| unavailable_at > crash_cutoff)
                    })
            };
            let possible_confirmers: Vec<_> = (0..self.node_observations.len())
                .map(NodeIndex)
                .filter(|peer| is_staying(peer) || crashed_recently(peer))
                .collect();
            let is_departure_lost =
                |id: &NodeId| !possible_confirmers.iter().any(|peer| self.has_observed_departure(*peer, *id));
            if self.assumptions.is_believed
                && knows_live_peer
                && !staying_nodes.is_empty()
                && let Some(id) = departed_ids.into_iter().find(is_departure_lost)
            {
                let description = format!(
                    "the node stopped, but no running node knows that {} departed",
                    self.display_name(id)
                );
                self.record_violation(Promise::F6, now, node_index, format_args!("{description}"));
            }
            return;
        }
        self.increment_coverage_counter("departures that nobody confirmed");
        let could_confirm = |peer: &&NodeIndex| {
            let record = &self.node_observations[peer.0];
            let is_considered_live =
                record.node_id.is_some_and(|id| core.member_state(id) == Some(MemberState::Live));
            !record.is_leaving
                && is_considered_live
                && record
                    .node_id
                    .is_some_and(|id| self.has_run_undisturbed_for(now, id, 12 * record.gossip_interval))
        };
        if self.assumptions.is_heard
            && let Some(peer) = staying_nodes.iter().find(could_confirm)
        {
            let description = format!(
                "the node departed without a confirmation from {peer:?}, which remains in the cluster"
            );
            self.record_violation(Promise::F6, now, node_index, format_args!("{description}"));
        }
    }

    /// Returns whether the node at `node_index` has reported `id` as departed, or has forgotten `id`.
    fn has_observed_departure(&self, node_index: NodeIndex, id: NodeId) -> bool {
        let observed = self.node_observations[node_index.0].observed_members.get(&id);
        observed.is_some_and(|observed| {
            observed.departed_generation.is_some() || observed.death_certificate.is_some()
        })
    }
}

impl Simulation {
    /// Finds a departure that the node at `node_index` has missed, and returns the departed node's name.
    ///
    /// A departure is missed if this node considers a member unreachable, while another running node knows
    /// that the member departed in the same or a later incarnation.
    pub(super) fn find_missed_departure(
        &self,
        node_index: NodeIndex,
        running: &[NodeIndex],
    ) -> Option<String> {
        let core = self.core(node_index);
        let known_generation =
            |core: &Gossiper, id| core.replica(id).map(tidings_core::internal::Replica::generation);
        let is_missed = |id: &&NodeId| {
            let knows_departure =
                |peer: &&NodeIndex| self.core(**peer).member_state(**id) == Some(MemberState::Departed);
            core.member_state(**id) == Some(MemberState::Unreachable)
                && running.iter().find(knows_departure).is_some_and(|peer| {
                    known_generation(self.core(*peer), **id) >= known_generation(core, **id)
                })
        };
        let id = core.node_ids().iter().find(is_missed)?;
        Some(self.checker.as_ref()?.display_name(*id))
    }
}
