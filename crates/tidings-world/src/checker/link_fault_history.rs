//! Tracks link faults, so that an exemption covers only the nodes and the times that a fault affects.
//!
//! For example, if two nodes are running and no link between them is faulty, neither may mark the other as
//! unreachable, whatever happens to other nodes.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, Moment, NodeId};

use super::Checker;
use super::available_sources::{GOSSIP_BYTES_PER_INTERVAL, send_time};
use crate::network::{Links, RuleId, STREAM_QUEUE_DELAY};
use crate::sim_node::NodeIndex;

/// How a link fault affects failure detection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkEffect {
    /// The failure detector must work as if there were no fault.
    Harmless,
    /// Messages wait in a short queue, behind which the failure detector must still work.
    Queues,
    /// Many messages are lost.
    Loses,
    /// Messages arrive late, and may be lost.
    Delays,
}

impl LinkEffect {
    /// Returns the effect of a bandwidth limit that `links` share, among `node_count` nodes that run with `config`.
    ///
    /// The limit excuses the failure detector only if gossip alone may fill the links, or if the queue that a single
    /// stream keeps is longer than the fifth of an interval that promise F2 tolerates. Any other congestion is the
    /// protocol's own doing.
    pub(crate) fn of_bandwidth_limit(
        links: &Links,
        bytes_per_second: NonZeroU32,
        node_count: usize,
        config: &Config,
    ) -> Self {
        let nodes = || (0..node_count).map(NodeIndex);
        let sender_count = nodes().filter(|&from| nodes().any(|to| links.contains(from, to))).count();
        let receiver_count = nodes().filter(|&to| nodes().any(|from| links.contains(from, to))).count();
        let gossip_bytes = GOSSIP_BYTES_PER_INTERVAL * config.fanout * sender_count.min(receiver_count);
        let is_saturated = send_time(gossip_bytes, bytes_per_second.get() as usize) > config.interval;
        if is_saturated || STREAM_QUEUE_DELAY > config.interval / 5 { Self::Delays } else { Self::Queues }
    }

    fn is_harmful(self) -> bool {
        matches!(self, Self::Loses | Self::Delays)
    }
}

/// An injected fault on a set of links, with the time at which it ended, if it has.
#[derive(Debug)]
pub(super) struct LinkFaultRecord {
    network_rule: RuleId,
    links: Links,
    effect: LinkEffect,
    started_at: Moment,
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
    pub(crate) fn on_link_fault_started(
        &mut self,
        now: Moment,
        rule: RuleId,
        links: Links,
        effect: LinkEffect,
    ) {
        self.link_faults.push(LinkFaultRecord {
            network_rule: rule,
            links,
            effect,
            started_at: now,
            ended_at: None,
        });
    }

    /// Records a link fault that the scenario's assumptions did not account for, because they hold until it starts.
    pub(crate) fn on_link_limit_started(
        &mut self,
        now: Moment,
        rule: RuleId,
        links: Links,
        effect: LinkEffect,
    ) {
        self.assumptions.no_false_conviction &= !effect.is_harmful();
        self.assumptions.is_heard = false;
        self.assumptions.is_prompt = false;
        self.on_link_fault_started(now, rule, links, effect);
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

    /// Returns the sum of the durations of all harmful link faults so far.
    pub(super) fn total_link_fault_time(&self, now: Moment) -> Duration {
        self.harmful_link_faults().map(|fault| fault.active_until().min(now).since(fault.started_at)).sum()
    }

    fn harmful_link_faults(&self) -> impl Iterator<Item = &LinkFaultRecord> {
        self.link_faults.iter().filter(|fault| fault.effect.is_harmful())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bandwidth_limit_excuses_verdicts_only_if_gossip_or_one_queue_explains_them() {
        let is_excused = |links: &Links, interval_millis| {
            let config = Config { interval: Duration::from_millis(interval_millis), ..Config::new("test") };
            LinkEffect::of_bandwidth_limit(links, NonZeroU32::new(32_000).unwrap(), 20, &config).is_harmful()
        };
        let uplink = Links::FromAny([NodeIndex(0)].into());
        assert!(!is_excused(&uplink, 1_000));
        assert!(is_excused(&uplink, 200));
        assert!(is_excused(&Links::All, 1_000));
    }
}
