//! Bandwidth limits, each of which is a queue that datagrams and stream segments share.
//!
//! A packet occupies every bottleneck on its link, and is delayed by the slowest one. Streams take turns
//! segment by segment. Datagrams have no congestion control, so they are dropped when the queue is full.

use std::num::NonZeroU32;
use std::time::Duration;

use super::{DatagramMetadata, Links, Network, RuleId};

/// The standing queue that busy streams keep at a bottleneck. Their further segments wait at the senders.
pub(crate) const STREAM_QUEUE_DELAY: Duration = Duration::from_millis(200);
/// A datagram that would wait longer than this is dropped.
const MAX_QUEUE_DELAY: Duration = Duration::from_secs(1);

/// A bandwidth limit that a set of links share.
#[derive(Debug, Clone)]
pub(super) struct Bottleneck {
    pub(super) links: Links,
    pub(super) bytes_per_second: NonZeroU32,
    queue: Queue,
}

/// The backlog at a bottleneck. Times are measured from the start of the simulation.
#[derive(Debug, Clone, Default)]
pub(super) struct Queue {
    busy_until: Duration,
    last_datagram_leaves_at: Duration,
}

impl Queue {
    fn datagram_starts_at(&self, now: Duration) -> Duration {
        self.busy_until.clamp(now, now + STREAM_QUEUE_DELAY).max(self.last_datagram_leaves_at)
    }
}

impl Network {
    /// Makes all streams and datagrams on `links` share `bytes_per_second`, until the returned rule is
    /// [removed](Self::remove_rule).
    ///
    /// [`Links::FromAny`] limits a node's uplink, [`Links::ToAny`] its downlink, and [`Links::from_to`] a single
    /// directed link.
    pub fn limit_bandwidth(&mut self, links: Links, bytes_per_second: NonZeroU32) -> RuleId {
        let id = self.allocate_rule_id();
        self.bottlenecks.insert(id, Bottleneck { links, bytes_per_second, queue: Queue::default() });
        id
    }

    /// Returns the time until `datagram` has passed all bottlenecks, or `None` if a queue is full.
    pub(super) fn enqueue_datagram(&mut self, datagram: DatagramMetadata) -> Option<Duration> {
        let now = datagram.sent_at;
        if self.queues(datagram).any(|(queue, _)| queue.datagram_starts_at(now) > now + MAX_QUEUE_DELAY) {
            return None;
        }
        let mut leaves_at = now;
        for (queue, send_time) in self.queues(datagram) {
            queue.last_datagram_leaves_at = queue.datagram_starts_at(now) + send_time;
            queue.busy_until = queue.busy_until.max(now) + send_time;
            leaves_at = leaves_at.max(queue.last_datagram_leaves_at);
        }
        Some(leaves_at - now)
    }

    /// Returns the time until a stream's `segment` has passed all bottlenecks.
    pub(crate) fn enqueue_segment(&mut self, segment: DatagramMetadata) -> Duration {
        let now = segment.sent_at;
        let mut leaves_at = now;
        for (queue, send_time) in self.queues(segment) {
            queue.busy_until = queue.busy_until.max(now) + send_time;
            leaves_at = leaves_at.max(queue.busy_until);
        }
        leaves_at - now
    }

    /// Returns the queues that `packet` passes, each with the time that it needs to send the packet.
    fn queues(&mut self, packet: DatagramMetadata) -> impl Iterator<Item = (&mut Queue, Duration)> {
        let DatagramMetadata { from, to, len, .. } = packet;
        let own = self.bandwidth.map(|rate| (self.link_queues.entry((from, to)).or_default(), rate));
        let shared =
            self.bottlenecks.values_mut().filter(move |bottleneck| bottleneck.links.contains(from, to));
        let shared = shared.map(|bottleneck| (&mut bottleneck.queue, bottleneck.bytes_per_second));
        shared.chain(own).map(move |(queue, rate)| {
            (queue, Duration::from_micros(len as u64 * 1_000_000 / u64::from(rate.get())))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeIndex;

    /// The time that the uplink needs for one packet.
    const SEND_TIME: Duration = Duration::from_millis(100);

    fn network_with_slow_uplink() -> Network {
        let mut network = Network::default();
        network.limit_bandwidth(Links::FromAny([NodeIndex(0)].into()), NonZeroU32::new(10_000).unwrap());
        network
    }

    fn packet(from: usize, to: usize) -> DatagramMetadata {
        DatagramMetadata { sent_at: Duration::ZERO, from: NodeIndex(from), to: NodeIndex(to), len: 1_000 }
    }

    #[test]
    fn datagrams_and_segments_to_all_peers_share_an_uplink() {
        let mut network = network_with_slow_uplink();
        assert_eq!(network.enqueue_segment(packet(0, 1)), SEND_TIME);
        assert_eq!(network.enqueue_datagram(packet(0, 2)), Some(2 * SEND_TIME));
        assert_eq!(network.enqueue_segment(packet(0, 3)), 3 * SEND_TIME);
        assert_eq!(network.enqueue_segment(packet(1, 0)), Duration::ZERO);
        network.heal();
        assert_eq!(network.enqueue_segment(packet(0, 1)), Duration::ZERO);
    }

    #[test]
    fn queue_is_bounded_however_many_streams_compete() {
        let mut network = network_with_slow_uplink();
        for to in 1..50 {
            network.enqueue_segment(packet(0, to));
        }
        let delays: Vec<_> = (0..50).filter_map(|_| network.enqueue_datagram(packet(0, 1))).collect();
        assert_eq!(delays.first(), Some(&(STREAM_QUEUE_DELAY + SEND_TIME)));
        assert_eq!(delays.last(), Some(&(MAX_QUEUE_DELAY + SEND_TIME)));
    }
}
