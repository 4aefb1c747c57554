//! The owner's side of requests: tracks which requesters need attention, and applies the request policy.
//!
//! The requests themselves are in the requesters' replicas, and their outcomes are in this node's own state.
//! This module holds only the bookkeeping between the two.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::acknowledgement::Acknowledgement;
use super::{IncomingRequest, MAX_REQUESTERS, Request, RequestEntry, RequestId, RequestOutcome};
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::change_request_policy::RequestPolicy;
use crate::types::config::Config;
use crate::types::key_value::{Entry, Key, Value, WriteError};
use crate::types::node_name::{NodeId, NodeName, drain_ids};
use crate::types::time::WallClock;
use crate::types::version::Version;
use crate::types::{counter_plausibility, state_size};

/// An owner's records of request outcomes (acknowledgements) may use at most its `max_bytes` limit divided by
/// this number.
const ACKNOWLEDGEMENT_BYTES_DIVISOR: usize = 16;

/// The owner's bookkeeping for requests from other nodes.
#[derive(Debug, Default)]
pub(super) struct IncomingRequests {
    /// The requesters whose requests changed during the current `Gossiper` call.
    changed_requesters: BTreeSet<NodeId>,
    /// The requesters to check again in the next round.
    pub(super) deferred_requesters: BTreeSet<NodeId>,
    /// The requester that was answered most recently, so that the others go first in the next round.
    pub(super) last_served_requester: Option<NodeId>,
    /// The new or restarted nodes whose state has not been fully replicated yet, each with its highest
    /// version at the time it was discovered.
    partially_synced_nodes: BTreeMap<NodeId, Version>,
    /// For each requester, the request that was passed to the application, and the decision (`None` until it
    /// is made).
    pub(super) application_decisions: BTreeMap<NodeId, (RequestId, Option<Result<(), String>>)>,
    pub(super) unpolled_requests: VecDeque<IncomingRequest>,
}

impl IncomingRequests {
    /// Records that the requests of node `id` have changed.
    pub(super) fn on_requests_changed(&mut self, id: NodeId) {
        self.changed_requesters.insert(id);
    }

    /// Removes and returns the requesters whose requests have changed since the last call.
    pub(super) fn take_changed_requesters(&mut self) -> Vec<NodeId> {
        drain_ids(&mut self.changed_requesters)
    }

    /// Records that node `id` is new or has restarted, with state up to `target_version`. If this node holds
    /// request outcomes for node `id`, the next round drops the outcomes that node `id` has already seen.
    pub(super) fn on_remote_incarnation(
        &mut self,
        cluster: &Cluster,
        own_replica: &Replica,
        id: NodeId,
        target_version: Version,
    ) {
        if cluster.endpoint(id).is_some_and(|endpoint| endpoint.max_version() < target_version) {
            self.partially_synced_nodes.insert(id, target_version);
        } else {
            self.partially_synced_nodes.remove(&id);
        }
        let acknowledgement =
            cluster.endpoint(id).and_then(|endpoint| Acknowledgement::find(own_replica, endpoint.name()));
        if acknowledgement.is_some_and(|acknowledgement| acknowledgement.has_retained_outcomes()) {
            self.deferred_requesters.insert(id);
        }
    }

    /// Drops the bookkeeping for the forgotten node `id`.
    pub(super) fn forget_node(&mut self, id: NodeId) {
        self.partially_synced_nodes.remove(&id);
        self.application_decisions.remove(&id);
    }

    /// Schedules the requests of all nodes to be examined again, because a failed save may have lost their
    /// outcomes.
    pub(super) fn recheck_all_requesters(&mut self, cluster: &Cluster) {
        self.deferred_requesters =
            cluster.endpoints().ids().iter().copied().filter(|id| *id != cluster.local_id()).collect();
    }

    /// Returns the number of requests that the application has not polled yet.
    pub(super) fn unpolled_count(&self) -> usize {
        self.unpolled_requests.len()
    }

    /// Returns whether the state of node `id` is still being replicated, so that it may hold requests that
    /// have not arrived here.
    pub(super) fn is_partially_synced(&mut self, cluster: &Cluster, id: NodeId) -> bool {
        let Some(&target_version) = self.partially_synced_nodes.get(&id) else { return false };
        let is_partial = cluster.endpoint(id).is_some_and(|endpoint| endpoint.max_version() < target_version);
        if !is_partial {
            self.partially_synced_nodes.remove(&id);
        }
        is_partial
    }

    /// Applies `policy` to a request. Returns `Ok` if it is granted, the outcome if it is refused, and `None`
    /// while the application has not decided. Queues a new request for the application if the policy requires
    /// that.
    pub(super) fn authorize(
        &mut self,
        policy: &RequestPolicy,
        requester: &NodeName,
        id: RequestId,
        request: &Request,
    ) -> Option<Result<(), RequestOutcome>> {
        if request.key.is_reserved() {
            return Some(Err(RequestOutcome::NotAllowed));
        }
        if let Some(is_granted) = policy.allows_key(&request.key) {
            return Some(if is_granted { Ok(()) } else { Err(RequestOutcome::NotAllowed) });
        }
        let (pending_id, decision) = self.application_decisions.entry(requester.id()).or_default();
        if *pending_id != id {
            *pending_id = id;
            *decision = None;
            let incoming_request =
                IncomingRequest { requester: requester.clone(), id, request: request.clone() };
            self.unpolled_requests.push_back(incoming_request);
        }
        decision.clone().map(|decision| decision.map_err(RequestOutcome::Refused))
    }

    /// Records the application's `decision` on `incoming_request`. Does nothing if that request no longer
    /// awaits a decision.
    pub(super) fn record_decision(
        &mut self,
        incoming_request: &IncomingRequest,
        decision: Result<(), String>,
    ) {
        let id = incoming_request.requester.id();
        let pending = self
            .application_decisions
            .get_mut(&id)
            .filter(|(pending_id, _)| *pending_id == incoming_request.id);
        if let Some((_, recorded)) = pending {
            *recorded = Some(decision);
            self.changed_requesters.insert(id);
        }
    }
}

/// Returns the name of node `id`, and its encoded requests that are addressed to this node. Returns `None` if
/// the node is unknown.
pub(super) fn requests_from(
    cluster: &Cluster,
    id: NodeId,
    wall: WallClock,
) -> Option<(NodeName, BTreeMap<RequestId, Value>)> {
    let endpoint = cluster.endpoint(id)?;
    let local_id = cluster.local_id();
    let max_generation = counter_plausibility::max_plausible_generation(wall);
    let addressed_to_self = RequestEntry::occupied_slots(endpoint.replica())
        .filter(|slot| slot.owner == local_id && slot.id.epoch <= max_generation)
        .map(|slot| (slot.id, slot.encoded_request.clone()));
    Some((endpoint.name().clone(), addressed_to_self.collect()))
}

/// Returns a tombstone that evicts one requester's acknowledgement (its record of outcomes), if an eviction
/// is needed. It is needed if the acknowledgements exceed their byte limit, or if a new requester would
/// exceed [`MAX_REQUESTERS`].
///
/// An acknowledgement can be evicted only if it holds no outcomes and its requester is not a known node.
/// Returns an error if an eviction is needed and no acknowledgement qualifies.
pub(super) fn requester_eviction_tombstone(
    config: &Config,
    cluster: &Cluster,
    own_replica: &Replica,
    is_new_requester: bool,
) -> Result<Option<(Key, Entry)>, WriteError> {
    let max_bytes = config.max_bytes / ACKNOWLEDGEMENT_BYTES_DIVISOR;
    let acknowledgements = || {
        own_replica
            .entries_with_prefix(Key::CHANGE_RESPONSE_PREFIX)
            .filter_map(|(key, entry)| Some((key, entry.value.as_ref()?)))
    };
    let total_bytes: usize =
        acknowledgements().map(|(key, value)| state_size::key_value_bytes(key, Some(value))).sum();
    let error = if is_new_requester && acknowledgements().count() >= MAX_REQUESTERS {
        WriteError::TooManyKeys { most: MAX_REQUESTERS }
    } else if total_bytes > max_bytes {
        WriteError::TooManyBytes { most: max_bytes }
    } else {
        return Ok(None);
    };
    let is_evictable = |(key, value): &(&Key, &Value)| {
        let name =
            key.as_str().strip_prefix(Key::CHANGE_RESPONSE_PREFIX).and_then(|name| NodeName::new(name).ok());
        let is_known = name.is_some_and(|name| cluster.endpoint(name.id()).is_some());
        !is_known
            && !Acknowledgement::decode(value)
                .is_ok_and(|acknowledgement| acknowledgement.has_retained_outcomes())
    };
    let (key, _) = acknowledgements().find(is_evictable).ok_or(error)?;
    Ok(Some((key.clone(), Entry::new_tombstone())))
}

/// Converts a write error into the outcome that tells the requester why its change was refused.
pub(super) fn outcome_from_error(error: WriteError) -> RequestOutcome {
    if let WriteError::Conflict { current, .. } = error {
        RequestOutcome::Conflict(current)
    } else if matches!(error, WriteError::Absent { .. }) {
        RequestOutcome::Absent
    } else {
        RequestOutcome::Refused(error.to_string())
    }
}
