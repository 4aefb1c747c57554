//! Keeps what changed lately: nodes with what spoke for it, the health of instances, and how many writes there were. All that
//! tells of a change asks here: the log, the counters, `tidings why` and the page. It is told by the events of the node, and looks
//! only for suspected nodes itself.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings::{Event, EventKind, Instance, Key, Node, NodeName, Registration, Value, WallClock};
use tidings_api::time::{format_timestamp, timestamp_now};
use tidings_api::timeline::{NodeChangeBody, TimelineBody};
use tokio::sync::{mpsc, watch};

use crate::timeline::changes::{ChangeHistory, ChangeSubject, InstanceDetail, TimelineChange};
use crate::timeline::counts::{ActivityCounts, NodeCounts};
use crate::timeline::logger::{ChangeCounts, NodeChangeRecord};
use crate::timeline::store::SavedHistory;

mod changes;
mod counts;
mod evidence;
pub(crate) mod logger;
mod store;
mod suspicion;

pub(crate) use changes::SubjectState;

/// The longest time that is kept.
pub(crate) const RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// For how long after a node is met its instances count as registered before, if the node is older than this agent.
const DISCOVERY_WINDOW_MS: u64 = 5_000;

/// What an agent keeps of what changed lately.
#[derive(Debug)]
pub(crate) struct Timeline {
    inner: Mutex<TimelineState>,
    /// Tells that a node has changed, so that this is saved.
    node_changed: watch::Sender<()>,
    /// Ends once the last change is saved.
    saver_done: watch::Receiver<()>,
}

#[derive(Debug)]
struct TimelineState {
    local_name: NodeName,
    started_at: WallClock,
    node_changes: ChangeHistory,
    instance_changes: ChangeHistory,
    counts: ActivityCounts,
    /// Whether the state that there was at the start is taken in. All of it was so before.
    is_loading_initial_state: bool,
    /// When the node had all that another one had. What it learned until then was so before.
    joined_at: Option<WallClock>,
    /// Nodes that this agent met just now, and that were there before.
    recently_discovered: HashMap<NodeName, DiscoveredNode>,
    /// How often nodes changed, by kind.
    change_counts: ChangeCounts,
    /// The log.
    log_sender: mpsc::UnboundedSender<NodeChangeRecord>,
}

/// A node that this agent met just now.
#[derive(Debug)]
struct DiscoveredNode {
    discovered_at: WallClock,
    /// Whether it was known before, from an earlier run of the agent. Then it is known what has changed since.
    was_known_before: bool,
}

impl Timeline {
    /// A timeline that begins now, with this state of all nodes, and with the changes of nodes that an earlier run has saved in
    /// `data_dir`.
    pub(crate) async fn start(node: &Node, state: &[Event], data_dir: Option<&Path>) -> Arc<Self> {
        let file = data_dir.map(|dir| dir.join("history"));
        let mut nodes = ChangeHistory::default();
        file.as_deref().map(store::load).unwrap_or_default().iter().for_each(|(name, changes)| {
            let name = NodeName::new(name).ok();
            name.iter()
                .for_each(|name| changes.iter().for_each(|change| nodes.restore_saved_change(name, change)));
        });
        // A node always knows itself.
        let me = ChangeSubject { node: node.name().clone(), instance_key: None };
        nodes.set_baseline_state(me, SubjectState::Live, Some(WallClock(tidings_api::time::unix_time_ms())));
        let inner = TimelineState {
            local_name: node.name().clone(),
            started_at: WallClock(tidings_api::time::unix_time_ms()),
            node_changes: nodes,
            instance_changes: ChangeHistory::default(),
            counts: ActivityCounts::new(),
            is_loading_initial_state: true,
            joined_at: None,
            recently_discovered: HashMap::new(),
            change_counts: ChangeCounts::default(),
            log_sender: logger::spawn_change_logger(),
        };
        let (changed, unsaved) = watch::channel(());
        let (done, saved) = watch::channel(());
        let timeline = Arc::new(Self { inner: Mutex::new(inner), node_changed: changed, saver_done: saved });
        timeline.apply_snapshot(node, state).await;
        timeline.lock().is_loading_initial_state = false;
        tokio::spawn(Arc::clone(&timeline).monitor_suspected_nodes(node.clone()));
        if let Some(file) = file {
            tokio::spawn(store::save_on_change(file, node.clone(), Arc::clone(&timeline), unsaved, done));
        }
        timeline
    }

    /// The node has all that another one had. What it learns from now on is new.
    pub(crate) fn mark_joined(&self) {
        self.lock().joined_at.get_or_insert(WallClock(tidings_api::time::unix_time_ms()));
    }

    /// Takes an event of the `node`. If another node has changed, this asks what speaks for that.
    pub(crate) async fn on_event(&self, node: &Node, event: &Event) {
        if matches!(event.kind, EventKind::Set { .. } | EventKind::Deleted { .. }) {
            self.lock().counts.record_write();
        }
        self.apply_event(node, event).await;
    }

    async fn apply_event(&self, node: &Node, event: &Event) {
        let Some(change) = self.lock().record_event(event) else { return };
        let evidence =
            evidence::gather_for_event(node, &event.node, &event.kind, change.previous_state).await;
        self.lock().record_node_change(TimelineChange { evidence, ..change });
        self.node_changed.send_replace(());
    }

    /// Takes the whole state: at the start, or after events were missed.
    pub(crate) async fn apply_snapshot(&self, node: &Node, state: &[Event]) {
        self.lock().remove_absent_subjects(state);
        for event in state {
            self.apply_event(node, event).await;
        }
    }

    /// How often nodes changed, by kind.
    pub(crate) fn change_counts(&self) -> ChangeCounts {
        self.lock().change_counts.clone()
    }

    /// Since when `instance` has its present health. `None` if that was so before this agent saw it.
    pub(crate) fn instance_health_since(&self, instance: &Instance) -> Option<String> {
        let key = Some(Registration::key(&instance.service, &instance.id));
        self.lock()
            .instance_changes
            .state_since(&ChangeSubject { node: instance.node.clone(), instance_key: key })
            .map(format_timestamp)
    }

    /// Since when `node` is in its state, as far as this agent knows.
    pub(crate) fn node_state_since(&self, node: &NodeName) -> Option<WallClock> {
        self.lock().node_changes.state_since(&ChangeSubject { node: node.clone(), instance_key: None })
    }

    /// The changes of a node in the last day, the oldest first.
    pub(crate) fn node_history(&self, name: &str) -> Vec<NodeChangeBody> {
        let Ok(node) = NodeName::new(name) else { return Vec::new() };
        let inner = self.lock();
        let from = retention_cutoff();
        let all = inner.node_changes.changes_for(&ChangeSubject { node, instance_key: None });
        all.filter(|change| change.changed_at >= from).map(TimelineChange::to_node_change_body).collect()
    }

    /// What a later run of the agent has to know.
    pub(crate) fn history_to_save(&self) -> SavedHistory {
        self.lock().node_changes.history_to_save(retention_cutoff())
    }

    /// Returns once the last change of a node is saved, after the node has stopped.
    pub(crate) async fn wait_until_saved(&self) {
        let mut saved = self.saver_done.clone();
        while saved.changed().await.is_ok() {}
    }

    /// What happened in the last `span`.
    pub(crate) fn to_body(&self, span: Duration) -> TimelineBody {
        let mut inner = self.lock();
        let at = timestamp_now();
        let now = tidings_api::time::unix_time_ms();
        let from = WallClock(now.saturating_sub(tidings_api::time::saturating_millis(span)));
        let mut changes: Vec<_> = inner
            .node_changes
            .changes_since(from)
            .chain(inner.instance_changes.changes_since(from))
            .collect();
        changes.sort_by_key(|change| change.changed_at);
        let changes = changes.into_iter().map(TimelineChange::to_timeline_change_body).collect();
        let (counts, omitted) = inner.counts.report_recent_counts(span, now);
        TimelineBody { at, began: format_timestamp(inner.started_at), changes, omitted, counts }
    }

    fn lock(&self) -> MutexGuard<'_, TimelineState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TimelineState {
    /// Takes an event. Returns the change of another node that it tells of, if there is one.
    fn record_event(&mut self, event: &Event) -> Option<TimelineChange> {
        let (EventKind::Set { key, .. } | EventKind::Deleted { key, .. }) = &event.kind else {
            return if event.node == self.local_name { None } else { self.record_node_event(event) };
        };
        // Most writes are about no instance.
        if key.as_str().starts_with(Registration::PREFIX) {
            let registered = if let EventKind::Set { value, .. } = &event.kind {
                parse_instance_health(key, value)
            } else {
                None
            };
            // The key may have been a registration before.
            let (state, detail) = registered
                .map_or((SubjectState::Deregistered, None), |(state, detail)| (state, Some(detail)));
            self.record_instance_event(event, key, state, detail);
        }
        None
    }

    /// Decides what an event says of a node: something new, or what was so before this agent met it.
    fn record_node_event(&mut self, event: &Event) -> Option<TimelineChange> {
        let Event { at, node, kind, generation } = event;
        let state = node_state_after_event(kind)?;
        let subject = ChangeSubject { node: node.clone(), instance_key: None };
        let before = self.node_changes.state(&subject);
        let is_saved = self.node_changes.is_from_previous_run(&subject);
        let is_known = before.is_some_and(|before| !before.is_removed());
        let was_live = before.is_some_and(SubjectState::is_live);
        // It may also have restarted while this agent was away.
        let has_restarted = state == SubjectState::Live
            && (is_saved || !was_live)
            && self.node_changes.generation(&subject).is_some_and(|old| old != *generation);
        let state = if has_restarted { SubjectState::Restarted } else { state };
        let change = |state| {
            Some(TimelineChange {
                previous_state: before,
                generation: *generation,
                ..TimelineChange::new(*at, subject.clone(), state)
            })
        };
        if state == SubjectState::Joined {
            let was_there = self.node_predates_agent(event);
            if was_there {
                self.recently_discovered
                    .retain(|_, met| at.0.saturating_sub(met.discovered_at.0) < DISCOVERY_WINDOW_MS);
                self.recently_discovered
                    .insert(node.clone(), DiscoveredNode { discovered_at: *at, was_known_before: is_known });
            }
            if is_known {
                return None; // The next event says how it is now.
            }
            // A node can have joined a moment before it has met all others.
            let is_meeting =
                self.joined_at.is_none_or(|settled| at.0.saturating_sub(settled.0) < DISCOVERY_WINDOW_MS);
            if !was_there || !is_meeting {
                return change(state);
            }
        } else if *kind == EventKind::Restarted && is_known && !was_live {
            return None; // If it is live again, the next event says so.
        } else if state.is_change_from(before) && !self.is_state_at_discovery(event, state) {
            return change(state);
        }
        if state == SubjectState::Live && (is_saved || before == Some(SubjectState::Joined)) {
            self.count_and_log_change(NodeChangeRecord {
                node: node.clone(),
                state,
                unreachable_for: None,
                evidence: None,
            });
        }
        self.node_changes.set_baseline_state(subject, state, Some(*at));
        self.record_node_counts();
        None
    }

    /// Whether a node was as `event` says when this agent met it.
    fn is_state_at_discovery(&self, event: &Event, state: SubjectState) -> bool {
        let is_now = |met: &&DiscoveredNode| {
            !met.was_known_before && event.at.0.saturating_sub(met.discovered_at.0) < DISCOVERY_WINDOW_MS
        };
        self.recently_discovered.get(&event.node).filter(is_now).is_some_and(|met| {
            // Some of what a node left behind comes later.
            state == SubjectState::Departed
                || event.at == met.discovered_at
                || self.joined_at.is_none_or(|settled| event.at <= settled)
        })
    }

    /// Keeps a change of a node, and has it logged.
    fn record_node_change(&mut self, change: TimelineChange) {
        let TimelineChange { changed_at: at, subject, state, previous_state: was, evidence, .. } = &change;
        let node = subject.node.clone();
        let is_back = *was == Some(SubjectState::Unreachable) && state.is_live();
        let gone_since = self.node_changes.state_since(subject).filter(|_| is_back);
        let away = gone_since.map(|since| Duration::from_millis(at.0.saturating_sub(since.0)));
        // The log does not tell of suspected nodes, nor of the end of that.
        if *was != Some(SubjectState::Suspected) || !state.is_live() {
            self.count_and_log_change(NodeChangeRecord {
                node: node.clone(),
                state: *state,
                unreachable_for: away,
                evidence: evidence.clone(),
            });
        }
        if *state == SubjectState::Forgotten {
            self.instance_changes.forget_node_instances(&node);
        }
        for at in self.node_changes.record_change(change) {
            self.counts.record_evicted_change(at);
        }
        self.record_node_counts();
    }

    fn count_and_log_change(&mut self, told: NodeChangeRecord) {
        self.change_counts.record_change(&told);
        // It ends with the runtime.
        let _ = self.log_sender.send(told);
    }

    fn record_instance_event(
        &mut self,
        event: &Event,
        key: &Key,
        state: SubjectState,
        detail: Option<Box<InstanceDetail>>,
    ) {
        let subject = ChangeSubject { node: event.node.clone(), instance_key: Some(key.clone()) };
        let is_known =
            self.instance_changes.state(&subject).is_some_and(|known| known != SubjectState::Deregistered);
        if !is_known && state == SubjectState::Deregistered {
            return;
        }
        if !is_known && self.is_preexisting_state(event) {
            return self.instance_changes.set_baseline_state(subject, state, None);
        }
        self.record_instance_change(TimelineChange {
            instance_detail: detail,
            ..TimelineChange::new(event.at, subject, state)
        });
    }

    fn record_instance_change(&mut self, change: TimelineChange) {
        for at in self.instance_changes.record_change(change) {
            self.counts.record_evicted_change(at);
        }
    }

    /// Whether the node of `event` started before this agent.
    fn node_predates_agent(&self, event: &Event) -> bool {
        self.is_loading_initial_state
            || event.node != self.local_name && event.generation.0 < self.started_at.0
    }

    /// Whether this agent learned of `event` while it joined its cluster, or when it met the node later, so that it was most
    /// likely so before.
    fn is_preexisting_state(&self, event: &Event) -> bool {
        let is_met_now =
            |met: &DiscoveredNode| event.at.0.saturating_sub(met.discovered_at.0) < DISCOVERY_WINDOW_MS;
        self.node_predates_agent(event)
            && (self.joined_at.is_none_or(|settled| event.at <= settled)
                || self.recently_discovered.get(&event.node).is_some_and(is_met_now))
    }

    fn record_node_counts(&mut self) {
        let [live, suspected, unreachable] = self.node_changes.node_counts();
        self.counts.record_node_counts(NodeCounts { live, suspected, unreachable });
    }

    /// Forgets the nodes and deregisters the instances that `state` no longer has.
    fn remove_absent_subjects(&mut self, state: &[Event]) {
        let at = WallClock(tidings_api::time::unix_time_ms());
        let key_of = |event: &Event| {
            if let EventKind::Set { key, .. } = &event.kind { Some(key.clone()) } else { None }
        };
        let there: HashSet<_> = state
            .iter()
            .map(|event| ChangeSubject { node: event.node.clone(), instance_key: key_of(event) })
            .collect();
        for subject in self.instance_changes.present_subjects().filter(|subject| !there.contains(subject)) {
            self.record_instance_change(TimelineChange::new(at, subject, SubjectState::Deregistered));
        }
        for subject in self.node_changes.present_subjects().filter(|subject| !there.contains(subject)) {
            self.record_node_change(TimelineChange::new(at, subject, SubjectState::Forgotten));
        }
    }
}

/// The time from which on changes are kept.
fn retention_cutoff() -> WallClock {
    WallClock(
        tidings_api::time::unix_time_ms().saturating_sub(tidings_api::time::saturating_millis(RETENTION)),
    )
}

/// The health of the instance whose registration is `value`, and what else a change shows of it. `None` if it is no
/// registration.
fn parse_instance_health(key: &Key, value: &Value) -> Option<(SubjectState, Box<InstanceDetail>)> {
    Registration::parse_key(key.as_str())?;
    let Registration { health, reason, zone, tags, checked, .. } = Registration::from_value(value)?;
    Some((
        SubjectState::from(health),
        Box::new(InstanceDetail { failure_reason: reason, zone, tags, has_check: checked }),
    ))
}

/// What an event about a node says that it is now.
fn node_state_after_event(kind: &EventKind) -> Option<SubjectState> {
    Some(match kind {
        EventKind::Joined => SubjectState::Joined,
        EventKind::Live => SubjectState::Live,
        EventKind::Unreachable { .. } => SubjectState::Unreachable,
        EventKind::Departed => SubjectState::Departed,
        EventKind::Forgotten { .. } => SubjectState::Forgotten,
        EventKind::Restarted => SubjectState::Restarted,
        EventKind::StreamFailed { .. } | EventKind::Set { .. } | EventKind::Deleted { .. } => return None,
    })
}
