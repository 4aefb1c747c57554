//! Nodes that publish together, with a subscriber at each of them, and when these had each message.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Config, Delivery, Moment, NodeName};

use crate::chance::Chance;
use crate::figure::{Marks, Series};
use crate::sample::Sample;
use tidings_world::{Counts, Place, Simulation, Subscriber};

const TOPIC: &str = "news";

/// A cluster that publishes.
pub(crate) struct Traffic {
    pub sim: Simulation,
    pub places: Vec<Place>,
    subscribers: Vec<Subscriber>,
    /// When each message was published.
    published: BTreeMap<(NodeName, u64), Moment>,
    refused: usize,
    /// What had gone over the network before the first message.
    begun: Counts,
}

/// What came of all messages.
#[derive(Debug, Clone)]
pub(crate) struct Delivered {
    /// How long each message took to each subscriber at another node, and how long each one that all subscribers got
    /// took to the last of them, in milliseconds.
    pub each: Vec<f64>,
    pub last: Vec<f64>,
    /// How many messages some subscriber did not get, how many gaps subscribers were told of, and how often a node
    /// refused to publish.
    pub missing: usize,
    pub gaps: usize,
    pub refused: usize,
    /// What went over the network meanwhile.
    pub spent: Counts,
}

impl Traffic {
    /// A cluster whose nodes have known each other for a while. A datagram travels for `latency`, and on the mean for
    /// `tail` longer.
    pub(crate) fn new(
        nodes: usize,
        config: &Config,
        (latency, tail): (Duration, Duration),
        chance: &mut Chance,
    ) -> Self {
        let mut sim = Simulation::new(chance.word());
        sim.network.latency = (latency, latency);
        sim.network.tail = tail;
        let places = sim.start_acquainted(nodes, config);
        let subscribers = places.iter().map(|&place| sim.subscribe(place, TOPIC, Duration::ZERO)).collect();
        sim.run(10 * config.interval);
        let begun = sim.counts();
        Self { sim, places, subscribers, published: BTreeMap::new(), refused: 0, begun }
    }

    /// Lets the cluster do nothing for `span`. Returns how many datagrams and how many bytes that takes in a second.
    pub(crate) fn idle(&mut self, span: Duration) -> (f64, f64) {
        self.sim.run(span);
        let spent = self.sim.counts() - self.begun;
        self.begun = self.sim.counts();
        (spent.messages() as f64 / span.as_secs_f64(), spent.bytes as f64 / span.as_secs_f64())
    }

    /// A node publishes so many bytes.
    pub(crate) fn publish(&mut self, place: Place, bytes: usize) {
        match self.sim.try_publish(place, TOPIC, &"m".repeat(bytes)) {
            Ok(seq) => {
                self.published.insert((self.sim.name(place).clone(), seq), self.sim.moment());
            }
            Err(_) => self.refused += 1,
        }
    }

    /// For `span`, all nodes in turn publish so many bytes, together `rate` times in a second, after random pauses.
    pub(crate) fn publish_for(&mut self, span: Duration, rate: usize, bytes: usize, chance: &mut Chance) {
        let end = self.sim.now() + span;
        for turn in 0.. {
            self.sim.run(Duration::from_micros(chance.below(2_000_000 / rate + 1) as u64));
            if self.sim.now() >= end {
                return;
            }
            self.publish(self.places[turn % self.places.len()], bytes);
        }
    }

    /// What came of all messages by now.
    pub(crate) fn delivered(&self) -> Delivered {
        let mut got: BTreeMap<_, (usize, f64)> = BTreeMap::new();
        let mut each = Vec::new();
        let mut gaps = 0;
        for (at, delivery) in self.subscribers.iter().flat_map(|&one| self.sim.deliveries(one)) {
            let Delivery::Message(message) = delivery else {
                gaps += 1;
                continue;
            };
            let number = (message.node.clone(), message.seq);
            let took = at.since(self.published[&number]).as_secs_f64() * 1_000.0;
            each.extend(Some(took).filter(|took| *took > 0.0));
            let (count, last) = got.entry(number).or_default();
            *count += 1;
            *last = last.max(took);
        }
        let last: Vec<f64> = got
            .into_values()
            .filter(|(count, _)| *count == self.subscribers.len())
            .map(|(_, last)| last)
            .collect();
        Delivered {
            each,
            missing: self.published.len() - last.len(),
            last,
            gaps,
            refused: self.refused,
            spent: self.sim.counts() - self.begun,
        }
    }
}

impl Delivered {
    /// Whether all subscribers got each message, and no node refused one.
    pub(crate) fn is_whole(&self) -> bool {
        (self.missing, self.gaps, self.refused) == (0, 0, 0)
    }
}

/// By which time which share of `times` had passed.
pub(crate) fn course(label: &str, colour: usize, times: &Sample) -> Series {
    let points = (0..=100).map(|percent| (times.percentile(percent), percent as f64)).collect();
    Series::new(label, colour, Marks::Line, points)
}
