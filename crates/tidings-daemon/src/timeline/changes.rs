//! The last changes of nodes, or of instances, and what each is now. Both are bounded.

use std::collections::{BTreeMap, HashMap, VecDeque};

use tidings::{Generation, Health, Key, NodeName, Registration, WallClock};
use tidings_api::time::{time_of, wall_of};
use tidings_api::timeline::{ChangeBody, ChangedBody, EvidenceBody};

/// How many changes are kept of a node or an instance, how many of all, and how many bytes these may take.
const OF_ONE: usize = 16;
const OF_ALL: usize = 4_096;
const BYTES: usize = 1 << 20;
/// How many instances are followed at most. Of others, no change is kept.
const INSTANCES: usize = 16_384;

/// What changed: a node, or the instance at a key of it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Subject {
    pub(super) node: NodeName,
    pub(super) key: Option<Key>,
}

/// What a node or an instance is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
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
pub(super) struct Change {
    pub(super) at: WallClock,
    pub(super) subject: Subject,
    /// The incarnation of the node.
    pub(super) generation: Generation,
    pub(super) state: State,
    pub(super) was: Option<State>,
    /// What spoke for the change of a node.
    pub(super) evidence: Option<Box<EvidenceBody>>,
    /// What its registration says of an instance.
    pub(super) detail: Option<Box<Detail>>,
}

#[derive(Debug, Clone)]
pub(super) struct Detail {
    pub(super) reason: Option<String>,
    pub(super) zone: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) checked: Option<bool>,
}

/// What is known of a node or an instance.
#[derive(Debug)]
struct Known {
    state: State,
    /// Since when, if that is known.
    since: Option<WallClock>,
    /// Whether it is known from an earlier run of the agent alone. Then it is not counted.
    is_saved: bool,
    /// The numbers of its changes, the oldest first.
    kept: VecDeque<u64>,
}

/// The changes that are kept, by their numbers, and what is known now.
#[derive(Debug, Default)]
pub(super) struct Changes {
    all: BTreeMap<u64, Change>,
    next: u64,
    bytes: usize,
    known: HashMap<Subject, Known>,
    instances: usize,
    /// How many nodes are live, suspected and unreachable. The suspected ones are live, too.
    nodes: [u32; 3],
}

impl State {
    /// Whether it is the state of a node that runs.
    pub(super) fn is_live(self) -> bool {
        matches!(self, Self::Joined | Self::Live | Self::Suspected | Self::Restarted)
    }

    /// Whether nothing is left of the node or the instance.
    pub(super) fn is_end(self) -> bool {
        matches!(self, Self::Forgotten | Self::Deregistered)
    }

    /// Whether what began with this state goes on in the `next` one. A suspected node is live all the time.
    fn goes_on_in(self, next: Self) -> bool {
        self == next || self.is_live() && matches!(next, Self::Live | Self::Suspected)
    }

    /// The state of a node that has this name.
    fn of_node(name: &str) -> Option<Self> {
        use State::{Departed, Forgotten, Joined, Live, Restarted, Suspected, Unreachable};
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
    pub(super) fn is_new_after(self, before: Option<Self>) -> bool {
        let was_live = before.is_some_and(Self::is_live);
        if matches!(self, Self::Joined | Self::Live) {
            !was_live || before == Some(Self::Suspected)
        } else {
            self == Self::Restarted || before != Some(self)
        }
    }
}

impl From<Health> for State {
    fn from(health: Health) -> Self {
        match health {
            Health::Passing => Self::Passing,
            Health::Failing => Self::Failing,
            Health::Maintenance => Self::Maintenance,
        }
    }
}

impl Changes {
    /// Takes over a state that began before this agent saw it. `since` is there if it counts as the beginning all the same.
    pub(super) fn know(&mut self, subject: Subject, state: State, since: Option<WallClock>) {
        self.set(&subject, state, since);
        if state.is_end() && self.known.get(&subject).is_some_and(|known| known.kept.is_empty()) {
            self.forget(&subject);
        }
    }

    /// Adds a change, unless it is none. Returns when those happened that there is no more room for.
    pub(super) fn push(&mut self, mut change: Change) -> Vec<WallClock> {
        change.was = self.state(&change.subject);
        if change.generation == Generation(0) {
            change.generation = self.generation(&change.subject).unwrap_or(Generation(0));
        }
        if !change.state.is_new_after(change.was) {
            return Vec::new();
        }
        if !self.set(&change.subject, change.state, Some(change.at)) {
            return vec![change.at];
        }
        self.keep(change)
    }

    /// Adds a change of a node that an earlier run of the agent has saved. What that run kept is kept whole.
    pub(super) fn restore(&mut self, node: &NodeName, saved: &ChangeBody) {
        let subject = Subject { node: node.clone(), key: None };
        // A later release may know more states.
        let (Some(state), Some(at)) = (State::of_node(&saved.state), wall_of(&saved.at)) else { return };
        let before = self.known.get(&subject);
        let generation = Generation(saved.generation.unwrap_or_default());
        let was = saved.was.as_deref().and_then(State::of_node).or(before.map(|known| known.state));
        let since =
            before.filter(|known| known.state.goes_on_in(state)).map_or(Some(at), |known| known.since);
        let kept = self.known.remove(&subject).map(|known| known.kept).unwrap_or_default();
        self.known.insert(subject.clone(), Known { state, since, is_saved: true, kept });
        let evidence = Some(Box::new(saved.evidence.clone()));
        self.keep(Change { generation, was, evidence, ..Change::new(at, subject, state) });
    }

    /// Keeps a change of a node or an instance that is known. Returns when those happened that there is no more room for.
    fn keep(&mut self, change: Change) -> Vec<WallClock> {
        let mut dropped = Vec::new();
        let number = self.next;
        self.next += 1;
        let known = self.known.get_mut(&change.subject).expect("it was set just now");
        known.kept.push_back(number);
        let surplus = if known.kept.len() > OF_ONE { known.kept.front().copied() } else { None };
        self.bytes += change.bytes();
        self.all.insert(number, change);
        dropped.extend(surplus.and_then(|number| self.remove(number)));
        while self.all.len() > OF_ALL || self.bytes > BYTES {
            let Some((&oldest, _)) = self.all.first_key_value() else { break };
            dropped.extend(self.remove(oldest));
        }
        dropped
    }

    /// Drops the oldest change of a node or an instance. Returns when it happened.
    fn remove(&mut self, number: u64) -> Option<WallClock> {
        let change = self.all.remove(&number)?;
        self.bytes -= change.bytes();
        if let Some(known) = self.known.get_mut(&change.subject) {
            known.kept.pop_front();
            if known.kept.is_empty() && (known.state.is_end() || known.is_saved) {
                self.forget(&change.subject);
            }
        }
        Some(change.at)
    }

    /// Sets what a node or an instance is. Returns whether there is room for it.
    fn set(&mut self, subject: &Subject, state: State, since: Option<WallClock>) -> bool {
        let known = self.known.get(subject);
        let counted = known.filter(|known| !known.is_saved).map(|known| known.state);
        if known.is_none() && subject.key.is_some() {
            if self.instances >= INSTANCES {
                return false;
            }
            self.instances += 1;
        }
        self.count(counted, state);
        match self.known.get_mut(subject) {
            Some(known) => {
                let since = if known.state.goes_on_in(state) { known.since } else { since };
                known.state = state;
                known.since = since;
                known.is_saved = false;
            }
            None => {
                let known = Known { state, since, is_saved: false, kept: VecDeque::new() };
                self.known.insert(subject.clone(), known);
            }
        }
        true
    }

    /// Counts a node in its new state.
    fn count(&mut self, before: Option<State>, state: State) {
        let is = |state: State| [state.is_live(), state == State::Suspected, state == State::Unreachable];
        let before = before.map_or([false; 3], is);
        for ((count, was), is) in self.nodes.iter_mut().zip(before).zip(is(state)) {
            *count = *count + u32::from(is) - u32::from(was);
        }
    }

    fn forget(&mut self, subject: &Subject) {
        if self.known.remove(subject).is_some() && subject.key.is_some() {
            self.instances -= 1;
        }
    }

    /// Forgets the instances of a node that is forgotten. Their changes stay.
    pub(super) fn forget_all_of(&mut self, node: &NodeName) {
        for subject in self.present().filter(|subject| subject.node == *node) {
            let has_changes = self.known.get(&subject).is_some_and(|known| !known.kept.is_empty());
            if has_changes {
                self.set(&subject, State::Deregistered, None);
            } else {
                self.forget(&subject);
            }
        }
    }

    pub(super) fn state(&self, subject: &Subject) -> Option<State> {
        self.known.get(subject).map(|known| known.state)
    }

    pub(super) fn since(&self, subject: &Subject) -> Option<WallClock> {
        self.known.get(subject)?.since
    }

    /// Whether only an earlier run of the agent has seen it so far.
    pub(super) fn is_saved(&self, subject: &Subject) -> bool {
        self.known.get(subject).is_some_and(|known| known.is_saved)
    }

    /// How many nodes are live, suspected and unreachable.
    pub(super) fn nodes(&self) -> [u32; 3] {
        self.nodes
    }

    /// The nodes that were suspected the last time.
    pub(super) fn suspected(&self) -> Vec<NodeName> {
        let [_, suspected, _] = self.nodes;
        if suspected == 0 {
            return Vec::new();
        }
        let is_suspected = |known: &Known| known.state == State::Suspected && !known.is_saved;
        let all = self.known.iter().filter(|(_, known)| is_suspected(known));
        all.map(|(subject, _)| subject.node.clone()).collect()
    }

    /// The nodes that are known, or the instances that are registered.
    pub(super) fn present(&self) -> impl Iterator<Item = Subject> + use<> {
        let is_there = |known: &Known| !known.state.is_end() && !known.is_saved;
        let all = self.known.iter().filter(|(_, known)| is_there(known));
        all.map(|(subject, _)| subject.clone()).collect::<Vec<_>>().into_iter()
    }

    /// The incarnation in which a node changed last, if that is known.
    pub(super) fn generation(&self, subject: &Subject) -> Option<Generation> {
        self.of(subject).last().map(|change| change.generation).filter(|generation| generation.0 > 0)
    }

    /// The changes of a node or an instance, the oldest first.
    pub(super) fn of<'a>(&'a self, subject: &Subject) -> impl Iterator<Item = &'a Change> + use<'a> {
        let kept = self.known.get(subject).into_iter().flat_map(|known| &known.kept);
        kept.filter_map(|number| self.all.get(number))
    }

    /// What a later run of the agent has to know: the changes of each node from this time on, and the last one of nodes that are
    /// not forgotten. It says since when these are in their state.
    pub(super) fn to_save(&self, from: WallClock) -> BTreeMap<String, Vec<ChangeBody>> {
        let rows = |(subject, known): (&Subject, &Known)| {
            let last = known.kept.back().filter(|_| !known.state.is_end());
            let is_wanted = |change: &&Change| change.at >= from;
            let mut rows: Vec<_> = self.of(subject).filter(is_wanted).map(Change::row).collect();
            if rows.is_empty() {
                rows.extend(last.and_then(|number| self.all.get(number)).map(Change::row));
            }
            (!rows.is_empty()).then(|| (subject.node.to_string(), rows))
        };
        self.known.iter().filter_map(rows).collect()
    }

    /// The changes from this time on.
    pub(super) fn after(&self, from: WallClock) -> impl Iterator<Item = &Change> {
        self.all.values().filter(move |change| change.at >= from)
    }
}

impl Change {
    pub(super) fn new(at: WallClock, subject: Subject, state: State) -> Self {
        Self { at, subject, generation: Generation(0), state, was: None, evidence: None, detail: None }
    }

    /// How much memory it takes, about. Names and keys are shared with the node's state, but may outlive it there.
    fn bytes(&self) -> usize {
        let Subject { node, key } = &self.subject;
        let names = node.as_str().len() + key.as_ref().map_or(0, |key| key.as_str().len());
        let detail = self.detail.as_ref().map_or(0, |detail| {
            let texts = detail.reason.iter().chain(&detail.zone).map(String::len).sum::<usize>();
            let pair = |(key, value): (&String, &String)| key.len() + value.len() + 2 * size_of::<String>();
            size_of::<Detail>() + texts + detail.tags.iter().map(pair).sum::<usize>()
        });
        size_of::<Self>() + names + detail + self.evidence.as_ref().map_or(0, |evidence| evidence.bytes())
    }

    /// The change of a node as its history has it.
    pub(super) fn row(&self) -> ChangeBody {
        ChangeBody {
            at: time_of(self.at),
            state: self.state.as_str().to_owned(),
            was: self.was.map(|was| was.as_str().to_owned()),
            generation: Some(self.generation.0).filter(|generation| *generation > 0),
            evidence: self.evidence.as_deref().cloned().unwrap_or_default(),
        }
    }

    pub(super) fn body(&self) -> ChangedBody {
        let at = time_of(self.at);
        let node = self.subject.node.to_string();
        let now = Some(self.state.as_str().to_owned());
        let was = self.was.map(|was| was.as_str().to_owned());
        let labels = self.subject.key.as_ref().and_then(|key| Registration::labels(key.as_str()));
        let Some((service, id)) = labels else {
            let evidence = self.evidence.as_deref().cloned().unwrap_or_default();
            return ChangedBody { at, node, state: now, was, evidence, ..ChangedBody::default() };
        };
        let detail = self.detail.as_deref();
        ChangedBody {
            at,
            node,
            state: None,
            service: Some(service.to_string()),
            id: Some(id.to_string()),
            health: now,
            was,
            checked: detail.and_then(|detail| detail.checked),
            reason: detail.and_then(|detail| detail.reason.clone()),
            zone: detail.and_then(|detail| detail.zone.clone()),
            tags: Some(detail.map(|detail| detail.tags.clone()).unwrap_or_default()),
            evidence: EvidenceBody::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> Subject {
        Subject { node: NodeName::new(name).expect("a name"), key: None }
    }

    fn instance(id: usize) -> Subject {
        let key = Key::new(&format!("service/web/{id}")).expect("a key");
        Subject { key: Some(key), ..node("ann") }
    }

    /// Changes the health of an instance `times` times, a millisecond apart. Returns how many changes were dropped.
    fn flap(changes: &mut Changes, subject: &Subject, times: u64, tag: usize) -> usize {
        let change = |at| {
            let state = if at % 2 == 0 { State::Failing } else { State::Passing };
            let tags = BTreeMap::from([("tag".to_owned(), "x".repeat(tag))]);
            let detail = Detail { reason: None, zone: None, tags, checked: None };
            Change { detail: Some(Box::new(detail)), ..Change::new(WallClock(at), subject.clone(), state) }
        };
        (0..times).map(|at| changes.push(change(at)).len()).sum()
    }

    #[test]
    fn what_is_kept_is_bounded_in_changes_and_bytes() {
        let mut changes = Changes::default();
        assert_eq!(flap(&mut changes, &instance(0), 20, 0), 4);
        assert_eq!(
            changes.after(WallClock(0)).map(|change| change.at.0).collect::<Vec<_>>(),
            (4..20).collect::<Vec<_>>()
        );
        let dropped: usize = (1..=300).map(|id| flap(&mut changes, &instance(id), 16, 0)).sum();
        assert!(changes.all.len() <= OF_ALL && changes.bytes <= BYTES);
        assert_eq!(dropped + changes.all.len(), 301 * 16);
        assert!((1..=300).map(|id| flap(&mut changes, &instance(id), 16, 4_096)).sum::<usize>() > 4_000);
        assert!((200..260).contains(&changes.all.len()) && changes.bytes <= BYTES, "{}", changes.all.len());
        assert_eq!(changes.bytes, changes.all.values().map(Change::bytes).sum::<usize>());
        let numbers: usize = changes.known.values().map(|known| known.kept.len()).sum();
        assert_eq!(numbers, changes.all.len(), "each change has its number");
    }

    #[test]
    fn no_peer_can_have_more_instances_followed_than_there_is_room_for() {
        let mut changes = Changes::default();
        (0..INSTANCES + 9).for_each(|id| changes.know(instance(id), State::Passing, None));
        assert_eq!((changes.known.len(), changes.instances), (INSTANCES, INSTANCES));
        let last = instance(INSTANCES + 1);
        assert_eq!(flap(&mut changes, &last, 1, 0), 1, "it counts as dropped");
        changes.forget_all_of(&last.node);
        assert_eq!((changes.known.len(), changes.instances), (0, 0));
    }

    #[test]
    fn only_what_is_new_is_a_change() {
        let mut changes = Changes::default();
        let mut after = |state| {
            changes.push(Change::new(WallClock(changes.next), node("ann"), state));
            (changes.all.len(), changes.nodes())
        };
        assert_eq!(after(State::Joined), (1, [1, 0, 0]));
        assert_eq!(after(State::Live), (1, [1, 0, 0]), "who joins is live");
        assert_eq!(after(State::Suspected), (2, [1, 1, 0]));
        assert_eq!(after(State::Unreachable), (3, [0, 0, 1]));
        assert_eq!(after(State::Unreachable), (3, [0, 0, 1]));
        assert_eq!(after(State::Live), (4, [1, 0, 0]));
        assert_eq!(after(State::Departed), (5, [0, 0, 0]));
        let was: Vec<_> = changes.all.values().map(|change| change.was).collect();
        let before = [State::Joined, State::Suspected, State::Unreachable, State::Live].map(Some);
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
        let released: BTreeMap<String, Vec<ChangeBody>> = serde_json::from_str(RELEASED).expect("our format");
        let mut changes = Changes::default();
        for (name, rows) in &released {
            rows.iter().for_each(|row| changes.restore(&node(name).node, row));
        }
        assert_eq!(changes.nodes(), [0; 3], "nobody was met yet");
        assert_eq!(changes.since(&node("bob")).map(time_of).as_ref(), Some(&released["bob"][2].at));
        let mut kept = changes.to_save(WallClock(0));
        let was: Vec<_> = kept["bob"].iter().map(|row| row.was.clone()).collect();
        assert_eq!(was, [None, Some("joined".to_owned()), Some("live".to_owned())]);
        kept.values_mut().flatten().for_each(|row| row.was = None);
        assert_eq!(kept, released);
        let late = changes.to_save(wall_of("2026-02-01T00:00:00.000Z").expect("a time"));
        assert_eq!(
            late["bob"],
            [ChangeBody { was: Some("live".to_owned()), ..released["bob"][2].clone() }],
            "it says since when"
        );
    }
}
