//! Implements `Cluster` for Tidings on top of its simulator, which encodes and decodes every message.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Config, EventKind, MemberState, Moment, NodeName};
use tidings_sim::{NodeIndex, PausedDelivery, PerMille, Simulation};

use crate::simulated_cluster::{
    Cluster, ClusterSetup, Conviction, LATENCY_RANGE_MICROS, ROUND_INTERVAL, TrafficTotals, UpdateArrival,
};
use crate::synthetic_data;

/// A simulated cluster of Tidings nodes.
pub(crate) struct TidingsCluster {
    sim: Simulation,
    sim_nodes: Vec<NodeIndex>,
    index_by_name: BTreeMap<NodeName, usize>,
    /// For each node, the number of its events that `collect_events` has already processed.
    processed_event_counts: Vec<usize>,
    update_arrivals: Vec<UpdateArrival>,
    convictions: Vec<Conviction>,
    /// The paused nodes, each with the virtual time at which it resumes.
    stalled_nodes: Vec<(Duration, NodeIndex)>,
}

/// The key under which every node writes its updates.
const UPDATE_KEY: &str = "update";

impl TidingsCluster {
    /// Records the update arrivals and convictions (a peer being marked as unreachable) among the events that
    /// the nodes have emitted since the previous call.
    fn collect_events(&mut self) {
        for (observer, &sim_node) in self.sim_nodes.iter().enumerate() {
            let events = self.sim.events(sim_node);
            for (moment, event) in &events[self.processed_event_counts[observer]..] {
                let elapsed = moment.since(Moment::default());
                match &event.kind {
                    EventKind::Set { key, value, .. } if key.as_str() == UPDATE_KEY => {
                        if let Some(update_id) = value.as_str().and_then(synthetic_data::parse_update_id) {
                            self.update_arrivals.push(UpdateArrival { update_id, arrived_at: elapsed });
                        }
                    }
                    EventKind::Unreachable { .. } => {
                        let subject = self.index_by_name[&event.node];
                        self.convictions.push(Conviction { observer, subject, convicted_at: elapsed });
                    }
                    EventKind::Joined
                    | EventKind::Live
                    | EventKind::Forgotten { .. }
                    | EventKind::Departed
                    | EventKind::Restarted
                    | EventKind::StreamFailed { .. }
                    | EventKind::Set { .. }
                    | EventKind::Deleted { .. } => {}
                }
            }
            self.processed_event_counts[observer] = events.len();
        }
    }
}

impl Cluster for TidingsCluster {
    fn start(setup: &ClusterSetup) -> Self {
        let mut config = Config { interval: ROUND_INTERVAL, fanout: 1, ..Config::new("bench") };
        if let Some(patience) = setup.failure_timeout {
            config.patience = u32::try_from(patience.as_millis() / ROUND_INTERVAL.as_millis())
                .expect("the patience fits in 32 bits");
        }
        let mut sim = Simulation::new(setup.seed);
        let (min_latency, max_latency) = LATENCY_RANGE_MICROS;
        sim.network.latency =
            (Duration::from_micros(min_latency.into()), Duration::from_micros(max_latency.into()));
        let sim_nodes = if setup.starts_with_full_membership {
            sim.start_with_known_members(setup.node_count, &config)
        } else {
            let start_node = |number: usize| {
                let seeds = [NodeIndex(0)];
                let seeds = if number == 0 { &[][..] } else { &seeds[..] };
                sim.start(&synthetic_data::node_name(number), config.clone(), seeds)
            };
            (0..setup.node_count).map(start_node).collect::<Vec<_>>()
        };
        sim.network.loss = PerMille(setup.loss_per_mille);
        let index_by_name = sim_nodes
            .iter()
            .enumerate()
            .map(|(index, &sim_node)| (sim.name(sim_node).clone(), index))
            .collect();
        let processed_event_counts = vec![0; sim_nodes.len()];
        let arrivals = Vec::new();
        let convictions = Vec::new();
        let stalled_nodes = Vec::new();
        Self {
            sim,
            sim_nodes,
            index_by_name,
            processed_event_counts,
            update_arrivals: arrivals,
            convictions,
            stalled_nodes,
        }
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.sim.now() + duration;
        loop {
            let next_resume = self
                .stalled_nodes
                .iter()
                .map(|&(resume_at, _)| resume_at)
                .min()
                .filter(|&resume_at| resume_at <= end);
            self.sim.run(next_resume.unwrap_or(end).saturating_sub(self.sim.now()));
            let Some(next_resume) = next_resume else { return };
            for (_, sim_node) in self.stalled_nodes.extract_if(.., |(resume_at, _)| *resume_at <= next_resume)
            {
                self.sim.resume(sim_node);
            }
        }
    }

    fn now(&self) -> Duration {
        self.sim.now()
    }

    fn write_update(&mut self, node: usize, update_id: u64) {
        self.sim.set(self.sim_nodes[node], UPDATE_KEY, &synthetic_data::update_payload(update_id));
        // The writer's own event is not an arrival.
        self.collect_events();
        self.update_arrivals.retain(|arrival| arrival.update_id != update_id);
    }

    fn take_update_arrivals(&mut self) -> Vec<UpdateArrival> {
        self.collect_events();
        std::mem::take(&mut self.update_arrivals)
    }

    fn crash(&mut self, node: usize) {
        self.sim.crash(self.sim_nodes[node]);
    }

    fn stall(&mut self, node: usize, duration: Duration) {
        self.sim.pause(self.sim_nodes[node], PausedDelivery::Wait);
        self.stalled_nodes.push((self.sim.now() + duration, self.sim_nodes[node]));
    }

    fn take_convictions(&mut self) -> Vec<Conviction> {
        self.collect_events();
        std::mem::take(&mut self.convictions)
    }

    fn traffic(&self) -> TrafficTotals {
        let counts = self.sim.counts();
        TrafficTotals {
            payload_bytes: counts.bytes + counts.stream_bytes,
            update_copies_sent: counts.entries,
        }
    }

    fn has_full_membership(&mut self) -> bool {
        let sees_all_live = |sim_node: &NodeIndex| {
            let [(member_state, live_count), ..] = self.sim.core(*sim_node).member_counts();
            member_state == MemberState::Live && live_count >= self.sim_nodes.len()
        };
        self.sim_nodes.iter().all(sees_all_live)
    }
}
