//! Signs of life: which nodes are heard of, which came back, and which are new.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::rules::SILENCE_INTERVALS;
use crate::state::event::{EventKind, UnreachableCause};
use crate::state::evidence::Suspicion;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::HeartbeatState;

/// The first answer to a newcomer names few nodes, since its address is not proved yet. There may be this many more. Where
/// there are many more, the answer says so.
const MIN_ASSUMED_UNKNOWN_NODES: usize = 32;

impl FailureDetection<'_> {
    /// This node was told nothing for as long as it `slept`. What it did not hear meanwhile is no other node's fault. So
    /// all arrival clocks move on by that time, and no node is marked as unreachable for two intervals.
    pub(crate) fn on_resume_after_pause(&mut self, slept: Duration) {
        let now = self.now.moment;
        self.detector.verdicts_suspended_until = now + 2 * self.config.interval;
        self.detector.local_health.record_pause();
        // Others allow for an error of one interval when they are told that a node ran.
        if slept > self.config.interval {
            self.detector.resumed_at = now;
        }
        for id in self.cluster.live_members().to_vec() {
            if let Some(pulse) = self.heartbeat_history_mut(id) {
                pulse.last_contact_at = (pulse.last_contact_at + slept).min(now);
                if let Some(suspicion) = &mut pulse.suspicion {
                    for moment in [
                        &mut suspicion.first_failure_at,
                        &mut suspicion.latest_failure_at,
                        &mut suspicion.updated_at,
                        &mut suspicion.last_own_failure_at,
                    ] {
                        *moment = (*moment + slept).min(now);
                    }
                    suspicion.next_probe_at = suspicion.next_probe_at.map(|next| next + slept);
                }
            }
            self.schedule_check(id);
        }
    }

    /// Takes a heartbeat of `id` that was authored at `authored`. Only a newer heartbeat of the known life counts.
    /// Returns whether it is one. `None` if the node is not known.
    pub(crate) fn on_heartbeat(
        &mut self,
        id: NodeId,
        head: HeartbeatState,
        authored: Moment,
    ) -> Option<bool> {
        let now = self.now.moment;
        let endpoint = self.cluster.endpoint_mut(id)?;
        let known = endpoint.heartbeat_state();
        if head <= known || head.generation > known.generation {
            if planted!(CountsKnownHeartbeatAsContact) && head == known {
                endpoint.heartbeat_history.record_contact(now);
                self.record_liveness(id, now, None);
            }
            return Some(false);
        }
        let authored = authored.max(endpoint.heartbeat_authored_at);
        endpoint
            .heartbeat_history
            .record_heartbeat(authored.since(endpoint.heartbeat_authored_at), now.since(authored));
        endpoint.heartbeat = head.heartbeat;
        endpoint.heartbeat_authored_at = authored;
        let refuted = endpoint.heartbeat_history.record_contact(authored);
        self.record_liveness(id, authored, refuted);
        Some(true)
    }

    /// `id` itself sent a message in its known life. So it runs now, even if its heartbeat is not newer.
    pub(crate) fn on_direct_contact(&mut self, id: NodeId, head: HeartbeatState) {
        let now = self.now.moment;
        let Some(endpoint) =
            self.cluster.endpoint_mut(id).filter(|endpoint| endpoint.heartbeat_state() == head)
        else {
            return;
        };
        let refuted = endpoint.heartbeat_history.record_contact(now);
        self.record_liveness(id, now, refuted);
    }

    /// Something showed that `id` ran at `at`. `refuted` is the suspicion that this ends, if there is one. Then the
    /// helpers are told.
    pub(super) fn record_liveness(&mut self, id: NodeId, at: Moment, refuted: Option<Box<Suspicion>>) {
        self.detector.recent_contacts.record_contact(id, at);
        if let Some(suspicion) = refuted {
            if suspicion.is_verdict_deferred {
                self.record_recovery(id);
            }
            self.detector.probe_loss.record_failures(suspicion.own_failed_probes);
            self.send_refutation_to_helpers(id, at, &suspicion);
        }
        // In a calm cluster no node is suspected or unreachable, and this is called for every heartbeat that comes in.
        if !self.detector.suspected.is_empty()
            && self.rules().suspicion(id).is_none()
            && !planted!(KeepsRefutedEvidence)
        {
            self.detector.suspected.remove(&id);
            self.detector.locally_suspected.remove(&id);
        }
        let given_up = !self.cluster.members_in(MemberState::Unreachable).is_empty()
            && self.cluster.member_state(id) == Some(MemberState::Unreachable);
        if given_up
            || planted!(RevivesDepartedNode) && self.cluster.member_state(id) == Some(MemberState::Departed)
        {
            self.try_mark_live(id, at);
        }
    }

    /// Takes back an unreachable node that shows signs of life, if they are fresh enough not to mark it as unreachable
    /// again at once. They have to be newer than its silence allows, and newer than the probes that it did not
    /// answer, even if these are forgotten.
    ///
    /// `at` is when the node ran. `last_contact_at` does not say that, since it moves on while this node sleeps.
    fn try_mark_live(&mut self, id: NodeId, at: Moment) {
        let is_silent = self.rules().silence_phi(id) >= self.config.threshold;
        let fails_probes = self.rules().has_conclusive_probe_failures(id);
        // Each node that passed a heartbeat on told its age without the time on the way.
        let late = self.config.interval + 4 * self.smoothed_rtt.unwrap_or_default();
        let unanswered_since = self.detector.recent_contacts.unanswered_since(id);
        let has_run =
            Some(at) >= unanswered_since.map(|since| since + late) || planted!(RevivesOnOldHeartbeat);
        let forgiven = has_run && !is_silent && !fails_probes && !planted!(NeverRevivesUnreachableNode);
        if forgiven
            && self.is_fresh_liveness_proof(id, at)
            && self.cluster.set_member_state(id, MemberState::Live)
        {
            self.record_recovery(id);
            self.schedule_check(id);
            self.emit_event(id, EventKind::Live);
            self.broadcast_recovery(id);
            self.probe_unreachable_after_recovery();
        }
    }

    /// Whether the unreachable node `id`, which ran at `at`, can be taken to run now.
    ///
    /// When a partition heals, peers relay the last heartbeats of nodes that died during it, and these are new here. So a
    /// heartbeat that is older than usual counts only if it was authored after the first such heartbeat arrived. A running
    /// node gets there however long its heartbeats travel, and a dead one never does.
    fn is_fresh_liveness_proof(&mut self, id: NodeId, at: Moment) -> bool {
        let now = self.now.moment;
        let floor = self.rules().expected_heartbeat_interval();
        let spacing = self
            .cluster
            .endpoint(id)
            .map_or(floor, |endpoint| endpoint.heartbeat_history.mean_interval(floor));
        now.since(at) <= SILENCE_INTERVALS * spacing
            || at >= self.detector.recent_contacts.record_old_heartbeat(id, now)
    }

    fn record_recovery(&mut self, id: NodeId) {
        self.detector.recent_contacts.record_recovery(id, self.now.moment);
        self.outbox.reconnected_nodes.push(id);
    }

    /// So many unknown nodes were named. The age of heartbeats depends on the size of the cluster. If there are `many` more,
    /// silence says nothing for a while.
    pub(crate) fn expect_unknown_nodes(&mut self, count: usize, many: bool) {
        self.detector.unknown_node_count = count;
        if many {
            self.detector.discovering_members_until = self.now.moment + 2 * self.config.interval;
            self.detector.verdicts_suspended_until =
                self.detector.verdicts_suspended_until.max(self.detector.discovering_members_until);
        }
    }

    /// Decides on a node of which nothing is believed yet. `is_unreachable` is the verdict of the node that introduced it.
    ///
    /// Without a verdict, the node is live unless its heartbeat is stale. The introducer may be of an earlier release,
    /// or may have just woken from a long pause.
    pub(crate) fn evaluate_new_node(&mut self, id: NodeId, is_unreachable: bool) {
        let now = self.now.moment;
        if self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.has_departed()) {
            return;
        }
        if is_unreachable && !planted!(IgnoresIntroducedVerdicts) {
            self.cluster.set_member_state(id, MemberState::Unreachable);
            self.adopt_verdict(id);
            let phi = self.rules().silence_phi(id).max(self.config.threshold);
            return self.emit_event(id, EventKind::Unreachable { phi, cause: UnreachableCause::Attempts });
        }
        let floor = self.rules().expected_heartbeat_interval_for(
            self.cluster.live_members().len()
                + self.detector.unknown_node_count.max(MIN_ASSUMED_UNKNOWN_NODES),
        );
        let phi = self
            .cluster
            .endpoint(id)
            .map_or(0.0, |endpoint| endpoint.heartbeat_history.silence_phi(now, floor));
        let threshold = self.config.threshold;
        if phi < threshold || now < self.detector.discovering_members_until {
            self.cluster.set_member_state(id, MemberState::Live);
            if let Some(endpoint) = self.cluster.endpoint_mut(id).filter(|_| phi < threshold) {
                endpoint.heartbeat_history.set_initial_lag(now.since(endpoint.heartbeat_authored_at));
            }
            self.schedule_check(id);
            self.emit_event(id, EventKind::Live);
        } else {
            self.cluster.set_member_state(id, MemberState::Unreachable);
            self.emit_event(id, EventKind::Unreachable { phi, cause: UnreachableCause::Silence });
        }
    }

    /// Records that another node has marked `id` as unreachable. That took at least the patience, so heartbeats from
    /// before then don't bring `id` back.
    fn adopt_verdict(&mut self, id: NodeId) {
        self.detector
            .recent_contacts
            .record_unreachable(id, self.now.moment - self.config.patience_duration());
    }

    /// A known node is in a new life. What was believed of the old one no longer holds. Only how often its heartbeats
    /// come, and how late, still does, since that depends on the way that they take.
    pub(crate) fn evaluate_restarted_node(&mut self, id: NodeId, is_unreachable: bool) {
        let Some(endpoint) = self.cluster.endpoint_mut(id) else { return };
        let authored = endpoint.heartbeat_authored_at;
        endpoint.heartbeat_history.begin_incarnation(authored);
        // The new life may be over as well. So the probes that the node has not answered still count.
        if self.cluster.member_state(id) != Some(MemberState::Unreachable) {
            self.detector.recent_contacts.forget_node(id);
        }
        self.detector.locally_suspected.remove(&id);
        match self.cluster.member_state(id) {
            Some(MemberState::Live) => self.schedule_check(id),
            Some(MemberState::Unreachable) if is_unreachable => self.adopt_verdict(id),
            Some(MemberState::Unreachable) => self.try_mark_live(id, authored),
            Some(MemberState::Departed) | None => self.evaluate_new_node(id, is_unreachable),
        }
        // A start does not count as a return.
        self.detector.recent_contacts.clear_recovery(id);
    }

    /// `id` announced its departure.
    pub(crate) fn on_leave(&mut self, id: NodeId) {
        self.detector.recent_contacts.forget_node(id);
        self.stop_monitoring(id, MemberState::Departed);
        self.emit_event(id, EventKind::Departed);
    }

    /// Moves `id` to `standing`, and no longer watches it.
    pub(super) fn stop_monitoring(&mut self, id: NodeId, standing: MemberState) {
        self.detector.locally_suspected.remove(&id);
        self.cluster.schedule_check(id, |_| Moment::NEVER);
        self.cluster.set_member_state(id, standing);
    }

    /// Another node sent a message. If this node heard from none before, the evidence that it gathered was its own
    /// fault.
    pub(crate) fn on_any_message(&mut self) {
        let now = self.now.moment;
        let interval = self.config.interval;
        let alone_for = self.rules().isolation_duration();
        self.detector.recent_contacts.record_message(now);
        if alone_for < SILENCE_INTERVALS * interval {
            return;
        }
        self.detector.recent_contacts.record_isolation_end(now);
        if alone_for > self.config.patience_duration() + SILENCE_INTERVALS * interval {
            self.outbox.reconnected_nodes.extend_from_slice(self.cluster.live_members());
        }
        self.detector.verdicts_suspended_until =
            self.detector.verdicts_suspended_until.max(now + 2 * interval);
        self.detector.resumed_at = now;
        for id in std::mem::take(&mut self.detector.suspected) {
            if let Some(pulse) = self.heartbeat_history_mut(id) {
                pulse.suspicion = None;
            }
        }
        self.detector.locally_suspected.clear();
    }
}
