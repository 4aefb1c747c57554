//! Estimates round-trip times, and derives from them the timeout after which a probe has failed.
//!
//! One smoothed estimate, with TCP's weight of 1/8 per sample, covers all peers. Only peers that are much
//! slower than that get an estimate of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use super::congestion::Congestion;
use crate::state::phi_accrual::MIN_PROBE_SPACING;
use crate::types::node_name::NodeId;

/// The estimated round-trip times of gossip exchanges, measured from SYN to ACK.
#[derive(Debug, Default)]
pub(crate) struct RttEstimator {
    /// The smoothed round-trip time over all peers. `None` until the first response.
    smoothed_rtt: Option<Duration>,
    /// The smoothed round-trip times of the individual peers whose responses take more than two thirds of the
    /// default timeout.
    slow_peer_rtts: BTreeMap<NodeId, Duration>,
    pub congestion: Congestion,
}

impl RttEstimator {
    /// Returns the smoothed round-trip time over all peers, or `None` before the first response.
    pub(crate) fn smoothed_rtt(&self) -> Option<Duration> {
        self.smoothed_rtt
    }

    /// Returns the time that a response from the node `id` is expected to take, including that in queues.
    pub(crate) fn peer_rtt(&self, id: NodeId) -> Duration {
        let measured_rtt = self.slow_peer_rtts.get(&id).copied().or(self.smoothed_rtt);
        measured_rtt.unwrap_or_default().max(self.congestion.min_rtt(id))
    }

    /// Records that the node `id` responded after `rtt`. Responses that arrive after their timeout count too.
    pub(crate) fn record_sample(&mut self, id: NodeId, rtt: Duration, interval: Duration) {
        // Cap the sample, so that a peer that was paused for a long time does not cause an equally long
        // timeout.
        let rtt = rtt.min(interval.max(Duration::from_secs(1)));
        self.congestion.record_sample(id, rtt);
        // A single late response should barely move the shared estimate. Many late responses still do.
        let capped_rtt = rtt.min(self.response_timeout(None, interval));
        self.smoothed_rtt = Some(
            self.smoothed_rtt.map_or(rtt, |previous_rtt| previous_rtt - previous_rtt / 8 + capped_rtt / 8),
        );
        let default_timeout = self.response_timeout(None, interval);
        let is_slow = 3 * rtt > 2 * default_timeout;
        if !is_slow && !self.slow_peer_rtts.contains_key(&id) {
            return; // This is the common case.
        }
        let peer_rtt = (self.slow_peer_rtts.get(&id).copied().unwrap_or(default_timeout) + rtt) / 2;
        if 3 * peer_rtt > 2 * default_timeout {
            self.slow_peer_rtts.insert(id, peer_rtt);
        } else {
            self.slow_peer_rtts.remove(&id);
        }
    }

    /// Returns how long to wait for a response from the node `id` before the probe counts as failed. For
    /// `None`, returns the default timeout: four round trips, at most half a gossip interval, and at least
    /// [`MIN_PROBE_SPACING`].
    pub(crate) fn response_timeout(&self, id: Option<NodeId>, interval: Duration) -> Duration {
        let max_default_timeout = (interval / 2).max(MIN_PROBE_SPACING);
        let default_timeout = self.smoothed_rtt.map_or(max_default_timeout, |smoothed_rtt| {
            (4 * smoothed_rtt).clamp(MIN_PROBE_SPACING, max_default_timeout)
        });
        let slow_peer_rtt =
            id.and_then(|id| self.slow_peer_rtts.get(&id)).filter(|_| !planted!(ProbeTimeoutIgnoresRtt));
        slow_peer_rtt.map_or(default_timeout, |peer_rtt| default_timeout.max(*peer_rtt * 3 / 2))
    }

    /// Removes the individual estimate of the forgotten node `id`.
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

    /// One peer pauses periodically, so that several of its responses in a row arrive very late.
    #[test]
    fn paused_peer_barely_raises_the_smoothed_rtt() {
        let mut estimator = RttEstimator::default();
        for _ in 0..10 {
            for _ in 0..10 {
                estimator.record_sample(NodeId(1), millis(1), 5 * INTERVAL);
            }
            for _ in 0..3 {
                estimator.record_sample(NodeId(2), millis(1_900), 5 * INTERVAL);
            }
        }
        assert!(estimator.smoothed_rtt() < Some(millis(50)), "{:?}", estimator.smoothed_rtt());
    }

    #[test]
    fn a_slow_peer_gets_a_longer_timeout_than_other_peers() {
        let mut estimator = RttEstimator::default();
        for _ in 0..100 {
            estimator.record_sample(NodeId(1), millis(1), INTERVAL);
        }
        assert_eq!(estimator.response_timeout(Some(NodeId(2)), INTERVAL), millis(50));
        for _ in 0..5 {
            estimator.record_sample(NodeId(2), millis(120), INTERVAL);
        }
        assert!(estimator.response_timeout(Some(NodeId(2)), INTERVAL) > millis(150));
        assert!(estimator.response_timeout(Some(NodeId(1)), INTERVAL) <= millis(100));
        for _ in 0..100 {
            estimator.record_sample(NodeId(2), millis(1), INTERVAL);
        }
        assert_eq!(estimator.response_timeout(Some(NodeId(2)), INTERVAL), millis(50));
    }

    #[test]
    fn timeout_exceeds_half_an_interval_for_a_slow_link() {
        let mut estimator = RttEstimator::default();
        estimator.record_sample(NodeId(1), millis(120), INTERVAL);
        estimator.record_sample(NodeId(1), millis(120), INTERVAL);
        assert!(estimator.response_timeout(Some(NodeId(1)), INTERVAL) > millis(150));
    }
}
