//! Tracks link faults, so that F2 (accuracy) can be checked for healthy pairs of nodes while other nodes have
//! faults.
//!
//! If two nodes are running and no link between them is faulty, neither may mark the other as unreachable.

use std::time::Duration;

use tidings_core::{Moment, NodeId};

use super::Checker;
use crate::network::{Links, RuleId};
use crate::sim_node::NodeIndex;

/// An injected fault on a set of links, with the time at which it ended, if it has.
#[derive(Debug)]
pub(super) struct LinkFaultRecord {
    network_rule: RuleId,
    links: Links,
    ended_at: Option<Moment>,
}

impl LinkFaultRecord {
    fn was_active_within(&self, now: Moment, duration: Duration) -> bool {
        self.ended_at.is_none_or(|ended_at| now.since(ended_at) < duration)
    }

    fn affects_link(&self, first_node: NodeIndex, second_node: NodeIndex) -> bool {
        self.links.contains(first_node, second_node) || self.links.contains(second_node, first_node)
    }
}

impl Checker {
    /// Records that network rule `rule` has started to affect `links`.
    pub(crate) fn on_link_fault_started(&mut self, rule: RuleId, links: Links) {
        self.link_faults.push(LinkFaultRecord { network_rule: rule, links, ended_at: None });
    }

    /// Records a link fault that the scenario's assumptions did not account for, because they hold until it starts.
    pub(crate) fn on_link_limit_started(&mut self, rule: RuleId, links: Links) {
        self.assumptions.no_false_conviction = false;
        self.assumptions.is_heard = false;
        self.assumptions.is_prompt = false;
        self.on_link_fault_started(rule, links);
    }

    /// Records that the fault of `rule` has ended, or that all link faults have ended if `rule` is `None`.
    pub(crate) fn on_link_fault_ended(&mut self, now: Moment, rule: Option<RuleId>) {
        for fault in &mut self.link_faults {
            if rule.is_none_or(|rule| fault.network_rule == rule) {
                fault.ended_at.get_or_insert(now);
            }
        }
    }

    /// Returns whether the node at `node_index` and node `id` have both run for `duration` without any fault
    /// on the links between them. Also returns false if, during that time, either node had faulty links to at
    /// least a quarter of all running nodes.
    pub(super) fn was_node_pair_fault_free(
        &self,
        now: Moment,
        node_index: NodeIndex,
        id: NodeId,
        duration: Duration,
    ) -> bool {
        let (Some(own_id), Some(history)) =
            (self.node_observations[node_index.0].node_id, self.owner_history(id))
        else {
            return false;
        };
        let recent_faults: Vec<_> =
            self.link_faults.iter().filter(|fault| fault.was_active_within(now, duration)).collect();
        let is_link_faulty = |first_node: NodeIndex, second_node: NodeIndex| {
            recent_faults.iter().any(|fault| fault.affects_link(first_node, second_node))
        };
        let running_nodes =
            self.owner_histories.values().flat_map(|history| &history.running_processes).copied();
        let running_nodes: Vec<_> = running_nodes.collect();
        let is_well_connected = |node: NodeIndex| {
            4 * running_nodes.iter().filter(|peer| is_link_faulty(node, **peer)).count() < running_nodes.len()
        };
        self.has_run_undisturbed_for(now, own_id, duration)
            && self.has_run_undisturbed_for(now, id, duration)
            && history
                .running_processes
                .iter()
                .all(|&peer| !is_link_faulty(node_index, peer) && is_well_connected(peer))
            && is_well_connected(node_index)
    }
}
