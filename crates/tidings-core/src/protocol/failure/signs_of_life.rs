//! Handles signs that a node is alive: heartbeats, direct messages, restarts, and the first news of an
//! unknown node.
//!
//! These signs end suspicions, make unreachable nodes live again, and decide the initial state of new nodes.
//! The module also ensures that other nodes are not blamed for heartbeats that this node missed while it was
//! paused or isolated.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::SILENCE_THRESHOLD_INTERVALS;
use crate::state::event::{EventKind, UnreachableCause};
use crate::state::suspicion::Suspicion;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::HeartbeatState;

/// The number of undiscovered nodes that a joining node assumes, at least, when a response says that many
/// more nodes exist. It is used to estimate how often a new node's heartbeats will arrive. An assumption is
/// needed because the first response lists few nodes, since the joining node's address is not validated yet.
const MIN_ASSUMED_UNKNOWN_NODES: usize = 32;

impl FailureDetection<'_> {
    /// Handles the end of a pause of this process. Other nodes are not to blame for the heartbeats missed
    /// meanwhile, so their contact and probe times are shifted by `pause_duration`. No node is marked as
    /// unreachable for the next two gossip intervals.
    pub(crate) fn on_resume_after_pause(&mut self, pause_duration: Duration) {
        let now = self.now.moment;
        self.detector.verdicts_suspended_until = now + 2 * self.config.interval;
        self.detector.local_health.record_pause();
        // A shorter shift is harmless, because peers tolerate an error of one interval in reports that a node
        // was alive.
        if pause_duration > self.config.interval {
            self.detector.resumed_at = now;
        }
        for id in self.cluster.live_members().to_vec() {
            if let Some(history) = self.heartbeat_history_mut(id) {
                history.last_contact_at = (history.last_contact_at + pause_duration).min(now);
                if let Some(suspicion) = &mut history.suspicion {
                    for moment in [
                        &mut suspicion.first_failure_at,
                        &mut suspicion.latest_failure_at,
                        &mut suspicion.updated_at,
                        &mut suspicion.last_own_failure_at,
                    ] {
                        *moment = (*moment + pause_duration).min(now);
                    }
                    suspicion.next_probe_at =
                        suspicion.next_probe_at.map(|probe_at| probe_at + pause_duration);
                }
            }
            self.schedule_silence_check(id);
        }
    }

    /// Handles a heartbeat that the node `id` produced at `authored_at`. Returns whether the heartbeat was
    /// accepted, which requires that it is newer and belongs to the known incarnation. Returns `None` if the
    /// node is unknown.
    pub(crate) fn on_heartbeat(
        &mut self,
        id: NodeId,
        heartbeat_state: HeartbeatState,
        authored_at: Moment,
    ) -> Option<bool> {
        let now = self.now.moment;
        let endpoint = self.cluster.endpoint_mut(id)?;
        let known_state = endpoint.heartbeat_state();
        if heartbeat_state.generation > known_state.generation {
            self.on_later_incarnation_alive(id, authored_at);
            return Some(false);
        }
        if heartbeat_state <= known_state {
            if planted!(CountsKnownHeartbeatAsContact) && heartbeat_state == known_state {
                endpoint.heartbeat_history.record_contact(now);
                self.record_liveness(id, now, None);
            }
            return Some(false);
        }
        let authored_at = authored_at.max(endpoint.heartbeat_authored_at);
        endpoint
            .heartbeat_history
            .record_heartbeat(authored_at.since(endpoint.heartbeat_authored_at), now.since(authored_at));
        endpoint.heartbeat = heartbeat_state.heartbeat;
        endpoint.heartbeat_authored_at = authored_at;
        let refuted_suspicion = endpoint.heartbeat_history.record_contact(authored_at);
        self.record_liveness(id, authored_at, refuted_suspicion);
        Some(true)
    }

    /// Records that a later incarnation of the node `id`, whose state has not arrived, was alive at
    /// `alive_at`. That keeps a live node live during the transfer. Any other node has to wait for the state.
    fn on_later_incarnation_alive(&mut self, id: NodeId, alive_at: Moment) {
        let member_state = self.cluster.member_state(id);
        let Some(history) = self.heartbeat_history_mut(id) else { return };
        match member_state {
            Some(MemberState::Live) => {
                let refuted_suspicion = history.record_contact(alive_at);
                self.record_liveness(id, alive_at, refuted_suspicion);
            }
            Some(MemberState::Unreachable) => history.last_contact_at = history.last_contact_at.max(alive_at),
            Some(MemberState::Departed) | None => {}
        }
    }

    /// Handles a message sent by the node `id` itself, which proves that it is running now even without a
    /// newer heartbeat. Does nothing unless `heartbeat_state` equals the known one.
    pub(crate) fn on_direct_contact(&mut self, id: NodeId, heartbeat_state: HeartbeatState) {
        let now = self.now.moment;
        let Some(endpoint) =
            self.cluster.endpoint_mut(id).filter(|endpoint| endpoint.heartbeat_state() == heartbeat_state)
        else {
            return;
        };
        let refuted_suspicion = endpoint.heartbeat_history.record_contact(now);
        self.record_liveness(id, now, refuted_suspicion);
    }

    /// Records that the node `id` was alive at `alive_at`, which may make an unreachable node live again.
    /// `refuted_suspicion` is the suspicion that this news ended, if any. The nodes that were asked to probe
    /// `id` indirectly are then informed.
    pub(super) fn record_liveness(
        &mut self,
        id: NodeId,
        alive_at: Moment,
        refuted_suspicion: Option<Box<Suspicion>>,
    ) {
        self.detector.recent_contacts.record_contact(id, alive_at);
        if let Some(suspicion) = refuted_suspicion {
            if suspicion.is_verdict_flap_damped {
                self.record_recovery(id);
            }
            self.detector.probe_loss.record_failures(suspicion.own_failed_probes);
            self.send_refutation_to_helpers(id, alive_at, &suspicion);
        }
        // The emptiness checks avoid lookups in the common case, because this runs for every received
        // heartbeat.
        if !self.detector.suspected.is_empty()
            && self.rules().suspicion(id).is_none()
            && !planted!(KeepsRefutedEvidence)
        {
            self.detector.suspected.remove(&id);
            self.detector.locally_suspected.remove(&id);
        }
        let is_unreachable = !self.cluster.members_in(MemberState::Unreachable).is_empty()
            && self.cluster.member_state(id) == Some(MemberState::Unreachable);
        if is_unreachable
            || planted!(RevivesDepartedNode) && self.cluster.member_state(id) == Some(MemberState::Departed)
        {
            self.try_mark_live(id, alive_at);
        }
    }

    /// Marks the unreachable node `id` as live, given that it was alive at `alive_at`. Does nothing if the
    /// node would at once be marked as unreachable again: the phi from its missing heartbeats must be below
    /// the threshold, and `alive_at` must be later than its failed probes, including expired ones.
    ///
    /// `last_contact_at` cannot replace `alive_at`, because a local pause shifts it.
    fn try_mark_live(&mut self, id: NodeId, alive_at: Moment) {
        let is_silent = self.rules().silence_phi(id) >= self.config.threshold;
        let has_conclusive_failures = self.rules().has_conclusive_probe_failures(id);
        // A relayed heartbeat looks younger than it is, because its age excludes the transit time of each
        // hop.
        let mut transit_margin = self.config.interval + 4 * self.smoothed_rtt.unwrap_or_default();
        if self.detector.crash_checks.verdicts.contains_key(&id) {
            // The crash watch decides so soon that the node's last datagrams may still be waiting in the
            // socket of a stalled peer, which will then relay their heartbeat as new.
            transit_margin += SILENCE_THRESHOLD_INTERVALS * self.config.interval;
        }
        let unanswered_since = self.detector.recent_contacts.unanswered_since(id);
        let has_run_since_failures = unanswered_since.is_none_or(|since| alive_at >= since + transit_margin)
            || planted!(RevivesOnOldHeartbeat);
        let may_recover = has_run_since_failures
            && !is_silent
            && !has_conclusive_failures
            && !planted!(NeverRevivesUnreachableNode);
        if may_recover
            && self.is_proof_of_recovery(id, alive_at)
            && self.cluster.set_member_state(id, MemberState::Live)
        {
            self.detector.crash_checks.verdicts.remove(&id);
            self.record_recovery(id);
            self.schedule_silence_check(id);
            self.emit_event(id, EventKind::Live);
            self.broadcast_recovery(id);
            self.probe_unreachable_after_recovery();
        }
    }

    /// Returns whether a sign of life at `alive_at` shows that the unreachable node `id` is still running.
    ///
    /// When a partition heals, peers relay the last heartbeats of nodes that crashed during it, and those
    /// heartbeats are new to this node. So an unusually old heartbeat counts only if it was produced after
    /// the first such heartbeat arrived. A running node eventually meets that condition however long its
    /// heartbeats travel, and a crashed one never does.
    fn is_proof_of_recovery(&mut self, id: NodeId, alive_at: Moment) -> bool {
        let now = self.now.moment;
        let expected_interval = self.rules().expected_heartbeat_interval();
        let mean_interval = self.cluster.endpoint(id).map_or(expected_interval, |endpoint| {
            endpoint.heartbeat_history.mean_interval(expected_interval)
        });
        now.since(alive_at) <= SILENCE_THRESHOLD_INTERVALS * mean_interval
            || alive_at >= self.detector.recent_contacts.record_stale_heartbeat(id, now)
    }

    fn record_recovery(&mut self, id: NodeId) {
        self.detector.recent_contacts.record_recovery(id, self.now.moment);
        self.outbox.reconnected_nodes.push(id);
    }

    /// Records that a message mentioned `unknown_count` unknown nodes, because the expected age of heartbeats
    /// depends on the cluster size. If many more are expected, no node is marked as unreachable for two
    /// gossip intervals.
    pub(crate) fn expect_unknown_nodes(&mut self, unknown_count: usize, are_many_more_expected: bool) {
        self.detector.unknown_nodes_in_last_message = unknown_count;
        if are_many_more_expected {
            self.detector.discovering_members_until = self.now.moment + 2 * self.config.interval;
            self.detector.verdicts_suspended_until =
                self.detector.verdicts_suspended_until.max(self.detector.discovering_members_until);
        }
    }

    /// Decides whether a node that this node has just learned of starts as live or as unreachable.
    /// `is_unreachable` says whether the peer that reported the node considers it unreachable.
    ///
    /// A node with a stale heartbeat starts as unreachable in any case, because that peer may run an earlier
    /// release or may have just resumed from a long pause.
    pub(crate) fn decide_initial_member_state(&mut self, id: NodeId, is_unreachable: bool) {
        let now = self.now.moment;
        if self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.has_departed()) {
            return;
        }
        if is_unreachable && !planted!(IgnoresIntroducedVerdicts) {
            self.cluster.set_member_state(id, MemberState::Unreachable);
            self.record_peer_verdict(id);
            let phi = self.rules().silence_phi(id).max(self.config.threshold);
            self.emit_event(id, EventKind::Unreachable { phi, cause: UnreachableCause::Attempts });
            return;
        }
        let expected_interval = self.rules().expected_heartbeat_interval_for(
            self.cluster.live_members().len()
                + self.detector.unknown_nodes_in_last_message.max(MIN_ASSUMED_UNKNOWN_NODES),
        );
        let phi = self
            .cluster
            .endpoint(id)
            .map_or(0.0, |endpoint| endpoint.heartbeat_history.silence_phi(now, expected_interval));
        let threshold = self.config.threshold;
        if phi < threshold || now < self.detector.discovering_members_until {
            self.cluster.set_member_state(id, MemberState::Live);
            if let Some(endpoint) = self.cluster.endpoint_mut(id).filter(|_| phi < threshold) {
                endpoint.heartbeat_history.set_initial_arrival_age(now.since(endpoint.heartbeat_authored_at));
            }
            self.schedule_silence_check(id);
            self.emit_event(id, EventKind::Live);
        } else {
            self.cluster.set_member_state(id, MemberState::Unreachable);
            self.emit_event(id, EventKind::Unreachable { phi, cause: UnreachableCause::Silence });
        }
    }

    /// Records that another node has marked the node `id` as unreachable. With the crash watch, `id` may have
    /// been running until a moment ago, so only later heartbeats can make it live again.
    fn record_peer_verdict(&mut self, id: NodeId) {
        self.detector.recent_contacts.record_unreachable(id, self.now.moment);
    }

    /// Handles a new incarnation of the known node `id`. `is_unreachable` says whether the peer that reported
    /// the incarnation considers it unreachable.
    ///
    /// The suspicion against the node ends, unless it began after the new incarnation's last sign of life. The
    /// estimates of how often and how late the node's heartbeats arrive are kept, because they depend on the
    /// network path.
    pub(crate) fn evaluate_restarted_node(&mut self, id: NodeId, is_unreachable: bool) {
        let member_state = self.cluster.member_state(id);
        let Some(endpoint) = self.cluster.endpoint_mut(id) else { return };
        let history = &mut endpoint.heartbeat_history;
        let mut alive_at = endpoint.heartbeat_authored_at;
        if member_state != Some(MemberState::Departed) {
            // After a slow transfer, the delta's heartbeat is older than the signs of life that overtook it.
            alive_at = alive_at.max(history.last_contact_at);
        }
        let has_failed_since =
            history.suspicion.as_ref().is_some_and(|suspicion| suspicion.first_failure_at > alive_at);
        if has_failed_since && member_state == Some(MemberState::Live) {
            history.last_contact_at = alive_at;
            self.detector.recent_contacts.clear_recovery(id);
            self.schedule_silence_check(id);
            return;
        }
        history.begin_incarnation(alive_at);
        // The new incarnation may have crashed too, so an unreachable node's unanswered probes still count.
        // The exception is a start after the crash watch saw the previous process end.
        let follows_crash = self.detector.crash_checks.verdicts.remove(&id).is_some()
            && self.detector.recent_contacts.unanswered_since(id).is_some_and(|since| alive_at > since);
        if follows_crash || self.cluster.member_state(id) != Some(MemberState::Unreachable) {
            self.detector.recent_contacts.forget_node(id);
        }
        self.detector.locally_suspected.remove(&id);
        match self.cluster.member_state(id) {
            Some(MemberState::Live) => self.schedule_silence_check(id),
            Some(MemberState::Unreachable) if is_unreachable => self.record_peer_verdict(id),
            Some(MemberState::Unreachable) => self.try_mark_live(id, alive_at),
            Some(MemberState::Departed) | None => self.decide_initial_member_state(id, is_unreachable),
        }
        // A restart does not count as a recovery for flap damping.
        self.detector.recent_contacts.clear_recovery(id);
    }

    /// Marks the node `id` as departed after it has announced that it is leaving.
    pub(crate) fn on_leave(&mut self, id: NodeId) {
        self.detector.crash_checks.verdicts.remove(&id);
        self.detector.recent_contacts.forget_node(id);
        self.stop_monitoring(id, MemberState::Departed);
        self.emit_event(id, EventKind::Departed);
    }

    /// Sets the node `id` to `member_state`, and stops checking it for missing heartbeats.
    pub(super) fn stop_monitoring(&mut self, id: NodeId, member_state: MemberState) {
        self.detector.locally_suspected.remove(&id);
        self.cluster.schedule_liveness_check(id, |_| Moment::NEVER);
        self.cluster.set_member_state(id, member_state);
    }

    /// Records that a message has arrived from another node. If that ends a period of isolation, all
    /// suspicions are dropped and no node is marked as unreachable for two gossip intervals, because the
    /// fault was probably local.
    pub(crate) fn on_any_message(&mut self) {
        let now = self.now.moment;
        let interval = self.config.interval;
        let isolation_duration = self.rules().isolation_duration();
        self.detector.recent_contacts.record_message(now);
        if isolation_duration < SILENCE_THRESHOLD_INTERVALS * interval {
            return;
        }
        self.detector.recent_contacts.record_isolation_end(now);
        if isolation_duration > self.config.patience_duration() + SILENCE_THRESHOLD_INTERVALS * interval {
            self.outbox.reconnected_nodes.extend_from_slice(self.cluster.live_members());
        }
        self.detector.verdicts_suspended_until =
            self.detector.verdicts_suspended_until.max(now + 2 * interval);
        self.detector.resumed_at = now;
        for id in std::mem::take(&mut self.detector.suspected) {
            if let Some(history) = self.heartbeat_history_mut(id) {
                history.suspicion = None;
            }
        }
        self.detector.locally_suspected.clear();
    }
}
