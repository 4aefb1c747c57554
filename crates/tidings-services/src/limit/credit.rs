//! Limits what a young node may admit beyond its tokens.
//!
//! A node may admit a first request before it has a share, and may go into debt for a costly one. A process that ends
//! soon afterwards repays neither, so it first has to run for as long as an equal share needs to earn them.

use std::time::Duration;

use tidings_core::Moment;

use super::token_bucket::{MAX_RETRY_DELAY, TokenBucket};

/// The age that a node is assumed to have at its start, because starting a process takes about that long.
const INITIAL_AGE: Duration = Duration::from_millis(100);

/// The tokens that an equal share of the limit has earned since the node started.
#[derive(Debug, Clone)]
pub(super) struct Credit {
    earned: f64,
    equal_share: f64,
    updated_at: Moment,
    is_first_token_pending: bool,
}

impl Credit {
    pub(super) fn new(uptime: Duration, equal_share: f64, now: Moment) -> Self {
        let earned = uptime.saturating_add(INITIAL_AGE).as_secs_f64() * equal_share;
        Self { earned, equal_share, updated_at: now, is_first_token_pending: true }
    }

    pub(super) fn set_equal_share(&mut self, equal_share: f64, now: Moment) {
        self.earned = self.earned_by(now);
        self.equal_share = equal_share;
        self.updated_at = self.updated_at.max(now);
    }

    /// Takes `cost` tokens from `bucket`, or returns how long to wait before retrying.
    pub(super) fn try_acquire(
        &mut self,
        bucket: &mut TokenBucket,
        cost: f64,
        now: Moment,
    ) -> Result<(), Duration> {
        let earned = self.earned_by(now);
        if earned >= 1.0 && std::mem::take(&mut self.is_first_token_pending) {
            bucket.ensure_one_token(now);
        }
        let unearned_debt = cost - bucket.capacity() - earned;
        if unearned_debt > 0.0 {
            let delay =
                Duration::try_from_secs_f64(unearned_debt / self.equal_share).unwrap_or(MAX_RETRY_DELAY);
            return Err(delay.clamp(Duration::from_micros(1), MAX_RETRY_DELAY));
        }
        bucket.try_acquire(cost, now)?;
        self.is_first_token_pending = false;
        Ok(())
    }

    fn earned_by(&self, now: Moment) -> f64 {
        self.earned + self.equal_share * now.since(self.updated_at).as_secs_f64()
    }
}
