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
pub(crate) struct Room {
    most: usize,
    taken: Mutex<Taken>,
    /// Tells that a connection was closed.
    closed: Notify,
}

#[derive(Default)]
struct Taken {
    /// How many connections are open, also those that are about to end.
    open: usize,
    /// How many of them answer a request.
    busy: usize,
    /// Those that wait for one, and since when. The one that waits longest comes first.
    idle: BTreeMap<u64, (Instant, Arc<Notify>)>,
    /// The next number for an idle connection.
    next: u64,
}

/// The place of a connection. It is free again when this is dropped.
pub(crate) struct Place {
    room: Arc<Room>,
    /// The number that it has, or had last, among the idle connections.
    number: AtomicU64,
    ended: Arc<Notify>,
}

/// How many connections may be closing while others are taken, and how long to wait for them.
const CLOSING: usize = 4;
const CLOSED: Duration = Duration::from_millis(200);
/// How many connections are left to supervisors while all others are busy.
const SPARE: usize = 8;
/// How long a new connection has at least to send its request before it gives way to another one.
const SPEAK: Duration = Duration::from_millis(200);

impl Room {
    /// Room for so many connections.
    pub(crate) fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, taken: Mutex::default(), closed: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether so many connections are busy that only the spare ones for supervisors are left.
    pub(super) fn is_crowded(&self) -> bool {
        self.lock().busy >= self.max_ordinary()
    }

    /// Whether all connections are busy, so that none can give way to a new one.
    pub(crate) fn is_saturated(&self) -> bool {
        self.lock().busy >= self.most
    }

    fn max_ordinary(&self) -> usize {
        self.most - SPARE.min(self.most / 8)
    }

    /// Ends the connection that waits longest for a request, if there is one.
    pub(super) fn end_longest_idle(&self) {
        self.lock().end_longest_idle();
    }

    /// Waits until there is a place, or a connection that may give way.
    pub(crate) async fn make_way(&self) {
        loop {
            let wait = {
                let taken = self.lock();
                let longest = taken.idle.first_key_value().filter(|_| taken.used() >= self.most);
                longest.and_then(|(_, (since, _))| SPEAK.checked_sub(since.elapsed()))
            };
            let Some(wait) = wait else { return };
            tokio::select! {
                () = self.closed.notified() => {}
                () = sleep(wait) => {}
            }
        }
    }

    /// Takes a place. If there is none, the connection that waits longest for a request ends.
    pub(crate) fn enter(self: &Arc<Self>) -> Arc<Place> {
        let mut taken = self.lock();
        let ended = Arc::new(Notify::new());
        if taken.used() >= self.most {
            taken.end_longest_idle();
        }
        taken.open += 1;
        let number = AtomicU64::new(taken.add_idle(&ended));
        drop(taken);
        Arc::new(Place { room: Arc::clone(self), number, ended })
    }

    /// Waits until connections that gave way are closed, so that there are descriptors for the next ones.
    pub(crate) async fn settle(&self) {
        let settled = async {
            while self.lock().open > self.most + CLOSING {
                self.closed.notified().await;
            }
        };
        let _ = timeout(CLOSED, settled).await;
    }
}

impl Taken {
    fn used(&self) -> usize {
        self.busy + self.idle.len()
    }

    fn end_longest_idle(&mut self) {
        if let Some((_, (_, ended))) = self.idle.pop_first() {
            ended.notify_one();
        }
    }

    fn add_idle(&mut self, ended: &Arc<Notify>) -> u64 {
        self.next += 1;
        self.idle.insert(self.next, (Instant::now(), Arc::clone(ended)));
        self.next
    }
}

impl Place {
    /// Returns once the connection has to give way to another one.
    pub(crate) async fn ended(&self) {
        self.ended.notified().await;
    }

    /// The connection is busy until what this returns is dropped.
    pub(crate) fn answer(self: &Arc<Self>) -> Busy {
        let mut taken = self.room.lock();
        taken.idle.remove(&self.number.load(Relaxed));
        let is_spare = taken.busy >= self.room.max_ordinary();
        taken.busy += 1;
        Busy { place: Arc::clone(self), is_spare }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // It is idle, since a request that is answered keeps the place.
        let mut taken = self.room.lock();
        taken.idle.remove(&self.number.load(Relaxed));
        taken.open -= 1;
        self.room.closed.notify_one();
    }
}

/// A request that is being answered.
pub(crate) struct Busy {
    place: Arc<Place>,
    /// Whether all other connections are busy. Then only supervisors get an answer.
    pub(super) is_spare: bool,
}

impl Busy {
    /// An answer with this `body`. The connection is busy until all of it is sent.
    pub(super) fn until_sent(self, body: Body) -> Body {
        Body::new(Sent { body, _busy: self })
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut taken = self.place.room.lock();
        taken.busy -= 1;
        let number = taken.add_idle(&self.place.ended);
        self.place.number.store(number, Relaxed);
    }
}

struct Sent {
    body: Body,
    _busy: Busy,
}

impl HttpBody for Sent {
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

    fn has_ended(place: &Place) -> bool {
        let mut ended = std::pin::pin!(place.ended());
        ended.as_mut().poll(&mut Context::from_waker(std::task::Waker::noop())).is_ready()
    }

    #[test]
    fn the_longest_idle_connection_gives_way() {
        let room = Room::new(2);
        let first = room.enter();
        let second = room.enter();
        drop(first.answer());
        let _third = room.enter();
        assert!(has_ended(&second) && !has_ended(&first), "the first one had a request since");
    }

    #[test]
    fn while_all_are_busy_there_is_a_place_for_supervisors() {
        let room = Room::new(2);
        let both = [room.enter(), room.enter()];
        let busy = both.each_ref().map(Place::answer);
        assert!(busy.iter().all(|busy| !busy.is_spare));
        let silent = room.enter();
        assert!(room.enter().answer().is_spare && has_ended(&silent), "a silent one gives way as well");
        assert!(both.iter().all(|place| !has_ended(place)));
        drop((silent, busy));
        assert!(!both[0].answer().is_spare);
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_has_time_to_speak() {
        let room = Room::new(1);
        let first = room.enter();
        assert!(timeout(Duration::ZERO, room.make_way()).await.is_err());
        let busy = first.answer();
        timeout(Duration::ZERO, room.make_way()).await.expect("nobody who is busy gives way");
        drop((first, busy));
        timeout(Duration::ZERO, room.make_way()).await.expect("there is a place");
    }
}
