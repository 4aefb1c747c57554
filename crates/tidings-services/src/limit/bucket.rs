//! A token bucket: admits requests at a rate, and some at once after a pause.

use std::time::Duration;

use tidings_core::Moment;

#[derive(Debug, Clone)]
pub(super) struct Bucket {
    rate: f64,
    /// How many requests it admits at once after a pause.
    depth: f64,
    /// How many it admits at once now. After a request that counts as many, it is negative.
    tokens: f64,
    at: Moment,
    /// Until when callers were told to wait.
    promised: Moment,
}

/// The longest wait that callers are told. Until then, the rate may have changed.
const LONGEST: Duration = Duration::from_secs(1);

impl Bucket {
    /// A bucket that admits one request, and has no rate yet.
    pub(super) fn new(now: Moment) -> Self {
        Self { rate: 0.0, depth: 1.0, tokens: 1.0, at: now, promised: now }
    }

    pub(super) fn set(&mut self, rate: f64, depth: f64, now: Moment) {
        self.fill(now);
        self.rate = rate;
        self.depth = depth.max(1.0);
    }

    /// Admits a request that counts as `n`, or says when there may be room. A request larger than the bucket needs a full
    /// one, and later requests wait until it is paid.
    pub(super) fn take(&mut self, n: f64, now: Moment) -> Result<(), Duration> {
        self.fill(now);
        // A wait is a whole number of microseconds.
        let lacks = n.min(self.depth) - self.tokens;
        if lacks <= 1e-6 * self.rate.max(1.0) {
            self.tokens -= n;
            return Ok(());
        }
        // Callers who all came back at the same time would find room for one.
        let seconds =
            |tokens: f64| Duration::try_from_secs_f64(tokens / self.rate).unwrap_or(LONGEST).min(LONGEST);
        let next = (self.promised + seconds(n)).max(now + seconds(lacks)).min(now + LONGEST);
        self.promised = next;
        Err(next.since(now).max(Duration::from_micros(1)))
    }

    /// What has to be paid of requests that were larger than the bucket.
    pub(super) fn debt(&mut self, now: Moment) -> f64 {
        self.fill(now);
        (-self.tokens).max(0.0)
    }

    fn fill(&mut self, now: Moment) {
        self.tokens = (self.tokens + self.rate * now.since(self.at).as_secs_f64()).min(self.depth);
        self.at = self.at.max(now);
    }
}
