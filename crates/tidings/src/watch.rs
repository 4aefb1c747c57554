//! Readers of a node's state, and then of each change.

use std::collections::VecDeque;
use std::sync::Arc;

use tidings_core::{Cause, Event, EventKind, Member, MemberState, NodeState, Shown};
use tokio::sync::{broadcast, mpsc, oneshot};

use crate::driver::Command;
use crate::error::Error;
use crate::events::Notice;
use crate::view::View;

/// A reader of the state that a node has, and then of each change. [`Node::watch`](crate::Node::watch) makes one.
///
/// It does not keep the node running: keep a [`Node`](crate::Node).
#[derive(Debug)]
pub struct Watch {
    prefix: String,
    /// The events of the state that were not read yet.
    state: VecDeque<Event>,
    changes: broadcast::Receiver<Arc<Event>>,
    position: u64,
    /// Whether the reader was told that it missed changes. Then the whole state comes next.
    is_behind: bool,
    node: mpsc::WeakSender<Command>,
}

/// The state at one moment, and a receiver of the changes after it.
pub(crate) struct Scene {
    state: VecDeque<Event>,
    changes: broadcast::Receiver<Arc<Event>>,
    position: u64,
}

impl Watch {
    /// A reader of the node that takes its commands from `node`.
    pub(crate) async fn new(node: mpsc::WeakSender<Command>, prefix: String) -> Result<Self, Error> {
        let Scene { state, changes, position } = look(&node, prefix.clone()).await?;
        Ok(Self { prefix, state, changes, position, is_behind: false, node })
    }

    /// Waits for the next event. `None` once the node has stopped and all events were read.
    ///
    /// A reader that falls more than 4,096 events behind gets a [`Notice::Gap`], and then the whole state again. No
    /// event is lost if this future is dropped.
    pub async fn next(&mut self) -> Option<Notice> {
        loop {
            if self.is_behind {
                let scene = look(&self.node, self.prefix.clone()).await.ok()?;
                self.state = scene.state;
                self.changes = scene.changes;
                self.position = scene.position;
                self.is_behind = false;
            }
            if let Some(event) = self.state.pop_front() {
                return Some(Notice::Event(event));
            }
            match self.changes.recv().await {
                Ok(event) => {
                    self.position += 1;
                    if is_wanted(&event, &self.prefix) {
                        return Some(Notice::Event(Arc::unwrap_or_clone(event)));
                    }
                }
                Err(broadcast::error::RecvError::Lagged(missed)) => {
                    self.is_behind = true;
                    return Some(Notice::Gap { missed });
                }
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }

    /// Takes the events of the state that were not read yet, without waiting. After that, [`next`](Self::next) returns
    /// changes.
    pub fn take_state(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.state).into()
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
async fn look(node: &mpsc::WeakSender<Command>, prefix: String) -> Result<Scene, Error> {
    let (reply, answer) = oneshot::channel();
    let question = Command::Ask(Box::new(move |view| {
        // The caller may have gone.
        let _ = reply.send(view.scene(&prefix));
    }));
    let commands = node.upgrade().ok_or(Error::Stopped)?;
    commands.send(question).await.map_err(|_| Error::Stopped)?;
    drop(commands);
    answer.await.map_err(|_| Error::Stopped)
}

impl View<'_> {
    fn scene(&self, prefix: &str) -> Scene {
        let nodes = self.core.snapshot(self.now.moment).nodes;
        let state = nodes.into_iter().flat_map(|node| self.introduce(node, prefix)).collect();
        Scene { state, changes: self.events.subscribe(), position: self.books.told }
    }

    /// The events that tell a new reader the state of `node`.
    fn introduce(&self, node: NodeState, prefix: &str) -> Vec<Event> {
        let NodeState { member, entries, .. } = node;
        let mut kinds = vec![EventKind::Joined, standing(&member)];
        let wanted = entries.into_iter().filter(|(key, _)| key.as_str().starts_with(prefix));
        kinds.extend(wanted.map(|(key, Shown { value, version, .. })| EventKind::Set {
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

fn standing(member: &Member) -> EventKind {
    match member.standing {
        MemberState::Live => EventKind::Live,
        // The cause is not kept. By now the node is silent in any case.
        MemberState::Unreachable => EventKind::Unreachable { phi: member.phi, cause: Cause::Silence },
        MemberState::Departed => EventKind::Departed,
    }
}

fn is_wanted(event: &Event, prefix: &str) -> bool {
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
