//! Failed probes of this node's own, and which nodes it probes next.

use std::time::Duration;

use crate::protocol::failure::detection::Detection;
use crate::protocol::failure::rules::LOOKS;
use crate::protocol::peers::pending::Exchange;
use crate::state::evidence::Suspicion;
use crate::state::phi::LEAST_APART;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// How many intervals there are between probes that would add nothing to the evidence. They are to refute it.
const SELDOM: u32 = 5;
/// How many nodes have to leave this one without an answer before it searches for those that run. In a small cluster, one
/// less is enough.
const SOME: usize = 3;

impl Detection<'_> {
    /// A probe of `id`, sent at `sent`, failed. Probes that are too close to each other fail by the same bad luck, and
    /// count once.
    pub(crate) fn count_failed_probe(&mut self, id: NodeId, sent: Moment) {
        if self.cluster.standing(id) != Some(MemberState::Live) {
            return; // Nobody waits for more evidence.
        }
        let now = self.now.moment;
        let apart = self.round_trip.unwrap_or(LEAST_APART).max(LEAST_APART);
        let interval = self.config.interval;
        let most = if flaw!(Obstinate) { u32::MAX } else { self.rules().often(id) };
        let patience = self.config.patience();
        let Some(pulse) = self.pulse_mut(id).filter(|pulse| pulse.last_contact <= sent) else { return };
        let suspicion = pulse.suspicion.get_or_insert_with(|| Box::new(Suspicion::new(sent, interval / 10)));
        if suspicion.failed == 0 || sent.since(suspicion.last) >= apart {
            suspicion.failed += 1;
            suspicion.last = sent;
            suspicion.fresh = now;
            suspicion.first = suspicion.first.min(sent);
            suspicion.latest = suspicion.latest.max(sent);
        }
        // The next probe has to be apart from this one. The time spent waiting for the answer counts for that.
        let rest = apart.saturating_sub(now.since(sent));
        let wait = if flaw!(Obstinate) { Duration::ZERO } else { suspicion.wait.max(rest) };
        let wait = match (suspicion.first + patience).since(now) {
            _ if suspicion.failed < most => wait,
            // The evidence counts once there is a failed probe after the patience.
            rest if most > 1 && !rest.is_zero() => wait.max(rest),
            _ => wait.max(SELDOM * interval),
        };
        suspicion.next = Some(now + wait);
        let failed = suspicion.failed;
        if !flaw!(Obstinate) {
            suspicion.wait = (suspicion.wait * 3 / 2).min(interval * 3 / 10);
        }
        self.detector.suspected_here.insert(id);
        self.detector.suspected.insert(id);
        self.report_failures(id, failed);
        self.call_for_help(id);
        self.alarm(id);
    }

    /// `id` answered `exchange`.
    pub(crate) fn answered(&mut self, id: NodeId, exchange: &Exchange) {
        let is_late = exchange.fails.is_none();
        self.detector.answers += 1;
        self.detector.strain.answered(is_late);
        if exchange.with == Some(id) && !is_late {
            self.detector.probe_loss.answered();
        }
        self.report_answer(id);
    }

    /// Whether to probe the suspected node `id` again by now, beside the rounds.
    pub(crate) fn retries(&mut self, id: NodeId) -> bool {
        let is_due = self.rules().retry_of(id).is_some_and(|next| next <= self.now.moment);
        self.detector.retries -= u32::from(is_due && !flaw!(Obstinate));
        is_due && self.may_probe(id)
    }

    /// The suspected node `id` is to be probed now. Returns whether this node may do that.
    pub(super) fn may_probe(&mut self, id: NodeId) -> bool {
        if let Some(suspicion) = self.pulse_mut(id).and_then(|pulse| pulse.suspicion.as_mut()) {
            suspicion.next = None;
        }
        self.contacts.allows(id)
    }

    /// Probes one of the unreachable nodes if another one came back lately: what kept them away may have been the same.
    pub(crate) fn try_another(&mut self) {
        let gone = self.cluster.roll(MemberState::Unreachable);
        let then = self.now.moment - SELDOM * self.config.interval;
        if gone.is_empty() || !self.detector.company.has_returns_since(then) {
            return;
        }
        if let Some(&id) = self.rng.pick(gone) {
            self.request_probe(id);
        }
    }

    /// Probes `id` beside the rounds, unless this round's retries are used up.
    pub(crate) fn request_probe(&mut self, id: NodeId) {
        if self.detector.retries > 0 {
            self.detector.retries -= 1;
            self.outbox.probes.push(id);
        }
    }

    /// Nodes without recent contact, to probe them if several others do not answer. The nodes that are left have to find
    /// each other.
    pub(crate) fn search(&mut self) -> Vec<NodeId> {
        let failed = self.detector.suspected_here.len();
        let answers = std::mem::take(&mut self.detector.answers);
        let hears_of_all = self.rules().hears_of_all();
        let some = if hears_of_all { SOME - 1 } else { SOME };
        if failed < some || 3 * failed < answers as usize {
            return Vec::new();
        }
        let now = self.now.moment;
        let interval = self.config.interval;
        let lacks_contact = |id: &NodeId| {
            let heard = self.cluster.endpoint(*id).map(|endpoint| endpoint.pulse.last_contact);
            !self.detector.suspected.contains(id) && heard.is_some_and(|at| at + interval < now)
        };
        let mut found: Vec<_> = self.rules().partners().iter().copied().filter(lacks_contact).collect();
        self.rng.shuffle(&mut found);
        // All that are left do the same. Only if hardly any of the last probes was answered, few are left.
        let last = if flaw!(Unrelenting) { LOOKS.1 } else { self.detector.looks };
        let next = if 3 * answers <= last || flaw!(Unrelenting) { 4 * last } else { last / 2 };
        let least = if hears_of_all { 2 * LOOKS.0 } else { LOOKS.0 };
        self.detector.looks = next.clamp(least, LOOKS.1);
        found.truncate(self.detector.strain.of(self.detector.looks) as usize);
        found
    }
}
