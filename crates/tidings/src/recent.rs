//! What was refused lately. The counters only grow, and the status should not warn of a mistake that is over.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// How often something happened, by the reason.
pub(crate) type Times = BTreeMap<&'static str, u64>;

/// How long the status warns of something that was refused.
pub(crate) const RECENT: Duration = Duration::from_secs(300);
/// How often the counters are noted.
const NOTED: Duration = Duration::from_secs(30);

/// The counters as they were in the last minutes.
#[derive(Debug, Default)]
pub(crate) struct Recent(VecDeque<(Instant, Times)>);

impl Recent {
    /// Notes the counters, if it is time.
    pub(crate) fn note(&mut self, times: impl FnOnce() -> Times) {
        let now = Instant::now();
        if self.0.back().is_some_and(|(at, _)| now - *at < NOTED) {
            return;
        }
        self.0.push_back((now, times()));
        // One note from before that time stays. What came after it is recent.
        while self.0.get(1).is_some_and(|(at, _)| now - *at >= RECENT) {
            self.0.pop_front();
        }
    }

    /// How often something happened lately for `reason`. `by_now` is how often it ever did.
    pub(crate) fn of(&self, reason: &str, by_now: u64) -> u64 {
        let before = self.0.front().and_then(|(_, times)| times.get(reason)).copied();
        by_now - before.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_happened_is_recent_for_five_minutes() {
        let mut recent = Recent::default();
        let mut by_now = 0;
        for half_minutes in 0..40 {
            by_now += u64::from(half_minutes == 10);
            recent.note(|| BTreeMap::from([("cluster", by_now)]));
            let is_recent = (10..20).contains(&half_minutes);
            assert_eq!(recent.of("cluster", by_now) > 0, is_recent, "after {half_minutes} half minutes");
            assert!(recent.0.len() < 13);
            // The extra millisecond keeps the notes away from the bounds.
            tokio::time::advance(NOTED + Duration::from_millis(1)).await;
        }
        assert_eq!(recent.of("version", 3), 3);
    }
}
