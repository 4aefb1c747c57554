//! The memory budget for data that the agent holds on behalf of HTTP clients: unsent responses, state snapshots of
//! event streams, and partly received request bodies.
//!
//! While the budget is exceeded, large responses wait (see `admission`), and connections whose clients have stalled are
//! closed (see `deadline`), which frees their share.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::http::problem::{Kind, Problem};

/// How long a request waits for memory before it is refused.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(30);

/// Counts the bytes held for all clients.
///
/// The limit is a fixed base plus the size of the largest response so far. A single client that slowly downloads a
/// large state therefore never blocks the others.
#[derive(Debug)]
pub(crate) struct Budget {
    base: usize,
    largest_response: AtomicUsize,
    used: AtomicUsize,
    released: Notify,
}

/// Bytes that count against a [`Budget`] until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(super) fn new(base: usize) -> Arc<Self> {
        Arc::new(Self {
            base,
            largest_response: AtomicUsize::new(0),
            used: AtomicUsize::new(0),
            released: Notify::new(),
        })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(SeqCst)
    }

    fn limit(&self) -> usize {
        self.base + self.largest_response.load(SeqCst)
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.used() > self.limit()
    }

    /// Raises the limit if `bytes` is the largest response so far.
    pub(super) fn record_response_size(&self, bytes: usize) {
        self.largest_response.fetch_max(bytes, SeqCst);
    }

    /// Counts memory that is already allocated, even if that exceeds the budget.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, SeqCst);
        Charge { budget: Arc::clone(self), bytes }
    }

    /// Reserves memory for one response, unless the budget is already exceeded.
    pub(super) fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        self.record_response_size(bytes);
        let add = |used| (used <= self.limit()).then_some(used + bytes);
        self.used.fetch_update(SeqCst, SeqCst, add).ok()?;
        Some(Charge { budget: Arc::clone(self), bytes })
    }

    /// Waits until the budget is no longer exceeded, and reserves memory for one response.
    ///
    /// # Errors
    /// No memory became free within [`MAX_WAIT`].
    pub(super) async fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Charge, Problem> {
        let reserved = async {
            loop {
                let mut released = pin!(self.released.notified());
                released.as_mut().enable();
                if let Some(charge) = self.try_reserve(bytes) {
                    self.wake_waiter();
                    return charge;
                }
                released.await;
            }
        };
        timeout(MAX_WAIT, reserved).await.map_err(|_| {
            let detail = "the memory for large responses is in use by clients that read slowly";
            Problem::new(Kind::Crowded, detail, "try again, request less data, or ask another agent")
        })
    }

    /// Wakes the newest waiter, so that a working client does not queue behind a backlog of stalled ones.
    fn wake_waiter(&self) {
        if !self.is_exceeded() {
            self.released.notify_last();
        }
    }
}

impl Charge {
    pub(super) fn grow(&mut self, bytes: usize) {
        self.budget.used.fetch_add(bytes, SeqCst);
        self.bytes += bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, SeqCst);
        self.budget.wake_waiter();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn one_response_larger_than_the_budget_does_not_block_others() {
        let budget = Budget::new(100);
        let huge = budget.try_reserve(1_000).expect("nothing is in use");
        let _small = budget.try_reserve(101).expect("the largest response does not count");
        assert!(budget.try_reserve(1).is_none());
        drop(huge);
        assert_eq!(budget.used(), 101);
    }

    #[tokio::test(start_paused = true)]
    async fn the_newest_waiter_is_served_first_and_the_others_time_out() {
        let budget = Budget::new(0);
        let _slow = budget.try_reserve(10);
        let stalled = budget.try_reserve(10);
        let mut older = pin!(budget.reserve(10));
        let mut newer = pin!(budget.reserve(10));
        assert!(older.as_mut().now_or_never().is_none() && newer.as_mut().now_or_never().is_none());
        drop(stalled);
        let (older, newer) = tokio::join!(older, newer);
        assert_eq!(older.expect_err("the newer one has the memory").kind(), Kind::Crowded);
        assert!(newer.is_ok());
    }
}
