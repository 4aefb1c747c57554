//! How many connections a server has open, and which one gives way when there are too many.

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

/// The connections that are open.
pub(crate) struct ConnectionLimiter {
    max_connections: usize,
    usage: Mutex<ConnectionUsage>,
    /// Tells that a connection was closed.
    connection_closed: Notify,
}

#[derive(Default)]
struct ConnectionUsage {
    /// How many connections are open, also those that are about to end.
    open_count: usize,
    /// How many of them answer a request.
    busy_count: usize,
    /// Those that wait for one, and since when. The one that waits longest comes first.
    idle_connections: BTreeMap<u64, (Instant, Arc<Notify>)>,
    /// The next number for an idle connection.
    last_idle_id: u64,
}

/// The place of a connection. It is free again when this is dropped.
pub(crate) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    /// The number that it has, or had last, among the idle connections.
    idle_id: AtomicU64,
    eviction: Arc<Notify>,
}

/// How many connections may be closing while others are taken, and how long to wait for them.
const MAX_CLOSING_CONNECTIONS: usize = 4;
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
/// How many connections are left to supervisors while all others are busy.
const RESERVED_MONITORING_CONNECTIONS: usize = 8;
/// How long a new connection has at least to send its request before it gives way to another one.
const EVICTION_GRACE_PERIOD: Duration = Duration::from_millis(200);

impl ConnectionLimiter {
    /// Room for so many connections.
    pub(crate) fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { max_connections: most, usage: Mutex::default(), connection_closed: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionUsage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether so many connections are busy that only the spare ones for supervisors are left.
    pub(super) fn has_only_reserved_capacity(&self) -> bool {
        self.lock().busy_count >= self.max_unreserved()
    }

    /// Whether all connections are busy, so that none can give way to a new one.
    pub(crate) fn is_saturated(&self) -> bool {
        self.lock().busy_count >= self.max_connections
    }

    fn max_unreserved(&self) -> usize {
        self.max_connections - RESERVED_MONITORING_CONNECTIONS.min(self.max_connections / 8)
    }

    /// Ends the connection that waits longest for a request, if there is one.
    pub(super) fn evict_longest_idle(&self) {
        self.lock().evict_longest_idle();
    }

    /// Waits until there is a place, or a connection that may give way.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let wait = {
                let taken = self.lock();
                let longest = taken
                    .idle_connections
                    .first_key_value()
                    .filter(|_| taken.occupied_count() >= self.max_connections);
                longest.and_then(|(_, (since, _))| EVICTION_GRACE_PERIOD.checked_sub(since.elapsed()))
            };
            let Some(wait) = wait else { return };
            tokio::select! {
                () = self.connection_closed.notified() => {}
                () = sleep(wait) => {}
            }
        }
    }

    /// Takes a place. If there is none, the connection that waits longest for a request ends.
    pub(crate) fn acquire_permit(self: &Arc<Self>) -> Arc<ConnectionPermit> {
        let mut taken = self.lock();
        let ended = Arc::new(Notify::new());
        if taken.occupied_count() >= self.max_connections {
            taken.evict_longest_idle();
        }
        taken.open_count += 1;
        let number = AtomicU64::new(taken.add_idle(&ended));
        drop(taken);
        Arc::new(ConnectionPermit { limiter: Arc::clone(self), idle_id: number, eviction: ended })
    }

    /// Waits until connections that gave way are closed, so that there are descriptors for the next ones.
    pub(crate) async fn wait_for_evicted_to_close(&self) {
        let settled = async {
            while self.lock().open_count > self.max_connections + MAX_CLOSING_CONNECTIONS {
                self.connection_closed.notified().await;
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, settled).await;
    }
}

impl ConnectionUsage {
    fn occupied_count(&self) -> usize {
        self.busy_count + self.idle_connections.len()
    }

    fn evict_longest_idle(&mut self) {
        if let Some((_, (_, ended))) = self.idle_connections.pop_first() {
            ended.notify_one();
        }
    }

    fn add_idle(&mut self, ended: &Arc<Notify>) -> u64 {
        self.last_idle_id += 1;
        self.idle_connections.insert(self.last_idle_id, (Instant::now(), Arc::clone(ended)));
        self.last_idle_id
    }
}

impl ConnectionPermit {
    /// Returns once the connection has to give way to another one.
    pub(crate) async fn wait_for_eviction(&self) {
        self.eviction.notified().await;
    }

    /// The connection is busy until what this returns is dropped.
    pub(crate) fn begin_request(self: &Arc<Self>) -> RequestGuard {
        let mut taken = self.limiter.lock();
        taken.idle_connections.remove(&self.idle_id.load(Relaxed));
        let is_spare = taken.busy_count >= self.limiter.max_unreserved();
        taken.busy_count += 1;
        RequestGuard { permit: Arc::clone(self), uses_reserved_capacity: is_spare }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        // It is idle, since a request that is answered keeps the place.
        let mut taken = self.limiter.lock();
        taken.idle_connections.remove(&self.idle_id.load(Relaxed));
        taken.open_count -= 1;
        self.limiter.connection_closed.notify_one();
    }
}

/// A request that is being answered.
pub(crate) struct RequestGuard {
    permit: Arc<ConnectionPermit>,
    /// Whether all other connections are busy. Then only supervisors get an answer.
    pub(super) uses_reserved_capacity: bool,
}

impl RequestGuard {
    /// An answer with this `body`. The connection is busy until all of it is sent.
    pub(super) fn attach_to_body(self, body: Body) -> Body {
        Body::new(GuardedBody { body, _request_guard: self })
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut taken = self.permit.limiter.lock();
        taken.busy_count -= 1;
        let number = taken.add_idle(&self.permit.eviction);
        self.permit.idle_id.store(number, Relaxed);
    }
}

struct GuardedBody {
    body: Body,
    _request_guard: RequestGuard,
}

impl HttpBody for GuardedBody {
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

    fn has_ended(place: &ConnectionPermit) -> bool {
        let mut ended = std::pin::pin!(place.wait_for_eviction());
        ended.as_mut().poll(&mut Context::from_waker(std::task::Waker::noop())).is_ready()
    }

    #[test]
    fn the_longest_idle_connection_gives_way() {
        let room = ConnectionLimiter::new(2);
        let first = room.acquire_permit();
        let second = room.acquire_permit();
        drop(first.begin_request());
        let _third = room.acquire_permit();
        assert!(has_ended(&second) && !has_ended(&first), "the first one had a request since");
    }

    #[test]
    fn while_all_are_busy_there_is_a_place_for_supervisors() {
        let room = ConnectionLimiter::new(2);
        let both = [room.acquire_permit(), room.acquire_permit()];
        let busy = both.each_ref().map(ConnectionPermit::begin_request);
        assert!(busy.iter().all(|busy| !busy.uses_reserved_capacity));
        let silent = room.acquire_permit();
        assert!(
            room.acquire_permit().begin_request().uses_reserved_capacity && has_ended(&silent),
            "a silent one gives way as well"
        );
        assert!(both.iter().all(|place| !has_ended(place)));
        drop((silent, busy));
        assert!(!both[0].begin_request().uses_reserved_capacity);
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_has_time_to_speak() {
        let room = ConnectionLimiter::new(1);
        let first = room.acquire_permit();
        assert!(timeout(Duration::ZERO, room.wait_for_capacity()).await.is_err());
        let busy = first.begin_request();
        timeout(Duration::ZERO, room.wait_for_capacity()).await.expect("nobody who is busy gives way");
        drop((first, busy));
        timeout(Duration::ZERO, room.wait_for_capacity()).await.expect("there is a place");
    }
}
