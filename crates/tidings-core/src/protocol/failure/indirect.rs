//! Evidence of several nodes: asking others to probe a suspected node, too, reporting on such probes, and taking what
//! others report.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::time::Duration;

use crate::protocol::digest::unreachable;
use crate::protocol::failure::detection::Detection;
use crate::protocol::failure::detector::Detector;
use crate::protocol::failure::rules::{HELPERS, MOST, Rules};
use crate::protocol::failure::verdict::DAMPED;
use crate::state::cluster::recent;
use crate::state::evidence::{ENOUGH, REPORTERS, Suspicion};
use crate::state::outbox::Report;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::wire::message::{Body, Evidence};

/// How many nodes are asked in all, if the first ones do not answer.
const MOST_HELPERS: usize = 32;
/// The phi of this node's own failed probes at which it asks for help. One gives it where hardly any probe fails. It
/// takes three where a quarter of all messages is lost.
const ALARMING: f64 = 1.0;
/// Of how many suspected or refuted nodes a SYN or an ACK tells: usually, and while many are suspected.
const TOLD: (usize, usize) = (2, 24);
/// How many suspected nodes are looked at for that.
const LOOKED_AT: usize = 32;
/// Of how many unreachable nodes an ACK tells a node that does not know that.
const MISSED: usize = 8;
/// For how many rounds evidence of others is kept if nothing is added to it.
const KEPT: u32 = 10;

/// How many failed probes count for a node that this one has marked as unreachable, or that another one has forgotten.
/// That is as much as one reporting node can say.
pub(crate) const FULL_REPORT: u32 = 16;

impl Detection<'_> {
    /// Asks some nodes to probe `id`, once probes of this node's own failed. Helpers that did not answer are asked
    /// again.
    pub(super) fn call_for_help(&mut self, id: NodeId) {
        let rules = self.rules();
        let weight = self.detector.probe_loss.weight();
        let own = |suspicion: &Suspicion| f64::from(suspicion.failed) * weight;
        let Some(suspicion) = rules.suspicion(id).filter(|suspicion| own(suspicion) >= ALARMING) else {
            return;
        };
        // More nodes are asked from time to time, since many of those that were asked may not answer either.
        let asks = suspicion.helpers.is_empty() || suspicion.failed.is_multiple_of(2);
        let has_room = suspicion.helpers.len() < MOST_HELPERS;
        // Helpers whose probes have all the weight that they may have need not be asked.
        let mut reports = suspicion.reports(self.cluster.me());
        reports.retain(|(_, failed)| *failed >= ENOUGH);
        let has_spoken = |helper: &NodeId| reports.iter().any(|(reporter, _)| reporter == helper);
        let mut fresh = if asks && has_room { rules.helpers(id) } else { Vec::new() };
        fresh.retain(|helper| !suspicion.helpers.contains(helper));
        let Some(suspicion) = self.pulse_mut(id).and_then(|pulse| pulse.suspicion.as_mut()) else { return };
        suspicion.helpers.extend(fresh.iter().copied());
        // After many probes, a report was lost, or never made.
        let asked =
            if suspicion.failed >= MOST { suspicion.helpers.iter().copied().collect() } else { fresh };
        suspicion.awaited.extend(asked.into_iter().filter(|helper| !has_spoken(helper)));
        let mut helpers = suspicion.awaited.clone();
        helpers.retain(|helper| !self.detector.suspected_here.contains(helper));
        let Some(evidence) = self.rules().evidence(id) else { return };
        let most = self.detector.calls.min(u32::try_from(helpers.len()).unwrap_or(u32::MAX));
        self.detector.calls -= most;
        for helper in helpers.into_iter().take(most as usize) {
            self.tell(helper, Body::Help(evidence.clone()));
        }
    }

    /// The node `asker` asks for help with a node. If this node knows the answer already, it says so. Returns whether no probe
    /// is needed.
    pub(crate) fn answers_at_once(&mut self, asker: NodeId, evidence: &Evidence) -> bool {
        let now = self.now.moment;
        let resumed = self.detector.resumed;
        let id = evidence.head.id;
        if self.cluster.standing(id) == Some(MemberState::Unreachable) {
            // This node has tried it, and knows nothing newer. Its decision stands.
            let reports = vec![(self.cluster.me(), FULL_REPORT)];
            self.report(asker, id, reports, evidence.since);
            return true;
        }
        let Some(pulse) = self.pulse_mut(id) else { return true };
        let first = now - evidence.since;
        let has_heard = pulse.last_contact >= first && resumed < first;
        if has_heard {
            let since = now.since(pulse.last_contact);
            self.report(asker, id, Vec::new(), since);
        }
        has_heard
    }

    /// Helps `asker` with `id`, which it suspects for as long as `since`. Returns whether to probe the node now.
    pub(crate) fn helps(&mut self, asker: NodeId, id: NodeId, since: Duration) -> bool {
        if self.cluster.standing(id) != Some(MemberState::Live) || self.detector.retries == 0 {
            return false;
        }
        let now = self.now.moment;
        let wait = self.config.interval / 10;
        let Some(pulse) = self.pulse_mut(id) else { return false };
        let suspicion = pulse.suspicion.get_or_insert_with(|| Box::new(Suspicion::new(now - since, wait)));
        let is_new = suspicion.askers.len() < HELPERS && suspicion.askers.insert(asker);
        let failed = suspicion.failed;
        let is_waiting = suspicion.next.is_some();
        self.detector.suspected.insert(id);
        if failed > 0 {
            let reports = vec![(self.cluster.me(), failed)];
            self.report(asker, id, reports, since);
        }
        let is_due = is_new && !is_waiting;
        self.detector.retries -= u32::from(is_due);
        is_due && self.may_probe(id)
    }

    /// Whether a report of `from` on `id` counts. That is so if it is a helper, or if it asked for help.
    pub(crate) fn expects_report(&mut self, from: NodeId, id: NodeId) -> bool {
        let suspicion = self.pulse_mut(id).and_then(|pulse| pulse.suspicion.as_mut());
        suspicion.is_some_and(|suspicion| {
            suspicion.awaited.remove(&from);
            suspicion.helpers.contains(&from) || suspicion.askers.contains(&from)
        })
    }

    /// Tells the helpers that were asked about `id` that it ran at `at`. The evidence that they gathered before that is
    /// void.
    pub(super) fn tell_helpers(&mut self, id: NodeId, at: Moment, suspicion: &Suspicion) {
        self.outbox.reports.extend(suspicion.helpers.iter().map(|&to| Report { to, of: id, at }));
    }

    /// Another node says that `id` answered at `answered`. Each node that passes this on makes it seem younger, by the
    /// time that it was on its way. So it could keep a crashed node live for ever. A running node has a newer heartbeat
    /// soon after, so no later time than that counts.
    pub(crate) fn refute_by_report(&mut self, id: NodeId, answered: Moment) {
        if let Some(endpoint) = self.cluster.endpoint(id) {
            let latest = endpoint.authored + self.config.interval * 3 / 2;
            self.refute(id, answered.min(latest));
        }
    }

    /// Ends the suspicion against `id`, which answered a node at `answered`. The probes before that failed by bad luck, or
    /// through the fault of the nodes that sent them.
    fn refute(&mut self, id: NodeId, answered: Moment) {
        if self.rules().suspicion(id).is_none() {
            return;
        }
        if flaw!(LoneAccuser) {
            return;
        }
        // Evidence that comes later, but rests on probes from before that, no longer counts.
        let refuted = self.pulse_mut(id).and_then(|pulse| pulse.refresh(answered));
        if refuted.is_some() {
            self.sign_of_life(id, answered, refuted);
        }
    }

    /// Takes what others report of a node. The heartbeat in the `evidence` is known already.
    pub(crate) fn hear_reports(&mut self, evidence: &Evidence) {
        let Evidence { head, since, until, accusers: reports } = evidence;
        let now = self.now.moment;
        let id = head.id;
        if id == self.cluster.me() {
            return self.refute_for_myself();
        }
        let credible = |reporter: &NodeId| {
            let is_known = self.cluster.standing(*reporter).is_some() || *reporter == self.cluster.me();
            *reporter != id && is_known
        };
        let reports: Vec<_> =
            reports.iter().filter(|(reporter, _)| credible(reporter)).take(REPORTERS).copied().collect();
        if reports.is_empty() || self.cluster.standing(id) != Some(MemberState::Live) {
            return;
        }
        let wait = self.config.interval / 10;
        // No node counts how long evidence was on its way. Without this correction, it would grow younger with each
        // hop. Over long links it would then be passed on for ever, even if the node runs.
        let travelled = self.round_trip.unwrap_or_default() / 2;
        let told = now - travelled;
        let first = told - *since;
        let latest = told - (*until).min(*since);
        let Some(first) = self.counts_from(id, first, latest) else { return };
        let Some(pulse) = self.pulse_mut(id) else { return };
        let mut suspicion = pulse.suspicion.take().unwrap_or_else(|| Box::new(Suspicion::new(first, wait)));
        // Known evidence does not grow older when it is told again.
        suspicion.first = suspicion.first.min(first + travelled);
        suspicion.latest = suspicion.latest.max(latest);
        let helpers = LazyCell::new(|| self.rules().helpers(id));
        for (reporter, failed) in reports {
            let was_asked = suspicion.helpers.contains(&reporter);
            suspicion.add(reporter, failed, || was_asked || helpers.contains(&reporter), now);
        }
        if let Some(pulse) = self.pulse_mut(id) {
            pulse.suspicion = Some(suspicion);
        }
        self.detector.suspected.insert(id);
        self.plan_own_probe(id);
        self.alarm(id);
        self.judge(id);
    }

    /// Plans a probe of this node's own, half an interval before the patience is over, if the evidence of others is
    /// strong. So a node that misses the decision of others comes to its own.
    fn plan_own_probe(&mut self, id: NodeId) {
        let now = self.now.moment;
        let patience = self.config.patience();
        let interval = self.config.interval;
        // Here all reporting nodes count. By then, this node asks the ones that count for a decision.
        let all =
            |suspicion: &Suspicion| suspicion.sum(self.detector.probe_loss.weight(), f64::INFINITY, |_| true);
        let rules = self.rules();
        let is_strong = rules.suspicion(id).is_some_and(|known| all(known) >= self.config.threshold / 2.0);
        let allowed = self.contacts.allows(id);
        // If many nodes are suspected, it would take too many probes if each node tried all of them.
        let are_few = !rules.suspects_many();
        let Some(suspicion) = self.pulse_mut(id).and_then(|pulse| pulse.suspicion.as_mut()) else { return };
        if is_strong && allowed && are_few && suspicion.failed == 0 && suspicion.check_at.is_none() {
            let due = now.max((suspicion.first + patience) - interval / 2);
            suspicion.check_at = Some(due);
            suspicion.next = Some(due);
        }
    }

    /// Evidence that all nodes should know: what is strong, and what refutes such evidence.
    pub(crate) fn evidence_to_tell(&mut self) -> Vec<Evidence> {
        let Detector { suspected, refuted, .. } = &*self.detector;
        if suspected.is_empty() && refuted.is_empty() {
            return Vec::new(); // As mostly.
        }
        // If many nodes are suspected, each message looks at some of them.
        let from = if suspected.len() > LOOKED_AT { self.rng.below(suspected.len()) } else { 0 };
        let looked_at = suspected.iter().cycle().skip(from).take(LOOKED_AT.min(suspected.len()));
        let rules = self.rules();
        let strong = looked_at.filter(|&&id| rules.is_strong(id)).map(|&id| (id, None));
        let answered = refuted.iter().map(|(&id, &(answered, _))| (id, Some(answered)));
        let mut told: Vec<_> = answered.chain(strong).collect();
        self.rng.shuffle(&mut told);
        let rules = self.rules();
        told.truncate(if rules.suspects_many() { TOLD.1 } else { TOLD.0 });
        let tell = |(id, answered): (NodeId, Option<Moment>)| match answered {
            Some(answered) => rules.answer_of(id, answered),
            None => rules.evidence(id),
        };
        told.into_iter().filter_map(tell).collect()
    }

    /// Tells the nodes that asked for help with `id` that so many probes `failed`.
    pub(super) fn report_failures(&mut self, id: NodeId, failed: u32) {
        let rules = self.rules();
        let Some(suspicion) = rules.suspicion(id) else { return };
        let reports = vec![(self.cluster.me(), failed)];
        let since = self.now.moment.since(suspicion.first);
        for asker in suspicion.askers.clone() {
            self.report(asker, id, reports.clone(), since);
        }
    }

    /// `id` answered this node just now. Tells the nodes that asked for help with it.
    pub(crate) fn report_answer(&mut self, id: NodeId) {
        let now = self.now.moment;
        let askers = self.rules().suspicion(id).map(|suspicion| suspicion.askers.clone());
        let reports = askers.into_iter().flatten().map(|to| Report { to, of: id, at: now });
        self.outbox.reports.extend(reports);
        self.refute(id, now);
    }

    /// Tells the node `to` how many probes of `id` failed since so long ago, for each node that sent some. If there are
    /// none, `id` ran then.
    pub(crate) fn report(&mut self, to: NodeId, id: NodeId, reports: Vec<(NodeId, u32)>, since: Duration) {
        if let Some(endpoint) = self.cluster.endpoint(id) {
            let now = self.now.moment;
            let head = endpoint.head_line(id, now);
            let latest = endpoint.pulse.suspicion.as_ref().filter(|_| !reports.is_empty());
            let until = latest.map_or(since, |suspicion| now.since(suspicion.latest));
            self.tell(to, Body::Report(Evidence { head, since, until, accusers: reports }));
        }
    }

    /// Forgets refutations that all nodes know by now, and returns of long ago.
    pub(crate) fn forget_refutations(&mut self) {
        let round = self.cluster.round();
        let young = recent::young_for(self.cluster.endpoints().len());
        self.detector.refuted.retain(|_, (_, since)| *since + young > round);
        // Evidence that begins soon enough after a return may have to last as long again.
        self.detector.company.forget_returns(self.now.moment - 2 * DAMPED * self.config.interval);
    }

    /// Drops the evidence against `id` if it was refuted, or if nothing was added to it for ten rounds. Returns whether
    /// to probe the node now.
    pub(crate) fn forget_evidence(&mut self, id: NodeId) -> bool {
        let now = self.now.moment;
        let kept = KEPT * self.config.interval;
        let Some(pulse) = self.pulse_mut(id) else { return false };
        pulse.suspicion.as_mut().and_then(|suspicion| suspicion.around.take());
        let stale = pulse.suspicion.take_if(|s| now.since(s.fresh) > kept).is_some();
        if (stale || pulse.suspicion.is_none()) && !flaw!(Unforgotten) {
            self.detector.suspected.remove(&id);
        }
        // All others may have decided by now, and say no more. So this node finds out for itself.
        let is_open =
            stale && self.cluster.standing(id) == Some(MemberState::Live) && self.contacts.allows(id);
        let tries = is_open && self.detector.retries > 0;
        self.detector.retries -= u32::from(tries);
        tries
    }
}

impl Rules<'_> {
    /// The evidence against `id`, with as many reporting nodes as a message may have. Those that count most come first.
    pub(super) fn evidence(&self, id: NodeId) -> Option<Evidence> {
        let endpoint = self.cluster.endpoint(id)?;
        let suspicion = endpoint.pulse.suspicion.as_ref()?;
        let me = self.cluster.me();
        let mut reports = suspicion.reports(me);
        if self.cluster.standing(id) == Some(MemberState::Unreachable) {
            reports.retain(|(reporter, _)| *reporter != me);
            reports.insert(0, (me, FULL_REPORT));
        }
        if reports.len() > HELPERS {
            let helpers = suspicion.around.get_or_init(|| self.helpers(id));
            reports.sort_by_key(|(reporter, failed)| (!helpers.contains(reporter), Reverse(*failed)));
            reports.truncate(HELPERS);
        }
        let since = self.now.since(suspicion.first);
        let until = self.now.since(suspicion.latest);
        Some(Evidence { head: endpoint.head_line(id, self.now), since, until, accusers: reports })
    }

    /// Evidence against nodes that are unreachable here, and that the sender of a SYN still takes for live, as the sums in it
    /// show. It may have missed all that others said, or be new.
    pub(crate) fn missed(&self, sums: &[u32]) -> Vec<Evidence> {
        let missing = unreachable::missing(self.cluster.roll(MemberState::Unreachable), sums);
        let turn = usize::try_from(self.cluster.round()).unwrap_or_default();
        let from = (turn * MISSED).checked_rem(missing.len()).unwrap_or_default();
        let some = missing.iter().cycle().skip(from).take(MISSED.min(missing.len()));
        some.filter_map(|&id| self.evidence(id).or_else(|| self.verdict_on(id))).collect()
    }

    /// All that is left of the evidence against `id`, which is unreachable. It is just enough to make another node probe it.
    fn verdict_on(&self, id: NodeId) -> Option<Evidence> {
        // By then, its failed probes were spread over the patience.
        let at = self.detector.company.unanswered_since(id)? + self.config.patience();
        let head = self.cluster.endpoint(id)?.head_line(id, self.now);
        let since = self.now.since(at);
        Some(Evidence { head, since, until: since, accusers: vec![(self.cluster.me(), 2)] })
    }

    /// The news that `id` ran at `at`, after it was suspected.
    pub(super) fn answer_of(&self, id: NodeId, at: Moment) -> Option<Evidence> {
        let head = self.cluster.endpoint(id)?.head_line(id, self.now);
        let since = self.now.since(at);
        Some(Evidence { head, since, until: since, accusers: Vec::new() })
    }
}
