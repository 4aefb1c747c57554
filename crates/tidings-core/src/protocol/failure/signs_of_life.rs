//! Handles signs that a node is alive: heartbeats, direct messages, restarts, and the first news of an
//! unknown node.
//!
//! These signs end suspicions, may end [outages](super::outages), and decide the initial state of new nodes.
//! The module also ensures that other nodes are not blamed for heartbeats that this node missed while it was
//! paused or isolated.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::SILENCE_THRESHOLD_INTERVALS;
use crate::state::event::{EventKind, UnreachableCause};
use crate::state::outbox::AliveReport;
use crate::state::suspicion::Suspicion;
use crate::state::trouble::{Outage, Trouble};
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::{Heartbeat, HeartbeatState};

/// The number of undiscovered nodes that a joining node assumes, at least, when a response says that many
/// more nodes exist. It is used to estimate how often a new node's heartbeats will arrive. An assumption is
/// needed because the first response lists few nodes, since the joining node's address is not validated yet.
const MIN_ASSUMED_UNKNOWN_NODES: usize = 32;

/// The heartbeat from which a node counts as a witness. A short-lived node is gone before it can confirm a failure.
const MIN_WITNESS_HEARTBEAT: Heartbeat = Heartbeat(3);

/// The number of gossip intervals after a sleep in which this node relays more heartbeats.
const EXTRA_HEARTBEAT_INTERVALS: u32 = 20;

impl FailureDetection<'_> {
    /// Handles the end of a pause of this process, which delayed a round by `pause_duration` and ended
    /// `time_since_last_call` without any input. After two gossip intervals without input, the peers get as long
    /// to be heard again before any verdict.
    pub(crate) fn on_resume_after_pause(&mut self, pause_duration: Duration, time_since_last_call: Duration) {
        let now = self.now.moment;
        let long_pause = 2 * self.config.interval;
        // The margin allows for a slow clock.
        if time_since_last_call >= long_pause * 98 / 100 || planted!(SuspendsVerdictsAfterEveryStall) {
            self.detector.verdicts_suspended_until = now + long_pause;
        }
        self.detector.local_health.record_pause();
        self.detector.local_stalls.record_pause(now, pause_duration);
        if time_since_last_call > self.config.sleep_threshold() {
            self.on_wake(time_since_last_call);
        }
    }

    /// Doubts every live peer after a `sleep`, and keeps that time from counting towards forgetting any peer.
    fn on_wake(&mut self, sleep: Duration) {
        let now = self.now.moment;
        self.detector.woke_at = now;
        self.detector.extra_heartbeats_until = now + EXTRA_HEARTBEAT_INTERVALS * self.config.interval;
        for id in [self.cluster.live_members(), self.cluster.members_in(MemberState::Unreachable)].concat() {
            if let Some(absent_since) = self.detector.absent_since(self.cluster, id)
                && self.rules().outage(id).is_none_or(|outage| outage.crash.is_none())
            {
                self.detector.may_have_run_until.insert(id, absent_since + sleep);
            }
        }
        for id in self.cluster.live_members().to_vec() {
            self.begin_outage(id, self.last_contact_at(id), false);
        }
    }

    /// Ends the wait for datagrams after a stall, `delay` later than planned. A node that has just woken probes its
    /// peers now, unless the delay shows that it is starved, which a burst of probes would make worse.
    pub(crate) fn on_socket_drained(&mut self, delay: Duration) {
        self.detector.local_stalls.finish_drain();
        self.detector.local_health.record_delay_after_stall(delay);
        let threshold = self.config.pause_detection_threshold();
        if delay < threshold && self.now.moment.since(self.detector.woke_at) < threshold {
            self.probe_live_nodes();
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
            self.on_later_incarnation_alive(id, heartbeat_state, authored_at);
            return Some(false);
        }
        if heartbeat_state <= known_state {
            if planted!(CountsKnownHeartbeatAsContact) && heartbeat_state == known_state {
                self.on_sign_of_life(id, now);
            }
            return Some(false);
        }
        let authored_at = authored_at.max(endpoint.heartbeat_authored_at);
        endpoint
            .heartbeat_history
            .record_heartbeat(authored_at.since(endpoint.heartbeat_authored_at), now.since(authored_at));
        endpoint.heartbeat = heartbeat_state.heartbeat;
        endpoint.heartbeat_authored_at = authored_at;
        self.on_sign_of_life(id, authored_at);
        Some(true)
    }

    /// Records that a later incarnation of the node `id`, whose state has not arrived, was alive at
    /// `alive_at`. That keeps a live node live during the transfer. Any other node has to wait for the state.
    fn on_later_incarnation_alive(&mut self, id: NodeId, heartbeat_state: HeartbeatState, alive_at: Moment) {
        match self.cluster.member_state(id) {
            Some(MemberState::Live) => {
                let heartbeats = &mut self.detector.restart_heartbeats;
                if heartbeats.get(&id).is_none_or(|(known_state, _)| *known_state < heartbeat_state) {
                    heartbeats.insert(id, (heartbeat_state, alive_at));
                }
                self.on_sign_of_life(id, alive_at);
            }
            Some(MemberState::Unreachable) => drop(self.record_contact(id, alive_at)),
            Some(MemberState::Departed) | None => {}
        }
    }

    /// Handles a message sent by the node `id` itself, which shows that it is running even without a newer
    /// heartbeat. Does nothing unless `heartbeat_state` equals the known one.
    pub(crate) fn on_direct_contact(&mut self, id: NodeId, heartbeat_state: HeartbeatState) {
        if self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.heartbeat_state() == heartbeat_state) {
            self.on_sign_of_life(id, self.now.moment);
        }
    }

    /// Records that the node `id` was running at `alive_at`, and returns whether the node is troubled.
    pub(super) fn record_contact(&mut self, id: NodeId, alive_at: Moment) -> bool {
        let Some(endpoint) = self.cluster.endpoint_mut(id) else { return false };
        if endpoint.heartbeat >= MIN_WITNESS_HEARTBEAT {
            self.detector.recent_contacts.record_contact(id, alive_at);
        }
        let history = &mut endpoint.heartbeat_history;
        history.last_contact_at = history.last_contact_at.max(alive_at);
        history.trouble.is_some()
    }

    /// Handles any sign that the node `id` was running at `alive_at`. The sign refutes the failed probes of a
    /// live node if they began earlier, but an outage ends only if it is also [proof](super::outages).
    pub(super) fn on_sign_of_life(&mut self, id: NodeId, alive_at: Moment) {
        if planted!(RevivesDepartedNode) && self.cluster.member_state(id) == Some(MemberState::Departed) {
            self.cluster.set_member_state(id, MemberState::Live);
            self.emit_event(id, EventKind::Live);
        }
        if !self.record_contact(id, alive_at) || self.on_news(id, alive_at) {
            return;
        }
        let rules = self.rules();
        let is_refuted = rules.suspicion(id).is_some_and(|suspicion| suspicion.first_failure_at <= alive_at);
        if is_refuted && self.cluster.member_state(id) == Some(MemberState::Live) {
            self.end_suspicion(id, alive_at);
        }
    }

    /// Ends the suspicion against the node `id`, which was running at `alive_at`. Informs the nodes that probe it
    /// on behalf of this node, and those on whose behalf this node probes it.
    pub(super) fn end_suspicion(&mut self, id: NodeId, alive_at: Moment) {
        let Some(suspicion) = self.drop_suspicion(id) else { return };
        // Probes that failed during an outage say nothing about packet loss.
        if self.rules().outage(id).is_none() {
            self.detector.probe_loss.record_failures(suspicion.own_failed_probes);
        }
        let sender = self.detector.recent_contacts.current_sender();
        let recipients = suspicion.asked_helpers.union(&suspicion.indirect_probe_requesters);
        let to_report = |&recipient| AliveReport { recipient, subject: id, alive_at };
        self.outbox.alive_reports.extend(recipients.filter(|&&recipient| recipient != sender).map(to_report));
    }

    /// Removes the suspicion against the node `id`, and its retries. A node that lookups omit is probed instead,
    /// because it still has to prove that it is running.
    pub(super) fn drop_suspicion(&mut self, id: NodeId) -> Option<Box<Suspicion>> {
        let suspicion = self.update_trouble(id, |trouble| trouble.suspicion.take())??;
        if self.detector.troubled.dropped().contains(&id) {
            self.owe_probe(id, self.now.moment);
        } else if self.rules().outage(id).is_none() {
            self.detector.probe_queue.cancel(id);
        }
        Some(suspicion)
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
    /// A node with a stale heartbeat starts as unreachable in any case, because that peer may have just
    /// resumed from a long pause.
    pub(crate) fn decide_initial_member_state(&mut self, id: NodeId, is_unreachable: bool) {
        let now = self.now.moment;
        if self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.has_departed()) {
            return;
        }
        if is_unreachable && !planted!(IgnoresIntroducedVerdicts) {
            // With the crash watch, the node may have been running until a moment ago.
            self.set_unreachable(id, now);
            let phi = self.rules().silence_phi(id).max(self.config.threshold);
            self.emit_event(id, EventKind::Unreachable { phi, cause: UnreachableCause::Attempts });
            return;
        }
        let expected_interval = self.rules().expected_heartbeat_interval_for(
            self.cluster.live_members().len()
                + self.detector.unknown_nodes_in_last_message.max(MIN_ASSUMED_UNKNOWN_NODES),
        );
        let silent_until = now - self.config.excused_silence();
        let phi = self
            .cluster
            .endpoint(id)
            .map_or(0.0, |endpoint| endpoint.heartbeat_history.silence_phi(silent_until, expected_interval));
        let threshold = self.config.threshold;
        if phi < threshold || now < self.detector.discovering_members_until {
            self.cluster.set_member_state(id, MemberState::Live);
            if let Some(endpoint) = self.cluster.endpoint_mut(id).filter(|_| phi < threshold) {
                endpoint
                    .heartbeat_history
                    .set_initial_arrival_age(silent_until.since(endpoint.heartbeat_authored_at));
            }
            self.schedule_silence_check(id);
            self.emit_event(id, EventKind::Live);
        } else {
            self.set_unreachable(id, self.last_contact_at(id));
            self.emit_event(id, EventKind::Unreachable { phi, cause: UnreachableCause::Silence });
        }
    }

    pub(super) fn last_contact_at(&self, id: NodeId) -> Moment {
        self.cluster
            .endpoint(id)
            .map_or(self.now.moment, |endpoint| endpoint.heartbeat_history.last_contact_at)
    }

    /// Handles a new incarnation of the known node `id`. `is_unreachable` says whether the peer that reported
    /// the incarnation considers it unreachable.
    ///
    /// The suspicion against the node ends, unless it began after the new incarnation's last sign of life. The
    /// estimates of how often and how late the node's heartbeats arrive are kept, because they depend on the
    /// network path.
    pub(crate) fn evaluate_restarted_node(&mut self, id: NodeId, is_unreachable: bool) {
        self.detector.restart_heartbeats.remove(&id);
        let member_state = self.cluster.member_state(id);
        let Some(endpoint) = self.cluster.endpoint_mut(id) else { return };
        let history = &mut endpoint.heartbeat_history;
        let mut alive_at = endpoint.heartbeat_authored_at;
        if member_state != Some(MemberState::Departed) {
            // After a slow transfer, the delta's heartbeat is older than the signs of life that overtook it.
            alive_at = alive_at.max(history.last_contact_at);
        }
        history.last_contact_at = alive_at;
        let has_failed_since =
            history.suspicion().is_some_and(|suspicion| suspicion.first_failure_at > alive_at);
        if !has_failed_since || member_state != Some(MemberState::Live) {
            self.drop_suspicion(id);
        }
        self.ask_restarted_helper_again(id);
        // Flap damping applies to one incarnation.
        self.update_trouble(id, |trouble| trouble.recovery = None);
        match member_state {
            Some(MemberState::Live) => {
                self.schedule_silence_check(id);
                self.on_restart_during_outage(id, alive_at);
                // This node may have missed the whole incarnation. Its own probes would then take long to
                // confirm the verdict, because it has learned to expect that they fail.
                let silence = self.now.moment.since(alive_at);
                if is_unreachable && silence >= SILENCE_THRESHOLD_INTERVALS * self.config.interval {
                    self.begin_outage(id, alive_at, false);
                    self.owe_probe(id, self.now.moment);
                }
            }
            Some(MemberState::Unreachable) if is_unreachable => {
                // The peer may merely await proof, so the end of this outage must not start flap damping.
                let outage = Outage::new(self.now.moment, self.now.moment);
                self.stop_monitoring(id, MemberState::Unreachable);
                self.update_trouble(id, |trouble| trouble.outage = Some(outage));
            }
            Some(MemberState::Unreachable) => self.on_restart_during_outage(id, alive_at),
            Some(MemberState::Departed) | None => self.decide_initial_member_state(id, is_unreachable),
        }
    }

    /// Marks the node `id` as departed after it has announced that it is leaving.
    pub(crate) fn on_leave(&mut self, id: NodeId) {
        self.stop_monitoring(id, MemberState::Departed);
        self.update_trouble(id, |trouble| *trouble = Trouble::default());
        self.emit_event(id, EventKind::Departed);
    }

    /// Sets the node `id` to `member_state`, and stops probing it and checking it for missing heartbeats.
    pub(super) fn stop_monitoring(&mut self, id: NodeId, member_state: MemberState) {
        self.detector.probe_queue.cancel(id);
        self.cluster.schedule_liveness_check(id, |_| Moment::NEVER);
        self.cluster.set_member_state(id, member_state);
    }

    /// Records that a message has arrived from another node. If that ends a period of isolation, all
    /// suspicions are dropped, because the fault was probably local.
    pub(crate) fn on_any_message(&mut self) {
        let now = self.now.moment;
        let interval = self.config.interval;
        let isolation_duration = self.rules().isolation_duration();
        self.detector.recent_contacts.record_message(now);
        if isolation_duration < SILENCE_THRESHOLD_INTERVALS * interval {
            return;
        }
        if isolation_duration > self.config.patience_duration() + SILENCE_THRESHOLD_INTERVALS * interval {
            self.outbox.reconnected_nodes.extend_from_slice(self.cluster.live_members());
        }
        for id in self.detector.troubled.suspected().clone() {
            self.drop_suspicion(id);
        }
    }
}
