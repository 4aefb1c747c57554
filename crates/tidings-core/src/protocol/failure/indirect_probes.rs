//! Evidence of several nodes: asking others to probe a suspected node, too, reporting on such probes, and taking what
//! others report.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::time::Duration;

use crate::protocol::digest::unreachable_sums;
use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detector::DetectorState;
use crate::protocol::failure::rules::{DetectionRules, HELPER_COUNT, MAX_FAST_PROBES};
use crate::protocol::failure::verdict::FLAP_DAMPING_INTERVALS;
use crate::state::cluster::recent_changes;
use crate::state::evidence::{FAILURES_FOR_FULL_WEIGHT, MAX_REPORTERS, Suspicion};
use crate::state::outbox::AliveReport;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::wire::message::{Body, Evidence};

/// How many nodes are asked in all, if the first ones do not answer.
const MAX_HELPERS_ASKED: usize = 32;
/// The phi of this node's own failed probes at which it asks for help. One gives it where hardly any probe fails. It
/// takes three where a quarter of all messages is lost.
const INDIRECT_PROBE_PHI_THRESHOLD: f64 = 1.0;
/// Of how many suspected or refuted nodes a SYN or an ACK tells: usually, and while many are suspected.
const PIGGYBACKED_EVIDENCE_LIMITS: (usize, usize) = (2, 24);
/// How many suspected nodes are looked at for that.
const MAX_SUSPECTS_EXAMINED: usize = 32;
/// Of how many unreachable nodes an ACK tells a node that does not know that.
const MAX_MISSED_VERDICTS_PER_ACK: usize = 8;
/// For how many rounds evidence of others is kept if nothing is added to it.
const EVIDENCE_RETENTION_ROUNDS: u32 = 10;

/// How many failed probes count for a node that this one has marked as unreachable, or that another one has forgotten.
/// That is as much as one reporting node can say.
pub(crate) const MAX_REPORTED_FAILURES: u32 = 16;

impl FailureDetection<'_> {
    /// Asks some nodes to probe `id`, once probes of this node's own failed. Helpers that did not answer are asked
    /// again.
    pub(super) fn request_indirect_probes(&mut self, id: NodeId) {
        let rules = self.rules();
        let weight = self.detector.probe_loss.phi_per_failure();
        let own = |suspicion: &Suspicion| f64::from(suspicion.own_failed_probes) * weight;
        let Some(suspicion) =
            rules.suspicion(id).filter(|suspicion| own(suspicion) >= INDIRECT_PROBE_PHI_THRESHOLD)
        else {
            return;
        };
        // More nodes are asked from time to time, since many of those that were asked may not answer either.
        let asks = suspicion.asked_helpers.is_empty() || suspicion.own_failed_probes.is_multiple_of(2);
        let has_room = suspicion.asked_helpers.len() < MAX_HELPERS_ASKED;
        // Helpers whose probes have all the weight that they may have need not be asked.
        let mut reports = suspicion.failure_reports(self.cluster.local_id());
        reports.retain(|(_, failed)| *failed >= FAILURES_FOR_FULL_WEIGHT);
        let has_spoken = |helper: &NodeId| reports.iter().any(|(reporter, _)| reporter == helper);
        let mut fresh = if asks && has_room { rules.helpers_for(id) } else { Vec::new() };
        fresh.retain(|helper| !suspicion.asked_helpers.contains(helper));
        let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|pulse| pulse.suspicion.as_mut())
        else {
            return;
        };
        suspicion.asked_helpers.extend(fresh.iter().copied());
        // After many probes, a report was lost, or never made.
        let asked = if suspicion.own_failed_probes >= MAX_FAST_PROBES {
            suspicion.asked_helpers.iter().copied().collect()
        } else {
            fresh
        };
        suspicion.pending_helpers.extend(asked.into_iter().filter(|helper| !has_spoken(helper)));
        let mut helpers = suspicion.pending_helpers.clone();
        helpers.retain(|helper| !self.detector.locally_suspected.contains(helper));
        let Some(evidence) = self.rules().evidence_against(id) else { return };
        let most = self.detector.indirect_probes_left.min(u32::try_from(helpers.len()).unwrap_or(u32::MAX));
        self.detector.indirect_probes_left -= most;
        for helper in helpers.into_iter().take(most as usize) {
            self.send_to_member(helper, Body::Help(evidence.clone()));
        }
    }

    /// The node `asker` asks for help with a node. If this node knows the answer already, it says so. Returns whether no probe
    /// is needed.
    pub(crate) fn try_report_without_probing(&mut self, asker: NodeId, evidence: &Evidence) -> bool {
        let now = self.now.moment;
        let resumed = self.detector.resumed_at;
        let id = evidence.head.id;
        if self.cluster.member_state(id) == Some(MemberState::Unreachable) {
            // This node has tried it, and knows nothing newer. Its decision stands.
            let reports = vec![(self.cluster.local_id(), MAX_REPORTED_FAILURES)];
            self.send_probe_report(asker, id, reports, evidence.since);
            return true;
        }
        let Some(pulse) = self.heartbeat_history_mut(id) else { return true };
        let first = now - evidence.since;
        let has_heard = pulse.last_contact_at >= first && resumed < first;
        if has_heard {
            let since = now.since(pulse.last_contact_at);
            self.send_probe_report(asker, id, Vec::new(), since);
        }
        has_heard
    }

    /// Helps `asker` with `id`, which it suspects for as long as `since`. Returns whether to probe the node now.
    pub(crate) fn accept_indirect_probe(&mut self, asker: NodeId, id: NodeId, since: Duration) -> bool {
        if self.cluster.member_state(id) != Some(MemberState::Live) || self.detector.probe_retries_left == 0 {
            return false;
        }
        let now = self.now.moment;
        let wait = self.config.interval / 10;
        let Some(pulse) = self.heartbeat_history_mut(id) else { return false };
        let suspicion = pulse.suspicion.get_or_insert_with(|| Box::new(Suspicion::new(now - since, wait)));
        let is_new = suspicion.requesters.len() < HELPER_COUNT && suspicion.requesters.insert(asker);
        let failed = suspicion.own_failed_probes;
        let is_waiting = suspicion.next_probe_at.is_some();
        self.detector.suspected.insert(id);
        if failed > 0 {
            let reports = vec![(self.cluster.local_id(), failed)];
            self.send_probe_report(asker, id, reports, since);
        }
        let is_due = is_new && !is_waiting;
        self.detector.probe_retries_left -= u32::from(is_due);
        is_due && self.begin_probe(id)
    }

    /// Whether a report of `from` on `id` counts. That is so if it is a helper, or if it asked for help.
    pub(crate) fn accept_report_from(&mut self, from: NodeId, id: NodeId) -> bool {
        let suspicion = self.heartbeat_history_mut(id).and_then(|pulse| pulse.suspicion.as_mut());
        suspicion.is_some_and(|suspicion| {
            suspicion.pending_helpers.remove(&from);
            suspicion.asked_helpers.contains(&from) || suspicion.requesters.contains(&from)
        })
    }

    /// Tells the helpers that were asked about `id` that it ran at `at`. The evidence that they gathered before that is
    /// void.
    pub(super) fn send_refutation_to_helpers(&mut self, id: NodeId, at: Moment, suspicion: &Suspicion) {
        self.outbox.alive_reports.extend(suspicion.asked_helpers.iter().map(|&to| AliveReport {
            recipient: to,
            subject: id,
            alive_at: at,
        }));
    }

    /// Another node says that `id` answered at `answered`. Each node that passes this on makes it seem younger, by the
    /// time that it was on its way. So it could keep a crashed node live for ever. A running node has a newer heartbeat
    /// soon after, so no later time than that counts.
    pub(crate) fn refute_by_report(&mut self, id: NodeId, answered: Moment) {
        if let Some(endpoint) = self.cluster.endpoint(id) {
            let latest = endpoint.heartbeat_authored_at + self.config.interval * 3 / 2;
            self.refute_suspicion(id, answered.min(latest));
        }
    }

    /// Ends the suspicion against `id`, which answered a node at `answered`. The probes before that failed by bad luck, or
    /// through the fault of the nodes that sent them.
    fn refute_suspicion(&mut self, id: NodeId, answered: Moment) {
        if self.rules().suspicion(id).is_none() {
            return;
        }
        if planted!(ConvictsOnSingleReport) {
            return;
        }
        // Evidence that comes later, but rests on probes from before that, no longer counts.
        let refuted = self.heartbeat_history_mut(id).and_then(|pulse| pulse.record_contact(answered));
        if refuted.is_some() {
            self.record_liveness(id, answered, refuted);
        }
    }

    /// Takes what others report of a node. The heartbeat in the `evidence` is known already.
    pub(crate) fn merge_evidence(&mut self, evidence: &Evidence) {
        let Evidence { head, since, until, accusers: reports } = evidence;
        let now = self.now.moment;
        let id = head.id;
        if id == self.cluster.local_id() {
            return self.refute_own_suspicion();
        }
        let credible = |reporter: &NodeId| {
            let is_known =
                self.cluster.member_state(*reporter).is_some() || *reporter == self.cluster.local_id();
            *reporter != id && is_known
        };
        let reports: Vec<_> =
            reports.iter().filter(|(reporter, _)| credible(reporter)).take(MAX_REPORTERS).copied().collect();
        if reports.is_empty() || self.cluster.member_state(id) != Some(MemberState::Live) {
            return;
        }
        let wait = self.config.interval / 10;
        // No node counts how long evidence was on its way. Without this correction, it would grow younger with each
        // hop. Over long links it would then be passed on for ever, even if the node runs.
        let travelled = self.smoothed_rtt.unwrap_or_default() / 2;
        let told = now - travelled;
        let first = told - *since;
        let latest = told - (*until).min(*since);
        let Some(first) = self.unrefuted_evidence_start(id, first, latest) else { return };
        let Some(pulse) = self.heartbeat_history_mut(id) else { return };
        let mut suspicion = pulse.suspicion.take().unwrap_or_else(|| Box::new(Suspicion::new(first, wait)));
        // Known evidence does not grow older when it is told again.
        suspicion.first_failure_at = suspicion.first_failure_at.min(first + travelled);
        suspicion.latest_failure_at = suspicion.latest_failure_at.max(latest);
        let helpers = LazyCell::new(|| self.rules().helpers_for(id));
        for (reporter, failed) in reports {
            let was_asked = suspicion.asked_helpers.contains(&reporter);
            suspicion.record_report(reporter, failed, || was_asked || helpers.contains(&reporter), now);
        }
        if let Some(pulse) = self.heartbeat_history_mut(id) {
            pulse.suspicion = Some(suspicion);
        }
        self.detector.suspected.insert(id);
        self.schedule_confirmation_probe(id);
        self.broadcast_if_escalated(id);
        self.evaluate_node(id);
    }

    /// Plans a probe of this node's own, half an interval before the patience is over, if the evidence of others is
    /// strong. So a node that misses the decision of others comes to its own.
    fn schedule_confirmation_probe(&mut self, id: NodeId) {
        let now = self.now.moment;
        let patience = self.config.patience_duration();
        let interval = self.config.interval;
        // Here all reporting nodes count. By then, this node asks the ones that count for a decision.
        let all = |suspicion: &Suspicion| {
            suspicion.total_phi(self.detector.probe_loss.phi_per_failure(), f64::INFINITY, |_| true)
        };
        let rules = self.rules();
        let is_strong = rules.suspicion(id).is_some_and(|known| all(known) >= self.config.threshold / 2.0);
        let allowed = self.contacts.can_gossip_with(id);
        // If many nodes are suspected, it would take too many probes if each node tried all of them.
        let are_few = !rules.is_mass_failure();
        let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|pulse| pulse.suspicion.as_mut())
        else {
            return;
        };
        if is_strong
            && allowed
            && are_few
            && suspicion.own_failed_probes == 0
            && suspicion.confirmation_probe_at.is_none()
        {
            let due = now.max((suspicion.first_failure_at + patience) - interval / 2);
            suspicion.confirmation_probe_at = Some(due);
            suspicion.next_probe_at = Some(due);
        }
    }

    /// Evidence that all nodes should know: what is strong, and what refutes such evidence.
    pub(crate) fn evidence_to_piggyback(&mut self) -> Vec<Evidence> {
        let DetectorState { suspected, refutations: refuted, .. } = &*self.detector;
        if suspected.is_empty() && refuted.is_empty() {
            return Vec::new(); // As mostly.
        }
        // If many nodes are suspected, each message looks at some of them.
        let from =
            if suspected.len() > MAX_SUSPECTS_EXAMINED { self.rng.random_below(suspected.len()) } else { 0 };
        let looked_at = suspected.iter().cycle().skip(from).take(MAX_SUSPECTS_EXAMINED.min(suspected.len()));
        let rules = self.rules();
        let strong = looked_at.filter(|&&id| rules.has_strong_evidence(id)).map(|&id| (id, None));
        let answered = refuted.iter().map(|(&id, &(answered, _))| (id, Some(answered)));
        let mut told: Vec<_> = answered.chain(strong).collect();
        self.rng.shuffle(&mut told);
        let rules = self.rules();
        told.truncate(if rules.is_mass_failure() {
            PIGGYBACKED_EVIDENCE_LIMITS.1
        } else {
            PIGGYBACKED_EVIDENCE_LIMITS.0
        });
        let tell = |(id, answered): (NodeId, Option<Moment>)| match answered {
            Some(answered) => rules.alive_evidence(id, answered),
            None => rules.evidence_against(id),
        };
        told.into_iter().filter_map(tell).collect()
    }

    /// Tells the nodes that asked for help with `id` that so many probes `failed`.
    pub(super) fn report_failures_to_requesters(&mut self, id: NodeId, failed: u32) {
        let rules = self.rules();
        let Some(suspicion) = rules.suspicion(id) else { return };
        let reports = vec![(self.cluster.local_id(), failed)];
        let since = self.now.moment.since(suspicion.first_failure_at);
        for asker in suspicion.requesters.clone() {
            self.send_probe_report(asker, id, reports.clone(), since);
        }
    }

    /// `id` answered this node just now. Tells the nodes that asked for help with it.
    pub(crate) fn report_answer_to_requesters(&mut self, id: NodeId) {
        let now = self.now.moment;
        let askers = self.rules().suspicion(id).map(|suspicion| suspicion.requesters.clone());
        let reports =
            askers.into_iter().flatten().map(|to| AliveReport { recipient: to, subject: id, alive_at: now });
        self.outbox.alive_reports.extend(reports);
        self.refute_suspicion(id, now);
    }

    /// Tells the node `to` how many probes of `id` failed since so long ago, for each node that sent some. If there are
    /// none, `id` ran then.
    pub(crate) fn send_probe_report(
        &mut self,
        to: NodeId,
        id: NodeId,
        reports: Vec<(NodeId, u32)>,
        since: Duration,
    ) {
        if let Some(endpoint) = self.cluster.endpoint(id) {
            let now = self.now.moment;
            let head = endpoint.heartbeat_entry(id, now);
            let latest = endpoint.heartbeat_history.suspicion.as_ref().filter(|_| !reports.is_empty());
            let until = latest.map_or(since, |suspicion| now.since(suspicion.latest_failure_at));
            self.send_to_member(to, Body::Report(Evidence { head, since, until, accusers: reports }));
        }
    }

    /// Forgets refutations that all nodes know by now, and returns of long ago.
    pub(crate) fn expire_refutations(&mut self) {
        let round = self.cluster.round();
        let young = recent_changes::propagation_rounds(self.cluster.endpoints().len());
        self.detector.refutations.retain(|_, (_, since)| *since + young > round);
        // Evidence that begins soon enough after a return may have to last as long again.
        self.detector
            .recent_contacts
            .expire_recoveries(self.now.moment - 2 * FLAP_DAMPING_INTERVALS * self.config.interval);
    }

    /// Drops the evidence against `id` if it was refuted, or if nothing was added to it for ten rounds. Returns whether
    /// to probe the node now.
    pub(crate) fn expire_evidence(&mut self, id: NodeId) -> bool {
        let now = self.now.moment;
        let kept = EVIDENCE_RETENTION_ROUNDS * self.config.interval;
        let Some(pulse) = self.heartbeat_history_mut(id) else { return false };
        pulse.suspicion.as_mut().and_then(|suspicion| suspicion.ring_helpers.take());
        let stale = pulse.suspicion.take_if(|s| now.since(s.updated_at) > kept).is_some();
        if (stale || pulse.suspicion.is_none()) && !planted!(KeepsRefutedEvidence) {
            self.detector.suspected.remove(&id);
        }
        // All others may have decided by now, and say no more. So this node finds out for itself.
        let is_open = stale
            && self.cluster.member_state(id) == Some(MemberState::Live)
            && self.contacts.can_gossip_with(id);
        let tries = is_open && self.detector.probe_retries_left > 0;
        self.detector.probe_retries_left -= u32::from(tries);
        tries
    }
}

impl DetectionRules<'_> {
    /// The evidence against `id`, with as many reporting nodes as a message may have. Those that count most come first.
    pub(super) fn evidence_against(&self, id: NodeId) -> Option<Evidence> {
        let endpoint = self.cluster.endpoint(id)?;
        let suspicion = endpoint.heartbeat_history.suspicion.as_ref()?;
        let me = self.cluster.local_id();
        let mut reports = suspicion.failure_reports(me);
        if self.cluster.member_state(id) == Some(MemberState::Unreachable) {
            reports.retain(|(reporter, _)| *reporter != me);
            reports.insert(0, (me, MAX_REPORTED_FAILURES));
        }
        if reports.len() > HELPER_COUNT {
            let helpers = suspicion.ring_helpers.get_or_init(|| self.helpers_for(id));
            reports.sort_by_key(|(reporter, failed)| (!helpers.contains(reporter), Reverse(*failed)));
            reports.truncate(HELPER_COUNT);
        }
        let since = self.now.since(suspicion.first_failure_at);
        let until = self.now.since(suspicion.latest_failure_at);
        Some(Evidence { head: endpoint.heartbeat_entry(id, self.now), since, until, accusers: reports })
    }

    /// Evidence against nodes that are unreachable here, and that the sender of a SYN still takes for live, as the sums in it
    /// show. It may have missed all that others said, or be new.
    pub(crate) fn evidence_missed_by_peer(&self, sums: &[u32]) -> Vec<Evidence> {
        let missing =
            unreachable_sums::ids_missing_from_sums(self.cluster.members_in(MemberState::Unreachable), sums);
        let turn = usize::try_from(self.cluster.round()).unwrap_or_default();
        let from = (turn * MAX_MISSED_VERDICTS_PER_ACK).checked_rem(missing.len()).unwrap_or_default();
        let some = missing.iter().cycle().skip(from).take(MAX_MISSED_VERDICTS_PER_ACK.min(missing.len()));
        some.filter_map(|&id| self.evidence_against(id).or_else(|| self.evidence_from_verdict(id))).collect()
    }

    /// All that is left of the evidence against `id`, which is unreachable. It is just enough to make another node probe it.
    fn evidence_from_verdict(&self, id: NodeId) -> Option<Evidence> {
        // By then, its failed probes were spread over the patience.
        let at = self.detector.recent_contacts.unanswered_since(id)? + self.config.patience_duration();
        let head = self.cluster.endpoint(id)?.heartbeat_entry(id, self.now);
        let since = self.now.since(at);
        Some(Evidence { head, since, until: since, accusers: vec![(self.cluster.local_id(), 2)] })
    }

    /// The news that `id` ran at `at`, after it was suspected.
    pub(super) fn alive_evidence(&self, id: NodeId, at: Moment) -> Option<Evidence> {
        let head = self.cluster.endpoint(id)?.heartbeat_entry(id, self.now);
        let since = self.now.since(at);
        Some(Evidence { head, since, until: since, accusers: Vec::new() })
    }
}
