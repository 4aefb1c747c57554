//! Checks change requests, by which one node asks another (the owner) to set or delete one of the owner's
//! keys.
//!
//! An owner may apply a change no more often than it was requested (promise S6). A requester must receive
//! exactly one outcome, which must be true (S11).

use std::collections::{BTreeMap, BTreeSet};

use tidings_core::internal::{Replica, SimulatorHooks};
use tidings_core::{
    Event, EventKind, Gossiper, Key, Moment, NodeId, Request, RequestId, RequestOutcome, Revision, Value,
    Version,
};

use super::ground_truth::OwnerHistory;
use super::{Checker, Promise};
use crate::sim_node::{NodeIndex, RequestAnswer};

/// The prefix of the reserved keys under which an owner publishes the outcomes of other nodes' requests to
/// change its keys.
pub(super) const ACK_KEY_PREFIX: &str = "tidings/ack/";

/// How often one particular change was requested from an owner, and how often the owner applied it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RequestedChangeCounts {
    /// The number of requests for this change.
    times_requested: u32,
    /// The number of times that the owner has applied this change since it last lost its saved state.
    times_applied: u32,
}

impl RequestedChangeCounts {
    /// Resets the applied count, because the owner has lost its saved state and may apply the change again.
    pub(super) fn reset_applied_count(&mut self) {
        self.times_applied = 0;
    }
}

/// The change requests that one process has issued, divided into pending and answered ones.
#[derive(Debug, Default)]
pub(super) struct IssuedChangeRequests {
    pending: BTreeMap<RequestId, (NodeId, Key, Option<Value>)>,
    answered: BTreeSet<RequestId>,
}

impl OwnerHistory {
    /// Returns whether another node's change request explains the owner's write of `value` to `key`, and
    /// counts the write as one application of that change. This requires that the change was not applied more
    /// often than requested (per process running under the owner's name), and that the owner's `replica`
    /// holds a request outcome written at `version` or later.
    pub(super) fn attribute_write_to_request(
        &mut self,
        replica: &Replica,
        version: Version,
        key: &Key,
        value: Option<&Value>,
    ) -> bool {
        let outcomes = replica.entries().filter(|(key, _)| key.as_str().starts_with(ACK_KEY_PREFIX));
        let is_answered = outcomes.map(|(_, entry)| entry.version).max() >= Some(version);
        let Some(change) = self.requested_changes.get_mut(&(key.clone(), value.cloned())) else {
            return false;
        };
        change.times_applied += 1;
        // Two processes with the same name may each grant the request.
        change.times_applied <= change.times_requested * self.max_concurrent_processes && is_answered
    }

    /// Returns whether `value` may have been written to `key` at `version`, in `generation` or a later one. A
    /// write that was overwritten immediately, for example by another request, leaves no trace in the
    /// history.
    fn may_have_written(&self, (generation, version): Revision, key: &Key, value: &Option<Value>) -> bool {
        self.incarnations.range(generation..).any(|(_, incarnation)| {
            let is_change_at_version = |(written_version, key): &(Version, Key)| {
                *written_version == version && !key.as_str().starts_with(ACK_KEY_PREFIX)
            };
            let mut changes_at_version =
                incarnation.writes.iter().filter(|(write, _)| is_change_at_version(write)).peekable();
            let was_overwritten = || {
                incarnation.latest_writes.get(key).is_none_or(|(newest_version, _)| *newest_version > version)
            };
            let matches_write = if changes_at_version.peek().is_none() {
                was_overwritten()
            } else {
                changes_at_version
                    .any(|((_, written_key), written_value)| written_key == key && written_value == value)
            };
            version <= incarnation.max_version && matches_write
        })
    }
}

impl Checker {
    /// Records that the node at `node_index` has sent a change request to `owner`.
    pub(crate) fn on_request_issued(
        &mut self,
        node_index: NodeIndex,
        owner: NodeId,
        id: RequestId,
        request: Request,
    ) {
        let key = request.key;
        let value = request.value;
        if let Some(history) = self.owner_histories.get_mut(&owner) {
            history.requested_changes.entry((key.clone(), value.clone())).or_default().times_requested += 1;
        }
        self.node_observations_mut(node_index).issued_change_requests.pending.insert(id, (owner, key, value));
    }

    /// Records a requested change that the owner applied and then overwrote within the same step, so that
    /// only the owner's own `event` shows it. This happens when the owner grants two requests for the same
    /// key in one step.
    pub(super) fn on_own_key_event(&mut self, core: &Gossiper, own_id: NodeId, event: &Event) {
        let (key, value, version) = if let EventKind::Set { key, value, version } = &event.kind {
            (key, Some(value), *version)
        } else if let EventKind::Deleted { key, version } = &event.kind {
            (key, None, *version)
        } else {
            return;
        };
        let is_overwritten =
            |replica: &Replica| replica.entry(key.as_str()).is_none_or(|entry| entry.version > version);
        let Some(replica) = core.replica(own_id).filter(|replica| is_overwritten(replica)) else { return };
        let Some(history) = self.owner_histories.get_mut(&own_id) else { return };
        let is_unreported = history
            .incarnations
            .get(&event.generation)
            .is_some_and(|incarnation| incarnation.is_unrecorded_write(version, key));
        if is_unreported
            && history.attribute_write_to_request(replica, version, key, value)
            && let Some(incarnation) = history.incarnations.get_mut(&event.generation)
        {
            incarnation.writes.insert((version, key.clone()), value.cloned());
            // The tombstone of a delete may be collected in the same step.
            if replica.entry(key.as_str()).is_none() {
                incarnation.latest_writes.insert(key.clone(), (version, value.cloned()));
            }
        }
    }

    /// Checks the outcome of a change request that the node issued in this or an earlier incarnation. Each
    /// outcome must be reported only once, and a change that is reported as applied must really have been
    /// written.
    pub(crate) fn on_request_outcome(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
        (id, outcome): &RequestAnswer,
    ) {
        self.increment_coverage_counter(match outcome {
            Ok(RequestOutcome::Applied(_)) => "requests applied",
            Ok(RequestOutcome::NotAllowed | RequestOutcome::Absent | RequestOutcome::Refused(_)) => {
                "requests refused"
            }
            Ok(RequestOutcome::Conflict(_)) => "requests in conflict",
            Err(_) => "requests unanswered",
        });
        let requests = &mut self.node_observations_mut(node_index).issued_change_requests;
        let is_first_outcome = requests.answered.insert(*id);
        let request = requests.pending.remove(id);
        if !is_first_outcome {
            let description = format_args!("the node received the outcome of its change request {id} twice");
            self.record_violation(Promise::S11, now, node_index, description);
            return;
        }
        let (Ok(RequestOutcome::Applied(revision)), Some((owner, key, value))) = (outcome, request) else {
            return;
        };
        let was_written = self
            .owner_history(owner)
            .is_some_and(|history| history.may_have_written(*revision, &key, &value));
        // A node that sees an outcome must also see the change (Q4).
        let held_revision = core.replica(owner).map(|replica| (replica.generation(), replica.max_version()));
        // An owner whose clock was ahead falls back (G3), so its later incarnation has the lower generation.
        let fell_back = self.node_observations.iter().any(|record| {
            record.node_id == Some(owner)
                && record.last_checked_heartbeat.is_some_and(|heartbeat| heartbeat.generation < revision.0)
        });
        if !was_written || held_revision < Some(*revision) && !fell_back {
            let (generation, version) = revision;
            let name = self.display_name(owner);
            let description = format_args!(
                "the node was told that {name} set the key {key} at {generation}:{version}, but its replica \
                 has {held_revision:?}"
            );
            self.record_violation(Promise::S11, now, node_index, description);
        }
    }
}
