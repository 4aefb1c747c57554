//! The memory budget for data that the agent holds on behalf of HTTP clients: unsent responses, state
//! snapshots of event streams, and partly received request bodies.
//!
//! While the budget is exceeded, large responses wait (see `request_limits`). Connections whose clients have
//! stalled are closed (see `stall_timeouts`), which frees the memory that they hold.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::http::problem_details::{Problem, ProblemKind};

/// How long a request waits for memory before it is rejected.
pub(super) const MEMORY_RESERVATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Counts the bytes of memory that the agent holds for all HTTP clients.
///
/// The limit is a fixed base plus the size of the largest response so far. A single client that slowly
/// downloads a large state therefore never blocks the others.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    base_limit_bytes: usize,
    largest_response_bytes: AtomicUsize,
    used_bytes: AtomicUsize,
    memory_released: Notify,
}

/// A number of bytes that count against a [`MemoryBudget`] until the charge is dropped.
#[derive(Debug)]
pub(super) struct MemoryCharge {
    budget: Arc<MemoryBudget>,
    charged_bytes: usize,
}

impl MemoryBudget {
    pub(super) fn new(base_limit_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            base_limit_bytes,
            largest_response_bytes: AtomicUsize::new(0),
            used_bytes: AtomicUsize::new(0),
            memory_released: Notify::new(),
        })
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(SeqCst)
    }

    fn limit_bytes(&self) -> usize {
        self.base_limit_bytes + self.largest_response_bytes.load(SeqCst)
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.used_bytes() > self.limit_bytes()
    }

    /// Records the size of a response. If it is the largest response so far, the budget's limit grows
    /// accordingly.
    pub(super) fn record_response_size(&self, bytes: usize) {
        self.largest_response_bytes.fetch_max(bytes, SeqCst);
    }

    /// Counts memory that is already allocated, even if that exceeds the budget.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> MemoryCharge {
        self.used_bytes.fetch_add(bytes, SeqCst);
        MemoryCharge { budget: Arc::clone(self), charged_bytes: bytes }
    }

    /// Reserves memory for one response, unless the budget is already exceeded.
    pub(super) fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<MemoryCharge> {
        self.record_response_size(bytes);
        let add_if_within_limit = |used| (used <= self.limit_bytes()).then_some(used + bytes);
        self.used_bytes.fetch_update(SeqCst, SeqCst, add_if_within_limit).ok()?;
        Some(MemoryCharge { budget: Arc::clone(self), charged_bytes: bytes })
    }

    /// Waits until the budget is no longer exceeded, and reserves memory for one response.
    ///
    /// # Errors
    /// Fails if no memory becomes free within [`MEMORY_RESERVATION_TIMEOUT`].
    pub(super) async fn reserve(self: &Arc<Self>, bytes: usize) -> Result<MemoryCharge, Problem> {
        let reservation = async {
            loop {
                let mut released = pin!(self.memory_released.notified());
                released.as_mut().enable();
                if let Some(charge) = self.try_reserve(bytes) {
                    self.wake_newest_waiter();
                    return charge;
                }
                released.await;
            }
        };
        timeout(MEMORY_RESERVATION_TIMEOUT, reservation).await.map_err(|_| {
            let detail = "the agent has no memory to spare for this large response, because other clients \
                 are reading their responses slowly";
            Problem::new(
                ProblemKind::Overloaded,
                detail,
                "try again later, request less data, or use another agent",
            )
        })
    }

    /// Wakes the request that most recently began to wait for memory, so that a working client does not queue
    /// behind a backlog of stalled ones.
    fn wake_newest_waiter(&self) {
        if !self.is_exceeded() {
            self.memory_released.notify_last();
        }
    }
}

impl MemoryCharge {
    pub(super) fn grow(&mut self, bytes: usize) {
        self.budget.used_bytes.fetch_add(bytes, SeqCst);
        self.charged_bytes += bytes;
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.budget.used_bytes.fetch_sub(self.charged_bytes, SeqCst);
        self.budget.wake_newest_waiter();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn one_oversized_response_does_not_block_other_responses() {
        let budget = MemoryBudget::new(100);
        let huge_charge = budget.try_reserve(1_000).expect("nothing is in use");
        let _small_charge = budget.try_reserve(101).expect("the largest response does not count");
        assert!(budget.try_reserve(1).is_none());
        drop(huge_charge);
        assert_eq!(budget.used_bytes(), 101);
    }

    #[tokio::test(start_paused = true)]
    async fn newest_waiter_gets_memory_and_older_waiters_time_out() {
        let budget = MemoryBudget::new(0);
        let _slow_charge = budget.try_reserve(10);
        let stalled_charge = budget.try_reserve(10);
        let mut older_waiter = pin!(budget.reserve(10));
        let mut newer_waiter = pin!(budget.reserve(10));
        assert!(
            older_waiter.as_mut().now_or_never().is_none() && newer_waiter.as_mut().now_or_never().is_none()
        );
        drop(stalled_charge);
        let (older_waiter, newer_waiter) = tokio::join!(older_waiter, newer_waiter);
        assert_eq!(older_waiter.expect_err("the newer one has the memory").kind(), ProblemKind::Overloaded);
        assert!(newer_waiter.is_ok());
    }
}
