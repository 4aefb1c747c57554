//! Requests of other nodes: which ones this node grants, and what it answers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::acknowledged::Acknowledgement;
use super::{Outcome, Question, REQUESTERS, Request, RequestEntry, RequestId};
use crate::state::cluster::Cluster;
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::name::{NodeId, NodeName, take_all};
use crate::types::policy::Policy;
use crate::types::time::WallClock;
use crate::types::version::Version;
use crate::types::{bounds, limits};

/// An owner spends at most one part in this many of its allowed bytes on remembering requesters.
const SHARE: usize = 16;

/// What this node keeps of the requests to it. The rest stands in its own state, and in those of the requesters.
#[derive(Debug, Default)]
pub(super) struct Grants {
    /// The requesters whose requests changed in the present call.
    changed: BTreeSet<NodeId>,
    /// The requesters to look at again in the next round, and the requester that was last given an answer.
    pub(super) due: BTreeSet<NodeId>,
    pub(super) served: Option<NodeId>,
    /// Nodes that became known, or began a life, and whose state has not all arrived. Each has the version up to which
    /// there was state at that time.
    partial: BTreeMap<NodeId, Version>,
    /// The request of each node on which the user decides, and the decision, once there is one.
    pub(super) decisions: BTreeMap<NodeId, (RequestId, Option<Result<(), String>>)>,
    pub(super) questions: VecDeque<Question>,
}

impl Grants {
    /// The requests of `id` changed.
    pub(super) fn hear(&mut self, id: NodeId) {
        self.changed.insert(id);
    }

    /// The requesters whose requests changed since the last call of this.
    pub(super) fn take_changed(&mut self) -> Vec<NodeId> {
        take_all(&mut self.changed)
    }

    /// `id` became known, or is in a new life, and had state up to version `max` then. Outcomes that it has seen
    /// meanwhile are to be dropped.
    pub(super) fn meet(&mut self, cluster: &Cluster, own: &Replica, id: NodeId, max: Version) {
        if cluster.endpoint(id).is_some_and(|endpoint| endpoint.max_version() < max) {
            self.partial.insert(id, max);
        } else {
            self.partial.remove(&id); // Mostly all of its state came at once.
        }
        let known = cluster.endpoint(id).and_then(|endpoint| Acknowledgement::find(own, endpoint.name()));
        if known.is_some_and(|known| known.is_telling()) {
            self.due.insert(id);
        }
    }

    /// Drops what a forgotten node asked for.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.partial.remove(&id);
        self.decisions.remove(&id);
    }

    /// Looks at all requests again, since writes that were to be saved are lost. Answers may have been among them.
    pub(super) fn look_again(&mut self, cluster: &Cluster) {
        self.due = cluster.endpoints().ids().iter().copied().filter(|id| *id != cluster.me()).collect();
    }

    /// How many questions wait to be polled.
    pub(super) fn unpolled(&self) -> usize {
        self.questions.len()
    }

    /// Whether `id` may show a request that has not arrived here yet.
    pub(super) fn is_partial(&mut self, cluster: &Cluster, id: NodeId) -> bool {
        let Some(&max) = self.partial.get(&id) else { return false };
        let is_partial = cluster.endpoint(id).is_some_and(|endpoint| endpoint.max_version() < max);
        if !is_partial {
            self.partial.remove(&id);
        }
        is_partial
    }

    /// Whether a request is granted, or why not. `None` while the user has not decided.
    pub(super) fn decide(
        &mut self,
        policy: &Policy,
        requester: &NodeName,
        id: RequestId,
        request: &Request,
    ) -> Option<Result<(), Outcome>> {
        if request.key.is_reserved() {
            return Some(Err(Outcome::NotAllowed));
        }
        if let Some(is_granted) = policy.grants(&request.key) {
            return Some(is_granted.then_some(()).ok_or(Outcome::NotAllowed));
        }
        let (asked, decided) = self.decisions.entry(requester.id()).or_default();
        if *asked != id {
            *asked = id;
            *decided = None;
            let question = Question { requester: requester.clone(), id, request: request.clone() };
            self.questions.push_back(question);
        }
        decided.clone().map(|decided| decided.map_err(Outcome::Refused))
    }

    /// The user decided on `question`, if that is still open.
    pub(super) fn decided(&mut self, question: &Question, decision: Result<(), String>) {
        let id = question.requester.id();
        let open = self.decisions.get_mut(&id).filter(|(asked, _)| *asked == question.id);
        if let Some((_, decided)) = open {
            *decided = Some(decision);
            self.changed.insert(id);
        }
    }
}

/// The requests that `id` makes of this node, and has not withdrawn.
pub(super) fn asked_by(
    cluster: &Cluster,
    id: NodeId,
    wall: WallClock,
) -> Option<(NodeName, BTreeMap<RequestId, Value>)> {
    let endpoint = cluster.endpoint(id)?;
    let me = cluster.me();
    let highest = bounds::highest_generation(wall);
    let to_me = RequestEntry::places(endpoint.replica())
        .filter(|place| place.owner == me && place.id.epoch <= highest)
        .map(|place| (place.id, place.value.clone()));
    Some((endpoint.name().clone(), to_me.collect()))
}

/// The requester to forget, if this node remembers too much in its state `own`: too many bytes, or too many requesters
/// while `is_new` says that another one comes. The one that goes is not known here, and waits for no outcome.
pub(super) fn forgotten_requester(
    config: &Config,
    cluster: &Cluster,
    own: &Replica,
    is_new: bool,
) -> Result<Option<(Key, Entry)>, WriteError> {
    let most = config.max_bytes / SHARE;
    let remembered =
        || own.entries_under(Key::ACKNOWLEDGED).filter_map(|(key, entry)| Some((key, entry.value.as_ref()?)));
    let bytes: usize = remembered().map(|(key, value)| limits::weight(key, Some(value))).sum();
    let refused = if is_new && remembered().count() >= REQUESTERS {
        WriteError::TooManyKeys { most: REQUESTERS }
    } else if bytes > most {
        WriteError::TooManyBytes { most }
    } else {
        return Ok(None);
    };
    let is_over = |(key, value): &(&Key, &Value)| {
        let name = key.as_str().strip_prefix(Key::ACKNOWLEDGED).and_then(|name| NodeName::new(name).ok());
        let is_known = name.is_some_and(|name| cluster.endpoint(name.id()).is_some());
        !is_known && !Acknowledgement::decode(value).is_ok_and(|known| known.is_telling())
    };
    remembered().find(is_over).map(|(key, _)| Some((key.clone(), Entry::delete()))).ok_or(refused)
}

/// The outcome that tells a requester why its change was not made.
pub(super) fn outcome(error: WriteError) -> Outcome {
    if let WriteError::Conflict { current, .. } = error {
        return Outcome::Conflict(current);
    }
    if matches!(error, WriteError::Absent { .. }) {
        Outcome::Absent
    } else {
        Outcome::Refused(error.to_string())
    }
}
