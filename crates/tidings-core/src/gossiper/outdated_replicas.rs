//! Follows up on updates that this node may have missed (docs/protocol/incomplete-state.md, "Outdated owners"
//! and "Rejected owners"), by asking their owners directly.

use super::Gossiper;
use crate::protocol::digest::is_replica_behind;
use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::transfer::lag_tracker::LagTracker;
use crate::protocol::transfer::missing_updates::MissingUpdates;
use crate::protocol::transfer::needs::staleness::ReplicaLag;
use crate::protocol::transfer::rejection_tracker::{
    MAX_REPORTED_OWNERS, REJECTED_UPDATE_FETCH_INTERVALS, RejectionTracker,
};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
/// The maximum number of owners that are asked for missing updates in one round.
const MAX_PROBES_PER_ROUND: usize = 4;
/// The phi from missing heartbeats at which a rejected owner is probed.
const REJECTED_OWNER_PROBE_PHI: f64 = 2.0;

impl Gossiper {
    /// Returns the handler that records which replicas are behind.
    pub(super) fn lag_tracker(&mut self) -> LagTracker<'_> {
        LagTracker {
            config: &self.config,
            cluster: &self.cluster,
            routes: self.paths.routes(self.rounds.now, &self.config, &self.cluster),
            address_validator: &self.address_validator,
            health: &self.health,
            socket_backlog: &self.socket_backlog,
            has_joined: self.has_joined(),
            uses_health_notices: self.config.health_notices,
            needs: &mut self.transfers.needs,
            outbox: &mut self.outbox,
        }
    }

    /// Returns a read-only view of the updates that this node is known to lack.
    pub(super) fn missing_updates(&self) -> MissingUpdates<'_> {
        MissingUpdates {
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.paths.address_book,
            needs: &self.transfers.needs,
            health: &self.health,
            detection_rules: DetectionRules {
                now: self.rounds.now,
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
            self.transfers.needs.doubted_owners(&self.cluster, now.moment).filter(is_due).map(|(id, _)| id);
        // A rejected owner's departure cannot arrive, and the nodes that know of it suspect nothing.
        let quiet_rejected_owners = self.transfers.needs.owners_with_rejections().filter(|&id| {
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
        if self.transfers.needs.is_doubted(id) {
            let is_outdated = self
                .missing_updates()
                .outdated_replica_lags(now.moment)
                .any(|(outdated_id, _)| outdated_id == id);
            self.transfers.needs.on_owner_response(id, is_outdated);
        }
    }

    /// Returns the handler that records which received updates this node rejected for exceeding its limits.
    pub(super) fn rejection_tracker(&mut self) -> RejectionTracker<'_> {
        RejectionTracker {
            config: &self.config,
            cluster: &self.cluster,
            transfers: &mut self.transfers,
            outbox: &mut self.outbox,
        }
    }

    /// Handles a peer's report of updates that exceed the peer's limits, by asking the owners of these
    /// updates directly. This node then either receives the updates or rejects them too.
    pub(super) fn on_reported_over_limit_updates(&mut self, now: Time, reported: &[DigestEntry]) {
        for digest_entry in reported.iter().take(MAX_REPORTED_OWNERS) {
            let is_live = self.cluster.member_state(digest_entry.id) == Some(MemberState::Live);
            if !is_live
                || self.transfers.needs.is_rejected_locally(digest_entry.id)
                || !is_replica_behind(&self.cluster, now, digest_entry)
            {
                continue;
            }
            let Some(name) = self.cluster.endpoint(digest_entry.id).map(|owner| owner.name().clone()) else {
                continue;
            };
            self.transfers.needs.record_peer_rejection(
                name,
                *digest_entry,
                now.moment + REJECTED_UPDATE_FETCH_INTERVALS * self.config.interval,
            );
            self.exchanges.schedule_pull_if_behind(&mut self.cluster, digest_entry);
            self.outbox.nodes_awaiting_writes.insert(digest_entry.id);
        }
    }
}
