//! Indirect probes (SWIM's ping-req), and the exchange of *evidence*: reports of failed probes.
//!
//! A node whose probes fail asks *helpers* to probe the suspected node too. Unlike in SWIM, the helpers are
//! not random: they are the suspect's neighbours on the ring of ids, so all nodes ask the same ones. Helpers
//! also report failures, like Lifeguard's nack. Evidence maps each reporting node to its number of failed
//! probes, and is merged by taking the larger number.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::time::Duration;

use crate::protocol::digest::unreachable_xor_sums;
use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::{
    DetectionRules, INDIRECT_PROBE_HELPERS, SILENCE_THRESHOLD_INTERVALS,
};
use crate::state::cluster::recent_changes;
use crate::state::suspicion::{MAX_REPORTED_FAILURES, MAX_REPORTERS, Suspicion};
use crate::types::digest_entry::HeartbeatEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::HeartbeatState;
use crate::wire::message::{Body, Evidence};

/// Once this many helpers have been asked to probe one suspected node indirectly, no further helpers are
/// added.
const MAX_HELPERS_ASKED: usize = 32;
/// This node requests indirect probes once the phi computed from its own failed probes reaches this value.
/// One failure is enough on a reliable network, and three are needed at 25 % packet loss.
const INDIRECT_PROBE_PHI_THRESHOLD: f64 = 1.0;
/// The maximum number of suspicions and refutations piggybacked on one gossip message: normally, and during a
/// mass failure.
const PIGGYBACKED_EVIDENCE_LIMITS: (usize, usize) = (2, 24);
/// The maximum number of suspected nodes that are examined when choosing which suspicions to piggyback on a
/// message.
const MAX_SUSPECTS_EXAMINED: usize = 32;
/// The maximum number of unreachable nodes that one ACK reports to a peer that still considers them live.
const MAX_UNREACHABLE_REPORTS_PER_ACK: usize = 8;
/// The number of rounds after which a suspicion is dropped if no further failed probe has been reported.
const EVIDENCE_RETENTION_ROUNDS: u32 = 10;

impl FailureDetection<'_> {
    /// Asks helpers to probe the node `id`, once the phi from this node's own failed probes reaches
    /// [`INDIRECT_PROBE_PHI_THRESHOLD`]. Helpers that have not reported yet are asked again.
    pub(super) fn request_indirect_probes(&mut self, id: NodeId) {
        let rules = self.rules();
        let phi_per_failure = self.detector.probe_loss.phi_per_failure();
        let own_phi = |suspicion: &Suspicion| f64::from(suspicion.own_failed_probes) * phi_per_failure;
        let Some(suspicion) =
            rules.suspicion(id).filter(|suspicion| own_phi(suspicion) >= INDIRECT_PROBE_PHI_THRESHOLD)
        else {
            return;
        };
        // Add helpers after every second failure, because the ones already asked may have failed too.
        let should_add_helpers =
            suspicion.asked_helpers.is_empty() || suspicion.own_failed_probes.is_multiple_of(2);
        let can_add_helpers = suspicion.asked_helpers.len() < MAX_HELPERS_ASKED;
        let mut new_helpers =
            if should_add_helpers && can_add_helpers { rules.indirect_probe_helpers(id) } else { Vec::new() };
        new_helpers.retain(|helper| !suspicion.asked_helpers.contains(helper));
        let Some(suspicion) = self.suspicion_mut(id) else {
            return;
        };
        suspicion.asked_helpers.extend(new_helpers.iter().copied());
        suspicion.pending_helpers.extend(new_helpers);
        let mut helpers = suspicion.pending_helpers.clone();
        helpers.retain(|helper| !self.detector.troubled.locally_suspected().contains(helper));
        let Some(evidence) = self.rules().evidence_against(id) else { return };
        let request_count =
            self.detector.indirect_probes_left.min(u32::try_from(helpers.len()).unwrap_or(u32::MAX));
        self.detector.indirect_probes_left -= request_count;
        for helper in helpers.into_iter().take(request_count as usize) {
            self.send_to_member(helper, Body::IndirectProbe(evidence.clone()));
        }
    }

    /// Asks a random live peer for a later heartbeat of the node `id`. This uses a request for an indirect probe,
    /// because every report on one carries the helper's newest heartbeat.
    pub(crate) fn request_later_heartbeat(&mut self, id: NodeId) {
        let Some(heartbeat) = self.rules().newest_heartbeat(id) else { return };
        let partners = self.contacts.gossip_partners_in_state(self.cluster, MemberState::Live);
        if let Some(&helper) = self.rng.pick(&partners) {
            let evidence =
                Evidence { heartbeat, since: heartbeat.age, until: heartbeat.age, accusers: Vec::new() };
            self.send_to_member(helper, Body::IndirectProbe(evidence));
        }
    }

    /// Handles a peer's report that the node `id` has been absent for `absence`. The peer may have slept while this
    /// node was not yet awake either, so that neither heard the last heartbeats.
    pub(crate) fn on_absence_report(&mut self, id: NodeId, absence: Duration) {
        let absent_since = (self.now.moment - absence).min(self.detector.woke_at);
        if self
            .detector
            .absent_since(self.cluster, id)
            .is_some_and(|known| known + self.config.sleep_threshold() < absent_since)
        {
            self.detector.may_have_run_until.insert(id, absent_since);
        }
    }

    /// Makes the next failed probes repeat the requests that `helper` has forgotten in its restart.
    pub(super) fn ask_restarted_helper_again(&mut self, helper: NodeId) {
        for id in self.detector.troubled.locally_suspected().clone() {
            if let Some(suspicion) = self.suspicion_mut(id)
                && suspicion.asked_helpers.contains(&helper)
            {
                suspicion.pending_helpers.insert(helper);
            }
        }
    }

    /// Answers an indirect probe request from existing knowledge if possible: the suspect is already
    /// unreachable or departed here, or this node had contact with it after the first failed probe. Returns
    /// whether the request needs no probe, which is also the case for an unknown suspect.
    pub(crate) fn try_answer_without_probing(&mut self, requester: NodeId, evidence: &Evidence) -> bool {
        let now = self.now.moment;
        let id = evidence.heartbeat.id;
        let is_gone = match self.cluster.member_state(id) {
            Some(MemberState::Unreachable) => true,
            // The requester may never learn of the departure, for example if it rejects the suspect's updates.
            Some(MemberState::Departed) => {
                self.cluster.digest_entry(id).generation >= evidence.heartbeat.generation
            }
            Some(MemberState::Live) | None => false,
        };
        if is_gone {
            let reports = vec![(self.cluster.local_id(), MAX_REPORTED_FAILURES)];
            // A request without failed probes asks since when the node has been absent (rule X4).
            let absent_since =
                self.detector.absent_since(self.cluster, id).filter(|_| evidence.accusers.is_empty());
            self.send_probe_report(
                requester,
                id,
                reports,
                absent_since.map_or(evidence.since, |at| now.since(at)),
            );
            return true;
        }
        let certificate = self.cluster.death_certificates().get(id);
        if certificate
            .is_some_and(|stored| stored.certificate.heartbeat.generation >= evidence.heartbeat.generation)
        {
            // The requester was away while this node reached its verdict and then forgot the suspect.
            let accusers = vec![(self.cluster.local_id(), MAX_REPORTED_FAILURES)];
            let report = Evidence { until: evidence.since, accusers, ..evidence.clone() };
            self.send_to_member(requester, Body::ProbeReport(report));
            return true;
        }
        let Some(history) = self.heartbeat_history_mut(id) else { return true };
        let first_failure_at = now - evidence.since;
        let has_later_contact = history.last_contact_at >= first_failure_at;
        if has_later_contact {
            let contact_age = now.since(history.last_contact_at);
            self.send_probe_report(requester, id, Vec::new(), contact_age);
        }
        has_later_contact
    }

    /// Handles a request from `requester` to probe the node `id`, which `requester` has suspected for
    /// `suspicion_age`. Sends `requester` this node's failed probes so far, and registers it for later
    /// results. Returns whether the caller should probe the node now.
    pub(crate) fn accept_indirect_probe(
        &mut self,
        requester: NodeId,
        id: NodeId,
        suspicion_age: Duration,
    ) -> bool {
        if self.cluster.member_state(id) != Some(MemberState::Live) {
            return false;
        }
        let now = self.now.moment;
        let new_suspicion = Suspicion::new(now - suspicion_age, self.config.interval / 10);
        self.update_trouble(id, |trouble| {
            trouble.suspicion.get_or_insert_with(|| Box::new(new_suspicion));
        });
        let Some(suspicion) = self.suspicion_mut(id) else { return false };
        let is_first_request = suspicion.indirect_probe_requesters.is_empty();
        if suspicion.indirect_probe_requesters.len() < INDIRECT_PROBE_HELPERS {
            suspicion.indirect_probe_requesters.insert(requester);
        }
        let failed_probes = suspicion.own_failed_probes;
        if is_first_request {
            suspicion.confirmation_probe_at = Some(now);
        }
        if failed_probes > 0 {
            let reports = vec![(self.cluster.local_id(), failed_probes)];
            self.send_probe_report(requester, id, reports, suspicion_age);
        }
        if !is_first_request || !self.contacts.can_gossip_with(id) {
            return false;
        }
        if failed_probes == 0 && self.detector.probe_queue.try_charge() {
            self.detector.probe_queue.cancel(id);
            return true;
        }
        self.owe_probe(id, now);
        false
    }

    /// Records that the node `reporter` has sent the result of probing the node `id`. Returns whether the
    /// result counts. It counts only if this node asked `reporter` to probe `id`, or if `reporter` asked this
    /// node to.
    pub(crate) fn record_probe_reporter(&mut self, reporter: NodeId, id: NodeId) -> bool {
        let suspicion = self.suspicion_mut(id);
        let Some(suspicion) = suspicion else { return false };
        suspicion.pending_helpers.remove(&reporter);
        suspicion.asked_helpers.contains(&reporter) || suspicion.indirect_probe_requesters.contains(&reporter)
    }

    /// Handles another node's report that the node `id` responded at `answered_at`.
    ///
    /// Each hop makes such a report look younger by its transit time, which could keep a crashed node live
    /// forever. A running node produces a new heartbeat every gossip interval, so the time is capped at one
    /// and a half intervals after the newest known heartbeat.
    pub(crate) fn on_alive_report(&mut self, id: NodeId, answered_at: Moment) {
        let Some(endpoint) = self.cluster.endpoint(id) else { return };
        let history = &endpoint.heartbeat_history;
        if (history.suspicion().is_some() || history.outage().is_some())
            && !planted!(ConvictsOnSingleReport)
            && let Some(heartbeat) = self.rules().newest_heartbeat(id)
        {
            let latest_plausible_at = self.now.moment - heartbeat.age + self.config.interval * 3 / 2;
            self.on_sign_of_life(id, answered_at.min(latest_plausible_at));
        }
    }

    /// Merges another node's report of failed probes (`evidence`) into the local suspicion, and evaluates the
    /// suspected node. If the suspected node is this node, queues a refutation instead. The caller must
    /// already have applied the heartbeat in `evidence`.
    pub(crate) fn merge_evidence(&mut self, evidence: &Evidence) {
        let Evidence { heartbeat, since, until, accusers: reports } = evidence;
        let now = self.now.moment;
        let id = heartbeat.id;
        if id == self.cluster.local_id() {
            self.refute_suspicion_of_self();
            return;
        }
        // This node has no member state of its own, so an echo of its own report does not count a second time.
        let is_credible =
            |reporter: &NodeId| *reporter != id && self.cluster.member_state(*reporter).is_some();
        let reports: Vec<_> = reports
            .iter()
            .filter(|(reporter, _)| is_credible(reporter))
            .take(MAX_REPORTERS)
            .copied()
            .collect();
        if reports.is_empty() || self.cluster.member_state(id) != Some(MemberState::Live) {
            return;
        }
        let retry_delay = self.config.interval / 10;
        // The ages in a message exclude its transit time. Without this correction, evidence would look
        // younger after each hop, and on high-latency links it would circulate forever even if the node is
        // running.
        let transit_time = self.smoothed_rtt.unwrap_or_default() / 2;
        let sent_at = now - transit_time;
        let first_failure_at = sent_at - *since;
        let latest_failure_at = sent_at - (*until).min(*since);
        let Some(first_failure_at) =
            self.first_unrefuted_failure_time(id, first_failure_at, latest_failure_at)
        else {
            // An overloaded node reads datagrams long after they were sent, so an old contact that contradicts the
            // report may really predate a crash.
            if now.since(self.last_contact_at(id)) > SILENCE_THRESHOLD_INTERVALS * self.config.interval
                && self.rules().suspicion(id).is_none()
            {
                self.owe_probe(id, now);
            }
            return;
        };
        let mut suspicion = self
            .heartbeat_history_mut(id)
            .and_then(|history| history.trouble.as_mut()?.suspicion.take())
            .unwrap_or_else(|| Box::new(Suspicion::new(first_failure_at, retry_delay)));
        // Undo the correction here, so that known evidence does not become older each time it is received
        // again.
        suspicion.first_failure_at = suspicion.first_failure_at.min(first_failure_at + transit_time);
        suspicion.latest_failure_at = suspicion.latest_failure_at.max(latest_failure_at);
        let helpers = LazyCell::new(|| self.rules().indirect_probe_helpers(id));
        for (reporter, failed_probes) in reports {
            let was_asked = suspicion.asked_helpers.contains(&reporter);
            suspicion.record_report(
                reporter,
                failed_probes,
                || was_asked || helpers.contains(&reporter),
                now,
            );
        }
        self.update_trouble(id, |trouble| trouble.suspicion = Some(suspicion));
        self.schedule_confirmation_probe(id);
        self.broadcast_if_evidence_escalated(id);
        self.convict_if_justified(id);
    }

    /// Schedules this node's own probe of the node `id`, if other nodes report many failed probes of it, or
    /// failures that nothing has refuted within the configured `patience`. The probe is sent half a gossip
    /// interval before those failures will have lasted for the `patience`, or at once if that time has passed.
    /// This node can then mark `id` as unreachable even if it misses the other nodes' verdicts.
    fn schedule_confirmation_probe(&mut self, id: NodeId) {
        let now = self.now.moment;
        let patience = self.config.patience_duration();
        let interval = self.config.interval;
        // All reporters count here, not only helpers. If the probe fails, this node asks the helpers whose
        // reports count for a verdict.
        let uncapped_phi = |suspicion: &Suspicion| {
            suspicion.total_phi(self.detector.probe_loss.phi_per_failure(), f64::INFINITY, |_| true)
        };
        let rules = self.rules();
        let is_strong = rules
            .suspicion(id)
            .is_some_and(|suspicion| uncapped_phi(suspicion) >= self.config.threshold / 2.0);
        let can_probe = self.contacts.can_gossip_with(id);
        // In a mass failure, it would take too many probes if every node confirmed every suspect.
        let is_mass_failure = rules.is_mass_failure();
        let is_overloaded = self.detector.local_health.backoff_level() > 0;
        let Some(suspicion) = self.suspicion_mut(id) else {
            return;
        };
        // A node that has just started, or that loses many packets, finds even a peer's verdict weak.
        let is_unrefuted = now.since(suspicion.first_failure_at) >= patience;
        if (is_strong || (is_unrefuted && !is_overloaded))
            && can_probe
            && !is_mass_failure
            && suspicion.own_failed_probes == 0
            && suspicion.confirmation_probe_at.is_none()
        {
            let probe_at = now.max((suspicion.first_failure_at + patience) - interval / 2);
            suspicion.confirmation_probe_at = Some(probe_at);
            self.owe_probe(id, probe_at);
        }
    }

    /// Returns a random selection of refutations and of strong suspicions (failed probes whose phi is at
    /// least half the threshold), to piggyback on a gossip message.
    pub(crate) fn evidence_to_piggyback(&mut self) -> Vec<Evidence> {
        let suspected = self.detector.troubled.suspected();
        let refuted = self.detector.troubled.refuted();
        if suspected.is_empty() && refuted.is_empty() {
            return Vec::new(); // This is the common case.
        }
        // With many suspects, each message examines only a random range of them, to bound the cost.
        let start_index =
            if suspected.len() > MAX_SUSPECTS_EXAMINED { self.rng.random_below(suspected.len()) } else { 0 };
        let examined_suspects =
            suspected.iter().cycle().skip(start_index).take(MAX_SUSPECTS_EXAMINED.min(suspected.len()));
        let rules = self.rules();
        let strongly_suspected =
            examined_suspects.filter(|&&id| rules.has_strong_failure_evidence(id)).map(|&id| (id, false));
        let mut subjects: Vec<_> = refuted.iter().map(|&id| (id, true)).chain(strongly_suspected).collect();
        self.rng.shuffle(&mut subjects);
        let rules = self.rules();
        let (normal_limit, mass_failure_limit) = PIGGYBACKED_EVIDENCE_LIMITS;
        subjects.truncate(if rules.is_mass_failure() { mass_failure_limit } else { normal_limit });
        let build_evidence =
            |(id, is_refuted)| if is_refuted { rules.refutation(id) } else { rules.evidence_against(id) };
        subjects.into_iter().filter_map(build_evidence).collect()
    }

    /// Reports this node's number of `failed_probes` to every node that requested an indirect probe of the
    /// node `id`.
    pub(super) fn report_failures_to_requesters(&mut self, id: NodeId, failed_probes: u32) {
        let rules = self.rules();
        let Some(suspicion) = rules.suspicion(id) else { return };
        let reports = vec![(self.cluster.local_id(), failed_probes)];
        let suspicion_age = self.now.moment.since(suspicion.first_failure_at);
        for requester in suspicion.indirect_probe_requesters.clone() {
            self.send_probe_report(requester, id, reports.clone(), suspicion_age);
        }
    }

    /// Sends `recipient` the result of probing the node `id`. `reports` lists each probing node with its
    /// number of failed probes, and `evidence_age` is the time since the first failure. If `reports` is
    /// empty, the message means that the node was alive `evidence_age` ago.
    pub(crate) fn send_probe_report(
        &mut self,
        recipient: NodeId,
        id: NodeId,
        reports: Vec<(NodeId, u32)>,
        evidence_age: Duration,
    ) {
        if let Some(endpoint) = self.cluster.endpoint(id)
            && let Some(heartbeat) = self.rules().newest_heartbeat(id)
        {
            let now = self.now.moment;
            let reported_suspicion = endpoint.heartbeat_history.suspicion().filter(|_| !reports.is_empty());
            let until =
                reported_suspicion.map_or(evidence_age, |suspicion| now.since(suspicion.latest_failure_at));
            self.send_to_member(
                recipient,
                Body::ProbeReport(Evidence { heartbeat, since: evidence_age, until, accusers: reports }),
            );
        }
    }

    /// Drops the refutations that have had time to reach all nodes, and the suspicions to which no failed probe
    /// was added for [`EVIDENCE_RETENTION_ROUNDS`].
    pub(crate) fn expire_evidence(&mut self) {
        let now = self.now.moment;
        let round = self.cluster.round();
        let propagation_rounds = recent_changes::propagation_rounds(self.cluster.endpoints().len());
        for id in self.detector.troubled.refuted().clone() {
            self.update_trouble(id, |trouble| {
                trouble.refutation.take_if(|refutation| refutation.round + propagation_rounds <= round)
            });
        }
        self.detector
            .restart_heartbeats
            .retain(|&id, _| self.cluster.member_state(id) == Some(MemberState::Live));
        let retention = EVIDENCE_RETENTION_ROUNDS * self.config.interval;
        for id in self.detector.troubled.suspected().clone() {
            let Some(suspicion) = self.suspicion_mut(id) else { continue };
            // Membership may have changed, so the helpers are computed again when they are next needed.
            suspicion.ring_helpers.take();
            if now.since(suspicion.updated_at) > retention {
                self.update_trouble(id, |trouble| trouble.suspicion = None);
                // The other nodes may have stopped sending evidence because they reached a verdict.
                if self.cluster.member_state(id) == Some(MemberState::Live) {
                    self.owe_probe(id, now);
                }
            }
        }
    }
}

impl DetectionRules<'_> {
    /// Returns the newest known heartbeat of the node `id`, even if the state of that incarnation is still on its
    /// way. A report that the node is alive counts only together with a recent heartbeat.
    fn newest_heartbeat(&self, id: NodeId) -> Option<HeartbeatEntry> {
        match self.detector.restart_heartbeats.get(&id) {
            Some(&(HeartbeatState { generation, heartbeat }, authored_at)) => {
                Some(HeartbeatEntry { id, generation, heartbeat, age: self.now.since(authored_at) })
            }
            None => Some(self.cluster.endpoint(id)?.heartbeat_entry(id, self.now)),
        }
    }

    /// Returns the failed probes of the node `id` in the form in which they are sent to other nodes, or
    /// `None` if there are none. Includes the counts of at most [`INDIRECT_PROBE_HELPERS`] probing nodes:
    /// helpers first, and then the nodes with the most failures.
    pub(super) fn evidence_against(&self, id: NodeId) -> Option<Evidence> {
        let endpoint = self.cluster.endpoint(id)?;
        let suspicion = endpoint.heartbeat_history.suspicion()?;
        let local_id = self.cluster.local_id();
        let mut reports = suspicion.failure_reports(local_id);
        if self.cluster.member_state(id) == Some(MemberState::Unreachable) {
            reports.retain(|(reporter, _)| *reporter != local_id);
            reports.insert(0, (local_id, MAX_REPORTED_FAILURES));
        }
        if reports.len() > INDIRECT_PROBE_HELPERS {
            let helpers = suspicion.ring_helpers.get_or_init(|| self.indirect_probe_helpers(id));
            reports.sort_by_key(|(reporter, failed_probes)| {
                (!helpers.contains(reporter), Reverse(*failed_probes))
            });
            reports.truncate(INDIRECT_PROBE_HELPERS);
        }
        let since = self.now.since(suspicion.first_failure_at);
        let until = self.now.since(suspicion.latest_failure_at);
        Some(Evidence { heartbeat: endpoint.heartbeat_entry(id, self.now), since, until, accusers: reports })
    }

    /// Returns reports of failed probes for the nodes that are unreachable here, but that the sender of a SYN
    /// still considers live. `peer_sums` encodes the sender's set of unreachable nodes. The sender may be
    /// new, or may have missed the broadcasts.
    pub(crate) fn evidence_missed_by_peer(&self, peer_sums: &[u32]) -> Vec<Evidence> {
        let missed_ids = unreachable_xor_sums::ids_missing_from_sums(
            self.cluster.members_in(MemberState::Unreachable),
            peer_sums,
        );
        let round = usize::try_from(self.cluster.round()).unwrap_or_default();
        let start_index = round
            .wrapping_mul(MAX_UNREACHABLE_REPORTS_PER_ACK)
            .checked_rem(missed_ids.len())
            .unwrap_or_default();
        let selected_ids = missed_ids
            .iter()
            .cycle()
            .skip(start_index)
            .take(MAX_UNREACHABLE_REPORTS_PER_ACK.min(missed_ids.len()));
        selected_ids
            .filter_map(|&id| {
                self.evidence_against(id).or_else(|| self.synthesise_evidence_for_unreachable(id))
            })
            .collect()
    }

    /// Builds a substitute report of failed probes for the unreachable node `id`, after the real reports have
    /// expired. The report claims just enough failures to make the receiver probe that node itself.
    fn synthesise_evidence_for_unreachable(&self, id: NodeId) -> Option<Evidence> {
        // The verdict came no earlier than one patience after the first failed probe.
        let verdict_at = self.outage(id)?.unanswered_since + self.config.patience_duration();
        let heartbeat = self.cluster.endpoint(id)?.heartbeat_entry(id, self.now);
        let age = self.now.since(verdict_at);
        Some(Evidence { heartbeat, since: age, until: age, accusers: vec![(self.cluster.local_id(), 2)] })
    }

    /// Builds a refutation, which states that the node `id` was alive at `alive_at`. Returns `None` for an
    /// unknown node.
    pub(super) fn build_refutation(&self, id: NodeId, alive_at: Moment) -> Option<Evidence> {
        let heartbeat = self.newest_heartbeat(id)?;
        let age = self.now.since(alive_at);
        Some(Evidence { heartbeat, since: age, until: age, accusers: Vec::new() })
    }
}
