//! The rule that decides whether a live node is unreachable.
//!
//! A node's phi is the larger of two values: one from its missing heartbeats, as in a phi accrual detector,
//! and one from the probes that several nodes sent to it in vain. Reaching the threshold is not enough if the
//! fault may be local, or if the node has been flapping. All inputs are first gathered in a [`VerdictInput`],
//! so that the rule can be read and tested by itself. The comments below cite rules D1 to D7 of the section
//! "When a node is unreachable" in docs/protocol/failure-detection.md.

use crate::protocol::failure::detection_rules::{DetectionRules, SILENCE_THRESHOLD_INTERVALS};
use crate::state::event::UnreachableCause;
use crate::state::suspicion::Suspicion;
use crate::state::trouble::Recovery;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// The result of evaluating a live node: either it is unreachable, or the reason why it stays live.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Verdict {
    /// The node is unreachable, because its heartbeats have been missing or its probes have been failing
    /// since `evidence_since`.
    Unreachable { displayed_phi: f64, cause: UnreachableCause, evidence_since: Moment },
    /// The node's phi is below the threshold.
    BelowPhiThreshold,
    /// Probes have been failing for less than the configured `patience`, so a short stall could explain the
    /// failures.
    ProbeFailuresTooRecent,
    /// Other nodes report enough failed probes, but this node's own confirmation probe is pending and will
    /// decide (rule D6 in docs/protocol/failure-detection.md).
    OwnProbePending,
    /// Other nodes report enough failed probes, but the fault may be theirs (rule D6 in
    /// docs/protocol/failure-detection.md). At most half of the suspect's helpers (the nodes that probe it
    /// indirectly) report failures. None of this node's own probes of the suspect has failed.
    UnconfirmedReports,
    /// Verdicts are suspended, because this node was just stalled or paused, or is still discovering the
    /// cluster (rule D3, local pauses).
    VerdictsSuspended,
    /// No other node is known to have run recently either, so the fault may be local (rule D2, isolation).
    LocalNodePossiblyIsolated,
    /// The node recovered recently, so the evidence must last longer than usual (rule D7, flap damping).
    RecentlyRecovered,
}

/// All facts about one live node that determine whether it is marked as unreachable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VerdictInput {
    /// The phi at which a node is marked as unreachable.
    pub phi_threshold: f64,
    /// The phi accrual value for the time since the last contact with the node.
    /// docs/protocol/failure-detection.md calls this value S.
    pub silence_phi: f64,
    /// The time of the last contact with the node.
    pub last_contact_at: Moment,
    /// The failed probes of the node. `None` if the node is not suspected.
    pub failed_probes: Option<FailedProbes>,
    /// Whether this node currently marks no node as unreachable, for example after a local pause.
    pub are_verdicts_suspended: bool,
    /// When this node last received any message. `None` if there is no third node that could have sent one.
    pub last_message_at: Option<Moment>,
    /// Whether the node recovered so recently that flap damping still delays a verdict.
    pub is_flap_damped: bool,
}

/// A summary of the failed probes of one suspected node, from all reporting nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FailedProbes {
    /// The time at which the first failed probe was sent.
    pub first_failure_at: Moment,
    /// The time after which a third node (neither this node nor the suspect) must have been running to count
    /// as a witness, that is, as a node that could confirm the failures.
    pub witness_window_start: Moment,
    /// Whether the first and the latest failed probe are at least the configured `patience` apart.
    pub have_outlasted_patience: bool,
    /// The phi values that the failed probes add up to.
    pub probe_phi: ProbePhi,
    /// Whether failed probes count from any node that reports them, rather than only from the suspect's
    /// helpers (the nodes that probe it indirectly).
    pub should_count_all_reporters: bool,
    /// Whether any of the failed probes were sent by this node.
    pub has_own_failures: bool,
    /// Whether this node has no failed probes of its own yet, but the probe with which it checks other nodes'
    /// reports is scheduled or in flight.
    pub is_own_probe_pending: bool,
}

/// The phi computed from the failed probes of a suspected node, in two variants that differ in whose probes
/// count. docs/protocol/failure-detection.md calls this value A.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProbePhi {
    /// The phi from the failed probes of all reporting nodes.
    pub from_all_reporters: f64,
    /// The phi from the failed probes of this node and of the suspect's helpers (the nodes that probe it
    /// indirectly). If `from_all_reporters` is already too low to matter, this is a copy of it, which saves
    /// determining the helpers.
    pub from_self_and_helpers: f64,
    /// Whether at most half of the suspect's helpers (the nodes that probe it indirectly) report failed
    /// probes. Always `false` if the phi was too low to be worth determining the helpers.
    pub lacks_helper_majority: bool,
}

impl VerdictInput {
    /// Decides whether the node is unreachable. If several reasons speak against that, returns the first one
    /// that applies.
    pub(crate) fn verdict(&self) -> Verdict {
        let reason_to_keep_live = match self.failed_probes {
            Some(probes) => probes.reason_to_keep_live(self.phi_threshold),
            None => Some(Verdict::BelowPhiThreshold),
        };
        let conclusive_probes = self.failed_probes.filter(|_| reason_to_keep_live.is_none());
        let (phi, cause, evidence_since, witness_window_start) = match conclusive_probes {
            Some(probes) if probes.probe_phi.from_self_and_helpers > self.silence_phi => (
                probes.probe_phi.from_self_and_helpers,
                UnreachableCause::Attempts,
                probes.first_failure_at,
                probes.witness_window_start,
            ),
            Some(_) | None => {
                (self.silence_phi, UnreachableCause::Silence, self.last_contact_at, self.last_contact_at)
            }
        };
        if !reaches_threshold(phi, self.phi_threshold) {
            reason_to_keep_live.unwrap_or(Verdict::BelowPhiThreshold)
        } else if self.are_verdicts_suspended {
            Verdict::VerdictsSuspended
        } else if self.last_message_at.is_some_and(|message_at| message_at <= witness_window_start) {
            Verdict::LocalNodePossiblyIsolated
        } else if self.is_flap_damped {
            Verdict::RecentlyRecovered
        } else {
            Verdict::Unreachable { displayed_phi: phi, cause, evidence_since }
        }
    }
}

impl FailedProbes {
    /// Returns the first reason why these failed probes do not justify marking the node as unreachable, or
    /// `None` if they do.
    pub(crate) fn reason_to_keep_live(&self, threshold: f64) -> Option<Verdict> {
        if !self.have_outlasted_patience {
            Some(Verdict::ProbeFailuresTooRecent)
        } else if !reaches_threshold(self.probe_phi.from_all_reporters, threshold) {
            Some(Verdict::BelowPhiThreshold)
        } else if self.should_count_all_reporters {
            None
        } else if self.is_own_probe_pending {
            Some(Verdict::OwnProbePending)
        } else if !self.has_own_failures && self.probe_phi.lacks_helper_majority {
            Some(Verdict::UnconfirmedReports)
        } else if !reaches_threshold(self.probe_phi.from_self_and_helpers, threshold) {
            Some(Verdict::BelowPhiThreshold)
        } else {
            None
        }
    }

    /// Returns the phi from failed probes as it is shown to users. The value reaches the threshold only if
    /// the probes justify marking the node as unreachable.
    pub(crate) fn displayed_phi(&self, threshold: f64) -> f64 {
        match self.reason_to_keep_live(threshold) {
            Some(Verdict::ProbeFailuresTooRecent) => 0.0,
            Some(Verdict::OwnProbePending | Verdict::UnconfirmedReports) => {
                self.probe_phi.from_self_and_helpers.min(threshold / 2.0)
            }
            Some(_) | None => self.probe_phi.from_self_and_helpers,
        }
    }
}

/// Returns whether `phi` is at least `threshold`, with a tolerance for the rounding errors of floating-point
/// sums.
fn reaches_threshold(phi: f64, threshold: f64) -> bool {
    phi >= threshold - 1e-9
}

/// The flap damping period, in gossip intervals. A node that fails within this period after a recovery is
/// marked as unreachable only once the failure has lasted equally long.
const FLAP_DAMPING_INTERVALS: u32 = 60;

/// The gossip intervals after the patience for which a verdict waits for the last witness.
const WITNESS_TIMEOUT_INTERVALS: u32 = 8;

/// The methods that gather the facts for deciding whether a node is unreachable.
impl DetectionRules<'_> {
    /// Gathers the facts for a verdict on the node `id`. Returns `None` if the node is not live.
    pub(super) fn verdict_input(&self, id: NodeId) -> Option<VerdictInput> {
        let endpoint = self.cluster.endpoint(id)?;
        let history = &endpoint.heartbeat_history;
        if endpoint.member_list_position.member_state() != Some(MemberState::Live) {
            return None;
        }
        Some(VerdictInput {
            phi_threshold: self.config.threshold,
            silence_phi: self.silence_phi(id),
            last_contact_at: history.last_contact_at,
            failed_probes: self.failed_probes(id),
            are_verdicts_suspended: self.detector.are_verdicts_suspended(self.now)
                || self.detector.local_stalls.draining_until().is_some(),
            last_message_at: self.last_message_if_third_node_exists(),
            is_flap_damped: self.is_flap_damped(id, history.last_contact_at),
        })
    }

    /// Summarises the failed probes of the node `id`. Returns `None` if the node is not suspected.
    fn failed_probes(&self, id: NodeId) -> Option<FailedProbes> {
        let suspicion = self.suspicion(id)?;
        let is_conviction_planted = match suspicion.own_failed_probes {
            0 => false,
            1 => planted!(ConvictsAfterOneFailedProbe),
            _ if planted!(ConvictsAfterOneFailedProbe) => true,
            _ => planted!(ConvictsOnSingleReport),
        };
        let spans_patience =
            suspicion.has_failures_spanning(self.config.patience_duration()) || is_conviction_planted;
        let probe_phi = if is_conviction_planted {
            ProbePhi {
                from_all_reporters: f64::INFINITY,
                from_self_and_helpers: f64::INFINITY,
                lacks_helper_majority: false,
            }
        } else if spans_patience {
            self.compute_probe_phi(id, suspicion, self.config.threshold)
        } else {
            ProbePhi::default()
        };
        let is_pending = |probe_at: Moment| self.now < probe_at + self.config.interval;
        let has_own_failures = suspicion.own_failed_probes > 0;
        Some(FailedProbes {
            first_failure_at: suspicion.first_failure_at,
            witness_window_start: self.witness_window_start(suspicion.first_failure_at),
            have_outlasted_patience: spans_patience,
            probe_phi,
            should_count_all_reporters: self.should_count_all_reporters(),
            has_own_failures,
            is_own_probe_pending: !has_own_failures
                && suspicion.confirmation_probe_at.is_some_and(is_pending),
        })
    }

    /// Returns whether failed probes count from any node that reports them, not only from the suspect's
    /// helpers. This is the case if gossip is restricted to configured neighbours, because the usual helpers
    /// may then be out of reach.
    fn should_count_all_reporters(&self) -> bool {
        self.contacts.has_neighbours() || planted!(TrustsIsolatedReporters)
    }

    /// Computes the phi from the failed probes of the node `id`.
    ///
    /// Only the probes of this node and of the suspect's helpers count, because any other node that reports
    /// failures may itself be cut off from most of the cluster. If all reports together stay below
    /// `min_relevant_phi`, the work of determining the helpers is skipped.
    fn compute_probe_phi(&self, id: NodeId, suspicion: &Suspicion, min_relevant_phi: f64) -> ProbePhi {
        let phi_per_failure = self.detector.probe_loss.phi_per_failure();
        let max_phi = self.max_phi_per_reporter(id, suspicion.first_failure_at);
        let total_phi = suspicion.total_phi(phi_per_failure, max_phi, |_| true);
        if !reaches_threshold(total_phi, min_relevant_phi) || self.should_count_all_reporters() {
            return ProbePhi {
                from_all_reporters: total_phi,
                from_self_and_helpers: total_phi,
                lacks_helper_majority: false,
            };
        }
        let helpers = suspicion.ring_helpers.get_or_init(|| self.indirect_probe_helpers(id));
        let is_counted =
            |reporter| helpers.contains(&reporter) || suspicion.asked_helpers.contains(&reporter);
        let reporting_helper_count =
            suspicion.failure_reports(id).into_iter().filter(|(reporter, _)| is_counted(*reporter)).count();
        ProbePhi {
            from_all_reporters: total_phi,
            from_self_and_helpers: suspicion.total_phi(phi_per_failure, max_phi, is_counted),
            lacks_helper_majority: 2 * reporting_helper_count <= helpers.len(),
        }
    }

    /// Returns the maximum phi that the failed probes of any one node, including this one, can contribute
    /// against the node `id`. The more third nodes are known to be running, the lower the cap, so that more
    /// nodes must agree.
    pub(super) fn max_phi_per_reporter(&self, id: NodeId, first_failure_at: Moment) -> f64 {
        let witness_count = self
            .detector
            .recent_contacts
            .witness_count_since(self.witness_window_start(first_failure_at), id);
        // A running witness may never report, because it is overloaded or does not know the suspect.
        let witness_timeout =
            self.config.patience_duration() + WITNESS_TIMEOUT_INTERVALS * self.config.interval;
        let is_one_excused = witness_count > 0
            && self.now.since(first_failure_at) >= witness_timeout
            && !planted!(WaitsForCrashedWitnesses);
        let required_reporters =
            u32::try_from(1 + witness_count - usize::from(is_one_excused)).expect("four at most");
        (self.config.threshold / f64::from(required_reporters)).max(2.0)
    }

    /// Returns the time after which a third node must have been running to count as a witness: a node that
    /// could confirm the suspicion that began at `first_failure_at`.
    ///
    /// This time moves forward, because a witness that has crashed will never report, and a verdict must not
    /// keep waiting for it.
    fn witness_window_start(&self, first_failure_at: Moment) -> Moment {
        if planted!(WaitsForCrashedWitnesses) {
            return first_failure_at;
        }
        first_failure_at.max(
            self.now - (self.config.patience_duration() + SILENCE_THRESHOLD_INTERVALS * self.config.interval),
        )
    }

    /// Returns whether the phi from the failed probes of the node `id` is at least half the threshold. The
    /// failures are then reported to all nodes.
    pub(super) fn has_strong_failure_evidence(&self, id: NodeId) -> bool {
        let strong_phi = self.config.threshold / 2.0;
        self.suspicion(id).is_some_and(|suspicion| {
            self.compute_probe_phi(id, suspicion, strong_phi).from_self_and_helpers >= strong_phi
        })
    }

    /// Returns whether the failed probes of the node `id` alone are sufficient to mark it as unreachable.
    pub(super) fn has_conclusive_probe_failures(&self, id: NodeId) -> bool {
        let threshold = self.config.threshold;
        let is_conclusive = |probes: FailedProbes| {
            probes.reason_to_keep_live(threshold).is_none()
                && probes.probe_phi.from_self_and_helpers >= threshold
        };
        self.failed_probes(id).is_some_and(is_conclusive)
    }

    /// Returns the phi from the failed probes of the node `id` as it is shown to users, or 0 if the node is
    /// not suspected.
    pub(crate) fn failed_probe_phi(&self, id: NodeId) -> f64 {
        self.failed_probes(id).map_or(0.0, |probes| probes.displayed_phi(self.config.threshold))
    }

    /// Returns when this node last received any message, or `None` if it has at most one live partner.
    fn last_message_if_third_node_exists(&self) -> Option<Moment> {
        let has_other_partners = self.live_gossip_partners().len() > 1 && !planted!(ConvictsOnSingleReport);
        has_other_partners.then(|| self.detector.recent_contacts.last_message_at())
    }

    /// Returns the last recovery of the node `id`, if it can still matter. A failure within the damping period
    /// after a recovery is damped for another such period.
    pub(crate) fn recent_recovery(&self, id: NodeId) -> Option<Recovery> {
        let max_age = 2 * FLAP_DAMPING_INTERVALS * self.config.interval;
        self.trouble(id)?.recovery.filter(|recovery| self.now.since(recovery.at) <= max_age)
    }

    /// Returns whether flap damping still delays a verdict on the node `id`, because the node recovered
    /// shortly before its last contact at `last_contact_at`.
    pub(super) fn is_flap_damped(&self, id: NodeId, last_contact_at: Moment) -> bool {
        self.flap_damped_until(id, last_contact_at).is_some_and(|damped_until| self.now < damped_until)
            && !planted!(SkipsFlapDamping)
    }

    /// Returns the time until which flap damping delays a verdict on the node `id`, or `None` if the node did
    /// not recover within the damping period before `last_contact_at`.
    pub(super) fn flap_damped_until(&self, id: NodeId, last_contact_at: Moment) -> Option<Moment> {
        let damping_period = FLAP_DAMPING_INTERVALS * self.config.interval;
        let recovery =
            self.recent_recovery(id).filter(|recovery| last_contact_at.since(recovery.at) < damping_period);
        recovery.map(|recovery| last_contact_at.max(recovery.at) + damping_period)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_FAILURE_AT: Moment = Moment::from_micros(7);

    /// Returns an input that leads to `Verdict::Unreachable`: enough probes have failed, some of them this
    /// node's own, and a third node was recently running.
    fn unreachable_node_input() -> VerdictInput {
        let probe_phi =
            ProbePhi { from_all_reporters: 12.0, from_self_and_helpers: 9.0, lacks_helper_majority: false };
        let probes = FailedProbes {
            first_failure_at: FIRST_FAILURE_AT,
            witness_window_start: FIRST_FAILURE_AT,
            have_outlasted_patience: true,
            probe_phi,
            should_count_all_reporters: false,
            has_own_failures: true,
            is_own_probe_pending: false,
        };
        VerdictInput {
            phi_threshold: 8.0,
            silence_phi: 1.0,
            last_contact_at: Moment::from_micros(5),
            failed_probes: Some(probes),
            are_verdicts_suspended: false,
            last_message_at: Some(Moment::from_micros(8)),
            is_flap_damped: false,
        }
    }

    /// Applies `modify` to [`unreachable_node_input`], and returns the verdict and the probe phi that users
    /// would see.
    fn verdict_for_modified_input(
        modify: impl FnOnce(&mut VerdictInput, &mut FailedProbes),
    ) -> (Verdict, f64) {
        let mut input = unreachable_node_input();
        let mut probes = input.failed_probes.unwrap();
        modify(&mut input, &mut probes);
        input.failed_probes = input.failed_probes.map(|_| probes);
        (input.verdict(), input.failed_probes.map_or(0.0, |probes| probes.displayed_phi(input.phi_threshold)))
    }

    #[test]
    fn enough_failed_probes_make_a_node_unreachable() {
        let verdict = Verdict::Unreachable {
            displayed_phi: 9.0,
            cause: UnreachableCause::Attempts,
            evidence_since: FIRST_FAILURE_AT,
        };
        assert_eq!(verdict_for_modified_input(|_, _| {}), (verdict, 9.0));
        assert_eq!(
            verdict_for_modified_input(|_, probes| probes.probe_phi.from_self_and_helpers = 8.0 - 1e-12).0,
            {
                Verdict::Unreachable {
                    displayed_phi: 8.0 - 1e-12,
                    cause: UnreachableCause::Attempts,
                    evidence_since: FIRST_FAILURE_AT,
                }
            }
        );
    }

    #[test]
    fn verdict_explains_why_failed_probes_are_insufficient() {
        let too_few_helpers =
            verdict_for_modified_input(|_, probes| probes.probe_phi.from_self_and_helpers = 7.0);
        assert_eq!(too_few_helpers, (Verdict::BelowPhiThreshold, 7.0), "the others are no helpers");
        let short_stall = verdict_for_modified_input(|_, probes| probes.have_outlasted_patience = false);
        assert_eq!(short_stall, (Verdict::ProbeFailuresTooRecent, 0.0));
        let own_probe_pending = verdict_for_modified_input(|_, probes| {
            probes.has_own_failures = false;
            probes.is_own_probe_pending = true;
        });
        assert_eq!(own_probe_pending, (Verdict::OwnProbePending, 4.0));
        let with_reports = |lacks_helper_majority, has_own_failures| {
            verdict_for_modified_input(|_, probes| {
                probes.has_own_failures = has_own_failures;
                probes.probe_phi.lacks_helper_majority = lacks_helper_majority;
            })
        };
        assert_eq!(with_reports(true, false), (Verdict::UnconfirmedReports, 4.0));
        for outcome in [with_reports(false, false), with_reports(true, true)] {
            assert_eq!(outcome, verdict_for_modified_input(|_, _| {}));
        }
        let with_neighbours = verdict_for_modified_input(|_, probes| {
            probes.should_count_all_reporters = true;
            probes.is_own_probe_pending = true;
            probes.has_own_failures = false;
        });
        assert_eq!(with_neighbours, verdict_for_modified_input(|_, _| {}), "no neighbour is only a helper");
        assert_eq!(
            verdict_for_modified_input(|input, _| input.failed_probes = None),
            (Verdict::BelowPhiThreshold, 0.0)
        );
    }

    /// A node is marked as unreachable for missing heartbeats, even if its failed probes are disregarded.
    #[test]
    fn missing_heartbeats_alone_make_a_node_unreachable() {
        let (silence_verdict, _) = verdict_for_modified_input(|input, probes| {
            input.silence_phi = 8.5;
            probes.have_outlasted_patience = false;
        });
        let last_contact_at = Moment::from_micros(5);
        assert_eq!(
            silence_verdict,
            Verdict::Unreachable {
                displayed_phi: 8.5,
                cause: UnreachableCause::Silence,
                evidence_since: last_contact_at
            }
        );
        let combined_verdict = verdict_for_modified_input(|input, _| input.silence_phi = 8.5).0;
        assert_eq!(
            combined_verdict,
            Verdict::Unreachable {
                displayed_phi: 9.0,
                cause: UnreachableCause::Attempts,
                evidence_since: FIRST_FAILURE_AT
            }
        );
    }

    #[test]
    fn suspension_flap_damping_and_isolation_each_delay_the_verdict() {
        assert_eq!(
            verdict_for_modified_input(|input, _| input.are_verdicts_suspended = true).0,
            Verdict::VerdictsSuspended
        );
        assert_eq!(
            verdict_for_modified_input(|input, _| input.is_flap_damped = true).0,
            Verdict::RecentlyRecovered
        );
        let with_witness_contact =
            |contact_at| verdict_for_modified_input(|input, _| input.last_message_at = contact_at).0;
        assert_eq!(with_witness_contact(Some(Moment::from_micros(6))), Verdict::LocalNodePossiblyIsolated);
        assert_eq!(
            [with_witness_contact(None), with_witness_contact(Some(Moment::from_micros(8)))],
            [verdict_for_modified_input(|_, _| {}).0; 2],
            "there is no other one"
        );
        let expired_witness =
            verdict_for_modified_input(|_, probes| probes.witness_window_start = Moment::from_micros(9)).0;
        assert_eq!(expired_witness, Verdict::LocalNodePossiblyIsolated, "the only witness has fallen silent");
        let (weak_evidence, _) = verdict_for_modified_input(|input, probes| {
            input.are_verdicts_suspended = true;
            probes.probe_phi.from_self_and_helpers = 7.0;
        });
        assert_eq!(weak_evidence, Verdict::BelowPhiThreshold, "insufficient evidence is reported first");
    }
}
