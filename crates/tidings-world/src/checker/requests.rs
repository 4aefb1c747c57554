//! What nodes ask owners for, how often owners make the changes, and which answers the requesters get: S6, S11.

use std::collections::{BTreeMap, BTreeSet};

use tidings_core::{
    Event, EventKind, Gossiper, Key, Moment, NodeId, Replica, Request, RequestId, RequestOutcome, Revision,
    Value, Version,
};

use super::oracle::OwnerHistory;
use super::{Checker, Promise};
use crate::node::{NodeIndex, RequestAnswer};

/// The prefix of the keys under which an owner answers requests.
pub(super) const ACK_KEY_PREFIX: &str = "tidings/ack/";

/// A change that other nodes asked an owner for.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RequestedChange {
    /// How often they asked for it.
    times_requested: u32,
    /// How often the owner made it, since it last lost its memory of that.
    times_applied: u32,
}

impl RequestedChange {
    /// The owner lost its memory of the changes that it made.
    pub(super) fn reset_applied_count(&mut self) {
        self.times_applied = 0;
    }
}

/// What a process asked for, and which answers it got.
#[derive(Debug, Default)]
pub(super) struct IssuedRequests {
    pending: BTreeMap<RequestId, (NodeId, Key, Option<Value>)>,
    answered: BTreeSet<RequestId>,
}

impl OwnerHistory {
    /// Counts a write of `key` that only a request can explain, and returns whether one does. Other nodes asked for it
    /// more often than it was made so far, and `replica` has an answer in the version of the write, or in a later one.
    pub(super) fn attribute_write_to_request(
        &mut self,
        replica: &Replica,
        version: Version,
        key: &Key,
        value: Option<&Value>,
    ) -> bool {
        let answers = replica.entries().filter(|(key, _)| key.as_str().starts_with(ACK_KEY_PREFIX));
        let is_answered = answers.map(|(_, entry)| entry.version).max() >= Some(version);
        let Some(wanted) = self.requested_changes.get_mut(&(key.clone(), value.cloned())) else {
            return false;
        };
        wanted.times_applied += 1;
        // Two processes of one name may each grant it.
        wanted.times_applied <= wanted.times_requested * self.max_concurrent_processes && is_answered
    }

    /// Whether `key` may have been written as `version`, in that life or in a later one. A write that was overwritten
    /// at once, perhaps for another node, left no entry.
    fn may_have_written(&self, (life, version): Revision, key: &Key, value: &Option<Value>) -> bool {
        self.incarnations.range(life..).any(|(_, life)| {
            let is_a_change =
                |(at, key): &(Version, Key)| *at == version && !key.as_str().starts_with(ACK_KEY_PREFIX);
            let mut then = life.writes.iter().filter(|(write, _)| is_a_change(write)).peekable();
            let was_again = || life.latest_writes.get(key).is_none_or(|(newest, _)| *newest > version);
            let is_so = if then.peek().is_none() {
                was_again()
            } else {
                then.any(|((_, k), v)| k == key && v == value)
            };
            version <= life.max_version && is_so
        })
    }
}

impl Checker {
    /// A node asks `owner` for a change.
    pub(crate) fn on_request_issued(
        &mut self,
        place: NodeIndex,
        owner: NodeId,
        id: RequestId,
        request: Request,
    ) {
        let key = request.key;
        let value = request.value;
        if let Some(ghost) = self.owner_histories.get_mut(&owner) {
            ghost.requested_changes.entry((key.clone(), value.clone())).or_default().times_requested += 1;
        }
        self.node_record_mut(place).requests.pending.insert(id, (owner, key, value));
    }

    /// A node tells a change of its own. If the key was written again in the same moment, only this event shows the
    /// change. Other nodes may have asked for both.
    pub(super) fn on_own_key_event(&mut self, core: &Gossiper, me: NodeId, event: &Event) {
        let (key, value, version) = if let EventKind::Set { key, value, version } = &event.kind {
            (key, Some(value), *version)
        } else if let EventKind::Deleted { key, version } = &event.kind {
            (key, None, *version)
        } else {
            return;
        };
        let is_newer =
            |replica: &Replica| replica.entry(key.as_str()).is_none_or(|now| now.version > version);
        let Some(replica) = core.replica(me).filter(|replica| is_newer(replica)) else { return };
        let Some(ghost) = self.owner_histories.get_mut(&me) else { return };
        let is_untold = ghost
            .incarnations
            .get(&event.generation)
            .is_some_and(|life| life.is_unreported_write(version, key));
        if is_untold
            && ghost.attribute_write_to_request(replica, version, key, value)
            && let Some(life) = ghost.incarnations.get_mut(&event.generation)
        {
            life.writes.insert((version, key.clone()), value.cloned());
            // The tombstone of a deletion may be collected in the same call.
            if replica.entry(key.as_str()).is_none() {
                life.latest_writes.insert(key.clone(), (version, value.cloned()));
            }
        }
    }

    /// A node is told the outcome of a request, of this life or of an earlier one. Each outcome is told once, and is
    /// true.
    pub(crate) fn on_request_outcome(
        &mut self,
        now: Moment,
        place: NodeIndex,
        core: &Gossiper,
        (id, answer): &RequestAnswer,
    ) {
        self.count_coverage(match answer {
            Ok(RequestOutcome::Applied(_)) => "requests applied",
            Ok(RequestOutcome::NotAllowed | RequestOutcome::Absent | RequestOutcome::Refused(_)) => {
                "requests refused"
            }
            Ok(RequestOutcome::Conflict(_)) => "requests in conflict",
            Err(_) => "requests unanswered",
        });
        let asked = &mut self.node_record_mut(place).requests;
        let is_first = asked.answered.insert(*id);
        let request = asked.pending.remove(id);
        if !is_first {
            let what = format_args!("is told twice what became of its request {id}");
            return self.record_violation(Promise::S11, now, place, what);
        }
        let (Ok(RequestOutcome::Applied(stamp)), Some((owner, key, value))) = (answer, request) else {
            return;
        };
        let is_so =
            self.owner_history(owner).is_some_and(|ghost| ghost.may_have_written(*stamp, &key, &value));
        // Q4: a node that sees an outcome sees the change.
        let held = core.replica(owner).map(|replica| (replica.generation(), replica.max_version()));
        // An owner whose clock was wrong falls back (G3). Then the later life has the lower generation.
        let fell_back = self.node_records.iter().any(|view| {
            view.node_id == Some(owner) && view.own_heartbeat.is_some_and(|own| own.generation < stamp.0)
        });
        if !is_so || held < Some(*stamp) && !fell_back {
            let (generation, version) = stamp;
            let name = self.display_name(owner);
            let what =
                format_args!("is told that {name} set {key} as {generation}:{version}, and holds {held:?}");
            self.record_violation(Promise::S11, now, place, what);
        }
    }
}
