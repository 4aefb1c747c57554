//! Totals the messages, gossip rounds and uptime of all nodes, including processes that have since stopped.
//!
//! It also samples the totals during the convergence phase, to measure the traffic of an idle cluster.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tidings_core::Message;
use tidings_core::internal::{Body, MessageParts, SimulatorHooks};

use super::Traffic;
use crate::{NodeIndex, Simulation};

/// The number of gossip intervals over which idle traffic is measured. Every scenario ends with at least
/// twice that many idle intervals.
const IDLE_SAMPLE_INTERVALS: usize = 30;

#[derive(Debug, Default)]
pub(crate) struct TrafficMeter {
    pull_message_count: u64,
    /// When each running node started.
    started_at: BTreeMap<NodeIndex, Duration>,
    /// The summed gossip round counts and uptime of the node processes that have stopped.
    stopped_process_rounds_and_uptime: Traffic,
    /// Samples of the cumulative traffic, one for each of the latest fault-free gossip intervals at the end
    /// of the scenario, oldest first.
    idle_traffic_samples: VecDeque<Traffic>,
}

impl TrafficMeter {
    pub(crate) fn on_send(&mut self, message: &Message) {
        self.pull_message_count += u64::from(matches!(message.body(), Body::Syn(syn) if syn.is_pull));
    }

    pub(super) fn on_node_start(&mut self, sim: &Simulation, node_index: NodeIndex) {
        self.started_at.insert(node_index, sim.now());
    }

    pub(super) fn on_node_stop(&mut self, sim: &Simulation, node_index: NodeIndex) {
        if let Some(started_at) = self.started_at.remove(&node_index) {
            add_rounds_and_uptime(&mut self.stopped_process_rounds_and_uptime, sim, node_index, started_at);
        }
    }

    pub(crate) fn on_fault_free_interval(&mut self, sim: &Simulation) {
        self.idle_traffic_samples.push_back(self.total(sim));
        if self.idle_traffic_samples.len() > IDLE_SAMPLE_INTERVALS + 1 {
            self.idle_traffic_samples.pop_front();
        }
    }

    /// Returns the traffic since the start of the simulation.
    pub(super) fn total(&self, sim: &Simulation) -> Traffic {
        let mut total = Traffic {
            counts: sim.counts(),
            pulls: self.pull_message_count,
            ..self.stopped_process_rounds_and_uptime
        };
        for (&node_index, &started_at) in &self.started_at {
            add_rounds_and_uptime(&mut total, sim, node_index, started_at);
        }
        total
    }

    pub(super) fn idle_traffic(&self) -> Option<Traffic> {
        Some(self.idle_traffic_samples.get(IDLE_SAMPLE_INTERVALS)?.since(*self.idle_traffic_samples.front()?))
    }
}

fn add_rounds_and_uptime(total: &mut Traffic, sim: &Simulation, node_index: NodeIndex, started_at: Duration) {
    let targets = sim.core(node_index).round_targets();
    total.targets.rounds += targets.rounds;
    total.targets.live += targets.live;
    total.targets.unreachable += targets.unreachable;
    total.targets.seed += targets.seed;
    total.uptime += sim.now() - started_at;
}
