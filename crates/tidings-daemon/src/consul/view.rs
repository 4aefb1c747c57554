//! The instances of all nodes as Consul shows them, and the requests that wait for them to change. These cost nothing while
//! nothing changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;
use tidings::{Event, EventKind, Label, MemberState, Node, Notice, Registration, Watch};
use tidings_api::time::unix_time_ms;
use tidings_consul::{Directory, Host, ReadRequest, WatchScope};
use tokio::sync::{OnceCell, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};

use crate::consul::ConsulApi;

pub(super) struct CatalogView {
    node: Node,
    state: Mutex<CatalogViewState>,
    /// Tells that something was heard, whether it changed anything or not.
    update_sender: watch::Sender<()>,
    /// Is there once all is known that the cluster has.
    synced_after_join: OnceCell<()>,
    /// How often [`run_sync_loop`] was asked to read all again, and which of these requests it has met. Nobody else reads beside it: an
    /// older state could take the place of a newer one.
    resync_requested_seq: watch::Sender<u64>,
    resync_completed_seq: watch::Sender<u64>,
}

struct CatalogViewState {
    directory: Directory,
    /// Those who wait, by what they wait for.
    waiters: BTreeMap<WatchScope, watch::Sender<()>>,
}

/// One who waits. What it waits for is forgotten with the last one, also if its client has gone.
struct BlockingQueryWaiter<'a> {
    view: &'a CatalogView,
    subject: &'a WatchScope,
    changes: Option<watch::Receiver<()>>,
}

impl BlockingQueryWaiter<'_> {
    async fn wait_for_change(&mut self) -> Result<(), watch::error::RecvError> {
        match &mut self.changes {
            Some(changes) => changes.changed().await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for BlockingQueryWaiter<'_> {
    fn drop(&mut self) {
        self.changes = None;
        let mut shared = self.view.lock();
        if shared.waiters.get(self.subject).is_some_and(|waiting| waiting.receiver_count() == 0) {
            shared.waiters.remove(self.subject);
        }
    }
}

/// How often to look which live nodes do not answer. No event tells that.
const HOST_REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// How long a client waits whose index this agent never gave. Another agent may have given it, and the change be here already.
const UNKNOWN_INDEX_MAX_WAIT: Duration = Duration::from_secs(1);
/// How long a change of this agent may take until it shows here. It takes moments.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

impl CatalogView {
    pub(super) fn new(node: Node, datacenter: &str) -> Self {
        let directory = Directory::new(node.name().as_str(), datacenter, unix_time_ms());
        let shared = Mutex::new(CatalogViewState { directory, waiters: BTreeMap::new() });
        let asked = watch::Sender::new(0);
        let met = watch::Sender::new(0);
        Self {
            node,
            state: shared,
            update_sender: watch::Sender::new(()),
            synced_after_join: OnceCell::new(),
            resync_requested_seq: asked,
            resync_completed_seq: met,
        }
    }

    fn lock(&self) -> MutexGuard<'_, CatalogViewState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the directory, and wakes those who wait for what has changed.
    fn update_directory(&self, change: impl FnOnce(&mut Directory, u64)) {
        let mut shared = self.lock();
        let before = shared.directory.index(&WatchScope::All);
        change(&mut shared.directory, unix_time_ms());
        if shared.directory.index(&WatchScope::All) != before {
            let services = shared.directory.take_changes().into_iter().map(WatchScope::Service);
            for subject in services.chain([WatchScope::All]) {
                if let Some(waiting) = shared.waiters.get(&subject) {
                    waiting.send_replace(());
                }
            }
        }
        drop(shared);
        self.update_sender.send_replace(());
    }

    /// The answer to a question, and the index of the last change of what it is about.
    pub(super) fn evaluate_query(&self, question: &ReadRequest) -> (u64, Option<Value>) {
        let shared = self.lock();
        let index = question.subject.as_ref().map_or(0, |subject| shared.directory.index(subject));
        (index, shared.directory.answer(question))
    }

    /// Waits until `subject` has a later index than `index`, and no longer than `wait`.
    pub(super) async fn wait_for_newer_index(&self, subject: &WatchScope, index: u64, wait: Duration) {
        let mut until = Instant::now() + wait;
        let mut changes = {
            let mut shared = self.lock();
            let now = shared.directory.index(subject);
            if now > index {
                return;
            }
            if now < index {
                until = until.min(Instant::now() + UNKNOWN_INDEX_MAX_WAIT);
            }
            let changes = shared.waiters.entry(subject.clone()).or_default().subscribe();
            BlockingQueryWaiter { view: self, subject, changes: Some(changes) }
        };
        while let Ok(Ok(())) = timeout_at(until, changes.wait_for_change()).await {
            if self.lock().directory.index(subject) > index {
                break;
            }
        }
    }

    /// Returns once a change that this agent has made to an instance of its own shows here.
    pub(super) async fn catch_up(&self, (service, id): &(Label, Label)) {
        let me = self.node.name().as_str();
        let key = Registration::key(service, id);
        let mut heard = self.update_sender.subscribe();
        let Ok(found) = self.node.get(me, key.as_str()).await else { return };
        let written = found.map(|found| found.version.0);
        let shown = async {
            loop {
                let version = self.lock().directory.key_version(me, key.as_str());
                if version >= written && version.is_some() == written.is_some()
                    || heard.changed().await.is_err()
                {
                    return;
                }
            }
        };
        // A change that follows at once may take its place.
        let _ = timeout(CATCH_UP_TIMEOUT, shown).await;
    }

    /// The names under which Tidings has the instance of this node that Consul's clients know by `id`.
    pub(super) fn instance_key_for_id(&self, id: &str) -> Option<(Label, Label)> {
        Registration::parse_key(self.lock().directory.local_instance_key(id)?)
    }

    /// Reads all that the node knows, and returns what will change.
    async fn resync(&self) -> Result<Watch, tidings::Error> {
        let mut all = self.node.watch(Registration::PREFIX).await?;
        self.replace_state(all.take_state());
        self.refresh_hosts().await?;
        Ok(all)
    }

    /// Has all read that the cluster has, once the node has joined it. What it knew before was not all. Returns whether that is
    /// done: not if the node has stopped.
    pub(super) async fn sync_after_join(&self) -> bool {
        let read = || async {
            let mut number = 0;
            self.resync_requested_seq.send_modify(|asked| {
                *asked += 1;
                number = *asked;
            });
            let mut met = self.resync_completed_seq.subscribe();
            tokio::select! {
                met = met.wait_for(|met| *met >= number) => met.map(drop).map_err(drop),
                () = self.node.stopped() => Err(()),
            }
        };
        self.synced_after_join.get_or_try_init(read).await.is_ok()
    }

    fn replace_state(&self, events: Vec<Event>) {
        self.update_directory(|directory, now| {
            let mut there = BTreeSet::new();
            for event in events {
                if let EventKind::Set { key, .. } = &event.kind {
                    there.insert((event.node.to_string(), key.to_string()));
                }
                apply_event(directory, &event, now);
            }
            directory.retain_keys(&there, now);
        });
    }

    /// Looks which nodes there are, and which of them answer.
    async fn refresh_hosts(&self) -> Result<(), tidings::Error> {
        let members = self.node.members().await?;
        let silence = self.node.unresponsive_nodes().await?;
        let there = members.into_iter().filter(|member| member.standing != MemberState::Departed);
        let host = |member: tidings::Member| {
            let is_silent = !member.is_self && silence.excludes(&member.name);
            let is_up = member.standing == MemberState::Live && !is_silent && !silence.is_stale(&member.name);
            (member.name.to_string(), Host { address: member.address.ip(), is_up })
        };
        let hosts = there.map(host).collect();
        self.update_directory(|directory, now| directory.set_hosts(hosts, now));
        Ok(())
    }
}

fn apply_event(directory: &mut Directory, event: &Event, now: u64) {
    let node = event.node.as_str();
    match &event.kind {
        EventKind::Set { key, value, version } => {
            directory.apply_key_update(node, key.as_str(), version.0, Some(value.as_bytes()), now);
        }
        EventKind::Deleted { key, version } => {
            directory.apply_key_update(node, key.as_str(), version.0, None, now);
        }
        EventKind::Forgotten { .. } => directory.forget_node(node, now),
        EventKind::Joined
        | EventKind::Live
        | EventKind::Unreachable { .. }
        | EventKind::Departed
        | EventKind::Restarted
        | EventKind::StreamFailed { .. } => {}
    }
}

/// Reads all that the node knows, and tells `ready` that it is there. Then keeps the view current until the node stops.
pub(super) async fn run_sync_loop(consul: Arc<ConsulApi>, ready: oneshot::Sender<()>) {
    let view = &consul.view;
    let mut ready = Some(ready);
    let mut asked = consul.view.resync_requested_seq.subscribe();
    let mut looks = interval(HOST_REFRESH_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let number = *asked.borrow_and_update();
        let Ok(mut events) = view.resync().await else { return };
        view.resync_completed_seq.send_replace(number);
        if let Some(ready) = ready.take() {
            let _ = ready.send(());
        }
        loop {
            let is_about_node = tokio::select! {
                notice = events.next() => match notice {
                    None => return,
                    // Some events were missed: all is read again.
                    Some(Notice::Gap { .. }) => break,
                    Some(Notice::Event(event)) => {
                        view.update_directory(|directory, now| apply_event(directory, &event, now));
                        !matches!(event.kind, EventKind::Set { .. } | EventKind::Deleted { .. } | EventKind::StreamFailed { .. })
                    }
                },
                _ = looks.tick() => true,
                Ok(()) = asked.changed() => break,
            };
            if is_about_node && view.refresh_hosts().await.is_err() {
                return;
            }
        }
    }
}
