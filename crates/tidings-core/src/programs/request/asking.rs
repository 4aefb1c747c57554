//! The requests of this node: how they are asked, and what comes of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::acknowledged::Acknowledgement;
use super::{OUTSTANDING, Outcome, Place, Request, RequestEntry, RequestError, RequestId, Unanswered};
use crate::state::cluster::Cluster;
use crate::state::owner::Write;
use crate::state::replica::Replica;
use crate::types::bounds;
use crate::types::entry::{Entry, Key, Lifetime, Value, WriteError};
use crate::types::name::{NodeId, NodeName, take_all};
use crate::types::time::{Moment, Time};
use crate::types::version::Generation;

/// The requests of this node.
#[derive(Debug, Default)]
pub(super) struct OwnRequests {
    /// The last request of this node.
    last: RequestId,
    /// The requests that wait for their answers, by the slots of their entries.
    pub(super) waiting: BTreeMap<u8, OpenRequest>,
    pub(super) answers: VecDeque<(RequestId, Result<Outcome, Unanswered>)>,
    /// The owners that answered something in the present call.
    answered: BTreeSet<NodeId>,
}

/// A request under way.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenRequest {
    owner: NodeId,
    pub(super) id: RequestId,
    /// When it is withdrawn.
    until: Moment,
}

/// The end of the request in a slot.
pub(super) type End = (u8, Result<Outcome, Unanswered>);

impl OwnRequests {
    /// The requests of an earlier life that stand in the state `own` of this node. Their answers may still come.
    pub(super) fn restored(own: &Replica) -> Self {
        let mut requests = Self::default();
        for Place { slot, owner, id, until, .. } in RequestEntry::places(own) {
            requests.wait(slot, OpenRequest { owner, id, until });
        }
        requests
    }

    /// The entry that asks `owner` for a change, and the free slot that it takes.
    pub(super) fn post(
        &self,
        cluster: &Cluster,
        owner: &NodeName,
        request: Request,
        wait: Duration,
        now: Time,
    ) -> Result<(u8, OpenRequest, (Key, Entry)), RequestError> {
        let to = owner.id();
        let Some(known) = cluster.endpoint(to).filter(|_| to != cluster.me()) else {
            return Err(RequestError::UnknownOwner { owner: owner.clone() });
        };
        if request.key.is_reserved() {
            return Err(WriteError::Reserved { key: request.key }.into());
        }
        request.lifetime.check()?;
        let slots = 0..u8::try_from(OUTSTANDING).expect("it is a small number");
        let is_free = |slot: &u8| !self.waiting.contains_key(slot);
        let slot = slots.into_iter().find(is_free).ok_or(RequestError::TooMany)?;
        // The owner may remember requests from a life that this node has forgotten.
        let heard = Acknowledgement::find(known.replica(), cluster.own().name()).map(|known| known.through);
        let highest = bounds::highest_generation(now.wall);
        let heard = heard.filter(|id| id.is_believable(highest)).unwrap_or_default();
        let id = self.last.max(heard).next(cluster.own().generation());
        let key = request.key.clone();
        let len = request.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let value = RequestEntry { owner: to, id, request }.encode();
        let besides = value.as_bytes().len() - len;
        if len + besides > Value::MAX_LEN {
            return Err(WriteError::ValueTooLong { key, len, most: Value::MAX_LEN - besides }.into());
        }
        let wait = wait.clamp(Lifetime::SHORTEST, Lifetime::LONGEST);
        let entry = Entry::write(Some(value), Lifetime::ttl(wait), now.moment);
        let waiting = OpenRequest { owner: to, id, until: entry.expires };
        Ok((slot, waiting, (RequestEntry::key(slot), entry)))
    }

    /// The request in `slot` stands in this node's state.
    pub(super) fn wait(&mut self, slot: u8, waiting: OpenRequest) {
        self.last = self.last.max(waiting.id);
        self.waiting.insert(slot, waiting);
    }

    /// `owner` answered some node of this name.
    pub(super) fn hear(&mut self, owner: NodeId) {
        self.answered.insert(owner);
    }

    /// The owners that answered something since the last call of this.
    pub(super) fn take_answered(&mut self) -> Vec<NodeId> {
        take_all(&mut self.answered)
    }

    /// The requests that `owner` has answered.
    pub(super) fn answers_of(&self, cluster: &Cluster, owner: NodeId) -> Vec<End> {
        let known = cluster.endpoint(owner);
        let Some(known) =
            known.and_then(|known| Acknowledgement::find(known.replica(), cluster.own().name()))
        else {
            return Vec::new();
        };
        let answer = |(&slot, waiting): (&u8, &OpenRequest)| {
            let told = known.outcome(waiting.id).cloned().map(Ok);
            // The watermark passed this request without an outcome. It was answered, and the answer was lost.
            let lost = (waiting.id <= known.through).then_some(Err(Unanswered::Late));
            Some((slot, told.or(lost)?))
        };
        self.waiting.iter().filter(|(_, waiting)| waiting.owner == owner).filter_map(answer).collect()
    }

    /// The requests whose time is over.
    pub(super) fn late(&self, now: Moment) -> Vec<End> {
        let late = self.waiting.iter().filter(|(_, waiting)| waiting.until <= now);
        late.map(|(&slot, _)| (slot, Err(Unanswered::Late))).collect()
    }

    /// The request `id`, if it is under way.
    pub(super) fn end_of(&self, id: RequestId) -> Vec<End> {
        let slot = self.waiting.iter().find(|(_, waiting)| waiting.id == id).map(|(&slot, _)| slot);
        slot.map(|slot| (slot, Err(Unanswered::Late))).into_iter().collect()
    }

    /// Ends requests. Returns what deletes them from the state `own` of this node. Expired ones are gone already.
    pub(super) fn end(&mut self, own: &Replica, ends: Vec<End>) -> Write {
        let mut write = Write::new();
        for (slot, answer) in ends {
            let Some(waiting) = self.waiting.remove(&slot) else { continue };
            self.answers.push_back((waiting.id, answer));
            write.push((RequestEntry::key(slot), Entry::delete()));
        }
        write.retain(|(key, _)| own.shows(key));
        write
    }

    /// This node goes on in the life of `generation`, which may be lower than before. Other nodes did not believe the
    /// higher one, nor its requests.
    pub(super) fn begin_life(&mut self, generation: Generation) {
        if self.last.epoch > generation {
            self.last = RequestId::default();
        }
    }

    /// Gives up requests that were to be saved and are lost. (A request whose withdrawal is lost is over all the same.
    /// It stands until it expires.)
    pub(super) fn drop_unsaved(&mut self, own: &Replica, now: Moment) {
        let posted: BTreeMap<_, _> = RequestEntry::places(own).map(|place| (place.slot, place.id)).collect();
        let answers = &mut self.answers;
        self.waiting.retain(|slot, OpenRequest { id, until, .. }| {
            let is_posted = posted.get(slot) == Some(&*id);
            // A request that has just expired may have been told to others.
            let is_kept = is_posted || *until <= now;
            answers.extend((!is_kept).then_some((*id, Err(Unanswered::Unsaved))));
            is_kept
        });
    }

    /// How many requests are under way.
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// How many answers wait to be polled.
    pub(super) fn unpolled(&self) -> usize {
        self.answers.len()
    }

    /// When the next request is to be withdrawn.
    pub(super) fn next_end(&self) -> Option<Moment> {
        self.waiting.values().map(|waiting| waiting.until).min()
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
            let mut requests = OwnRequests { last, ..OwnRequests::default() };
            requests.begin_life(life);
            assert_eq!(requests.last, kept, "{last}");
        }
    }
}
