//! How the state machine and its users act on requests.

use std::ops::Bound;
use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::kernel::{ProgramContext, ProgramKernel};
use crate::programs::request::acknowledgement::Acknowledgement;
use crate::programs::request::incoming::{
    IncomingRequests, outcome_from_error, requester_to_evict, requests_from,
};
use crate::programs::request::outgoing::{FinishedRequest, OwnRequests};
use crate::programs::request::{
    IncomingRequest, Request, RequestEntry, RequestError, RequestId, RequestOutcome, RequestsState,
    UnansweredReason,
};
use crate::state::cluster::Cluster;
use crate::state::owner::WriteBatch;
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::name::{NodeId, NodeName, drain_ids};
use crate::types::time::Time;
use crate::types::version::Version;

impl Gossiper {
    /// Asks `owner` for a change. [`poll_request_outcome`](Self::poll_request_outcome) returns the outcome, after `wait` at the latest.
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
        self.run_program::<RequestsState, _>(now, |kernel| {
            let ProgramContext { cluster, state: requests, .. } = kernel.context();
            let (slot, waiting, entry) = requests.own.prepare_request(cluster, owner, request, wait, now)?;
            kernel.write_keys(vec![entry])?;
            kernel.context().state.own.insert_pending(slot, waiting);
            Ok(waiting.id)
        })
    }

    /// The outcome of a request of this node, or why there is none.
    #[must_use]
    pub fn poll_request_outcome(&mut self) -> Option<(RequestId, Result<RequestOutcome, UnansweredReason>)> {
        self.program_context::<RequestsState>().state.own.unpolled_outcomes.pop_front()
    }

    /// Withdraws a request that is still under way, since the user no longer waits for its answer.
    pub fn withdraw_request(&mut self, now: Time, id: RequestId) {
        self.run_program::<RequestsState, _>(now, |kernel| {
            kernel.finish_requests(|own, _| own.find_by_id(id));
        });
    }
}

impl ProgramKernel<'_, RequestsState> {
    /// `owner` answered requests. This node may be waiting for some of them.
    pub(super) fn finish_answered_requests(&mut self, owner: NodeId) {
        self.finish_requests(|own, cluster| own.find_answered(cluster, owner));
    }

    /// Withdraws requests that were not answered in time.
    pub(crate) fn expire_requests(&mut self) {
        let now = self.now.moment;
        self.finish_requests(|own, _| own.find_expired(now));
    }

    /// Withdraws all requests. This node leaves, and nobody waits for later answers.
    pub(crate) fn withdraw_all_requests(&mut self) {
        self.finish_requests(|own, _| {
            own.pending.keys().map(|&slot| (slot, Err(UnansweredReason::Left))).collect()
        });
    }

    /// Ends the requests that `which` returns, and takes them out of this node's state.
    fn finish_requests(&mut self, which: impl FnOnce(&OwnRequests, &Cluster) -> Vec<FinishedRequest>) {
        let ProgramContext { cluster, own_replica: own, state: requests, .. } = self.context();
        let ends = which(&requests.own, cluster);
        if ends.is_empty() {
            return; // As mostly.
        }
        let write = requests.own.finish_requests(own, ends);
        self.delete_keys(write);
    }
}

impl Gossiper {
    /// The next question for the user, with [`RequestPolicy::Decided`](crate::RequestPolicy::Decided).
    #[must_use]
    pub fn poll_incoming_request(&mut self) -> Option<IncomingRequest> {
        self.program_context::<RequestsState>().state.incoming.unpolled_requests.pop_front()
    }

    /// Takes the user's answer to a [`IncomingRequest`]: whether the request is granted, or why not.
    pub fn handle_decision(&mut self, now: Time, question: &IncomingRequest, decision: Result<(), String>) {
        self.run_program::<RequestsState, _>(now, |kernel| {
            kernel.context().state.incoming.record_decision(question, decision);
        });
    }
}

impl ProgramKernel<'_, RequestsState> {
    fn incoming_requests(&mut self) -> &mut IncomingRequests {
        &mut self.context().state.incoming
    }

    /// In each round: answers requests that had to wait, and drops outcomes that requesters have seen.
    pub(crate) fn answer_deferred_requests(&mut self) {
        let grants = self.incoming_requests();
        let due = drain_ids(&mut grants.deferred_requesters);
        let served = grants.last_served;
        // If writes are limited, requesters take turns.
        let (before, after): (Vec<_>, Vec<_>) = due.into_iter().partition(|id| Some(*id) <= served);
        for id in after.into_iter().chain(before) {
            self.answer_requests(id);
            self.drop_seen_outcomes(id);
        }
    }

    /// Answers the requests of `id`, one after the other, as far as that can be done now.
    pub(super) fn answer_requests(&mut self, id: NodeId) {
        let wall = self.now.wall;
        let ProgramContext { cluster, own_replica: own, state: requests, .. } = self.context();
        let Some((requester, asked)) = requests_from(cluster, id, wall) else { return };
        let mut known = Acknowledgement::find(own, &requester).unwrap_or_default();
        let watermark =
            if planted!(IgnoresRequestWatermark) { RequestId::default() } else { known.watermark };
        let new = (Bound::Excluded(watermark), Bound::Unbounded);
        let is_partial = requests.incoming.is_partially_synced(cluster, id);
        let is_shown = |id| is_partial || asked.contains_key(&id);
        for (&request_id, value) in asked.range(new) {
            known.retain_outcomes(is_shown);
            if !self.answer_request(&requester, request_id, value, &mut known) {
                self.incoming_requests().deferred_requesters.insert(id);
                break;
            }
            self.incoming_requests().last_served = Some(id);
        }
        let grants = self.incoming_requests();
        let open = grants.decisions.get(&id).is_some_and(|(request, _)| asked.contains_key(request));
        if !open {
            grants.decisions.remove(&id);
        }
        if known.retain_outcomes(is_shown) {
            grants.deferred_requesters.insert(id);
        }
    }

    /// Drops the outcomes that `id` has seen, which are those of requests that it no longer shows.
    fn drop_seen_outcomes(&mut self, id: NodeId) {
        let wall = self.now.wall;
        let ProgramContext { cluster, own_replica: own, state: requests, .. } = self.context();
        let Some((requester, asked)) = requests_from(cluster, id, wall) else { return };
        let Some(mut known) = Acknowledgement::find(own, &requester) else { return };
        // A request that is missing here may still arrive.
        let is_partial = requests.incoming.is_partially_synced(cluster, id);
        if known.retain_outcomes(|id| asked.contains_key(&id))
            && (is_partial || self.write_keys(vec![known.to_entry(&requester)]).is_err())
        {
            self.incoming_requests().deferred_requesters.insert(id);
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
            Err(error) => {
                Err(RequestOutcome::Refused(format!("it is none that this node can read: {error}")))
            }
            Ok(RequestEntry { request, .. }) => {
                let ProgramContext { config, state: requests, .. } = self.context();
                let decision = requests.incoming.authorize(&config.requests, requester, id, &request);
                let Some(decision) = decision else { return false };
                let Request { key, value, lifetime, expected } = request;
                decision
                    .and_then(|()| self.check_revision(&key, expected).map_err(outcome_from_error))
                    .map(|()| (key, Entry::new_unversioned(value, lifetime, now)))
            }
        };
        let is_granted = change.is_ok();
        let told = self.write_outcome(requester, id, change, known);
        let told = match told {
            Err(WriteError::Busy { .. }) => return false,
            Err(error) if is_granted => {
                self.write_outcome(requester, id, Err(outcome_from_error(error)), known)
            }
            told => told,
        };
        // The decision is kept until then, so that the user need not be asked again.
        if told.is_ok() {
            self.incoming_requests().decisions.remove(&requester.id());
        }
        told.is_ok()
    }

    /// Writes the outcome of a request in one version, together with the change if it is granted. So a node that sees
    /// one of them sees the other, and a disk has both or neither.
    fn write_outcome(
        &mut self,
        requester: &NodeName,
        id: RequestId,
        change: Result<(Key, Entry), RequestOutcome>,
        known: &mut Acknowledgement,
    ) -> Result<Version, WriteError> {
        let ProgramContext { config, cluster, own_replica: own, .. } = self.context();
        let forgotten = requester_to_evict(config, cluster, own, known.watermark == RequestId::default())?;
        let told = |stamp| {
            let mut after = known.clone();
            after.record_outcome(
                id,
                change.clone().map_or_else(|refusal| refusal, |_| RequestOutcome::Applied(stamp)),
            );
            let entry = after.to_entry(requester);
            (
                after,
                change
                    .clone()
                    .ok()
                    .into_iter()
                    .chain([entry])
                    .chain(forgotten.clone())
                    .collect::<WriteBatch>(),
            )
        };
        // This goes first, since a collection takes a version. The write below finds out whether there is room now.
        let _ = self.ensure_capacity(&told(self.next_revision()).1);
        let stamp = self.next_revision();
        let told_of =
            if planted!(ReportsWrongOutcomeVersion) { (stamp.0, Version(stamp.1.0 - 1)) } else { stamp };
        let (after, mut write) = told(told_of);
        if planted!(WritesOutcomeBeforeChange) && change.is_ok() {
            let change = write.remove(0);
            self.write_keys(write)?;
            *known = after;
            return self.write_keys(vec![change]);
        }
        let version = self.write_keys(write)?;
        debug_assert!(version == stamp.1, "an outcome tells the version of its change");
        *known = after;
        Ok(version)
    }
}

impl ProgramKernel<'_, RequestsState> {
    /// A request of `id` is new, or gone. Its owner hears of a new one at once.
    pub(crate) fn on_request_entry_changed(&mut self, id: NodeId, value: Option<&Value>) {
        let ProgramContext { cluster, state: requests, .. } = self.context();
        if id != cluster.local_id() {
            requests.incoming.on_requests_changed(id);
        } else if let Some(posted) = value.and_then(|value| RequestEntry::decode(value).ok()) {
            self.schedule_gossip_with(posted.owner);
        }
    }

    /// The answers of `id` to the requester named `to` changed. The requester hears of new ones at once.
    pub(crate) fn on_acknowledgement_changed(&mut self, id: NodeId, to: &str, value: Option<&Value>) {
        let ProgramContext { cluster, state: requests, .. } = self.context();
        if id != cluster.local_id() {
            if to == cluster.own_endpoint().name().as_str() {
                requests.own.on_outcomes_changed(id);
            }
            return;
        }
        let is_telling = |value| Acknowledgement::decode(value).is_ok_and(|known| known.has_outcomes());
        if value.is_some_and(is_telling)
            && let Ok(name) = NodeName::new(to)
        {
            self.schedule_gossip_with(name.id());
        }
    }

    /// Ends a call: does what the requests and the answers that came in it ask for.
    pub(crate) fn process_request_changes(&mut self) {
        for owner in self.context().state.own.take_owners_with_new_outcomes() {
            self.finish_answered_requests(owner);
        }
        for id in self.context().state.incoming.take_changed_requesters() {
            self.answer_requests(id);
        }
    }
}
