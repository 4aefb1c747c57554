//! Checks the recorded history of a test run against the guarantees in `docs/guarantees.md`.
//!
//! Gossip takes time, so an agent's response cannot be compared with the truth at one instant. Most rules
//! therefore look at a time window that ends with the response. If a fact held throughout the window, and no
//! fault kept it from reaching the agent, the response must agree with the fact. Responses without such a
//! window are not checked.

use std::collections::BTreeMap;
use std::fmt;

use crate::run_history::ClusterCondition::{
    Ballast, Degraded, Isolated, LowLimits, PacketLoss, Paused, Rejecting, Running, Stall,
};
use crate::run_history::{ElapsedSecs, History, Node, Span};

mod key_reads;
mod resource_usage;
mod service_lookups;
#[cfg(test)]
mod tests;
mod topic_messages;

pub(crate) use resource_usage::resource_trends;

/// The number of seconds within which an agent's responses must reflect a change. It leaves a margin over the
/// slowest documented reaction, which is 13 s to detect a hung service.
pub(crate) const PROPAGATION_WINDOW_SECS: f64 = 20.0;
/// The number of seconds within which an agent's responses must reflect a change, over a link with low
/// bandwidth or a low MTU. It is long because the agent must wait for a transfer to stall before it can fall
/// back to another way of fetching the update.
pub(crate) const DEGRADED_LINK_WINDOW_SECS: f64 = 60.0;

/// A property that the checker verifies. The first seven are the numbered guarantees in `docs/guarantees.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Guarantee {
    DeadNotReportedLive,
    LiveNotReportedDead,
    ReadyAgentHasFullState,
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
        Self::ReadyAgentHasFullState,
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
            Self::DeadNotReportedLive => "1. A failed instance is not reported as live",
            Self::LiveNotReportedDead => "2. A healthy instance is not reported as failed",
            Self::ReadyAgentHasFullState => "3. A ready agent has the cluster's state",
            Self::HealthyInstanceRecovers => "4. A recovered instance becomes live again automatically",
            Self::AcknowledgedWritesSurvive => "5. Acknowledged changes survive",
            Self::UpdatesPropagate => "6. Updates keep flowing",
            Self::BoundedResources => "7. Memory stays bounded",
            Self::OrderedMessageDelivery => "Messages arrive once and in order",
            Self::AgentKeepsRunning => "Agents start and stop when told",
        })
    }
}

/// An agent's response or observed behaviour that contradicts a [`Guarantee`].
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) time: ElapsedSecs,
    /// The agent that gave the wrong answer.
    pub(crate) observer: Node,
    /// The node that the wrong answer was about.
    pub(crate) subject: Node,
    pub(crate) description: String,
}

/// The result for one guarantee: how often it was checked, and the violations found.
#[derive(Debug, Default)]
pub(crate) struct GuaranteeResult {
    /// The number of times that the guarantee was checked. If this count is low, a run without violations
    /// proves little.
    pub(crate) check_count: usize,
    pub(crate) violations: Vec<Violation>,
}

/// The results of checking a history, by guarantee.
#[derive(Debug, Default)]
pub(crate) struct GuaranteeCheckResults(pub(crate) BTreeMap<Guarantee, GuaranteeResult>);

impl GuaranteeCheckResults {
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

    pub(crate) fn has_no_violations(&self) -> bool {
        self.0.values().all(|result| result.violations.is_empty())
    }
}

/// Checks all lookups, reads, subscriptions and resource samples of a run against the guarantees.
pub(crate) fn check_history(history: &History) -> GuaranteeCheckResults {
    let mut results = GuaranteeCheckResults::default();
    service_lookups::check_lookups(history, &mut results);
    key_reads::check_key_reads(history, &mut results);
    topic_messages::check_subscriptions(history, &mut results);
    resource_usage::check_resource_usage(history, &mut results);
    results
}

/// Returns whether the test machine was so overloaded that no guarantee could be checked at the end of the
/// run.
pub(crate) fn is_inconclusive(history: &History) -> bool {
    history.was_true_during(
        Stall,
        Span { start: history.ended_at - PROPAGATION_WINDOW_SECS, end: history.ended_at },
    )
}

/// Returns the time window within which `observer` must notice that `owner` is dead. The window ends with the
/// client request being checked, and is longer if either node's link has low bandwidth or a low MTU.
///
/// Returns `None` if no time bound applies. That is the case if one of the two agents was paused, if the test
/// machine stalled, or if megabytes of filler keys (ballast) had to cross a degraded or lossy link.
fn failure_detection_window(
    history: &History,
    observer: Node,
    owner: Node,
    request_span: Span,
) -> Option<Span> {
    let short_window = request_span.extend_into_past(PROPAGATION_WINDOW_SECS);
    let long_window = request_span.extend_into_past(DEGRADED_LINK_WINDOW_SECS);
    let is_degraded = observer != owner
        && [observer, owner].into_iter().any(|node| history.was_true_during(Degraded(node), short_window));
    let window = if is_degraded { long_window } else { short_window };
    // A transfer of ballast can go on for as long as a stream lives, even after the ballast is gone.
    let is_congested = (is_degraded || history.was_true_during(PacketLoss, short_window))
        && history.was_true_on_any_host(Ballast, long_window);
    (!is_congested && !was_machine_stalled_or_agent_paused(history, observer, owner, window))
        .then_some(window)
}

/// Returns the time window within which an update of `owner` must reach `observer`, or `None` if no time
/// bound applies. The window ends with the client request being checked.
///
/// It can be longer than the [`failure_detection_window`], because an update may have to wait behind a large
/// value. Large values travel over TCP, which is slow under packet loss. Any host may also relay them, and
/// that host's degraded link may be busy with filler keys (ballast).
fn update_delivery_window(
    history: &History,
    observer: Node,
    owner: Node,
    request_span: Span,
) -> Option<Span> {
    let short_window = failure_detection_window(history, observer, owner, request_span)?;
    let long_window = request_span.extend_into_past(DEGRADED_LINK_WINDOW_SECS);
    let is_relay_congested = history.was_true_on_any_host(Degraded, short_window)
        && history.was_true_on_any_host(Ballast, long_window);
    let is_delivery_slow =
        observer != owner && (is_relay_congested || history.was_true_during(PacketLoss, short_window));
    let window = if is_delivery_slow { long_window } else { short_window };
    (!was_machine_stalled_or_agent_paused(history, observer, owner, window)).then_some(window)
}

fn was_machine_stalled_or_agent_paused(history: &History, observer: Node, owner: Node, window: Span) -> bool {
    [Stall, Paused(observer), Paused(owner)].into_iter().any(|fault| history.was_true_during(fault, window))
}

/// Returns whether `owner` ran throughout `window`, and neither a partition nor a size limit kept its updates
/// from `observer`.
fn was_owner_reachable(history: &History, observer: Node, owner: Node, window: Span) -> bool {
    let is_cut_off = observer != owner
        && [observer, owner].into_iter().any(|node| history.was_true_during(Isolated(node), window));
    // The manual allows 30 s for a rejection to end. A rejection that lasts for the whole window excuses the
    // observer only if its status reports the rejection.
    let is_rejected = history.was_true_during(LowLimits(observer), window)
        && history.was_true_during(Ballast(owner), window.extend_into_past(30.0))
        && (history.was_true_during(Rejecting { observer, owner }, window)
            || !history.was_true_throughout(Ballast(owner), window));
    history.was_true_throughout(Running(owner), window) && !is_cut_off && !is_rejected
}

/// Returns the [`update_delivery_window`] if both agents ran and could reach each other throughout that
/// window, and `None` otherwise.
fn delivery_window_if_connected(
    history: &History,
    observer: Node,
    owner: Node,
    request_span: Span,
) -> Option<Span> {
    update_delivery_window(history, observer, owner, request_span).filter(|&window| {
        history.was_true_throughout(Running(observer), window)
            && was_owner_reachable(history, observer, owner, window)
    })
}
