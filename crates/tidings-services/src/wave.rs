//! What to expect of one write: when how many nodes have it. This is a model of how updates spread, and no simulation
//! of the protocol. So it takes milliseconds, also for a thousand nodes.
//!
//! All nodes are up, nothing is lost, nobody else writes, and all links are equally long.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use tidings_core::{Rng, RumorSpread, Stop};

/// A cluster in which one node writes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Wave {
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
pub struct Expected {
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
const RUNS: usize = 100;
const EFFORT: usize = 200_000;
/// A curve has so many points at most.
const POINTS: usize = 64;
/// How long a node waits at most before it passes news on.
const RELAY: Duration = Duration::from_millis(5);

impl Wave {
    /// The expected times, by rising numbers of nodes. The last one is for all nodes. The same `seed` gives the same
    /// times.
    #[must_use]
    pub fn expected(&self, seed: u64) -> Vec<Expected> {
        let mut rng = Rng::new(seed);
        let runs = RUNS.min(EFFORT / self.nodes.max(1)).max(5);
        let all: Vec<Vec<u64>> = (0..runs).map(|_| Run::new(self, &mut rng).times()).collect();
        let points = POINTS.min(self.nodes);
        let number = |point: usize| point * self.nodes / points;
        let after = |nodes: usize| {
            let mut times: Vec<_> = all.iter().map(|times| Duration::from_micros(times[nodes - 1])).collect();
            times.sort_unstable();
            Expected { nodes, after: times[runs / 2], least: times[0], most: times[runs - 1] }
        };
        (1..=points).map(|point| after(number(point))).collect()
    }
}

/// One run. Times are in microseconds since the write.
struct Run<'a> {
    wave: &'a Wave,
    rng: &'a mut Rng,
    link: u64,
    events: BinaryHeap<Reverse<(u64, usize, What)>>,
    /// When each node had the write, and whether it was offered to it.
    had: Vec<Option<u64>>,
    is_asking: Vec<bool>,
    left: usize,
}

/// What happens to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum What {
    /// It gets the write.
    Gets,
    /// It is offered the write.
    Offered,
    /// It sends the write, so many times before and so many of them in vain.
    Tells(u32, u32),
    /// It begins an exchange of a round.
    Gossips,
}

impl<'a> Run<'a> {
    fn new(wave: &'a Wave, rng: &'a mut Rng) -> Self {
        let link = micros(wave.link);
        let events = BinaryHeap::from([Reverse((0, 0, What::Gets))]);
        let had = vec![None; wave.nodes];
        let is_asking = vec![false; wave.nodes];
        let left = wave.nodes;
        let mut run = Self { wave, rng, link, events, had, is_asking, left };
        let pace = run.pace();
        for node in 0..wave.nodes {
            let begins = run.part(pace);
            run.at(begins, node, What::Gossips);
        }
        run
    }

    /// When the first node had the write, the second one, and so on.
    fn times(mut self) -> Vec<u64> {
        while self.left > 0 {
            let Some(Reverse((now, node, what))) = self.events.pop() else { break };
            match what {
                What::Gets => self.get(now, node),
                What::Offered => self.hear_offer(now, node),
                What::Tells(times, misses) => self.tell(now, node, times, misses),
                What::Gossips => self.gossip(now, node),
            }
        }
        let mut times: Vec<_> = self.had.into_iter().map(Option::unwrap_or_default).collect();
        times.sort_unstable();
        times
    }

    fn at(&mut self, time: u64, node: usize, what: What) {
        self.events.push(Reverse((time, node, what)));
    }

    /// A random part of `span` microseconds.
    fn part(&mut self, span: u64) -> u64 {
        span * self.rng.below(1_000) as u64 / 1_000
    }

    /// The time from one exchange of a node to its next one.
    fn pace(&self) -> u64 {
        (micros(self.wave.interval) / u64::from(self.wave.fanout.max(1))).max(1)
    }

    /// How long nodes wait at least from one time that they send updates to the next one.
    fn relay(&self) -> u64 {
        let is_random = matches!(self.wave.spread, RumorSpread::Random { .. });
        micros(if is_random { self.wave.hold.max(RELAY) } else { RELAY })
    }

    fn get(&mut self, now: u64, node: usize) {
        if self.had[node].is_some() {
            return;
        }
        self.had[node] = Some(now);
        self.left -= 1;
        if self.wave.spread == RumorSpread::Off {
            return;
        }
        let wait = if node == 0 { micros(self.wave.hold) } else { self.part(self.relay()) };
        self.at(now + wait, node, What::Tells(0, 0));
    }

    /// The node asks for what is offered, and gets it two links later.
    fn hear_offer(&mut self, now: u64, node: usize) {
        if self.had[node].is_none() && !self.is_asking[node] {
            self.is_asking[node] = true;
            self.at(now + 2 * self.link, node, What::Gets);
        }
    }

    fn tell(&mut self, now: u64, node: usize, times: u32, misses: u32) {
        match self.wave.spread {
            RumorSpread::Off => {}
            RumorSpread::Ring { eager } => {
                for (nth, other) in around(self.wave.nodes, node).into_iter().rev().enumerate() {
                    self.at(now + self.link, other, if nth < eager { What::Gets } else { What::Offered });
                }
            }
            RumorSpread::Random { partners, feedback, stop } => {
                let mut times = times;
                let mut misses = misses;
                let mut goes_on = self.wave.nodes > 1;
                for _ in 0..partners {
                    let other = self.rng.below(self.wave.nodes);
                    self.at(now + self.link, other, What::Gets);
                    times += 1;
                    misses += u32::from(self.had[other].is_some());
                    goes_on &= !feedback || misses == 0 || !self.stops(stop, misses);
                    goes_on &= feedback || !self.stops(stop, times);
                }
                // Whoever finds nobody stops, too.
                let most = 4 * (usize::BITS - self.wave.nodes.leading_zeros()) + 100;
                if goes_on && times < most {
                    self.at(now + self.relay(), node, What::Tells(times, misses));
                }
            }
        }
    }

    fn stops(&mut self, stop: Stop, count: u32) -> bool {
        match stop {
            Stop::Counter(most) => count >= most,
            Stop::Coin(sides) => self.rng.chance(1, sides as usize),
        }
    }

    /// An exchange: after one link the partner has been asked, after two it has answered, and after three it has what it
    /// lacked.
    fn gossip(&mut self, now: u64, node: usize) {
        let other = self.rng.below(self.wave.nodes);
        if self.had[other].is_some() && self.had[node].is_none() {
            self.at(now + 2 * self.link, node, What::Gets);
        } else if self.had[node].is_some() && self.had[other].is_none() {
            self.at(now + 3 * self.link, other, What::Gets);
        }
        self.at(now + self.pace(), node, What::Gossips);
    }
}

/// `span` in microseconds, so that sums of some of them stay in range.
fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX).min(1 << 48)
}

/// The nodes that stand 1, 4, 16, ... places after and before `node` on a ring of so many.
fn around(nodes: usize, node: usize) -> Vec<usize> {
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
