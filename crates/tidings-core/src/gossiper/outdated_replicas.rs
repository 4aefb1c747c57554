//! Tracks owners whose updates this node may have missed (docs/protocol/incomplete-state.md, "Outdated
//! owners").
//!
//! An owner can be live while this node's copy of it is stale, for example just after a partition heals or
//! over a one-way link. This module records such gaps, asks the owners directly, and reports the gaps to
//! peers and to the user.

use std::collections::BTreeSet;

use super::Gossiper;
use super::over_limit_owners::MAX_REPORTED_OWNERS;
use crate::protocol::digest::is_replica_behind;
use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::failure::unresponsive_nodes::ONE_WAY_LOSS_MIN_FAILED_PROBES;
use crate::protocol::health::state::HealthState;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::transfer::needs::Needs;
use crate::protocol::transfer::needs::fetches::Source;
use crate::protocol::transfer::needs::staleness::ReplicaLag;
use crate::protocol::transfer::scheduler::Subject;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::wire::message::Ack;
use crate::wire::size;

/// The number of gossip intervals for which this node waits for gossip to deliver an owner's updates, or to
/// reveal that some are missing.
const UPDATE_WAIT_INTERVALS: u32 = 3;
/// The number of gossip intervals in which this node tries to fetch an update that a peer cannot fetch.
const REPORTED_UPDATE_WAIT_INTERVALS: u32 = 2;
/// The maximum number of owners that are asked for missing updates in one round.
const MAX_PROBES_PER_ROUND: usize = 4;
/// The phi from missing heartbeats at which a rejected owner is probed.
const REJECTED_OWNER_PROBE_PHI: f64 = 2.0;

impl Gossiper {
    /// Returns a read-only view of the updates that this node is known to lack.
    pub(super) fn missing_updates(&self) -> MissingUpdates<'_> {
        MissingUpdates {
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.address_book,
            needs: &self.needs,
            health: &self.health,
            detection_rules: DetectionRules {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.address_book,
                detector: &self.detector,
            },
        }
    }

    /// Asks owners directly for updates that gossip has not delivered. Either the updates arrive, or the
    /// failed probes show that the owner cannot be reached.
    pub(super) fn probe_lagging_owners(&mut self, now: Time) {
        let is_due = |&(id, lag): &(NodeId, ReplicaLag)| {
            let is_overdue = match lag {
                ReplicaLag::NotYetRequested { since, .. } => now.moment.since(since) >= self.config.interval,
                ReplicaLag::ReportedByPeer { .. } => true,
                ReplicaLag::PossiblyBehind { .. }
                | ReplicaLag::CatchingUp { .. }
                | ReplicaLag::Superseded { .. } => false,
            };
            is_overdue && self.address_book.can_gossip_with(id) && !self.missing_updates().is_link_one_way(id)
        };
        let overdue_owners =
            self.needs.doubted_owners(&self.cluster, now.moment).filter(is_due).map(|(id, _)| id);
        // A rejected owner's departure cannot arrive, and the nodes that know of it suspect nothing.
        let quiet_rejected_owners = self.needs.owners_with_rejections().filter(|&id| {
            let rules = self.detection_rules(now.moment);
            rules.is_unsuspected(id)
                && self.address_book.can_gossip_with(id)
                && rules.silence_phi(id) >= REJECTED_OWNER_PROBE_PHI
        });
        let probe_targets: Vec<_> =
            overdue_owners.chain(quiet_rejected_owners).take(MAX_PROBES_PER_ROUND).collect();
        for id in probe_targets {
            self.detection_handler(now).owe_probe(id, now.moment);
        }
        self.ask_restarted_owner(now);
    }

    /// Records a response from owner `id`. Call it before the owner's count of missed responses is reset,
    /// because that count decides whether this node's replica of the owner was outdated.
    pub(super) fn on_lagging_owner_answer(&mut self, now: Time, id: NodeId) {
        if self.needs.is_doubted(id) {
            let is_outdated = self
                .missing_updates()
                .outdated_replica_lags(now.moment)
                .any(|(outdated_id, _)| outdated_id == id);
            self.needs.on_owner_response(id, is_outdated);
        }
    }

    /// Records which of `peer`'s `digest_entries` are newer than this node's replicas, with the peer as a
    /// source. A replica is also doubted if its owner has restarted, or if the updates might not arrive,
    /// because the peer has missed a response.
    pub(super) fn record_newer_peer_versions<'a>(
        &mut self,
        now: Time,
        peer: NodeId,
        digest_entries: impl IntoIterator<Item = &'a DigestEntry>,
    ) {
        self.mark_reconnected_replicas_stale(now);
        for &held in digest_entries {
            if !is_replica_behind(&self.cluster, now, &held) || self.cluster.endpoint(held.id).is_none() {
                continue;
            }
            self.needs.record_lag(held, now.moment);
            let is_unanswered = self.address_book.wrong_address_hints(peer).missed_answers > 0;
            if (is_unanswered || self.needs.is_doubted(held.id)) && !self.has_health_up_to(&held) {
                self.needs.on_missing_version(held, now.moment);
            }
            let trusted = self.health.trusted_revision(&self.cluster, held.id);
            if trusted.is_some_and(|(generation, _)| generation < held.generation) {
                self.needs.on_missing_generation(held, now.moment + self.config.interval);
            }
            if let Some(address) = self.routes().sendable_address(peer)
                && self.address_validator.is_validated(address, now.moment)
                && !self.has_restarted_elsewhere(peer)
            {
                self.needs.add_source(Source { peer, address, held, heard_at: now.moment });
            }
        }
    }

    /// Doubts the state `arrived`, which is as old as its transfer was long, if a source has a newer one (rule O5).
    /// Call it before that state is applied.
    pub(super) fn doubt_overtaken_transfer(&mut self, now: Time, arrived: &DigestEntry) {
        let is_new_owner = self.cluster.endpoint(arrived.id).is_none();
        let mut sources = self.needs.sources(Subject::Owner(arrived.id)).to_vec();
        // Health notices have already followed the writes of a known owner during the transfer.
        sources.retain(|Source { held, .. }| {
            held.known_revision() > arrived.known_revision()
                && (is_new_owner || held.generation > arrived.generation)
                && !self.has_health_up_to(held)
        });
        if let Some(newest) = sources.iter().map(|source| source.held).max_by_key(DigestEntry::known_revision)
        {
            self.needs.on_transfer_overtaken(newest);
        }
        for source in sources.iter().filter(|_| self.extended_config.health_notices) {
            self.needs.poll_health(source.peer, &source.held, now.moment);
        }
    }

    /// Returns whether a later incarnation of `peer` sends from another address. An earlier process may still
    /// answer at the known address, but lacks the new state.
    fn has_restarted_elsewhere(&self, peer: NodeId) -> bool {
        let observed_address = self.address_book.wrong_address_hints(peer).observed_address;
        observed_address
            .is_some_and(|(_, generation)| generation > self.cluster.digest_entry(peer).generation)
    }

    /// Handles a peer's report of other nodes' updates that the peer knows of but cannot fetch. Records the
    /// updates that this node lacks too.
    pub(super) fn on_reported_missing_versions(&mut self, now: Time, reported: &[DigestEntry]) {
        self.mark_reconnected_replicas_stale(now);
        for digest_entry in reported.iter().take(MAX_REPORTED_OWNERS) {
            if is_replica_behind(&self.cluster, now, digest_entry) && !self.has_health_up_to(digest_entry) {
                // A new node has only the peer's word for its replica, and a new generation may have moved.
                let can_wait = self.has_joined()
                    && self.cluster.digest_entry(digest_entry.id).generation == digest_entry.generation;
                let wait_intervals = if can_wait { REPORTED_UPDATE_WAIT_INTERVALS } else { 0 };
                let wait = wait_intervals * self.config.interval;
                self.needs.on_peer_cannot_fetch(&self.cluster, *digest_entry, now.moment, wait);
            }
        }
    }

    /// Marks the replicas of nodes with which contact has just resumed as possibly out of date.
    pub(super) fn mark_reconnected_replicas_stale(&mut self, now: Time) {
        for id in std::mem::take(&mut self.outbox.reconnected_nodes) {
            self.needs.on_contact_resumed(id, now.moment + UPDATE_WAIT_INTERVALS * self.config.interval);
        }
    }

    fn has_health_up_to(&self, digest_entry: &DigestEntry) -> bool {
        self.health.trusted_revision(&self.cluster, digest_entry.id) >= digest_entry.known_revision()
    }

    /// Compares this node's replica of a message's sender with `digest_entry`, which the sender gave for its
    /// own state, and records whether the replica is up to date. Call it after the message has been handled.
    pub(super) fn compare_replica_with_owner(&mut self, now: Time, digest_entry: DigestEntry) {
        self.record_newer_peer_versions(now, digest_entry.id, [&digest_entry]);
        if self.cluster.compare_digest_entry(&digest_entry).is_eq()
            && !self.socket_backlog.may_hold_stale_datagrams(now.moment, &self.config)
        {
            self.needs.confirm_up_to_date(digest_entry.id);
        }
    }
}

/// A read-only view of other nodes' updates that this node lacks, because they were rejected as over a size
/// limit or because this node cannot request them.
pub(super) struct MissingUpdates<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    address_book: &'a AddressBook,
    needs: &'a Needs,
    health: &'a HealthState,
    detection_rules: DetectionRules<'a>,
}

impl MissingUpdates<'_> {
    /// Returns the live owners whose replicas may be out of date at `now`, sorted by name.
    pub(super) fn outdated_owners(&self, now: Moment) -> Vec<NodeName> {
        let is_live = |id: &NodeId| self.cluster.member_state(*id) == Some(MemberState::Live);
        let mut owners: BTreeSet<_> = self.health.untrusted_owners(self.cluster).filter(is_live).collect();
        owners.extend(self.outdated_replica_lags(now).map(|(id, _)| id));
        self.detection_rules.sorted_names(owners.into_iter())
    }

    fn outdated_replica_lags(&self, now: Moment) -> impl Iterator<Item = (NodeId, ReplicaLag)> {
        self.needs.doubted_owners(self.cluster, now).filter(move |&(id, lag)| self.is_outdated(id, lag, now))
    }

    fn is_outdated(&self, id: NodeId, lag: ReplicaLag, now: Moment) -> bool {
        match lag {
            ReplicaLag::PossiblyBehind { .. } | ReplicaLag::CatchingUp { .. } => true,
            ReplicaLag::ReportedByPeer { overdue_at, .. } | ReplicaLag::Superseded { overdue_at, .. } => {
                now >= overdue_at
            }
            ReplicaLag::NotYetRequested { since, .. } => {
                self.is_link_one_way(id) && now.since(since) >= UPDATE_WAIT_INTERVALS * self.config.interval
            }
        }
    }

    /// Returns digest entries for updates that this node knows of but cannot fetch, to list in an ACK of at
    /// most `max_bytes`. Also returns the number of bytes left for the rest of the ACK.
    ///
    /// An owner that can send but not receive gossips only with the nodes that it already knows, so only
    /// these nodes see its version. All other nodes, new ones in particular, get only its relayed heartbeats,
    /// and depend on the returned entries to learn that their replicas are out of date.
    pub(super) fn missing_versions_to_report(
        &self,
        now: Moment,
        max_bytes: usize,
    ) -> (Vec<DigestEntry>, usize) {
        let missing_entries =
            self.needs.doubted_owners(self.cluster, now).filter_map(|(id, lag)| match lag {
                // A report is passed on at once, or the waits of all nodes on its way would add up.
                ReplicaLag::ReportedByPeer { missing, .. } => Some(missing),
                _ if !self.is_outdated(id, lag, now) => None,
                ReplicaLag::NotYetRequested { missing, .. } => Some(missing),
                ReplicaLag::CatchingUp { missing } | ReplicaLag::Superseded { missing, .. } => {
                    (self.address_book.wrong_address_hints(id).missed_answers > 0).then_some(missing)
                }
                ReplicaLag::PossiblyBehind { .. } => None,
            });
        // These entries are for joining nodes (rule R3). With a version, they would make others doubt the owner.
        let rejections = self.needs.active_rejections(self.cluster, now);
        let rejected_entries = rejections.map(|(_, missing)| DigestEntry::unknown(missing.id));
        self.select_entries_to_report(missing_entries.chain(rejected_entries).collect(), max_bytes)
    }

    fn is_link_one_way(&self, id: NodeId) -> bool {
        self.address_book.wrong_address_hints(id).missed_answers >= ONE_WAY_LOSS_MIN_FAILED_PROBES
    }

    /// Selects a few of `digest_entries` (updates that this node lacks) to list in an outgoing message, a
    /// different few in each round. Returns the selection and how many of `max_bytes` are left. Selects none
    /// if the entries would take more than a third of the message.
    pub(super) fn select_entries_to_report(
        &self,
        mut digest_entries: Vec<DigestEntry>,
        max_bytes: usize,
    ) -> (Vec<DigestEntry>, usize) {
        let Some(rotation) = self.cluster.round().checked_rem(digest_entries.len() as u64) else {
            return (digest_entries, max_bytes);
        };
        digest_entries.rotate_left(usize::try_from(rotation).unwrap_or_default());
        digest_entries.truncate(MAX_REPORTED_OWNERS);
        let section_len =
            size::LIST_OVERHEAD + digest_entries.iter().map(size::digest_entry_len).sum::<usize>();
        if section_len <= max_bytes / 3 {
            (digest_entries, max_bytes - section_len)
        } else {
            (Vec::new(), max_bytes)
        }
    }

    /// Returns digest entries for updates that this node lacks because it or its peers rejected them as over
    /// their limits. The entries go into a SYN of at most `max_bytes`. Also returns the number of bytes left
    /// for the rest of the SYN.
    ///
    /// Nodes do not relay updates that they reject. Without these entries, the SYN's receiver would learn
    /// that its replica is out of date only when it happens to gossip with the node that wrote the updates,
    /// which takes minutes in a large cluster.
    pub(super) fn over_limit_updates_to_report(&self, max_bytes: usize) -> (Vec<DigestEntry>, usize) {
        let missing_entries =
            self.needs.active_rejections(self.cluster, self.detection_rules.now).map(|(_, missing)| missing);
        self.select_entries_to_report(
            missing_entries.filter(|digest_entry| self.cluster.endpoint(digest_entry.id).is_some()).collect(),
            max_bytes,
        )
    }

    /// Returns the owners to fetch over a stream after `ack`. These are the owners that are too large for a
    /// datagram, and the owners that exceeded this node's limits and whose delta was truncated.
    ///
    /// An owner that exceeded the limits may fit them again only once all its updates, including later
    /// deletions, are applied together. See
    /// [`OverLimitDeltas`](crate::protocol::transfer::over_limit_deltas::OverLimitDeltas).
    pub(super) fn owners_to_stream(&self, ack: &Ack) -> Vec<DigestEntry> {
        let is_rejected = |delta: &&Delta| {
            delta.through < delta.max
                && self.needs.is_rejected_locally(delta.owner)
                && self.cluster.endpoint(delta.owner).is_some()
                && ack.large.iter().all(|large_entry| large_entry.id != delta.owner)
        };
        let rejected_deltas = ack.deltas.iter().filter(is_rejected);
        ack.large
            .iter()
            .copied()
            .chain(rejected_deltas.map(|delta| DigestEntry { max: delta.max, ..delta.digest_entry() }))
            .collect()
    }
}
