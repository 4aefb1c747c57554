//! [`Events`], a reader of a node's events.
//!
//! The driver sends every event on one bounded broadcast channel, and never waits for a reader. A slow reader
//! therefore loses events, and receives a [`Notice::Gap`] in their place.

use std::sync::Arc;

use tidings_core::Event;
use tokio::sync::broadcast;

use crate::runtime::reader_as_stream::impl_into_stream;

/// A reader of all events that a node emits after the reader was created. Created by
/// [`Node::events`](crate::Node::events).
///
/// To get the current state first, use a [`Watch`](crate::Watch) instead. The reader does not keep the node
/// running, so keep a [`Node`](crate::Node) as well.
///
/// # Examples
/// ```
/// use tidings::{EventKind, Notice};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// let mut events = node.events();
/// node.set("color", "green").await?;
/// while let Some(notice) = events.next().await {
///     match notice {
///         Notice::Event(event) if matches!(event.kind, EventKind::Set { .. }) => break,
///         Notice::Event(event) => println!("{}: {:?}", event.node, event.kind),
///         Notice::Gap { missed } => println!("missed {missed} events"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Reading never returns an error. A reader that falls more than 4,096 events behind gets a [`Notice::Gap`],
/// and the reader ends when the node stops.
///
/// # Cancel safety
/// [`next`](Self::next) is cancel safe.
#[derive(Debug)]
pub struct Events(pub(crate) broadcast::Receiver<Arc<Event>>);

/// An item from [`Events`] or a [`Watch`](crate::Watch): an event, or a report that events were missed.
#[derive(Debug, Clone, PartialEq)]
pub enum Notice {
    /// A change to a node's keys or membership state.
    Event(Event),
    /// The reader fell behind, and the oldest events were lost. A [`Watch`](crate::Watch) then starts again
    /// with the whole state. A user of [`Events`] should read a [snapshot](crate::Node::snapshot) to catch
    /// up.
    Gap {
        /// The number of events that were lost.
        missed: u64,
    },
}

/// The number of events that are buffered for a slow reader. The whole buffer is allocated at startup, so it
/// holds pointers to the events to keep it small.
pub(crate) const EVENT_BUFFER_CAPACITY: usize = 4_096;

impl Events {
    /// Waits for the next event. Returns `None` once the node has stopped and all events have been read.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No event is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Notice> {
        match self.0.recv().await {
            Ok(event) => Some(Notice::Event(Arc::unwrap_or_clone(event))),
            Err(broadcast::error::RecvError::Lagged(missed)) => Some(Notice::Gap { missed }),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}

impl_into_stream!(Events, Notice);
