//! The requester's side of requests: allocates slots and ids, and matches outcomes to pending requests.
//!
//! A request stays in this node's state until the owner's acknowledgement answers it, it times out, or it is
//! withdrawn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::acknowledgement::Acknowledgement;
use super::{
    MAX_PENDING_REQUESTS, Request, RequestEntry, RequestError, RequestId, RequestOutcome, RequestSlot,
    UnansweredReason,
};
use crate::state::cluster::Cluster;
use crate::state::owner::WriteBatch;
use crate::state::replica::Replica;
use crate::types::counter_plausibility;
use crate::types::key_value::{Entry, Key, Lifetime, Value, WriteError};
use crate::types::node_name::{NodeId, NodeName, drain_ids};
use crate::types::time::{Moment, Time};
use crate::types::version::Generation;

/// This node's pending requests, and their results that have not been polled yet.
#[derive(Debug, Default)]
pub(super) struct OwnRequests {
    /// The id of this node's most recent request.
    last_id: RequestId,
    /// The requests that await an outcome, keyed by slot (the number of the reserved key that holds the
    /// request).
    pub(super) pending: BTreeMap<u8, PendingRequest>,
    pub(super) unpolled_outcomes: VecDeque<(RequestId, Result<RequestOutcome, UnansweredReason>)>,
    /// The owners whose record of outcomes for this node's requests changed during the current `Gossiper`
    /// call.
    owners_with_new_outcomes: BTreeSet<NodeId>,
}

/// A request of this node that awaits its outcome.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingRequest {
    owner: NodeId,
    pub(super) id: RequestId,
    /// When the request times out and is withdrawn.
    deadline: Moment,
}

/// A request that has ended: the number of the key (slot) that held it, and its result.
pub(super) type FinishedRequest = (u8, Result<RequestOutcome, UnansweredReason>);

impl OwnRequests {
    /// Restores the requests that an earlier incarnation left in `own_replica`, because their outcomes may
    /// still arrive.
    pub(super) fn from_replica(own_replica: &Replica) -> Self {
        let mut requests = Self::default();
        for RequestSlot { slot, owner, id, expires_at: deadline, .. } in
            RequestEntry::occupied_slots(own_replica)
        {
            requests.insert_pending(slot, PendingRequest { owner, id, deadline });
        }
        requests
    }

    /// Validates `request` and assigns it a free slot (one of this node's numbered request keys) and an id.
    /// Returns the slot, the pending request and the entry to write, without changing any state.
    pub(super) fn prepare_request(
        &self,
        cluster: &Cluster,
        owner: &NodeName,
        request: Request,
        timeout: Duration,
        now: Time,
    ) -> Result<(u8, PendingRequest, (Key, Entry)), RequestError> {
        let owner_id = owner.id();
        let Some(owner_endpoint) = cluster.endpoint(owner_id).filter(|_| owner_id != cluster.local_id())
        else {
            return Err(RequestError::UnknownOwner { owner: owner.clone() });
        };
        if request.key.is_reserved() {
            return Err(WriteError::Reserved { key: request.key }.into());
        }
        request.lifetime.validate()?;
        let slot_count = u8::try_from(MAX_PENDING_REQUESTS).expect("the request limit fits into a u8");
        let is_free = |slot: &u8| !self.pending.contains_key(slot);
        let slot = (0..slot_count).find(is_free).ok_or(RequestError::TooMany)?;
        // The owner may remember requests from an incarnation that this node has no record of, and the new id
        // must be above those.
        let watermark = Acknowledgement::find(owner_endpoint.replica(), cluster.own_endpoint().name())
            .map(|acknowledgement| acknowledgement.highest_answered_id);
        let max_generation = counter_plausibility::max_plausible_generation(now.wall);
        let watermark = watermark.filter(|id| id.is_plausible(max_generation)).unwrap_or_default();
        let id = self.last_id.max(watermark).next(cluster.own_endpoint().generation());
        let key = request.key.clone();
        let value_len = request.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let encoded = RequestEntry { owner: owner_id, id, request }.encode();
        let overhead = encoded.as_bytes().len() - value_len;
        if value_len + overhead > Value::MAX_LEN {
            return Err(
                WriteError::ValueTooLong { key, len: value_len, most: Value::MAX_LEN - overhead }.into()
            );
        }
        let timeout = timeout.clamp(Lifetime::MIN_TTL, Lifetime::MAX_TTL);
        let entry = Entry::new_unversioned(Some(encoded), Lifetime::ttl(timeout), now.moment);
        let pending = PendingRequest { owner: owner_id, id, deadline: entry.expires };
        Ok((slot, pending, (RequestEntry::slot_key(slot), entry)))
    }

    /// Records that the request in `slot` has been written to this node's state.
    pub(super) fn insert_pending(&mut self, slot: u8, pending: PendingRequest) {
        self.last_id = self.last_id.max(pending.id);
        self.pending.insert(slot, pending);
    }

    /// Records that `owner` has changed the entry in which it reports the outcomes of this node's requests.
    pub(super) fn on_outcomes_changed(&mut self, owner: NodeId) {
        self.owners_with_new_outcomes.insert(owner);
    }

    /// Removes and returns the owners whose record of outcomes for this node's requests has changed since the
    /// last call.
    pub(super) fn take_owners_with_new_outcomes(&mut self) -> Vec<NodeId> {
        drain_ids(&mut self.owners_with_new_outcomes)
    }

    /// Returns the pending requests that `owner` has answered, with their results.
    pub(super) fn find_answered(&self, cluster: &Cluster, owner: NodeId) -> Vec<FinishedRequest> {
        let Some(endpoint) = cluster.endpoint(owner) else { return Vec::new() };
        let Some(acknowledgement) = Acknowledgement::find(endpoint.replica(), cluster.own_endpoint().name())
        else {
            return Vec::new();
        };
        let answer = |(&slot, pending): (&u8, &PendingRequest)| match acknowledgement.outcome(pending.id) {
            Some(outcome) => Some((slot, Ok(outcome.clone()))),
            // The watermark has passed this request, but its outcome is no longer held.
            None if pending.id <= acknowledgement.highest_answered_id => {
                Some((slot, Err(UnansweredReason::Late)))
            }
            None => None,
        };
        self.pending.iter().filter(|(_, pending)| pending.owner == owner).filter_map(answer).collect()
    }

    /// Returns the pending requests that have timed out.
    pub(super) fn find_expired(&self, now: Moment) -> Vec<FinishedRequest> {
        let expired = self.pending.iter().filter(|(_, pending)| pending.deadline <= now);
        expired.map(|(&slot, _)| (slot, Err(UnansweredReason::Late))).collect()
    }

    /// Returns a list with only request `id`, marked as having ended without an outcome. The list is empty if
    /// the request is not pending.
    pub(super) fn find_request_to_withdraw(&self, id: RequestId) -> Vec<FinishedRequest> {
        let slot = self.pending.iter().find(|(_, pending)| pending.id == id).map(|(&slot, _)| slot);
        slot.map(|slot| (slot, Err(UnansweredReason::Late))).into_iter().collect()
    }

    /// Queues the results of the `finished` requests, and returns the write that deletes their entries.
    /// Entries that have already expired are left out.
    pub(super) fn finish_requests(
        &mut self,
        own_replica: &Replica,
        finished: Vec<FinishedRequest>,
    ) -> WriteBatch {
        let mut write = WriteBatch::new();
        for (slot, result) in finished {
            let Some(pending) = self.pending.remove(&slot) else { continue };
            self.unpolled_outcomes.push_back((pending.id, result));
            write.push((RequestEntry::slot_key(slot), Entry::new_tombstone()));
        }
        write.retain(|(key, _)| own_replica.has_value(key));
        write
    }

    /// Restarts the request ids if their epoch (the highest generation so far) is above the new `generation`.
    /// That happens when this node lowers its generation because peers refused it as too far in the future.
    /// Those peers also refused the requests made in it.
    pub(super) fn begin_incarnation(&mut self, generation: Generation) {
        if self.last_id.epoch > generation {
            self.last_id = RequestId::default();
        }
    }

    /// Handles a failed save: each request whose entry was lost ends as [`UnansweredReason::Unsaved`]. If the
    /// save lost the withdrawal of a request, that request stays finished, and its entry remains until it
    /// expires.
    pub(super) fn drop_unsaved(&mut self, own_replica: &Replica, now: Moment) {
        let stored_ids: BTreeMap<_, _> =
            RequestEntry::occupied_slots(own_replica).map(|slot| (slot.slot, slot.id)).collect();
        self.pending.retain(|slot, pending| {
            let is_stored = stored_ids.get(slot) == Some(&pending.id);
            // A request that has just expired is missing too, but it may have been sent.
            let is_kept = is_stored || pending.deadline <= now;
            if !is_kept {
                self.unpolled_outcomes.push_back((pending.id, Err(UnansweredReason::Unsaved)));
            }
            is_kept
        });
    }

    /// Returns the number of pending requests.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the number of results that have not been polled yet.
    pub(super) fn unpolled_count(&self) -> usize {
        self.unpolled_outcomes.len()
    }

    /// Returns when the next pending request times out, or `None` if there is none.
    pub(super) fn next_expiry(&self) -> Option<Moment> {
        self.pending.values().map(|pending| pending.deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Request ids continue across incarnations. They restart only if the generation recorded in the last id
    /// (its epoch) is above the new generation.
    #[test]
    fn request_ids_reset_when_the_generation_is_lowered() {
        let generation = Generation(1_800_000_000);
        let id_in_epoch = |epoch| RequestId { epoch: Generation(epoch), sequence: 7 };
        for (last_id, expected_id) in [
            (id_in_epoch(generation.0 - 1), id_in_epoch(generation.0 - 1)),
            (id_in_epoch(generation.0), id_in_epoch(generation.0)),
            (id_in_epoch(generation.0 + 1), RequestId::default()),
        ] {
            let mut requests = OwnRequests { last_id, ..OwnRequests::default() };
            requests.begin_incarnation(generation);
            assert_eq!(requests.last_id, expected_id, "{last_id}");
        }
    }
}
