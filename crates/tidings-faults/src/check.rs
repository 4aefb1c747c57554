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

/// The number of seconds that an agent has to reflect a change in its answers. The longest reaction time in
/// the manual is 13 s, for a service that hangs.
pub(crate) const PROPAGATION_WINDOW_SECS: f64 = 20.0;
/// The number of seconds that an agent has to reflect a change over a link with low bandwidth or a low MTU.
/// On such a link, a transfer has to stall before the agent tries another way to get the update.
pub(crate) const DEGRADED_WINDOW_SECS: f64 = 60.0;

/// A property that the checker verifies. The first seven are the numbered guarantees in `docs/guarantees.md`.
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

/// An answer or an observation that contradicts a guarantee.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) time: ElapsedSecs,
    /// The agent that gave the wrong answer.
    pub(crate) observer: Node,
    /// The node that the wrong answer was about.
    pub(crate) subject: Node,
    pub(crate) description: String,
}

/// The number of checks and the violations found for one guarantee.
#[derive(Debug, Default)]
pub(crate) struct GuaranteeResult {
    /// The number of times that the guarantee was checked. A run without violations only means something if
    /// this is high enough.
    pub(crate) check_count: usize,
    pub(crate) violations: Vec<Violation>,
}

/// The results of checking a history, by guarantee.
#[derive(Debug, Default)]
pub(crate) struct CheckResults(pub(crate) BTreeMap<Guarantee, GuaranteeResult>);

impl CheckResults {
    /// Counts one check of `guarantee`. If `holds` is false, also records the violation that `make_violation`
    /// returns.
    fn record_check(
        &mut self,
        guarantee: Guarantee,
        holds: bool,
        make_violation: impl FnOnce() -> Violation,
    ) {
        let result = self.0.entry(guarantee).or_default();
        result.check_count += 1;
        if !holds {
            result.violations.push(make_violation());
        }
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.0.values().all(|result| result.violations.is_empty())
    }
}

/// Checks all lookups, reads, subscriptions and resource samples of a run against the guarantees.
pub(crate) fn check_history(history: &History) -> CheckResults {
    let mut results = CheckResults::default();
    lookups::check_lookups(history, &mut results);
    keys::check_reads(history, &mut results);
    messages::check_subscriptions(history, &mut results);
    resources::check_resources(history, &mut results);
    results
}

/// Returns whether the machine stalled so often that no rule could be applied at the end of the run.
pub(crate) fn is_inconclusive(history: &History) -> bool {
    history.was_true_during(
        Stall,
        Span { start: history.ended_at - PROPAGATION_WINDOW_SECS, end: history.ended_at },
    )
}

/// Returns the window, ending with the request, within which `observer` must notice that `owner` is dead. The
/// window is longer if either node has a degraded link.
///
/// Returns `None` if no time bound applies: one of the two agents was paused, the test machine stalled, or
/// megabytes of ballast keys had to cross a degraded or lossy link.
fn detection_window(history: &History, observer: Node, owner: Node, request_span: Span) -> Option<Span> {
    let short_window = request_span.extend_back(PROPAGATION_WINDOW_SECS);
    let long_window = request_span.extend_back(DEGRADED_WINDOW_SECS);
    let is_degraded = observer != owner
        && [observer, owner].into_iter().any(|node| history.was_true_during(Degraded(node), short_window));
    let window = if is_degraded { long_window } else { short_window };
    // A transfer of ballast can go on for as long as a stream lives, even after the ballast is gone.
    let is_congested = (is_degraded || history.was_true_during(PacketLoss, short_window))
        && history.was_true_on_any_host(Ballast, long_window);
    (!is_congested && !was_stalled_or_paused(history, observer, owner, window)).then_some(window)
}

/// Returns the window, ending with the request, within which an update of `owner` must reach `observer`, or
/// `None` if no time bound applies.
///
/// This can be longer than the [`detection_window`], because an update may have to wait behind a large value.
/// Such a value travels over TCP, which is slow under packet loss. It may also be relayed by any host, whose
/// degraded link may be busy with ballast keys.
fn delivery_window(history: &History, observer: Node, owner: Node, request_span: Span) -> Option<Span> {
    let short_window = detection_window(history, observer, owner, request_span)?;
    let long_window = request_span.extend_back(DEGRADED_WINDOW_SECS);
    let is_relay_congested = history.was_true_on_any_host(Degraded, short_window)
        && history.was_true_on_any_host(Ballast, long_window);
    let is_delivery_slow =
        observer != owner && (is_relay_congested || history.was_true_during(PacketLoss, short_window));
    let window = if is_delivery_slow { long_window } else { short_window };
    (!was_stalled_or_paused(history, observer, owner, window)).then_some(window)
}

fn was_stalled_or_paused(history: &History, observer: Node, owner: Node, window: Span) -> bool {
    [Stall, Paused(observer), Paused(owner)].into_iter().any(|fault| history.was_true_during(fault, window))
}

/// Returns whether `owner` ran throughout `window`, and neither a partition nor a size limit kept its updates
/// from `observer`.
fn is_reachable(history: &History, observer: Node, owner: Node, window: Span) -> bool {
    let is_cut_off = observer != owner
        && [observer, owner].into_iter().any(|node| history.was_true_during(Isolated(node), window));
    // The manual allows 30 s for a rejection to end. A rejection that lasts for the whole window excuses the
    // observer only if its status reports the rejection.
    let is_rejected = history.was_true_during(LowLimits(observer), window)
        && history.was_true_during(Ballast(owner), window.extend_back(30.0))
        && (history.was_true_during(Rejecting { observer, owner }, window)
            || !history.was_true_throughout(Ballast(owner), window));
    history.was_true_throughout(Running(owner), window) && !is_cut_off && !is_rejected
}

/// Returns the [`delivery_window`] if both agents ran and could reach each other throughout it, and `None`
/// otherwise.
fn connected_window(history: &History, observer: Node, owner: Node, request_span: Span) -> Option<Span> {
    delivery_window(history, observer, owner, request_span).filter(|&window| {
        history.was_true_throughout(Running(observer), window)
            && is_reachable(history, observer, owner, window)
    })
}
