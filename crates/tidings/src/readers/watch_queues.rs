//! The queues through which the driver passes events to watches.
//!
//! Each watch has its own queue, which receives only the events that the watch delivers. Keys with other
//! prefixes therefore neither wake a watch nor make it fall behind.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tidings_core::{Event, EventKind, Key};
use tokio::sync::Notify;

use crate::readers::events::EVENT_BUFFER_CAPACITY;

/// The driver's end of the queues. Dropping it closes them.
#[derive(Debug, Default)]
pub(crate) struct WatchQueues(Mutex<Vec<Weak<WatchQueue>>>);

/// The unread events of one watch.
#[derive(Debug)]
pub(crate) struct WatchQueue {
    /// `None` if the watch delivers every event.
    prefix: Option<String>,
    state: Mutex<QueueState>,
    on_change: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    /// The unread events, each with the position that precedes it in the node's event sequence.
    events: VecDeque<(u64, Arc<Event>)>,
    /// The position of the node's latest event, whether or not it matched the prefix.
    node_position: u64,
    /// The number of events that did not fit. Once this is above zero, the queue is of no further use.
    missed_count: u64,
    is_closed: bool,
}

/// The reason why a queue has no further events.
pub(crate) enum QueueEnd {
    Overflowed { missed: u64 },
    Closed,
}

impl WatchQueues {
    /// Creates a queue for the events after `position` that a watch of `prefix` delivers.
    pub(crate) fn subscribe(&self, prefix: Option<&str>, position: u64) -> Arc<WatchQueue> {
        let state = Mutex::new(QueueState { node_position: position, ..QueueState::default() });
        let queue =
            Arc::new(WatchQueue { prefix: prefix.map(str::to_owned), state, on_change: Notify::new() });
        let mut queues = lock(&self.0);
        if queues.len() == queues.capacity() {
            // An idle node sends nothing, so dropped watches would otherwise pile up.
            queues.retain(|queue| queue.strong_count() > 0);
        }
        queues.push(Arc::downgrade(&queue));
        queue
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// Passes the next `events` in the node's sequence to all queues.
    pub(crate) fn send(&self, events: &[Arc<Event>]) {
        lock(&self.0).retain(|queue| queue.upgrade().inspect(|queue| queue.push(events)).is_some());
    }
}

impl Drop for WatchQueues {
    fn drop(&mut self) {
        for queue in lock(&self.0).iter().filter_map(Weak::upgrade) {
            lock(&queue.state).is_closed = true;
            queue.on_change.notify_one();
        }
    }
}

impl WatchQueue {
    /// Waits for the next event. This method is cancel safe.
    pub(crate) async fn pop(&self) -> Result<Event, QueueEnd> {
        // A reader with a long backlog must let other tasks run.
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(result) = self.try_pop() {
                return result;
            }
            self.on_change.notified().await;
        }
    }

    /// Returns the position up to which all events have been read or filtered out.
    pub(crate) fn position(&self) -> u64 {
        let state = lock(&self.state);
        state.events.front().map_or(state.node_position, |(position, _)| *position)
    }

    fn try_pop(&self) -> Option<Result<Event, QueueEnd>> {
        let mut state = lock(&self.state);
        if state.missed_count > 0 {
            return Some(Err(QueueEnd::Overflowed { missed: state.missed_count }));
        }
        let Some((_, event)) = state.events.pop_front() else {
            state.events.shrink_to(EVENT_BUFFER_CAPACITY);
            return state.is_closed.then_some(Err(QueueEnd::Closed));
        };
        Some(Ok(Arc::unwrap_or_clone(event)))
    }

    /// Appends the matching `events`. They fit as a whole or not at all, so that a large batch causes no gap for a
    /// reader that keeps up.
    fn push(&self, events: &[Arc<Event>]) {
        let mut state = lock(&self.state);
        let is_full = state.events.len() >= EVENT_BUFFER_CAPACITY;
        let mut has_match = false;
        for event in events {
            let position = state.node_position;
            state.node_position += 1;
            if self.prefix.as_ref().is_none_or(|prefix| matches_prefix(event, prefix)) {
                has_match = true;
                if is_full {
                    state.missed_count += 1;
                } else {
                    state.events.push_back((position, Arc::clone(event)));
                }
            }
        }
        drop(state);
        if has_match {
            self.on_change.notify_one();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether a watch of `prefix` delivers `event`. Events that are not about a key always match.
pub(crate) fn matches_prefix(event: &Event, prefix: &str) -> bool {
    match &event.kind {
        EventKind::Set { key, .. } | EventKind::Deleted { key, .. } => Key::is_selected(key, prefix),
        EventKind::Joined
        | EventKind::Live
        | EventKind::Unreachable { .. }
        | EventKind::Departed
        | EventKind::Forgotten { .. }
        | EventKind::Restarted
        | EventKind::StreamFailed { .. } => true,
    }
}
