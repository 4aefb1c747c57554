//! Compares the nodes that lookups would return with the truth, once per interval and also during faults.
//!
//! A failed node must be dropped in time (promise F1), a healthy one must not be dropped (F2), and a dropped node
//! must not return unless it has run since (F5).

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{MemberState, Moment, NodeId};

use super::allowances::Allowance;
use super::link_fault_history::LinkEffect;
use super::membership_events::STARTUP_GRACE_INTERVALS;
use super::{Checker, Promise};
use crate::sim_node::{NodeIndex, SimNode};
use crate::simulation::Simulation;

impl Simulation {
    /// Judges the lookups and the member states of every node that can be asked. Does nothing if that was done
    /// less than an `interval` ago, or if the nodes do not all probe each other.
    pub(crate) fn check_failure_detection(&mut self, interval: Duration) {
        let Some(checker) = &mut self.checker else { return };
        if !checker.assumptions.is_close || self.now.since(checker.detection_judged_at) < interval {
            return;
        }
        let previously_judged_at = std::mem::replace(&mut checker.detection_judged_at, self.now);
        let silent_nodes: Vec<_> =
            checker.owner_histories.keys().filter_map(|&id| Some((id, checker.silent_since(id)?))).collect();
        for (index, node) in self.nodes.iter().enumerate() {
            let Some(core) = &node.core else { continue };
            let node_index = NodeIndex(index);
            // A wait is otherwise recorded when it ends. A scenario's write needs no processor, however, so the node can
            // notice sooner that it has slept (D3). Up to one of those five intervals passes before it is queued.
            if node.cpu_scheduling.wait_time(self.now) > Some(4 * interval) {
                checker.on_node_delayed(self.now, node_index);
            }
            if checker.node_observations[index].hindered_until(self.now) == self.now {
                continue;
            }
            let dropped_ids = checker.judge_dropped_nodes(self.now, previously_judged_at, node_index, node);
            let mut observer = None;
            for &(id, silent_since) in &silent_nodes {
                if core.member_state(id) == Some(MemberState::Live) {
                    let observer =
                        *observer.get_or_insert_with(|| checker.observer_conditions(self.now, node_index));
                    checker.check_detection_time(observer, id, silent_since, !dropped_ids.contains(&id));
                }
            }
        }
    }
}

impl Checker {
    /// Checks the live nodes that the lookups of `node` omit or have taken back, and returns the omitted ones.
    fn judge_dropped_nodes(
        &mut self,
        now: Moment,
        previously_judged_at: Moment,
        node_index: NodeIndex,
        node: &SimNode,
    ) -> BTreeSet<NodeId> {
        let Some(core) = &node.core else { return BTreeSet::new() };
        let unresponsive = core.unresponsive_nodes(node.local_monotonic_time(now));
        let dropped_names = unresponsive.nodes.iter().filter(|name| unresponsive.excludes(name));
        let dropped_ids: BTreeSet<_> =
            dropped_names.filter_map(|name| self.ids_by_name.get(name).copied()).collect();
        let mut returned_ids = Vec::new();
        for (&id, observed) in &mut self.node_observations[node_index.0].observed_members {
            if !dropped_ids.contains(&id) {
                let is_live = observed.state_from_events.member_state == Some(MemberState::Live);
                returned_ids.extend((is_live && observed.dropped_at.is_some()).then_some(id));
            } else if !unresponsive.is_alone {
                // An isolated node doubts all peers, including those against which it has no evidence.
                observed.dropped_at.get_or_insert(previously_judged_at);
            }
        }
        for id in returned_ids {
            self.check_return(now, node_index, id);
        }
        // A stalled node cannot be asked, and would first read its socket.
        for &id in dropped_ids.iter().filter(|_| node.pause.is_none()) {
            let generation = core.heartbeat_state(id).unwrap_or_default().generation;
            if self.silent_since(id).is_none() && self.is_running_generation(id, generation) {
                self.check_drop_of_running_node(now, node_index, id, unresponsive.is_alone);
            }
        }
        dropped_ids
    }

    fn check_drop_of_running_node(&mut self, now: Moment, node_index: NodeIndex, id: NodeId, is_alone: bool) {
        let grace = STARTUP_GRACE_INTERVALS * self.node_observations[node_index.0].gossip_interval;
        let undisturbed_count = || {
            self.owner_histories.keys().filter(|&&id| self.has_run_undisturbed_for(now, id, grace)).count()
        };
        if !self.was_node_pair_fault_free(now, node_index, id, grace) {
            self.use_allowance(Allowance::DroppedNearFault);
        } else if is_alone && 2 * undisturbed_count() <= self.owner_histories.len() {
            self.use_allowance(Allowance::DroppedWhileIsolated);
        } else {
            let name = self.display_name(id);
            let description = format_args!("lookups omit {name}, although neither node had a fault");
            self.record_violation(Promise::F2, now, node_index, description);
        }
    }

    /// Checks that node `id`, which the lookups of the node at `node_index` now return, has run since they
    /// dropped it (promise F5).
    pub(super) fn check_return(&mut self, now: Moment, node_index: NodeIndex, id: NodeId) {
        let record = &mut self.node_observations[node_index.0];
        let transit_time = record.gossip_interval / 4;
        let dropped_at = record.observed_members.get_mut(&id).and_then(|observed| observed.dropped_at.take());
        let (Some(dropped_at), Some(silent_since)) = (dropped_at, self.silent_since(id)) else { return };
        if dropped_at <= silent_since + transit_time
            || !(self.assumptions.is_close || self.assumptions.is_prompt)
        {
            return;
        }
        let delayed_until = self.link_faults_until(&[LinkEffect::Queues, LinkEffect::Delays]);
        if delayed_until.max(self.node_faults.slowed_until) >= silent_since {
            self.use_allowance(Allowance::DelayedSignOfLife);
            return;
        }
        let name = self.display_name(id);
        let description = format_args!(
            "the node took {name} back, although {name} failed {:?} before the node dropped it",
            dropped_at.since(silent_since)
        );
        self.record_violation(Promise::F5, now, node_index, description);
    }
}
