//! The instances of all nodes as Consul shows them, and the requests that wait for them to change. These cost nothing while
//! nothing changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;
use tidings::{Event, EventKind, Label, MemberState, Node, Notice, Registration, Watch};
use tidings_api::time::wall;
use tidings_consul::{Directory, Host, Question, Subject};
use tokio::sync::{OnceCell, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};

use crate::consul::Consul;

pub(super) struct View {
    node: Node,
    shared: Mutex<Shared>,
    /// Tells that something was heard, whether it changed anything or not.
    heard: watch::Sender<()>,
    /// Is there once all is known that the cluster has.
    complete: OnceCell<()>,
    /// How often [`follow`] was asked to read all again, and which of these requests it has met. Nobody else reads beside it: an
    /// older state could take the place of a newer one.
    asked: watch::Sender<u64>,
    met: watch::Sender<u64>,
}

struct Shared {
    directory: Directory,
    /// Those who wait, by what they wait for.
    waiting: BTreeMap<Subject, watch::Sender<()>>,
}

/// One who waits. What it waits for is forgotten with the last one, also if its client has gone.
struct Turn<'a> {
    view: &'a View,
    subject: &'a Subject,
    changes: Option<watch::Receiver<()>>,
}

impl Turn<'_> {
    async fn next(&mut self) -> Result<(), watch::error::RecvError> {
        match &mut self.changes {
            Some(changes) => changes.changed().await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.changes = None;
        let mut shared = self.view.lock();
        if shared.waiting.get(self.subject).is_some_and(|waiting| waiting.receiver_count() == 0) {
            shared.waiting.remove(self.subject);
        }
    }
}

/// How often to look which live nodes do not answer. No event tells that.
const LOOK: Duration = Duration::from_millis(500);
/// How long a client waits whose index this agent never gave. Another agent may have given it, and the change be here already.
const STRANGE: Duration = Duration::from_secs(1);
/// How long a change of this agent may take until it shows here. It takes moments.
const SHOWN: Duration = Duration::from_secs(1);

impl View {
    pub(super) fn new(node: Node, datacenter: &str) -> Self {
        let directory = Directory::new(node.name().as_str(), datacenter, wall());
        let shared = Mutex::new(Shared { directory, waiting: BTreeMap::new() });
        let asked = watch::Sender::new(0);
        let met = watch::Sender::new(0);
        Self { node, shared, heard: watch::Sender::new(()), complete: OnceCell::new(), asked, met }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the directory, and wakes those who wait for what has changed.
    fn change(&self, change: impl FnOnce(&mut Directory, u64)) {
        let mut shared = self.lock();
        let before = shared.directory.index(&Subject::All);
        change(&mut shared.directory, wall());
        if shared.directory.index(&Subject::All) != before {
            let services = shared.directory.take_changes().into_iter().map(Subject::Service);
            for subject in services.chain([Subject::All]) {
                if let Some(waiting) = shared.waiting.get(&subject) {
                    waiting.send_replace(());
                }
            }
        }
        drop(shared);
        self.heard.send_replace(());
    }

    /// The answer to a question, and the index of the last change of what it is about.
    pub(super) fn answer(&self, question: &Question) -> (u64, Option<Value>) {
        let shared = self.lock();
        let index = question.subject.as_ref().map_or(0, |subject| shared.directory.index(subject));
        (index, shared.directory.answer(question))
    }

    /// Waits until `subject` has a later index than `index`, and no longer than `wait`.
    pub(super) async fn wait(&self, subject: &Subject, index: u64, wait: Duration) {
        let mut until = Instant::now() + wait;
        let mut changes = {
            let mut shared = self.lock();
            let now = shared.directory.index(subject);
            if now > index {
                return;
            }
            if now < index {
                until = until.min(Instant::now() + STRANGE);
            }
            let changes = shared.waiting.entry(subject.clone()).or_default().subscribe();
            Turn { view: self, subject, changes: Some(changes) }
        };
        while let Ok(Ok(())) = timeout_at(until, changes.next()).await {
            if self.lock().directory.index(subject) > index {
                break;
            }
        }
    }

    /// Returns once a change that this agent has made to an instance of its own shows here.
    pub(super) async fn catch_up(&self, (service, id): &(Label, Label)) {
        let me = self.node.name().as_str();
        let key = Registration::key(service, id);
        let mut heard = self.heard.subscribe();
        let Ok(found) = self.node.get(me, key.as_str()).await else { return };
        let written = found.map(|found| found.version.0);
        let shown = async {
            loop {
                let version = self.lock().directory.version(me, key.as_str());
                if version >= written && version.is_some() == written.is_some()
                    || heard.changed().await.is_err()
                {
                    return;
                }
            }
        };
        // A change that follows at once may take its place.
        let _ = timeout(SHOWN, shown).await;
    }

    /// The names under which Tidings has the instance of this node that Consul's clients know by `id`.
    pub(super) fn labels_of(&self, id: &str) -> Option<(Label, Label)> {
        Registration::labels(self.lock().directory.own_key(id)?)
    }

    /// Reads all that the node knows, and returns what will change.
    async fn read(&self) -> Result<Watch, tidings::Error> {
        let mut all = self.node.watch(Registration::PREFIX).await?;
        self.take_state(all.take_state());
        self.look().await?;
        Ok(all)
    }

    /// Has all read that the cluster has, once the node has joined it. What it knew before was not all. Returns whether that is
    /// done: not if the node has stopped.
    pub(super) async fn complete(&self) -> bool {
        let read = || async {
            let mut number = 0;
            self.asked.send_modify(|asked| {
                *asked += 1;
                number = *asked;
            });
            let mut met = self.met.subscribe();
            tokio::select! {
                met = met.wait_for(|met| *met >= number) => met.map(drop).map_err(drop),
                () = self.node.stopped() => Err(()),
            }
        };
        self.complete.get_or_try_init(read).await.is_ok()
    }

    fn take_state(&self, events: Vec<Event>) {
        self.change(|directory, now| {
            let mut there = BTreeSet::new();
            for event in events {
                if let EventKind::Set { key, .. } = &event.kind {
                    there.insert((event.node.to_string(), key.to_string()));
                }
                hear(directory, &event, now);
            }
            directory.keep_only(&there, now);
        });
    }

    /// Looks which nodes there are, and which of them answer.
    async fn look(&self) -> Result<(), tidings::Error> {
        let members = self.node.members().await?;
        let silence = self.node.silent().await?;
        let there = members.into_iter().filter(|member| member.standing != MemberState::Departed);
        let host = |member: tidings::Member| {
            let is_silent = !member.is_self && silence.excludes(&member.name);
            let is_up = member.standing == MemberState::Live && !is_silent && !silence.is_stale(&member.name);
            (member.name.to_string(), Host { address: member.address.ip(), is_up })
        };
        let hosts = there.map(host).collect();
        self.change(|directory, now| directory.set_hosts(hosts, now));
        Ok(())
    }
}

fn hear(directory: &mut Directory, event: &Event, now: u64) {
    let node = event.node.as_str();
    match &event.kind {
        EventKind::Set { key, value, version } => {
            directory.hear(node, key.as_str(), version.0, Some(value.as_bytes()), now);
        }
        EventKind::Deleted { key, version } => directory.hear(node, key.as_str(), version.0, None, now),
        EventKind::Forgotten { .. } => directory.forget(node, now),
        EventKind::Joined
        | EventKind::Live
        | EventKind::Unreachable { .. }
        | EventKind::Departed
        | EventKind::Restarted
        | EventKind::StreamFailed { .. } => {}
    }
}

/// Reads all that the node knows, and tells `ready` that it is there. Then keeps the view current until the node stops.
pub(super) async fn follow(consul: Arc<Consul>, ready: oneshot::Sender<()>) {
    let view = &consul.view;
    let mut ready = Some(ready);
    let mut asked = consul.view.asked.subscribe();
    let mut looks = interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let number = *asked.borrow_and_update();
        let Ok(mut events) = view.read().await else { return };
        view.met.send_replace(number);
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
                        view.change(|directory, now| hear(directory, &event, now));
                        !matches!(event.kind, EventKind::Set { .. } | EventKind::Deleted { .. } | EventKind::StreamFailed { .. })
                    }
                },
                _ = looks.tick() => true,
                Ok(()) = asked.changed() => break,
            };
            if is_about_node && view.look().await.is_err() {
                return;
            }
        }
    }
}
