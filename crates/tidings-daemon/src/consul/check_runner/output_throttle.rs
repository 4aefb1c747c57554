//! Decides when the output of a check is published to other nodes.
//!
//! Outputs often contain a timestamp or a counter, and publishing each one would keep the cluster from coming to rest.

use std::time::Duration;

use tidings_consul::Status;
use tokio::time::Instant;

/// How many new outputs of a failing check are published at once, and how often after that.
const MAX_BURST: u32 = 3;
const REFILL_INTERVAL: Duration = Duration::from_secs(60);

/// The rate limit for the outputs of one check.
#[derive(Debug)]
pub(super) struct OutputThrottle {
    last_published_output: String,
    /// When the whole burst is available again.
    fully_refilled_at: Instant,
}

impl OutputThrottle {
    pub(super) fn new(published: &str) -> Self {
        Self { last_published_output: published.to_owned(), fully_refilled_at: Instant::now() }
    }

    /// Whether to publish a result. A new status and a first output always are; later outputs only while the check does
    /// not pass.
    pub(super) fn should_publish(&mut self, status: Status, has_changed: bool, output: &str) -> bool {
        let is_new = output != self.last_published_output && !output.is_empty();
        let publishes = has_changed
            || is_new
                && (self.last_published_output.is_empty()
                    || status != Status::Passing && self.try_acquire_token());
        if publishes {
            output.clone_into(&mut self.last_published_output);
        }
        publishes
    }

    fn try_acquire_token(&mut self) -> bool {
        let now = Instant::now();
        let refilled_at = self.fully_refilled_at.max(now) + REFILL_INTERVAL;
        let is_admitted = refilled_at <= now + REFILL_INTERVAL * MAX_BURST;
        if is_admitted {
            self.fully_refilled_at = refilled_at;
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
        tokio::time::advance(REFILL_INTERVAL).await;
        assert!(throttle.should_publish(Status::Critical, false, "e"), "the held-back output follows");
        assert!(throttle.should_publish(Status::Passing, true, "f"), "a new status is never held back");
        tokio::time::advance(REFILL_INTERVAL * MAX_BURST).await;
        assert!(!throttle.should_publish(Status::Passing, false, "g"), "a passing check causes no traffic");
    }
}
