//! The public request methods, and the handlers through which the state machine runs requests.
//!
//! The first `ProgramKernel` block is the requester's side, the second is the owner's side, and the third
//! reacts to changed entries.

use std::ops::Bound;
use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::program_kernel::{ProgramContext, ProgramKernel};
use crate::programs::write_request::acknowledgement::Acknowledgement;
use crate::programs::write_request::incoming::{
    IncomingRequests, outcome_from_error, requester_eviction_tombstone, requests_from,
};
use crate::programs::write_request::outgoing::{FinishedRequest, OwnRequests};
use crate::programs::write_request::{
    IncomingRequest, Request, RequestEntry, RequestError, RequestId, RequestOutcome, RequestsState,
    UnansweredReason,
};
use crate::state::cluster::Cluster;
use crate::state::owner::WriteBatch;
use crate::types::key_value::{Entry, Key, Value, WriteError};
use crate::types::node_name::{NodeId, NodeName, drain_ids};
use crate::types::time::Time;
use crate::types::version::Version;

/// # Requests
///
/// Only its owner can write a key, so other nodes send the owner a request. The owner applies each request at
/// most once. See also [deciding requests](#deciding-requests).
impl Gossiper {
    /// Asks `owner` to change one of its keys, and returns the id of the request.
    /// [`poll_request_outcome`](Self::poll_request_outcome) returns the result once the owner has responded,
    /// or once `timeout` has passed and the request has been withdrawn.
    ///
    /// # Errors
    /// Returns a [`RequestError`], and sends nothing, if the owner is unknown, if too many requests are in
    /// progress, or if the request is invalid or cannot be written now.
    pub fn request(
        &mut self,
        now: Time,
        owner: &NodeName,
        request: Request,
        timeout: Duration,
    ) -> Result<RequestId, RequestError> {
        self.run_program::<RequestsState, _>(now, |kernel| {
            let ProgramContext { cluster, state: requests, .. } = kernel.context();
            let (slot, pending, entry) =
                requests.own.prepare_request(cluster, owner, request, timeout, now)?;
            kernel.write_keys(vec![entry])?;
            kernel.context().state.own.insert_pending(slot, pending);
            Ok(pending.id)
        })
    }

    /// Returns the next finished request of this node, with its outcome or the reason why it has none.
    /// Returns `None` if the queue is empty.
    #[must_use]
    pub fn poll_request_outcome(&mut self) -> Option<(RequestId, Result<RequestOutcome, UnansweredReason>)> {
        self.program_context::<RequestsState>().state.own.unpolled_outcomes.pop_front()
    }

    /// Withdraws a request that is still in progress, which then finishes as [`UnansweredReason::Late`]. The
    /// owner may still apply it.
    pub fn withdraw_request(&mut self, now: Time, id: RequestId) {
        self.run_program::<RequestsState, _>(now, |kernel| {
            kernel.finish_requests(|own_requests, _| own_requests.find_request_to_withdraw(id));
        });
    }
}

impl ProgramKernel<'_, RequestsState> {
    /// Finishes this node's pending requests that `owner` has answered.
    pub(super) fn finish_answered_requests(&mut self, owner: NodeId) {
        self.finish_requests(|own_requests, cluster| own_requests.find_answered(cluster, owner));
    }

    /// Withdraws requests that were not answered in time.
    pub(crate) fn expire_requests(&mut self) {
        let now = self.now.moment;
        self.finish_requests(|own_requests, _| own_requests.find_expired(now));
    }

    /// Withdraws all pending requests, because this node is leaving.
    pub(crate) fn withdraw_all_requests(&mut self) {
        self.finish_requests(|own_requests, _| {
            own_requests.pending.keys().map(|&slot| (slot, Err(UnansweredReason::Left))).collect()
        });
    }

    /// Finishes the requests that `select` returns, and deletes them from this node's state.
    fn finish_requests(&mut self, select: impl FnOnce(&OwnRequests, &Cluster) -> Vec<FinishedRequest>) {
        let ProgramContext { cluster, own_replica, state: requests, .. } = self.context();
        let finished = select(&requests.own, cluster);
        if finished.is_empty() {
            return;
        }
        let write = requests.own.finish_requests(own_replica, finished);
        self.delete_keys(write);
    }
}

/// # Deciding requests
///
/// The [`RequestPolicy`](crate::RequestPolicy) decides which [requests](#requests) this node
/// grants. With [`RequestPolicy::Decided`](crate::RequestPolicy::Decided), the application decides through
/// these methods.
impl Gossiper {
    /// Returns the next request that the application must grant or refuse with
    /// [`handle_decision`](Self::handle_decision), or `None` if the queue is empty.
    #[must_use]
    pub fn poll_incoming_request(&mut self) -> Option<IncomingRequest> {
        self.program_context::<RequestsState>().state.incoming.unpolled_requests.pop_front()
    }

    /// Reports the application's decision on `request`: `Ok` grants it, and `Err` refuses it with a reason
    /// for the requester.
    pub fn handle_decision(&mut self, now: Time, request: &IncomingRequest, decision: Result<(), String>) {
        self.run_program::<RequestsState, _>(now, |kernel| {
            kernel.context().state.incoming.record_decision(request, decision);
        });
    }
}

impl ProgramKernel<'_, RequestsState> {
    fn incoming_requests(&mut self) -> &mut IncomingRequests {
        &mut self.context().state.incoming
    }

    /// Answers the requests that were deferred, for example by flow control, and drops the outcomes that
    /// requesters have seen. Runs once per round.
    pub(crate) fn answer_deferred_requests(&mut self) {
        let incoming = self.incoming_requests();
        let deferred = drain_ids(&mut incoming.deferred_requesters);
        let last_served = incoming.last_served_requester;
        // Requesters take turns, so that none starves while flow control limits writes.
        let (served_recently, next_in_turn): (Vec<_>, Vec<_>) =
            deferred.into_iter().partition(|id| Some(*id) <= last_served);
        for requester_id in next_in_turn.into_iter().chain(served_recently) {
            self.answer_requests(requester_id);
            self.drop_delivered_outcomes(requester_id);
        }
    }

    /// Answers the requests of `requester_id` in order. If one cannot be answered now, defers it and all
    /// later ones.
    pub(super) fn answer_requests(&mut self, requester_id: NodeId) {
        let wall = self.now.wall;
        let ProgramContext { cluster, own_replica, state: requests, .. } = self.context();
        let Some((requester, pending_requests)) = requests_from(cluster, requester_id, wall) else { return };
        let mut acknowledgement = Acknowledgement::find(own_replica, &requester).unwrap_or_default();
        let watermark = if planted!(IgnoresRequestWatermark) {
            RequestId::default()
        } else {
            acknowledgement.highest_answered_id
        };
        let unanswered_range = (Bound::Excluded(watermark), Bound::Unbounded);
        let is_partially_synced = requests.incoming.is_partially_synced(cluster, requester_id);
        let is_still_pending = |request_id| is_partially_synced || pending_requests.contains_key(&request_id);
        for (&request_id, value) in pending_requests.range(unanswered_range) {
            acknowledgement.retain_outcomes(is_still_pending);
            if !self.answer_request(&requester, request_id, value, &mut acknowledgement) {
                self.incoming_requests().deferred_requesters.insert(requester_id);
                break;
            }
            self.incoming_requests().last_served_requester = Some(requester_id);
        }
        let incoming = self.incoming_requests();
        let is_decision_needed = incoming
            .application_decisions
            .get(&requester_id)
            .is_some_and(|(request_id, _)| pending_requests.contains_key(request_id));
        if !is_decision_needed {
            incoming.application_decisions.remove(&requester_id);
        }
        if acknowledgement.retain_outcomes(is_still_pending) {
            incoming.deferred_requesters.insert(requester_id);
        }
    }

    /// Drops the outcomes that the requester has seen. A requester shows that it has seen an outcome by
    /// deleting the request from its state.
    fn drop_delivered_outcomes(&mut self, requester_id: NodeId) {
        let wall = self.now.wall;
        let ProgramContext { cluster, own_replica, state: requests, .. } = self.context();
        let Some((requester, pending_requests)) = requests_from(cluster, requester_id, wall) else { return };
        let Some(mut acknowledgement) = Acknowledgement::find(own_replica, &requester) else { return };
        // While the requester's state is incomplete, a request that is missing here may still arrive.
        let is_partially_synced = requests.incoming.is_partially_synced(cluster, requester_id);
        if !acknowledgement.retain_outcomes(|id| pending_requests.contains_key(&id)) {
            return;
        }
        if is_partially_synced || self.write_keys(vec![acknowledgement.to_entry(&requester)]).is_err() {
            self.incoming_requests().deferred_requesters.insert(requester_id);
        }
    }

    /// Grants or refuses one encoded request of `requester`, and updates `acknowledgement`, this node's
    /// record of that requester's outcomes. Returns `false` if the request must wait, for example for the
    /// application's decision or for flow control.
    fn answer_request(
        &mut self,
        requester: &NodeName,
        id: RequestId,
        value: &Value,
        acknowledgement: &mut Acknowledgement,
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
        let result = match self.write_outcome(requester, id, change, acknowledgement) {
            Err(WriteError::Busy { .. }) => return false,
            Err(error) if is_granted => {
                self.write_outcome(requester, id, Err(outcome_from_error(error)), acknowledgement)
            }
            result => result,
        };
        // The decision is kept until the outcome is written, so that the application is not asked twice.
        if result.is_ok() {
            self.incoming_requests().application_decisions.remove(&requester.id());
        }
        result.is_ok()
    }

    /// Writes the outcome of a request. If the request is granted, the requested change is written atomically
    /// with the outcome, under one version. No replica or saved state can therefore hold one without the
    /// other.
    fn write_outcome(
        &mut self,
        requester: &NodeName,
        id: RequestId,
        change: Result<(Key, Entry), RequestOutcome>,
        acknowledgement: &mut Acknowledgement,
    ) -> Result<Version, WriteError> {
        let ProgramContext { config, cluster, own_replica, .. } = self.context();
        let is_new_requester = acknowledgement.highest_answered_id == RequestId::default();
        let eviction = requester_eviction_tombstone(config, cluster, own_replica, is_new_requester)?;
        let build_write = |revision| {
            let mut write = WriteBatch::new();
            let outcome = match change.clone() {
                Ok(changed_entry) => {
                    write.push(changed_entry);
                    RequestOutcome::Applied(revision)
                }
                Err(refusal) => refusal,
            };
            let mut updated = acknowledgement.clone();
            updated.record_outcome(id, outcome);
            write.push(updated.to_entry(requester));
            write.extend(eviction.clone());
            (updated, write)
        };
        // Space is freed first, because collecting tombstones uses up a version and the outcome must name the
        // right one. Any error is reported by the real write below.
        let (_, trial_write) = build_write(self.next_revision());
        let _ = self.ensure_capacity(&trial_write);
        let revision = self.next_revision();
        let reported_revision = if planted!(ReportsWrongOutcomeVersion) {
            (revision.0, Version(revision.1.0 - 1))
        } else {
            revision
        };
        let (updated, mut write) = build_write(reported_revision);
        if planted!(WritesOutcomeBeforeChange) && change.is_ok() {
            let change = write.remove(0);
            self.write_keys(write)?;
            *acknowledgement = updated;
            return self.write_keys(vec![change]);
        }
        let version = self.write_keys(write)?;
        debug_assert!(version == revision.1, "an outcome tells the version of its change");
        *acknowledgement = updated;
        Ok(version)
    }
}

impl ProgramKernel<'_, RequestsState> {
    /// Handles a request that node `id` has added or removed. If this node itself has added the request,
    /// schedules an immediate exchange with the key's owner.
    pub(crate) fn on_request_entry_changed(&mut self, id: NodeId, value: Option<&Value>) {
        let ProgramContext { cluster, state: requests, .. } = self.context();
        if id != cluster.local_id() {
            requests.incoming.on_requests_changed(id);
        } else if let Some(request_entry) = value.and_then(|value| RequestEntry::decode(value).ok()) {
            self.schedule_gossip_with(request_entry.owner);
        }
    }

    /// Handles a change of the acknowledgement (the record of outcomes) that owner `id` keeps for
    /// `requester`. If this node is the owner and has written new outcomes, schedules an immediate exchange
    /// with the requester.
    pub(crate) fn on_acknowledgement_changed(&mut self, id: NodeId, requester: &str, value: Option<&Value>) {
        let ProgramContext { cluster, state: requests, .. } = self.context();
        if id != cluster.local_id() {
            if requester == cluster.own_endpoint().name().as_str() {
                requests.own.on_outcomes_changed(id);
            }
            return;
        }
        let has_outcomes = |value| {
            Acknowledgement::decode(value)
                .is_ok_and(|acknowledgement| acknowledgement.has_retained_outcomes())
        };
        if value.is_some_and(has_outcomes)
            && let Ok(name) = NodeName::new(requester)
        {
            self.schedule_gossip_with(name.id());
        }
    }

    /// Processes other nodes' write requests, and the outcomes of this node's own, that arrived during the
    /// current `Gossiper` call. Runs at the end of each call.
    pub(crate) fn process_request_changes(&mut self) {
        for owner in self.context().state.own.take_owners_with_new_outcomes() {
            self.finish_answered_requests(owner);
        }
        for id in self.context().state.incoming.take_changed_requesters() {
            self.answer_requests(id);
        }
    }
}
