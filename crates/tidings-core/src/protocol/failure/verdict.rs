//! The rule by which a live node is marked as unreachable.
//!
//! A [`Case`] is all that the rule looks at. It is gathered before, so that the rule can be read and tested by itself. D1 to
//! D7 are the numbers of its parts in PROTOCOL.md.

use crate::protocol::failure::rules::{Rules, SILENT};
use crate::state::event::Cause;
use crate::state::evidence::Suspicion;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// Whether a live node is unreachable. If not, the reason.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Verdict {
    /// It is. The evidence against it begins at `since`.
    Unreachable { phi: f64, cause: Cause, since: Moment },
    /// It is not improbable enough that the node runs (D1).
    TooLittleEvidence,
    /// The failed probes are not spread over the patience. A short stall explains them (D1).
    TooSoon,
    /// The failed probes of others are enough. One of this node's own is due or on its way, and it
    /// decides (D6).
    AwaitsOwnProbe,
    /// The failed probes of others are enough, but half of the helpers or more report none. This node has none of its own,
    /// and most of the nodes that others suspect answer here (D6).
    OnlyHearsay,
    /// This node slept, was alone, or is learning most of the cluster (D3).
    OnHold,
    /// This node has no witness: it had no contact with any other node either. The fault may be its own (D2).
    HearsNobody,
    /// The node came back lately. The evidence has to last for longer (D7).
    CameBackLately,
}

/// All that counts for or against a live node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Case {
    /// The phi at which a node is unreachable.
    pub threshold: f64,
    /// S, the phi of its silence, and when the last contact with it was.
    pub silence: f64,
    pub last_contact: Moment,
    /// Its failed probes, if there are any.
    pub probes: Option<FailedProbes>,
    /// Whether this node marks no node as unreachable for now.
    pub is_on_hold: bool,
    /// When the last contact with any other node was. `None` if there is no other one to hear from.
    pub others_heard: Option<Moment>,
    /// Whether the node came back so lately that the evidence has to last for longer.
    pub came_back: bool,
}

/// The failed probes of a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FailedProbes {
    /// When the first of them was sent.
    pub first: Moment,
    /// Since when another node must have run to count as a witness.
    pub witnesses_since: Moment,
    /// Whether they are spread over the patience.
    pub are_spread: bool,
    /// What they amount to.
    pub weight: Weight,
    /// Whether it does not matter who reports them.
    pub all_count: bool,
    /// Whether some are this node's own. If none are, whether one of its own is due or on its way.
    pub has_own: bool,
    pub awaits_own: bool,
    /// Whether most of the nodes that others suspect answer here.
    pub others_suspect_many: bool,
}

/// What failed probes amount to, by the nodes that report them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Weight {
    /// A, if all reporting nodes count.
    pub all: f64,
    /// A, if only those count that do. If `all` is too little, it does not matter which these are, and it is the same.
    pub counted: f64,
    /// Whether no more than half of the helpers report any, if that matters.
    pub lacks_helpers: bool,
}

impl Case {
    /// The rule. The first condition that holds decides.
    pub(crate) fn verdict(&self) -> Verdict {
        let objection =
            self.probes.map_or(Some(Verdict::TooLittleEvidence), |probes| probes.objection(self.threshold));
        let counted = self.probes.filter(|_| objection.is_none());
        let (phi, cause, since, witnesses_since) = match counted {
            Some(probes) if probes.weight.counted > self.silence => {
                (probes.weight.counted, Cause::Attempts, probes.first, probes.witnesses_since)
            }
            Some(_) | None => (self.silence, Cause::Silence, self.last_contact, self.last_contact),
        };
        if !reaches(phi, self.threshold) {
            objection.unwrap_or(Verdict::TooLittleEvidence)
        } else if self.is_on_hold {
            Verdict::OnHold
        } else if self.others_heard.is_some_and(|heard| heard < witnesses_since) {
            Verdict::HearsNobody
        } else if self.came_back {
            Verdict::CameBackLately
        } else {
            Verdict::Unreachable { phi, cause, since }
        }
    }
}

impl FailedProbes {
    /// Why they are not enough by themselves, if they are not. The first condition that holds decides.
    pub(crate) fn objection(&self, threshold: f64) -> Option<Verdict> {
        if !self.are_spread {
            Some(Verdict::TooSoon)
        } else if !reaches(self.weight.all, threshold) {
            Some(Verdict::TooLittleEvidence)
        } else if self.all_count {
            None
        } else if self.awaits_own {
            Some(Verdict::AwaitsOwnProbe)
        } else if !self.has_own && self.others_suspect_many && self.weight.lacks_helpers {
            Some(Verdict::OnlyHearsay)
        } else if !reaches(self.weight.counted, threshold) {
            Some(Verdict::TooLittleEvidence)
        } else {
            None
        }
    }

    /// A, as users see it. It reaches the threshold only if nothing speaks against it.
    pub(crate) fn phi(&self, threshold: f64) -> f64 {
        match self.objection(threshold) {
            Some(Verdict::TooSoon) => 0.0,
            Some(Verdict::AwaitsOwnProbe | Verdict::OnlyHearsay) => self.weight.counted.min(threshold / 2.0),
            Some(_) | None => self.weight.counted,
        }
    }
}

/// Whether `phi` is at least `threshold`. A sum of floats may be a billionth too low, and the verdict allows for that.
fn reaches(phi: f64, threshold: f64) -> bool {
    phi >= threshold - 1e-9
}

/// For how many intervals after its return a node is marked as unreachable only by evidence that lasts as long.
pub(super) const DAMPED: u32 = 60;

/// What the rule looks at is gathered here.
impl Rules<'_> {
    /// All that counts for or against `id`. `None` if it is not live.
    pub(super) fn case(&self, id: NodeId) -> Option<Case> {
        let endpoint = self.cluster.endpoint(id)?;
        let pulse = &endpoint.pulse;
        (endpoint.seat.standing() == Some(MemberState::Live)).then(|| Case {
            threshold: self.config.threshold,
            silence: pulse.silence(self.now, self.floor()),
            last_contact: pulse.last_contact,
            probes: self.failed_probes(id),
            is_on_hold: self.detector.is_on_hold(self.now),
            others_heard: self.others_heard(id),
            came_back: self.is_damped(id, pulse.last_contact),
        })
    }

    /// The failed probes of `id`, if there are any.
    fn failed_probes(&self, id: NodeId) -> Option<FailedProbes> {
        let suspicion = self.suspicion(id)?;
        let is_enough = match suspicion.failed {
            0 => false,
            1 => flaw!(Hasty),
            _ if flaw!(Hasty) => true,
            _ => flaw!(LoneAccuser),
        };
        let are_spread = suspicion.is_ripe(self.config.patience()) || is_enough;
        let weight = match are_spread {
            true if is_enough => Weight { all: f64::INFINITY, counted: f64::INFINITY, lacks_helpers: false },
            true => self.weigh(id, suspicion, self.config.threshold),
            false => Weight::default(),
        };
        let is_awaited = |due: Moment| self.now < due + self.config.interval;
        let has_own = suspicion.failed > 0;
        Some(FailedProbes {
            first: suspicion.first,
            witnesses_since: self.witnesses_since(suspicion.first),
            are_spread,
            weight,
            all_count: self.all_count(),
            has_own,
            awaits_own: !has_own && suspicion.check_at.is_some_and(is_awaited),
            others_suspect_many: self.detector.suspected.len() > 2 * (self.detector.suspected_here.len() + 1),
        })
    }

    /// Whether all reporting nodes count. That is so with neighbours, since there may be no other helpers.
    fn all_count(&self) -> bool {
        self.contacts.has_neighbours() || flaw!(Credulous)
    }

    /// What the failed probes of `id` amount to. Those of this node count, and those of the helpers that all nodes ask
    /// about `id`. Any other reporting node may hear only from nodes that report, too. If all together are below `least`,
    /// it does not matter whose they are.
    fn weigh(&self, id: NodeId, suspicion: &Suspicion, least: f64) -> Weight {
        let weight = self.detector.probe_loss.weight();
        let cap = self.cap(id, suspicion.first);
        let all = suspicion.sum(weight, cap, |_| true);
        if !reaches(all, least) || self.all_count() {
            return Weight { all, counted: all, lacks_helpers: false };
        }
        let helpers = suspicion.around.get_or_init(|| self.helpers(id));
        let counts = |reporter| helpers.contains(&reporter) || suspicion.helpers.contains(&reporter);
        let reporting = suspicion.reports(id).into_iter().filter(|(reporter, _)| counts(*reporter)).count();
        Weight {
            all,
            counted: suspicion.sum(weight, cap, counts),
            lacks_helpers: 2 * reporting <= helpers.len(),
        }
    }

    /// The most that the probes of one reporting node may amount to against `id`, including those of this node. The
    /// more witnesses there are, the more of them have to report.
    pub(super) fn cap(&self, id: NodeId, first: Moment) -> f64 {
        let witnesses = self.detector.company.others_since(self.witnesses_since(first), id);
        let reporters = u32::try_from(1 + witnesses).expect("four at most");
        (self.config.threshold / f64::from(reporters)).max(2.0)
    }

    /// Since when a node must have run to be a witness of a suspicion that began at `first`.
    ///
    /// The window moves on with time. A witness that has crashed will never report, so a verdict must not keep waiting
    /// for it.
    fn witnesses_since(&self, first: Moment) -> Moment {
        if flaw!(DeadWitnesses) {
            return first;
        }
        first.max(self.now - (self.config.patience() + SILENT * self.config.interval))
    }

    /// Whether the evidence against `id` is strong, so that all nodes should know of it. It is if it amounts to half the
    /// threshold.
    pub(super) fn is_strong(&self, id: NodeId) -> bool {
        let least = self.config.threshold / 2.0;
        self.suspicion(id).is_some_and(|known| self.weigh(id, known, least).counted >= least)
    }

    /// Whether the failed probes of `id` are enough by themselves to mark it as unreachable.
    pub(super) fn fails_probes(&self, id: NodeId) -> bool {
        let threshold = self.config.threshold;
        let decides = |probes: FailedProbes| {
            probes.objection(threshold).is_none() && probes.weight.counted >= threshold
        };
        self.failed_probes(id).is_some_and(decides)
    }

    /// A of `id`: the phi that failed probes give, as users see it.
    pub(crate) fn attempts(&self, id: NodeId) -> f64 {
        self.failed_probes(id).map_or(0.0, |probes| probes.phi(self.config.threshold))
    }

    /// When this node last had contact with any node but `id`. `None` if there is no other one to hear from.
    fn others_heard(&self, id: NodeId) -> Option<Moment> {
        let is_only = self.partners().len() <= 1;
        (!is_only && !flaw!(LoneAccuser)).then(|| self.detector.company.others_heard(id))
    }

    /// Whether the evidence against `id` has to last longer, because the node came back shortly before `first`, when the
    /// last contact with it was.
    pub(super) fn is_damped(&self, id: NodeId, first: Moment) -> bool {
        self.damped_until(id, first).is_some_and(|until| self.now < until) && !flaw!(Undamped)
    }

    /// Until when it has to last, if the node came back shortly before.
    pub(super) fn damped_until(&self, id: NodeId, first: Moment) -> Option<Moment> {
        let span = DAMPED * self.config.interval;
        let returned = self.detector.company.returned_at(id).filter(|at| first.since(*at) < span);
        returned.map(|at| first.max(at) + span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENT: Moment = Moment::from_micros(7);

    /// Others report enough failed probes. This node has some, too, and hears others.
    fn case() -> Case {
        let weight = Weight { all: 12.0, counted: 9.0, lacks_helpers: false };
        let probes = FailedProbes {
            first: SENT,
            witnesses_since: SENT,
            are_spread: true,
            weight,
            all_count: false,
            has_own: true,
            awaits_own: false,
            others_suspect_many: false,
        };
        Case {
            threshold: 8.0,
            silence: 1.0,
            last_contact: Moment::from_micros(5),
            probes: Some(probes),
            is_on_hold: false,
            others_heard: Some(Moment::from_micros(8)),
            came_back: false,
        }
    }

    /// The verdict after `change`, and the phi that users see.
    fn after(change: impl FnOnce(&mut Case, &mut FailedProbes)) -> (Verdict, f64) {
        let mut case = case();
        let mut probes = case.probes.unwrap();
        change(&mut case, &mut probes);
        case.probes = case.probes.map(|_| probes);
        (case.verdict(), case.probes.map_or(0.0, |probes| probes.phi(case.threshold)))
    }

    #[test]
    fn enough_failed_probes_decide() {
        let verdict = Verdict::Unreachable { phi: 9.0, cause: Cause::Attempts, since: SENT };
        assert_eq!(after(|_, _| {}), (verdict, 9.0));
        assert_eq!(after(|_, probes| probes.weight.counted = 8.0 - 1e-12).0, {
            Verdict::Unreachable { phi: 8.0 - 1e-12, cause: Cause::Attempts, since: SENT }
        });
    }

    #[test]
    fn each_objection_to_the_probes_has_its_reason() {
        let few = after(|_, probes| probes.weight.counted = 7.0);
        assert_eq!(few, (Verdict::TooLittleEvidence, 7.0), "the others are no helpers");
        let stall = after(|_, probes| probes.are_spread = false);
        assert_eq!(stall, (Verdict::TooSoon, 0.0));
        let awaited = after(|_, probes| (probes.has_own, probes.awaits_own) = (false, true));
        assert_eq!(awaited, (Verdict::AwaitsOwnProbe, 4.0));
        let hearsay = |lacks_helpers, has_own| {
            after(|_, probes| {
                probes.others_suspect_many = true;
                probes.has_own = has_own;
                probes.weight.lacks_helpers = lacks_helpers;
            })
        };
        assert_eq!(hearsay(true, false), (Verdict::OnlyHearsay, 4.0));
        for decides in [hearsay(false, false), hearsay(true, true)] {
            assert_eq!(decides, after(|_, _| {}));
        }
        let neighbours = after(|_, probes| {
            probes.all_count = true;
            probes.awaits_own = true;
            probes.has_own = false;
            probes.others_suspect_many = true;
        });
        assert_eq!(neighbours, after(|_, _| {}), "no neighbour is only a helper");
        assert_eq!(after(|case, _| case.probes = None), (Verdict::TooLittleEvidence, 0.0));
    }

    /// An objection to the probes is none to silence.
    #[test]
    fn silence_decides_by_itself() {
        let silent = after(|case, probes| (case.silence, probes.are_spread) = (8.5, false)).0;
        let since = Moment::from_micros(5);
        assert_eq!(silent, Verdict::Unreachable { phi: 8.5, cause: Cause::Silence, since });
        let both = after(|case, _| case.silence = 8.5).0;
        assert_eq!(both, Verdict::Unreachable { phi: 9.0, cause: Cause::Attempts, since: SENT });
    }

    #[test]
    fn what_speaks_for_this_node_or_a_return_delays_the_decision() {
        assert_eq!(after(|case, _| case.is_on_hold = true).0, Verdict::OnHold);
        assert_eq!(after(|case, _| case.came_back = true).0, Verdict::CameBackLately);
        let heard = |at| after(|case, _| case.others_heard = at).0;
        assert_eq!(heard(Some(Moment::from_micros(6))), Verdict::HearsNobody);
        assert_eq!([heard(None), heard(Some(SENT))], [after(|_, _| {}).0; 2], "there is no other one");
        let later = after(|_, probes| probes.witnesses_since = Moment::from_micros(9)).0;
        assert_eq!(later, Verdict::HearsNobody, "the only witness has fallen silent");
        let little = after(|case, probes| (case.is_on_hold, probes.weight.counted) = (true, 7.0)).0;
        assert_eq!(little, Verdict::TooLittleEvidence, "what is lacking is said first");
    }
}
