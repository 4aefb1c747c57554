//! The one service [`Directory`] of a node, which all its readers share.
//!
//! The driver records which services and nodes have changed, and reads only those again when a reader asks for
//! the directory. That is cheap, because a registration is not parsed until a reader looks at its service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use tidings_core::{Event, EventKind, Gossiper, Member, Moment, NodeName, NodeState};
use tidings_services::{Directory, Label, Registration};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The maximum age of the directory. Events usually invalidate it sooner, but no event reports that a live node
/// has stopped responding.
const MAX_DIRECTORY_AGE: Duration = Duration::from_millis(500);
/// How long a node that has woken from sleep expects its doubts about its peers to end at any moment.
pub(crate) const WAKE_SETTLING_TIME: Duration = Duration::from_secs(1);
/// How often waiting readers look again during that time, because no event reports the end of a doubt.
pub(crate) const WAKE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of changes that are recorded one by one. Beyond that, the next refresh reads all services.
const MAX_PENDING_CHANGES: usize = 4_096;

/// The service that a subscriber waits on, or `None` for all services.
pub(crate) type Scope = Option<Label>;

/// A node's directory, and the subscribers that wait for it to change. Only the driver updates the directory.
#[derive(Debug, Default)]
pub(crate) struct SharedDirectory {
    state: Mutex<State>,
    /// Wakes the task that refreshes the directory while there are subscribers.
    pub(crate) invalidated: Notify,
    is_cut_off: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    directory: Arc<Directory>,
    refreshed_at: Option<Instant>,
    /// The same time by the wall clock, which also runs while the machine is suspended.
    refreshed_at_wall_time: Option<SystemTime>,
    /// Whether the node had just woken at that time, and still doubted a peer.
    is_settling: bool,
    changes: PendingChanges,
    subscribers: BTreeMap<Scope, Subscribers>,
    has_refresh_task: bool,
}

#[derive(Debug, Default)]
struct Subscribers {
    sender: watch::Sender<()>,
    count: usize,
}

/// What has changed since the last refresh.
#[derive(Debug, Clone, Default)]
struct PendingChanges {
    /// The services that have changed, each with the nodes that changed one of its keys.
    services: BTreeMap<Label, BTreeSet<NodeName>>,
    /// The nodes that had a membership event.
    nodes: BTreeSet<NodeName>,
    count: usize,
}

impl PendingChanges {
    /// Records `event`, and returns whether it may affect service instances.
    fn record(&mut self, event: &Event) -> bool {
        let service = match &event.kind {
            EventKind::Set { key, .. } | EventKind::Deleted { key, .. } => {
                let Some(service) = service_of_key(key.as_str()) else { return false };
                Some(service)
            }
            EventKind::StreamFailed { .. } => return false,
            EventKind::Joined
            | EventKind::Live
            | EventKind::Unreachable { .. }
            | EventKind::Departed
            | EventKind::Forgotten { .. }
            | EventKind::Restarted => None,
        };
        if !self.has_overflowed() && !self.nodes.contains(&event.node) {
            let nodes = service.map_or(&mut self.nodes, |service| self.services.entry(service).or_default());
            self.count += usize::from(nodes.insert(event.node.clone()));
        }
        true
    }

    fn has_overflowed(&self) -> bool {
        self.count > MAX_PENDING_CHANGES
    }

    /// Returns all `members`, each with only those service keys that may have changed.
    fn read_keys(&self, core: &Gossiper, members: Vec<Member>, now: Moment) -> Vec<NodeState> {
        let mut entries_by_node = BTreeMap::<&NodeName, BTreeMap<_, _>>::new();
        for node in &self.nodes {
            let state = core.lookup_state(node, Registration::PREFIX, now);
            entries_by_node.extend(state.map(|state| (node, state.entries)));
        }
        for (service, owners) in &self.services {
            let prefix = format!("{}{service}/", Registration::PREFIX);
            for owner in owners.difference(&self.nodes) {
                if let Some(state) = core.lookup_state(owner, &prefix, now) {
                    entries_by_node.entry(owner).or_default().extend(state.entries);
                }
            }
        }
        let with_entries = |member: Member| {
            let entries = entries_by_node.remove(&member.name).unwrap_or_default();
            NodeState { member, entries, suspected: None }
        };
        members.into_iter().map(with_entries).collect()
    }
}

impl SharedDirectory {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.store(is_cut_off, Ordering::Relaxed);
    }

    pub(crate) fn was_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    /// Invalidates the part of the directory that `event` may affect.
    pub(crate) fn record(&self, event: &Event) {
        let mut state = self.lock();
        let should_wake = state.changes.record(event) && state.has_refresh_task;
        drop(state);
        if should_wake {
            self.invalidated.notify_one();
        }
    }

    /// Returns the directory, unless it needs a [refresh](Self::refresh).
    pub(crate) fn current(&self) -> Option<Arc<Directory>> {
        let state = self.lock();
        // No event reports that the node has joined, so the directory is refreshed every time until then.
        let is_current = state.changes.count == 0
            && state.directory.has_joined()
            && !state.is_settling
            && state.refreshed_at?.elapsed() < MAX_DIRECTORY_AGE
            && state.refreshed_at_wall_time?.elapsed().is_ok_and(|age| age < MAX_DIRECTORY_AGE);
        is_current.then(|| Arc::clone(&state.directory))
    }

    /// Returns the time until the directory is too old, even if no event arrives.
    pub(crate) fn remaining_lifetime(&self) -> Duration {
        let state = self.lock();
        let max_age = if state.is_settling { WAKE_POLL_INTERVAL } else { MAX_DIRECTORY_AGE };
        state.refreshed_at.map_or(Duration::ZERO, |at| max_age.saturating_sub(at.elapsed()))
    }

    /// Brings the directory up to date with `core`, and wakes the subscribers of the changed services.
    ///
    /// `build_partial` turns the members and their changed keys into a directory. It is also told whether the
    /// node had joined at the last refresh.
    pub(crate) fn refresh(
        &self,
        core: &Gossiper,
        now: Moment,
        build_partial: impl FnOnce(&[NodeState], bool) -> Directory,
    ) -> Arc<Directory> {
        // The lock is released during the update. Readers still find the changes, and so ask the driver.
        let state = self.lock();
        let previous = Arc::clone(&state.directory);
        let mut changes = state.changes.clone();
        let reads_everything = state.refreshed_at.is_none() || changes.has_overflowed();
        drop(state);

        let members = core.members(now);
        if reads_everything {
            changes.nodes.extend(members.iter().map(|member| member.name.clone()));
        }
        let partial = build_partial(&changes.read_keys(core, members, now), previous.has_joined());
        let mut directory = Arc::clone(&previous);
        let affected = directory.update(changes.services, &changes.nodes, partial);

        let mut state = self.lock();
        state.directory = Arc::clone(&directory);
        state.refreshed_at = Some(Instant::now());
        state.refreshed_at_wall_time = Some(SystemTime::now());
        state.is_settling = core.doubts_peer_after_waking(WAKE_SETTLING_TIME, now);
        state.changes = PendingChanges::default();
        let senders = state.senders_to_wake(&previous, affected);
        drop(state);
        for sender in senders {
            sender.send_replace(());
        }
        directory
    }

    /// Adds a subscriber. Also returns whether the caller must start the task that refreshes the directory.
    pub(crate) fn subscribe(&self, scope: Scope) -> (watch::Receiver<()>, bool) {
        let mut state = self.lock();
        let needs_task = !std::mem::replace(&mut state.has_refresh_task, true);
        let subscribers = state.subscribers.entry(scope).or_default();
        subscribers.count += 1;
        (subscribers.sender.subscribe(), needs_task)
    }

    pub(crate) fn unsubscribe(&self, scope: &Scope) {
        let mut state = self.lock();
        let Some(subscribers) = state.subscribers.get_mut(scope) else { return };
        subscribers.count -= 1;
        if subscribers.count == 0 {
            state.subscribers.remove(scope);
        }
    }

    /// Returns whether there are subscribers. If not, the task that refreshes the directory must end.
    pub(crate) fn keep_refreshing(&self) -> bool {
        let mut state = self.lock();
        state.has_refresh_task = !state.subscribers.is_empty();
        state.has_refresh_task
    }
}

impl State {
    fn senders_to_wake(&self, previous: &Directory, affected: BTreeSet<Label>) -> Vec<watch::Sender<()>> {
        let lookup_state = |directory: &Directory| (directory.has_joined(), directory.membership().state());
        if lookup_state(previous) != lookup_state(&self.directory) {
            return self.subscribers.values().map(|subscribers| subscribers.sender.clone()).collect();
        }
        let all_services = (!affected.is_empty()).then_some(None);
        let scopes = affected.into_iter().map(Some).chain(all_services);
        scopes.filter_map(|scope| Some(self.subscribers.get(&scope)?.sender.clone())).collect()
    }
}

/// Returns the service that a registration, a load report or a pending marker belongs to.
fn service_of_key(key: &str) -> Option<Label> {
    let (service, _) = key.strip_prefix(Registration::PREFIX)?.split_once('/')?;
    Label::new(service).ok()
}
