//! What was refused lately. The counters only grow, and the status should not warn of a mistake that is over.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// How often something happened, by the reason.
pub(crate) type DropCounts = BTreeMap<&'static str, u64>;

/// How long the status warns of something that was refused.
pub(crate) const WARNING_WINDOW: Duration = Duration::from_secs(300);
/// How often the counters are noted.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);

/// The counters as they were in the last minutes.
#[derive(Debug, Default)]
pub(crate) struct RecentDrops(VecDeque<(Instant, DropCounts)>);

impl RecentDrops {
    /// Notes the counters, if it is time.
    pub(crate) fn sample_if_due(&mut self, times: impl FnOnce() -> DropCounts) {
        let now = Instant::now();
        if self.0.back().is_some_and(|(at, _)| now - *at < SAMPLE_INTERVAL) {
            return;
        }
        self.0.push_back((now, times()));
        // One note from before that time stays. What came after it is recent.
        while self.0.get(1).is_some_and(|(at, _)| now - *at >= WARNING_WINDOW) {
            self.0.pop_front();
        }
    }

    /// How often something happened lately for `reason`. `by_now` is how often it ever did.
    pub(crate) fn recent_count(&self, reason: &str, by_now: u64) -> u64 {
        let before = self.0.front().and_then(|(_, times)| times.get(reason)).copied();
        by_now - before.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_happened_is_recent_for_five_minutes() {
        let mut recent = RecentDrops::default();
        let mut by_now = 0;
        for half_minutes in 0..40 {
            by_now += u64::from(half_minutes == 10);
            recent.sample_if_due(|| BTreeMap::from([("cluster", by_now)]));
            let is_recent = (10..20).contains(&half_minutes);
            assert_eq!(
                recent.recent_count("cluster", by_now) > 0,
                is_recent,
                "after {half_minutes} half minutes"
            );
            assert!(recent.0.len() < 13);
            // The extra millisecond keeps the notes away from the bounds.
            tokio::time::advance(SAMPLE_INTERVAL + Duration::from_millis(1)).await;
        }
        assert_eq!(recent.recent_count("version", 3), 3);
    }
}
