//! Tracks link faults, so that an exemption covers only the nodes and the times that a fault affects.
//!
//! For example, if two nodes are running and no link between them is faulty, neither may mark the other as
//! unreachable, whatever happens to other nodes.

use std::time::Duration;

use tidings_core::{Moment, NodeId};

use super::Checker;
use crate::network::{Links, RuleId};
use crate::sim_node::NodeIndex;

/// How a link fault affects failure detection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkEffect {
    /// The failure detector must work as if there were no fault.
    Harmless,
    /// Many messages are lost.
    Loses,
    /// Messages arrive late, and may be lost.
    Delays,
}

/// An injected fault on a set of links, with the time at which it ended, if it has.
#[derive(Debug)]
pub(super) struct LinkFaultRecord {
    network_rule: RuleId,
    links: Links,
    effect: LinkEffect,
    ended_at: Option<Moment>,
}

impl LinkFaultRecord {
    fn active_until(&self) -> Moment {
        self.ended_at.unwrap_or(Moment::NEVER)
    }

    fn affects_link(&self, first_node: NodeIndex, second_node: NodeIndex) -> bool {
        self.links.contains(first_node, second_node) || self.links.contains(second_node, first_node)
    }
}

impl Checker {
    /// Records that network rule `rule` has started to affect `links`.
    pub(crate) fn on_link_fault_started(&mut self, rule: RuleId, links: Links, effect: LinkEffect) {
        self.link_faults.push(LinkFaultRecord { network_rule: rule, links, effect, ended_at: None });
    }

    /// Records a link fault that the scenario's assumptions did not account for, because they hold until it starts.
    pub(crate) fn on_link_limit_started(&mut self, rule: RuleId, links: Links) {
        self.assumptions.no_false_conviction = false;
        self.assumptions.is_heard = false;
        self.assumptions.is_prompt = false;
        self.on_link_fault_started(rule, links, LinkEffect::Delays);
    }

    /// Records that the fault of `rule` has ended, or that all link faults have ended if `rule` is `None`.
    pub(crate) fn on_link_fault_ended(&mut self, now: Moment, rule: Option<RuleId>) {
        for fault in &mut self.link_faults {
            if rule.is_none_or(|rule| fault.network_rule == rule) {
                fault.ended_at.get_or_insert(now);
            }
        }
    }

    /// Returns when the last link fault with one of `effects` ended. That is [`Moment::NEVER`] while one lasts,
    /// and the start of the simulation if there was none.
    pub(super) fn link_faults_until(&self, effects: &[LinkEffect]) -> Moment {
        let faults = self.link_faults.iter().filter(|fault| effects.contains(&fault.effect));
        faults.map(LinkFaultRecord::active_until).max().unwrap_or_default()
    }

    /// Like [`link_faults_until`](Self::link_faults_until), for the harmful faults on the links of one node.
    pub(super) fn own_link_faults_until(&self, node_index: NodeIndex) -> Moment {
        let is_affected = |fault: &&LinkFaultRecord| {
            (0..self.node_observations.len()).any(|peer| fault.affects_link(node_index, NodeIndex(peer)))
        };
        self.harmful_link_faults()
            .filter(is_affected)
            .map(LinkFaultRecord::active_until)
            .max()
            .unwrap_or_default()
    }

    fn harmful_link_faults(&self) -> impl Iterator<Item = &LinkFaultRecord> {
        self.link_faults.iter().filter(|fault| fault.effect != LinkEffect::Harmless)
    }

    /// Returns whether the node at `node_index` and node `id` have both run for `duration` without a harmful fault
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
        if !self.has_run_undisturbed_for(now, own_id, duration)
            || !self.has_run_undisturbed_for(now, id, duration)
        {
            return false;
        }
        let recent_faults: Vec<_> =
            self.harmful_link_faults().filter(|fault| now.since(fault.active_until()) < duration).collect();
        let is_link_faulty = |first_node: NodeIndex, second_node: NodeIndex| {
            recent_faults.iter().any(|fault| fault.affects_link(first_node, second_node))
        };
        if history.running_processes.iter().any(|&peer| is_link_faulty(node_index, peer)) {
            return false;
        }
        let running_nodes =
            self.owner_histories.values().flat_map(|history| &history.running_processes).copied();
        let running_nodes: Vec<_> = running_nodes.collect();
        let is_well_connected = |node: &NodeIndex| {
            4 * running_nodes.iter().filter(|peer| is_link_faulty(*node, **peer)).count()
                < running_nodes.len()
        };
        history.running_processes.iter().chain([&node_index]).all(is_well_connected)
    }
}
