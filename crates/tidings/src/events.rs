//! Readers of a node's events.

use std::sync::Arc;

use tidings_core::Event;
use tokio::sync::broadcast;

/// A reader of a node's events, from the moment at which it was made. [`Node::events`](crate::Node::events) makes one.
///
/// It does not keep the node running: keep a [`Node`](crate::Node).
#[derive(Debug)]
pub struct Events(pub(crate) broadcast::Receiver<Arc<Event>>);

/// What a reader gets: an event, or the number of events that it missed.
#[derive(Debug, Clone, PartialEq)]
pub enum Notice {
    /// An event.
    Event(Event),
    /// The reader was too slow, and the oldest events are lost. A [`Watch`](crate::Watch) then begins anew with the
    /// whole state. After a gap in [`Events`], read a [snapshot](crate::Node::snapshot).
    Gap {
        /// How many events were missed.
        missed: u64,
    },
}

/// How many events are kept for a slow reader. The places for all of them are there from the start, so that each only points to its event.
pub(crate) const EVENT_BUFFER_CAPACITY: usize = 4_096;

impl Events {
    /// Waits for the next event. `None` once the node has stopped and all events were read. No event is lost if this
    /// future is dropped.
    pub async fn next(&mut self) -> Option<Notice> {
        match self.0.recv().await {
            Ok(event) => Some(Notice::Event(Arc::unwrap_or_clone(event))),
            Err(broadcast::error::RecvError::Lagged(missed)) => Some(Notice::Gap { missed }),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}
