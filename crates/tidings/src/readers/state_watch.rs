//! [`Watch`], a reader that yields a node's current state and then every change.
//!
//! The driver takes the snapshot and creates the watch's queue in one step, so the two fit together
//! exactly. The snapshot is converted into synthetic events, which lets a caller handle state and changes
//! with the same code.

use std::collections::VecDeque;
use std::sync::Arc;

use tidings_core::{Event, EventKind, Member, MemberState, NodeState, UnreachableCause, VersionedValue};
use tokio::sync::mpsc;

use crate::diagnostics::status_builder::DriverStateView;
use crate::driver::{Command, ResumableRead};
use crate::error::Error;
use crate::readers::events::Notice;
use crate::readers::watch_queues::{QueueEnd, WatchQueue};
use crate::runtime::reader_as_stream::impl_into_stream;

/// A reader that yields the current state of the cluster as events, and then every change. Created by
/// [`Node::watch`](crate::Node::watch).
///
/// It covers the membership of all nodes, and the keys with one prefix. It does not keep the node running, so
/// keep a [`Node`](crate::Node) as well.
///
/// # Examples
/// ```
/// use tidings::{EventKind, Notice};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// node.set("config/color", "green").await?;
/// let mut watch = node.watch("config/").await?;
///
/// // The current state comes first.
/// let state = watch.take_state();
/// assert!(state.iter().any(|event| matches!(event.kind, EventKind::Set { .. })));
///
/// // Changes follow.
/// node.delete("config/color").await?;
/// let Some(Notice::Event(event)) = watch.next().await else { panic!("expected an event") };
/// assert!(matches!(event.kind, EventKind::Deleted { .. }));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Reading never returns an error. A watch that falls more than 4,096 events behind gets a [`Notice::Gap`],
/// followed by the whole state again, so discard what you derived from earlier events. Events that the prefix
/// filters out do not count. The watch ends when the node stops.
///
/// # Cancel safety
/// [`next`](Self::next) is cancel safe.
#[derive(Debug)]
pub struct Watch {
    prefix: String,
    source: WatchSource,
    /// The unread events that describe the state at the time of the last snapshot.
    initial_events: VecDeque<Event>,
    changes: Arc<WatchQueue>,
    /// Whether the watch has just reported that it missed events, so that it must fetch a new snapshot next.
    needs_resync: bool,
    snapshot: ResumableRead<InitialWatchState>,
}

/// Which values a [`Watch`] shows.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WatchSource {
    /// The replicas, which receive each owner's writes in order.
    Replicas,
    /// The replicas, and also the changes of the counters' pages. Each event thus advances the position by one.
    AllEvents,
    /// The service keys as lookups see them, which may be ahead of the replicas.
    Lookups,
}

/// The state at one moment as events, and a receiver of all later changes.
#[derive(Debug)]
pub(crate) struct InitialWatchState {
    initial_events: VecDeque<Event>,
    changes: Arc<WatchQueue>,
}

impl Watch {
    /// Creates a watch of the keys with `prefix`, on the node whose driver receives `commands`.
    pub(crate) async fn new(
        commands: mpsc::WeakSender<Command>,
        prefix: String,
        source: WatchSource,
    ) -> Result<Self, Error> {
        let mut snapshot = ResumableRead::new(commands);
        let InitialWatchState { initial_events, changes } =
            fetch_snapshot(&mut snapshot, prefix.clone(), source).await?;
        Ok(Self { prefix, source, initial_events, changes, needs_resync: false, snapshot })
    }

    /// Waits for the next event. Returns `None` once the node has stopped and all events have been read.
    ///
    /// A watch that falls more than 4,096 events behind gets a [`Notice::Gap`], followed by the whole state
    /// again.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No event is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Notice> {
        if self.needs_resync {
            let snapshot = fetch_snapshot(&mut self.snapshot, self.prefix.clone(), self.source).await.ok()?;
            self.initial_events = snapshot.initial_events;
            self.changes = snapshot.changes;
            self.needs_resync = false;
        }
        if let Some(event) = self.initial_events.pop_front() {
            return Some(Notice::Event(event));
        }
        match self.changes.pop().await {
            Ok(event) => Some(Notice::Event(event)),
            Err(QueueEnd::Overflowed { missed }) => {
                self.needs_resync = true;
                Some(Notice::Gap { missed })
            }
            Err(QueueEnd::Closed) => None,
        }
    }

    /// Returns whether the watch has delivered a complete state. This is false while events of the initial state
    /// are unread, and from a [`Notice::Gap`] until the last event of the repeated state has been read.
    ///
    /// # Examples
    /// This loop ends once the watch has delivered everything that happened before it began:
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// let mut watch = node.watch("config/").await?;
    /// node.set("config/color", "green").await?;
    /// node.set("unrelated", "1").await?;
    ///
    /// let goal = node.event_position().await?;
    /// while !watch.is_synced() || watch.position() < goal {
    ///     let notice = watch.next().await.ok_or(tidings::Error::Stopped)?;
    ///     println!("{notice:?}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn is_synced(&self) -> bool {
        !self.needs_resync && self.initial_events.is_empty()
    }

    /// Returns all unread events that describe the initial state, without waiting. After that,
    /// [`next`](Self::next) returns only changes, unless the watch falls behind and has to start again with
    /// the whole state.
    pub fn take_state(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.initial_events).into()
    }

    /// Returns this watch's position in the node's event sequence: the number of events up to which it has no
    /// unread change. Events that the prefix filters out advance the position without being read.
    ///
    /// Positions are comparable between all watches of a node, and with
    /// [`Node::event_position`](crate::Node::event_position). The events that describe a state have no
    /// positions of their own, so also check [`is_synced`](Self::is_synced).
    #[must_use]
    pub fn position(&self) -> u64 {
        self.changes.position()
    }
}

impl_into_stream!(Watch, Notice);

/// Fetches the current state, and subscribes to later changes. The driver emits no event between these two
/// steps, so no change is missed or repeated.
async fn fetch_snapshot(
    snapshot: &mut ResumableRead<InitialWatchState>,
    prefix: String,
    source: WatchSource,
) -> Result<InitialWatchState, Error> {
    snapshot.read(move |view| view.initial_watch_state(&prefix, source)).await
}

impl DriverStateView<'_> {
    fn initial_watch_state(&self, prefix: &str, source: WatchSource) -> InitialWatchState {
        let now = self.now.moment;
        let (snapshot, queues) = match source {
            WatchSource::Replicas | WatchSource::AllEvents => {
                (self.core.snapshot_with_prefix(prefix, now), &self.stats.watch_queues)
            }
            WatchSource::Lookups => (self.core.lookup_snapshot(prefix, now), &self.stats.lookup_watch_queues),
        };
        let initial_events =
            snapshot.nodes.into_iter().flat_map(|node| self.initial_events_for(node, prefix)).collect();
        let filter = (!matches!(source, WatchSource::AllEvents)).then_some(prefix);
        InitialWatchState {
            initial_events,
            changes: queues.subscribe(filter, self.stats.emitted_event_count),
        }
    }

    /// Returns the synthetic events that describe `node` and its keys with `prefix` to a new watch.
    fn initial_events_for(&self, node: NodeState, prefix: &str) -> Vec<Event> {
        let NodeState { member, entries, .. } = node;
        let mut kinds = vec![EventKind::Joined, member_state_event(&member)];
        let matching_entries = entries.into_iter().filter(|(key, _)| key.as_str().starts_with(prefix));
        kinds.extend(matching_entries.map(|(key, VersionedValue { value, version, .. })| EventKind::Set {
            key,
            value,
            version,
        }));
        let to_event = |kind| {
            let node = member.name.clone();
            let generation = member.generation;
            Event { at: self.now.wall, node, generation, kind }
        };
        kinds.into_iter().map(to_event).collect()
    }
}

/// Returns the event that reports `member`'s current membership state.
fn member_state_event(member: &Member) -> EventKind {
    match member.standing {
        MemberState::Live => EventKind::Live,
        // The original cause is not stored, and by now the node is silent in any case.
        MemberState::Unreachable => {
            EventKind::Unreachable { phi: member.phi, cause: UnreachableCause::Silence }
        }
        MemberState::Departed => EventKind::Departed,
    }
}
