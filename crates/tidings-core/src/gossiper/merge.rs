//! What a node learns of other nodes and their states, whichever message brings it.

use super::Gossiper;
use crate::programs::query::ArrivalPath;
use crate::state::cluster::MergeResult;
use crate::state::event::EventKind;
use crate::types::delta::{Delta, Introduction};
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry};
use crate::types::name::NodeId;
use crate::types::plausibility;
use crate::types::snapshot::MemberState;
use crate::types::state_size::StateSize;
use crate::types::time::Time;
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};
use crate::wire::message::{Sender, ShortHeartbeats};

/// What deltas brought.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MergeSummary {
    /// Whether something was not known before.
    pub has_updates: bool,
    /// Whether a delta builds upon versions that are missing here.
    pub has_gap: bool,
    /// Whether a delta was rejected because of this node's limits.
    pub is_rejected: bool,
}

impl Gossiper {
    /// A message came from `sender` itself. This is the freshest sign of life there can be.
    pub(super) fn on_direct_contact(&mut self, now: Time, sender: Sender) {
        self.detector.recent_contacts.set_current_sender(sender.id);
        if !self.socket_backlog.is_pending(now.moment, &self.config)
            && !self.on_heartbeat(now, sender.id, sender.head, now.moment)
        {
            self.detection(now).on_direct_contact(sender.id, sender.head);
        }
    }

    pub(super) fn merge_heartbeats(&mut self, now: Time, heads: &[HeartbeatEntry]) {
        self.detector.count_heartbeats(heads.len());
        for line in heads {
            let head = HeartbeatState { generation: line.generation, heartbeat: line.heartbeat };
            if !plausibility::is_plausible(now.wall, head, Version(0)) {
                self.count_drop("unbelievable");
            } else if line.id == self.cluster.local_id() {
                self.on_own_heartbeat_claim(now, head);
            } else if !self.socket_backlog.is_pending(now.moment, &self.config) {
                self.on_heartbeat(now, line.id, head, now.moment - line.age);
            }
        }
    }

    /// Takes short heartbeats from a node that holds the same as this one.
    pub(super) fn merge_short_heartbeats(&mut self, now: Time, run: &ShortHeartbeats) {
        for (place, beat) in (run.first as usize..).zip(&run.beats) {
            if let Some(head) = self.heartbeat_relay().expand_short_heartbeat(place, beat) {
                self.merge_heartbeats(now, std::slice::from_ref(&head));
            }
        }
    }

    /// Looks for this node's own state in `lines`. An entry that is further than this node's own one is of writes that
    /// it never made.
    pub(super) fn check_digest_for_self(&mut self, now: Time, lines: &[DigestEntry]) {
        let me = self.cluster.local_id();
        for line in lines.iter().filter(|line| line.id == me) {
            if !plausibility::is_plausible_digest_entry(now.wall, line) {
                self.count_drop("unbelievable");
            } else if let Some(end) = line.certificate_heartbeat() {
                self.refute_removal(now, end);
            } else {
                self.on_own_state_claim(line.generation, line.max);
            }
        }
    }

    /// Another node claims a heartbeat of this node. That changes nothing here, except that this node goes on above it.
    fn on_own_heartbeat_claim(&mut self, now: Time, claim: HeartbeatState) {
        let own = self.cluster.own_endpoint().heartbeat_state();
        if claim.generation > own.generation {
            self.owner.record_generation_claim(claim.generation);
        } else if claim.generation == own.generation && claim.heartbeat > own.heartbeat {
            let highest = plausibility::max_plausible_heartbeat(now.wall, own.generation);
            self.cluster.own_endpoint_mut().heartbeat = Heartbeat(claim.heartbeat.0 + 1).min(highest);
        }
    }

    /// Takes `deltas`, which `from` sent by `way`.
    pub(super) fn apply_deltas(
        &mut self,
        now: Time,
        from: NodeId,
        way: ArrivalPath,
        deltas: &[Delta],
    ) -> MergeSummary {
        let mut brought = MergeSummary::default();
        for delta in deltas {
            let heartbeat = delta.introduction.as_ref().map_or(Heartbeat(0), |who| who.heartbeat);
            let head = HeartbeatState { generation: delta.generation, heartbeat };
            let line = delta.digest_entry();
            let end = line.certificate_heartbeat();
            let (head, max) = if end.is_some() { line.claimed_progress() } else { (head, delta.max) };
            if !plausibility::is_plausible(now.wall, head, max) {
                self.count_drop("unbelievable");
            } else if let Some(end) = end.filter(|_| delta.owner == self.cluster.local_id()) {
                self.refute_removal(now, end);
            } else if delta.owner == self.cluster.local_id() {
                if let Some(who) = &delta.introduction {
                    self.name_checker().on_own_name_introduced(now, delta.generation, who.address);
                }
                if planted!(AppliesDeltaToOwnState) {
                    let limits = StateSize { keys: self.config.max_keys, bytes: self.config.max_bytes };
                    self.cluster.update_own_replica(|own| drop(own.apply(delta, now.moment, limits)));
                }
                self.on_own_state_claim(delta.generation, delta.through);
            } else {
                self.apply_remote_delta(now, from, delta, &mut brought);
                self.programs.queries.count_traced_copies(delta, way);
                self.staleness_tracker().compare_with_peer(
                    now,
                    from,
                    [&DigestEntry { max: delta.max, ..line }],
                );
            }
        }
        brought
    }

    /// `deltas` came in, and `lines` of what else there is. Some may be of unknown nodes. If there are `many` more, it is
    /// not known yet how large the cluster is.
    pub(super) fn anticipate_unknown_nodes(
        &mut self,
        now: Time,
        deltas: &[Delta],
        lines: &[DigestEntry],
        many: bool,
    ) {
        let is_unknown = |id: &NodeId| self.cluster.endpoint(*id).is_none();
        let told = deltas.iter().map(|delta| delta.owner).filter(is_unknown).count();
        let named = lines.iter().map(|line| line.id).filter(is_unknown).count();
        self.detection(now).expect_unknown_nodes(told + named, many && told > 0);
    }

    /// Another node holds state of this node up to version `max` of `generation`. If this node never wrote that in its
    /// present life, it is from another life, and this node begins one above that.
    fn on_own_state_claim(&mut self, generation: Generation, max: Version) {
        let own = self.cluster.own_endpoint().replica();
        if (generation, max) > (own.generation(), own.max_version()) {
            self.owner.record_generation_claim(generation);
        }
    }

    /// Whether `delta` introduces a node that all others have forgotten by now. A node that slept for days still has it.
    fn is_expired_introduction(&self, delta: &Delta) -> bool {
        let is_old = |who: &Introduction| who.age >= self.config.effective_forget_after();
        delta.introduction.as_ref().is_some_and(is_old)
            && self.cluster.endpoint(delta.owner).is_none()
            && !planted!(AcceptsExpiredIntroduction)
    }

    fn apply_remote_delta(&mut self, now: Time, from: NodeId, delta: &Delta, brought: &mut MergeSummary) {
        let id = delta.owner;
        let before = self.cluster.digest_entry(id);
        let floor = self.detection_rules(now.moment).expected_heartbeat_interval();
        let learned = if self.is_expired_introduction(delta) {
            MergeResult::Rejected("forgotten")
        } else {
            self.cluster.apply_delta(
                &self.retention_rules().cap_certificate_lifetime(delta),
                now.moment,
                floor,
            )
        };
        let is_unreachable = delta.introduction.as_ref().is_some_and(|who| who.is_unreachable);
        let changes = match learned {
            MergeResult::Unchanged if delta.digest_entry().certificate_heartbeat().is_some() => {
                self.rumors.stop_awaiting(id);
                return self.on_certificate_for_known_node(now, from, delta);
            }
            MergeResult::Unchanged => return,
            MergeResult::Rejected(reason) => {
                self.rumors.stop_awaiting(id);
                brought.is_rejected |= self.rejection_tracker().on_refused_delta(now, delta, reason);
                return self.count_drop(reason);
            }
            MergeResult::VersionGap => {
                brought.has_gap = true;
                return self.schedule_pull(id);
            }
            MergeResult::NewNode(changes) => {
                self.emit_event(now, id, EventKind::Joined);
                self.detection(now).evaluate_new_node(id, is_unreachable);
                self.address_tracker().update_routability(id);
                self.notify_programs_of_incarnation(id, delta.max);
                changes
            }
            MergeResult::Restarted(changes) => {
                if !planted!(OmitsRestartEvent) {
                    self.emit_event(now, id, EventKind::Restarted);
                }
                self.address_tracker().reset_addresses_on_restart(id);
                self.detection(now).evaluate_restarted_node(id, is_unreachable);
                self.notify_programs_of_incarnation(id, delta.max);
                changes
            }
            MergeResult::Updated(changes) => {
                self.programs.topics.on_replica_updated(&self.cluster, id);
                changes
            }
            MergeResult::ShouldForget(certificate) => return self.forget_node(now, id, certificate),
        };
        self.streams.on_owner_updated(id);
        self.rejections.on_update(&self.cluster, id);
        brought.has_updates = true;
        self.rumor_handler().queue_rumor(now, &before, from);
        self.dispatch_changes(now, id, changes);
        let departed = self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.has_departed());
        if departed && self.cluster.member_state(id) != Some(MemberState::Departed) {
            self.on_leave(now, id);
        }
        if departed && !planted!(KeepsEphemeralKeysAfterLeave) {
            self.drop_ephemeral_keys(now, id);
        }
    }

    fn schedule_pull(&mut self, id: NodeId) {
        match self.cluster.digest_entry(id).known_revision() {
            Some((_, max)) => self.cluster.mark_changed(id, max),
            None => self.needs_deep_digest = true,
        }
    }
}
