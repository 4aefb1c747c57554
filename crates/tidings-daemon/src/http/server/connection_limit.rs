//! Limits the number of open connections of the HTTP and DNS servers.
//!
//! A connection is busy while a request is being answered, and idle otherwise. At the limit, the connection
//! that has been idle longest is evicted to admit a new one. A few connections are reserved for monitoring,
//! so that health probes still work on an overloaded agent.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Counts a server's open connections, and evicts idle ones at the limit.
pub(crate) struct ConnectionLimiter {
    max_connections: usize,
    usage: Mutex<ConnectionUsage>,
    /// Notified whenever a connection closes.
    connection_closed: Notify,
}

#[derive(Default)]
struct ConnectionUsage {
    /// The number of open connections, including evicted ones that have not closed yet.
    open_count: usize,
    /// The number of connections on which a request is being answered.
    busy_count: usize,
    /// The idle connections, longest idle first. The key is an ID that increases each time a connection
    /// becomes idle. The value holds the time at which the connection became idle, and the signal that evicts
    /// it.
    idle_connections: BTreeMap<u64, (Instant, Arc<Notify>)>,
    /// The most recently assigned key of `idle_connections`.
    last_idle_queue_key: u64,
}

/// One connection's slot in the [`ConnectionLimiter`]. Dropping the permit frees the slot.
pub(crate) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    /// The connection's key in `idle_connections`, from the last time that it became idle.
    idle_queue_key: AtomicU64,
    eviction_signal: Arc<Notify>,
}

/// The number of evicted connections that may still be closing while new ones are accepted.
const MAX_CLOSING_CONNECTIONS: usize = 4;
/// The maximum time to wait for evicted connections to close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
/// The number of connection slots reserved for health probes and metrics scrapes, so that these are still
/// served when all other slots are busy.
const RESERVED_MONITORING_CONNECTIONS: usize = 8;
/// The minimum time that a connection has to send a request before it may be evicted.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_millis(200);

impl ConnectionLimiter {
    /// Creates a limiter that allows `max_connections` connections.
    pub(crate) fn new(max_connections: usize) -> Arc<Self> {
        Arc::new(Self { max_connections, usage: Mutex::default(), connection_closed: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionUsage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether so many connections are serving requests that only the slots reserved for health
    /// probes and metrics scrapes are left.
    pub(super) fn has_only_monitoring_capacity(&self) -> bool {
        self.lock().busy_count >= self.max_unreserved_connections()
    }

    /// Returns whether all connections are busy, so that none can be evicted for a new one.
    pub(crate) fn are_all_connections_busy(&self) -> bool {
        self.lock().busy_count >= self.max_connections
    }

    fn max_unreserved_connections(&self) -> usize {
        self.max_connections - RESERVED_MONITORING_CONNECTIONS.min(self.max_connections / 8)
    }

    /// Evicts the connection that has been idle longest, if there is one.
    pub(super) fn evict_longest_idle(&self) {
        self.lock().evict_longest_idle();
    }

    /// Waits until a connection slot is free, or until the longest idle connection has been idle for
    /// [`EVICTION_GRACE_PERIOD`] and may be evicted. Returns at once if no connection is idle.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let remaining_grace = {
                let usage = self.lock();
                let longest_idle = usage
                    .idle_connections
                    .first_key_value()
                    .filter(|_| usage.busy_and_idle_count() >= self.max_connections);
                longest_idle
                    .and_then(|(_, (idle_since, _))| EVICTION_GRACE_PERIOD.checked_sub(idle_since.elapsed()))
            };
            let Some(remaining_grace) = remaining_grace else { return };
            tokio::select! {
                () = self.connection_closed.notified() => {}
                () = sleep(remaining_grace) => {}
            }
        }
    }

    /// Takes a slot for a new connection. If none is free, evicts the connection that has been idle longest.
    pub(crate) fn acquire_permit(self: &Arc<Self>) -> Arc<ConnectionPermit> {
        let mut usage = self.lock();
        let eviction = Arc::new(Notify::new());
        if usage.busy_and_idle_count() >= self.max_connections {
            usage.evict_longest_idle();
        }
        usage.open_count += 1;
        let idle_id = AtomicU64::new(usage.add_idle_connection(&eviction));
        drop(usage);
        Arc::new(ConnectionPermit {
            limiter: Arc::clone(self),
            idle_queue_key: idle_id,
            eviction_signal: eviction,
        })
    }

    /// Waits briefly for evicted connections to close, so that there are file descriptors for the next
    /// connections.
    pub(crate) async fn wait_for_evicted_to_close(&self) {
        let evicted_closed = async {
            while self.lock().open_count > self.max_connections + MAX_CLOSING_CONNECTIONS {
                self.connection_closed.notified().await;
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, evicted_closed).await;
    }
}

impl ConnectionUsage {
    fn busy_and_idle_count(&self) -> usize {
        self.busy_count + self.idle_connections.len()
    }

    fn evict_longest_idle(&mut self) {
        if let Some((_, (_, eviction))) = self.idle_connections.pop_first() {
            eviction.notify_one();
        }
    }

    fn add_idle_connection(&mut self, eviction: &Arc<Notify>) -> u64 {
        self.last_idle_queue_key += 1;
        self.idle_connections.insert(self.last_idle_queue_key, (Instant::now(), Arc::clone(eviction)));
        self.last_idle_queue_key
    }
}

impl ConnectionPermit {
    /// Waits until the connection is evicted, after which the caller must close it.
    pub(crate) async fn wait_for_eviction(&self) {
        self.eviction_signal.notified().await;
    }

    /// Marks the connection as busy until the returned guard is dropped.
    pub(crate) fn begin_request(self: &Arc<Self>) -> BusyConnectionGuard {
        let mut usage = self.limiter.lock();
        usage.idle_connections.remove(&self.idle_queue_key.load(Relaxed));
        let uses_reserved_capacity = usage.busy_count >= self.limiter.max_unreserved_connections();
        usage.busy_count += 1;
        BusyConnectionGuard { permit: Arc::clone(self), uses_monitoring_capacity: uses_reserved_capacity }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        // The connection cannot be busy, because a request in progress keeps the permit alive.
        let mut usage = self.limiter.lock();
        usage.idle_connections.remove(&self.idle_queue_key.load(Relaxed));
        usage.open_count -= 1;
        self.limiter.connection_closed.notify_one();
    }
}

/// A guard that keeps a connection marked as busy while a request is being answered.
pub(crate) struct BusyConnectionGuard {
    permit: Arc<ConnectionPermit>,
    /// Whether the request occupies a connection slot reserved for monitoring. If so, it is refused unless it
    /// is a health probe or a metrics scrape.
    pub(super) uses_monitoring_capacity: bool,
}

impl BusyConnectionGuard {
    /// Moves the guard into a response body, so that the connection stays busy until the whole body is sent.
    pub(super) fn attach_to_body(self, body: Body) -> Body {
        Body::new(BodyWithBusyGuard { body, _request_guard: self })
    }
}

impl Drop for BusyConnectionGuard {
    fn drop(&mut self) {
        let mut usage = self.permit.limiter.lock();
        usage.busy_count -= 1;
        let idle_id = usage.add_idle_connection(&self.permit.eviction_signal);
        self.permit.idle_queue_key.store(idle_id, Relaxed);
    }
}

struct BodyWithBusyGuard {
    body: Body,
    _request_guard: BusyConnectionGuard,
}

impl HttpBody for BodyWithBusyGuard {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_evicted(permit: &ConnectionPermit) -> bool {
        let mut eviction = std::pin::pin!(permit.wait_for_eviction());
        eviction.as_mut().poll(&mut Context::from_waker(std::task::Waker::noop())).is_ready()
    }

    #[test]
    fn evicts_the_longest_idle_connection() {
        let limiter = ConnectionLimiter::new(2);
        let first = limiter.acquire_permit();
        let second = limiter.acquire_permit();
        drop(first.begin_request());
        let _third = limiter.acquire_permit();
        assert!(is_evicted(&second) && !is_evicted(&first), "the first one had a request since");
    }

    #[test]
    fn busy_server_still_admits_a_monitoring_connection() {
        let limiter = ConnectionLimiter::new(2);
        let permits = [limiter.acquire_permit(), limiter.acquire_permit()];
        let requests = permits.each_ref().map(ConnectionPermit::begin_request);
        assert!(requests.iter().all(|request| !request.uses_monitoring_capacity));
        let idle_permit = limiter.acquire_permit();
        assert!(
            limiter.acquire_permit().begin_request().uses_monitoring_capacity && is_evicted(&idle_permit),
            "a silent one gives way as well"
        );
        assert!(permits.iter().all(|permit| !is_evicted(permit)));
        drop((idle_permit, requests));
        assert!(!permits[0].begin_request().uses_monitoring_capacity);
    }

    #[tokio::test(start_paused = true)]
    async fn new_connection_is_not_evicted_during_the_grace_period() {
        let limiter = ConnectionLimiter::new(1);
        let first = limiter.acquire_permit();
        assert!(timeout(Duration::ZERO, limiter.wait_for_capacity()).await.is_err());
        let request = first.begin_request();
        timeout(Duration::ZERO, limiter.wait_for_capacity()).await.expect("nobody who is busy gives way");
        drop((first, request));
        timeout(Duration::ZERO, limiter.wait_for_capacity()).await.expect("there is a place");
    }
}
