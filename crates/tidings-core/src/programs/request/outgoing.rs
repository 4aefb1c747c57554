//! The requests of this node: how they are asked, and what comes of them.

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
use crate::types::entry::{Entry, Key, Lifetime, Value, WriteError};
use crate::types::name::{NodeId, NodeName, drain_ids};
use crate::types::plausibility;
use crate::types::time::{Moment, Time};
use crate::types::version::Generation;

/// The requests of this node.
#[derive(Debug, Default)]
pub(super) struct OwnRequests {
    /// The last request of this node.
    last_id: RequestId,
    /// The requests that wait for their answers, by the slots of their entries.
    pub(super) pending: BTreeMap<u8, PendingRequest>,
    pub(super) unpolled_outcomes: VecDeque<(RequestId, Result<RequestOutcome, UnansweredReason>)>,
    /// The owners that answered something in the present call.
    owners_with_new_outcomes: BTreeSet<NodeId>,
}

/// A request under way.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingRequest {
    owner: NodeId,
    pub(super) id: RequestId,
    /// When it is withdrawn.
    deadline: Moment,
}

/// The end of the request in a slot.
pub(super) type FinishedRequest = (u8, Result<RequestOutcome, UnansweredReason>);

impl OwnRequests {
    /// The requests of an earlier life that stand in the state `own` of this node. Their answers may still come.
    pub(super) fn from_replica(own: &Replica) -> Self {
        let mut requests = Self::default();
        for RequestSlot { slot, owner, id, expires_at: until, .. } in RequestEntry::occupied_slots(own) {
            requests.insert_pending(slot, PendingRequest { owner, id, deadline: until });
        }
        requests
    }

    /// The entry that asks `owner` for a change, and the free slot that it takes.
    pub(super) fn prepare_request(
        &self,
        cluster: &Cluster,
        owner: &NodeName,
        request: Request,
        wait: Duration,
        now: Time,
    ) -> Result<(u8, PendingRequest, (Key, Entry)), RequestError> {
        let to = owner.id();
        let Some(known) = cluster.endpoint(to).filter(|_| to != cluster.local_id()) else {
            return Err(RequestError::UnknownOwner { owner: owner.clone() });
        };
        if request.key.is_reserved() {
            return Err(WriteError::Reserved { key: request.key }.into());
        }
        request.lifetime.validate()?;
        let slots = 0..u8::try_from(MAX_PENDING_REQUESTS).expect("it is a small number");
        let is_free = |slot: &u8| !self.pending.contains_key(slot);
        let slot = slots.into_iter().find(is_free).ok_or(RequestError::TooMany)?;
        // The owner may remember requests from a life that this node has forgotten.
        let heard = Acknowledgement::find(known.replica(), cluster.own_endpoint().name())
            .map(|known| known.watermark);
        let highest = plausibility::max_plausible_generation(now.wall);
        let heard = heard.filter(|id| id.is_plausible(highest)).unwrap_or_default();
        let id = self.last_id.max(heard).next(cluster.own_endpoint().generation());
        let key = request.key.clone();
        let len = request.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let value = RequestEntry { owner: to, id, request }.encode();
        let besides = value.as_bytes().len() - len;
        if len + besides > Value::MAX_LEN {
            return Err(WriteError::ValueTooLong { key, len, most: Value::MAX_LEN - besides }.into());
        }
        let wait = wait.clamp(Lifetime::MIN_TTL, Lifetime::MAX_TTL);
        let entry = Entry::new_unversioned(Some(value), Lifetime::ttl(wait), now.moment);
        let waiting = PendingRequest { owner: to, id, deadline: entry.expires };
        Ok((slot, waiting, (RequestEntry::slot_key(slot), entry)))
    }

    /// The request in `slot` stands in this node's state.
    pub(super) fn insert_pending(&mut self, slot: u8, waiting: PendingRequest) {
        self.last_id = self.last_id.max(waiting.id);
        self.pending.insert(slot, waiting);
    }

    /// `owner` answered some node of this name.
    pub(super) fn on_outcomes_changed(&mut self, owner: NodeId) {
        self.owners_with_new_outcomes.insert(owner);
    }

    /// The owners that answered something since the last call of this.
    pub(super) fn take_owners_with_new_outcomes(&mut self) -> Vec<NodeId> {
        drain_ids(&mut self.owners_with_new_outcomes)
    }

    /// The requests that `owner` has answered.
    pub(super) fn find_answered(&self, cluster: &Cluster, owner: NodeId) -> Vec<FinishedRequest> {
        let known = cluster.endpoint(owner);
        let Some(known) =
            known.and_then(|known| Acknowledgement::find(known.replica(), cluster.own_endpoint().name()))
        else {
            return Vec::new();
        };
        let answer = |(&slot, waiting): (&u8, &PendingRequest)| {
            let told = known.outcome(waiting.id).cloned().map(Ok);
            // The watermark passed this request without an outcome. It was answered, and the answer was lost.
            let lost = (waiting.id <= known.watermark).then_some(Err(UnansweredReason::Late));
            Some((slot, told.or(lost)?))
        };
        self.pending.iter().filter(|(_, waiting)| waiting.owner == owner).filter_map(answer).collect()
    }

    /// The requests whose time is over.
    pub(super) fn find_expired(&self, now: Moment) -> Vec<FinishedRequest> {
        let late = self.pending.iter().filter(|(_, waiting)| waiting.deadline <= now);
        late.map(|(&slot, _)| (slot, Err(UnansweredReason::Late))).collect()
    }

    /// The request `id`, if it is under way.
    pub(super) fn find_by_id(&self, id: RequestId) -> Vec<FinishedRequest> {
        let slot = self.pending.iter().find(|(_, waiting)| waiting.id == id).map(|(&slot, _)| slot);
        slot.map(|slot| (slot, Err(UnansweredReason::Late))).into_iter().collect()
    }

    /// Ends requests. Returns what deletes them from the state `own` of this node. Expired ones are gone already.
    pub(super) fn finish_requests(&mut self, own: &Replica, ends: Vec<FinishedRequest>) -> WriteBatch {
        let mut write = WriteBatch::new();
        for (slot, answer) in ends {
            let Some(waiting) = self.pending.remove(&slot) else { continue };
            self.unpolled_outcomes.push_back((waiting.id, answer));
            write.push((RequestEntry::slot_key(slot), Entry::new_tombstone()));
        }
        write.retain(|(key, _)| own.has_value(key));
        write
    }

    /// This node goes on in the life of `generation`, which may be lower than before. Other nodes did not believe the
    /// higher one, nor its requests.
    pub(super) fn begin_incarnation(&mut self, generation: Generation) {
        if self.last_id.epoch > generation {
            self.last_id = RequestId::default();
        }
    }

    /// Gives up requests that were to be saved and are lost. (A request whose withdrawal is lost is over all the same.
    /// It stands until it expires.)
    pub(super) fn drop_unsaved(&mut self, own: &Replica, now: Moment) {
        let posted: BTreeMap<_, _> =
            RequestEntry::occupied_slots(own).map(|place| (place.slot, place.id)).collect();
        let answers = &mut self.unpolled_outcomes;
        self.pending.retain(|slot, PendingRequest { id, deadline: until, .. }| {
            let is_posted = posted.get(slot) == Some(&*id);
            // A request that has just expired may have been told to others.
            let is_kept = is_posted || *until <= now;
            answers.extend((!is_kept).then_some((*id, Err(UnansweredReason::Unsaved))));
            is_kept
        });
    }

    /// How many requests are under way.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// How many answers wait to be polled.
    pub(super) fn unpolled_count(&self) -> usize {
        self.unpolled_outcomes.len()
    }

    /// When the next request is to be withdrawn.
    pub(super) fn next_expiry(&self) -> Option<Moment> {
        self.pending.values().map(|waiting| waiting.deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers go on from life to life, unless they are from a life that no other node believed.
    #[test]
    fn numbers_beyond_belief_are_given_up() {
        let life = Generation(1_800_000_000);
        let last = |epoch| RequestId { epoch: Generation(epoch), sequence: 7 };
        for (last, kept) in [
            (last(life.0 - 1), last(life.0 - 1)),
            (last(life.0), last(life.0)),
            (last(life.0 + 1), RequestId::default()),
        ] {
            let mut requests = OwnRequests { last_id: last, ..OwnRequests::default() };
            requests.begin_incarnation(life);
            assert_eq!(requests.last_id, kept, "{last}");
        }
    }
}
