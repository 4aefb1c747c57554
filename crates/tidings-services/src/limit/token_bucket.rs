//! A token bucket: admits requests at a rate, and some at once after a pause.

use std::time::Duration;

use tidings_core::Moment;

#[derive(Debug, Clone)]
pub(super) struct TokenBucket {
    rate: f64,
    /// How many requests it admits at once after a pause.
    capacity: f64,
    /// How many it admits at once now. After a request that counts as many, it is negative.
    tokens: f64,
    refilled_at: Moment,
    /// Until when callers were told to wait.
    latest_retry_at: Moment,
}

/// The longest wait that callers are told. Until then, the rate may have changed.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

impl TokenBucket {
    /// A bucket that admits one request, and has no rate yet.
    pub(super) fn new(now: Moment) -> Self {
        Self { rate: 0.0, capacity: 1.0, tokens: 1.0, refilled_at: now, latest_retry_at: now }
    }

    pub(super) fn set_rate_and_capacity(&mut self, rate: f64, depth: f64, now: Moment) {
        self.refill(now);
        self.rate = rate;
        self.capacity = depth.max(1.0);
    }

    /// Admits a request that counts as `n`, or says when there may be room. A request larger than the bucket needs a full
    /// one, and later requests wait until it is paid.
    pub(super) fn try_acquire(&mut self, n: f64, now: Moment) -> Result<(), Duration> {
        self.refill(now);
        // A wait is a whole number of microseconds.
        let lacks = n.min(self.capacity) - self.tokens;
        if lacks <= 1e-6 * self.rate.max(1.0) {
            self.tokens -= n;
            return Ok(());
        }
        // Callers who all came back at the same time would find room for one.
        let seconds = |tokens: f64| {
            Duration::try_from_secs_f64(tokens / self.rate).unwrap_or(MAX_RETRY_DELAY).min(MAX_RETRY_DELAY)
        };
        let next = (self.latest_retry_at + seconds(n)).max(now + seconds(lacks)).min(now + MAX_RETRY_DELAY);
        self.latest_retry_at = next;
        Err(next.since(now).max(Duration::from_micros(1)))
    }

    /// What has to be paid of requests that were larger than the bucket.
    pub(super) fn debt(&mut self, now: Moment) -> f64 {
        self.refill(now);
        (-self.tokens).max(0.0)
    }

    fn refill(&mut self, now: Moment) {
        self.tokens =
            (self.tokens + self.rate * now.since(self.refilled_at).as_secs_f64()).min(self.capacity);
        self.refilled_at = self.refilled_at.max(now);
    }
}
