//! Follows up on updates that this node may have missed (docs/protocol/incomplete-state.md, "Outdated owners"
//! and "Rejected owners"), by asking their owners directly.

use super::Gossiper;
use crate::protocol::digest::is_replica_behind;
use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::transfer::missing_updates::{MissingUpdates, UPDATE_WAIT_INTERVALS};
use crate::protocol::transfer::needs::fetches::Source;
use crate::protocol::transfer::needs::staleness::ReplicaLag;
use crate::protocol::transfer::rejection_tracker::{
    MAX_REPORTED_OWNERS, REJECTED_UPDATE_FETCH_INTERVALS, RejectionTracker,
};
use crate::protocol::transfer::scheduler::Subject;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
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
            address_book: &self.paths.address_book,
            needs: &self.needs,
            health: &self.health,
            detection_rules: DetectionRules {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.paths.address_book,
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
            is_overdue
                && self.paths.address_book.can_gossip_with(id)
                && !self.missing_updates().is_link_one_way(id)
        };
        let overdue_owners =
            self.needs.doubted_owners(&self.cluster, now.moment).filter(is_due).map(|(id, _)| id);
        // A rejected owner's departure cannot arrive, and the nodes that know of it suspect nothing.
        let quiet_rejected_owners = self.needs.owners_with_rejections().filter(|&id| {
            let rules = self.detection_rules(now.moment);
            rules.is_unsuspected(id)
                && self.paths.address_book.can_gossip_with(id)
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
            let is_unanswered = self.paths.address_book.wrong_address_hints(peer).missed_answers > 0;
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
        let observed_address = self.paths.address_book.wrong_address_hints(peer).observed_address;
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

    /// Returns the handler that records which received updates this node rejected for exceeding its limits.
    pub(super) fn rejection_tracker(&mut self) -> RejectionTracker<'_> {
        RejectionTracker { config: &self.config, cluster: &self.cluster, needs: &mut self.needs }
    }

    /// Handles a peer's report of updates that exceed the peer's limits, by asking the owners of these
    /// updates directly. This node then either receives the updates or rejects them too.
    pub(super) fn on_reported_over_limit_updates(&mut self, now: Time, reported: &[DigestEntry]) {
        for digest_entry in reported.iter().take(MAX_REPORTED_OWNERS) {
            let is_live = self.cluster.member_state(digest_entry.id) == Some(MemberState::Live);
            if !is_live
                || self.needs.is_rejected_locally(digest_entry.id)
                || !is_replica_behind(&self.cluster, now, digest_entry)
            {
                continue;
            }
            let Some(name) = self.cluster.endpoint(digest_entry.id).map(|owner| owner.name().clone()) else {
                continue;
            };
            self.needs.record_peer_rejection(
                name,
                *digest_entry,
                now.moment + REJECTED_UPDATE_FETCH_INTERVALS * self.config.interval,
            );
            self.schedule_pull_if_behind(digest_entry);
            self.outbox.nodes_awaiting_writes.insert(digest_entry.id);
        }
    }

    /// Keeps the owners whose updates are being fetched from being listed as rejected by peers. On a slow link,
    /// even one message of a transfer can take longer than this node waits for a rejected update.
    pub(super) fn postpone_rejections_during_fetches(&mut self, now: Time) {
        for owner in Vec::from_iter(self.needs.owners_with_rejections()) {
            let sources = self.needs.sources(Subject::Owner(owner));
            if sources.iter().any(|source| self.scheduler.is_fetching_from(source.peer)) {
                self.rejection_tracker().on_progress(now, owner);
            }
        }
    }
}
