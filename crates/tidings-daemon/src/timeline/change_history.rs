//! A bounded history of state changes, together with the current state of each subject.
//!
//! A subject is a node or a service instance. The timeline has one [`ChangeHistory`] for nodes and one for
//! instances. When a limit is exceeded, the oldest changes are evicted.

use std::collections::{BTreeMap, HashMap, VecDeque};

use tidings::services::{Health, Registration};
use tidings::topics::WallClock;
use tidings::{Generation, Key, NodeName};
use tidings_api::bodies::timeline::{EvidenceBody, NodeChangeBody, TimelineChangeBody};
use tidings_api::timestamps::{format_timestamp, parse_timestamp};

/// The maximum number of changes that are stored for one node or instance.
const MAX_CHANGES_PER_SUBJECT: usize = 16;
/// The maximum number of changes in one history.
const MAX_TOTAL_CHANGES: usize = 4_096;
/// The maximum estimated size of all changes in one history.
const MAX_TOTAL_BYTES: usize = 1 << 20;
/// The maximum number of instances that are tracked. Changes of further instances are not stored.
const MAX_TRACKED_INSTANCES: usize = 16_384;

/// The subject of a change: a node or, if `instance_key` is set, the instance that the node registered under
/// that key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ChangeSubject {
    pub(super) node: NodeName,
    pub(super) instance_key: Option<Key>,
}

/// The state of a node (`Joined` to `Forgotten`) or of an instance (`Passing` to `Deregistered`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeOrInstanceState {
    Joined,
    Live,
    Suspected,
    Unreachable,
    Departed,
    Restarted,
    Forgotten,
    Passing,
    Failing,
    Maintenance,
    Deregistered,
}

/// One state change of a node or an instance.
#[derive(Debug, Clone)]
pub(super) struct TimelineChange {
    pub(super) changed_at: WallClock,
    pub(super) subject: ChangeSubject,
    /// The generation of the node's incarnation, or 0 if it is not known.
    pub(super) generation: Generation,
    pub(super) state: NodeOrInstanceState,
    pub(super) previous_state: Option<NodeOrInstanceState>,
    /// The observations behind a node's state change, for example the failed probes that led to the node
    /// being marked as unreachable.
    pub(super) liveness_evidence: Option<Box<EvidenceBody>>,
    /// The details from an instance's registration at the time of the change. `None` for nodes and
    /// deregistrations.
    pub(super) instance_detail: Option<Box<InstanceDetail>>,
}

#[derive(Debug, Clone)]
pub(super) struct InstanceDetail {
    pub(super) original_name: Option<String>,
    pub(super) failure_reason: Option<String>,
    pub(super) zone: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) has_health_check: Option<bool>,
}

/// The current state of a node or an instance, and the IDs of its stored changes.
#[derive(Debug)]
struct TrackedNodeOrInstance {
    state: NodeOrInstanceState,
    /// The time at which the current state began, or `None` if that is not known.
    state_since: Option<WallClock>,
    /// Whether this node or instance is known only from the saved history of an earlier run of the agent. If
    /// so, it is not included in the node counts.
    is_from_previous_run: bool,
    /// The IDs of the stored changes of this node or instance, oldest first.
    change_ids: VecDeque<u64>,
}

/// The recent changes of either nodes or instances, together with the current state of each node or instance.
#[derive(Debug, Default)]
pub(super) struct ChangeHistory {
    changes_by_id: BTreeMap<u64, TimelineChange>,
    next_change_id: u64,
    total_bytes: usize,
    subjects: HashMap<ChangeSubject, TrackedNodeOrInstance>,
    instance_count: usize,
    /// The numbers of live, suspected and unreachable nodes, in that order. Suspected nodes also count as
    /// live.
    node_counts: [u32; 3],
}

impl NodeOrInstanceState {
    /// Returns whether this is the state of a node that counts as live.
    pub(super) fn is_live(self) -> bool {
        matches!(self, Self::Joined | Self::Live | Self::Suspected | Self::Restarted)
    }

    /// Returns whether the node was removed from the member list, or the service instance was deregistered.
    pub(super) fn is_removed(self) -> bool {
        matches!(self, Self::Forgotten | Self::Deregistered)
    }

    /// Returns whether a transition from this state to `next` leaves the `state_since` timestamp unchanged.
    /// That is the case if the states are equal, or if a node that counts as live becomes `Live` or
    /// `Suspected`.
    fn keeps_state_since_on_change_to(self, next: Self) -> bool {
        self == next || self.is_live() && matches!(next, Self::Live | Self::Suspected)
    }

    /// Parses the name of a node state. Returns `None` for instance states and unknown names.
    fn parse_node_state(name: &str) -> Option<Self> {
        use NodeOrInstanceState::{Departed, Forgotten, Joined, Live, Restarted, Suspected, Unreachable};
        let node_states = [Joined, Live, Suspected, Unreachable, Departed, Restarted, Forgotten];
        node_states.into_iter().find(|state| state.as_str() == name)
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Joined => "joined",
            Self::Live => "live",
            Self::Suspected => "suspected",
            Self::Unreachable => "unreachable",
            Self::Departed => "departed",
            Self::Restarted => "restarted",
            Self::Forgotten => "forgotten",
            Self::Passing => "passing",
            Self::Failing => "failing",
            Self::Maintenance => "maintenance",
            Self::Deregistered => "deregistered",
        }
    }

    /// Returns whether moving from `previous` to this state is a change. Moving from `Joined` to `Live` is
    /// not a change, because a node that has just joined is also reported as live.
    pub(super) fn is_change_from(self, previous: Option<Self>) -> bool {
        let was_live = previous.is_some_and(Self::is_live);
        if matches!(self, Self::Joined | Self::Live) {
            !was_live || previous == Some(Self::Suspected)
        } else {
            self == Self::Restarted || previous != Some(self)
        }
    }
}

impl From<Health> for NodeOrInstanceState {
    fn from(health: Health) -> Self {
        match health {
            Health::Passing => Self::Passing,
            Health::Failing => Self::Failing,
            Health::Maintenance => Self::Maintenance,
        }
    }
}

impl ChangeHistory {
    /// Sets the state that a node or instance already had when this agent first saw it, without recording a
    /// change. `since` is the time to report as the state's start, if any.
    pub(super) fn set_initial_state(
        &mut self,
        subject: ChangeSubject,
        state: NodeOrInstanceState,
        since: Option<WallClock>,
    ) {
        self.set_state(&subject, state, since);
        if state.is_removed()
            && self.subjects.get(&subject).is_some_and(|tracked| tracked.change_ids.is_empty())
        {
            self.untrack_node_or_instance(&subject);
        }
    }

    /// Records `change`, unless its node or instance is already in that state. Returns the times of the older
    /// changes that were evicted to stay within the limits.
    pub(super) fn record_change(&mut self, mut change: TimelineChange) -> Vec<WallClock> {
        change.previous_state = self.state(&change.subject);
        if change.generation == Generation(0) {
            change.generation = self.generation(&change.subject).unwrap_or(Generation(0));
        }
        if !change.state.is_change_from(change.previous_state) {
            return Vec::new();
        }
        if !self.set_state(&change.subject, change.state, Some(change.changed_at)) {
            return vec![change.changed_at];
        }
        self.store_and_evict(change)
    }

    /// Restores a node change that an earlier run of the agent saved. Unlike `record_change`, this also
    /// stores changes that repeat a state.
    pub(super) fn restore_saved_change(&mut self, node: &NodeName, saved_change: &NodeChangeBody) {
        let subject = ChangeSubject { node: node.clone(), instance_key: None };
        // The file may come from a later release that has more states.
        let (Some(state), Some(changed_at)) =
            (NodeOrInstanceState::parse_node_state(&saved_change.state), parse_timestamp(&saved_change.at))
        else {
            return;
        };
        let existing = self.subjects.get(&subject);
        let generation = Generation(saved_change.generation.unwrap_or_default());
        let previous_state = saved_change
            .was
            .as_deref()
            .and_then(NodeOrInstanceState::parse_node_state)
            .or(existing.map(|tracked| tracked.state));
        let state_since = match existing {
            Some(tracked) if tracked.state.keeps_state_since_on_change_to(state) => tracked.state_since,
            _ => Some(changed_at),
        };
        let change_ids = self.subjects.remove(&subject).map(|tracked| tracked.change_ids).unwrap_or_default();
        self.subjects.insert(
            subject.clone(),
            TrackedNodeOrInstance { state, state_since, is_from_previous_run: true, change_ids },
        );
        let evidence = Some(Box::new(saved_change.evidence.clone()));
        self.store_and_evict(TimelineChange {
            generation,
            previous_state,
            liveness_evidence: evidence,
            ..TimelineChange::new(changed_at, subject, state)
        });
    }

    /// Stores a change of a node or instance that is already tracked. Returns the times of the older changes
    /// that were evicted to stay within the limits.
    fn store_and_evict(&mut self, change: TimelineChange) -> Vec<WallClock> {
        let mut evicted = Vec::new();
        let change_id = self.next_change_id;
        self.next_change_id += 1;
        let tracked = self.subjects.get_mut(&change.subject).expect("it was set just now");
        tracked.change_ids.push_back(change_id);
        let surplus_id = if tracked.change_ids.len() > MAX_CHANGES_PER_SUBJECT {
            tracked.change_ids.front().copied()
        } else {
            None
        };
        self.total_bytes += change.estimated_size();
        self.changes_by_id.insert(change_id, change);
        evicted.extend(surplus_id.and_then(|change_id| self.evict_change(change_id)));
        while self.changes_by_id.len() > MAX_TOTAL_CHANGES || self.total_bytes > MAX_TOTAL_BYTES {
            let Some((&oldest_id, _)) = self.changes_by_id.first_key_value() else { break };
            evicted.extend(self.evict_change(oldest_id));
        }
        evicted
    }

    /// Removes the change `change_id`, which must be the oldest change of its node or instance. Returns the
    /// time of that change.
    fn evict_change(&mut self, change_id: u64) -> Option<WallClock> {
        let change = self.changes_by_id.remove(&change_id)?;
        self.total_bytes -= change.estimated_size();
        if let Some(tracked) = self.subjects.get_mut(&change.subject) {
            tracked.change_ids.pop_front();
            if tracked.change_ids.is_empty() && (tracked.state.is_removed() || tracked.is_from_previous_run) {
                self.untrack_node_or_instance(&change.subject);
            }
        }
        Some(change.changed_at)
    }

    /// Sets the current state of a node or instance. Returns `false` if it is a new instance and the limit on
    /// tracked instances is reached.
    fn set_state(
        &mut self,
        subject: &ChangeSubject,
        state: NodeOrInstanceState,
        since: Option<WallClock>,
    ) -> bool {
        let tracked = self.subjects.get(subject);
        let counted_state =
            tracked.filter(|tracked| !tracked.is_from_previous_run).map(|tracked| tracked.state);
        if tracked.is_none() && subject.instance_key.is_some() {
            if self.instance_count >= MAX_TRACKED_INSTANCES {
                return false;
            }
            self.instance_count += 1;
        }
        self.update_node_counts(counted_state, state);
        match self.subjects.get_mut(subject) {
            Some(tracked) => {
                let since = if tracked.state.keeps_state_since_on_change_to(state) {
                    tracked.state_since
                } else {
                    since
                };
                tracked.state = state;
                tracked.state_since = since;
                tracked.is_from_previous_run = false;
            }
            None => {
                let tracked = TrackedNodeOrInstance {
                    state,
                    state_since: since,
                    is_from_previous_run: false,
                    change_ids: VecDeque::new(),
                };
                self.subjects.insert(subject.clone(), tracked);
            }
        }
        true
    }

    /// Updates the counts of live, suspected and unreachable nodes for a node that moves from `previous` to
    /// `state`.
    fn update_node_counts(&mut self, previous: Option<NodeOrInstanceState>, state: NodeOrInstanceState) {
        let count_flags = |state: NodeOrInstanceState| {
            [
                state.is_live(),
                state == NodeOrInstanceState::Suspected,
                state == NodeOrInstanceState::Unreachable,
            ]
        };
        let old_flags = previous.map_or([false; 3], count_flags);
        let new_flags = count_flags(state);
        for ((count, was_counted), is_counted) in self.node_counts.iter_mut().zip(old_flags).zip(new_flags) {
            *count = *count + u32::from(is_counted) - u32::from(was_counted);
        }
    }

    fn untrack_node_or_instance(&mut self, subject: &ChangeSubject) {
        if self.subjects.remove(subject).is_some() && subject.instance_key.is_some() {
            self.instance_count -= 1;
        }
    }

    /// Marks the service instances of `node` as removed, after that node was removed from the member list.
    /// Their stored state changes are kept.
    pub(super) fn forget_node_instances(&mut self, node: &NodeName) {
        for subject in self.active_nodes_and_instances().filter(|subject| subject.node == *node) {
            let has_changes =
                self.subjects.get(&subject).is_some_and(|tracked| !tracked.change_ids.is_empty());
            if has_changes {
                self.set_state(&subject, NodeOrInstanceState::Deregistered, None);
            } else {
                self.untrack_node_or_instance(&subject);
            }
        }
    }

    pub(super) fn state(&self, subject: &ChangeSubject) -> Option<NodeOrInstanceState> {
        self.subjects.get(subject).map(|tracked| tracked.state)
    }

    pub(super) fn state_since(&self, subject: &ChangeSubject) -> Option<WallClock> {
        self.subjects.get(subject)?.state_since
    }

    /// Returns whether `subject` is known only from the history of an earlier run of the agent.
    pub(super) fn is_from_previous_run(&self, subject: &ChangeSubject) -> bool {
        self.subjects.get(subject).is_some_and(|tracked| tracked.is_from_previous_run)
    }

    /// Returns the numbers of live, suspected and unreachable nodes, in that order.
    pub(super) fn node_counts(&self) -> [u32; 3] {
        self.node_counts
    }

    /// Returns the nodes whose last recorded state is `Suspected`.
    pub(super) fn suspected_nodes(&self) -> Vec<NodeName> {
        let [_, suspected, _] = self.node_counts;
        if suspected == 0 {
            return Vec::new();
        }
        let is_suspected = |tracked: &TrackedNodeOrInstance| {
            tracked.state == NodeOrInstanceState::Suspected && !tracked.is_from_previous_run
        };
        let matching = self.subjects.iter().filter(|(_, tracked)| is_suspected(tracked));
        matching.map(|(subject, _)| subject.node.clone()).collect()
    }

    /// Returns the nodes or instances that this run of the agent has seen, and that are not forgotten or
    /// deregistered.
    pub(super) fn active_nodes_and_instances(&self) -> impl Iterator<Item = ChangeSubject> + use<> {
        let is_present =
            |tracked: &TrackedNodeOrInstance| !tracked.state.is_removed() && !tracked.is_from_previous_run;
        let matching = self.subjects.iter().filter(|(_, tracked)| is_present(tracked));
        matching.map(|(subject, _)| subject.clone()).collect::<Vec<_>>().into_iter()
    }

    /// Returns the node's generation at its last stored change, if that is known.
    pub(super) fn generation(&self, subject: &ChangeSubject) -> Option<Generation> {
        self.changes_for(subject).last().map(|change| change.generation).filter(|generation| generation.0 > 0)
    }

    /// Returns the stored changes of a node or an instance, oldest first.
    pub(super) fn changes_for<'a>(
        &'a self,
        subject: &ChangeSubject,
    ) -> impl Iterator<Item = &'a TimelineChange> + use<'a> {
        let change_ids = self.subjects.get(subject).into_iter().flat_map(|tracked| &tracked.change_ids);
        change_ids.filter_map(|change_id| self.changes_by_id.get(change_id))
    }

    /// Returns each node's changes since `cutoff`, to be saved for a later run of the agent.
    ///
    /// If a node has no such changes and is not forgotten, its last change is included anyway. That change
    /// shows when the node entered its current state.
    pub(super) fn history_to_save(&self, cutoff: WallClock) -> BTreeMap<String, Vec<NodeChangeBody>> {
        let subject_history = |(subject, tracked): (&ChangeSubject, &TrackedNodeOrInstance)| {
            let last_change_id = tracked.change_ids.back().filter(|_| !tracked.state.is_removed());
            let is_recent = |change: &&TimelineChange| change.changed_at >= cutoff;
            let mut bodies: Vec<_> = self
                .changes_for(subject)
                .filter(is_recent)
                .map(TimelineChange::to_node_change_body)
                .collect();
            if bodies.is_empty() {
                bodies.extend(
                    last_change_id
                        .and_then(|change_id| self.changes_by_id.get(change_id))
                        .map(TimelineChange::to_node_change_body),
                );
            }
            (!bodies.is_empty()).then(|| (subject.node.to_string(), bodies))
        };
        self.subjects.iter().filter_map(subject_history).collect()
    }

    /// Returns the stored changes that happened at or after `cutoff`.
    pub(super) fn changes_since(&self, cutoff: WallClock) -> impl Iterator<Item = &TimelineChange> {
        self.changes_by_id.values().filter(move |change| change.changed_at >= cutoff)
    }
}

impl TimelineChange {
    pub(super) fn new(changed_at: WallClock, subject: ChangeSubject, state: NodeOrInstanceState) -> Self {
        Self {
            changed_at,
            subject,
            generation: Generation(0),
            state,
            previous_state: None,
            liveness_evidence: None,
            instance_detail: None,
        }
    }

    /// Estimates the bytes of memory that the change uses. Names and keys count, because the change may keep
    /// them alive after the node's state has dropped them.
    fn estimated_size(&self) -> usize {
        let ChangeSubject { node, instance_key: key } = &self.subject;
        let name_bytes = node.as_str().len() + key.as_ref().map_or(0, |key| key.as_str().len());
        let detail_bytes = self.instance_detail.as_ref().map_or(0, |detail| {
            let text_bytes = [&detail.original_name, &detail.failure_reason, &detail.zone]
                .into_iter()
                .flatten()
                .map(String::len)
                .sum::<usize>();
            let tag_bytes =
                |(key, value): (&String, &String)| key.len() + value.len() + 2 * size_of::<String>();
            size_of::<InstanceDetail>() + text_bytes + detail.tags.iter().map(tag_bytes).sum::<usize>()
        });
        let evidence_bytes = self.liveness_evidence.as_ref().map_or(0, |evidence| evidence.estimated_size());
        size_of::<Self>() + name_bytes + detail_bytes + evidence_bytes
    }

    /// Converts a node change to the JSON form that the history route and the history file use.
    pub(super) fn to_node_change_body(&self) -> NodeChangeBody {
        NodeChangeBody {
            at: format_timestamp(self.changed_at),
            state: self.state.as_str().to_owned(),
            was: self.previous_state.map(|previous_state| previous_state.as_str().to_owned()),
            generation: Some(self.generation.0).filter(|generation| *generation > 0),
            evidence: self.liveness_evidence.as_deref().cloned().unwrap_or_default(),
        }
    }

    pub(super) fn to_timeline_change_body(&self) -> TimelineChangeBody {
        let at = format_timestamp(self.changed_at);
        let node = self.subject.node.to_string();
        let state = Some(self.state.as_str().to_owned());
        let previous_state = self.previous_state.map(|previous_state| previous_state.as_str().to_owned());
        let labels = self.subject.instance_key.as_ref().and_then(|key| Registration::parse_key(key.as_str()));
        let Some((service, id)) = labels else {
            let evidence = self.liveness_evidence.as_deref().cloned().unwrap_or_default();
            return TimelineChangeBody {
                at,
                node,
                state,
                was: previous_state,
                evidence,
                ..TimelineChangeBody::default()
            };
        };
        let detail = self.instance_detail.as_deref();
        TimelineChangeBody {
            at,
            node,
            state: None,
            service: Some(service.to_string()),
            original_name: detail.and_then(|detail| detail.original_name.clone()),
            id: Some(id.to_string()),
            health: state,
            was: previous_state,
            checked: detail.and_then(|detail| detail.has_health_check),
            reason: detail.and_then(|detail| detail.failure_reason.clone()),
            zone: detail.and_then(|detail| detail.zone.clone()),
            tags: Some(detail.map(|detail| detail.tags.clone()).unwrap_or_default()),
            evidence: EvidenceBody::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_subject(name: &str) -> ChangeSubject {
        ChangeSubject { node: NodeName::new(name).expect("a name"), instance_key: None }
    }

    fn instance_subject(id: usize) -> ChangeSubject {
        let key = Key::new(&format!("service/web/{id}")).expect("a key");
        ChangeSubject { instance_key: Some(key), ..node_subject("ann") }
    }

    /// Toggles the health of an instance `count` times, a millisecond apart. Returns how many changes were
    /// evicted.
    fn toggle_instance_health(
        history: &mut ChangeHistory,
        subject: &ChangeSubject,
        count: u64,
        tag_len: usize,
    ) -> usize {
        let change_at = |time_ms| {
            let state =
                if time_ms % 2 == 0 { NodeOrInstanceState::Failing } else { NodeOrInstanceState::Passing };
            let tags = BTreeMap::from([("tag".to_owned(), "x".repeat(tag_len))]);
            let detail = InstanceDetail {
                original_name: None,
                failure_reason: None,
                zone: None,
                tags,
                has_health_check: None,
            };
            TimelineChange {
                instance_detail: Some(Box::new(detail)),
                ..TimelineChange::new(WallClock(time_ms), subject.clone(), state)
            }
        };
        (0..count).map(|time_ms| history.record_change(change_at(time_ms)).len()).sum()
    }

    #[test]
    fn history_is_bounded_by_change_count_and_bytes() {
        let mut history = ChangeHistory::default();
        assert_eq!(toggle_instance_health(&mut history, &instance_subject(0), 20, 0), 4);
        assert_eq!(
            history.changes_since(WallClock(0)).map(|change| change.changed_at.0).collect::<Vec<_>>(),
            (4..20).collect::<Vec<_>>()
        );
        let evicted_count: usize =
            (1..=300).map(|id| toggle_instance_health(&mut history, &instance_subject(id), 16, 0)).sum();
        assert!(history.changes_by_id.len() <= MAX_TOTAL_CHANGES && history.total_bytes <= MAX_TOTAL_BYTES);
        assert_eq!(evicted_count + history.changes_by_id.len(), 301 * 16);
        assert!(
            (1..=300)
                .map(|id| toggle_instance_health(&mut history, &instance_subject(id), 16, 4_096))
                .sum::<usize>()
                > 4_000
        );
        assert!(
            (200..260).contains(&history.changes_by_id.len()) && history.total_bytes <= MAX_TOTAL_BYTES,
            "{}",
            history.changes_by_id.len()
        );
        assert_eq!(
            history.total_bytes,
            history.changes_by_id.values().map(TimelineChange::estimated_size).sum::<usize>()
        );
        let change_id_count: usize = history.subjects.values().map(|tracked| tracked.change_ids.len()).sum();
        assert_eq!(change_id_count, history.changes_by_id.len(), "each change has its number");
    }

    #[test]
    fn tracks_at_most_the_maximum_number_of_instances() {
        let mut history = ChangeHistory::default();
        for id in 0..MAX_TRACKED_INSTANCES + 9 {
            history.set_initial_state(instance_subject(id), NodeOrInstanceState::Passing, None);
        }
        assert_eq!(
            (history.subjects.len(), history.instance_count),
            (MAX_TRACKED_INSTANCES, MAX_TRACKED_INSTANCES)
        );
        let untracked = instance_subject(MAX_TRACKED_INSTANCES + 1);
        assert_eq!(toggle_instance_health(&mut history, &untracked, 1, 0), 1, "it counts as dropped");
        history.forget_node_instances(&untracked.node);
        assert_eq!((history.subjects.len(), history.instance_count), (0, 0));
    }

    #[test]
    fn records_a_change_only_if_the_state_differs() {
        let mut history = ChangeHistory::default();
        let mut record = |state| {
            history.record_change(TimelineChange::new(
                WallClock(history.next_change_id),
                node_subject("ann"),
                state,
            ));
            (history.changes_by_id.len(), history.node_counts())
        };
        assert_eq!(record(NodeOrInstanceState::Joined), (1, [1, 0, 0]));
        assert_eq!(record(NodeOrInstanceState::Live), (1, [1, 0, 0]), "who joins is live");
        assert_eq!(record(NodeOrInstanceState::Suspected), (2, [1, 1, 0]));
        assert_eq!(record(NodeOrInstanceState::Unreachable), (3, [0, 0, 1]));
        assert_eq!(record(NodeOrInstanceState::Unreachable), (3, [0, 0, 1]));
        assert_eq!(record(NodeOrInstanceState::Live), (4, [1, 0, 0]));
        assert_eq!(record(NodeOrInstanceState::Departed), (5, [0, 0, 0]));
        let previous_states: Vec<_> =
            history.changes_by_id.values().map(|change| change.previous_state).collect();
        let expected_states = [
            NodeOrInstanceState::Joined,
            NodeOrInstanceState::Suspected,
            NodeOrInstanceState::Unreachable,
            NodeOrInstanceState::Live,
        ]
        .map(Some);
        assert_eq!(previous_states, [vec![None], expected_states.to_vec()].concat());
    }

    /// The contents of a `history` file as the first release (commit 23e323f) wrote it.
    const FIRST_RELEASE_HISTORY: &str = r#"{
        "ann": [{"at": "2026-01-01T00:00:00.000Z", "state": "departed"}],
        "bob": [
            {"at": "2026-01-01T00:00:01.000Z", "state": "joined"},
            {"at": "2026-01-01T00:00:01.005Z", "state": "live", "heard_through": "bob"},
            {"at": "2026-01-01T00:00:09.000Z", "state": "unreachable", "cause": "unanswered attempts", "phi": 8.25,
             "accusers": [{"name": "ann", "failed": 3}], "quiet_ms": 2100}
        ]
    }"#;

    #[test]
    fn restores_the_history_of_the_first_release_without_loss() {
        let released: BTreeMap<String, Vec<NodeChangeBody>> =
            serde_json::from_str(FIRST_RELEASE_HISTORY).expect("our format");
        let mut history = ChangeHistory::default();
        for (name, saved_changes) in &released {
            for saved_change in saved_changes {
                history.restore_saved_change(&node_subject(name).node, saved_change);
            }
        }
        assert_eq!(history.node_counts(), [0; 3], "nobody was met yet");
        assert_eq!(
            history.state_since(&node_subject("bob")).map(format_timestamp).as_ref(),
            Some(&released["bob"][2].at)
        );
        let mut saved = history.history_to_save(WallClock(0));
        let previous_states: Vec<_> =
            saved["bob"].iter().map(|saved_change| saved_change.was.clone()).collect();
        assert_eq!(previous_states, [None, Some("joined".to_owned()), Some("live".to_owned())]);
        for saved_change in saved.values_mut().flatten() {
            saved_change.was = None;
        }
        assert_eq!(saved, released);
        let saved_later =
            history.history_to_save(parse_timestamp("2026-02-01T00:00:00.000Z").expect("a time"));
        assert_eq!(
            saved_later["bob"],
            [NodeChangeBody { was: Some("live".to_owned()), ..released["bob"][2].clone() }],
            "it says since when"
        );
    }
}
