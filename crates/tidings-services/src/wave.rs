//! What to expect of one write: when how many nodes have it. This is a model of how updates spread, and no simulation
//! of the protocol. So it takes milliseconds, also for a thousand nodes.
//!
//! All nodes are up, nothing is lost, nobody else writes, and all links are equally long.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use tidings_core::{Rng, RumorSpread, RumorStopRule};

/// A cluster in which one node writes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SpreadModel {
    /// How many nodes there are.
    pub nodes: usize,
    /// How long a datagram takes from one to another.
    pub link: Duration,
    /// How long a round is, and how many exchanges each node begins in it.
    pub interval: Duration,
    /// See the last field.
    pub fanout: u32,
    /// How long the writer waits for more updates.
    pub hold: Duration,
    /// How updates spread at once, as rumors.
    pub spread: RumorSpread,
}

/// When this many nodes should have the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpreadEstimate {
    /// How many nodes, the writer included.
    pub nodes: usize,
    /// After how long, in the median of all runs.
    pub after: Duration,
    /// The least and the most of all runs. There are a hundred, or fewer among thousands of nodes.
    pub least: Duration,
    /// See the field before.
    pub most: Duration,
}

/// How many runs there are, and how many nodes they have together at most.
const MAX_RUNS: usize = 100;
const MAX_NODES_IN_ALL_RUNS: usize = 200_000;
/// A curve has so many points at most.
const MAX_CURVE_POINTS: usize = 64;
/// How long a node waits at most before it passes news on.
const MAX_RELAY_DELAY: Duration = Duration::from_millis(5);

impl SpreadModel {
    /// The expected times, by rising numbers of nodes. The last one is for all nodes. The same `seed` gives the same
    /// times.
    #[must_use]
    pub fn estimate(&self, seed: u64) -> Vec<SpreadEstimate> {
        let mut rng = Rng::new(seed);
        let runs = MAX_RUNS.min(MAX_NODES_IN_ALL_RUNS / self.nodes.max(1)).max(5);
        let all: Vec<Vec<u64>> = (0..runs).map(|_| SpreadRun::new(self, &mut rng).arrival_times()).collect();
        let points = MAX_CURVE_POINTS.min(self.nodes);
        let number = |point: usize| point * self.nodes / points;
        let after = |nodes: usize| {
            let mut times: Vec<_> = all.iter().map(|times| Duration::from_micros(times[nodes - 1])).collect();
            times.sort_unstable();
            SpreadEstimate { nodes, after: times[runs / 2], least: times[0], most: times[runs - 1] }
        };
        (1..=points).map(|point| after(number(point))).collect()
    }
}

/// One run. Times are in microseconds since the write.
struct SpreadRun<'a> {
    model: &'a SpreadModel,
    rng: &'a mut Rng,
    latency_micros: u64,
    events: BinaryHeap<Reverse<(u64, usize, SpreadEvent)>>,
    /// When each node had the write, and whether it was offered to it.
    received_at: Vec<Option<u64>>,
    is_pulling: Vec<bool>,
    remaining_nodes: usize,
}

/// What happens to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SpreadEvent {
    /// It gets the write.
    ReceiveWrite,
    /// It is offered the write.
    ReceiveOffer,
    /// It sends the write, so many times before and so many of them in vain.
    SendRumor(u32, u32),
    /// It begins an exchange of a round.
    StartExchange,
}

impl<'a> SpreadRun<'a> {
    fn new(wave: &'a SpreadModel, rng: &'a mut Rng) -> Self {
        let link = clamped_micros(wave.link);
        let events = BinaryHeap::from([Reverse((0, 0, SpreadEvent::ReceiveWrite))]);
        let had = vec![None; wave.nodes];
        let is_asking = vec![false; wave.nodes];
        let left = wave.nodes;
        let mut run = Self {
            model: wave,
            rng,
            latency_micros: link,
            events,
            received_at: had,
            is_pulling: is_asking,
            remaining_nodes: left,
        };
        let pace = run.exchange_interval();
        for node in 0..wave.nodes {
            let begins = run.random_delay(pace);
            run.schedule(begins, node, SpreadEvent::StartExchange);
        }
        run
    }

    /// When the first node had the write, the second one, and so on.
    fn arrival_times(mut self) -> Vec<u64> {
        while self.remaining_nodes > 0 {
            let Some(Reverse((now, node, what))) = self.events.pop() else { break };
            match what {
                SpreadEvent::ReceiveWrite => self.on_write_received(now, node),
                SpreadEvent::ReceiveOffer => self.on_offer(now, node),
                SpreadEvent::SendRumor(times, misses) => self.send_rumor(now, node, times, misses),
                SpreadEvent::StartExchange => self.run_exchange(now, node),
            }
        }
        let mut times: Vec<_> = self.received_at.into_iter().map(Option::unwrap_or_default).collect();
        times.sort_unstable();
        times
    }

    fn schedule(&mut self, time: u64, node: usize, what: SpreadEvent) {
        self.events.push(Reverse((time, node, what)));
    }

    /// A random part of `span` microseconds.
    fn random_delay(&mut self, span: u64) -> u64 {
        span * self.rng.random_below(1_000) as u64 / 1_000
    }

    /// The time from one exchange of a node to its next one.
    fn exchange_interval(&self) -> u64 {
        (clamped_micros(self.model.interval) / u64::from(self.model.fanout.max(1))).max(1)
    }

    /// How long nodes wait at least from one time that they send updates to the next one.
    fn relay_interval(&self) -> u64 {
        let is_random = matches!(self.model.spread, RumorSpread::Random { .. });
        clamped_micros(if is_random { self.model.hold.max(MAX_RELAY_DELAY) } else { MAX_RELAY_DELAY })
    }

    fn on_write_received(&mut self, now: u64, node: usize) {
        if self.received_at[node].is_some() {
            return;
        }
        self.received_at[node] = Some(now);
        self.remaining_nodes -= 1;
        if self.model.spread == RumorSpread::Off {
            return;
        }
        let wait = if node == 0 {
            clamped_micros(self.model.hold)
        } else {
            self.random_delay(self.relay_interval())
        };
        self.schedule(now + wait, node, SpreadEvent::SendRumor(0, 0));
    }

    /// The node asks for what is offered, and gets it two links later.
    fn on_offer(&mut self, now: u64, node: usize) {
        if self.received_at[node].is_none() && !self.is_pulling[node] {
            self.is_pulling[node] = true;
            self.schedule(now + 2 * self.latency_micros, node, SpreadEvent::ReceiveWrite);
        }
    }

    fn send_rumor(&mut self, now: u64, node: usize, times: u32, misses: u32) {
        match self.model.spread {
            RumorSpread::Off => {}
            RumorSpread::Ring { eager } => {
                for (nth, other) in ring_neighbours(self.model.nodes, node).into_iter().rev().enumerate() {
                    self.schedule(
                        now + self.latency_micros,
                        other,
                        if nth < eager { SpreadEvent::ReceiveWrite } else { SpreadEvent::ReceiveOffer },
                    );
                }
            }
            RumorSpread::Random { partners, feedback, stop } => {
                let mut times = times;
                let mut misses = misses;
                let mut goes_on = self.model.nodes > 1;
                for _ in 0..partners {
                    let other = self.rng.random_below(self.model.nodes);
                    self.schedule(now + self.latency_micros, other, SpreadEvent::ReceiveWrite);
                    times += 1;
                    misses += u32::from(self.received_at[other].is_some());
                    goes_on &= !feedback || misses == 0 || !self.should_stop(stop, misses);
                    goes_on &= feedback || !self.should_stop(stop, times);
                }
                // Whoever finds nobody stops, too.
                let most = 4 * (usize::BITS - self.model.nodes.leading_zeros()) + 100;
                if goes_on && times < most {
                    self.schedule(now + self.relay_interval(), node, SpreadEvent::SendRumor(times, misses));
                }
            }
        }
    }

    fn should_stop(&mut self, stop: RumorStopRule, count: u32) -> bool {
        match stop {
            RumorStopRule::Counter(most) => count >= most,
            RumorStopRule::Coin(sides) => self.rng.random_ratio(1, sides as usize),
        }
    }

    /// An exchange: after one link the partner has been asked, after two it has answered, and after three it has what it
    /// lacked.
    fn run_exchange(&mut self, now: u64, node: usize) {
        let other = self.rng.random_below(self.model.nodes);
        if self.received_at[other].is_some() && self.received_at[node].is_none() {
            self.schedule(now + 2 * self.latency_micros, node, SpreadEvent::ReceiveWrite);
        } else if self.received_at[node].is_some() && self.received_at[other].is_none() {
            self.schedule(now + 3 * self.latency_micros, other, SpreadEvent::ReceiveWrite);
        }
        self.schedule(now + self.exchange_interval(), node, SpreadEvent::StartExchange);
    }
}

/// `span` in microseconds, so that sums of some of them stay in range.
fn clamped_micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX).min(1 << 48)
}

/// The nodes that stand 1, 4, 16, ... places after and before `node` on a ring of so many.
fn ring_neighbours(nodes: usize, node: usize) -> Vec<usize> {
    let distances = std::iter::successors(Some(1), |distance| Some(4 * distance));
    let mut found = Vec::new();
    for distance in distances.take_while(|distance| 2 * distance <= nodes) {
        for other in [(node + distance) % nodes, (node + nodes - distance) % nodes] {
            if other != node && !found.contains(&other) {
                found.push(other);
            }
        }
    }
    found
}

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {SpreadEstimate as Expected, SpreadModel as Wave};
