//! Merges received deltas and heartbeats into the cluster state, whichever message carried them.
//!
//! This is the receiving half of Scuttlebutt. It checks that versions are plausible, applies deltas to the
//! replicas, emits events, queues rumors and informs the failure detector. What a peer says about this node's
//! own state is never applied. If it is wrong, this node refutes it.

use super::Gossiper;
use crate::programs::query::ArrivalPath;
use crate::state::cluster::MergeResult;
use crate::state::event::EventKind;
use crate::types::counter_plausibility;
use crate::types::delta::Delta;
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry};
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::state_size::StateSize;
use crate::types::time::Time;
use crate::types::version::{Heartbeat, HeartbeatState, Version};
use crate::wire::message::{Sender, ShortHeartbeats};

/// The outcome of applying a batch of deltas.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MergeSummary {
    /// Whether any delta contained something new.
    pub has_updates: bool,
    /// Whether a delta builds on versions that this node lacks.
    pub has_version_gap: bool,
    /// Whether a delta was rejected because of this node's limits.
    pub has_rejected_delta: bool,
}

impl Gossiper {
    /// Records that a message came directly from `sender`, which is the freshest possible evidence that it is
    /// running.
    pub(super) fn on_direct_contact(&mut self, now: Time, sender: Sender) {
        self.detector.recent_contacts.set_current_sender(sender.id);
        if self.socket_backlog.may_hold_stale_datagrams(now.moment, &self.config) {
            return;
        }
        self.transfers.streams.held_deltas.on_direct_contact(sender, now.moment);
        let is_newer_heartbeat = self.on_heartbeat(now, sender.id, sender.heartbeat, now.moment);
        if !is_newer_heartbeat {
            self.detection_handler(now).on_direct_contact(sender.id, sender.heartbeat);
        }
    }

    pub(super) fn merge_heartbeats(&mut self, now: Time, heartbeats: &[HeartbeatEntry]) {
        self.detector.count_heartbeats(heartbeats.len());
        for heartbeat_entry in heartbeats {
            let heartbeat_state = HeartbeatState {
                generation: heartbeat_entry.generation,
                heartbeat: heartbeat_entry.heartbeat,
            };
            if !counter_plausibility::are_counters_plausible(now.wall, heartbeat_state, Version(0)) {
                self.count_drop("unbelievable");
            } else if heartbeat_entry.id == self.cluster.local_id() {
                self.local.on_own_heartbeat_reported(&mut self.cluster, now, heartbeat_state);
            } else if !self.socket_backlog.may_hold_stale_datagrams(now.moment, &self.config) {
                self.on_heartbeat(now, heartbeat_entry.id, heartbeat_state, now.moment - heartbeat_entry.age);
            }
        }
    }

    /// Merges short (compactly encoded) heartbeats. They identify nodes by position in the sorted list of
    /// node ids, so they must come from a peer with the same digest as this node.
    pub(super) fn merge_short_heartbeats(&mut self, now: Time, short_heartbeats: &ShortHeartbeats) {
        // The peer chooses `first`, so an open range could overflow on 32-bit targets.
        let node_indices = short_heartbeats.first as usize..usize::MAX;
        for (node_index, short_heartbeat) in node_indices.zip(&short_heartbeats.short_heartbeats) {
            if let Some(heartbeat_entry) =
                self.heartbeat_relay().expand_short_heartbeat(node_index, short_heartbeat)
            {
                self.merge_heartbeats(now, std::slice::from_ref(&heartbeat_entry));
            }
        }
    }

    /// Checks whether a peer's digest lists a death certificate for this node, or writes that this
    /// incarnation never made. This node refutes both.
    pub(super) fn check_own_digest_entry(&mut self, now: Time, digest_entries: &[DigestEntry]) {
        let local_id = self.cluster.local_id();
        for digest_entry in digest_entries.iter().filter(|digest_entry| digest_entry.id == local_id) {
            if !counter_plausibility::is_plausible_digest_entry(now.wall, digest_entry) {
                self.count_drop("unbelievable");
            } else if let Some(certificate_heartbeat) = digest_entry.certificate_heartbeat() {
                self.refute_removal(now, certificate_heartbeat);
            } else {
                self.local.on_own_version_reported(&self.cluster, digest_entry.generation, digest_entry.max);
            }
        }
    }

    /// Applies the `deltas` that node `from` sent, and summarises the outcome. `arrival_path` is recorded for
    /// write tracing.
    pub(super) fn apply_deltas(
        &mut self,
        now: Time,
        from: NodeId,
        arrival_path: ArrivalPath,
        deltas: &[Delta],
    ) -> MergeSummary {
        let mut summary = MergeSummary::default();
        for delta in deltas {
            let heartbeat =
                delta.introduction.as_ref().map_or(Heartbeat(0), |introduction| introduction.heartbeat);
            let heartbeat_state = HeartbeatState { generation: delta.generation, heartbeat };
            let digest_entry = delta.digest_entry();
            let certificate_heartbeat = digest_entry.certificate_heartbeat();
            let (heartbeat_state, max_version) = if certificate_heartbeat.is_some() {
                digest_entry.implied_heartbeat_and_version()
            } else {
                (heartbeat_state, delta.max)
            };
            if !counter_plausibility::are_counters_plausible(now.wall, heartbeat_state, max_version) {
                self.count_drop("unbelievable");
            } else if let Some(certificate_heartbeat) =
                certificate_heartbeat.filter(|_| delta.owner == self.cluster.local_id())
            {
                self.refute_removal(now, certificate_heartbeat);
            } else if delta.owner == self.cluster.local_id() {
                if let Some(introduction) = &delta.introduction {
                    self.name_checker().on_own_name_reported_at(now, delta.generation, introduction.address);
                }
                if planted!(AppliesDeltaToOwnState) {
                    let limits = StateSize { keys: self.config.max_keys, bytes: self.config.max_bytes };
                    self.cluster
                        .update_own_replica(|own_replica| drop(own_replica.apply(delta, now.moment, limits)));
                }
                self.local.on_own_version_reported(&self.cluster, delta.generation, delta.through);
            } else {
                if arrival_path != ArrivalPath::Stream && self.fetch_planner().declines_truncated_delta(delta)
                {
                    self.transfers.needs.stop_awaiting_update(delta.owner);
                } else {
                    self.apply_remote_delta(now, from, delta, &mut summary);
                }
                self.programs.queries.count_traced_write_copies(delta, arrival_path);
                self.lag_tracker().record_newer_peer_versions(
                    now,
                    from,
                    [&DigestEntry { max: delta.max, ..digest_entry }],
                );
            }
        }
        summary
    }

    /// Tells the failure detector how many unknown nodes a message mentions, so that the detector expects a
    /// larger cluster. `expects_many_more` means that further nodes are still to come, so the cluster's size
    /// is not known yet.
    pub(super) fn raise_expected_cluster_size(
        &mut self,
        now: Time,
        deltas: &[Delta],
        digest_entries: &[DigestEntry],
        expects_many_more: bool,
    ) {
        let is_unknown = |id: &NodeId| self.cluster.endpoint(*id).is_none();
        let unknown_in_deltas = deltas.iter().map(|delta| delta.owner).filter(is_unknown).count();
        let unknown_in_digest =
            digest_entries.iter().map(|digest_entry| digest_entry.id).filter(is_unknown).count();
        self.detection_handler(now).expect_unknown_nodes(
            unknown_in_deltas + unknown_in_digest,
            expects_many_more && unknown_in_deltas > 0,
        );
    }

    /// Applies `delta` to the cluster state, and lets the topics remember the incarnation that it replaces.
    fn merge_into_cluster(&mut self, now: Time, delta: &Delta) -> MergeResult {
        if self.retention_rules().introduces_expired_node(delta) {
            return MergeResult::Rejected("forgotten");
        }
        let id = delta.owner;
        let was_forgotten = self.cluster.death_certificates().get(id).is_some();
        let publishers = self.programs.topics.view(&self.config, &self.cluster, now);
        let replaced = publishers.remains_if_replaced(id, delta.generation);
        let expected_interval = self.detection_rules(now.moment).expected_heartbeat_interval();
        let result = self.cluster.apply_delta(
            &self.retention_rules().cap_death_certificate_lifetime(delta),
            now.moment,
            expected_interval,
        );
        match (&result, replaced) {
            (MergeResult::NewNode(_), _) if was_forgotten => self.programs.topics.on_return_after_removal(id),
            (MergeResult::Restarted(_), Some(remains)) => {
                self.programs.topics.on_incarnation_replaced(id, &remains);
            }
            _ => {}
        }
        result
    }

    fn apply_remote_delta(&mut self, now: Time, from: NodeId, delta: &Delta, summary: &mut MergeSummary) {
        let id = delta.owner;
        let previous_digest_entry = self.cluster.digest_entry(id);
        let result = self.merge_into_cluster(now, delta);
        let is_unreachable =
            delta.introduction.as_ref().is_some_and(|introduction| introduction.is_unreachable);
        let changes = match result {
            MergeResult::Unchanged if delta.digest_entry().certificate_heartbeat().is_some() => {
                self.transfers.needs.stop_awaiting_update(id);
                self.on_death_certificate_for_known_node(now, from, delta);
                return;
            }
            MergeResult::Unchanged => return,
            MergeResult::Rejected(reason) => {
                summary.has_rejected_delta |= self.rejection_tracker().on_refused_delta(now, delta, reason);
                self.count_drop(reason);
                return;
            }
            MergeResult::VersionGap => {
                summary.has_version_gap = true;
                self.exchanges.schedule_pull(&mut self.cluster, id);
                return;
            }
            MergeResult::NewNode(changes) => {
                self.emit_event(now, id, EventKind::Joined);
                self.detection_handler(now).decide_initial_member_state(id, is_unreachable);
                self.address_tracker().update_routability(id);
                self.notify_programs_of_incarnation(id, delta.max);
                changes
            }
            MergeResult::Restarted(changes) => {
                if !planted!(OmitsRestartEvent) {
                    self.emit_event(now, id, EventKind::Restarted);
                }
                self.address_tracker().reset_addresses_on_restart(id);
                if let Some(address) = self.routes().stream_address(id) {
                    self.transfers.streams.on_peer_restarted(address);
                }
                self.detection_handler(now).evaluate_restarted_node(id, is_unreachable);
                self.notify_programs_of_incarnation(id, delta.max);
                changes
            }
            MergeResult::Updated(changes) => {
                self.programs.topics.on_replica_updated(&self.cluster, id);
                changes
            }
            MergeResult::DeathCertificateReceived(certificate) => {
                self.forget_node(now, id, certificate);
                return;
            }
        };
        self.transfers.streams.on_owner_updated(id);
        self.rejection_tracker().on_progress(now, id);
        if delta.through < delta.max && !self.has_joined() {
            self.transfers
                .needs
                .on_partial_state(DigestEntry { max: delta.max, ..delta.digest_entry() }, now.moment);
        }
        summary.has_updates = true;
        self.rumor_handler().queue_rumor(now, &previous_digest_entry, from);
        self.health_notice_handler().update_health_view(id, delta.entries.iter().map(|(key, _)| key));
        self.dispatch_changes(now, id, changes);
        if let Some(shared) = &mut self.programs.shared {
            shared.on_delta(&self.cluster, previous_digest_entry, delta, now.moment);
        }
        let has_departed = self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.has_departed());
        if has_departed && self.cluster.member_state(id) != Some(MemberState::Departed) {
            self.detection_handler(now).on_leave(id);
        }
        if has_departed {
            self.programs.topics.on_departure(&self.config, &self.cluster, id, now);
        }
        if has_departed && !planted!(KeepsEphemeralKeysAfterLeave) {
            self.drop_ephemeral_keys(now, id);
        }
    }
}
