//! A publish/subscribe workload for the `messages` and `broadcast` experiments.
//!
//! Every node of a simulated cluster subscribes to one topic, and the nodes take turns publishing on it. The
//! workload records the latency of each delivery, and any messages that were not delivered.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Config, Delivery, Moment, NodeName};
use tidings_world::{NodeIndex, Simulation, SubscriberId, TrafficCounts};

use crate::models::rng::LabRng;
use crate::report::figure::{Series, SeriesStyle};
use crate::statistics::Sample;

const TOPIC: &str = "news";

/// A simulated cluster with one subscriber at each node, and a record of the messages published so far.
pub(crate) struct PublishWorkload {
    pub sim: Simulation,
    pub nodes: Vec<NodeIndex>,
    subscribers: Vec<SubscriberId>,
    /// The time at which each message was published, keyed by publisher and sequence number.
    published_at: BTreeMap<(NodeName, u64), Moment>,
    refused_publish_count: usize,
    /// The network's traffic counters before the first message was published.
    traffic_before_publishing: TrafficCounts,
}

/// The latencies, failures and network cost of all messages that a [`PublishWorkload`] published.
#[derive(Debug, Clone)]
pub(crate) struct DeliveryStats {
    /// The latency of each delivery to a subscriber on a node other than the publisher, in milliseconds.
    pub subscriber_latencies_ms: Vec<f64>,
    /// For each message that reached all subscribers, the latency to the last of them, in milliseconds.
    pub last_subscriber_latencies_ms: Vec<f64>,
    /// The number of messages that at least one subscriber did not receive.
    pub undelivered_messages: usize,
    /// The number of notifications to subscribers that they had missed messages.
    pub reported_gaps: usize,
    /// The number of times that a node refused to publish a message.
    pub refused_publish_count: usize,
    /// The network traffic since publishing began, including regular gossip.
    pub network_traffic: TrafficCounts,
}

impl PublishWorkload {
    /// Starts a cluster with a subscriber at each node, and runs it for ten gossip intervals. Each datagram
    /// takes `latency` plus a random delay with a mean of `mean_extra_latency`.
    pub(crate) fn new(
        node_count: usize,
        config: &Config,
        (latency, mean_extra_latency): (Duration, Duration),
        rng: &mut LabRng,
    ) -> Self {
        let mut sim = Simulation::new(rng.next_u64());
        sim.network.latency = (latency, latency);
        sim.network.tail = mean_extra_latency;
        let nodes = sim.start_with_known_members(node_count, config);
        let subscribers = nodes.iter().map(|&node| sim.subscribe(node, TOPIC, Duration::ZERO)).collect();
        sim.run(10 * config.interval);
        let baseline_counts = sim.counts();
        Self {
            sim,
            nodes,
            subscribers,
            published_at: BTreeMap::new(),
            refused_publish_count: 0,
            traffic_before_publishing: baseline_counts,
        }
    }

    /// Runs the cluster for `duration` without publishing, and returns its traffic as
    /// `(datagrams per second, bytes per second)`. Later delivery statistics exclude this traffic.
    pub(crate) fn measure_idle_traffic(&mut self, duration: Duration) -> (f64, f64) {
        self.sim.run(duration);
        let traffic = self.sim.counts() - self.traffic_before_publishing;
        self.traffic_before_publishing = self.sim.counts();
        (traffic.messages() as f64 / duration.as_secs_f64(), traffic.bytes as f64 / duration.as_secs_f64())
    }

    /// Publishes a message of `payload_bytes` bytes at `node`, or counts the node's refusal.
    pub(crate) fn publish(&mut self, node: NodeIndex, payload_bytes: usize) {
        match self.sim.try_publish(node, TOPIC, &"m".repeat(payload_bytes)) {
            Ok(seq) => {
                self.published_at.insert((self.sim.name(node).clone(), seq), self.sim.moment());
            }
            Err(_) => self.refused_publish_count += 1,
        }
    }

    /// Publishes messages for `duration`, at each node in turn. The pauses between messages are random, and
    /// give a mean rate of `messages_per_second` for the whole cluster.
    pub(crate) fn publish_for(
        &mut self,
        duration: Duration,
        messages_per_second: usize,
        payload_bytes: usize,
        rng: &mut LabRng,
    ) {
        let ends_at = self.sim.now() + duration;
        for turn in 0.. {
            self.sim.run(Duration::from_micros(rng.gen_below(2_000_000 / messages_per_second + 1) as u64));
            if self.sim.now() >= ends_at {
                return;
            }
            self.publish(self.nodes[turn % self.nodes.len()], payload_bytes);
        }
    }

    /// Returns the delivery statistics of all messages published so far.
    pub(crate) fn delivery_stats(&self) -> DeliveryStats {
        let mut progress_by_message: BTreeMap<_, (usize, f64)> = BTreeMap::new();
        let mut subscriber_latencies_ms = Vec::new();
        let mut reported_gaps = 0;
        for (delivered_at, delivery) in
            self.subscribers.iter().flat_map(|&subscriber| self.sim.deliveries(subscriber))
        {
            let Delivery::Message(message) = delivery else {
                reported_gaps += 1;
                continue;
            };
            let message_id = (message.node.clone(), message.seq);
            let latency_ms = delivered_at.since(self.published_at[&message_id]).as_secs_f64() * 1_000.0;
            // A latency of zero means that the subscriber is on the publishing node.
            if latency_ms > 0.0 {
                subscriber_latencies_ms.push(latency_ms);
            }
            let (delivery_count, max_latency_ms) = progress_by_message.entry(message_id).or_default();
            *delivery_count += 1;
            *max_latency_ms = max_latency_ms.max(latency_ms);
        }
        let last_subscriber_latencies_ms: Vec<f64> = progress_by_message
            .into_values()
            .filter(|(delivery_count, _)| *delivery_count == self.subscribers.len())
            .map(|(_, max_latency_ms)| max_latency_ms)
            .collect();
        DeliveryStats {
            subscriber_latencies_ms,
            undelivered_messages: self.published_at.len() - last_subscriber_latencies_ms.len(),
            last_subscriber_latencies_ms,
            reported_gaps,
            refused_publish_count: self.refused_publish_count,
            network_traffic: self.sim.counts() - self.traffic_before_publishing,
        }
    }
}

impl DeliveryStats {
    /// Returns whether every subscriber received every message without gaps, and no node refused to publish.
    pub(crate) fn is_fully_delivered(&self) -> bool {
        (self.undelivered_messages, self.reported_gaps, self.refused_publish_count) == (0, 0, 0)
    }
}

/// Returns the cumulative distribution of `sample` as a line series, with the value on the x axis and the
/// percentile on the y axis.
pub(crate) fn cdf_series(label: &str, colour: usize, sample: &Sample) -> Series {
    let points = (0..=100).map(|percent| (sample.percentile(percent), percent as f64)).collect();
    Series::new(label, colour, SeriesStyle::Line, points)
}
