//! Tracks how many messages were dropped in the last five minutes.
//!
//! The drop counters only grow, but the status should stop warning once a problem is over. This module
//! samples the counters periodically, so that the status can use their recent increase.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// The total number of dropped messages, by reason.
pub(crate) type DropCounts = BTreeMap<&'static str, u64>;

/// How long the status keeps warning about a dropped message.
pub(crate) const DROP_WARNING_WINDOW: Duration = Duration::from_secs(300);
/// How often the drop counters are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);

/// Timestamped samples of the dropped-message counters from the last five minutes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentMessageDrops(VecDeque<(Instant, DropCounts)>);

impl RecentMessageDrops {
    /// Stores a sample of the dropped-message counters, which `read_counts` returns, unless the last sample
    /// is newer than [`SAMPLE_INTERVAL`].
    pub(crate) fn sample_if_due(&mut self, read_counts: impl FnOnce() -> DropCounts) {
        let now = Instant::now();
        if self.0.back().is_some_and(|(sampled_at, _)| now - *sampled_at < SAMPLE_INTERVAL) {
            return;
        }
        self.0.push_back((now, read_counts()));
        // Keep one sample from before the window, as the baseline for `recent_drop_count`.
        while self.0.get(1).is_some_and(|(sampled_at, _)| now - *sampled_at >= DROP_WARNING_WINDOW) {
            self.0.pop_front();
        }
    }

    /// Returns how many messages were dropped for `reason` within the last [`DROP_WARNING_WINDOW`]. `total`
    /// is the current value of that reason's drop counter.
    pub(crate) fn recent_drop_count(&self, reason: &str, total: u64) -> u64 {
        let earlier_total = self.0.front().and_then(|(_, counts)| counts.get(reason)).copied();
        total - earlier_total.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn counts_a_dropped_message_as_recent_for_five_minutes() {
        let mut recent = RecentMessageDrops::default();
        let mut total = 0;
        for half_minutes in 0..40 {
            total += u64::from(half_minutes == 10);
            recent.sample_if_due(|| BTreeMap::from([("cluster", total)]));
            let is_recent = (10..20).contains(&half_minutes);
            assert_eq!(
                recent.recent_drop_count("cluster", total) > 0,
                is_recent,
                "after {half_minutes} half minutes"
            );
            assert!(recent.0.len() < 13);
            // The extra millisecond keeps the samples off the exact boundaries.
            tokio::time::advance(SAMPLE_INTERVAL + Duration::from_millis(1)).await;
        }
        assert_eq!(recent.recent_drop_count("version", 3), 3);
    }
}
