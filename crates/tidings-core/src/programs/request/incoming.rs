//! Requests of other nodes: which ones this node grants, and what it answers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::acknowledgement::Acknowledgement;
use super::{IncomingRequest, MAX_REQUESTERS, Request, RequestEntry, RequestId, RequestOutcome};
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::name::{NodeId, NodeName, drain_ids};
use crate::types::request_policy::RequestPolicy;
use crate::types::time::WallClock;
use crate::types::version::Version;
use crate::types::{plausibility, state_size};

/// An owner spends at most one part in this many of its allowed bytes on remembering requesters.
const ACKNOWLEDGEMENT_BYTES_DIVISOR: usize = 16;

/// What this node keeps of the requests to it. The rest stands in its own state, and in those of the requesters.
#[derive(Debug, Default)]
pub(super) struct IncomingRequests {
    /// The requesters whose requests changed in the present call.
    changed_requesters: BTreeSet<NodeId>,
    /// The requesters to look at again in the next round, and the requester that was last given an answer.
    pub(super) deferred_requesters: BTreeSet<NodeId>,
    pub(super) last_served: Option<NodeId>,
    /// Nodes that became known, or began a life, and whose state has not all arrived. Each has the version up to which
    /// there was state at that time.
    partially_synced: BTreeMap<NodeId, Version>,
    /// The request of each node on which the user decides, and the decision, once there is one.
    pub(super) decisions: BTreeMap<NodeId, (RequestId, Option<Result<(), String>>)>,
    pub(super) unpolled_requests: VecDeque<IncomingRequest>,
}

impl IncomingRequests {
    /// The requests of `id` changed.
    pub(super) fn on_requests_changed(&mut self, id: NodeId) {
        self.changed_requesters.insert(id);
    }

    /// The requesters whose requests changed since the last call of this.
    pub(super) fn take_changed_requesters(&mut self) -> Vec<NodeId> {
        drain_ids(&mut self.changed_requesters)
    }

    /// `id` became known, or is in a new life, and had state up to version `max` then. Outcomes that it has seen
    /// meanwhile are to be dropped.
    pub(super) fn on_remote_incarnation(
        &mut self,
        cluster: &Cluster,
        own: &Replica,
        id: NodeId,
        max: Version,
    ) {
        if cluster.endpoint(id).is_some_and(|endpoint| endpoint.max_version() < max) {
            self.partially_synced.insert(id, max);
        } else {
            self.partially_synced.remove(&id); // Mostly all of its state came at once.
        }
        let known = cluster.endpoint(id).and_then(|endpoint| Acknowledgement::find(own, endpoint.name()));
        if known.is_some_and(|known| known.has_outcomes()) {
            self.deferred_requesters.insert(id);
        }
    }

    /// Drops what a forgotten node asked for.
    pub(super) fn forget_node(&mut self, id: NodeId) {
        self.partially_synced.remove(&id);
        self.decisions.remove(&id);
    }

    /// Looks at all requests again, since writes that were to be saved are lost. Answers may have been among them.
    pub(super) fn recheck_all_requesters(&mut self, cluster: &Cluster) {
        self.deferred_requesters =
            cluster.endpoints().ids().iter().copied().filter(|id| *id != cluster.local_id()).collect();
    }

    /// How many questions wait to be polled.
    pub(super) fn unpolled_count(&self) -> usize {
        self.unpolled_requests.len()
    }

    /// Whether `id` may show a request that has not arrived here yet.
    pub(super) fn is_partially_synced(&mut self, cluster: &Cluster, id: NodeId) -> bool {
        let Some(&max) = self.partially_synced.get(&id) else { return false };
        let is_partial = cluster.endpoint(id).is_some_and(|endpoint| endpoint.max_version() < max);
        if !is_partial {
            self.partially_synced.remove(&id);
        }
        is_partial
    }

    /// Whether a request is granted, or why not. `None` while the user has not decided.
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
            return Some(is_granted.then_some(()).ok_or(RequestOutcome::NotAllowed));
        }
        let (asked, decided) = self.decisions.entry(requester.id()).or_default();
        if *asked != id {
            *asked = id;
            *decided = None;
            let question = IncomingRequest { requester: requester.clone(), id, request: request.clone() };
            self.unpolled_requests.push_back(question);
        }
        decided.clone().map(|decided| decided.map_err(RequestOutcome::Refused))
    }

    /// The user decided on `question`, if that is still open.
    pub(super) fn record_decision(&mut self, question: &IncomingRequest, decision: Result<(), String>) {
        let id = question.requester.id();
        let open = self.decisions.get_mut(&id).filter(|(asked, _)| *asked == question.id);
        if let Some((_, decided)) = open {
            *decided = Some(decision);
            self.changed_requesters.insert(id);
        }
    }
}

/// The requests that `id` makes of this node, and has not withdrawn.
pub(super) fn requests_from(
    cluster: &Cluster,
    id: NodeId,
    wall: WallClock,
) -> Option<(NodeName, BTreeMap<RequestId, Value>)> {
    let endpoint = cluster.endpoint(id)?;
    let me = cluster.local_id();
    let highest = plausibility::max_plausible_generation(wall);
    let to_me = RequestEntry::occupied_slots(endpoint.replica())
        .filter(|place| place.owner == me && place.id.epoch <= highest)
        .map(|place| (place.id, place.encoded_request.clone()));
    Some((endpoint.name().clone(), to_me.collect()))
}

/// The requester to forget, if this node remembers too much in its state `own`: too many bytes, or too many requesters
/// while `is_new` says that another one comes. The one that goes is not known here, and waits for no outcome.
pub(super) fn requester_to_evict(
    config: &Config,
    cluster: &Cluster,
    own: &Replica,
    is_new: bool,
) -> Result<Option<(Key, Entry)>, WriteError> {
    let most = config.max_bytes / ACKNOWLEDGEMENT_BYTES_DIVISOR;
    let remembered = || {
        own.entries_with_prefix(Key::ACK_PREFIX).filter_map(|(key, entry)| Some((key, entry.value.as_ref()?)))
    };
    let bytes: usize = remembered().map(|(key, value)| state_size::key_value_bytes(key, Some(value))).sum();
    let refused = if is_new && remembered().count() >= MAX_REQUESTERS {
        WriteError::TooManyKeys { most: MAX_REQUESTERS }
    } else if bytes > most {
        WriteError::TooManyBytes { most }
    } else {
        return Ok(None);
    };
    let is_over = |(key, value): &(&Key, &Value)| {
        let name = key.as_str().strip_prefix(Key::ACK_PREFIX).and_then(|name| NodeName::new(name).ok());
        let is_known = name.is_some_and(|name| cluster.endpoint(name.id()).is_some());
        !is_known && !Acknowledgement::decode(value).is_ok_and(|known| known.has_outcomes())
    };
    remembered().find(is_over).map(|(key, _)| Some((key.clone(), Entry::new_tombstone()))).ok_or(refused)
}

/// The outcome that tells a requester why its change was not made.
pub(super) fn outcome_from_error(error: WriteError) -> RequestOutcome {
    if let WriteError::Conflict { current, .. } = error {
        return RequestOutcome::Conflict(current);
    }
    if matches!(error, WriteError::Absent { .. }) {
        RequestOutcome::Absent
    } else {
        RequestOutcome::Refused(error.to_string())
    }
}
