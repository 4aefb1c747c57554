//! How the state machine and its users act on requests.

use std::ops::Bound;
use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::kernel::{Kernel, Parts};
use crate::programs::request::acknowledged::Acknowledgement;
use crate::programs::request::asking::{End, OwnRequests};
use crate::programs::request::granting::{Grants, asked_by, forgotten_requester, outcome};
use crate::programs::request::{
    Outcome, Question, Request, RequestEntry, RequestError, RequestId, Requests, Unanswered,
};
use crate::state::cluster::Cluster;
use crate::state::owner::Write;
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::name::{NodeId, NodeName, take_all};
use crate::types::time::Time;
use crate::types::version::Version;

impl Gossiper {
    /// Asks `owner` for a change. [`poll_answer`](Self::poll_answer) returns the outcome, after `wait` at the latest.
    /// Then the request is withdrawn.
    ///
    /// # Errors
    /// Nothing was asked. The error says why.
    pub fn request(
        &mut self,
        now: Time,
        owner: &NodeName,
        request: Request,
        wait: Duration,
    ) -> Result<RequestId, RequestError> {
        self.call::<Requests, _>(now, |kernel| {
            let Parts { cluster, data: requests, .. } = kernel.parts();
            let (slot, waiting, entry) = requests.own.post(cluster, owner, request, wait, now)?;
            kernel.put(vec![entry])?;
            kernel.parts().data.own.wait(slot, waiting);
            Ok(waiting.id)
        })
    }

    /// The outcome of a request of this node, or why there is none.
    #[must_use]
    pub fn poll_answer(&mut self) -> Option<(RequestId, Result<Outcome, Unanswered>)> {
        self.parts::<Requests>().data.own.answers.pop_front()
    }

    /// Withdraws a request that is still under way, since the user no longer waits for its answer.
    pub fn withdraw(&mut self, now: Time, id: RequestId) {
        self.call::<Requests, _>(now, |kernel| kernel.end_requests(|own, _| own.end_of(id)));
    }
}

impl Kernel<'_, Requests> {
    /// `owner` answered requests. This node may be waiting for some of them.
    pub(super) fn hear_owner(&mut self, owner: NodeId) {
        self.end_requests(|own, cluster| own.answers_of(cluster, owner));
    }

    /// Withdraws requests that were not answered in time.
    pub(crate) fn expire_requests(&mut self) {
        let now = self.now.moment;
        self.end_requests(|own, _| own.late(now));
    }

    /// Withdraws all requests. This node leaves, and nobody waits for later answers.
    pub(crate) fn withdraw_requests(&mut self) {
        self.end_requests(|own, _| own.waiting.keys().map(|&slot| (slot, Err(Unanswered::Left))).collect());
    }

    /// Ends the requests that `which` returns, and takes them out of this node's state.
    fn end_requests(&mut self, which: impl FnOnce(&OwnRequests, &Cluster) -> Vec<End>) {
        let Parts { cluster, own, data: requests, .. } = self.parts();
        let ends = which(&requests.own, cluster);
        if ends.is_empty() {
            return; // As mostly.
        }
        let write = requests.own.end(own, ends);
        self.clear(write);
    }
}

impl Gossiper {
    /// The next question for the user, with [`Policy::Decided`](crate::Policy::Decided).
    #[must_use]
    pub fn poll_question(&mut self) -> Option<Question> {
        self.parts::<Requests>().data.grants.questions.pop_front()
    }

    /// Takes the user's answer to a [`Question`]: whether the request is granted, or why not.
    pub fn handle_decision(&mut self, now: Time, question: &Question, decision: Result<(), String>) {
        self.call::<Requests, _>(now, |kernel| kernel.parts().data.grants.decided(question, decision));
    }
}

impl Kernel<'_, Requests> {
    fn grants(&mut self) -> &mut Grants {
        &mut self.parts().data.grants
    }

    /// In each round: answers requests that had to wait, and drops outcomes that requesters have seen.
    pub(crate) fn go_on_answering(&mut self) {
        let grants = self.grants();
        let due = take_all(&mut grants.due);
        let served = grants.served;
        // If writes are limited, requesters take turns.
        let (before, after): (Vec<_>, Vec<_>) = due.into_iter().partition(|id| Some(*id) <= served);
        for id in after.into_iter().chain(before) {
            self.answer_requests(id);
            self.drop_outcomes(id);
        }
    }

    /// Answers the requests of `id`, one after the other, as far as that can be done now.
    pub(super) fn answer_requests(&mut self, id: NodeId) {
        let wall = self.now.wall;
        let Parts { cluster, own, data: requests, .. } = self.parts();
        let Some((requester, asked)) = asked_by(cluster, id, wall) else { return };
        let mut known = Acknowledgement::find(own, &requester).unwrap_or_default();
        let watermark = if flaw!(WatermarkForgotten) { RequestId::default() } else { known.through };
        let new = (Bound::Excluded(watermark), Bound::Unbounded);
        let is_partial = requests.grants.is_partial(cluster, id);
        let is_shown = |id| is_partial || asked.contains_key(&id);
        for (&request_id, value) in asked.range(new) {
            known.keep(is_shown);
            if !self.answer_request(&requester, request_id, value, &mut known) {
                self.grants().due.insert(id);
                break;
            }
            self.grants().served = Some(id);
        }
        let grants = self.grants();
        let open = grants.decisions.get(&id).is_some_and(|(request, _)| asked.contains_key(request));
        if !open {
            grants.decisions.remove(&id);
        }
        if known.keep(is_shown) {
            grants.due.insert(id);
        }
    }

    /// Drops the outcomes that `id` has seen, which are those of requests that it no longer shows.
    fn drop_outcomes(&mut self, id: NodeId) {
        let wall = self.now.wall;
        let Parts { cluster, own, data: requests, .. } = self.parts();
        let Some((requester, asked)) = asked_by(cluster, id, wall) else { return };
        let Some(mut known) = Acknowledgement::find(own, &requester) else { return };
        // A request that is missing here may still arrive.
        let is_partial = requests.grants.is_partial(cluster, id);
        if known.keep(|id| asked.contains_key(&id))
            && (is_partial || self.put(vec![known.entry(&requester)]).is_err())
        {
            self.grants().due.insert(id);
        }
    }

    /// Answers one request of `requester`, if that can be done now. `known` is what this node remembers of `requester`.
    fn answer_request(
        &mut self,
        requester: &NodeName,
        id: RequestId,
        value: &Value,
        known: &mut Acknowledgement,
    ) -> bool {
        let now = self.now.moment;
        let change = match RequestEntry::decode(value) {
            Err(error) => Err(Outcome::Refused(format!("it is none that this node can read: {error}"))),
            Ok(RequestEntry { request, .. }) => {
                let Parts { config, data: requests, .. } = self.parts();
                let decision = requests.grants.decide(&config.requests, requester, id, &request);
                let Some(decision) = decision else { return false };
                let Request { key, value, lifetime, expected } = request;
                decision
                    .and_then(|()| self.expect(&key, expected).map_err(outcome))
                    .map(|()| (key, Entry::write(value, lifetime, now)))
            }
        };
        let is_granted = change.is_ok();
        let told = self.acknowledge(requester, id, change, known);
        let told = match told {
            Err(WriteError::Busy { .. }) => return false,
            Err(error) if is_granted => self.acknowledge(requester, id, Err(outcome(error)), known),
            told => told,
        };
        // The decision is kept until then, so that the user need not be asked again.
        if told.is_ok() {
            self.grants().decisions.remove(&requester.id());
        }
        told.is_ok()
    }

    /// Writes the outcome of a request in one version, together with the change if it is granted. So a node that sees
    /// one of them sees the other, and a disk has both or neither.
    fn acknowledge(
        &mut self,
        requester: &NodeName,
        id: RequestId,
        change: Result<(Key, Entry), Outcome>,
        known: &mut Acknowledgement,
    ) -> Result<Version, WriteError> {
        let Parts { config, cluster, own, .. } = self.parts();
        let forgotten = forgotten_requester(config, cluster, own, known.through == RequestId::default())?;
        let told = |stamp| {
            let mut after = known.clone();
            after.answer(id, change.clone().map_or_else(|refusal| refusal, |_| Outcome::Applied(stamp)));
            let entry = after.entry(requester);
            (
                after,
                change.clone().ok().into_iter().chain([entry]).chain(forgotten.clone()).collect::<Write>(),
            )
        };
        // This goes first, since a collection takes a version. The write below finds out whether there is room now.
        let _ = self.make_room(&told(self.next_revision()).1);
        let stamp = self.next_revision();
        let told_of = if flaw!(Misreported) { (stamp.0, Version(stamp.1.0 - 1)) } else { stamp };
        let (after, mut write) = told(told_of);
        if flaw!(AnsweredApart) && change.is_ok() {
            let change = write.remove(0);
            self.put(write)?;
            *known = after;
            return self.put(vec![change]);
        }
        let version = self.put(write)?;
        debug_assert!(version == stamp.1, "an outcome tells the version of its change");
        *known = after;
        Ok(version)
    }
}

impl Kernel<'_, Requests> {
    /// A request of `id` is new, or gone. Its owner hears of a new one at once.
    pub(crate) fn hear_request(&mut self, id: NodeId, value: Option<&Value>) {
        let Parts { cluster, data: requests, .. } = self.parts();
        if id != cluster.me() {
            requests.grants.hear(id);
        } else if let Some(posted) = value.and_then(|value| RequestEntry::decode(value).ok()) {
            self.gossip_soon(posted.owner);
        }
    }

    /// The answers of `id` to the requester named `to` changed. The requester hears of new ones at once.
    pub(crate) fn hear_answers(&mut self, id: NodeId, to: &str, value: Option<&Value>) {
        let Parts { cluster, data: requests, .. } = self.parts();
        if id != cluster.me() {
            if to == cluster.own().name().as_str() {
                requests.own.hear(id);
            }
            return;
        }
        let is_telling = |value| Acknowledgement::decode(value).is_ok_and(|known| known.is_telling());
        if value.is_some_and(is_telling)
            && let Ok(name) = NodeName::new(to)
        {
            self.gossip_soon(name.id());
        }
    }

    /// Ends a call: does what the requests and the answers that came in it ask for.
    pub(crate) fn settle_requests(&mut self) {
        for owner in self.parts().data.own.take_answered() {
            self.hear_owner(owner);
        }
        for id in self.parts().data.grants.take_changed() {
            self.answer_requests(id);
        }
    }
}
