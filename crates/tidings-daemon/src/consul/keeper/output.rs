//! Decides when the output of a check is published to other nodes.
//!
//! Outputs often contain a timestamp or a counter, and publishing each one would keep the cluster from coming to rest.

use std::time::Duration;

use tidings_consul::Status;
use tokio::time::Instant;

/// How many new outputs of a failing check are published at once, and how often after that.
const BURST: u32 = 3;
const INTERVAL: Duration = Duration::from_secs(60);

/// The rate limit for the outputs of one check.
#[derive(Debug)]
pub(super) struct OutputThrottle {
    published: String,
    /// When the whole burst is available again.
    refilled_at: Instant,
}

impl OutputThrottle {
    pub(super) fn new(published: &str) -> Self {
        Self { published: published.to_owned(), refilled_at: Instant::now() }
    }

    /// Whether to publish a result. A new status and a first output always are; later outputs only while the check does
    /// not pass.
    pub(super) fn should_publish(&mut self, status: Status, has_changed: bool, output: &str) -> bool {
        let is_new = output != self.published && !output.is_empty();
        let publishes =
            has_changed || is_new && (self.published.is_empty() || status != Status::Passing && self.admit());
        if publishes {
            output.clone_into(&mut self.published);
        }
        publishes
    }

    fn admit(&mut self) -> bool {
        let now = Instant::now();
        let refilled_at = self.refilled_at.max(now) + INTERVAL;
        let is_admitted = refilled_at <= now + INTERVAL * BURST;
        if is_admitted {
            self.refilled_at = refilled_at;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn changing_outputs_are_published_at_a_limited_rate() {
        let mut throttle = OutputThrottle::new("");
        let failing = ["a", "a", "b", "c", "d", "e"]
            .map(|output| throttle.should_publish(Status::Critical, false, output));
        assert_eq!(failing, [true, false, true, true, true, false]);
        tokio::time::advance(INTERVAL).await;
        assert!(throttle.should_publish(Status::Critical, false, "e"), "the held-back output follows");
        assert!(throttle.should_publish(Status::Passing, true, "f"), "a new status is never held back");
        tokio::time::advance(INTERVAL * BURST).await;
        assert!(!throttle.should_publish(Status::Passing, false, "g"), "a passing check causes no traffic");
    }
}
