//! A token bucket, which enforces one node's share of a rate limit.
//!
//! Unlike a plain token bucket, it can go into debt for a request that is larger than its capacity, and it
//! staggers the retry times of rejected callers.

use std::time::Duration;

use tidings_core::Moment;

#[derive(Debug, Clone)]
pub(super) struct TokenBucket {
    rate: f64,
    /// The maximum number of tokens, which is the largest burst after a pause.
    capacity: f64,
    /// The tokens that are available now. Negative after a request that cost more than the capacity.
    tokens: f64,
    refilled_at: Moment,
    /// The retry time that this bucket suggested to the last caller whose request it rejected for
    /// lack of tokens.
    last_suggested_retry_at: Moment,
}

/// The longest retry delay that a caller is given, because the rate may change in the meantime.
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

impl TokenBucket {
    /// Creates a bucket with one token and a rate of zero.
    pub(super) fn new(now: Moment) -> Self {
        Self { rate: 0.0, capacity: 1.0, tokens: 1.0, refilled_at: now, last_suggested_retry_at: now }
    }

    pub(super) fn set_rate_and_capacity(&mut self, rate: f64, capacity: f64, now: Moment) {
        self.refill(now);
        self.rate = rate;
        self.capacity = capacity.max(1.0);
    }

    /// Sets the capacity, and fills the bucket to `tokens` if it has fewer.
    pub(super) fn fill(&mut self, capacity: f64, tokens: f64) {
        self.capacity = capacity.max(1.0);
        self.tokens = self.tokens.max(tokens).min(self.capacity);
    }

    pub(super) fn limit_tokens(&mut self, max_tokens: f64) {
        self.tokens = self.tokens.min(max_tokens);
    }

    /// Returns the debt that admitting a request would leave, or `None` if the request would be rejected.
    pub(super) fn debt_after(&mut self, cost: f64, now: Moment) -> Option<f64> {
        self.refill(now);
        // Tolerate a microsecond's worth of missing tokens, because waits are rounded to whole microseconds.
        let has_tokens = cost.min(self.capacity) - self.tokens <= 1e-6 * self.rate.max(1.0);
        has_tokens.then(|| (cost - self.tokens).max(0.0))
    }

    pub(super) fn capacity(&self) -> f64 {
        self.capacity
    }

    pub(super) fn empty(&mut self) {
        self.tokens = 0.0;
    }

    pub(super) fn ensure_tokens(&mut self, tokens: f64, now: Moment) {
        self.refill(now);
        self.tokens = self.tokens.max(tokens);
    }

    /// Takes `cost` tokens, or returns how long to wait before retrying.
    ///
    /// A request that costs more than the capacity is admitted only when the bucket is full. It makes the
    /// token count negative, and later requests wait until refills have repaid that debt.
    pub(super) fn try_acquire(&mut self, cost: f64, now: Moment) -> Result<(), Duration> {
        if self.debt_after(cost, now).is_some() {
            self.tokens -= cost;
            return Ok(());
        }
        let missing_tokens = cost.min(self.capacity) - self.tokens;
        // Stagger the retries, because callers that return at the same time would find tokens for only one of
        // them.
        let time_to_refill = |tokens: f64| {
            Duration::try_from_secs_f64(tokens / self.rate).unwrap_or(MAX_RETRY_DELAY).min(MAX_RETRY_DELAY)
        };
        let retry_at = (self.last_suggested_retry_at + time_to_refill(cost))
            .max(now + time_to_refill(missing_tokens))
            .min(now + MAX_RETRY_DELAY);
        self.last_suggested_retry_at = retry_at;
        Err(retry_at.since(now).max(Duration::from_micros(1)))
    }

    /// Returns how far the token count is below zero. It goes negative when the bucket admits a request that
    /// costs more tokens than the bucket can hold.
    pub(super) fn debt(&mut self, now: Moment) -> f64 {
        self.refill(now);
        (-self.tokens).max(0.0)
    }

    pub(super) fn is_full(&mut self, now: Moment) -> bool {
        self.refill(now);
        self.tokens >= self.capacity
    }

    fn refill(&mut self, now: Moment) {
        self.tokens =
            (self.tokens + self.rate * now.since(self.refilled_at).as_secs_f64()).min(self.capacity);
        self.refilled_at = self.refilled_at.max(now);
    }
}
