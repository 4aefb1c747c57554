//! Checks that a node's events are accurate (promise S11), by rebuilding each member's state from those
//! events as an application would.
//!
//! The rebuilt state must always equal the node's replicas and snapshots.

use std::collections::BTreeMap;

use tidings_core::internal::Replica;
use tidings_core::{
    Event, EventKind, Generation, Gossiper, Key, MemberState, Moment, NodeState, Value, Version,
};

use super::replicas::visible_entries;
use super::{Checker, Promise};
use crate::sim_node::{NodeIndex, SimNode};

/// The state of one member, rebuilt only from the events that an observing node has emitted.
#[derive(Debug, Default)]
pub(super) struct StateFromEvents {
    /// The member's current generation, or `None` if no event has introduced the member yet.
    pub generation: Option<Generation>,
    pub member_state: Option<MemberState>,
    /// The value of each key, with the generation and version in which it was written.
    pub entries: BTreeMap<Key, (Generation, Version, Value)>,
}

impl StateFromEvents {
    /// Creates the initial rebuilt state of the observing node itself, from its own replica.
    pub(super) fn from_own_replica(replica: &Replica) -> Self {
        let generation = replica.generation();
        let to_view_entry = |(key, version, value): (&Key, Version, &Value)| {
            (key.clone(), (generation, version, value.clone()))
        };
        let entries = visible_entries(replica).map(to_view_entry).collect();
        Self { generation: Some(generation), member_state: Some(MemberState::Live), entries }
    }

    /// Updates the member's generation from `event`. Returns an error message if the event is out of order.
    ///
    /// Each incarnation must be reported once and after its predecessor, and all other events must refer to
    /// the incarnation reported last. There is one exception, for events about the observing node itself
    /// (`is_own`): it may fall back to a lower generation if its clock was ahead.
    pub(super) fn apply_event(&mut self, event: &Event, is_own: bool) -> Option<String> {
        let known_generation = self.generation;
        let event_generation = event.generation;
        match &event.kind {
            EventKind::Joined => {
                self.generation = Some(event_generation);
                known_generation.map(|_| "joined twice".to_owned())
            }
            EventKind::Restarted => {
                self.generation = Some(event_generation);
                let is_valid_successor = known_generation
                    .is_some_and(|known| known < event_generation || is_own && known != event_generation);
                (!is_valid_successor).then(|| {
                    format!(
                        "restarted in generation {event_generation}, which cannot follow generation \
                         {known_generation:?}"
                    )
                })
            }
            EventKind::Live | EventKind::Unreachable { .. } | EventKind::Departed => {
                (known_generation != Some(event_generation)).then(|| {
                    format!(
                        "changed its node state in generation {event_generation}, but the last reported \
                         generation was {known_generation:?}"
                    )
                })
            }
            EventKind::Set { .. } | EventKind::Deleted { .. } => (known_generation != Some(event_generation))
                .then(|| {
                    format!(
                        "changed a key in generation {event_generation}, but the last reported generation \
                         was {known_generation:?}"
                    )
                }),
            EventKind::Forgotten { .. } => known_generation
                .is_none()
                .then(|| "was forgotten, but never reported that it joined".to_owned()),
            EventKind::StreamFailed { .. } => None,
        }
    }

    /// Compares the state rebuilt from events with `replica`. Returns the first key that differs or a
    /// description of a generation mismatch, and `None` if they agree.
    pub(super) fn find_mismatch_with_replica(&self, replica: &Replica) -> Option<String> {
        if self.generation != Some(replica.generation()) {
            return Some(format!(
                "the events give generation {:?}, but the replica has generation {}",
                self.generation,
                replica.generation()
            ));
        }
        let mut view_entries = self.entries.iter();
        for (key, version, value) in visible_entries(replica) {
            match view_entries.next() {
                Some((view_key, (_, view_version, view_value)))
                    if (view_key, *view_version, view_value) == (key, version, value) => {}
                Some((view_key, _)) if view_key < key => return Some(view_key.to_string()),
                Some(_) | None => return Some(key.to_string()),
            }
        }
        view_entries.next().map(|(key, _)| key.to_string())
    }

    /// Returns whether the state rebuilt from events equals `state`, which comes from a snapshot of the core.
    fn matches_snapshot(&self, state: &NodeState) -> bool {
        let generation = state.member.generation;
        let member_state = state.member.standing;
        let snapshot_entries = state.entries.iter().map(|(key, entry)| (key, entry.version, &entry.value));
        let view_entries = self.entries.iter().map(|(key, (_, version, value))| (key, *version, value));
        (self.generation, self.member_state) == (Some(generation), Some(member_state))
            && snapshot_entries.eq(view_entries)
    }
}

impl Checker {
    /// Checks S11 (true events): the state rebuilt from a node's events equals a fresh snapshot of that node.
    pub(crate) fn check_events_match_snapshot(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        node: &SimNode,
        core: &Gossiper,
    ) {
        let snapshot = core.snapshot(node.local_monotonic_time(now));
        let record = self.node_observations_mut(node_index);
        let reported_count = record
            .observed_members
            .values()
            .filter(|observed| observed.state_from_events.generation.is_some())
            .count();
        let matches_events = |state: &NodeState| {
            let observed = record.observed_members.get(&state.member.name.id());
            observed.is_some_and(|observed| observed.state_from_events.matches_snapshot(state))
        };
        let mismatched_name =
            snapshot.nodes.iter().find(|state| !matches_events(state)).map(|state| state.member.name.clone());
        if let Some(name) = mismatched_name {
            let description =
                format_args!("the node's events about {name} do not add up to the state in its snapshot");
            self.record_violation(Promise::S11, now, node_index, description);
        } else if reported_count != snapshot.nodes.len() {
            let snapshot_count = snapshot.nodes.len();
            let description = format_args!(
                "the node's events mention {reported_count} nodes, but its snapshot contains \
                 {snapshot_count}"
            );
            self.record_violation(Promise::S11, now, node_index, description);
        }
    }
}
