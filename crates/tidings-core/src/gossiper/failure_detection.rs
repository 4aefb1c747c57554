//! Connects failure detection to the rest of the state machine.
//!
//! The decisions are made in `protocol::failure`. This module feeds the detector with heartbeats, responses,
//! timeouts and evidence (the failed probes that peers report), and sends the probes that the detector asks
//! for. It also handles SWIM's indirect probes (ping-req). Unlike in SWIM, a probe is an ordinary gossip
//! message rather than a separate ping.

use std::time::Duration;

use super::Gossiper;
use crate::protocol::exchange::pending::PendingExchange;
use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::failure::local_health::max_timer_delay;
use crate::protocol::rumor::RumorClass;
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry};
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::HeartbeatState;
use crate::wire::message::{Body, Evidence, Rumor, Sender};
use crate::wire::transport::DatagramMetadata;

#[cfg(test)]
mod tests;

impl Gossiper {
    /// Returns a read-only view of the failure detector at `now`.
    pub(super) fn detection_rules(&self, now: Moment) -> DetectionRules<'_> {
        let Self { config, cluster, paths, detector, .. } = self;
        DetectionRules { now, config, cluster, contacts: &paths.address_book, detector }
    }

    /// Returns the handler that updates the failure detector during a call.
    pub(super) fn detection_handler(&mut self, now: Time) -> FailureDetection<'_> {
        FailureDetection {
            now,
            config: &self.config,
            contacts: &self.paths.address_book,
            smoothed_rtt: self.paths.rtt_estimator.smoothed_rtt(),
            rng: &mut self.rng,
            cluster: &mut self.cluster,
            detector: &mut self.detector,
            outbox: &mut self.outbox,
        }
    }

    /// Advances the clock, and detects that this process did not run. A call that comes well after a timer was due
    /// shows a stall, and one that comes long after the next exchange was due shows a pause.
    pub(super) fn detect_local_pause(&mut self, now: Time) {
        let time_since_last_call = now.moment.since(self.rounds.now);
        // This is the only sign that a virtual machine was restored. It proves nothing, because clocks are also set.
        if now.wall.since(self.rounds.wall) > time_since_last_call + self.config.sleep_threshold() {
            self.detection_handler(now).probe_live_nodes();
        }
        self.rounds.advance_clock(now);
        if planted!(IgnoresLocalPause) {
            return;
        }
        let next_exchange_at = self.rounds.next_exchange_at;
        let max_delay = max_timer_delay(self.config.interval);
        if time_since_last_call > max_delay && self.is_active() {
            let due_at =
                self.exchanges.pending.next_timeout().map_or(next_exchange_at, |at| at.min(next_exchange_at));
            if now.moment.since(due_at) > max_delay {
                self.detector.local_stalls.on_stall(now.moment);
            }
        }
        let pause = now.moment.since(next_exchange_at);
        if pause > self.config.pause_detection_threshold() {
            self.rounds.next_exchange_at = now.moment;
            self.leave_handler().extend_leave_deadline(pause);
            self.socket_backlog.on_resume(now.moment, time_since_last_call, &self.config);
            self.detection_handler(now).on_resume_after_pause(pause, time_since_last_call);
        }
    }

    /// Counts the probes that have timed out, and reaches the verdicts that are due. After a stall, does nothing
    /// until the driver has had time to read the responses that are waiting in the socket.
    pub(super) fn judge_peers(&mut self, now: Time) {
        if let Some(drained_at) = self.detector.local_stalls.draining_until() {
            if now.moment < drained_at {
                return;
            }
            self.detection_handler(now).on_socket_drained(now.moment.since(drained_at));
        }
        // This comes first, so that the failed probe of a crashed node starts no indirect probes.
        self.detection_handler(now).convict_crashed_nodes();
        let timed_out = self.exchanges.pending.mark_timed_out(now.moment);
        self.detector.local_health.record_missed_answers(timed_out.len());
        for exchange in timed_out {
            self.record_failed_probe(now, &exchange);
        }
        self.detection_handler(now).evaluate_due_nodes();
        self.start_backup_round_if_due(now);
    }

    /// Returns when [`judge_peers`](Self::judge_peers) next has something to do, apart from its work in each round.
    pub(super) fn next_judgement_at(&self) -> Option<Moment> {
        self.detector.local_stalls.draining_until().or_else(|| {
            let deadlines = [
                self.exchanges.pending.next_timeout(),
                self.detector.crash_checks.next_deadline(),
                self.rounds.backup_round.map(|round| round.due_at),
            ];
            deadlines.into_iter().flatten().min()
        })
    }

    /// Handles a heartbeat that node `id` produced at `authored_at`. Returns whether it is a newer heartbeat
    /// of the known incarnation.
    pub(super) fn on_heartbeat(
        &mut self,
        now: Time,
        id: NodeId,
        heartbeat_state: HeartbeatState,
        authored_at: Moment,
    ) -> bool {
        let is_newer = self.detection_handler(now).on_heartbeat(id, heartbeat_state, authored_at);
        if is_newer.is_none() && self.cluster.on_forgotten_node_heartbeat(id, heartbeat_state, authored_at) {
            self.transfers.streams.on_owner_updated(id);
        }
        is_newer.unwrap_or(false)
    }

    /// Handles a peer's report that the node in `head` responded to a probe `contact_age` ago.
    fn on_alive_report(&mut self, now: Time, heartbeat: &HeartbeatEntry, contact_age: Duration) {
        if !self.detection_rules(now.moment).awaits_state_to_recover(heartbeat.id, heartbeat.generation) {
            self.detection_handler(now).on_alive_report(heartbeat.id, now.moment - contact_age);
        }
    }

    /// Records that `sender` responded to `exchange`, and updates its address, round-trip time and suspicion.
    pub(super) fn on_exchange_answered(&mut self, now: Time, sender: Sender, exchange: &PendingExchange) {
        let id = sender.id;
        self.rounds.backup_round = None;
        if self.has_joined() && !self.cluster.live_members().is_empty() {
            // The addresses remembered from an earlier incarnation are no longer needed.
            self.paths.address_book.clear_remembered_addresses();
        }
        self.paths.address_book.record_seed_answer(exchange.peer_address, now.moment);
        if exchange.expected_peer != Some(id) {
            // Another node is at that address now.
            self.record_failed_probe(now, exchange);
        }
        self.on_lagging_owner_answer(now, id);
        self.address_tracker().on_address_answered(id, exchange.peer_address);
        self.paths.rtt_estimator.congestion.on_exchange_answered(exchange.sent_at);
        self.paths.rtt_estimator.record_sample(id, now.moment.since(exchange.sent_at), self.config.interval);
        if !self.detection_rules(now.moment).awaits_state_to_recover(id, sender.heartbeat.generation) {
            self.detection_handler(now).on_probe_answered(id, exchange);
        }
    }

    /// Counts `exchange` as a failed probe of the node that should have answered it, if one was expected.
    pub(super) fn record_failed_probe(&mut self, now: Time, exchange: &PendingExchange) {
        if let Some(id) = exchange.expected_peer {
            self.address_tracker().on_address_failed(id, exchange.peer_address);
            self.detection_handler(now).record_failed_probe(id, exchange.sent_at);
        }
    }

    /// Sends the queued probes that are due, as far as the round's budget allows.
    pub(super) fn send_queued_probes(&mut self, now: Time) {
        while let Some(id) = self.detector.probe_queue.pop_due(now.moment) {
            self.send_probe(now, id, self.config.datagram);
        }
    }

    /// Probes nodes without recent contact, when several other nodes are failing to respond.
    pub(super) fn probe_quiet_nodes(&mut self, now: Time) {
        for id in self.detection_handler(now).select_quiet_nodes_to_probe() {
            self.send_probe(now, id, self.config.datagram);
        }
    }

    /// Handles a request to probe a suspected node on the sender's behalf (SWIM's ping-req). If this node has
    /// had contact with the suspect since the first failed probe, it reports that contact instead of probing.
    ///
    /// The request could be spoofed, so the probe may use only half of the bytes that a response to the
    /// request may use.
    pub(super) fn receive_indirect_probe_request(&mut self, received: &DatagramMetadata, evidence: Evidence) {
        let &DatagramMetadata { now, sender, .. } = received;
        let reply_allowance = self.address_validator.max_reply_bytes(received);
        let suspect_id = evidence.heartbeat.id;
        let first_failure_age = evidence.since;
        self.on_direct_contact(now, sender);
        if self.cluster.member_state(sender.id) != Some(MemberState::Live) {
            self.count_drop("stranger");
            return;
        }
        let unknown_suspect = DigestEntry::unknown(suspect_id);
        if self.cluster.digest_entry(suspect_id) == unknown_suspect && self.rounds.budget.repair_pulls > 0 {
            // The verdict may wait for this node's probes, and rounds are slow to repair while most peers are dead.
            self.rounds.budget.repair_pulls -= 1;
            self.send_datagram(received.source_address, 0, Body::RumorRequest(vec![unknown_suspect]));
        }
        self.merge_heartbeats(now, std::slice::from_ref(&evidence.heartbeat));
        if self.detection_handler(now).try_answer_without_probing(sender.id, &evidence) {
            return;
        }
        self.merge_failure_evidence(now, sender.id, &[evidence]);
        if self.detection_handler(now).accept_indirect_probe(sender.id, suspect_id, first_failure_age) {
            self.send_probe(now, suspect_id, self.config.datagram.min(reply_allowance / 2));
        }
    }

    /// Handles the result of an indirect probe (SWIM's ping-req). The sender is either a helper that probed
    /// the suspect, or the node that asked for the probe and now reports that another helper got a response.
    pub(super) fn receive_probe_report(&mut self, received: &DatagramMetadata, evidence: Evidence) {
        let &DatagramMetadata { now, sender, .. } = received;
        let suspect_id = evidence.heartbeat.id;
        self.on_direct_contact(now, sender);
        self.merge_heartbeats(now, std::slice::from_ref(&evidence.heartbeat));
        if !self.detection_handler(now).record_probe_reporter(sender.id, suspect_id) {
            self.detection_handler(now).on_absence_report(suspect_id, evidence.since);
            return;
        }
        if evidence.accusers.is_empty() {
            self.on_alive_report(now, &evidence.heartbeat, evidence.since);
        } else {
            self.merge_failure_evidence(now, sender.id, &[evidence]);
        }
    }

    /// Merges the reports of failed probes, and the refutations of such reports, that node `from` sent. Drops
    /// all of them unless `from` is live.
    pub(super) fn merge_failure_evidence(&mut self, now: Time, from: NodeId, evidence: &[Evidence]) {
        if evidence.is_empty() || self.socket_backlog.may_hold_stale_datagrams(now.moment, &self.config) {
            return;
        }
        if self.cluster.member_state(from) != Some(MemberState::Live) {
            for _ in evidence {
                self.count_drop("stranger");
            }
            return;
        }
        // Refutations come first, so that a running node is never briefly marked as unreachable.
        let (reports, refutations): (Vec<_>, Vec<_>) =
            evidence.iter().partition(|evidence| !evidence.accusers.is_empty());
        for Evidence { heartbeat: heartbeat_entry, since: contact_age, .. } in refutations {
            self.merge_heartbeats(now, std::slice::from_ref(heartbeat_entry));
            self.on_alive_report(now, heartbeat_entry, *contact_age);
        }
        for report in reports {
            self.merge_heartbeats(now, std::slice::from_ref(&report.heartbeat));
            self.detection_handler(now).merge_evidence(report);
        }
    }

    /// Sends new reports of failed probes as a rumor, so that they reach all nodes. Does nothing unless a
    /// broadcast is due.
    pub(super) fn broadcast_failure_evidence(&mut self, now: Time) {
        let evidence = self.detection_handler(now).poll_evidence_broadcast();
        if evidence.is_empty() {
            return;
        }
        for id in self.rumor_handler().evidence_broadcast_targets() {
            let rumor = Rumor { evidence: evidence.clone(), ..Rumor::default() };
            self.rumor_handler().send_rumor(now, id, RumorClass::MembershipAndKeys, rumor);
        }
    }
}
