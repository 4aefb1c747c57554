//! What failure detection is told, and the probes that it wants.

use super::Gossiper;
use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::rules::{DetectionRules, HELPER_COUNT};
use crate::protocol::peers::pending_exchanges::PendingExchange;
use crate::protocol::rumor::RumorClass;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::HeartbeatState;
use crate::wire::message::{Evidence, Rumor};
use crate::wire::transport::Envelope;

impl Gossiper {
    /// What the rules of failure detection read.
    pub(super) fn detection_rules(&self, now: Moment) -> DetectionRules<'_> {
        let Self { config, cluster, contacts, detector, .. } = self;
        DetectionRules { now, config, cluster, contacts, detector }
    }

    /// Failure detection, to be told something within a call.
    pub(super) fn detection(&mut self, now: Time) -> FailureDetection<'_> {
        FailureDetection {
            now,
            config: &self.config,
            contacts: &self.contacts,
            smoothed_rtt: self.round_trips.smoothed_rtt(),
            rng: &mut self.rng,
            cluster: &mut self.cluster,
            detector: &mut self.detector,
            outbox: &mut self.outbox,
        }
    }

    /// Notices that this node slept: it was told the time long after its next exchange was due.
    pub(super) fn detect_local_pause(&mut self, now: Time) {
        let last_call = self.schedule.now;
        self.advance_clock(now);
        if now.moment <= self.schedule.next_exchange_at {
            return; // As mostly.
        }
        let slept = now.moment.since(self.schedule.next_exchange_at);
        if planted!(IgnoresLocalPause) || slept <= self.config.pause_threshold() {
            return;
        }
        self.schedule.next_exchange_at = self.schedule.next_exchange_at.max(now.moment);
        self.leave_handler().extend_leave_deadline(slept);
        self.socket_backlog.on_resume(now.moment, now.moment.since(last_call), &self.config);
        self.detection(now).on_resume_after_pause(slept);
    }

    /// Takes a heartbeat of `id` that was authored at `authored`. Returns whether it is a newer one of the known life.
    pub(super) fn on_heartbeat(
        &mut self,
        now: Time,
        id: NodeId,
        head: HeartbeatState,
        authored: Moment,
    ) -> bool {
        let heard = self.detection(now).on_heartbeat(id, head, authored);
        if heard.is_none() && self.cluster.on_forgotten_node_heartbeat(id, head, authored) {
            self.streams.on_owner_updated(id);
        }
        heard.unwrap_or(false)
    }

    /// `id` announced its departure.
    pub(super) fn on_leave(&mut self, now: Time, id: NodeId) {
        self.detection(now).on_leave(id);
    }

    /// `id` answered `exchange`.
    pub(super) fn on_exchange_answered(&mut self, now: Time, id: NodeId, exchange: &PendingExchange) {
        if !self.cluster.live_members().is_empty() {
            // The addresses of an earlier life have served.
            self.contacts.clear_remembered_addresses();
        }
        self.contacts.record_seed_answer(exchange.peer_address, now.moment);
        if exchange.expected_peer != Some(id) {
            // Another node is at that address now.
            self.record_failed_probe(now, exchange);
        }
        self.on_lagging_owner_answer(now, id);
        self.address_tracker().on_address_answered(id, exchange.peer_address);
        self.round_trips.record_sample(id, now.moment.since(exchange.sent_at), self.config.interval);
        self.detection(now).on_probe_answered(id, exchange);
    }

    /// Counts exchanges without an answer in time as failed probes of the nodes that should have answered.
    pub(super) fn fail_overdue_exchanges(&mut self, now: Time) {
        let failed = self.exchanges.mark_timed_out(now.moment);
        self.detector.local_health.record_missed_answers(failed.len());
        for exchange in failed {
            self.record_failed_probe(now, &exchange);
        }
    }

    /// Counts `exchange` as a failed probe of the node that should have answered it, if one was expected.
    pub(super) fn record_failed_probe(&mut self, now: Time, exchange: &PendingExchange) {
        if let Some(id) = exchange.expected_peer {
            self.address_tracker().on_address_failed(id, exchange.peer_address);
            self.detection(now).record_failed_probe(id, exchange.sent_at);
        }
    }

    /// Probes suspected nodes again that are due for it, beside the rounds.
    pub(super) fn reprobe_suspects(&mut self, now: Time) {
        for id in self.detector.suspected().clone() {
            if self.detection(now).claim_due_retry(id) {
                self.send_probe(now, id, self.config.datagram);
            }
        }
    }

    /// Probes nodes without recent contact, if several others do not answer.
    pub(super) fn probe_quiet_nodes(&mut self, now: Time) {
        for id in self.detection(now).select_quiet_nodes_to_probe() {
            self.send_probe(now, id, self.config.datagram);
        }
    }

    /// Drops evidence that has served, and finds out about nodes of which others say no more.
    pub(super) fn expire_evidence(&mut self, now: Time) {
        self.detection(now).expire_refutations();
        for id in self.detector.suspected().clone() {
            if self.detection(now).expire_evidence(id) {
                self.send_probe(now, id, self.config.datagram);
            }
        }
    }

    /// `sender` asks for help with a node. If this node had contact with it since, it says so. Otherwise it probes the node.
    /// Half of the bytes that the request may cost go into that probe, since the request may come from a stranger in
    /// a member's name.
    pub(super) fn receive_indirect_probe_request(&mut self, received: &Envelope, evidence: Evidence) {
        let &Envelope { now, sender, .. } = received;
        let allowed = self.max_reply_bytes(received);
        let id = evidence.head.id;
        let since = evidence.since;
        self.on_direct_contact(now, sender);
        if self.cluster.member_state(sender.id) != Some(MemberState::Live) {
            return self.count_drop("stranger");
        }
        self.merge_heartbeats(now, std::slice::from_ref(&evidence.head));
        if self.detection(now).try_report_without_probing(sender.id, &evidence) {
            return;
        }
        self.merge_evidence(now, sender.id, &[evidence]);
        if self.detection(now).accept_indirect_probe(sender.id, id, since) {
            self.send_probe(now, id, self.config.datagram.min(allowed / 2));
        }
    }

    /// Takes a report. A helper reports on its probes, or a node that asked for help passes on that another helper
    /// got an answer.
    pub(super) fn receive_probe_report(&mut self, received: &Envelope, evidence: Evidence) {
        let &Envelope { now, sender, .. } = received;
        let id = evidence.head.id;
        self.on_direct_contact(now, sender);
        self.merge_heartbeats(now, std::slice::from_ref(&evidence.head));
        if !self.detection(now).accept_report_from(sender.id, id) {
            return;
        }
        if !evidence.accusers.is_empty() {
            return self.merge_evidence(now, sender.id, &[evidence]);
        }
        self.detection(now).refute_by_report(id, now.moment - evidence.since);
    }

    /// Adds the evidence that `from` sent to what is known.
    pub(super) fn merge_evidence(&mut self, now: Time, from: NodeId, evidence: &[Evidence]) {
        if evidence.is_empty() || self.socket_backlog.is_pending(now.moment, &self.config) {
            return;
        }
        if self.cluster.member_state(from) != Some(MemberState::Live) {
            return evidence.iter().for_each(|_| self.count_drop("stranger"));
        }
        // Refutations come first, so that no node that runs is marked as unreachable for a moment.
        let (reports, refutations): (Vec<_>, Vec<_>) =
            evidence.iter().partition(|evidence| !evidence.accusers.is_empty());
        for Evidence { head, since, .. } in refutations {
            self.merge_heartbeats(now, std::slice::from_ref(head));
            self.detection(now).refute_by_report(head.id, now.moment - *since);
        }
        for report in reports {
            // A heartbeat that comes with evidence against its node must not bring that node back.
            if self.cluster.member_state(report.head.id) != Some(MemberState::Unreachable) {
                self.merge_heartbeats(now, std::slice::from_ref(&report.head));
            }
            self.detection(now).merge_evidence(report);
        }
    }

    /// Tells new evidence to the nodes that pass it on to all, if it is time.
    pub(super) fn broadcast_evidence(&mut self, now: Time) {
        let evidence = self.detection(now).poll_evidence_broadcast();
        if evidence.is_empty() {
            return;
        }
        let few = self.cluster.live_members().len() <= HELPER_COUNT;
        for id in if few {
            self.routes().gossip_partners().into_owned()
        } else {
            self.rumor_handler().rumor_targets()
        } {
            let rumor = Rumor { evidence: evidence.clone(), ..Rumor::default() };
            self.rumor_handler().send_rumor(now, id, RumorClass::State, rumor);
        }
    }
}
