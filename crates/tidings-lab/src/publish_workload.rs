//! Nodes that publish together, with a subscriber at each of them, and when these had each message.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Config, Delivery, Moment, NodeName};

use crate::figure::{Series, SeriesStyle};
use crate::rng::LabRng;
use crate::sample::Sample;
use tidings_world::{NodeIndex, Simulation, SubscriberId, TrafficCounts};

const TOPIC: &str = "news";

/// A cluster that publishes.
pub(crate) struct PublishWorkload {
    pub sim: Simulation,
    pub nodes: Vec<NodeIndex>,
    subscribers: Vec<SubscriberId>,
    /// When each message was published.
    published_at: BTreeMap<(NodeName, u64), Moment>,
    refused_publishes: usize,
    /// What had gone over the network before the first message.
    baseline_counts: TrafficCounts,
}

/// What came of all messages.
#[derive(Debug, Clone)]
pub(crate) struct DeliveryStats {
    /// How long each message took to each subscriber at another node, and how long each one that all subscribers got
    /// took to the last of them, in milliseconds.
    pub subscriber_latencies_ms: Vec<f64>,
    pub last_subscriber_latencies_ms: Vec<f64>,
    /// How many messages some subscriber did not get, how many gaps subscribers were told of, and how often a node
    /// refused to publish.
    pub undelivered_messages: usize,
    pub reported_gaps: usize,
    pub refused_publishes: usize,
    /// What went over the network meanwhile.
    pub network_counts: TrafficCounts,
}

impl PublishWorkload {
    /// A cluster whose nodes have known each other for a while. A datagram travels for `latency`, and on the mean for
    /// `tail` longer.
    pub(crate) fn new(
        nodes: usize,
        config: &Config,
        (latency, tail): (Duration, Duration),
        chance: &mut LabRng,
    ) -> Self {
        let mut sim = Simulation::new(chance.next_u64());
        sim.network.latency = (latency, latency);
        sim.network.tail = tail;
        let places = sim.start_with_known_members(nodes, config);
        let subscribers = places.iter().map(|&place| sim.subscribe(place, TOPIC, Duration::ZERO)).collect();
        sim.run(10 * config.interval);
        let begun = sim.counts();
        Self {
            sim,
            nodes: places,
            subscribers,
            published_at: BTreeMap::new(),
            refused_publishes: 0,
            baseline_counts: begun,
        }
    }

    /// Lets the cluster do nothing for `span`. Returns how many datagrams and how many bytes that takes in a second.
    pub(crate) fn measure_idle_traffic(&mut self, span: Duration) -> (f64, f64) {
        self.sim.run(span);
        let spent = self.sim.counts() - self.baseline_counts;
        self.baseline_counts = self.sim.counts();
        (spent.messages() as f64 / span.as_secs_f64(), spent.bytes as f64 / span.as_secs_f64())
    }

    /// A node publishes so many bytes.
    pub(crate) fn publish(&mut self, place: NodeIndex, bytes: usize) {
        match self.sim.try_publish(place, TOPIC, &"m".repeat(bytes)) {
            Ok(seq) => {
                self.published_at.insert((self.sim.name(place).clone(), seq), self.sim.moment());
            }
            Err(_) => self.refused_publishes += 1,
        }
    }

    /// For `span`, all nodes in turn publish so many bytes, together `rate` times in a second, after random pauses.
    pub(crate) fn publish_for(&mut self, span: Duration, rate: usize, bytes: usize, chance: &mut LabRng) {
        let end = self.sim.now() + span;
        for turn in 0.. {
            self.sim.run(Duration::from_micros(chance.gen_below(2_000_000 / rate + 1) as u64));
            if self.sim.now() >= end {
                return;
            }
            self.publish(self.nodes[turn % self.nodes.len()], bytes);
        }
    }

    /// What came of all messages by now.
    pub(crate) fn delivery_stats(&self) -> DeliveryStats {
        let mut got: BTreeMap<_, (usize, f64)> = BTreeMap::new();
        let mut each = Vec::new();
        let mut gaps = 0;
        for (at, delivery) in self.subscribers.iter().flat_map(|&one| self.sim.deliveries(one)) {
            let Delivery::Message(message) = delivery else {
                gaps += 1;
                continue;
            };
            let number = (message.node.clone(), message.seq);
            let took = at.since(self.published_at[&number]).as_secs_f64() * 1_000.0;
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
        DeliveryStats {
            subscriber_latencies_ms: each,
            undelivered_messages: self.published_at.len() - last.len(),
            last_subscriber_latencies_ms: last,
            reported_gaps: gaps,
            refused_publishes: self.refused_publishes,
            network_counts: self.sim.counts() - self.baseline_counts,
        }
    }
}

impl DeliveryStats {
    /// Whether all subscribers got each message, and no node refused one.
    pub(crate) fn is_complete(&self) -> bool {
        (self.undelivered_messages, self.reported_gaps, self.refused_publishes) == (0, 0, 0)
    }
}

/// By which time which share of `times` had passed.
pub(crate) fn cdf_series(label: &str, colour: usize, times: &Sample) -> Series {
    let points = (0..=100).map(|percent| (times.percentile(percent), percent as f64)).collect();
    Series::new(label, colour, SeriesStyle::Line, points)
}
