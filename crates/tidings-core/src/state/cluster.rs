//! What this node knows of every node, itself included, with the sums and lists that follow from it.

pub(crate) mod endpoint;
pub(crate) mod endpoints;
mod expiry;
pub(crate) mod liveness;
pub(crate) mod recent;
mod removal;
pub(crate) mod sketch;
mod telling;
#[cfg(test)]
mod tests;
pub(crate) mod warm_start;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::state::cluster::endpoint::{EndpointState, Record};
use crate::state::cluster::endpoints::Endpoints;
use crate::state::cluster::liveness::Liveness;
use crate::state::cluster::recent::Recent;
use crate::state::cluster::sketch::Sketch;
use crate::state::cluster::warm_start::{Acquaintances, Interner};
use crate::state::phi::HeartbeatHistory;
use crate::state::replica::{Applied, Change, Fit, Replica};
use crate::types::death_certificate::{DeathCertificate, DeathCertificates};
use crate::types::delta::{Delta, Introduction, Span};
use crate::types::digest_entry::DigestEntry;
use crate::types::limits::Limits;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::summary::Summary;
use crate::types::time::Moment;
use crate::types::version::{HeartbeatState, Version};

/// All that this node knows of all nodes.
///
/// Invariants:
/// - `summary` is the sum over `endpoints` and over the death certificates that are told. So is `sketch`, once there is
///   one.
/// - `endpoints` has this node, and no node that there is a death certificate of.
/// - `equals` are the last nodes that held the same as this one in an exchange. Since then nothing changed here, and no
///   exchange found a difference.
/// - `expiries` has each node with a value that expires, and when the first of its values does.
#[derive(Debug)]
pub(crate) struct Cluster {
    me: NodeId,
    endpoints: Endpoints,
    liveness: Liveness,
    interner: Option<Interner>,
    summary: Summary,
    sketch: Option<Sketch>,
    certificates: DeathCertificates,
    recent: Recent,
    equals: Vec<NodeId>,
    expiries: BTreeSet<(Moment, NodeId)>,
    round: u64,
    limits: Limits,
    max_nodes: usize,
    /// See [`contents`](Self::contents). It is empty from each change on, until somebody asks.
    contents: OnceLock<u64>,
    /// The nodes whose addresses were corrected, until the user is told.
    pub(crate) moved: BTreeSet<NodeId>,
}

/// How many equal nodes are remembered: twice as many as it takes to say that all hold the same, since some of them may
/// crash.
const EQUALS: usize = 16;

/// What a delta brought.
#[derive(Debug)]
pub(crate) enum Learned {
    /// Nothing that was not known.
    Nothing,
    /// It builds upon versions that are missing here.
    Gap,
    /// It was refused: it would take more room than is allowed, or it contradicts itself. This is the reason under
    /// which it is counted.
    Refused(&'static str),
    /// A node that was not known.
    Newcomer(Vec<Change>),
    /// A new life of a known node.
    Restart(Vec<Change>),
    /// More of a known life.
    News(Vec<Change>),
    /// A known node is to be forgotten. Nothing has changed yet.
    Forgotten(DeathCertificate),
}

impl Cluster {
    /// A cluster of this node alone.
    pub(crate) fn new(me: NodeId, own: EndpointState, limits: Limits, max_nodes: usize) -> Self {
        let summary = own.summand(me);
        let endpoints = Endpoints::new(me, own);
        let recent = Recent::default();
        let equals = Vec::new();
        let liveness = Liveness::default();
        let interner = None;
        let mut cluster = Self {
            me,
            endpoints,
            liveness,
            interner,
            summary,
            sketch: None,
            certificates: DeathCertificates::default(),
            recent,
            equals,
            expiries: BTreeSet::new(),
            round: 0,
            limits,
            max_nodes,
            contents: OnceLock::new(),
            moved: BTreeSet::new(),
        };
        cluster.touch(me, Version(0));
        cluster.await_expiry(me, Moment::NEVER, cluster.own().replica().next_expiry());
        cluster
    }

    /// Sets the address of `id`.
    pub(crate) fn move_to(&mut self, id: NodeId, address: SocketAddr) {
        let elsewhere = self.endpoints.get_mut(id).filter(|endpoint| endpoint.address() != address);
        if let Some(endpoint) = elsewhere {
            Arc::make_mut(&mut endpoint.record).address = address;
            self.share_record(id);
            self.moved.insert(id);
        }
    }

    /// Shares equal records with all clusters that have this interner, from now on.
    pub(crate) fn share(&mut self, interner: Interner) {
        self.interner = Some(interner);
        let ids: Vec<_> = self.endpoints.ids().to_vec();
        ids.into_iter().for_each(|id| self.share_record(id));
    }

    fn share_record(&mut self, id: NodeId) {
        let Some(interner) = &self.interner else { return };
        if let Some(endpoint) = self.endpoints.get_mut(id) {
            endpoint.record = interner.share(id, Arc::clone(&endpoint.record));
        }
    }

    /// This node's id.
    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    /// What is known of this node.
    pub(crate) fn own(&self) -> &EndpointState {
        self.endpoints.own()
    }

    /// All nodes, by id.
    pub(crate) fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// What is known of `id`.
    pub(crate) fn endpoint(&self, id: NodeId) -> Option<&EndpointState> {
        self.endpoints.get(id)
    }

    /// What is known of this node, to be changed. What the summary covers must stay as it is.
    pub(crate) fn own_mut(&mut self) -> &mut EndpointState {
        self.endpoints.own_mut()
    }

    /// What is known of `id`, to be changed. What the summary covers must stay as it is.
    pub(crate) fn life_mut(&mut self, id: NodeId) -> Option<&mut EndpointState> {
        self.endpoints.get_mut(id)
    }

    /// What is believed of `id`. `None` if nothing was entered yet.
    pub(crate) fn standing(&self, id: NodeId) -> Option<MemberState> {
        self.endpoints.get(id)?.seat.standing()
    }

    /// The nodes with this standing. This node itself is in none of the lists.
    pub(crate) fn roll(&self, standing: MemberState) -> &[NodeId] {
        self.liveness.roll(standing)
    }

    /// The nodes believed to run.
    pub(crate) fn live(&self) -> &[NodeId] {
        self.roll(MemberState::Live)
    }

    /// Sets what is believed of a known node. Returns whether that changed anything.
    pub(crate) fn enter(&mut self, id: NodeId, standing: MemberState) -> bool {
        self.contents.take();
        self.liveness.enter(&mut self.endpoints, id, standing)
    }

    /// The hash of all state of live nodes that `hash` makes. Nothing is hashed if nothing changed since the last time.
    pub(crate) fn contents(&self, hash: impl Fn() -> u64) -> u64 {
        debug_assert!(self.contents.get().is_none_or(|cached| *cached == hash()), "a change was not noticed");
        *self.contents.get_or_init(hash)
    }

    /// Plans the next look at a known node, for the time that `at` makes of its heartbeat history, and none before.
    /// With [`Moment::NEVER`], there is none.
    pub(crate) fn look(&mut self, id: NodeId, at: impl FnOnce(&HeartbeatHistory) -> Moment) {
        self.liveness.look(&mut self.endpoints, id, at);
    }

    /// The node that has waited longest for a look, if one is due by `now`. No other look at it is planned then.
    pub(crate) fn due(&mut self, now: Moment) -> Option<NodeId> {
        self.liveness.due(&mut self.endpoints, now)
    }

    /// A hash of all that is known.
    pub(crate) fn summary(&self) -> Summary {
        self.summary
    }

    /// The same as sums that tell in what other nodes differ, if they were ever needed.
    pub(crate) fn sketch(&self) -> Option<&Sketch> {
        self.sketch.as_ref()
    }

    /// Keeps a sketch of this many cells from now on. Most nodes never need one. The first time takes a look at every
    /// node.
    pub(crate) fn keep_sketch(&mut self, cells: usize) {
        if self.sketch.is_none() {
            let lines: Vec<_> = self.lines_since(NodeId(0)).collect();
            let mut sketch = Sketch::new(cells);
            for line in &lines {
                sketch.add(line, Summary::of_line(line).unwrap_or_default());
            }
            self.sketch = Some(sketch);
        }
    }

    /// The owners that changed lately, newest first.
    pub(crate) fn recent(&self) -> &Recent {
        &self.recent
    }

    /// The number of the round, by which it is counted how recent changes are.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Begins another round: what changed long ago is no longer recent.
    pub(crate) fn begin_round(&mut self) {
        self.round += 1;
        self.recent.expire(self.round, recent::listed_for(self.endpoints.len()));
    }

    /// The digest entry of `id`, known or not.
    pub(crate) fn line(&self, id: NodeId) -> DigestEntry {
        let known = self.endpoint(id).map(|endpoint| endpoint.line(id));
        let line = known.or_else(|| self.certificates.get(id)?.line(id));
        line.unwrap_or_else(|| DigestEntry::unknown(id))
    }

    /// Lists `id` as changed, so that the next exchanges ask for it or pass it on.
    pub(crate) fn touch(&mut self, id: NodeId, since: Version) {
        let young = recent::young_for(self.endpoints.len());
        self.recent.touch(id, self.round, since, young);
    }

    /// Changes this node's own state by `change`.
    pub(crate) fn change_own<T>(&mut self, change: impl FnOnce(&mut Replica) -> T) -> T {
        self.contents.take();
        let own = self.endpoints.own_mut();
        let before = own.line(self.me);
        let expiry = own.replica().next_expiry();
        let result = change(&mut Arc::make_mut(&mut own.record).replica);
        let next = own.replica().next_expiry();
        self.await_expiry(self.me, expiry, next);
        self.changed(&before, before.max);
        result
    }

    /// Takes what `delta` says of another node. If it is not taken, nothing has changed.
    pub(crate) fn apply(&mut self, delta: &Delta, now: Moment, mean: Duration) -> Learned {
        debug_assert!(delta.owner != self.me, "only I change what is mine");
        if let Span::Forgotten(certificate) = &delta.span {
            if certificate.name.id() != delta.owner {
                return Learned::Refused("forged");
            }
            return self.learn_of_the_forgotten(delta.owner, certificate, now);
        }
        let known = self.endpoints.get(delta.owner);
        let is_forged = |who: &Introduction| {
            who.name.id() != delta.owner || known.is_some_and(|known| *known.name() != who.name)
        };
        if delta.introduction.as_ref().is_some_and(is_forged) {
            return Learned::Refused("forged");
        }
        match (known, &delta.introduction) {
            (None, None) => Learned::Gap,
            (None, Some(who)) => self.meet(delta, who, now, mean),
            (Some(_), _) => self.learn(delta, now),
        }
    }

    /// Makes all nodes in `with` known from now on, as far as there is room. They count as live, and their heartbeat
    /// history is `pulse`. None of this counts as a change.
    pub(crate) fn acquaint(&mut self, with: &Acquaintances, now: Moment, pulse: &HeartbeatHistory) {
        let room = self.max_nodes.saturating_sub(self.endpoints.len());
        let Self { endpoints, liveness, summary, expiries, certificates, .. } = self;
        let strangers = with
            .all()
            .iter()
            .filter(|other| !endpoints.contains(other.id) && certificates.get(other.id).is_none());
        let strangers: Vec<_> = strangers.take(room).collect();
        liveness.reserve(strangers.len());
        let met = strangers.into_iter().map(|other| {
            *summary = summary.plus(other.summand);
            let expiry = other.record.replica.next_expiry();
            expiries.extend((expiry != Moment::NEVER).then_some((expiry, other.id)));
            let seat = liveness.welcome(other.id, pulse.look_at);
            let record = Arc::clone(&other.record);
            let heartbeat = other.heartbeat;
            (other.id, EndpointState { record, heartbeat, authored: now, pulse: pulse.clone(), seat })
        });
        endpoints.extend(met);
        self.contents.take();
        // With that many new nodes, the sketch is added up anew when it is needed.
        self.sketch = None;
        self.equals.clear();
    }

    /// Learns of a node that was not known.
    fn meet(&mut self, delta: &Delta, who: &Introduction, now: Moment, mean: Duration) -> Learned {
        if self.endpoints.len() >= self.max_nodes && !flaw!(NodesUncounted) {
            return Learned::Refused("full");
        }
        let authored = now - who.age;
        let head = HeartbeatState { generation: delta.generation, heartbeat: who.heartbeat };
        if self.is_forgotten(delta.owner, head, authored) {
            return Learned::Refused("forgotten");
        }
        let mut replica = Replica::new(delta.generation);
        // A node without a single write is known through version zero. No delta can be above that, so this one is
        // ignored.
        let changes = match replica.apply(delta, now, self.limits) {
            Applied::Taken(changes) => changes,
            Applied::Ignored => Vec::new(),
            Applied::Gap => return Learned::Gap,
            Applied::TooLarge => return Learned::Refused("too_large"),
        };
        let expiry = replica.next_expiry();
        let record = Record { replica, address: who.address, name: who.name.clone() };
        let endpoint =
            EndpointState::new(record, who.heartbeat, authored, HeartbeatHistory::new(authored, mean));
        let before = self.line(delta.owner);
        self.certificates.remove(delta.owner);
        self.endpoints.insert(delta.owner, endpoint);
        self.share_record(delta.owner);
        self.await_expiry(delta.owner, Moment::NEVER, expiry);
        self.changed(&before, Version(0));
        Learned::Newcomer(changes)
    }

    /// Learns more of a known node.
    fn learn(&mut self, delta: &Delta, now: Moment) -> Learned {
        let id = delta.owner;
        let endpoint = self.endpoints.get_mut(id).expect("it is known");
        // This comes first. Others may have the same record, and it has to be copied before it is changed.
        let fit = match endpoint.replica().fit(delta) {
            Fit::Old => return Learned::Nothing,
            Fit::Gap => return Learned::Gap,
            fit @ (Fit::Replaces | Fit::Extends) => fit,
        };
        self.contents.take();
        let before = endpoint.line(id);
        let expiry = endpoint.replica().next_expiry();
        let restart = delta.generation > endpoint.generation();
        let record = Arc::make_mut(&mut endpoint.record);
        // A delta that fits is taken, if there is room for it.
        let Applied::Taken(changes) = record.replica.take(delta, fit, now, self.limits) else {
            return Learned::Refused("too_large");
        };
        let next = record.replica.next_expiry();
        if let Some(who) = delta.introduction.as_ref().filter(|_| restart) {
            record.address = who.address;
            endpoint.heartbeat = who.heartbeat;
            endpoint.authored = now - who.age;
        }
        self.share_record(id);
        self.await_expiry(id, expiry, next);
        self.changed(&before, if restart { Version(0) } else { before.max });
        if restart { Learned::Restart(changes) } else { Learned::News(changes) }
    }

    /// An owner may have changed, whose digest entry was `before`. Other nodes were told of it up to version `since`.
    fn changed(&mut self, before: &DigestEntry, since: Version) {
        if self.count_again(before) {
            self.touch(before.id, since);
        }
    }

    /// Updates the sums for an owner whose digest entry was `before`. Returns whether it has another one now.
    fn count_again(&mut self, before: &DigestEntry) -> bool {
        let after = self.line(before.id);
        if *before == after {
            return false;
        }
        let taken = Summary::of_line(before);
        let added = Summary::of_line(&after);
        let or_none = Option::unwrap_or_default;
        self.summary = self.summary.minus(or_none(taken)).plus(or_none(added));
        if let Some(sketch) = self.sketch.as_mut().filter(|_| !flaw!(Unsketched)) {
            taken.into_iter().for_each(|summand| sketch.remove(before, summand));
            added.into_iter().for_each(|summand| sketch.add(&after, summand));
        }
        self.equals.clear();
        true
    }

    /// Notes whether an exchange with `id` found that both hold the same.
    pub(crate) fn compared(&mut self, id: NodeId, equal: bool) {
        if !equal {
            self.equals.clear();
        } else if !self.equals.contains(&id) && self.endpoints.contains(id) {
            if self.equals.len() == EQUALS {
                self.equals.remove(0);
            }
            self.equals.push(id);
        }
    }

    /// The last nodes that held the same as this one in an exchange, if nothing changed here since.
    pub(crate) fn equals(&self) -> &[NodeId] {
        &self.equals
    }
}
