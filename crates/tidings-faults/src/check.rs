//! Checks a history against the guarantees in `docs/guarantees.md`.
//!
//! Gossip takes time, so an answer cannot be compared with the truth at one instant. Most rules therefore have this form:
//! if something was true throughout a window that ends with the answer, and nothing kept the news from reaching the
//! agent, then the answer must agree with it. Answers for which no such window exists are not judged.

use std::collections::BTreeMap;
use std::fmt;

use crate::history::Condition::{
    Ballast, Degraded, Isolated, LowLimits, PacketLoss, Paused, Rejecting, Running, Stall,
};
use crate::history::{ElapsedSecs, History, Node, Span};

mod keys;
mod lookups;
mod messages;
mod resources;
#[cfg(test)]
mod tests;

pub(crate) use resources::resource_trends;

/// How many seconds an agent has to reflect a change. The longest time in the manual is 13 s, for a service that hangs.
pub(crate) const PROPAGATION_WINDOW_SECS: f64 = 20.0;
/// The same on a slow or narrow link, where a transfer has to stall before the agent tries another way.
pub(crate) const DEGRADED_WINDOW_SECS: f64 = 60.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Guarantee {
    DeadNotReportedLive,
    LiveNotReportedDead,
    ReadyImpliesFullState,
    HealthyInstanceRecovers,
    AcknowledgedWritesSurvive,
    UpdatesPropagate,
    BoundedResources,
    OrderedMessageDelivery,
    AgentKeepsRunning,
}

impl Guarantee {
    pub(crate) const ALL: [Self; 9] = [
        Self::DeadNotReportedLive,
        Self::LiveNotReportedDead,
        Self::ReadyImpliesFullState,
        Self::HealthyInstanceRecovers,
        Self::AcknowledgedWritesSurvive,
        Self::UpdatesPropagate,
        Self::BoundedResources,
        Self::OrderedMessageDelivery,
        Self::AgentKeepsRunning,
    ];
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::DeadNotReportedLive => "1. Dead is not reported as live",
            Self::LiveNotReportedDead => "2. Live is not reported as dead",
            Self::ReadyImpliesFullState => "3. Ready means informed",
            Self::HealthyInstanceRecovers => "4. Healthy comes back by itself",
            Self::AcknowledgedWritesSurvive => "5. Acknowledged changes survive",
            Self::UpdatesPropagate => "6. Updates keep flowing",
            Self::BoundedResources => "7. Memory stays bounded",
            Self::OrderedMessageDelivery => "Messages arrive once and in order",
            Self::AgentKeepsRunning => "Agents start and stop when told",
        })
    }
}

#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) time: ElapsedSecs,
    /// The agent that answered.
    pub(crate) observer: Node,
    /// The node that the answer was about.
    pub(crate) subject: Node,
    pub(crate) description: String,
}

/// The result for one guarantee.
#[derive(Debug, Default)]
pub(crate) struct GuaranteeResult {
    /// How many facts were judged. This shows whether a run without violations means anything.
    pub(crate) check_count: usize,
    pub(crate) violations: Vec<Violation>,
}

#[derive(Debug, Default)]
pub(crate) struct CheckResults(pub(crate) BTreeMap<Guarantee, GuaranteeResult>);

impl CheckResults {
    /// Counts one judgement of `guarantee`, which is a violation unless `holds`.
    fn record_check(&mut self, guarantee: Guarantee, holds: bool, violation: impl FnOnce() -> Violation) {
        let tally = self.0.entry(guarantee).or_default();
        tally.check_count += 1;
        if !holds {
            tally.violations.push(violation());
        }
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.0.values().all(|tally| tally.violations.is_empty())
    }
}

pub(crate) fn check_history(history: &History) -> CheckResults {
    let mut verdict = CheckResults::default();
    lookups::check_lookups(history, &mut verdict);
    keys::check_reads(history, &mut verdict);
    messages::check_subscriptions(history, &mut verdict);
    resources::check_resources(history, &mut verdict);
    verdict
}

/// Returns whether the machine stalled so often that no rule could be applied at the end of the run.
pub(crate) fn is_inconclusive(history: &History) -> bool {
    history.was_true_during(
        Stall,
        Span { start: history.ended_at - PROPAGATION_WINDOW_SECS, end: history.ended_at },
    )
}

/// Returns the window before `answer` in which `observer` has to notice that `owner` is dead, given the state of the links.
///
/// Returns `None` if there is no bound, because either agent or the machine stood still, or because megabytes of
/// ballast had to cross a bad link.
fn detection_window(history: &History, observer: Node, owner: Node, answer: Span) -> Option<Span> {
    let short = answer.extend_back(PROPAGATION_WINDOW_SECS);
    let long = answer.extend_back(DEGRADED_WINDOW_SECS);
    let is_degraded = observer != owner
        && [observer, owner].into_iter().any(|node| history.was_true_during(Degraded(node), short));
    let window = if is_degraded { long } else { short };
    // A transfer of ballast can go on for as long as a stream lives, even after the ballast is gone.
    let is_congested = (is_degraded || history.was_true_during(PacketLoss, short))
        && history.was_true_on_any_host(Ballast, long);
    (!is_congested && !was_stalled_or_paused(history, observer, owner, window)).then_some(window)
}

/// Like [`detection_window`], but for an update of `owner`, which may have to wait behind a long value.
///
/// Such a value comes over TCP, which is slow while packets are lost. It may also come from any host, whose bad link may
/// be busy with ballast.
fn delivery_window(history: &History, observer: Node, owner: Node, answer: Span) -> Option<Span> {
    let short = detection_window(history, observer, owner, answer)?;
    let long = answer.extend_back(DEGRADED_WINDOW_SECS);
    let is_relay_congested =
        history.was_true_on_any_host(Degraded, short) && history.was_true_on_any_host(Ballast, long);
    let is_slow = observer != owner && (is_relay_congested || history.was_true_during(PacketLoss, short));
    let window = if is_slow { long } else { short };
    (!was_stalled_or_paused(history, observer, owner, window)).then_some(window)
}

fn was_stalled_or_paused(history: &History, observer: Node, owner: Node, window: Span) -> bool {
    [Stall, Paused(observer), Paused(owner)].into_iter().any(|fault| history.was_true_during(fault, window))
}

/// Returns whether `owner` ran throughout `window`, and `observer` could take its updates whenever it ran itself.
fn is_reachable(history: &History, observer: Node, owner: Node, window: Span) -> bool {
    let is_cut_off = observer != owner
        && [observer, owner].into_iter().any(|node| history.was_true_during(Isolated(node), window));
    // The manual gives a rejection 30 s to end. One that lasts for a whole window is an excuse only if the status reports it.
    let is_rejected = history.was_true_during(LowLimits(observer), window)
        && history.was_true_during(Ballast(owner), window.extend_back(30.0))
        && (history.was_true_during(Rejecting { observer, owner }, window)
            || !history.was_true_throughout(Ballast(owner), window));
    history.was_true_throughout(Running(owner), window) && !is_cut_off && !is_rejected
}

/// Like [`delivery_window`], but only if both agents ran and could reach each other throughout the window.
fn connected_window(history: &History, observer: Node, owner: Node, answer: Span) -> Option<Span> {
    delivery_window(history, observer, owner, answer).filter(|&window| {
        history.was_true_throughout(Running(observer), window)
            && is_reachable(history, observer, owner, window)
    })
}
