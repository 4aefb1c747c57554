//! Limits what a young node may admit beyond its tokens.
//!
//! A node may admit a first request before it has a share, and may go into debt for a costly one. A process that ends
//! soon afterwards repays neither, so it first has to run for long enough to earn them.

use std::time::Duration;

use tidings_core::Moment;

use super::token_bucket::{MAX_RETRY_DELAY, TokenBucket};

/// The age that a node is assumed to have at its start, because starting a process takes about that long.
const INITIAL_AGE: Duration = Duration::from_millis(100);
/// The age from which a node counts as long-running, and has its first token however low the limit is.
const LONG_RUNNING_AGE: Duration = Duration::from_secs(240);

/// The tokens that a node has earned since it started, at its share of the limit, or at least at an equal share.
#[derive(Debug, Clone)]
pub(super) struct Credit {
    earned: f64,
    rate: f64,
    updated_at: Moment,
    /// When the node gets its first token at the latest, or `None` if it has had that or admitted a request.
    first_token_at: Option<Moment>,
}

impl Credit {
    pub(super) fn new(uptime: Duration, rate: f64, now: Moment) -> Self {
        let earned = uptime.saturating_add(INITIAL_AGE).as_secs_f64() * rate;
        Self {
            earned,
            rate,
            updated_at: now,
            first_token_at: Some(now + LONG_RUNNING_AGE.saturating_sub(uptime)),
        }
    }

    pub(super) fn set_rate(&mut self, rate: f64, now: Moment) {
        self.earned = self.earned_by(now);
        self.rate = rate;
        self.updated_at = self.updated_at.max(now);
    }

    /// Takes `cost` tokens from `bucket`, or returns how long to wait before retrying. The node's first request finds
    /// what the node has earned by then, up to `max_first_tokens`.
    pub(super) fn try_acquire(
        &mut self,
        bucket: &mut TokenBucket,
        cost: f64,
        max_first_tokens: f64,
        now: Moment,
    ) -> Result<(), Duration> {
        let earned = self.earned_by(now);
        if self.first_token_at.take_if(|at| earned >= 1.0 || *at <= now).is_some() {
            bucket.ensure_tokens(earned.clamp(1.0, max_first_tokens), now);
        }
        if cost > bucket.capacity().max(earned) {
            let delay = Duration::try_from_secs_f64((cost - earned) / self.rate).unwrap_or(MAX_RETRY_DELAY);
            return Err(delay.clamp(Duration::from_micros(1), MAX_RETRY_DELAY));
        }
        bucket.try_acquire(cost, now)?;
        self.first_token_at = None;
        Ok(())
    }

    fn earned_by(&self, now: Moment) -> f64 {
        self.earned + self.rate * now.since(self.updated_at).as_secs_f64()
    }
}
