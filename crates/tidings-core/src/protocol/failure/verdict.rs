//! The rule by which a live node is marked as unreachable.
//!
//! A [`VerdictInput`] is all that the rule looks at. It is gathered before, so that the rule can be read and tested by itself. D1 to
//! D7 are the numbers of its parts in PROTOCOL.md.

use crate::protocol::failure::rules::{DetectionRules, SILENCE_INTERVALS};
use crate::state::event::UnreachableCause;
use crate::state::evidence::Suspicion;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// Whether a live node is unreachable. If not, the reason.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Verdict {
    /// It is. The evidence against it begins at `since`.
    Unreachable { displayed_phi: f64, cause: UnreachableCause, evidence_since: Moment },
    /// It is not improbable enough that the node runs (D1).
    TooLittleEvidence,
    /// The failed probes are not spread over the patience. A short stall explains them (D1).
    WithinPatience,
    /// The failed probes of others are enough. One of this node's own is due or on its way, and it
    /// decides (D6).
    AwaitsOwnProbe,
    /// The failed probes of others are enough, but half of the helpers or more report none. This node has none of its own,
    /// and most of the nodes that others suspect answer here (D6).
    UnconfirmedReports,
    /// This node slept, was alone, or is learning most of the cluster (D3).
    VerdictsSuspended,
    /// This node has no witness: it had no contact with any other node either. The fault may be its own (D2).
    NoWitness,
    /// The node came back lately. The evidence has to last for longer (D7).
    RecentlyRecovered,
}

/// All that counts for or against a live node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VerdictInput {
    /// The phi at which a node is unreachable.
    pub phi_threshold: f64,
    /// S, the phi of its silence, and when the last contact with it was.
    pub silence_phi: f64,
    pub last_contact_at: Moment,
    /// Its failed probes, if there are any.
    pub failed_probes: Option<FailedProbes>,
    /// Whether this node marks no node as unreachable for now.
    pub are_verdicts_suspended: bool,
    /// When the last contact with any other node was. `None` if there is no other one to hear from.
    pub last_witness_contact_at: Option<Moment>,
    /// Whether the node came back so lately that the evidence has to last for longer.
    pub is_flap_damped: bool,
}

/// The failed probes of a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FailedProbes {
    /// When the first of them was sent.
    pub first_failure_at: Moment,
    /// Since when another node must have run to count as a witness.
    pub witness_window_start: Moment,
    /// Whether they are spread over the patience.
    pub spans_patience: bool,
    /// What they amount to.
    pub probe_phi: ProbePhi,
    /// Whether it does not matter who reports them.
    pub should_count_all_reporters: bool,
    /// Whether some are this node's own. If none are, whether one of its own is due or on its way.
    pub has_own_failures: bool,
    pub is_own_probe_pending: bool,
    /// Whether most of the nodes that others suspect answer here.
    pub are_most_suspects_responsive: bool,
}

/// What failed probes amount to, by the nodes that report them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProbePhi {
    /// A, if all reporting nodes count.
    pub from_all_reporters: f64,
    /// A, if only those count that do. If `all` is too little, it does not matter which these are, and it is the same.
    pub from_counted_reporters: f64,
    /// Whether no more than half of the helpers report any, if that matters.
    pub lacks_helper_majority: bool,
}

impl VerdictInput {
    /// The rule. The first condition that holds decides.
    pub(crate) fn verdict(&self) -> Verdict {
        let objection = self
            .failed_probes
            .map_or(Some(Verdict::TooLittleEvidence), |probes| probes.acquittal_reason(self.phi_threshold));
        let counted = self.failed_probes.filter(|_| objection.is_none());
        let (phi, cause, since, witnesses_since) = match counted {
            Some(probes) if probes.probe_phi.from_counted_reporters > self.silence_phi => (
                probes.probe_phi.from_counted_reporters,
                UnreachableCause::Attempts,
                probes.first_failure_at,
                probes.witness_window_start,
            ),
            Some(_) | None => {
                (self.silence_phi, UnreachableCause::Silence, self.last_contact_at, self.last_contact_at)
            }
        };
        if !reaches_threshold(phi, self.phi_threshold) {
            objection.unwrap_or(Verdict::TooLittleEvidence)
        } else if self.are_verdicts_suspended {
            Verdict::VerdictsSuspended
        } else if self.last_witness_contact_at.is_some_and(|heard| heard < witnesses_since) {
            Verdict::NoWitness
        } else if self.is_flap_damped {
            Verdict::RecentlyRecovered
        } else {
            Verdict::Unreachable { displayed_phi: phi, cause, evidence_since: since }
        }
    }
}

impl FailedProbes {
    /// Why they are not enough by themselves, if they are not. The first condition that holds decides.
    pub(crate) fn acquittal_reason(&self, threshold: f64) -> Option<Verdict> {
        if !self.spans_patience {
            Some(Verdict::WithinPatience)
        } else if !reaches_threshold(self.probe_phi.from_all_reporters, threshold) {
            Some(Verdict::TooLittleEvidence)
        } else if self.should_count_all_reporters {
            None
        } else if self.is_own_probe_pending {
            Some(Verdict::AwaitsOwnProbe)
        } else if !self.has_own_failures
            && self.are_most_suspects_responsive
            && self.probe_phi.lacks_helper_majority
        {
            Some(Verdict::UnconfirmedReports)
        } else if !reaches_threshold(self.probe_phi.from_counted_reporters, threshold) {
            Some(Verdict::TooLittleEvidence)
        } else {
            None
        }
    }

    /// A, as users see it. It reaches the threshold only if nothing speaks against it.
    pub(crate) fn displayed_phi(&self, threshold: f64) -> f64 {
        match self.acquittal_reason(threshold) {
            Some(Verdict::WithinPatience) => 0.0,
            Some(Verdict::AwaitsOwnProbe | Verdict::UnconfirmedReports) => {
                self.probe_phi.from_counted_reporters.min(threshold / 2.0)
            }
            Some(_) | None => self.probe_phi.from_counted_reporters,
        }
    }
}

/// Whether `phi` is at least `threshold`. A sum of floats may be a billionth too low, and the verdict allows for that.
fn reaches_threshold(phi: f64, threshold: f64) -> bool {
    phi >= threshold - 1e-9
}

/// For how many intervals after its return a node is marked as unreachable only by evidence that lasts as long.
pub(super) const FLAP_DAMPING_INTERVALS: u32 = 60;

/// What the rule looks at is gathered here.
impl DetectionRules<'_> {
    /// All that counts for or against `id`. `None` if it is not live.
    pub(super) fn verdict_input(&self, id: NodeId) -> Option<VerdictInput> {
        let endpoint = self.cluster.endpoint(id)?;
        let pulse = &endpoint.heartbeat_history;
        (endpoint.list_position.member_state() == Some(MemberState::Live)).then(|| VerdictInput {
            phi_threshold: self.config.threshold,
            silence_phi: pulse.silence_phi(self.now, self.expected_heartbeat_interval()),
            last_contact_at: pulse.last_contact_at,
            failed_probes: self.failed_probes(id),
            are_verdicts_suspended: self.detector.are_verdicts_suspended(self.now),
            last_witness_contact_at: self.last_witness_contact_at(id),
            is_flap_damped: self.is_flap_damped(id, pulse.last_contact_at),
        })
    }

    /// The failed probes of `id`, if there are any.
    fn failed_probes(&self, id: NodeId) -> Option<FailedProbes> {
        let suspicion = self.suspicion(id)?;
        let is_enough = match suspicion.own_failed_probes {
            0 => false,
            1 => planted!(ConvictsAfterOneFailedProbe),
            _ if planted!(ConvictsAfterOneFailedProbe) => true,
            _ => planted!(ConvictsOnSingleReport),
        };
        let are_spread = suspicion.has_failures_spanning(self.config.patience_duration()) || is_enough;
        let weight = match are_spread {
            true if is_enough => ProbePhi {
                from_all_reporters: f64::INFINITY,
                from_counted_reporters: f64::INFINITY,
                lacks_helper_majority: false,
            },
            true => self.weigh_evidence(id, suspicion, self.config.threshold),
            false => ProbePhi::default(),
        };
        let is_awaited = |due: Moment| self.now < due + self.config.interval;
        let has_own = suspicion.own_failed_probes > 0;
        Some(FailedProbes {
            first_failure_at: suspicion.first_failure_at,
            witness_window_start: self.witness_window_start(suspicion.first_failure_at),
            spans_patience: are_spread,
            probe_phi: weight,
            should_count_all_reporters: self.should_count_all_reporters(),
            has_own_failures: has_own,
            is_own_probe_pending: !has_own && suspicion.confirmation_probe_at.is_some_and(is_awaited),
            are_most_suspects_responsive: self.detector.suspected.len()
                > 2 * (self.detector.locally_suspected.len() + 1),
        })
    }

    /// Whether all reporting nodes count. That is so with neighbours, since there may be no other helpers.
    fn should_count_all_reporters(&self) -> bool {
        self.contacts.has_neighbours() || planted!(TrustsIsolatedReporters)
    }

    /// What the failed probes of `id` amount to. Those of this node count, and those of the helpers that all nodes ask
    /// about `id`. Any other reporting node may hear only from nodes that report, too. If all together are below `least`,
    /// it does not matter whose they are.
    fn weigh_evidence(&self, id: NodeId, suspicion: &Suspicion, least: f64) -> ProbePhi {
        let weight = self.detector.probe_loss.phi_per_failure();
        let cap = self.max_phi_per_reporter(id, suspicion.first_failure_at);
        let all = suspicion.total_phi(weight, cap, |_| true);
        if !reaches_threshold(all, least) || self.should_count_all_reporters() {
            return ProbePhi {
                from_all_reporters: all,
                from_counted_reporters: all,
                lacks_helper_majority: false,
            };
        }
        let helpers = suspicion.ring_helpers.get_or_init(|| self.helpers_for(id));
        let counts = |reporter| helpers.contains(&reporter) || suspicion.asked_helpers.contains(&reporter);
        let reporting =
            suspicion.failure_reports(id).into_iter().filter(|(reporter, _)| counts(*reporter)).count();
        ProbePhi {
            from_all_reporters: all,
            from_counted_reporters: suspicion.total_phi(weight, cap, counts),
            lacks_helper_majority: 2 * reporting <= helpers.len(),
        }
    }

    /// The most that the probes of one reporting node may amount to against `id`, including those of this node. The
    /// more witnesses there are, the more of them have to report.
    pub(super) fn max_phi_per_reporter(&self, id: NodeId, first: Moment) -> f64 {
        let witnesses =
            self.detector.recent_contacts.witness_count_since(self.witness_window_start(first), id);
        let reporters = u32::try_from(1 + witnesses).expect("four at most");
        (self.config.threshold / f64::from(reporters)).max(2.0)
    }

    /// Since when a node must have run to be a witness of a suspicion that began at `first`.
    ///
    /// The window moves on with time. A witness that has crashed will never report, so a verdict must not keep waiting
    /// for it.
    fn witness_window_start(&self, first: Moment) -> Moment {
        if planted!(WaitsForCrashedWitnesses) {
            return first;
        }
        first.max(self.now - (self.config.patience_duration() + SILENCE_INTERVALS * self.config.interval))
    }

    /// Whether the evidence against `id` is strong, so that all nodes should know of it. It is if it amounts to half the
    /// threshold.
    pub(super) fn has_strong_evidence(&self, id: NodeId) -> bool {
        let least = self.config.threshold / 2.0;
        self.suspicion(id)
            .is_some_and(|known| self.weigh_evidence(id, known, least).from_counted_reporters >= least)
    }

    /// Whether the failed probes of `id` are enough by themselves to mark it as unreachable.
    pub(super) fn has_conclusive_probe_failures(&self, id: NodeId) -> bool {
        let threshold = self.config.threshold;
        let decides = |probes: FailedProbes| {
            probes.acquittal_reason(threshold).is_none()
                && probes.probe_phi.from_counted_reporters >= threshold
        };
        self.failed_probes(id).is_some_and(decides)
    }

    /// A of `id`: the phi that failed probes give, as users see it.
    pub(crate) fn failed_probe_phi(&self, id: NodeId) -> f64 {
        self.failed_probes(id).map_or(0.0, |probes| probes.displayed_phi(self.config.threshold))
    }

    /// When this node last had contact with any node but `id`. `None` if there is no other one to hear from.
    fn last_witness_contact_at(&self, id: NodeId) -> Option<Moment> {
        let is_only = self.live_partners().len() <= 1;
        (!is_only && !planted!(ConvictsOnSingleReport))
            .then(|| self.detector.recent_contacts.last_contact_excluding(id))
    }

    /// Whether the evidence against `id` has to last longer, because the node came back shortly before `first`, when the
    /// last contact with it was.
    pub(super) fn is_flap_damped(&self, id: NodeId, first: Moment) -> bool {
        self.flap_damped_until(id, first).is_some_and(|until| self.now < until) && !planted!(SkipsFlapDamping)
    }

    /// Until when it has to last, if the node came back shortly before.
    pub(super) fn flap_damped_until(&self, id: NodeId, first: Moment) -> Option<Moment> {
        let span = FLAP_DAMPING_INTERVALS * self.config.interval;
        let returned = self.detector.recent_contacts.recovered_at(id).filter(|at| first.since(*at) < span);
        returned.map(|at| first.max(at) + span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENT: Moment = Moment::from_micros(7);

    /// Others report enough failed probes. This node has some, too, and hears others.
    fn verdict_input() -> VerdictInput {
        let weight =
            ProbePhi { from_all_reporters: 12.0, from_counted_reporters: 9.0, lacks_helper_majority: false };
        let probes = FailedProbes {
            first_failure_at: SENT,
            witness_window_start: SENT,
            spans_patience: true,
            probe_phi: weight,
            should_count_all_reporters: false,
            has_own_failures: true,
            is_own_probe_pending: false,
            are_most_suspects_responsive: false,
        };
        VerdictInput {
            phi_threshold: 8.0,
            silence_phi: 1.0,
            last_contact_at: Moment::from_micros(5),
            failed_probes: Some(probes),
            are_verdicts_suspended: false,
            last_witness_contact_at: Some(Moment::from_micros(8)),
            is_flap_damped: false,
        }
    }

    /// The verdict after `change`, and the phi that users see.
    fn after(change: impl FnOnce(&mut VerdictInput, &mut FailedProbes)) -> (Verdict, f64) {
        let mut case = verdict_input();
        let mut probes = case.failed_probes.unwrap();
        change(&mut case, &mut probes);
        case.failed_probes = case.failed_probes.map(|_| probes);
        (case.verdict(), case.failed_probes.map_or(0.0, |probes| probes.displayed_phi(case.phi_threshold)))
    }

    #[test]
    fn enough_failed_probes_decide() {
        let verdict = Verdict::Unreachable {
            displayed_phi: 9.0,
            cause: UnreachableCause::Attempts,
            evidence_since: SENT,
        };
        assert_eq!(after(|_, _| {}), (verdict, 9.0));
        assert_eq!(after(|_, probes| probes.probe_phi.from_counted_reporters = 8.0 - 1e-12).0, {
            Verdict::Unreachable {
                displayed_phi: 8.0 - 1e-12,
                cause: UnreachableCause::Attempts,
                evidence_since: SENT,
            }
        });
    }

    #[test]
    fn each_objection_to_the_probes_has_its_reason() {
        let few = after(|_, probes| probes.probe_phi.from_counted_reporters = 7.0);
        assert_eq!(few, (Verdict::TooLittleEvidence, 7.0), "the others are no helpers");
        let stall = after(|_, probes| probes.spans_patience = false);
        assert_eq!(stall, (Verdict::WithinPatience, 0.0));
        let awaited =
            after(|_, probes| (probes.has_own_failures, probes.is_own_probe_pending) = (false, true));
        assert_eq!(awaited, (Verdict::AwaitsOwnProbe, 4.0));
        let hearsay = |lacks_helpers, has_own| {
            after(|_, probes| {
                probes.are_most_suspects_responsive = true;
                probes.has_own_failures = has_own;
                probes.probe_phi.lacks_helper_majority = lacks_helpers;
            })
        };
        assert_eq!(hearsay(true, false), (Verdict::UnconfirmedReports, 4.0));
        for decides in [hearsay(false, false), hearsay(true, true)] {
            assert_eq!(decides, after(|_, _| {}));
        }
        let neighbours = after(|_, probes| {
            probes.should_count_all_reporters = true;
            probes.is_own_probe_pending = true;
            probes.has_own_failures = false;
            probes.are_most_suspects_responsive = true;
        });
        assert_eq!(neighbours, after(|_, _| {}), "no neighbour is only a helper");
        assert_eq!(after(|case, _| case.failed_probes = None), (Verdict::TooLittleEvidence, 0.0));
    }

    /// An objection to the probes is none to silence.
    #[test]
    fn silence_decides_by_itself() {
        let silent = after(|case, probes| (case.silence_phi, probes.spans_patience) = (8.5, false)).0;
        let since = Moment::from_micros(5);
        assert_eq!(
            silent,
            Verdict::Unreachable {
                displayed_phi: 8.5,
                cause: UnreachableCause::Silence,
                evidence_since: since
            }
        );
        let both = after(|case, _| case.silence_phi = 8.5).0;
        assert_eq!(
            both,
            Verdict::Unreachable {
                displayed_phi: 9.0,
                cause: UnreachableCause::Attempts,
                evidence_since: SENT
            }
        );
    }

    #[test]
    fn what_speaks_for_this_node_or_a_return_delays_the_decision() {
        assert_eq!(after(|case, _| case.are_verdicts_suspended = true).0, Verdict::VerdictsSuspended);
        assert_eq!(after(|case, _| case.is_flap_damped = true).0, Verdict::RecentlyRecovered);
        let heard = |at| after(|case, _| case.last_witness_contact_at = at).0;
        assert_eq!(heard(Some(Moment::from_micros(6))), Verdict::NoWitness);
        assert_eq!([heard(None), heard(Some(SENT))], [after(|_, _| {}).0; 2], "there is no other one");
        let later = after(|_, probes| probes.witness_window_start = Moment::from_micros(9)).0;
        assert_eq!(later, Verdict::NoWitness, "the only witness has fallen silent");
        let little = after(|case, probes| {
            (case.are_verdicts_suspended, probes.probe_phi.from_counted_reporters) = (true, 7.0);
        })
        .0;
        assert_eq!(little, Verdict::TooLittleEvidence, "what is lacking is said first");
    }
}
