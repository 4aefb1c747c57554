//! Requests of other nodes: which ones this node grants, and what it answers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::{Acknowledgement, Outcome, Policy, Question, REQUESTERS, Request, RequestEntry, RequestId};
use crate::bounds;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::entry::{Entry, Key, Value, WriteError};
use crate::gossiper::{Gossiper, Kernel, Parts};
use crate::name::{NodeId, NodeName, take_all};
use crate::owner::Write;
use crate::replica::{self, Replica};
use crate::request::Requests;
use crate::time::{Time, WallClock};
use crate::version::Version;

/// An owner spends at most one part in this many of its allowed bytes on remembering requesters.
const SHARE: usize = 16;

/// What this node keeps of the requests to it. The rest stands in its own state, and in those of the requesters.
#[derive(Debug, Default)]
pub(super) struct Grants {
    /// The requesters whose requests changed in the present call.
    changed: BTreeSet<NodeId>,
    /// The requesters to look at again in the next round, and the requester that was last given an answer.
    due: BTreeSet<NodeId>,
    served: Option<NodeId>,
    /// Nodes that became known, or began a life, and whose state has not all arrived. Each has the version up to which
    /// there was state at that time.
    partial: BTreeMap<NodeId, Version>,
    /// The request of each node on which the user decides, and the decision, once there is one.
    decisions: BTreeMap<NodeId, (RequestId, Option<Result<(), String>>)>,
    questions: VecDeque<Question>,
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
        let (due, served) = (take_all(&mut grants.due), grants.served);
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
            if !self.answer_request(&requester, (request_id, value), &mut known) {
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
        (id, value): (RequestId, &Value),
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
    pub(super) fn meet(&mut self, cluster: &Cluster, own: &Replica, (id, max): (NodeId, Version)) {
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
    fn is_partial(&mut self, cluster: &Cluster, id: NodeId) -> bool {
        let Some(&max) = self.partial.get(&id) else { return false };
        let is_partial = cluster.endpoint(id).is_some_and(|endpoint| endpoint.max_version() < max);
        if !is_partial {
            self.partial.remove(&id);
        }
        is_partial
    }

    /// Whether a request is granted, or why not. `None` while the user has not decided.
    fn decide(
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
            (*asked, *decided) = (id, None);
            let question = Question { requester: requester.clone(), id, request: request.clone() };
            self.questions.push_back(question);
        }
        decided.clone().map(|decided| decided.map_err(Outcome::Refused))
    }

    /// The user decided on `question`, if that is still open.
    fn decided(&mut self, question: &Question, decision: Result<(), String>) {
        let id = question.requester.id();
        let open = self.decisions.get_mut(&id).filter(|(asked, _)| *asked == question.id);
        if let Some((_, decided)) = open {
            *decided = Some(decision);
            self.changed.insert(id);
        }
    }
}

/// The requests that `id` makes of this node, and has not withdrawn.
fn asked_by(
    cluster: &Cluster,
    id: NodeId,
    wall: WallClock,
) -> Option<(NodeName, BTreeMap<RequestId, Value>)> {
    let endpoint = cluster.endpoint(id)?;
    let (me, highest) = (cluster.me(), bounds::highest_generation(wall));
    let to_me = RequestEntry::places(endpoint.replica())
        .filter(|place| place.owner == me && place.id.epoch <= highest)
        .map(|place| (place.id, place.value.clone()));
    Some((endpoint.name().clone(), to_me.collect()))
}

/// The requester to forget, if this node remembers too much in its state `own`: too many bytes, or too many requesters
/// while `is_new` says that another one comes. The one that goes is not known here, and waits for no outcome.
fn forgotten_requester(
    config: &Config,
    cluster: &Cluster,
    own: &Replica,
    is_new: bool,
) -> Result<Option<(Key, Entry)>, WriteError> {
    let most = config.max_bytes / SHARE;
    let remembered =
        || own.entries_under(Key::ACKNOWLEDGED).filter_map(|(key, entry)| Some((key, entry.value.as_ref()?)));
    let bytes: usize = remembered().map(|(key, value)| replica::weight(key, Some(value))).sum();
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
fn outcome(error: WriteError) -> Outcome {
    if let WriteError::Conflict { current, .. } = error {
        return Outcome::Conflict(current);
    }
    if matches!(error, WriteError::Absent { .. }) {
        Outcome::Absent
    } else {
        Outcome::Refused(error.to_string())
    }
}
