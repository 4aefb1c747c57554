//! Decides when the output of a health check is published to other nodes.
//!
//! Outputs often contain a timestamp or a counter. Publishing every output would cause constant gossip
//! traffic.

use std::time::Duration;

use tidings_consul::Status;
use tokio::time::Instant;

/// How many changed outputs of a failing health check may be published in a burst. After the burst, one
/// output is published per [`REFILL_INTERVAL`].
const MAX_OUTPUTS_PER_BURST: u32 = 3;
const REFILL_INTERVAL: Duration = Duration::from_secs(60);

/// A token bucket that limits how often the output text of one health check is gossiped to other nodes.
#[derive(Debug, Clone)]
pub(super) struct OutputThrottle {
    last_published_output: String,
    /// The time at which the token bucket is full again.
    token_bucket_full_at: Instant,
}

impl OutputThrottle {
    pub(super) fn new(published_output: &str, now: Instant) -> Self {
        Self { last_published_output: published_output.to_owned(), token_bucket_full_at: now }
    }

    /// Decides whether to publish a check result, and remembers the output if so. A status change
    /// (`has_changed`) and the first output are always published. Later outputs are published only while the
    /// check is not passing, subject to the rate limit.
    pub(super) fn should_publish(
        &mut self,
        status: Status,
        has_changed: bool,
        output: &str,
        now: Instant,
    ) -> bool {
        let is_new = output != self.last_published_output && !output.is_empty();
        let should_publish = if has_changed {
            true
        } else if !is_new {
            false
        } else if self.last_published_output.is_empty() {
            true
        } else {
            status != Status::Passing && self.try_acquire_token(now)
        };
        if should_publish {
            output.clone_into(&mut self.last_published_output);
        }
        should_publish
    }

    fn try_acquire_token(&mut self, now: Instant) -> bool {
        let refilled_at = self.token_bucket_full_at.max(now) + REFILL_INTERVAL;
        let is_admitted = refilled_at <= now + REFILL_INTERVAL * MAX_OUTPUTS_PER_BURST;
        if is_admitted {
            self.token_bucket_full_at = refilled_at;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_outputs_are_published_at_a_limited_rate() {
        let mut now = Instant::now();
        let mut throttle = OutputThrottle::new("", now);
        let decisions = ["a", "a", "b", "c", "d", "e"]
            .map(|output| throttle.should_publish(Status::Critical, false, output, now));
        assert_eq!(decisions, [true, false, true, true, true, false]);
        now += REFILL_INTERVAL;
        assert!(throttle.should_publish(Status::Critical, false, "e", now), "the held-back output follows");
        assert!(throttle.should_publish(Status::Passing, true, "f", now), "a new status is never held back");
        now += REFILL_INTERVAL * MAX_OUTPUTS_PER_BURST;
        assert!(
            !throttle.should_publish(Status::Passing, false, "g", now),
            "a passing check causes no traffic"
        );
    }
}
