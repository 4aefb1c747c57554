//! Checks each node's replicas and key events against the owners' true histories.
//!
//! A replica may hold only what its owner wrote (S1, S3), must never move backwards (S2), must not show
//! deleted or expired keys (S4), must be complete up to its highest version (S7), and must belong to the same
//! cluster (S8). The node's events must add up to the replica (S11).

use std::time::Duration;

use tidings_core::internal::{Body, DeltaSpan, HeartbeatState, MessageParts, Replica, SimulatorHooks};
use tidings_core::{Event, EventKind, Generation, Gossiper, Key, Message, Moment, NodeId, Value, Version};

use super::event_replay::StateFromEvents;
use super::ground_truth::IncarnationHistory;
use super::{Checker, Promise};
use crate::sim_node::NodeIndex;

/// The checker's record of what one node holds and has reported about one member, which may be the node
/// itself.
#[derive(Debug, Default)]
pub(super) struct ObservedMember {
    /// The generation and highest version of the node's replica of the member at the last check.
    pub replica_revision: (Generation, Version),
    /// The member's state as rebuilt from the node's events.
    pub state_from_events: StateFromEvents,
    /// When the node last learned of a topic message that the member published.
    pub last_publication_at: Option<Moment>,
    /// When the node last learned of a write by the member, not counting topic messages.
    pub last_non_topic_write_at: Option<Moment>,
    /// The member's heartbeat at the time when the node marked it as unreachable. `None` if that never
    /// happened, or if the member has been live again since.
    pub heartbeat_when_marked_unreachable: Option<HeartbeatState>,
    /// Whether the node has heard from the member since marking it as unreachable, either directly or through
    /// a peer's report that the member replied.
    pub had_contact_since_marked_unreachable: bool,
    /// When the node last marked the member as unreachable, and the member's generation at that time.
    pub last_marked_unreachable: Option<(Moment, Generation)>,
    /// When the node dropped the member from its lookups. `None` while lookups return the member.
    pub dropped_at: Option<Moment>,
    /// When the node last reported the member as live again without a restart.
    pub recovered_at: Option<Moment>,
    /// When the node last reported the member as live or restarted.
    pub live_since: Option<Moment>,
    /// The latest generation in which the node reported the member as departed.
    pub departed_generation: Option<Generation>,
    /// The member's death certificate, if the node has forgotten it: the last heartbeat, the earliest time at
    /// which the certificate can have been created, and its expiry time.
    pub death_certificate: Option<(HeartbeatState, Moment, Moment)>,
}

impl ObservedMember {
    /// Returns the record that remains after the node has forgotten this member. It keeps only the generation
    /// in which the member departed, and the new death certificate.
    pub(super) fn with_death_certificate(
        &self,
        heartbeat: HeartbeatState,
        created_at: Moment,
        expires_at: Moment,
    ) -> Self {
        Self {
            departed_generation: self.departed_generation,
            death_certificate: Some((heartbeat, created_at, expires_at)),
            ..Self::default()
        }
    }
}

impl Checker {
    /// Records which replicas and member states `message` may change at its receiver, so that they are
    /// checked afterwards. Called just before the message is delivered.
    pub(crate) fn on_message_received(&mut self, now: Moment, node_index: NodeIndex, message: &Message) {
        self.record_claims_about_receiver(now, node_index, message);
        self.record_name_check_reply(node_index, message);
        let all_evidence = match message.body() {
            Body::Syn(syn) => syn.evidence.as_slice(),
            Body::Ack(ack) => &ack.evidence,
            Body::Push(push) => &push.evidence,
            Body::Rumor(rumor) => &rumor.evidence,
            Body::ProbeReport(evidence) | Body::IndirectProbe(evidence) => std::slice::from_ref(evidence),
            Body::HealthNotice(_) | Body::Transfer(_) => &[],
            Body::Ack2(_) | Body::Fetch(_) | Body::FetchPieces(_) | Body::Piece(_) => &[],
            Body::NameQuery(_) | Body::NameQueryResponse(_) | Body::Refusal(_) | Body::RumorRequest(_) => &[],
            Body::Reply(_)
            | Body::Receipt(_)
            | Body::ConnectivityCheck(_)
            | Body::ConnectivityResponse(_)
            | Body::Watch
            | Body::Unwatch => &[],
        };
        let deltas = match message.body() {
            Body::Ack(ack) => ack.deltas.as_slice(),
            Body::Ack2(ack2) => &ack2.deltas,
            Body::HealthNotice(_) | Body::Transfer(_) => &[],
            Body::Push(push) => &push.deltas,
            Body::Rumor(rumor) => &rumor.deltas,
            Body::Syn(_)
            | Body::ProbeReport(_)
            | Body::IndirectProbe(_)
            | Body::Fetch(_)
            | Body::FetchPieces(_) => &[],
            Body::Piece(_)
            | Body::NameQuery(_)
            | Body::NameQueryResponse(_)
            | Body::Refusal(_)
            | Body::RumorRequest(_) => &[],
            Body::Reply(_)
            | Body::Receipt(_)
            | Body::ConnectivityCheck(_)
            | Body::ConnectivityResponse(_)
            | Body::Watch
            | Body::Unwatch => &[],
        };
        for delta in deltas {
            self.increment_coverage_counter_if("cuts", delta.through < delta.max);
            self.increment_coverage_counter_if("resets", delta.span == DeltaSpan::Reset);
        }
        let record = self.node_observations_mut(node_index);
        let acquittals = all_evidence.iter().filter(|evidence| evidence.accusers.is_empty());
        for id in acquittals.map(|evidence| evidence.heartbeat.id).chain([message.sender().id]) {
            if let Some(observed) = record
                .observed_members
                .get_mut(&id)
                .filter(|observed| observed.heartbeat_when_marked_unreachable.is_some())
            {
                observed.had_contact_since_marked_unreachable = true;
            }
        }
        record.replicas_to_recheck.extend(deltas.iter().map(|delta| delta.owner));
        if let Body::Piece(piece) = message.body() {
            record.replicas_to_recheck.push(piece.digest_entry.id);
        }
        record.needs_own_state_check |= deltas.iter().any(|delta| Some(delta.owner) == record.node_id);
    }

    fn increment_coverage_counter_if(&mut self, counter: &'static str, happened: bool) {
        if happened {
            self.increment_coverage_counter(counter);
        }
    }

    /// Checks the replica that a node holds of owner `id`, and records how far it has advanced.
    pub(super) fn check_replica(&mut self, now: Moment, node_index: NodeIndex, core: &Gossiper, id: NodeId) {
        let Some(replica) = core.replica(id) else { return };
        let revision = (replica.generation(), replica.max_version());
        let own_id = self.node_observations_mut(node_index).node_id;
        let cluster = own_id.and_then(|own_id| self.owner_history(own_id)).map(|history| &history.cluster);
        let history = self.owner_history(id).filter(|history| Some(&history.cluster) == cluster);
        let violation = match history.map(|history| history.incarnations.get(&revision.0)) {
            None => Some((Promise::S8, "belongs to no node of this cluster".to_owned())),
            Some(None) => Some((Promise::S1, format!("has generation {}, which never existed", revision.0))),
            Some(Some(incarnation)) => find_replica_violation(incarnation, now, replica, own_id == Some(id)),
        };
        if let Some((promise, description)) = violation {
            let name = self.display_name(id);
            self.record_violation(
                promise,
                now,
                node_index,
                format_args!("the node's replica of {name} {description}"),
            );
        }
        let max_bytes = 2 * core.config().max_bytes;
        if replica.bytes() > max_bytes {
            let description = format_args!(
                "the node stores {} bytes for one node, but the limit is {max_bytes}",
                replica.bytes()
            );
            self.record_violation(Promise::B1, now, node_index, description);
        }
        self.record_writes_received(node_index, id, revision.1);
        let previous_revision = self
            .node_observations_mut(node_index)
            .observed_members
            .get(&id)
            .map(|observed| observed.replica_revision);
        let incarnation = self.owner_history(id).and_then(|history| history.incarnations.get(&revision.0));
        let has_other_update = previous_revision.is_none_or(|previous_revision| {
            previous_revision.0 != revision.0
                || incarnation.is_none_or(|incarnation| {
                    !incarnation.has_only_publications_between(previous_revision.1, revision.1)
                })
        });
        let observed = self.node_observations_mut(node_index).observed_members.entry(id).or_default();
        let previous_revision = std::mem::replace(&mut observed.replica_revision, revision);
        if has_other_update {
            observed.last_non_topic_write_at = Some(now);
        } else if revision != previous_revision {
            observed.last_publication_at = Some(now);
        }
        let mismatch = observed.state_from_events.find_mismatch_with_replica(replica);
        let reported_state = observed.state_from_events.member_state;
        let actual_state = core.member_state(id);
        let is_own = own_id == Some(id);
        if revision < previous_revision && !is_own {
            let name = self.display_name(id);
            let (previous_generation, previous_version) = previous_revision;
            let description = format_args!(
                "the node's replica of {name} went back from generation/version \
                 {previous_generation}/{previous_version} to {}/{}",
                revision.0, revision.1
            );
            self.record_violation(Promise::S2, now, node_index, description);
        }
        if reported_state != actual_state && !is_own {
            let name = self.display_name(id);
            let description = format_args!(
                "the node's events say that {name} is {reported_state:?}, but the node considers it \
                 {actual_state:?}"
            );
            self.record_violation(Promise::S11, now, node_index, description);
        }
        if let Some(description) = mismatch {
            let name = self.display_name(id);
            let description =
                format_args!("the node's events about {name} do not add up to its replica: {description}");
            self.record_violation(Promise::S11, now, node_index, description);
        }
    }

    /// Checks that a node shows no value that expired long ago, and no ephemeral value of an owner that has
    /// left (promise S4). The allowed delay is generous, because a paused node may receive a value late and
    /// then pass it on.
    pub(super) fn check_expired_values_hidden(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
        id: NodeId,
    ) {
        let max_expiry_delay =
            60 * self.node_observations_mut(node_index).gossip_interval + Duration::from_secs(20);
        let Some(replica) = core.replica(id) else { return };
        let Some(incarnation) =
            self.owner_history(id).and_then(|history| history.incarnations.get(&replica.generation()))
        else {
            return;
        };
        let has_departed = replica.entry("tidings/departed").is_some();
        let stale_entry = visible_entries(replica).find(|&(key, version, _)| {
            incarnation.time_since_expiry(now, version, key) > max_expiry_delay
                || has_departed && incarnation.is_ephemeral(version, key)
        });
        if let Some((key, version, _)) = stale_entry {
            let key = key.clone();
            let name = self.display_name(id);
            let description = format_args!(
                "the node still shows the key {key} of {name}, although version {version} has expired"
            );
            self.record_violation(Promise::S4, now, node_index, description);
        }
    }

    /// Checks an event that reports a set or deleted key of owner `id`, and applies it to the state that the
    /// checker rebuilds from the node's events.
    pub(super) fn on_key_event(&mut self, now: Moment, node_index: NodeIndex, id: NodeId, event: &Event) {
        let (key, version, value) = match &event.kind {
            EventKind::Set { key, value, version } => (key, *version, Some(value)),
            EventKind::Deleted { key, version } => (key, *version, None),
            EventKind::Joined | EventKind::Live | EventKind::Unreachable { .. } | EventKind::Departed => {
                return;
            }
            EventKind::Restarted | EventKind::StreamFailed { .. } | EventKind::Forgotten { .. } => return,
        };
        let generation = event.generation;
        let view_entries = &mut self
            .node_observations_mut(node_index)
            .observed_members
            .entry(id)
            .or_default()
            .state_from_events
            .entries;
        let previous_entry = match value {
            Some(value) => view_entries.insert(key.clone(), (generation, version, value.clone())),
            None => view_entries.remove(key),
        };
        // A node may fall back to a lower generation of its own, which its peers find plausible (G3).
        let is_own = self.node_observations_mut(node_index).node_id == Some(id);
        let is_regression =
            previous_entry.as_ref().is_some_and(|(previous_generation, previous_version, _)| {
                if *previous_generation == generation {
                    *previous_version > version
                } else {
                    *previous_generation > generation && !is_own
                }
            });
        let deletes_unknown_key = previous_entry.is_none() && value.is_none();
        // An expiry is reported as a delete with the version of the expired value, so it is not a duplicate.
        let is_duplicate = value.is_some()
            && previous_entry.as_ref().is_some_and(|(previous_generation, previous_version, _)| {
                (*previous_generation, *previous_version) == (generation, version)
            });
        // A node reports its own deletes before the checker sees them in its state.
        let is_change_justified = value.is_some()
            || is_own
            || self.owner_history(id).is_none_or(|history| {
                let incarnation = history.incarnations.get(&generation);
                let is_new_incarnation = previous_entry
                    .as_ref()
                    .is_some_and(|(previous_generation, ..)| *previous_generation < generation);
                incarnation.is_none_or(|incarnation| {
                    // A key that did not survive the restart is rightly deleted, even if it was written again.
                    let is_lost = is_new_incarnation
                        && may_key_be_absent(incarnation, now, key, incarnation.initial_version);
                    is_lost || may_key_be_absent(incarnation, now, key, version)
                })
            });
        let name = self.display_name(id);
        if is_regression {
            let previous_revision = previous_entry
                .map(|(previous_generation, previous_version, _)| (previous_generation, previous_version));
            let description = format_args!(
                "the node reported the key {key} of {name} at version {version}, out of order after \
                 {previous_revision:?}"
            );
            self.record_violation(Promise::S2, now, node_index, description);
        } else if is_duplicate {
            let description =
                format_args!("the node reported version {version} of the key {key} of {name} twice");
            self.record_violation(Promise::S11, now, node_index, description);
        } else if deletes_unknown_key {
            let description = format_args!(
                "the node reported that the key {key} of {name} was deleted, but had never reported the key"
            );
            self.record_violation(Promise::S11, now, node_index, description);
        } else if !is_change_justified {
            let description = format_args!("the node lost the key {key} of {name}, which was not deleted");
            self.record_violation(Promise::S7, now, node_index, description);
        }
    }

    /// Copies a node's own keys from `replica` into the state that the checker rebuilds from that node's
    /// events. This is needed because a node emits no events for the keys that it boots with.
    pub(super) fn init_own_state_from_events(&mut self, node_index: NodeIndex, replica: &Replica) {
        let Some(own_id) = self.node_observations_mut(node_index).node_id else { return };
        let observed = self.node_observations_mut(node_index).observed_members.entry(own_id).or_default();
        observed.replica_revision = (replica.generation(), replica.max_version());
        observed.state_from_events = StateFromEvents::from_own_replica(replica);
    }
}

/// Returns whether `key` may legitimately be absent at `version` of `incarnation`: it was deleted, expired or
/// never written.
fn may_key_be_absent(incarnation: &IncarnationHistory, now: Moment, key: &Key, version: Version) -> bool {
    let writes_of_key = incarnation
        .writes
        .iter()
        .filter(|((written_version, written_key), _)| written_key == key && *written_version <= version);
    let is_removed = |((written_version, written_key), value): (&(Version, Key), &Option<Value>)| {
        value.is_none() || incarnation.may_have_expired(now, *written_version, written_key)
    };
    let mut removals = writes_of_key.map(is_removed).peekable();
    removals.peek().is_none() || removals.any(|is_removed| is_removed)
}

/// Returns the keys that applications see, with their versions and values. Skips tombstones and reserved
/// keys.
pub(super) fn visible_entries(replica: &Replica) -> impl Iterator<Item = (&Key, Version, &Value)> {
    let entries = replica.entries().filter(|(key, _)| !key.as_str().starts_with(Key::RESERVED_PREFIX));
    entries.filter_map(|(key, entry)| Some((key, entry.version, entry.value.as_ref()?)))
}

/// Compares `replica` with the history of its incarnation. Returns the first violated promise, with a
/// description.
fn find_replica_violation(
    incarnation: &IncarnationHistory,
    now: Moment,
    replica: &Replica,
    is_own: bool,
) -> Option<(Promise, String)> {
    let max_version = replica.max_version();
    if max_version > incarnation.max_version {
        return Some((
            Promise::S1,
            format!(
                "is at version {max_version}, but the owner is only at version {}",
                incarnation.max_version
            ),
        ));
    }
    for (key, entry) in replica.entries() {
        // Only the first violation is reported, because later ones may be its consequences.
        match incarnation.writes.get(&(entry.version, key.clone())) {
            Some(written_value) if incarnation.entry_matches_write(now, key, entry, written_value) => {}
            Some(_) => {
                return Some((
                    Promise::S3,
                    format!(
                        "shows a value of the key {key} that differs from what the owner wrote as version {}",
                        entry.version
                    ),
                ));
            }
            None => {
                return Some((
                    Promise::S1,
                    format!("has the key {key} at version {}, which the owner never wrote", entry.version),
                ));
            }
        }
    }
    if is_own {
        return None;
    }
    if max_version < incarnation.initial_version {
        let initial_version = incarnation.initial_version;
        let description =
            format!("is at version {max_version}, but the incarnation began at version {initial_version}");
        return Some((Promise::S7, description));
    }
    // One pass is enough, because the replica and the history are both sorted by key.
    let mut entries = replica.entries().peekable();
    for (key, (version, value)) in &incarnation.latest_writes {
        if *version > max_version {
            continue;
        }
        let mut entries_up_to_key =
            std::iter::from_fn(|| entries.next_if(|(entry_key, _)| *entry_key <= key));
        let entry = entries_up_to_key.find(|(entry_key, _)| *entry_key == key).map(|(_, entry)| entry);
        let is_collected =
            entry.is_none() && incarnation.may_have_collected_tombstone(now, key, replica.gc_version());
        let is_exact = entry.is_some_and(|entry| entry.version == *version);
        if is_exact || is_collected {
            continue;
        }
        let is_visible = entry.is_some_and(|entry| entry.value.is_some());
        if value.is_none() && is_visible {
            return Some((
                Promise::S4,
                format!(
                    "shows the key {key}, which was deleted in version {version}, although the replica is at \
                     version {max_version}"
                ),
            ));
        }
        // A missing tombstone is harmless by itself, but the replica is still required to hold it.
        return Some((
            Promise::S7,
            format!("is at version {max_version}, but lacks the key {key} written in version {version}"),
        ));
    }
    None
}
