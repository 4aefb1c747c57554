//! Readers of a node's state, and then of each change.

use std::collections::VecDeque;
use std::sync::Arc;

use tidings_core::{Event, EventKind, Member, MemberState, NodeState, UnreachableCause, VersionedValue};
use tokio::sync::{broadcast, mpsc, oneshot};

use crate::driver::Command;
use crate::error::Error;
use crate::events::Notice;
use crate::status_report::DriverView;

/// A reader of the state that a node has, and then of each change. [`Node::watch`](crate::Node::watch) makes one.
///
/// It does not keep the node running: keep a [`Node`](crate::Node).
#[derive(Debug)]
pub struct Watch {
    prefix: String,
    /// The events of the state that were not read yet.
    initial_events: VecDeque<Event>,
    changes: broadcast::Receiver<Arc<Event>>,
    position: u64,
    /// Whether the reader was told that it missed changes. Then the whole state comes next.
    needs_resync: bool,
    commands: mpsc::WeakSender<Command>,
}

/// The state at one moment, and a receiver of the changes after it.
pub(crate) struct WatchSnapshot {
    initial_events: VecDeque<Event>,
    changes: broadcast::Receiver<Arc<Event>>,
    position: u64,
}

impl Watch {
    /// A reader of the node that takes its commands from `node`.
    pub(crate) async fn new(node: mpsc::WeakSender<Command>, prefix: String) -> Result<Self, Error> {
        let WatchSnapshot { initial_events: state, changes, position } =
            fetch_snapshot(&node, prefix.clone()).await?;
        Ok(Self { prefix, initial_events: state, changes, position, needs_resync: false, commands: node })
    }

    /// Waits for the next event. `None` once the node has stopped and all events were read.
    ///
    /// A reader that falls more than 4,096 events behind gets a [`Notice::Gap`], and then the whole state again. No
    /// event is lost if this future is dropped.
    pub async fn next(&mut self) -> Option<Notice> {
        loop {
            if self.needs_resync {
                let scene = fetch_snapshot(&self.commands, self.prefix.clone()).await.ok()?;
                self.initial_events = scene.initial_events;
                self.changes = scene.changes;
                self.position = scene.position;
                self.needs_resync = false;
            }
            if let Some(event) = self.initial_events.pop_front() {
                return Some(Notice::Event(event));
            }
            match self.changes.recv().await {
                Ok(event) => {
                    self.position += 1;
                    if matches_prefix(&event, &self.prefix) {
                        return Some(Notice::Event(Arc::unwrap_or_clone(event)));
                    }
                }
                Err(broadcast::error::RecvError::Lagged(missed)) => {
                    self.needs_resync = true;
                    return Some(Notice::Gap { missed });
                }
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }

    /// Takes the events of the state that were not read yet, without waiting. After that, [`next`](Self::next) returns
    /// changes.
    pub fn take_state(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.initial_events).into()
    }

    /// How many events the node has had since it started, of all nodes and keys, up to what this reader got last. All
    /// readers of a node count alike. Events of the state count as the last change that is in the state.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }
}

/// Reads the state. The driver answers between two events. So no event is missing between the state and the receiver,
/// and none is in both.
async fn fetch_snapshot(node: &mpsc::WeakSender<Command>, prefix: String) -> Result<WatchSnapshot, Error> {
    let (reply, answer) = oneshot::channel();
    let question = Command::Inspect(Box::new(move |view| {
        // The caller may have gone.
        let _ = reply.send(view.watch_snapshot(&prefix));
    }));
    let commands = node.upgrade().ok_or(Error::Stopped)?;
    commands.send(question).await.map_err(|_| Error::Stopped)?;
    drop(commands);
    answer.await.map_err(|_| Error::Stopped)
}

impl DriverView<'_> {
    fn watch_snapshot(&self, prefix: &str) -> WatchSnapshot {
        let nodes = self.core.snapshot(self.now.moment).nodes;
        let state = nodes.into_iter().flat_map(|node| self.initial_events_for(node, prefix)).collect();
        WatchSnapshot {
            initial_events: state,
            changes: self.events.subscribe(),
            position: self.stats.emitted_event_count,
        }
    }

    /// The events that tell a new reader the state of `node`.
    fn initial_events_for(&self, node: NodeState, prefix: &str) -> Vec<Event> {
        let NodeState { member, entries, .. } = node;
        let mut kinds = vec![EventKind::Joined, member_state_event(&member)];
        let wanted = entries.into_iter().filter(|(key, _)| key.as_str().starts_with(prefix));
        kinds.extend(wanted.map(|(key, VersionedValue { value, version, .. })| EventKind::Set {
            key,
            value,
            version,
        }));
        let event = |kind| {
            let node = member.name.clone();
            let generation = member.generation;
            Event { at: self.now.wall, node, generation, kind }
        };
        kinds.into_iter().map(event).collect()
    }
}

fn member_state_event(member: &Member) -> EventKind {
    match member.standing {
        MemberState::Live => EventKind::Live,
        // The cause is not kept. By now the node is silent in any case.
        MemberState::Unreachable => {
            EventKind::Unreachable { phi: member.phi, cause: UnreachableCause::Silence }
        }
        MemberState::Departed => EventKind::Departed,
    }
}

fn matches_prefix(event: &Event, prefix: &str) -> bool {
    match &event.kind {
        EventKind::Set { key, .. } | EventKind::Deleted { key, .. } => key.as_str().starts_with(prefix),
        EventKind::Joined
        | EventKind::Live
        | EventKind::Unreachable { .. }
        | EventKind::Departed
        | EventKind::Forgotten { .. }
        | EventKind::Restarted
        | EventKind::StreamFailed { .. } => true,
    }
}
