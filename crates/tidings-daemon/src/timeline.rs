//! Records the recent history of the cluster: node state changes with their causes, instance health changes,
//! and write counts.
//!
//! The timeline is the single source for the change log, the metrics, `tidings why` and the web UI. The
//! node's events feed the timeline. Only suspected nodes are found by polling, because no event reports them.
//! The timeline distinguishes real changes from states that already existed when this agent first learned of
//! them.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings::services::{Instance, Registration};
use tidings::topics::WallClock;
use tidings::{Event, EventKind, Key, Node, NodeName, Value};
use tidings_api::bodies::timeline::{NodeChangeBody, TimelineBody};
use tidings_api::timestamps::{format_timestamp, timestamp_now};
use tokio::sync::{mpsc, watch};

use crate::timeline::activity_counts::{ActivityCounts, NodeCounts};
use crate::timeline::change_history::{ChangeHistory, ChangeSubject, InstanceDetail, TimelineChange};
use crate::timeline::history_file::SavedHistory;
use crate::timeline::node_change_logger::{NodeChangeCounts, NodeChangeRecord};

mod activity_counts;
mod change_history;
mod history_file;
mod liveness_evidence;
pub(crate) mod node_change_logger;
mod suspicion_monitor;

pub(crate) use change_history::NodeOrInstanceState;

/// How long the timeline retains the state changes of nodes and service instances.
pub(crate) const RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// How long the initial sync with a newly discovered node is assumed to take. If that node started before
/// this agent, instances that appear within this time count as already existing rather than as newly
/// registered.
const INITIAL_SYNC_WINDOW_MS: u64 = 5_000;

/// The agent's record of recent node and instance changes, and of write counts.
#[derive(Debug)]
pub(crate) struct Timeline {
    inner: Mutex<TimelineState>,
    /// Wakes the task that saves the history file whenever a node's membership state changes.
    node_change_sender: watch::Sender<()>,
    /// A channel that closes once the node has stopped and the last node change has been saved to the history
    /// file.
    history_saver_done: watch::Receiver<()>,
}

#[derive(Debug)]
struct TimelineState {
    local_name: NodeName,
    started_at: WallClock,
    node_changes: ChangeHistory,
    instance_changes: ChangeHistory,
    activity_counts: ActivityCounts,
    /// Whether the timeline is loading the snapshot of the cluster state that it starts from. Nothing in that
    /// snapshot counts as a change.
    is_loading_initial_state: bool,
    /// The time at which the local node joined its cluster, or `None` until then. Node and instance states
    /// learned up to that time are recorded as initial states, not as changes.
    joined_at: Option<WallClock>,
    /// The nodes that this agent discovered recently, and that started before this agent did.
    recently_discovered_nodes: HashMap<NodeName, DiscoveredNode>,
    /// The number of node changes of each kind, for the metrics.
    change_counts: NodeChangeCounts,
    /// The channel to the task that logs node changes.
    log_sender: mpsc::UnboundedSender<NodeChangeRecord>,
}

/// A node that this agent discovered recently.
#[derive(Debug)]
struct DiscoveredNode {
    discovered_at: WallClock,
    /// Whether the timeline already knew the node from an earlier run of the agent. If so, the timeline can
    /// tell what has changed since that run.
    is_from_previous_run: bool,
}

impl Timeline {
    /// Creates a timeline from a `snapshot` of all nodes and from any node history that an earlier run saved
    /// in `data_dir`. Spawns the tasks that log changes, monitor suspected nodes and save the history.
    pub(crate) async fn start(node: &Node, snapshot: &[Event], data_dir: Option<&Path>) -> Arc<Self> {
        let file = data_dir.map(|dir| dir.join("history"));
        let mut node_changes = ChangeHistory::default();
        let saved_history = file.as_deref().map(history_file::load).unwrap_or_default();
        for (name, changes) in &saved_history {
            let Ok(name) = NodeName::new(name) else { continue };
            for change in changes {
                node_changes.restore_saved_change(&name, change);
            }
        }
        // A node always knows itself.
        let local_subject = ChangeSubject { node: node.name().clone(), instance_key: None };
        node_changes.set_initial_state(
            local_subject,
            NodeOrInstanceState::Live,
            Some(WallClock(tidings_api::timestamps::unix_time_ms())),
        );
        let inner = TimelineState {
            local_name: node.name().clone(),
            started_at: WallClock(tidings_api::timestamps::unix_time_ms()),
            node_changes,
            instance_changes: ChangeHistory::default(),
            activity_counts: ActivityCounts::new(),
            is_loading_initial_state: true,
            joined_at: None,
            recently_discovered_nodes: HashMap::new(),
            change_counts: NodeChangeCounts::default(),
            log_sender: node_change_logger::spawn_change_logger(),
        };
        let (node_changed, change_receiver) = watch::channel(());
        let (done_sender, history_saver_done) = watch::channel(());
        let timeline =
            Arc::new(Self { inner: Mutex::new(inner), node_change_sender: node_changed, history_saver_done });
        timeline.apply_snapshot(node, snapshot).await;
        timeline.lock().is_loading_initial_state = false;
        tokio::spawn(Arc::clone(&timeline).monitor_suspected_nodes(node.clone()));
        if let Some(file) = file {
            tokio::spawn(history_file::save_on_change(
                file,
                node.clone(),
                Arc::clone(&timeline),
                change_receiver,
                done_sender,
            ));
        }
        timeline
    }

    /// Records that the local node has joined its cluster. From now on, newly learned node and instance
    /// states count as changes rather than as initial states.
    pub(crate) fn mark_joined(&self) {
        self.lock().joined_at.get_or_insert(WallClock(tidings_api::timestamps::unix_time_ms()));
    }

    /// Records an event of `node`. If the event changes another node's state, also fetches the evidence for
    /// the change, such as the failed probes.
    pub(crate) async fn on_event(&self, node: &Node, event: &Event) {
        if matches!(event.kind, EventKind::Set { .. } | EventKind::Deleted { .. }) {
            self.lock().activity_counts.record_write();
        }
        self.apply_event(node, event).await;
    }

    async fn apply_event(&self, node: &Node, event: &Event) {
        let Some(change) = self.lock().record_event(event) else { return };
        let evidence = liveness_evidence::gather_evidence_for_event(
            node,
            &event.node,
            &event.kind,
            change.previous_state,
        )
        .await;
        self.lock().record_node_change(TimelineChange { liveness_evidence: evidence, ..change });
        self.node_change_sender.send_replace(());
    }

    /// Reconciles the timeline with a full snapshot of the state, at startup or after events were missed.
    pub(crate) async fn apply_snapshot(&self, node: &Node, snapshot: &[Event]) {
        self.lock().remove_absent_nodes_and_instances(snapshot);
        for event in snapshot {
            self.apply_event(node, event).await;
        }
    }

    /// Returns the number of node changes of each kind.
    pub(crate) fn change_counts(&self) -> NodeChangeCounts {
        self.lock().change_counts.clone()
    }

    /// Returns the time since which `instance` has had its current health. Returns `None` if the instance
    /// already had that health when this agent first saw it.
    pub(crate) fn instance_health_since(&self, instance: &Instance) -> Option<String> {
        let key = Some(Registration::key(&instance.service, &instance.id));
        self.lock()
            .instance_changes
            .state_since(&ChangeSubject { node: instance.node.clone(), instance_key: key })
            .map(format_timestamp)
    }

    /// Returns the time since which `node` has been in its current state, as far as this agent knows.
    pub(crate) fn node_state_since(&self, node: &NodeName) -> Option<WallClock> {
        self.lock().node_changes.state_since(&ChangeSubject { node: node.clone(), instance_key: None })
    }

    /// Returns the changes of the node `name` in the last day, oldest first.
    pub(crate) fn node_history(&self, name: &str) -> Vec<NodeChangeBody> {
        let Ok(node) = NodeName::new(name) else { return Vec::new() };
        let inner = self.lock();
        let cutoff = retention_cutoff();
        let changes = inner.node_changes.changes_for(&ChangeSubject { node, instance_key: None });
        changes
            .filter(|change| change.changed_at >= cutoff)
            .map(TimelineChange::to_node_change_body)
            .collect()
    }

    /// Returns the node history that a later run of the agent needs to restore.
    pub(crate) fn history_to_save(&self) -> SavedHistory {
        self.lock().node_changes.history_to_save(retention_cutoff())
    }

    /// Waits until the last node change has been saved, after the node has stopped.
    pub(crate) async fn wait_until_saved(&self) {
        let mut history_saver_done = self.history_saver_done.clone();
        while history_saver_done.changed().await.is_ok() {}
    }

    /// Builds the response to `GET /v1/timeline` for the last `period`: the state changes of nodes and
    /// instances, and the numbers of key writes and of nodes over time.
    pub(crate) fn to_body(&self, period: Duration) -> TimelineBody {
        let mut inner = self.lock();
        let at = timestamp_now();
        let now_ms = tidings_api::timestamps::unix_time_ms();
        let cutoff = WallClock(now_ms.saturating_sub(tidings_api::timestamps::saturating_millis(period)));
        let mut changes: Vec<_> = inner
            .node_changes
            .changes_since(cutoff)
            .chain(inner.instance_changes.changes_since(cutoff))
            .collect();
        changes.sort_by_key(|change| change.changed_at);
        let changes = changes.into_iter().map(TimelineChange::to_timeline_change_body).collect();
        let (counts, omitted) = inner.activity_counts.report_recent_counts(period, now_ms);
        TimelineBody {
            at,
            began: format_timestamp(inner.started_at),
            changes,
            omitted,
            counts,
            shared_changes: Vec::new(),
            shared_omitted_until: None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, TimelineState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TimelineState {
    /// Records an event. If the event changes another node's state, returns that change instead. The caller
    /// then attaches the evidence for the change (such as failed probes) and records it.
    fn record_event(&mut self, event: &Event) -> Option<TimelineChange> {
        let (EventKind::Set { key, .. } | EventKind::Deleted { key, .. }) = &event.kind else {
            return if event.node == self.local_name { None } else { self.record_node_event(event) };
        };
        // Most writes do not concern an instance.
        if key.as_str().starts_with(Registration::PREFIX) {
            let registration = if let EventKind::Set { value, .. } = &event.kind {
                parse_instance_health(key, value)
            } else {
                None
            };
            // A value that is not a registration may have replaced one, so it counts as a deregistration.
            let (state, detail) = match registration {
                Some((state, detail)) => (state, Some(detail)),
                None => (NodeOrInstanceState::Deregistered, None),
            };
            self.record_instance_event(event, key, state, detail);
        }
        None
    }

    /// Classifies a membership event, and returns the state change that it represents.
    ///
    /// An event may only show a state that the node already had before this agent discovered it. In that
    /// case, records the state as the node's starting state and returns `None`.
    fn record_node_event(&mut self, event: &Event) -> Option<TimelineChange> {
        let Event { at, node, kind, generation } = event;
        let state = node_state_after_event(kind)?;
        let subject = ChangeSubject { node: node.clone(), instance_key: None };
        let previous_state = self.node_changes.state(&subject);
        let is_from_previous_run = self.node_changes.is_from_previous_run(&subject);
        let is_known = previous_state.is_some_and(|previous_state| !previous_state.is_removed());
        let was_live = previous_state.is_some_and(NodeOrInstanceState::is_live);
        // The node may also have restarted while this agent was down.
        let has_restarted = state == NodeOrInstanceState::Live
            && (is_from_previous_run || !was_live)
            && self
                .node_changes
                .generation(&subject)
                .is_some_and(|old_generation| old_generation != *generation);
        let state = if has_restarted { NodeOrInstanceState::Restarted } else { state };
        let change_to = |state| {
            Some(TimelineChange {
                previous_state,
                generation: *generation,
                ..TimelineChange::new(*at, subject.clone(), state)
            })
        };
        if state == NodeOrInstanceState::Joined {
            let predates_agent = self.node_predates_agent(event);
            if predates_agent {
                self.recently_discovered_nodes.retain(|_, discovered| {
                    at.0.saturating_sub(discovered.discovered_at.0) < INITIAL_SYNC_WINDOW_MS
                });
                self.recently_discovered_nodes.insert(
                    node.clone(),
                    DiscoveredNode { discovered_at: *at, is_from_previous_run: is_known },
                );
            }
            if is_known {
                return None; // The next event gives the node's current state.
            }
            // The local node can finish joining shortly before it has discovered all other nodes.
            let is_still_joining = self
                .joined_at
                .is_none_or(|joined_at| at.0.saturating_sub(joined_at.0) < INITIAL_SYNC_WINDOW_MS);
            if !predates_agent || !is_still_joining {
                return change_to(state);
            }
        } else if *kind == EventKind::Restarted && is_known && !was_live {
            return None; // If the node is live again, the next event says so.
        } else if state.is_change_from(previous_state) && !self.was_in_state_when_discovered(event, state) {
            return change_to(state);
        }
        if state == NodeOrInstanceState::Live
            && (is_from_previous_run || previous_state == Some(NodeOrInstanceState::Joined))
        {
            self.count_and_log_change(NodeChangeRecord {
                node: node.clone(),
                state,
                unreachable_for: None,
                liveness_evidence: None,
            });
        }
        self.node_changes.set_initial_state(subject, state, Some(*at));
        self.record_node_counts();
        None
    }

    /// Returns whether the node of `event` was already in `state` when this agent discovered it.
    fn was_in_state_when_discovered(&self, event: &Event, state: NodeOrInstanceState) -> bool {
        let is_newly_discovered = |discovered: &&DiscoveredNode| {
            !discovered.is_from_previous_run
                && event.at.0.saturating_sub(discovered.discovered_at.0) < INITIAL_SYNC_WINDOW_MS
        };
        self.recently_discovered_nodes.get(&event.node).filter(is_newly_discovered).is_some_and(
            |discovered| {
                // Part of a departed node's state can arrive later.
                state == NodeOrInstanceState::Departed
                    || event.at == discovered.discovered_at
                    || self.joined_at.is_none_or(|joined_at| event.at <= joined_at)
            },
        )
    }

    /// Stores a change of a node's membership state, and updates the node counts. Unless the change is a
    /// suspected node's recovery, also passes it to the metrics counters and the logging task.
    fn record_node_change(&mut self, change: TimelineChange) {
        let TimelineChange {
            changed_at, subject, state, previous_state, liveness_evidence: evidence, ..
        } = &change;
        let node = subject.node.clone();
        let has_recovered = *previous_state == Some(NodeOrInstanceState::Unreachable) && state.is_live();
        let unreachable_since = self.node_changes.state_since(subject).filter(|_| has_recovered);
        let unreachable_for =
            unreachable_since.map(|since| Duration::from_millis(changed_at.0.saturating_sub(since.0)));
        // The end of a suspicion is not logged, because its start is not logged either.
        if *previous_state != Some(NodeOrInstanceState::Suspected) || !state.is_live() {
            self.count_and_log_change(NodeChangeRecord {
                node: node.clone(),
                state: *state,
                unreachable_for,
                liveness_evidence: evidence.clone(),
            });
        }
        if *state == NodeOrInstanceState::Forgotten {
            self.instance_changes.forget_node_instances(&node);
        }
        for evicted_change_at in self.node_changes.record_change(change) {
            self.activity_counts.record_evicted_change(evicted_change_at);
        }
        self.record_node_counts();
    }

    fn count_and_log_change(&mut self, record: NodeChangeRecord) {
        self.change_counts.record_change(&record);
        // Sending fails only while the runtime is shutting down.
        let _ = self.log_sender.send(record);
    }

    fn record_instance_event(
        &mut self,
        event: &Event,
        key: &Key,
        state: NodeOrInstanceState,
        detail: Option<Box<InstanceDetail>>,
    ) {
        let subject = ChangeSubject { node: event.node.clone(), instance_key: Some(key.clone()) };
        let is_known = self
            .instance_changes
            .state(&subject)
            .is_some_and(|known_state| known_state != NodeOrInstanceState::Deregistered);
        if !is_known && state == NodeOrInstanceState::Deregistered {
            return;
        }
        if !is_known && self.is_preexisting_state(event) {
            self.instance_changes.set_initial_state(subject, state, None);
            return;
        }
        self.record_instance_change(TimelineChange {
            instance_detail: detail,
            ..TimelineChange::new(event.at, subject, state)
        });
    }

    fn record_instance_change(&mut self, change: TimelineChange) {
        for evicted_change_at in self.instance_changes.record_change(change) {
            self.activity_counts.record_evicted_change(evicted_change_at);
        }
    }

    /// Returns whether the node of `event` started before this agent.
    fn node_predates_agent(&self, event: &Event) -> bool {
        self.is_loading_initial_state
            || event.node != self.local_name && event.generation.0 < self.started_at.0
    }

    /// Returns whether `event` most likely shows an existing state rather than a change. That is assumed if
    /// the event arrived while this agent was joining, or just after this agent discovered the event's node.
    fn is_preexisting_state(&self, event: &Event) -> bool {
        let is_recently_discovered = |discovered: &DiscoveredNode| {
            event.at.0.saturating_sub(discovered.discovered_at.0) < INITIAL_SYNC_WINDOW_MS
        };
        self.node_predates_agent(event)
            && (self.joined_at.is_none_or(|joined_at| event.at <= joined_at)
                || self.recently_discovered_nodes.get(&event.node).is_some_and(is_recently_discovered))
    }

    fn record_node_counts(&mut self) {
        let [live, suspected, unreachable] = self.node_changes.node_counts();
        self.activity_counts.record_node_counts(NodeCounts { live, suspected, unreachable });
    }

    /// Records each known node that is missing from `snapshot` as forgotten (removed from the member list),
    /// and each missing service instance as deregistered.
    fn remove_absent_nodes_and_instances(&mut self, snapshot: &[Event]) {
        let now = WallClock(tidings_api::timestamps::unix_time_ms());
        let event_key = |event: &Event| {
            if let EventKind::Set { key, .. } = &event.kind { Some(key.clone()) } else { None }
        };
        let present_subjects: HashSet<_> = snapshot
            .iter()
            .map(|event| ChangeSubject { node: event.node.clone(), instance_key: event_key(event) })
            .collect();
        for subject in self
            .instance_changes
            .active_nodes_and_instances()
            .filter(|subject| !present_subjects.contains(subject))
        {
            self.record_instance_change(TimelineChange::new(now, subject, NodeOrInstanceState::Deregistered));
        }
        for subject in self
            .node_changes
            .active_nodes_and_instances()
            .filter(|subject| !present_subjects.contains(subject))
        {
            self.record_node_change(TimelineChange::new(now, subject, NodeOrInstanceState::Forgotten));
        }
    }
}

/// Returns the time of the oldest changes that are still within [`RETENTION`].
fn retention_cutoff() -> WallClock {
    WallClock(
        tidings_api::timestamps::unix_time_ms()
            .saturating_sub(tidings_api::timestamps::saturating_millis(RETENTION)),
    )
}

/// Parses a gossiped service registration into the instance's health and the details to show with a health
/// change. Returns `None` if the key and value are not a registration.
fn parse_instance_health(key: &Key, value: &Value) -> Option<(NodeOrInstanceState, Box<InstanceDetail>)> {
    let (service, _) = Registration::parse_key(key.as_str())?;
    let original_name = Registration::original_name(&service, value);
    let Registration { health, reason, zone, tags, checked, .. } = Registration::from_value(value)?;
    Some((
        NodeOrInstanceState::from(health),
        Box::new(InstanceDetail {
            original_name,
            failure_reason: reason,
            zone,
            tags,
            has_health_check: checked,
        }),
    ))
}

/// Returns the state of a node after an event, or `None` if the event is not about membership.
fn node_state_after_event(kind: &EventKind) -> Option<NodeOrInstanceState> {
    Some(match kind {
        EventKind::Joined => NodeOrInstanceState::Joined,
        EventKind::Live => NodeOrInstanceState::Live,
        EventKind::Unreachable { .. } => NodeOrInstanceState::Unreachable,
        EventKind::Departed => NodeOrInstanceState::Departed,
        EventKind::Forgotten { .. } => NodeOrInstanceState::Forgotten,
        EventKind::Restarted => NodeOrInstanceState::Restarted,
        EventKind::StreamFailed { .. } | EventKind::Set { .. } | EventKind::Deleted { .. } => return None,
    })
}
