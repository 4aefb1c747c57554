//! The cluster table: everything that this node knows about every node, including itself.
//!
//! This corresponds to the endpoint state map of Cassandra's Gossiper. [`Cluster`] applies Scuttlebutt deltas
//! to the replicas, and keeps the derived data up to date: the summary (a hash of the digest), the sketch (an
//! invertible Bloom lookup table of the digest), the member lists, the recent changes and the expiry
//! schedule.

pub(crate) mod digest_sketch;
pub(crate) mod endpoint_map;
pub(crate) mod endpoint_state;
pub(crate) mod member_lists;
mod node_removal;
mod outgoing_deltas;
pub(crate) mod recent_changes;
mod retained_tails;
pub(crate) mod simulation_support;
#[cfg(test)]
pub(crate) mod tests;
mod value_expiry;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::state::cluster::digest_sketch::Sketch;
use crate::state::cluster::endpoint_map::EndpointMap;
use crate::state::cluster::endpoint_state::{EndpointState, NodeRecord};
use crate::state::cluster::member_lists::MemberLists;
use crate::state::cluster::recent_changes::RecentChanges;
use crate::state::cluster::retained_tails::RetainedTail;
use crate::state::cluster::simulation_support::{Interner, PreloadedMembers};
use crate::state::phi_accrual::HeartbeatHistory;
use crate::state::replica::{ApplyOutcome, DeltaRelation, KeyChange, Replica};
use crate::types::counter_plausibility;
use crate::types::death_certificate::{DeathCertificate, DeathCertificates};
use crate::types::delta::{Delta, DeltaSpan, Introduction};
use crate::types::digest_entry::DigestEntry;
use crate::types::digest_summary::Summary;
use crate::types::machine::is_same_machine;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::state_size::StateSize;
use crate::types::time::{Moment, Time};
use crate::types::version::{Heartbeat, HeartbeatState, Version};

/// The maximum number of peers that are remembered as having the same digest as this node. This is twice the
/// number needed to conclude that the cluster has converged, because some of the peers may crash.
const MAX_IN_SYNC_PEERS: usize = 16;

/// This node's view of the cluster: the state of every known node, and the indexes derived from those states.
///
/// Invariants:
/// - `summary` is the sum over `endpoints` and the gossiped death certificates. So is `sketch`, if it is
///   enabled.
/// - `endpoints` contains the local node, and no node that has a death certificate.
/// - `in_sync_peers` lists the most recent peers whose summary matched this node's in an exchange. The list
///   is cleared whenever the summary changes or an exchange finds a difference.
/// - `expiries` contains every node that has a value with a time to live, with that node's earliest expiry
///   time.
#[derive(Debug)]
pub(crate) struct Cluster {
    local_id: NodeId,
    endpoints: EndpointMap,
    member_lists: MemberLists,
    interner: Option<Interner>,
    summary: Summary,
    sketch: Option<Sketch>,
    death_certificates: DeathCertificates,
    recent_changes: RecentChanges,
    in_sync_peers: Vec<NodeId>,
    value_expiry_schedule: BTreeSet<(Moment, NodeId)>,
    /// Each owner's tails, newest first and without a gap.
    retained_tails: BTreeMap<NodeId, Vec<RetainedTail>>,
    round: u64,
    max_state_per_node: StateSize,
    max_nodes: usize,
    /// The cached result of [`content_hash`](Self::content_hash). Every change clears it.
    content_hash: OnceLock<u64>,
    /// The nodes whose address has changed, until the change is reported to the application.
    pub(crate) unreported_address_changes: BTreeSet<NodeId>,
}

/// The result of merging a received delta into the [`Cluster`].
#[derive(Debug)]
pub(crate) enum MergeResult {
    /// The delta changed no node's keys, for example because all its versions were already applied.
    Unchanged,
    /// The delta could not be applied, because it builds on versions that this node lacks.
    VersionGap,
    /// The delta was rejected, for example because it exceeds a limit or contradicts itself. The string is
    /// the reason under which the rejection is counted.
    Rejected(&'static str),
    /// The delta introduced a previously unknown node, with these keys.
    NewNode(Vec<KeyChange>),
    /// The delta started a new incarnation of a known node, and changed these keys.
    Restarted(Vec<KeyChange>),
    /// The delta updated the current incarnation of a known node, and changed these keys.
    Updated(Vec<KeyChange>),
    /// The delta carried a death certificate for a known node. Nothing has changed yet: the caller has to
    /// forget the node.
    DeathCertificateReceived(DeathCertificate),
}

impl Cluster {
    /// Creates a cluster that contains only the local node.
    pub(crate) fn new(
        local_id: NodeId,
        own_endpoint: EndpointState,
        owner_limits: StateSize,
        max_nodes: usize,
    ) -> Self {
        let summary = own_endpoint.digest_entry_hash(local_id);
        let endpoints = EndpointMap::new(local_id, own_endpoint);
        let mut cluster = Self {
            local_id,
            endpoints,
            member_lists: MemberLists::default(),
            interner: None,
            summary,
            sketch: None,
            death_certificates: DeathCertificates::default(),
            recent_changes: RecentChanges::default(),
            in_sync_peers: Vec::new(),
            value_expiry_schedule: BTreeSet::new(),
            retained_tails: BTreeMap::new(),
            round: 0,
            max_state_per_node: owner_limits,
            max_nodes,
            content_hash: OnceLock::new(),
            unreported_address_changes: BTreeSet::new(),
        };
        cluster.mark_changed(local_id, Version(0));
        cluster.reschedule_expiry(local_id, Moment::NEVER, cluster.own_endpoint().replica().next_expiry());
        cluster
    }

    /// Sets the address of the node `id`. If the address differs from the old one, the change is queued for
    /// reporting.
    pub(crate) fn set_address(&mut self, id: NodeId, address: SocketAddr) {
        let moved_endpoint = self.endpoints.get_mut(id).filter(|endpoint| endpoint.address() != address);
        if let Some(endpoint) = moved_endpoint {
            Arc::make_mut(&mut endpoint.record).address = address;
            self.intern_record(id);
            self.unreported_address_changes.insert(id);
        }
    }

    /// Starts sharing the memory of identical node records (name, address and keys) with the other simulated
    /// nodes that use `interner`.
    pub(crate) fn set_interner(&mut self, interner: Interner) {
        self.interner = Some(interner);
        let ids: Vec<_> = self.endpoints.ids().to_vec();
        for id in ids {
            self.intern_record(id);
        }
    }

    fn intern_record(&mut self, id: NodeId) {
        let Some(interner) = &self.interner else { return };
        if let Some(endpoint) = self.endpoints.get_mut(id) {
            endpoint.record = interner.intern(id, Arc::clone(&endpoint.record));
        }
    }

    /// Returns the id of the local node.
    pub(crate) fn local_id(&self) -> NodeId {
        self.local_id
    }

    /// Returns the state of the local node.
    pub(crate) fn own_endpoint(&self) -> &EndpointState {
        self.endpoints.own_endpoint()
    }

    /// Returns the states of all known nodes, including the local node.
    pub(crate) fn endpoints(&self) -> &EndpointMap {
        &self.endpoints
    }

    /// Returns the state of the node `id`, or `None` if that node is unknown.
    pub(crate) fn endpoint(&self, id: NodeId) -> Option<&EndpointState> {
        self.endpoints.get(id)
    }

    /// Returns the state of the local node for modification. The caller must not change the generation or
    /// version, because the summary (the hash of all digest entries) would not be updated.
    pub(crate) fn own_endpoint_mut(&mut self) -> &mut EndpointState {
        self.endpoints.own_endpoint_mut()
    }

    /// Returns the state of the node `id` for modification. The caller must not change the generation or
    /// version, because the summary (the hash of all digest entries) would not be updated.
    pub(crate) fn endpoint_mut(&mut self, id: NodeId) -> Option<&mut EndpointState> {
        self.endpoints.get_mut(id)
    }

    pub(crate) fn is_on_own_machine(&self, id: NodeId) -> bool {
        let own_ip = self.own_endpoint().address().ip();
        self.endpoint(id).is_some_and(|peer| is_same_machine(peer.address().ip(), own_ip))
    }

    /// Returns whether the node `id` is live, unreachable or departed. Returns `None` if the node is unknown
    /// or has no member state yet.
    pub(crate) fn member_state(&self, id: NodeId) -> Option<MemberState> {
        self.endpoints.get(id)?.member_list_position.member_state()
    }

    /// Returns the ids of the nodes in `member_state`. The local node is never included.
    pub(crate) fn members_in(&self, member_state: MemberState) -> &[NodeId] {
        self.member_lists.members_in(member_state)
    }

    /// Returns the ids of the other nodes that are considered live.
    pub(crate) fn live_members(&self) -> &[NodeId] {
        self.members_in(MemberState::Live)
    }

    /// Sets the member state of the known node `id`. Returns whether the state changed.
    pub(crate) fn set_member_state(&mut self, id: NodeId, member_state: MemberState) -> bool {
        self.content_hash.take();
        self.member_lists.set_member_state(&mut self.endpoints, id, member_state)
    }

    /// Returns the hash of all live nodes' state. The result of `compute_hash` is cached until the cluster
    /// changes.
    pub(crate) fn content_hash(&self, compute_hash: impl Fn() -> u64) -> u64 {
        debug_assert!(
            self.content_hash.get().is_none_or(|cached| *cached == compute_hash()),
            "a change was not noticed"
        );
        *self.content_hash.get_or_init(compute_hash)
    }

    /// Schedules the next liveness check of the known node `id`, replacing any check that is already
    /// scheduled. `check_time` computes the time from the node's heartbeat history, and can return
    /// [`Moment::NEVER`] to cancel the check.
    pub(crate) fn schedule_liveness_check(
        &mut self,
        id: NodeId,
        check_time: impl FnOnce(&HeartbeatHistory) -> Moment,
    ) {
        self.member_lists.schedule_liveness_check(&mut self.endpoints, id, check_time);
    }

    /// Returns the node whose liveness check is most overdue at `now`, if any, and removes that check from
    /// the schedule.
    pub(crate) fn pop_due_liveness_check(&mut self, now: Moment) -> Option<NodeId> {
        self.member_lists.pop_due_liveness_check(&mut self.endpoints, now)
    }

    /// Returns the summary: a hash of all of this node's digest entries.
    pub(crate) fn summary(&self) -> Summary {
        self.summary
    }

    /// Returns the sketch (an invertible Bloom lookup table) of this node's digest entries, or `None` if no
    /// sketch has been needed yet.
    pub(crate) fn sketch(&self) -> Option<&Sketch> {
        self.sketch.as_ref()
    }

    /// Builds a sketch with `cell_count` cells, unless there is one already, and keeps it up to date from now
    /// on. The sketch is created on demand, because building it visits every node and most nodes never need
    /// one.
    pub(crate) fn enable_sketch(&mut self, cell_count: usize) {
        if self.sketch.is_none() {
            let digest_entries: Vec<_> = self.digest_entries_from(NodeId(0)).collect();
            let mut sketch = Sketch::new(cell_count);
            for digest_entry in &digest_entries {
                sketch.add(digest_entry, Summary::from_digest_entry(digest_entry).unwrap_or_default());
            }
            self.sketch = Some(sketch);
        }
    }

    /// Returns the list of owners whose state changed recently.
    pub(crate) fn recent_changes(&self) -> &RecentChanges {
        &self.recent_changes
    }

    /// Returns the number of the current gossip round. The age of recent changes is measured in rounds.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Advances the round counter, and drops the changes and the tails that are no longer recent.
    pub(crate) fn begin_round(&mut self) {
        self.round += 1;
        self.recent_changes.expire(self.round, recent_changes::retention_rounds(self.endpoints.len()));
        self.expire_tails();
    }

    /// Returns this node's digest entry for the node `id`. The entry describes a replica or a gossiped death
    /// certificate, or else says that the node is unknown.
    pub(crate) fn digest_entry(&self, id: NodeId) -> DigestEntry {
        let known_entry = self.endpoint(id).map(|endpoint| endpoint.digest_entry(id));
        let digest_entry = known_entry.or_else(|| self.death_certificates.get(id)?.digest_entry(id));
        digest_entry.unwrap_or_else(|| DigestEntry::unknown(id))
    }

    /// Adds the node `id` to the recent changes, so that the next exchanges request its state or pass it on.
    /// `base_version` is the node's version before the change.
    pub(crate) fn mark_changed(&mut self, id: NodeId, base_version: Version) {
        let propagation_rounds = recent_changes::propagation_rounds(self.endpoints.len());
        self.recent_changes.record_change(id, self.round, base_version, propagation_rounds);
    }

    /// Runs `update` on the local node's own replica, then updates the hash of the digest, the list of
    /// recently changed owners and the schedule of value expiries.
    pub(crate) fn update_own_replica<T>(&mut self, update: impl FnOnce(&mut Replica) -> T) -> T {
        self.content_hash.take();
        let own_endpoint = self.endpoints.own_endpoint_mut();
        let old_entry = own_endpoint.digest_entry(self.local_id);
        let old_expiry = own_endpoint.replica().next_expiry();
        let result = update(&mut Arc::make_mut(&mut own_endpoint.record).replica);
        let new_expiry = own_endpoint.replica().next_expiry();
        self.reschedule_expiry(self.local_id, old_expiry, new_expiry);
        self.on_owner_changed(&old_entry, old_entry.max);
        result
    }

    /// Merges a received `delta` about another node. A rejected delta changes nothing. If the delta
    /// introduces a node, `expected_interval` is the initial estimate of the time between that node's
    /// heartbeats.
    pub(crate) fn apply_delta(
        &mut self,
        delta: &Delta,
        now: Moment,
        expected_interval: Duration,
    ) -> MergeResult {
        debug_assert!(delta.owner != self.local_id, "a delta must not change the local node's own state");
        if let DeltaSpan::Forgotten(certificate) = &delta.span {
            if certificate.name.id() != delta.owner {
                return MergeResult::Rejected("forged");
            }
            return self.merge_death_certificate(delta.owner, certificate, now);
        }
        let known_endpoint = self.endpoints.get(delta.owner);
        let is_forged = |introduction: &Introduction| {
            introduction.name.id() != delta.owner
                || known_endpoint.is_some_and(|known_endpoint| *known_endpoint.name() != introduction.name)
        };
        if delta.introduction.as_ref().is_some_and(is_forged) {
            return MergeResult::Rejected("forged");
        }
        match (known_endpoint, &delta.introduction) {
            (None, None) => MergeResult::VersionGap,
            (None, Some(introduction)) => self.add_new_node(delta, introduction, now, expected_interval),
            (Some(_), _) => self.update_known_node(delta, now),
        }
    }

    /// Adds the unknown nodes in `preloaded` as live members, up to the node limit, each with a copy of
    /// `heartbeat_history`. The nodes are not added to the recent changes.
    pub(crate) fn preload_members(
        &mut self,
        preloaded: &PreloadedMembers,
        now: Moment,
        heartbeat_history: &HeartbeatHistory,
    ) {
        let free_slots = self.max_nodes.saturating_sub(self.endpoints.len());
        let Self {
            endpoints,
            member_lists: liveness,
            summary,
            value_expiry_schedule: expiries,
            death_certificates: certificates,
            ..
        } = self;
        let new_members = preloaded
            .members()
            .iter()
            .filter(|member| !endpoints.contains(member.id) && certificates.get(member.id).is_none());
        let new_members: Vec<_> = new_members.take(free_slots).collect();
        liveness.reserve(new_members.len());
        let new_endpoints = new_members.into_iter().map(|member| {
            *summary = summary.plus(member.digest_entry_hash);
            let expiry = member.record.replica.next_expiry();
            if expiry != Moment::NEVER {
                expiries.insert((expiry, member.id));
            }
            let list_position =
                liveness.push_live_member(member.id, heartbeat_history.next_liveness_check_at);
            let record = Arc::clone(&member.record);
            let heartbeat = member.heartbeat;
            (
                member.id,
                EndpointState {
                    record,
                    heartbeat,
                    heartbeat_authored_at: now,
                    heartbeat_history: heartbeat_history.clone(),
                    member_list_position: list_position,
                },
            )
        });
        endpoints.extend(new_endpoints);
        self.content_hash.take();
        // Updating the sketch for so many nodes is not worth it, so it is rebuilt when it is next needed.
        self.sketch = None;
        self.in_sync_peers.clear();
    }

    /// Adds the previously unknown node that `delta` introduces, unless a limit or a death certificate
    /// forbids it.
    fn add_new_node(
        &mut self,
        delta: &Delta,
        introduction: &Introduction,
        now: Moment,
        expected_interval: Duration,
    ) -> MergeResult {
        if self.endpoints.len() >= self.max_nodes && !planted!(IgnoresNodeLimit) {
            return MergeResult::Rejected("full");
        }
        let authored_at = now - introduction.age;
        let heartbeat_state =
            HeartbeatState { generation: delta.generation, heartbeat: introduction.heartbeat };
        if self.is_forgotten(delta.owner, heartbeat_state, authored_at) {
            return MergeResult::Rejected("forgotten");
        }
        let mut replica = Replica::new(delta.generation);
        // A node that has never written is at version zero, so the replica ignores its delta as stale. The
        // node must be added anyway.
        let changes = match replica.apply(delta, now, self.max_state_per_node) {
            ApplyOutcome::Taken(changes) => changes,
            ApplyOutcome::Ignored => Vec::new(),
            ApplyOutcome::Gap => return MergeResult::VersionGap,
            ApplyOutcome::TooLarge => return MergeResult::Rejected("too_large"),
        };
        let expiry = replica.next_expiry();
        let record = NodeRecord { replica, address: introduction.address, name: introduction.name.clone() };
        let endpoint = EndpointState::new(
            record,
            introduction.heartbeat,
            authored_at,
            HeartbeatHistory::new(authored_at, expected_interval),
        );
        let old_entry = self.digest_entry(delta.owner);
        self.death_certificates.remove(delta.owner);
        self.endpoints.insert(delta.owner, endpoint);
        self.intern_record(delta.owner);
        self.reschedule_expiry(delta.owner, Moment::NEVER, expiry);
        self.on_owner_changed(&old_entry, Version(0));
        MergeResult::NewNode(changes)
    }

    /// Applies `delta` to the replica of a node that is already known.
    fn update_known_node(&mut self, delta: &Delta, now: Moment) -> MergeResult {
        let id = delta.owner;
        let replica = self.endpoints.get(id).expect("the caller checked that the node is known").replica();
        // Classify the delta first, because the record may be shared and changing it requires a copy.
        let fit = match replica.classify_delta(delta) {
            DeltaRelation::Stale => return MergeResult::Unchanged,
            DeltaRelation::VersionGap => return MergeResult::VersionGap,
            fit @ (DeltaRelation::ReplacesReplica | DeltaRelation::ExtendsReplica) => fit,
        };
        if fit == DeltaRelation::ExtendsReplica && delta.gc > replica.gc_version() {
            self.retain_tail(id);
        }
        let endpoint = self.endpoints.get_mut(id).expect("the node is still known");
        self.content_hash.take();
        let old_entry = endpoint.digest_entry(id);
        let old_expiry = endpoint.replica().next_expiry();
        let is_restart = delta.generation > endpoint.generation();
        let record = Arc::make_mut(&mut endpoint.record);
        // The delta is known to fit the replica, so only the size limits can still reject it.
        let ApplyOutcome::Taken(changes) =
            record.replica.apply_classified_delta(delta, fit, now, self.max_state_per_node)
        else {
            return MergeResult::Rejected("too_large");
        };
        let new_expiry = record.replica.next_expiry();
        if is_restart && let Some(introduction) = &delta.introduction {
            record.address = introduction.address;
            endpoint.heartbeat = introduction.heartbeat;
            endpoint.heartbeat_authored_at = now - introduction.age;
        }
        self.intern_record(id);
        self.reschedule_expiry(id, old_expiry, new_expiry);
        self.on_owner_changed(&old_entry, if is_restart { Version(0) } else { old_entry.max });
        if is_restart { MergeResult::Restarted(changes) } else { MergeResult::Updated(changes) }
    }

    /// Updates the digest summary, the sketch and the list of recent changes after a node's state may have
    /// changed. `old_entry` is that node's previous digest entry. `base_version` is the version up to which
    /// its updates were already passed on.
    fn on_owner_changed(&mut self, old_entry: &DigestEntry, base_version: Version) {
        if self.update_summary_and_sketch(old_entry) {
            self.mark_changed(old_entry.id, base_version);
        }
    }

    /// Replaces `old_entry` with the owner's current digest entry in the summary (the digest's hash) and the
    /// sketch (its invertible Bloom lookup table). Returns whether the digest entry has changed.
    fn update_summary_and_sketch(&mut self, old_entry: &DigestEntry) -> bool {
        let new_entry = self.digest_entry(old_entry.id);
        if *old_entry == new_entry {
            return false;
        }
        let removed_term = Summary::from_digest_entry(old_entry);
        let added_term = Summary::from_digest_entry(&new_entry);
        self.summary =
            self.summary.minus(removed_term.unwrap_or_default()).plus(added_term.unwrap_or_default());
        if let Some(sketch) = &mut self.sketch
            && !planted!(ReliesOnStaleSketch)
        {
            if let Some(term) = removed_term {
                sketch.remove(old_entry, term);
            }
            if let Some(term) = added_term {
                sketch.add(&new_entry, term);
            }
        }
        self.in_sync_peers.clear();
        true
    }

    /// Records whether an exchange found that the peer `id` has the same digest summary as this node. A
    /// difference clears the list of in-sync peers.
    pub(crate) fn record_summary_comparison(&mut self, id: NodeId, is_equal: bool) {
        if !is_equal {
            self.in_sync_peers.clear();
        } else if !self.in_sync_peers.contains(&id) && self.endpoints.contains(id) {
            if self.in_sync_peers.len() == MAX_IN_SYNC_PEERS {
                self.in_sync_peers.remove(0);
            }
            self.in_sync_peers.push(id);
        }
    }

    /// Returns the most recent peers whose summary (the hash of all digest entries) matched this node's. Any
    /// change to this node's summary empties the list.
    pub(crate) fn in_sync_peers(&self) -> &[NodeId] {
        &self.in_sync_peers
    }

    pub(crate) fn bump_heartbeat(&mut self, now: Time) {
        let max_heartbeat =
            counter_plausibility::max_plausible_heartbeat(now.wall, self.own_endpoint().generation());
        let own_endpoint = self.own_endpoint_mut();
        if planted!(BumpsHeartbeatTwice) {
            own_endpoint.heartbeat = Heartbeat(own_endpoint.heartbeat.0 + 1);
        }
        if planted!(DecreasesHeartbeat) && own_endpoint.heartbeat.0.is_multiple_of(16) {
            own_endpoint.heartbeat = Heartbeat(own_endpoint.heartbeat.0 / 2);
        }
        // The heartbeat never falls, even if the wall clock went back.
        own_endpoint.heartbeat =
            Heartbeat((own_endpoint.heartbeat.0 + 1).min(max_heartbeat.0)).max(own_endpoint.heartbeat);
        own_endpoint.heartbeat_authored_at = now.moment;
    }
}
