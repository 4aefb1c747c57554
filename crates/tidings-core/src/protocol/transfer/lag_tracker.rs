//! Tracks owners whose updates this node may have missed (docs/protocol/incomplete-state.md, "Outdated
//! owners").
//!
//! An owner can be live while this node's copy of it is stale, for example just after a partition heals or
//! over a one-way link. This module records such gaps in the table of needs.

use crate::protocol::digest::is_replica_behind;
use crate::protocol::failure::socket_backlog::SocketBacklog;
use crate::protocol::health::state::HealthState;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::peers::route_table::RouteTable;
use crate::protocol::transfer::missing_updates::UPDATE_WAIT_INTERVALS;
use crate::protocol::transfer::needs::Needs;
use crate::protocol::transfer::needs::fetches::Source;
use crate::protocol::transfer::rejection_tracker::MAX_REPORTED_OWNERS;
use crate::protocol::transfer::scheduler::Subject;
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Time;

/// The number of gossip intervals in which this node tries to fetch an update that a peer cannot fetch.
const REPORTED_UPDATE_WAIT_INTERVALS: u32 = 2;

/// Records which replicas are behind, according to what peers say that they hold.
pub(crate) struct LagTracker<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub routes: RouteTable<'a>,
    pub address_validator: &'a AddressValidator,
    pub health: &'a HealthState,
    pub socket_backlog: &'a SocketBacklog,
    pub has_joined: bool,
    pub uses_health_notices: bool,
    pub needs: &'a mut Needs,
    pub outbox: &'a mut Outbox,
}

impl LagTracker<'_> {
    /// Records which of `peer`'s `digest_entries` are newer than this node's replicas, with the peer as a
    /// source. A replica is also doubted if its owner has restarted, or if the updates might not arrive,
    /// because the peer has missed a response.
    pub(crate) fn record_newer_peer_versions<'a>(
        &mut self,
        now: Time,
        peer: NodeId,
        digest_entries: impl IntoIterator<Item = &'a DigestEntry>,
    ) {
        self.mark_reconnected_replicas_stale(now);
        for &held in digest_entries {
            if !is_replica_behind(self.cluster, now, &held) || self.cluster.endpoint(held.id).is_none() {
                continue;
            }
            self.needs.record_lag(held, now.moment);
            let is_unanswered = self.routes.address_book.wrong_address_hints(peer).missed_answers > 0;
            if (is_unanswered || self.needs.is_doubted(held.id)) && !self.has_health_up_to(&held) {
                self.needs.on_missing_version(held, now.moment);
            }
            let trusted = self.health.trusted_revision(self.cluster, held.id);
            if trusted.is_some_and(|(generation, _)| generation < held.generation) {
                self.needs.on_missing_generation(held, now.moment + self.config.interval);
            }
            if let Some(address) = self.routes.sendable_address(peer)
                && self.address_validator.is_validated(address, now.moment)
                && !self.has_restarted_elsewhere(peer)
            {
                self.needs.add_source(Source { peer, address, held, heard_at: now.moment });
            }
        }
    }

    /// Doubts the state `arrived`, which is as old as its transfer was long, if a source has a newer one (rule O5).
    /// Call it before that state is applied.
    pub(crate) fn doubt_overtaken_transfer(&mut self, now: Time, arrived: &DigestEntry) {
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
        for source in sources.iter().filter(|_| self.uses_health_notices) {
            self.needs.poll_health(source.peer, &source.held, now.moment);
        }
    }

    /// Returns whether a later incarnation of `peer` sends from another address. An earlier process may still
    /// answer at the known address, but lacks the new state.
    fn has_restarted_elsewhere(&self, peer: NodeId) -> bool {
        let observed_address = self.routes.address_book.wrong_address_hints(peer).observed_address;
        observed_address
            .is_some_and(|(_, generation)| generation > self.cluster.digest_entry(peer).generation)
    }

    /// Handles a peer's report of other nodes' updates that the peer knows of but cannot fetch. Records the
    /// updates that this node lacks too.
    pub(crate) fn on_reported_missing_versions(&mut self, now: Time, reported: &[DigestEntry]) {
        self.mark_reconnected_replicas_stale(now);
        for digest_entry in reported.iter().take(MAX_REPORTED_OWNERS) {
            if is_replica_behind(self.cluster, now, digest_entry) && !self.has_health_up_to(digest_entry) {
                // A new node has only the peer's word for its replica, and a new generation may have moved.
                let can_wait = self.has_joined
                    && self.cluster.digest_entry(digest_entry.id).generation == digest_entry.generation;
                let wait_intervals = if can_wait { REPORTED_UPDATE_WAIT_INTERVALS } else { 0 };
                let wait = wait_intervals * self.config.interval;
                self.needs.on_peer_cannot_fetch(self.cluster, *digest_entry, now.moment, wait);
            }
        }
    }

    /// Marks the replicas of nodes with which contact has just resumed as possibly out of date.
    pub(crate) fn mark_reconnected_replicas_stale(&mut self, now: Time) {
        for id in std::mem::take(&mut self.outbox.reconnected_nodes) {
            self.needs.on_contact_resumed(id, now.moment + UPDATE_WAIT_INTERVALS * self.config.interval);
        }
    }

    fn has_health_up_to(&self, digest_entry: &DigestEntry) -> bool {
        self.health.trusted_revision(self.cluster, digest_entry.id) >= digest_entry.known_revision()
    }

    /// Compares this node's replica of a message's sender with `digest_entry`, which the sender gave for its
    /// own state, and records whether the replica is up to date. Call it after the message has been handled.
    pub(crate) fn compare_replica_with_owner(&mut self, now: Time, digest_entry: DigestEntry) {
        self.record_newer_peer_versions(now, digest_entry.id, [&digest_entry]);
        if self.cluster.compare_digest_entry(&digest_entry).is_eq()
            && !self.socket_backlog.may_hold_stale_datagrams(now.moment, self.config)
        {
            self.needs.confirm_up_to_date(digest_entry.id);
        }
    }
}
