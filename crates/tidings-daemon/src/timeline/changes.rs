//! The last changes of nodes, or of instances, and what each is now. Both are bounded.

use std::collections::{BTreeMap, HashMap, VecDeque};

use tidings::{Generation, Health, Key, NodeName, Registration, WallClock};
use tidings_api::time::{format_timestamp, parse_timestamp};
use tidings_api::timeline::{EvidenceBody, NodeChangeBody, TimelineChangeBody};

/// How many changes are kept of a node or an instance, how many of all, and how many bytes these may take.
const MAX_CHANGES_PER_SUBJECT: usize = 16;
const MAX_TOTAL_CHANGES: usize = 4_096;
const MAX_TOTAL_BYTES: usize = 1 << 20;
/// How many instances are followed at most. Of others, no change is kept.
const MAX_TRACKED_INSTANCES: usize = 16_384;

/// What changed: a node, or the instance at a key of it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ChangeSubject {
    pub(super) node: NodeName,
    pub(super) instance_key: Option<Key>,
}

/// What a node or an instance is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SubjectState {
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

/// A change.
#[derive(Debug, Clone)]
pub(super) struct TimelineChange {
    pub(super) changed_at: WallClock,
    pub(super) subject: ChangeSubject,
    /// The incarnation of the node.
    pub(super) generation: Generation,
    pub(super) state: SubjectState,
    pub(super) previous_state: Option<SubjectState>,
    /// What spoke for the change of a node.
    pub(super) evidence: Option<Box<EvidenceBody>>,
    /// What its registration says of an instance.
    pub(super) instance_detail: Option<Box<InstanceDetail>>,
}

#[derive(Debug, Clone)]
pub(super) struct InstanceDetail {
    pub(super) failure_reason: Option<String>,
    pub(super) zone: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) has_check: Option<bool>,
}

/// What is known of a node or an instance.
#[derive(Debug)]
struct TrackedSubject {
    state: SubjectState,
    /// Since when, if that is known.
    state_since: Option<WallClock>,
    /// Whether it is known from an earlier run of the agent alone. Then it is not counted.
    is_from_previous_run: bool,
    /// The numbers of its changes, the oldest first.
    change_ids: VecDeque<u64>,
}

/// The changes that are kept, by their numbers, and what is known now.
#[derive(Debug, Default)]
pub(super) struct ChangeHistory {
    changes_by_id: BTreeMap<u64, TimelineChange>,
    next_change_id: u64,
    total_bytes: usize,
    subjects: HashMap<ChangeSubject, TrackedSubject>,
    instance_count: usize,
    /// How many nodes are live, suspected and unreachable. The suspected ones are live, too.
    node_counts: [u32; 3],
}

impl SubjectState {
    /// Whether it is the state of a node that runs.
    pub(super) fn is_live(self) -> bool {
        matches!(self, Self::Joined | Self::Live | Self::Suspected | Self::Restarted)
    }

    /// Whether nothing is left of the node or the instance.
    pub(super) fn is_removed(self) -> bool {
        matches!(self, Self::Forgotten | Self::Deregistered)
    }

    /// Whether what began with this state goes on in the `next` one. A suspected node is live all the time.
    fn is_continued_by(self, next: Self) -> bool {
        self == next || self.is_live() && matches!(next, Self::Live | Self::Suspected)
    }

    /// The state of a node that has this name.
    fn parse_node_state(name: &str) -> Option<Self> {
        use SubjectState::{Departed, Forgotten, Joined, Live, Restarted, Suspected, Unreachable};
        let all = [Joined, Live, Suspected, Unreachable, Departed, Restarted, Forgotten];
        all.into_iter().find(|state| state.as_str() == name)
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

    /// Whether a node that is `before` now changes by this. That it is live is told of one that has just joined, too.
    pub(super) fn is_change_from(self, before: Option<Self>) -> bool {
        let was_live = before.is_some_and(Self::is_live);
        if matches!(self, Self::Joined | Self::Live) {
            !was_live || before == Some(Self::Suspected)
        } else {
            self == Self::Restarted || before != Some(self)
        }
    }
}

impl From<Health> for SubjectState {
    fn from(health: Health) -> Self {
        match health {
            Health::Passing => Self::Passing,
            Health::Failing => Self::Failing,
            Health::Maintenance => Self::Maintenance,
        }
    }
}

impl ChangeHistory {
    /// Takes over a state that began before this agent saw it. `since` is there if it counts as the beginning all the same.
    pub(super) fn set_baseline_state(
        &mut self,
        subject: ChangeSubject,
        state: SubjectState,
        since: Option<WallClock>,
    ) {
        self.set_state(&subject, state, since);
        if state.is_removed() && self.subjects.get(&subject).is_some_and(|known| known.change_ids.is_empty())
        {
            self.forget_subject(&subject);
        }
    }

    /// Adds a change, unless it is none. Returns when those happened that there is no more room for.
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

    /// Adds a change of a node that an earlier run of the agent has saved. What that run kept is kept whole.
    pub(super) fn restore_saved_change(&mut self, node: &NodeName, saved: &NodeChangeBody) {
        let subject = ChangeSubject { node: node.clone(), instance_key: None };
        // A later release may know more states.
        let (Some(state), Some(at)) =
            (SubjectState::parse_node_state(&saved.state), parse_timestamp(&saved.at))
        else {
            return;
        };
        let before = self.subjects.get(&subject);
        let generation = Generation(saved.generation.unwrap_or_default());
        let was =
            saved.was.as_deref().and_then(SubjectState::parse_node_state).or(before.map(|known| known.state));
        let since = before
            .filter(|known| known.state.is_continued_by(state))
            .map_or(Some(at), |known| known.state_since);
        let kept = self.subjects.remove(&subject).map(|known| known.change_ids).unwrap_or_default();
        self.subjects.insert(
            subject.clone(),
            TrackedSubject { state, state_since: since, is_from_previous_run: true, change_ids: kept },
        );
        let evidence = Some(Box::new(saved.evidence.clone()));
        self.store_and_evict(TimelineChange {
            generation,
            previous_state: was,
            evidence,
            ..TimelineChange::new(at, subject, state)
        });
    }

    /// Keeps a change of a node or an instance that is known. Returns when those happened that there is no more room for.
    fn store_and_evict(&mut self, change: TimelineChange) -> Vec<WallClock> {
        let mut dropped = Vec::new();
        let number = self.next_change_id;
        self.next_change_id += 1;
        let known = self.subjects.get_mut(&change.subject).expect("it was set just now");
        known.change_ids.push_back(number);
        let surplus = if known.change_ids.len() > MAX_CHANGES_PER_SUBJECT {
            known.change_ids.front().copied()
        } else {
            None
        };
        self.total_bytes += change.estimated_size();
        self.changes_by_id.insert(number, change);
        dropped.extend(surplus.and_then(|number| self.evict_change(number)));
        while self.changes_by_id.len() > MAX_TOTAL_CHANGES || self.total_bytes > MAX_TOTAL_BYTES {
            let Some((&oldest, _)) = self.changes_by_id.first_key_value() else { break };
            dropped.extend(self.evict_change(oldest));
        }
        dropped
    }

    /// Drops the oldest change of a node or an instance. Returns when it happened.
    fn evict_change(&mut self, number: u64) -> Option<WallClock> {
        let change = self.changes_by_id.remove(&number)?;
        self.total_bytes -= change.estimated_size();
        if let Some(known) = self.subjects.get_mut(&change.subject) {
            known.change_ids.pop_front();
            if known.change_ids.is_empty() && (known.state.is_removed() || known.is_from_previous_run) {
                self.forget_subject(&change.subject);
            }
        }
        Some(change.changed_at)
    }

    /// Sets what a node or an instance is. Returns whether there is room for it.
    fn set_state(&mut self, subject: &ChangeSubject, state: SubjectState, since: Option<WallClock>) -> bool {
        let known = self.subjects.get(subject);
        let counted = known.filter(|known| !known.is_from_previous_run).map(|known| known.state);
        if known.is_none() && subject.instance_key.is_some() {
            if self.instance_count >= MAX_TRACKED_INSTANCES {
                return false;
            }
            self.instance_count += 1;
        }
        self.update_node_counts(counted, state);
        match self.subjects.get_mut(subject) {
            Some(known) => {
                let since = if known.state.is_continued_by(state) { known.state_since } else { since };
                known.state = state;
                known.state_since = since;
                known.is_from_previous_run = false;
            }
            None => {
                let known = TrackedSubject {
                    state,
                    state_since: since,
                    is_from_previous_run: false,
                    change_ids: VecDeque::new(),
                };
                self.subjects.insert(subject.clone(), known);
            }
        }
        true
    }

    /// Counts a node in its new state.
    fn update_node_counts(&mut self, before: Option<SubjectState>, state: SubjectState) {
        let is = |state: SubjectState| {
            [state.is_live(), state == SubjectState::Suspected, state == SubjectState::Unreachable]
        };
        let before = before.map_or([false; 3], is);
        for ((count, was), is) in self.node_counts.iter_mut().zip(before).zip(is(state)) {
            *count = *count + u32::from(is) - u32::from(was);
        }
    }

    fn forget_subject(&mut self, subject: &ChangeSubject) {
        if self.subjects.remove(subject).is_some() && subject.instance_key.is_some() {
            self.instance_count -= 1;
        }
    }

    /// Forgets the instances of a node that is forgotten. Their changes stay.
    pub(super) fn forget_node_instances(&mut self, node: &NodeName) {
        for subject in self.present_subjects().filter(|subject| subject.node == *node) {
            let has_changes = self.subjects.get(&subject).is_some_and(|known| !known.change_ids.is_empty());
            if has_changes {
                self.set_state(&subject, SubjectState::Deregistered, None);
            } else {
                self.forget_subject(&subject);
            }
        }
    }

    pub(super) fn state(&self, subject: &ChangeSubject) -> Option<SubjectState> {
        self.subjects.get(subject).map(|known| known.state)
    }

    pub(super) fn state_since(&self, subject: &ChangeSubject) -> Option<WallClock> {
        self.subjects.get(subject)?.state_since
    }

    /// Whether only an earlier run of the agent has seen it so far.
    pub(super) fn is_from_previous_run(&self, subject: &ChangeSubject) -> bool {
        self.subjects.get(subject).is_some_and(|known| known.is_from_previous_run)
    }

    /// How many nodes are live, suspected and unreachable.
    pub(super) fn node_counts(&self) -> [u32; 3] {
        self.node_counts
    }

    /// The nodes that were suspected the last time.
    pub(super) fn suspected_nodes(&self) -> Vec<NodeName> {
        let [_, suspected, _] = self.node_counts;
        if suspected == 0 {
            return Vec::new();
        }
        let is_suspected =
            |known: &TrackedSubject| known.state == SubjectState::Suspected && !known.is_from_previous_run;
        let all = self.subjects.iter().filter(|(_, known)| is_suspected(known));
        all.map(|(subject, _)| subject.node.clone()).collect()
    }

    /// The nodes that are known, or the instances that are registered.
    pub(super) fn present_subjects(&self) -> impl Iterator<Item = ChangeSubject> + use<> {
        let is_there = |known: &TrackedSubject| !known.state.is_removed() && !known.is_from_previous_run;
        let all = self.subjects.iter().filter(|(_, known)| is_there(known));
        all.map(|(subject, _)| subject.clone()).collect::<Vec<_>>().into_iter()
    }

    /// The incarnation in which a node changed last, if that is known.
    pub(super) fn generation(&self, subject: &ChangeSubject) -> Option<Generation> {
        self.changes_for(subject).last().map(|change| change.generation).filter(|generation| generation.0 > 0)
    }

    /// The changes of a node or an instance, the oldest first.
    pub(super) fn changes_for<'a>(
        &'a self,
        subject: &ChangeSubject,
    ) -> impl Iterator<Item = &'a TimelineChange> + use<'a> {
        let kept = self.subjects.get(subject).into_iter().flat_map(|known| &known.change_ids);
        kept.filter_map(|number| self.changes_by_id.get(number))
    }

    /// What a later run of the agent has to know: the changes of each node from this time on, and the last one of nodes that are
    /// not forgotten. It says since when these are in their state.
    pub(super) fn history_to_save(&self, from: WallClock) -> BTreeMap<String, Vec<NodeChangeBody>> {
        let rows = |(subject, known): (&ChangeSubject, &TrackedSubject)| {
            let last = known.change_ids.back().filter(|_| !known.state.is_removed());
            let is_wanted = |change: &&TimelineChange| change.changed_at >= from;
            let mut rows: Vec<_> = self
                .changes_for(subject)
                .filter(is_wanted)
                .map(TimelineChange::to_node_change_body)
                .collect();
            if rows.is_empty() {
                rows.extend(
                    last.and_then(|number| self.changes_by_id.get(number))
                        .map(TimelineChange::to_node_change_body),
                );
            }
            (!rows.is_empty()).then(|| (subject.node.to_string(), rows))
        };
        self.subjects.iter().filter_map(rows).collect()
    }

    /// The changes from this time on.
    pub(super) fn changes_since(&self, from: WallClock) -> impl Iterator<Item = &TimelineChange> {
        self.changes_by_id.values().filter(move |change| change.changed_at >= from)
    }
}

impl TimelineChange {
    pub(super) fn new(at: WallClock, subject: ChangeSubject, state: SubjectState) -> Self {
        Self {
            changed_at: at,
            subject,
            generation: Generation(0),
            state,
            previous_state: None,
            evidence: None,
            instance_detail: None,
        }
    }

    /// How much memory it takes, about. Names and keys are shared with the node's state, but may outlive it there.
    fn estimated_size(&self) -> usize {
        let ChangeSubject { node, instance_key: key } = &self.subject;
        let names = node.as_str().len() + key.as_ref().map_or(0, |key| key.as_str().len());
        let detail = self.instance_detail.as_ref().map_or(0, |detail| {
            let texts = detail.failure_reason.iter().chain(&detail.zone).map(String::len).sum::<usize>();
            let pair = |(key, value): (&String, &String)| key.len() + value.len() + 2 * size_of::<String>();
            size_of::<InstanceDetail>() + texts + detail.tags.iter().map(pair).sum::<usize>()
        });
        size_of::<Self>()
            + names
            + detail
            + self.evidence.as_ref().map_or(0, |evidence| evidence.estimated_size())
    }

    /// The change of a node as its history has it.
    pub(super) fn to_node_change_body(&self) -> NodeChangeBody {
        NodeChangeBody {
            at: format_timestamp(self.changed_at),
            state: self.state.as_str().to_owned(),
            was: self.previous_state.map(|was| was.as_str().to_owned()),
            generation: Some(self.generation.0).filter(|generation| *generation > 0),
            evidence: self.evidence.as_deref().cloned().unwrap_or_default(),
        }
    }

    pub(super) fn to_timeline_change_body(&self) -> TimelineChangeBody {
        let at = format_timestamp(self.changed_at);
        let node = self.subject.node.to_string();
        let now = Some(self.state.as_str().to_owned());
        let was = self.previous_state.map(|was| was.as_str().to_owned());
        let labels = self.subject.instance_key.as_ref().and_then(|key| Registration::parse_key(key.as_str()));
        let Some((service, id)) = labels else {
            let evidence = self.evidence.as_deref().cloned().unwrap_or_default();
            return TimelineChangeBody {
                at,
                node,
                state: now,
                was,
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
            id: Some(id.to_string()),
            health: now,
            was,
            checked: detail.and_then(|detail| detail.has_check),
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

    fn node(name: &str) -> ChangeSubject {
        ChangeSubject { node: NodeName::new(name).expect("a name"), instance_key: None }
    }

    fn instance(id: usize) -> ChangeSubject {
        let key = Key::new(&format!("service/web/{id}")).expect("a key");
        ChangeSubject { instance_key: Some(key), ..node("ann") }
    }

    /// Changes the health of an instance `times` times, a millisecond apart. Returns how many changes were dropped.
    fn flap(changes: &mut ChangeHistory, subject: &ChangeSubject, times: u64, tag: usize) -> usize {
        let change = |at| {
            let state = if at % 2 == 0 { SubjectState::Failing } else { SubjectState::Passing };
            let tags = BTreeMap::from([("tag".to_owned(), "x".repeat(tag))]);
            let detail = InstanceDetail { failure_reason: None, zone: None, tags, has_check: None };
            TimelineChange {
                instance_detail: Some(Box::new(detail)),
                ..TimelineChange::new(WallClock(at), subject.clone(), state)
            }
        };
        (0..times).map(|at| changes.record_change(change(at)).len()).sum()
    }

    #[test]
    fn what_is_kept_is_bounded_in_changes_and_bytes() {
        let mut changes = ChangeHistory::default();
        assert_eq!(flap(&mut changes, &instance(0), 20, 0), 4);
        assert_eq!(
            changes.changes_since(WallClock(0)).map(|change| change.changed_at.0).collect::<Vec<_>>(),
            (4..20).collect::<Vec<_>>()
        );
        let dropped: usize = (1..=300).map(|id| flap(&mut changes, &instance(id), 16, 0)).sum();
        assert!(changes.changes_by_id.len() <= MAX_TOTAL_CHANGES && changes.total_bytes <= MAX_TOTAL_BYTES);
        assert_eq!(dropped + changes.changes_by_id.len(), 301 * 16);
        assert!((1..=300).map(|id| flap(&mut changes, &instance(id), 16, 4_096)).sum::<usize>() > 4_000);
        assert!(
            (200..260).contains(&changes.changes_by_id.len()) && changes.total_bytes <= MAX_TOTAL_BYTES,
            "{}",
            changes.changes_by_id.len()
        );
        assert_eq!(
            changes.total_bytes,
            changes.changes_by_id.values().map(TimelineChange::estimated_size).sum::<usize>()
        );
        let numbers: usize = changes.subjects.values().map(|known| known.change_ids.len()).sum();
        assert_eq!(numbers, changes.changes_by_id.len(), "each change has its number");
    }

    #[test]
    fn no_peer_can_have_more_instances_followed_than_there_is_room_for() {
        let mut changes = ChangeHistory::default();
        (0..MAX_TRACKED_INSTANCES + 9)
            .for_each(|id| changes.set_baseline_state(instance(id), SubjectState::Passing, None));
        assert_eq!(
            (changes.subjects.len(), changes.instance_count),
            (MAX_TRACKED_INSTANCES, MAX_TRACKED_INSTANCES)
        );
        let last = instance(MAX_TRACKED_INSTANCES + 1);
        assert_eq!(flap(&mut changes, &last, 1, 0), 1, "it counts as dropped");
        changes.forget_node_instances(&last.node);
        assert_eq!((changes.subjects.len(), changes.instance_count), (0, 0));
    }

    #[test]
    fn only_what_is_new_is_a_change() {
        let mut changes = ChangeHistory::default();
        let mut after = |state| {
            changes.record_change(TimelineChange::new(WallClock(changes.next_change_id), node("ann"), state));
            (changes.changes_by_id.len(), changes.node_counts())
        };
        assert_eq!(after(SubjectState::Joined), (1, [1, 0, 0]));
        assert_eq!(after(SubjectState::Live), (1, [1, 0, 0]), "who joins is live");
        assert_eq!(after(SubjectState::Suspected), (2, [1, 1, 0]));
        assert_eq!(after(SubjectState::Unreachable), (3, [0, 0, 1]));
        assert_eq!(after(SubjectState::Unreachable), (3, [0, 0, 1]));
        assert_eq!(after(SubjectState::Live), (4, [1, 0, 0]));
        assert_eq!(after(SubjectState::Departed), (5, [0, 0, 0]));
        let was: Vec<_> = changes.changes_by_id.values().map(|change| change.previous_state).collect();
        let before =
            [SubjectState::Joined, SubjectState::Suspected, SubjectState::Unreachable, SubjectState::Live]
                .map(Some);
        assert_eq!(was, [vec![None], before.to_vec()].concat());
    }

    /// What commit 23e323f, the first release, wrote into the file `history`.
    const RELEASED: &str = r#"{
        "ann": [{"at": "2026-01-01T00:00:00.000Z", "state": "departed"}],
        "bob": [
            {"at": "2026-01-01T00:00:01.000Z", "state": "joined"},
            {"at": "2026-01-01T00:00:01.005Z", "state": "live", "heard_through": "bob"},
            {"at": "2026-01-01T00:00:09.000Z", "state": "unreachable", "cause": "unanswered attempts", "phi": 8.25,
             "accusers": [{"name": "ann", "failed": 3}], "quiet_ms": 2100}
        ]
    }"#;

    #[test]
    fn what_the_first_release_has_saved_is_kept_whole() {
        let released: BTreeMap<String, Vec<NodeChangeBody>> =
            serde_json::from_str(RELEASED).expect("our format");
        let mut changes = ChangeHistory::default();
        for (name, rows) in &released {
            rows.iter().for_each(|row| changes.restore_saved_change(&node(name).node, row));
        }
        assert_eq!(changes.node_counts(), [0; 3], "nobody was met yet");
        assert_eq!(
            changes.state_since(&node("bob")).map(format_timestamp).as_ref(),
            Some(&released["bob"][2].at)
        );
        let mut kept = changes.history_to_save(WallClock(0));
        let was: Vec<_> = kept["bob"].iter().map(|row| row.was.clone()).collect();
        assert_eq!(was, [None, Some("joined".to_owned()), Some("live".to_owned())]);
        kept.values_mut().flatten().for_each(|row| row.was = None);
        assert_eq!(kept, released);
        let late = changes.history_to_save(parse_timestamp("2026-02-01T00:00:00.000Z").expect("a time"));
        assert_eq!(
            late["bob"],
            [NodeChangeBody { was: Some("live".to_owned()), ..released["bob"][2].clone() }],
            "it says since when"
        );
    }
}
