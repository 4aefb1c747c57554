//! A Monte Carlo model of how fast one write spreads through a cluster, by rumors and gossip rounds.
//!
//! `tidings trace` compares its measurements with this model. The model does not run the protocol, so it
//! takes only milliseconds even for a thousand nodes. It assumes that all nodes are up, no message is lost,
//! the cluster is idle, the write is small, and all links have the same latency.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use tidings_core::{Rng, RumorSpread, RumorStopRule};

/// The parameters of a cluster for which to estimate how fast a write spreads.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SpreadModel {
    /// The number of nodes in the cluster.
    pub nodes: usize,
    /// The one-way latency of a datagram between any two nodes.
    pub link: Duration,
    /// The gossip interval, which is the length of one round.
    pub interval: Duration,
    /// The number of gossip exchanges that each node starts per round.
    pub fanout: u32,
    /// How long nodes wait before they send a rumor to random peers. Rumors along the ring do not wait.
    pub hold: Duration,
    /// The strategy by which updates spread as rumors between rounds.
    pub spread: RumorSpread,
}

/// The estimated time until a write has reached a given number of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpreadEstimate {
    /// The number of nodes that have the write, including the writer.
    pub nodes: usize,
    /// The median time that the write needed to reach `nodes` nodes, over all Monte Carlo runs of the model.
    /// There are 100 runs, or fewer for clusters of thousands of nodes.
    pub after: Duration,
    /// The shortest time that the write needed to reach this many nodes in any run of the model.
    pub least: Duration,
    /// The longest time that the write needed to reach this many nodes in any run of the model.
    pub most: Duration,
}

/// The maximum number of Monte Carlo runs for one estimate of how fast a write spreads.
const MAX_SIMULATION_RUNS: usize = 100;
/// The upper limit on the number of nodes multiplied by the number of Monte Carlo runs. Large clusters
/// therefore get fewer runs.
const MAX_TOTAL_SIMULATED_NODES: usize = 200_000;
/// The maximum number of points (a node count and its time) on the curve that [`SpreadModel::estimate`]
/// returns.
const MAX_CURVE_POINTS: usize = 64;
/// The shortest time between two rumors that a node sends to random peers.
const MIN_RELAY_INTERVAL: Duration = Duration::from_millis(5);

impl SpreadModel {
    /// Estimates when the write reaches increasing numbers of nodes. The last entry is for the whole cluster.
    ///
    /// The result is deterministic for a given `seed`.
    #[must_use]
    pub fn estimate(&self, seed: u64) -> Vec<SpreadEstimate> {
        let mut rng = Rng::new(seed);
        let runs = MAX_SIMULATION_RUNS.min(MAX_TOTAL_SIMULATED_NODES / self.nodes.max(1)).max(5);
        let arrivals_by_run: Vec<Vec<u64>> =
            (0..runs).map(|_| SpreadSimulationRun::new(self, &mut rng).arrival_times()).collect();
        let points = MAX_CURVE_POINTS.min(self.nodes);
        let nodes_at_point = |point: usize| point * self.nodes / points;
        let estimate_for = |reached_nodes: usize| {
            let mut times: Vec<_> =
                arrivals_by_run.iter().map(|times| Duration::from_micros(times[reached_nodes - 1])).collect();
            times.sort_unstable();
            SpreadEstimate {
                nodes: reached_nodes,
                after: times[runs / 2],
                least: times[0],
                most: times[runs - 1],
            }
        };
        (1..=points).map(|point| estimate_for(nodes_at_point(point))).collect()
    }
}

/// The state of one Monte Carlo run that simulates how a write spreads through a cluster. All times are in
/// microseconds since the write.
struct SpreadSimulationRun<'a> {
    model: &'a SpreadModel,
    rng: &'a mut Rng,
    latency_micros: u64,
    events: BinaryHeap<Reverse<(u64, usize, SpreadEvent)>>,
    /// When each node received the write, or `None` if it has not yet.
    received_at: Vec<Option<u64>>,
    unreached_node_count: usize,
}

/// An event that is scheduled for one node while simulating how a write spreads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SpreadEvent {
    /// The node receives the write.
    ReceiveWrite,
    /// The node sends the write to a peer as a rumor. The first field counts the node's earlier sends. The
    /// second field counts the earlier sends that reached a peer that already had the write.
    SendRumor(u32, u32),
    /// The node starts an exchange of a gossip round.
    StartExchange,
}

impl<'a> SpreadSimulationRun<'a> {
    fn new(model: &'a SpreadModel, rng: &'a mut Rng) -> Self {
        let latency_micros = clamped_micros(model.link);
        let events = BinaryHeap::from([Reverse((0, 0, SpreadEvent::ReceiveWrite))]);
        let received_at = vec![None; model.nodes];
        let remaining_nodes = model.nodes;
        let mut run =
            Self { model, rng, latency_micros, events, received_at, unreached_node_count: remaining_nodes };
        let exchange_interval_micros = run.exchange_interval_micros();
        for node in 0..model.nodes {
            let first_exchange_at = run.random_delay_micros(exchange_interval_micros);
            run.schedule(first_exchange_at, node, SpreadEvent::StartExchange);
        }
        run
    }

    /// Runs the model until all nodes have the write, and returns the arrival times in ascending order.
    fn arrival_times(mut self) -> Vec<u64> {
        while self.unreached_node_count > 0 {
            let Some(Reverse((now, node, event))) = self.events.pop() else { break };
            match event {
                SpreadEvent::ReceiveWrite => self.on_write_received(now, node),
                SpreadEvent::SendRumor(sent_count, redundant_count) => {
                    self.send_rumor(now, node, sent_count, redundant_count);
                }
                SpreadEvent::StartExchange => self.run_gossip_exchange(now, node),
            }
        }
        let mut times: Vec<_> = self.received_at.into_iter().map(Option::unwrap_or_default).collect();
        times.sort_unstable();
        times
    }

    fn schedule(&mut self, time: u64, node: usize, event: SpreadEvent) {
        self.events.push(Reverse((time, node, event)));
    }

    /// Returns a random delay below `max_micros`.
    fn random_delay_micros(&mut self, max_micros: u64) -> u64 {
        max_micros * self.rng.random_below(1_000) as u64 / 1_000
    }

    /// Returns the time between two gossip exchanges that one node starts, in microseconds.
    fn exchange_interval_micros(&self) -> u64 {
        (clamped_micros(self.model.interval) / u64::from(self.model.fanout.max(1))).max(1)
    }

    /// Returns the minimum time between two rumor sends of one node, in microseconds.
    fn relay_interval_micros(&self) -> u64 {
        clamped_micros(self.model.hold.max(MIN_RELAY_INTERVAL))
    }

    fn on_write_received(&mut self, now: u64, node: usize) {
        if self.received_at[node].is_some() {
            return;
        }
        self.received_at[node] = Some(now);
        self.unreached_node_count -= 1;
        let delay = match self.model.spread {
            RumorSpread::Off => return,
            RumorSpread::Ring { .. } => 0,
            RumorSpread::Random { .. } if node == 0 => clamped_micros(self.model.hold),
            RumorSpread::Random { .. } => self.random_delay_micros(self.relay_interval_micros()),
        };
        self.schedule(now + delay, node, SpreadEvent::SendRumor(0, 0));
    }

    fn send_rumor(&mut self, now: u64, node: usize, sent_count: u32, redundant_count: u32) {
        match self.model.spread {
            RumorSpread::Off => {}
            // The protocol pushes along a tree of short paths, which is about as fast as flooding all links.
            RumorSpread::Ring { .. } => {
                for neighbour in ring_neighbours(self.model.nodes, node) {
                    self.schedule(now + self.latency_micros, neighbour, SpreadEvent::ReceiveWrite);
                }
            }
            RumorSpread::Random { partners, feedback, stop: stop_rule } => {
                let mut sent_count = sent_count;
                let mut redundant_count = redundant_count;
                let mut keeps_sending = self.model.nodes > 1;
                for _ in 0..partners {
                    let partner = self.rng.random_below(self.model.nodes);
                    self.schedule(now + self.latency_micros, partner, SpreadEvent::ReceiveWrite);
                    sent_count += 1;
                    redundant_count += u32::from(self.received_at[partner].is_some());
                    let is_done = if feedback {
                        redundant_count > 0 && self.should_stop_spreading_rumor(stop_rule, redundant_count)
                    } else {
                        self.should_stop_spreading_rumor(stop_rule, sent_count)
                    };
                    keeps_sending &= !is_done;
                }
                // Cap the number of sends, in case the stop rule never applies.
                let max_sends = 4 * (usize::BITS - self.model.nodes.leading_zeros()) + 100;
                if keeps_sending && sent_count < max_sends {
                    self.schedule(
                        now + self.relay_interval_micros(),
                        node,
                        SpreadEvent::SendRumor(sent_count, redundant_count),
                    );
                }
            }
        }
    }

    fn should_stop_spreading_rumor(&mut self, stop_rule: RumorStopRule, count: u32) -> bool {
        match stop_rule {
            RumorStopRule::Counter(max_count) => count >= max_count,
            RumorStopRule::Coin(sides) => self.rng.random_ratio(1, sides as usize),
        }
    }

    /// Models a push-pull exchange with a random partner. If only the partner has the write, the initiator
    /// receives it in the ACK, after two link latencies. If only the initiator has the write, the partner
    /// receives it in the ACK2, after three.
    fn run_gossip_exchange(&mut self, now: u64, node: usize) {
        let partner = self.rng.random_below(self.model.nodes);
        if self.received_at[partner].is_some() && self.received_at[node].is_none() {
            self.schedule(now + 2 * self.latency_micros, node, SpreadEvent::ReceiveWrite);
        } else if self.received_at[node].is_some() && self.received_at[partner].is_none() {
            self.schedule(now + 3 * self.latency_micros, partner, SpreadEvent::ReceiveWrite);
        }
        self.schedule(now + self.exchange_interval_micros(), node, SpreadEvent::StartExchange);
    }
}

/// Converts `duration` to microseconds, clamped so that sums of such values cannot overflow.
fn clamped_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).min(1 << 48)
}

/// Returns the nodes that are 1, 4, 16, ... positions after and before `node` on a ring of `nodes` nodes.
fn ring_neighbours(nodes: usize, node: usize) -> Vec<usize> {
    let distances = std::iter::successors(Some(1), |distance| Some(4 * distance));
    let mut neighbours = Vec::new();
    for distance in distances.take_while(|distance| 2 * distance <= nodes) {
        for neighbour in [(node + distance) % nodes, (node + nodes - distance) % nodes] {
            if neighbour != node && !neighbours.contains(&neighbour) {
                neighbours.push(neighbour);
            }
        }
    }
    neighbours
}
