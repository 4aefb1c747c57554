//! How long answers take, and how long this node waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::phi::LEAST_APART;
use crate::types::name::NodeId;

/// The times of exchanges from SYN to ACK.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips {
    /// Smoothed over all nodes.
    smoothed: Option<Duration>,
    /// The same for far nodes, whose answers take longer than this node waits for those of others.
    far: BTreeMap<NodeId, Duration>,
}

impl RoundTrips {
    /// The smoothed time of all, once there was an answer.
    pub(crate) fn smoothed(&self) -> Option<Duration> {
        self.smoothed
    }

    /// `id` answered, and that took this long. It counts even if this node no longer waited for the answer.
    pub(crate) fn answered(&mut self, id: NodeId, took: Duration, interval: Duration) {
        // A node that stood still for long must not make this one wait for as long.
        let took = took.min(interval.max(Duration::from_secs(1)));
        // Nor does one late answer say that messages take longer now. Many do.
        let counted = took.min(self.patience(None, interval));
        self.smoothed = Some(self.smoothed.map_or(took, |old| old - old / 8 + counted / 8));
        let usual = self.patience(None, interval);
        let is_far = 3 * took > 2 * usual;
        if !is_far && !self.far.contains_key(&id) {
            return; // As mostly.
        }
        let smoothed = (self.far.get(&id).copied().unwrap_or(usual) + took) / 2;
        if 3 * smoothed > 2 * usual {
            self.far.insert(id, smoothed);
        } else {
            self.far.remove(&id);
        }
    }

    /// How long an answer of `id` may take before the attempt counts as failed.
    pub(crate) fn patience(&self, id: Option<NodeId>, interval: Duration) -> Duration {
        let short = (interval / 2).max(LEAST_APART);
        let usual = self.smoothed.map_or(short, |smoothed| (4 * smoothed).clamp(LEAST_APART, short));
        let far = id.and_then(|id| self.far.get(&id)).filter(|_| !flaw!(Hurried));
        far.map_or(usual, |far| usual.max(*far * 3 / 2))
    }

    /// `id` is not known any more.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.far.remove(&id);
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
        let mut trips = RoundTrips::default();
        for _ in 0..10 {
            (0..10).for_each(|_| trips.answered(NodeId(1), millis(1), 5 * INTERVAL));
            (0..3).for_each(|_| trips.answered(NodeId(2), millis(1_900), 5 * INTERVAL));
        }
        assert!(trips.smoothed() < Some(millis(50)), "{:?}", trips.smoothed());
    }

    #[test]
    fn who_is_farther_than_others_is_awaited_for_longer() {
        let mut trips = RoundTrips::default();
        for _ in 0..100 {
            trips.answered(NodeId(1), millis(1), INTERVAL);
        }
        assert_eq!(trips.patience(Some(NodeId(2)), INTERVAL), millis(50));
        for _ in 0..5 {
            trips.answered(NodeId(2), millis(120), INTERVAL);
        }
        assert!(trips.patience(Some(NodeId(2)), INTERVAL) > millis(150));
        assert!(trips.patience(Some(NodeId(1)), INTERVAL) <= millis(100));
        for _ in 0..100 {
            trips.answered(NodeId(2), millis(1), INTERVAL);
        }
        assert_eq!(trips.patience(Some(NodeId(2)), INTERVAL), millis(50));
    }

    #[test]
    fn a_link_longer_than_half_an_interval_is_awaited() {
        let mut trips = RoundTrips::default();
        trips.answered(NodeId(1), millis(120), INTERVAL);
        trips.answered(NodeId(1), millis(120), INTERVAL);
        assert!(trips.patience(Some(NodeId(1)), INTERVAL) > millis(150));
    }
}
