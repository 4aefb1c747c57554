//! Keeps what changed lately: nodes with what spoke for it, the health of instances, and how many writes there were. All that
//! tells of a change asks here: the log, the counters, `tidings why` and the page. It is told by the events of the node, and looks
//! only for suspected nodes itself.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings::{Event, EventKind, Instance, Key, Node, NodeName, Registration, Value, WallClock};
use tidings_api::time::{now, time_of};
use tidings_api::timeline::{ChangeBody, TimelineBody};
use tokio::sync::{mpsc, watch};

use crate::timeline::changes::{Change, Changes, Detail, Subject};
use crate::timeline::chronicle::{Tally, Told};
use crate::timeline::counts::{Counts, Health};
use crate::timeline::history::History;

mod changes;
pub(crate) mod chronicle;
mod counts;
mod evidence;
mod history;
mod suspicion;

pub(crate) use changes::State;

/// The longest time that is kept.
pub(crate) const KEPT: Duration = Duration::from_secs(24 * 3_600);
/// For how long after a node is met its instances count as registered before, if the node is older than this agent.
const MEETING: u64 = 5_000;

/// What an agent keeps of what changed lately.
#[derive(Debug)]
pub(crate) struct Timeline {
    inner: Mutex<Inner>,
    /// Tells that a node has changed, so that this is saved.
    changed: watch::Sender<()>,
    /// Ends once the last change is saved.
    saved: watch::Receiver<()>,
}

#[derive(Debug)]
struct Inner {
    me: NodeName,
    began: WallClock,
    nodes: Changes,
    instances: Changes,
    counts: Counts,
    /// Whether the state that there was at the start is taken in. All of it was so before.
    is_beginning: bool,
    /// When the node had all that another one had. What it learned until then was so before.
    settled: Option<WallClock>,
    /// Nodes that this agent met just now, and that were there before.
    met: HashMap<NodeName, Met>,
    /// How often nodes changed, by kind.
    tally: Tally,
    /// The log.
    told: mpsc::UnboundedSender<Told>,
}

/// A node that this agent met just now.
#[derive(Debug)]
struct Met {
    at: WallClock,
    /// Whether it was known before, from an earlier run of the agent. Then it is known what has changed since.
    is_known: bool,
}

impl Timeline {
    /// A timeline that begins now, with this state of all nodes, and with the changes of nodes that an earlier run has saved in
    /// `data_dir`.
    pub(crate) async fn begin(node: &Node, state: &[Event], data_dir: Option<&Path>) -> Arc<Self> {
        let file = data_dir.map(|dir| dir.join("history"));
        let mut nodes = Changes::default();
        file.as_deref().map(history::load).unwrap_or_default().iter().for_each(|(name, changes)| {
            let name = NodeName::new(name).ok();
            name.iter().for_each(|name| changes.iter().for_each(|change| nodes.restore(name, change)));
        });
        // A node always knows itself.
        let me = Subject { node: node.name().clone(), key: None };
        nodes.know(me, State::Live, Some(WallClock(tidings_api::time::wall())));
        let inner = Inner {
            me: node.name().clone(),
            began: WallClock(tidings_api::time::wall()),
            nodes,
            instances: Changes::default(),
            counts: Counts::new(),
            is_beginning: true,
            settled: None,
            met: HashMap::new(),
            tally: Tally::default(),
            told: chronicle::keep(),
        };
        let (changed, unsaved) = watch::channel(());
        let (done, saved) = watch::channel(());
        let timeline = Arc::new(Self { inner: Mutex::new(inner), changed, saved });
        timeline.catch_up(node, state).await;
        timeline.lock().is_beginning = false;
        tokio::spawn(Arc::clone(&timeline).look_for_suspected(node.clone()));
        if let Some(file) = file {
            tokio::spawn(history::keep(file, node.clone(), Arc::clone(&timeline), unsaved, done));
        }
        timeline
    }

    /// The node has all that another one had. What it learns from now on is new.
    pub(crate) fn settle(&self) {
        self.lock().settled.get_or_insert(WallClock(tidings_api::time::wall()));
    }

    /// Takes an event of the `node`. If another node has changed, this asks what speaks for that.
    pub(crate) async fn take(&self, node: &Node, event: &Event) {
        if matches!(event.kind, EventKind::Set { .. } | EventKind::Deleted { .. }) {
            self.lock().counts.add_write();
        }
        self.apply(node, event).await;
    }

    async fn apply(&self, node: &Node, event: &Event) {
        let Some(change) = self.lock().take(event) else { return };
        let evidence = evidence::gather(node, &event.node, &event.kind, change.was).await;
        self.lock().change_node(Change { evidence, ..change });
        self.changed.send_replace(());
    }

    /// Takes the whole state: at the start, or after events were missed.
    pub(crate) async fn catch_up(&self, node: &Node, state: &[Event]) {
        self.lock().drop_missing(state);
        for event in state {
            self.apply(node, event).await;
        }
    }

    /// How often nodes changed, by kind.
    pub(crate) fn tally(&self) -> Tally {
        self.lock().tally.clone()
    }

    /// Since when `instance` has its present health. `None` if that was so before this agent saw it.
    pub(crate) fn since(&self, instance: &Instance) -> Option<String> {
        let key = Some(Registration::key(&instance.service, &instance.id));
        self.lock().instances.since(&Subject { node: instance.node.clone(), key }).map(time_of)
    }

    /// Since when `node` is in its state, as far as this agent knows.
    pub(crate) fn node_since(&self, node: &NodeName) -> Option<WallClock> {
        self.lock().nodes.since(&Subject { node: node.clone(), key: None })
    }

    /// The changes of a node in the last day, the oldest first.
    pub(crate) fn of_node(&self, name: &str) -> Vec<ChangeBody> {
        let Ok(node) = NodeName::new(name) else { return Vec::new() };
        let inner = self.lock();
        let from = oldest();
        let all = inner.nodes.of(&Subject { node, key: None });
        all.filter(|change| change.at >= from).map(Change::row).collect()
    }

    /// What a later run of the agent has to know.
    pub(crate) fn to_save(&self) -> History {
        self.lock().nodes.to_save(oldest())
    }

    /// Returns once the last change of a node is saved, after the node has stopped.
    pub(crate) async fn saved(&self) {
        let mut saved = self.saved.clone();
        while saved.changed().await.is_ok() {}
    }

    /// What happened in the last `span`.
    pub(crate) fn tell(&self, span: Duration) -> TimelineBody {
        let mut inner = self.lock();
        let at = now();
        let now = tidings_api::time::wall();
        let from = WallClock(now.saturating_sub(tidings_api::time::millis(span)));
        let mut changes: Vec<_> = inner.nodes.after(from).chain(inner.instances.after(from)).collect();
        changes.sort_by_key(|change| change.at);
        let changes = changes.into_iter().map(Change::body).collect();
        let (counts, omitted) = inner.counts.tell(span, now);
        TimelineBody { at, began: time_of(inner.began), changes, omitted, counts }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// Takes an event. Returns the change of another node that it tells of, if there is one.
    fn take(&mut self, event: &Event) -> Option<Change> {
        let (EventKind::Set { key, .. } | EventKind::Deleted { key, .. }) = &event.kind else {
            return if event.node == self.me { None } else { self.take_node(event) };
        };
        // Most writes are about no instance.
        if key.as_str().starts_with(Registration::PREFIX) {
            let registered =
                if let EventKind::Set { value, .. } = &event.kind { health_of(key, value) } else { None };
            // The key may have been a registration before.
            let (state, detail) =
                registered.map_or((State::Deregistered, None), |(state, detail)| (state, Some(detail)));
            self.take_instance(event, key, state, detail);
        }
        None
    }

    /// Decides what an event says of a node: something new, or what was so before this agent met it.
    fn take_node(&mut self, event: &Event) -> Option<Change> {
        let Event { at, node, kind, generation } = event;
        let state = state_of(kind)?;
        let subject = Subject { node: node.clone(), key: None };
        let before = self.nodes.state(&subject);
        let is_saved = self.nodes.is_saved(&subject);
        let is_known = before.is_some_and(|before| !before.is_end());
        let was_live = before.is_some_and(State::is_live);
        // It may also have restarted while this agent was away.
        let has_restarted = state == State::Live
            && (is_saved || !was_live)
            && self.nodes.generation(&subject).is_some_and(|old| old != *generation);
        let state = if has_restarted { State::Restarted } else { state };
        let change = |state| {
            Some(Change { was: before, generation: *generation, ..Change::new(*at, subject.clone(), state) })
        };
        if state == State::Joined {
            let was_there = self.is_older(event);
            if was_there {
                self.met.retain(|_, met| at.0.saturating_sub(met.at.0) < MEETING);
                self.met.insert(node.clone(), Met { at: *at, is_known });
            }
            if is_known {
                return None; // The next event says how it is now.
            }
            // A node can have joined a moment before it has met all others.
            let is_meeting = self.settled.is_none_or(|settled| at.0.saturating_sub(settled.0) < MEETING);
            if !was_there || !is_meeting {
                return change(state);
            }
        } else if *kind == EventKind::Restarted && is_known && !was_live {
            return None; // If it is live again, the next event says so.
        } else if state.is_new_after(before) && !self.was_met_so(event, state) {
            return change(state);
        }
        if state == State::Live && (is_saved || before == Some(State::Joined)) {
            self.tell(Told { node: node.clone(), state, away: None, evidence: None });
        }
        self.nodes.know(subject, state, Some(*at));
        self.note_health();
        None
    }

    /// Whether a node was as `event` says when this agent met it.
    fn was_met_so(&self, event: &Event, state: State) -> bool {
        let is_now = |met: &&Met| !met.is_known && event.at.0.saturating_sub(met.at.0) < MEETING;
        self.met.get(&event.node).filter(is_now).is_some_and(|met| {
            // Some of what a node left behind comes later.
            state == State::Departed
                || event.at == met.at
                || self.settled.is_none_or(|settled| event.at <= settled)
        })
    }

    /// Keeps a change of a node, and has it logged.
    fn change_node(&mut self, change: Change) {
        let Change { at, subject, state, was, evidence, .. } = &change;
        let node = subject.node.clone();
        let is_back = *was == Some(State::Unreachable) && state.is_live();
        let gone_since = self.nodes.since(subject).filter(|_| is_back);
        let away = gone_since.map(|since| Duration::from_millis(at.0.saturating_sub(since.0)));
        // The log does not tell of suspected nodes, nor of the end of that.
        if *was != Some(State::Suspected) || !state.is_live() {
            self.tell(Told { node: node.clone(), state: *state, away, evidence: evidence.clone() });
        }
        if *state == State::Forgotten {
            self.instances.forget_all_of(&node);
        }
        for at in self.nodes.push(change) {
            self.counts.omit(at);
        }
        self.note_health();
    }

    fn tell(&mut self, told: Told) {
        self.tally.count(&told);
        // It ends with the runtime.
        let _ = self.told.send(told);
    }

    fn take_instance(&mut self, event: &Event, key: &Key, state: State, detail: Option<Box<Detail>>) {
        let subject = Subject { node: event.node.clone(), key: Some(key.clone()) };
        let is_known = self.instances.state(&subject).is_some_and(|known| known != State::Deregistered);
        if !is_known && state == State::Deregistered {
            return;
        }
        if !is_known && self.was_before(event) {
            return self.instances.know(subject, state, None);
        }
        self.change_instance(Change { detail, ..Change::new(event.at, subject, state) });
    }

    fn change_instance(&mut self, change: Change) {
        for at in self.instances.push(change) {
            self.counts.omit(at);
        }
    }

    /// Whether the node of `event` started before this agent.
    fn is_older(&self, event: &Event) -> bool {
        self.is_beginning || event.node != self.me && event.generation.0 < self.began.0
    }

    /// Whether this agent learned of `event` while it joined its cluster, or when it met the node later, so that it was most
    /// likely so before.
    fn was_before(&self, event: &Event) -> bool {
        let is_met_now = |met: &Met| event.at.0.saturating_sub(met.at.0) < MEETING;
        self.is_older(event)
            && (self.settled.is_none_or(|settled| event.at <= settled)
                || self.met.get(&event.node).is_some_and(is_met_now))
    }

    fn note_health(&mut self) {
        let [live, suspected, unreachable] = self.nodes.nodes();
        self.counts.note(Health { live, suspected, unreachable });
    }

    /// Forgets the nodes and deregisters the instances that `state` no longer has.
    fn drop_missing(&mut self, state: &[Event]) {
        let at = WallClock(tidings_api::time::wall());
        let key_of = |event: &Event| {
            if let EventKind::Set { key, .. } = &event.kind { Some(key.clone()) } else { None }
        };
        let there: HashSet<_> =
            state.iter().map(|event| Subject { node: event.node.clone(), key: key_of(event) }).collect();
        for subject in self.instances.present().filter(|subject| !there.contains(subject)) {
            self.change_instance(Change::new(at, subject, State::Deregistered));
        }
        for subject in self.nodes.present().filter(|subject| !there.contains(subject)) {
            self.change_node(Change::new(at, subject, State::Forgotten));
        }
    }
}

/// The time from which on changes are kept.
fn oldest() -> WallClock {
    WallClock(tidings_api::time::wall().saturating_sub(tidings_api::time::millis(KEPT)))
}

/// The health of the instance whose registration is `value`, and what else a change shows of it. `None` if it is no
/// registration.
fn health_of(key: &Key, value: &Value) -> Option<(State, Box<Detail>)> {
    Registration::labels(key.as_str())?;
    let Registration { health, reason, zone, tags, checked, .. } = Registration::read(value)?;
    Some((State::from(health), Box::new(Detail { reason, zone, tags, checked })))
}

/// What an event about a node says that it is now.
fn state_of(kind: &EventKind) -> Option<State> {
    Some(match kind {
        EventKind::Joined => State::Joined,
        EventKind::Live => State::Live,
        EventKind::Unreachable { .. } => State::Unreachable,
        EventKind::Departed => State::Departed,
        EventKind::Forgotten { .. } => State::Forgotten,
        EventKind::Restarted => State::Restarted,
        EventKind::StreamFailed { .. } | EventKind::Set { .. } | EventKind::Deleted { .. } => return None,
    })
}
