//! What a user knows of a node from its state at one time and the events since then: S11.

use std::collections::BTreeMap;

use tidings_core::{
    Event, EventKind, Generation, Gossiper, Key, MemberState, Moment, NodeState, Replica, Value, Version,
};

use super::replicas::visible_entries;
use super::{Checker, Promise};
use crate::node::{NodeIndex, SimNode};

/// A node, as events describe it.
#[derive(Debug, Default)]
pub(super) struct EventView {
    /// The life that the node is in. `None` while nothing was told of it.
    pub generation: Option<Generation>,
    pub member_state: Option<MemberState>,
    /// The value of each key, with the life and the version of its write.
    pub entries: BTreeMap<Key, (Generation, Version, Value)>,
}

impl EventView {
    /// What a node shows of itself from the start.
    pub(super) fn from_own_replica(replica: &Replica) -> Self {
        let generation = replica.generation();
        let of_key = |(key, version, value): (&Key, Version, &Value)| {
            (key.clone(), (generation, version, value.clone()))
        };
        let shown = visible_entries(replica).map(of_key).collect();
        Self { generation: Some(generation), member_state: Some(MemberState::Live), entries: shown }
    }

    /// Takes in what `event` says of the node's life. Returns what is wrong with it, if anything is. A life begins
    /// once, after the one before it, and all other events are of the life that was told last. A node may fall back to
    /// a lower generation of its own (G3).
    pub(super) fn apply_event(&mut self, event: &Event, is_mine: bool) -> Option<String> {
        let told = self.generation;
        let now = event.generation;
        match &event.kind {
            EventKind::Joined => {
                self.generation = Some(now);
                told.map(|_| "joins twice".to_owned())
            }
            EventKind::Restarted => {
                self.generation = Some(now);
                let follows = told.is_some_and(|told| told < now || is_mine && told != now);
                (!follows).then(|| format!("begins life {now} after {told:?}"))
            }
            EventKind::Live | EventKind::Unreachable { .. } | EventKind::Departed => {
                (told != Some(now)).then(|| format!("is told of in life {now}, and was in {told:?}"))
            }
            EventKind::Set { .. } | EventKind::Deleted { .. } => {
                (told != Some(now)).then(|| format!("changes in life {now}, and was in {told:?}"))
            }
            EventKind::Forgotten { .. } => {
                told.is_none().then(|| "is forgotten, and was not known".to_owned())
            }
            EventKind::StreamFailed { .. } => None,
        }
    }

    /// Where this picture differs from `replica`, if it does.
    pub(super) fn find_mismatch(&self, replica: &Replica) -> Option<String> {
        if self.generation != Some(replica.generation()) {
            return Some(format!("its life: {:?}, and it holds {}", self.generation, replica.generation()));
        }
        let mut told = self.entries.iter();
        for (key, version, value) in visible_entries(replica) {
            match told.next() {
                Some((k, (_, v, shown))) if (k, *v, shown) == (key, version, value) => {}
                Some((k, _)) if k < key => return Some(k.to_string()),
                Some(_) | None => return Some(key.to_string()),
            }
        }
        told.next().map(|(key, _)| key.to_string())
    }

    /// Whether `state`, which the core shows its user, is the same as this picture.
    fn matches_snapshot(&self, state: &NodeState) -> bool {
        let life = state.member.generation;
        let standing = state.member.standing;
        let keys = state.entries.iter().map(|(key, shown)| (key, shown.version, &shown.value));
        let told = self.entries.iter().map(|(key, (_, version, value))| (key, *version, value));
        (self.generation, self.member_state) == (Some(life), Some(standing)) && keys.eq(told)
    }
}

impl Checker {
    /// S11: a user who is told a state once, and then the events, has what another look would show.
    pub(crate) fn check_events_match_snapshot(
        &mut self,
        now: Moment,
        place: NodeIndex,
        node: &SimNode,
        core: &Gossiper,
    ) {
        let snapshot = core.snapshot(node.local_moment(now));
        let view = self.node_record_mut(place);
        let known =
            view.observed_members.values().filter(|seen| seen.event_view.generation.is_some()).count();
        let is_told = |state: &NodeState| {
            let seen = view.observed_members.get(&state.member.name.id());
            seen.is_some_and(|seen| seen.event_view.matches_snapshot(state))
        };
        let untold =
            snapshot.nodes.iter().find(|state| !is_told(state)).map(|state| state.member.name.clone());
        if let Some(name) = untold {
            let what = format_args!("its events of {name} do not lead to what it shows");
            self.record_violation(Promise::S11, now, place, what);
        } else if known != snapshot.nodes.len() {
            let shows = snapshot.nodes.len();
            let what = format_args!("its events tell of {known} nodes, and it shows {shows}");
            self.record_violation(Promise::S11, now, place, what);
        }
    }
}
