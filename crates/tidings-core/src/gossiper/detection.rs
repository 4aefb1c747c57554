//! What failure detection is told, and the probes that it wants.

use super::Gossiper;
use crate::protocol::failure::detection::Detection;
use crate::protocol::failure::rules::{HELPERS, Rules};
use crate::protocol::peers::pending::Exchange;
use crate::protocol::rumor::Subject;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::HeartbeatState;
use crate::wire::message::{Evidence, Rumor};
use crate::wire::transport::Received;

impl Gossiper {
    /// What the rules of failure detection read.
    pub(super) fn rules(&self, now: Moment) -> Rules<'_> {
        let Self { config, cluster, contacts, detector, .. } = self;
        Rules { now, config, cluster, contacts, detector }
    }

    /// Failure detection, to be told something within a call.
    pub(super) fn detection(&mut self, now: Time) -> Detection<'_> {
        Detection {
            now,
            config: &self.config,
            contacts: &self.contacts,
            round_trip: self.round_trips.smoothed(),
            rng: &mut self.rng,
            cluster: &mut self.cluster,
            detector: &mut self.detector,
            outbox: &mut self.outbox,
        }
    }

    /// Notices that this node slept: it was told the time long after its next exchange was due.
    pub(super) fn notice_pause(&mut self, now: Time) {
        let last_call = self.clock.now;
        self.see_time(now);
        if now.moment <= self.clock.next {
            return; // As mostly.
        }
        let slept = now.moment.since(self.clock.next);
        if flaw!(SleepUnnoticed) || slept <= self.config.pause_threshold() {
            return;
        }
        self.clock.next = self.clock.next.max(now.moment);
        self.departure().extend_departure(slept);
        self.backlog.on_resume(now.moment, now.moment.since(last_call), &self.config);
        self.detection(now).wake_up(slept);
    }

    /// Takes a heartbeat of `id` that was authored at `authored`. Returns whether it is a newer one of the known life.
    pub(super) fn hear_life(
        &mut self,
        now: Time,
        id: NodeId,
        head: HeartbeatState,
        authored: Moment,
    ) -> bool {
        let heard = self.detection(now).hear_life(id, head, authored);
        if heard.is_none() && self.cluster.hear_of_forgotten(id, head, authored) {
            self.streams.help(id);
        }
        heard.unwrap_or(false)
    }

    /// `id` announced its departure.
    pub(super) fn see_off(&mut self, now: Time, id: NodeId) {
        self.detection(now).see_off(id);
    }

    /// `id` answered `exchange`.
    pub(super) fn answered(&mut self, now: Time, id: NodeId, exchange: &Exchange) {
        if !self.cluster.live().is_empty() {
            // The addresses of an earlier life have served.
            self.contacts.forget_remembered();
        }
        self.contacts.hear_answer(exchange.to, now.moment);
        if exchange.with != Some(id) {
            // Another node is at that address now.
            self.fail_probe(now, exchange);
        }
        self.on_lagging_owner_answer(now, id);
        self.addresses().find(id, exchange.to);
        self.round_trips.answered(id, now.moment.since(exchange.sent), self.config.interval);
        self.detection(now).answered(id, exchange);
    }

    /// Counts exchanges without an answer in time as failed probes of the nodes that should have answered.
    pub(super) fn fail_exchanges(&mut self, now: Time) {
        let failed = self.exchanges.fail(now.moment);
        self.detector.strain.missed(failed.len());
        for exchange in failed {
            self.fail_probe(now, &exchange);
        }
    }

    /// Counts `exchange` as a failed probe of the node that should have answered it, if one was expected.
    pub(super) fn fail_probe(&mut self, now: Time, exchange: &Exchange) {
        if let Some(id) = exchange.with {
            self.addresses().miss(id, exchange.to);
            self.detection(now).count_failed_probe(id, exchange.sent);
        }
    }

    /// Probes suspected nodes again that are due for it, beside the rounds.
    pub(super) fn retry_suspects(&mut self, now: Time) {
        for id in self.detector.suspected().clone() {
            if self.detection(now).retries(id) {
                self.probe(now, id, self.config.datagram);
            }
        }
    }

    /// Probes nodes without recent contact, if several others do not answer.
    pub(super) fn look_who_is_there(&mut self, now: Time) {
        for id in self.detection(now).search() {
            self.probe(now, id, self.config.datagram);
        }
    }

    /// Drops evidence that has served, and finds out about nodes of which others say no more.
    pub(super) fn forget_evidence(&mut self, now: Time) {
        self.detection(now).forget_refutations();
        for id in self.detector.suspected().clone() {
            if self.detection(now).forget_evidence(id) {
                self.probe(now, id, self.config.datagram);
            }
        }
    }

    /// `sender` asks for help with a node. If this node had contact with it since, it says so. Otherwise it probes the node.
    /// Half of the bytes that the request may cost go into that probe, since the request may come from a stranger in
    /// a member's name.
    pub(super) fn receive_help(&mut self, received: &Received, evidence: Evidence) {
        let &Received { now, sender, .. } = received;
        let allowed = self.allowance(received);
        let id = evidence.head.id;
        let since = evidence.since;
        self.hear(now, sender);
        if self.cluster.standing(sender.id) != Some(MemberState::Live) {
            return self.drop_for("stranger");
        }
        self.hear_heads(now, std::slice::from_ref(&evidence.head));
        if self.detection(now).answers_at_once(sender.id, &evidence) {
            return;
        }
        self.hear_evidence(now, sender.id, &[evidence]);
        if self.detection(now).helps(sender.id, id, since) {
            self.probe(now, id, self.config.datagram.min(allowed / 2));
        }
    }

    /// Takes a report. A helper reports on its probes, or a node that asked for help passes on that another helper
    /// got an answer.
    pub(super) fn receive_report(&mut self, received: &Received, evidence: Evidence) {
        let &Received { now, sender, .. } = received;
        let id = evidence.head.id;
        self.hear(now, sender);
        self.hear_heads(now, std::slice::from_ref(&evidence.head));
        if !self.detection(now).expects_report(sender.id, id) {
            return;
        }
        if !evidence.accusers.is_empty() {
            return self.hear_evidence(now, sender.id, &[evidence]);
        }
        self.detection(now).refute_by_report(id, now.moment - evidence.since);
    }

    /// Adds the evidence that `from` sent to what is known.
    pub(super) fn hear_evidence(&mut self, now: Time, from: NodeId, evidence: &[Evidence]) {
        if evidence.is_empty() || self.backlog.is_pending(now.moment, &self.config) {
            return;
        }
        if self.cluster.standing(from) != Some(MemberState::Live) {
            return evidence.iter().for_each(|_| self.drop_for("stranger"));
        }
        // Refutations come first, so that no node that runs is marked as unreachable for a moment.
        let (reports, refutations): (Vec<_>, Vec<_>) =
            evidence.iter().partition(|evidence| !evidence.accusers.is_empty());
        for Evidence { head, since, .. } in refutations {
            self.hear_heads(now, std::slice::from_ref(head));
            self.detection(now).refute_by_report(head.id, now.moment - *since);
        }
        for report in reports {
            // A heartbeat that comes with evidence against its node must not bring that node back.
            if self.cluster.standing(report.head.id) != Some(MemberState::Unreachable) {
                self.hear_heads(now, std::slice::from_ref(&report.head));
            }
            self.detection(now).hear_reports(report);
        }
    }

    /// Tells new evidence to the nodes that pass it on to all, if it is time.
    pub(super) fn give_alarms(&mut self, now: Time) {
        let evidence = self.detection(now).alarms();
        if evidence.is_empty() {
            return;
        }
        let few = self.cluster.live().len() <= HELPERS;
        for id in if few { self.routes().partners().into_owned() } else { self.rumor_handler().offered_to() }
        {
            let rumor = Rumor { evidence: evidence.clone(), ..Rumor::default() };
            self.rumor_handler().tell_rumor(now, id, Subject::State, rumor);
        }
    }
}
