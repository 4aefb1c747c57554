//! What this node knows of every node, itself included, with the sums and lists that follow from it.

mod deltas;
pub(crate) mod endpoint;
pub(crate) mod endpoints;
mod expiry;
pub(crate) mod member_lists;
pub(crate) mod recent_changes;
mod removal;
pub(crate) mod sketch;
#[cfg(test)]
mod tests;
pub(crate) mod warm_start;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::state::cluster::endpoint::{EndpointState, NodeRecord};
use crate::state::cluster::endpoints::Endpoints;
use crate::state::cluster::member_lists::MemberLists;
use crate::state::cluster::recent_changes::RecentChanges;
use crate::state::cluster::sketch::Sketch;
use crate::state::cluster::warm_start::{Interner, PreloadedMembers};
use crate::state::phi::HeartbeatHistory;
use crate::state::replica::{ApplyOutcome, DeltaFit, KeyChange, Replica};
use crate::types::death_certificate::{DeathCertificate, DeathCertificates};
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::state_size::StateSize;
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
    local_id: NodeId,
    endpoints: Endpoints,
    liveness: MemberLists,
    interner: Option<Interner>,
    summary: Summary,
    sketch: Option<Sketch>,
    certificates: DeathCertificates,
    recent_changes: RecentChanges,
    in_sync_peers: Vec<NodeId>,
    expiries: BTreeSet<(Moment, NodeId)>,
    round: u64,
    owner_limits: StateSize,
    max_nodes: usize,
    /// See [`content_hash`](Self::content_hash). It is empty from each change on, until somebody asks.
    content_hash: OnceLock<u64>,
    /// The nodes whose addresses were corrected, until the user is told.
    pub(crate) unreported_address_changes: BTreeSet<NodeId>,
}

/// How many equal nodes are remembered: twice as many as it takes to say that all hold the same, since some of them may
/// crash.
const MAX_IN_SYNC_PEERS: usize = 16;

/// What a delta brought.
#[derive(Debug)]
pub(crate) enum MergeResult {
    /// Nothing that was not known.
    Unchanged,
    /// It builds upon versions that are missing here.
    VersionGap,
    /// It was refused: it would take more room than is allowed, or it contradicts itself. This is the reason under
    /// which it is counted.
    Rejected(&'static str),
    /// A node that was not known.
    NewNode(Vec<KeyChange>),
    /// A new life of a known node.
    Restarted(Vec<KeyChange>),
    /// More of a known life.
    Updated(Vec<KeyChange>),
    /// A known node is to be forgotten. Nothing has changed yet.
    ShouldForget(DeathCertificate),
}

impl Cluster {
    /// A cluster of this node alone.
    pub(crate) fn new(me: NodeId, own: EndpointState, limits: StateSize, max_nodes: usize) -> Self {
        let summary = own.summary_term(me);
        let endpoints = Endpoints::new(me, own);
        let recent = RecentChanges::default();
        let equals = Vec::new();
        let liveness = MemberLists::default();
        let interner = None;
        let mut cluster = Self {
            local_id: me,
            endpoints,
            liveness,
            interner,
            summary,
            sketch: None,
            certificates: DeathCertificates::default(),
            recent_changes: recent,
            in_sync_peers: equals,
            expiries: BTreeSet::new(),
            round: 0,
            owner_limits: limits,
            max_nodes,
            content_hash: OnceLock::new(),
            unreported_address_changes: BTreeSet::new(),
        };
        cluster.mark_changed(me, Version(0));
        cluster.reschedule_expiry(me, Moment::NEVER, cluster.own_endpoint().replica().next_expiry());
        cluster
    }

    /// Sets the address of `id`.
    pub(crate) fn set_address(&mut self, id: NodeId, address: SocketAddr) {
        let elsewhere = self.endpoints.get_mut(id).filter(|endpoint| endpoint.address() != address);
        if let Some(endpoint) = elsewhere {
            Arc::make_mut(&mut endpoint.record).address = address;
            self.intern_record(id);
            self.unreported_address_changes.insert(id);
        }
    }

    /// Shares equal records with all clusters that have this interner, from now on.
    pub(crate) fn set_interner(&mut self, interner: Interner) {
        self.interner = Some(interner);
        let ids: Vec<_> = self.endpoints.ids().to_vec();
        ids.into_iter().for_each(|id| self.intern_record(id));
    }

    fn intern_record(&mut self, id: NodeId) {
        let Some(interner) = &self.interner else { return };
        if let Some(endpoint) = self.endpoints.get_mut(id) {
            endpoint.record = interner.intern(id, Arc::clone(&endpoint.record));
        }
    }

    /// This node's id.
    pub(crate) fn local_id(&self) -> NodeId {
        self.local_id
    }

    /// What is known of this node.
    pub(crate) fn own_endpoint(&self) -> &EndpointState {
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
    pub(crate) fn own_endpoint_mut(&mut self) -> &mut EndpointState {
        self.endpoints.own_mut()
    }

    /// What is known of `id`, to be changed. What the summary covers must stay as it is.
    pub(crate) fn endpoint_mut(&mut self, id: NodeId) -> Option<&mut EndpointState> {
        self.endpoints.get_mut(id)
    }

    /// What is believed of `id`. `None` if nothing was entered yet.
    pub(crate) fn member_state(&self, id: NodeId) -> Option<MemberState> {
        self.endpoints.get(id)?.list_position.member_state()
    }

    /// The nodes with this standing. This node itself is in none of the lists.
    pub(crate) fn members_in(&self, standing: MemberState) -> &[NodeId] {
        self.liveness.members_in(standing)
    }

    /// The nodes believed to run.
    pub(crate) fn live_members(&self) -> &[NodeId] {
        self.members_in(MemberState::Live)
    }

    /// Sets what is believed of a known node. Returns whether that changed anything.
    pub(crate) fn set_member_state(&mut self, id: NodeId, standing: MemberState) -> bool {
        self.content_hash.take();
        self.liveness.set_member_state(&mut self.endpoints, id, standing)
    }

    /// The hash of all state of live nodes that `hash` makes. Nothing is hashed if nothing changed since the last time.
    pub(crate) fn content_hash(&self, hash: impl Fn() -> u64) -> u64 {
        debug_assert!(
            self.content_hash.get().is_none_or(|cached| *cached == hash()),
            "a change was not noticed"
        );
        *self.content_hash.get_or_init(hash)
    }

    /// Plans the next look at a known node, for the time that `at` makes of its heartbeat history, and none before.
    /// With [`Moment::NEVER`], there is none.
    pub(crate) fn schedule_check(&mut self, id: NodeId, at: impl FnOnce(&HeartbeatHistory) -> Moment) {
        self.liveness.schedule_check(&mut self.endpoints, id, at);
    }

    /// The node that has waited longest for a look, if one is due by `now`. No other look at it is planned then.
    pub(crate) fn pop_due_check(&mut self, now: Moment) -> Option<NodeId> {
        self.liveness.pop_due_check(&mut self.endpoints, now)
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
    pub(crate) fn enable_sketch(&mut self, cells: usize) {
        if self.sketch.is_none() {
            let lines: Vec<_> = self.digest_entries_from(NodeId(0)).collect();
            let mut sketch = Sketch::new(cells);
            for line in &lines {
                sketch.add(line, Summary::from_digest_entry(line).unwrap_or_default());
            }
            self.sketch = Some(sketch);
        }
    }

    /// The owners that changed lately, newest first.
    pub(crate) fn recent_changes(&self) -> &RecentChanges {
        &self.recent_changes
    }

    /// The number of the round, by which it is counted how recent changes are.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Begins another round: what changed long ago is no longer recent.
    pub(crate) fn begin_round(&mut self) {
        self.round += 1;
        self.recent_changes.expire(self.round, recent_changes::retention_rounds(self.endpoints.len()));
    }

    /// The digest entry of `id`, known or not.
    pub(crate) fn digest_entry(&self, id: NodeId) -> DigestEntry {
        let known = self.endpoint(id).map(|endpoint| endpoint.digest_entry(id));
        let line = known.or_else(|| self.certificates.get(id)?.digest_entry(id));
        line.unwrap_or_else(|| DigestEntry::unknown(id))
    }

    /// Lists `id` as changed, so that the next exchanges ask for it or pass it on.
    pub(crate) fn mark_changed(&mut self, id: NodeId, since: Version) {
        let young = recent_changes::propagation_rounds(self.endpoints.len());
        self.recent_changes.record_change(id, self.round, since, young);
    }

    /// Changes this node's own state by `change`.
    pub(crate) fn update_own_replica<T>(&mut self, change: impl FnOnce(&mut Replica) -> T) -> T {
        self.content_hash.take();
        let own = self.endpoints.own_mut();
        let before = own.digest_entry(self.local_id);
        let expiry = own.replica().next_expiry();
        let result = change(&mut Arc::make_mut(&mut own.record).replica);
        let next = own.replica().next_expiry();
        self.reschedule_expiry(self.local_id, expiry, next);
        self.on_owner_changed(&before, before.max);
        result
    }

    /// Takes what `delta` says of another node. If it is not taken, nothing has changed.
    pub(crate) fn apply_delta(&mut self, delta: &Delta, now: Moment, mean: Duration) -> MergeResult {
        debug_assert!(delta.owner != self.local_id, "only I change what is mine");
        if let DeltaSpan::Forgotten(certificate) = &delta.span {
            if certificate.name.id() != delta.owner {
                return MergeResult::Rejected("forged");
            }
            return self.merge_certificate(delta.owner, certificate, now);
        }
        let known = self.endpoints.get(delta.owner);
        let is_forged = |who: &Introduction| {
            who.name.id() != delta.owner || known.is_some_and(|known| *known.name() != who.name)
        };
        if delta.introduction.as_ref().is_some_and(is_forged) {
            return MergeResult::Rejected("forged");
        }
        match (known, &delta.introduction) {
            (None, None) => MergeResult::VersionGap,
            (None, Some(who)) => self.add_new_node(delta, who, now, mean),
            (Some(_), _) => self.update_known_node(delta, now),
        }
    }

    /// Makes all nodes in `with` known from now on, as far as there is room. They count as live, and their heartbeat
    /// history is `pulse`. None of this counts as a change.
    pub(crate) fn preload_members(&mut self, with: &PreloadedMembers, now: Moment, pulse: &HeartbeatHistory) {
        let room = self.max_nodes.saturating_sub(self.endpoints.len());
        let Self { endpoints, liveness, summary, expiries, certificates, .. } = self;
        let strangers = with
            .members()
            .iter()
            .filter(|other| !endpoints.contains(other.id) && certificates.get(other.id).is_none());
        let strangers: Vec<_> = strangers.take(room).collect();
        liveness.reserve(strangers.len());
        let met = strangers.into_iter().map(|other| {
            *summary = summary.plus(other.summary_term);
            let expiry = other.record.replica.next_expiry();
            expiries.extend((expiry != Moment::NEVER).then_some((expiry, other.id)));
            let seat = liveness.push_live_member(other.id, pulse.next_check_at);
            let record = Arc::clone(&other.record);
            let heartbeat = other.heartbeat;
            (
                other.id,
                EndpointState {
                    record,
                    heartbeat,
                    heartbeat_authored_at: now,
                    heartbeat_history: pulse.clone(),
                    list_position: seat,
                },
            )
        });
        endpoints.extend(met);
        self.content_hash.take();
        // With that many new nodes, the sketch is added up anew when it is needed.
        self.sketch = None;
        self.in_sync_peers.clear();
    }

    /// Learns of a node that was not known.
    fn add_new_node(
        &mut self,
        delta: &Delta,
        who: &Introduction,
        now: Moment,
        mean: Duration,
    ) -> MergeResult {
        if self.endpoints.len() >= self.max_nodes && !planted!(IgnoresNodeLimit) {
            return MergeResult::Rejected("full");
        }
        let authored = now - who.age;
        let head = HeartbeatState { generation: delta.generation, heartbeat: who.heartbeat };
        if self.is_forgotten(delta.owner, head, authored) {
            return MergeResult::Rejected("forgotten");
        }
        let mut replica = Replica::new(delta.generation);
        // A node without a single write is known through version zero. No delta can be above that, so this one is
        // ignored.
        let changes = match replica.apply(delta, now, self.owner_limits) {
            ApplyOutcome::Taken(changes) => changes,
            ApplyOutcome::Ignored => Vec::new(),
            ApplyOutcome::Gap => return MergeResult::VersionGap,
            ApplyOutcome::TooLarge => return MergeResult::Rejected("too_large"),
        };
        let expiry = replica.next_expiry();
        let record = NodeRecord { replica, address: who.address, name: who.name.clone() };
        let endpoint =
            EndpointState::new(record, who.heartbeat, authored, HeartbeatHistory::new(authored, mean));
        let before = self.digest_entry(delta.owner);
        self.certificates.remove(delta.owner);
        self.endpoints.insert(delta.owner, endpoint);
        self.intern_record(delta.owner);
        self.reschedule_expiry(delta.owner, Moment::NEVER, expiry);
        self.on_owner_changed(&before, Version(0));
        MergeResult::NewNode(changes)
    }

    /// Learns more of a known node.
    fn update_known_node(&mut self, delta: &Delta, now: Moment) -> MergeResult {
        let id = delta.owner;
        let endpoint = self.endpoints.get_mut(id).expect("it is known");
        // This comes first. Others may have the same record, and it has to be copied before it is changed.
        let fit = match endpoint.replica().classify_delta(delta) {
            DeltaFit::Stale => return MergeResult::Unchanged,
            DeltaFit::VersionGap => return MergeResult::VersionGap,
            fit @ (DeltaFit::Replaces | DeltaFit::Extends) => fit,
        };
        self.content_hash.take();
        let before = endpoint.digest_entry(id);
        let expiry = endpoint.replica().next_expiry();
        let restart = delta.generation > endpoint.generation();
        let record = Arc::make_mut(&mut endpoint.record);
        // A delta that fits is taken, if there is room for it.
        let ApplyOutcome::Taken(changes) =
            record.replica.apply_classified(delta, fit, now, self.owner_limits)
        else {
            return MergeResult::Rejected("too_large");
        };
        let next = record.replica.next_expiry();
        if let Some(who) = delta.introduction.as_ref().filter(|_| restart) {
            record.address = who.address;
            endpoint.heartbeat = who.heartbeat;
            endpoint.heartbeat_authored_at = now - who.age;
        }
        self.intern_record(id);
        self.reschedule_expiry(id, expiry, next);
        self.on_owner_changed(&before, if restart { Version(0) } else { before.max });
        if restart { MergeResult::Restarted(changes) } else { MergeResult::Updated(changes) }
    }

    /// An owner may have changed, whose digest entry was `before`. Other nodes were told of it up to version `since`.
    fn on_owner_changed(&mut self, before: &DigestEntry, since: Version) {
        if self.update_summary_and_sketch(before) {
            self.mark_changed(before.id, since);
        }
    }

    /// Updates the sums for an owner whose digest entry was `before`. Returns whether it has another one now.
    fn update_summary_and_sketch(&mut self, before: &DigestEntry) -> bool {
        let after = self.digest_entry(before.id);
        if *before == after {
            return false;
        }
        let taken = Summary::from_digest_entry(before);
        let added = Summary::from_digest_entry(&after);
        let or_none = Option::unwrap_or_default;
        self.summary = self.summary.minus(or_none(taken)).plus(or_none(added));
        if let Some(sketch) = self.sketch.as_mut().filter(|_| !planted!(ReliesOnStaleSketch)) {
            taken.into_iter().for_each(|summand| sketch.remove(before, summand));
            added.into_iter().for_each(|summand| sketch.add(&after, summand));
        }
        self.in_sync_peers.clear();
        true
    }

    /// Notes whether an exchange with `id` found that both hold the same.
    pub(crate) fn record_summary_comparison(&mut self, id: NodeId, equal: bool) {
        if !equal {
            self.in_sync_peers.clear();
        } else if !self.in_sync_peers.contains(&id) && self.endpoints.contains(id) {
            if self.in_sync_peers.len() == MAX_IN_SYNC_PEERS {
                self.in_sync_peers.remove(0);
            }
            self.in_sync_peers.push(id);
        }
    }

    /// The last nodes that held the same as this one in an exchange, if nothing changed here since.
    pub(crate) fn in_sync_peers(&self) -> &[NodeId] {
        &self.in_sync_peers
    }
}
