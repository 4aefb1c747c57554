//! How long answers take, and how long this node waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::phi::MIN_PROBE_SPACING;
use crate::types::name::NodeId;

/// The times of exchanges from SYN to ACK.
#[derive(Debug, Default)]
pub(crate) struct RttEstimator {
    /// Smoothed over all nodes.
    smoothed_rtt: Option<Duration>,
    /// The same for far nodes, whose answers take longer than this node waits for those of others.
    slow_peer_rtts: BTreeMap<NodeId, Duration>,
}

impl RttEstimator {
    /// The smoothed time of all, once there was an answer.
    pub(crate) fn smoothed_rtt(&self) -> Option<Duration> {
        self.smoothed_rtt
    }

    /// `id` answered, and that took this long. It counts even if this node no longer waited for the answer.
    pub(crate) fn record_sample(&mut self, id: NodeId, took: Duration, interval: Duration) {
        // A node that stood still for long must not make this one wait for as long.
        let took = took.min(interval.max(Duration::from_secs(1)));
        // Nor does one late answer say that messages take longer now. Many do.
        let counted = took.min(self.response_timeout(None, interval));
        self.smoothed_rtt = Some(self.smoothed_rtt.map_or(took, |old| old - old / 8 + counted / 8));
        let usual = self.response_timeout(None, interval);
        let is_far = 3 * took > 2 * usual;
        if !is_far && !self.slow_peer_rtts.contains_key(&id) {
            return; // As mostly.
        }
        let smoothed = (self.slow_peer_rtts.get(&id).copied().unwrap_or(usual) + took) / 2;
        if 3 * smoothed > 2 * usual {
            self.slow_peer_rtts.insert(id, smoothed);
        } else {
            self.slow_peer_rtts.remove(&id);
        }
    }

    /// How long an answer of `id` may take before the attempt counts as failed.
    pub(crate) fn response_timeout(&self, id: Option<NodeId>, interval: Duration) -> Duration {
        let short = (interval / 2).max(MIN_PROBE_SPACING);
        let usual =
            self.smoothed_rtt.map_or(short, |smoothed| (4 * smoothed).clamp(MIN_PROBE_SPACING, short));
        let far =
            id.and_then(|id| self.slow_peer_rtts.get(&id)).filter(|_| !planted!(ProbeTimeoutIgnoresRtt));
        far.map_or(usual, |far| usual.max(*far * 3 / 2))
    }

    /// `id` is not known any more.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.slow_peer_rtts.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(200);

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// A node stands still now and then, and all that ask it hear from it late.
    #[test]
    fn late_answers_of_a_node_that_stood_still_do_not_make_all_links_long() {
        let mut trips = RttEstimator::default();
        for _ in 0..10 {
            (0..10).for_each(|_| trips.record_sample(NodeId(1), millis(1), 5 * INTERVAL));
            (0..3).for_each(|_| trips.record_sample(NodeId(2), millis(1_900), 5 * INTERVAL));
        }
        assert!(trips.smoothed_rtt() < Some(millis(50)), "{:?}", trips.smoothed_rtt());
    }

    #[test]
    fn who_is_farther_than_others_is_awaited_for_longer() {
        let mut trips = RttEstimator::default();
        for _ in 0..100 {
            trips.record_sample(NodeId(1), millis(1), INTERVAL);
        }
        assert_eq!(trips.response_timeout(Some(NodeId(2)), INTERVAL), millis(50));
        for _ in 0..5 {
            trips.record_sample(NodeId(2), millis(120), INTERVAL);
        }
        assert!(trips.response_timeout(Some(NodeId(2)), INTERVAL) > millis(150));
        assert!(trips.response_timeout(Some(NodeId(1)), INTERVAL) <= millis(100));
        for _ in 0..100 {
            trips.record_sample(NodeId(2), millis(1), INTERVAL);
        }
        assert_eq!(trips.response_timeout(Some(NodeId(2)), INTERVAL), millis(50));
    }

    #[test]
    fn a_link_longer_than_half_an_interval_is_awaited() {
        let mut trips = RttEstimator::default();
        trips.record_sample(NodeId(1), millis(120), INTERVAL);
        trips.record_sample(NodeId(1), millis(120), INTERVAL);
        assert!(trips.response_timeout(Some(NodeId(1)), INTERVAL) > millis(150));
    }
}
