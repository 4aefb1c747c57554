//! Checks the recorded service lookups against the guarantees about service discovery.
//!
//! Dead instances must not be listed as live, and healthy instances must be listed as live. An agent that
//! answers at all must already know the cluster's state.

use std::collections::BTreeMap;

use super::Guarantee::{
    DeadNotReportedLive, HealthyInstanceRecovers, LiveNotReportedDead, ReadyAgentHasFullState,
    UpdatesPropagate,
};
use super::{
    DEGRADED_LINK_WINDOW_SECS, GuaranteeCheckResults, PROPAGATION_WINDOW_SECS, Violation,
    delivery_window_if_connected, failure_detection_window, update_delivery_window, was_owner_reachable,
};
use crate::run_history::ClusterCondition::{
    Degraded, Healthy, Isolated, MaybeHealthy, Paused, PreviousRelease, Replaced, Running, Stall,
};
use crate::run_history::{HOSTS, History, ListedHealth, Lookup, LookupInterface, Node, Port};

pub(super) fn check_lookups(history: &History, results: &mut GuaranteeCheckResults) {
    let mut was_live_by_observer_and_port = BTreeMap::<(Node, Port), bool>::new();
    let long_lived_instances: Vec<_> = history
        .instances
        .iter()
        .filter(|(port, instance)| {
            !instance.node.is_pod()
                && history
                    .spans_for(Healthy(**port))
                    .iter()
                    .any(|span| span.end - span.start > PROPAGATION_WINDOW_SECS)
        })
        .collect();
    for lookup in &history.lookups {
        let observer = lookup.observer;
        if !history.was_true_throughout(Running(observer), lookup.time)
            || history.was_true_during(PreviousRelease(observer), lookup.time)
        {
            continue;
        }
        check_agent_answers_lookups(history, lookup, results);
        let Ok(answer) = &lookup.answer else { continue };
        for (&port, &listing) in answer {
            check_dead_not_reported_live(history, lookup, port, listing, results);
        }
        for (port, _) in
            long_lived_instances.iter().filter(|(_, instance)| instance.service == lookup.service)
        {
            let listed_health = answer.get(port).copied();
            check_ready_agent_knows_instance(history, lookup, **port, listed_health, results);
            let was_live = was_live_by_observer_and_port.entry((observer, **port)).or_default();
            *was_live =
                check_healthy_reported_live(history, lookup, **port, listed_health, *was_live, results);
        }
    }
}

/// Checks that an agent answers lookups once it has been connected to another host for long enough to receive
/// its updates. Without this check, an agent could pass every other rule by never becoming ready.
fn check_agent_answers_lookups(history: &History, lookup: &Lookup, results: &mut GuaranteeCheckResults) {
    let observer = lookup.observer;
    // A starting agent fetches the cluster's state from one peer at a time, and that peer may be any host.
    let may_fetch_over_degraded_link =
        history.was_true_on_any_host(Degraded, lookup.time.extend_into_past(PROPAGATION_WINDOW_SECS));
    let long_window = lookup.time.extend_into_past(DEGRADED_LINK_WINDOW_SECS);
    if may_fetch_over_degraded_link && !history.was_true_throughout(Running(observer), long_window) {
        return;
    }
    let mut peers = HOSTS.into_iter().filter(|&peer| peer != observer);
    if peers.any(|peer| delivery_window_if_connected(history, observer, peer, lookup.time).is_some()) {
        results.record_check(UpdatesPropagate, lookup.answer.is_ok(), || Violation {
            time: lookup.time.end,
            observer,
            subject: observer,
            description: format!(
                "a lookup on {observer} over {:?} failed: {:?}",
                lookup.interface, lookup.answer
            ),
        });
    }
}

/// Checks that an instance is not listed as live once its node or its process has been dead for the whole
/// failure detection window. If another node has been using the dead node's address for that long, DNS must
/// not return the instance even as a last resort.
fn check_dead_not_reported_live(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: ListedHealth,
    results: &mut GuaranteeCheckResults,
) {
    let observer = lookup.observer;
    let Some(instance) = history.instances.get(&port) else {
        let description =
            format!("{observer} returns an instance on port {port}, which was never registered");
        results.record_check(DeadNotReportedLive, false, || Violation {
            time: lookup.time.end,
            observer,
            subject: observer,
            description,
        });
        return;
    };
    let owner = instance.node;
    let Some(window) = failure_detection_window(history, observer, owner, lookup.time) else { return };
    // A newly started agent adopts a peer's view of which nodes are live. That view is stale if the peer was
    // paused, and the previous release does not send it.
    if !history.was_true_throughout(Running(observer), window)
        && (history.was_true_on_any_host(Paused, window)
            || history.was_true_on_any_host(PreviousRelease, window))
    {
        return;
    }
    // When the previous release wakes from a pause, it spreads old heartbeats as new ones, which no peer can
    // detect. That can revive dozens of dead nodes at once, and each has to be found dead again.
    let long_window = lookup.time.extend_into_past(DEGRADED_LINK_WINDOW_SECS);
    if HOSTS.into_iter().any(|host| {
        history.was_true_during(PreviousRelease(host), long_window)
            && history.was_true_during(Paused(host), long_window)
    }) {
        return;
    }
    let mut check_listing = |holds, reason| {
        results.record_check(DeadNotReportedLive, holds, || {
            wrong_health_violation(history, lookup, port, Some(listing), reason)
        });
    };
    if history.was_true_throughout(Replaced(owner), window)
        && !history.was_true_during(Isolated(observer), window)
    {
        check_listing(listing == ListedHealth::NotLive, "another node now uses the instance's address");
    } else if !history.was_true_during(Running(owner), window) {
        check_listing(listing != ListedHealth::Live, "the instance's node is not running");
    } else if update_delivery_window(history, observer, owner, lookup.time)
        .is_some_and(|window| !history.was_true_during(MaybeHealthy(port), window))
    {
        check_listing(listing != ListedHealth::Live, "it is unhealthy or out of service");
    }
}

/// Checks that a newly started agent does not answer with incomplete data: if it answers a lookup, it must
/// list every long-standing instance, even if its own link is slow. DNS is exempt because it omits instances
/// that are known but not live.
fn check_ready_agent_knows_instance(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<ListedHealth>,
    results: &mut GuaranteeCheckResults,
) {
    let observer = lookup.observer;
    let owner = history.instances[&port].node;
    let window = lookup.time.extend_into_past(PROPAGATION_WINDOW_SECS);
    // The new agent may have fetched its state from any host, so the check applies only if every other host
    // was up to date.
    let mut state_sources =
        HOSTS.into_iter().filter(|&host| host != observer && history.was_true_during(Running(host), window));
    let is_guarantee_applicable = lookup.interface != LookupInterface::Dns
        && !history.was_true_throughout(Running(observer), window)
        && !history.was_true_during(Stall, window)
        && !history.was_true_during(Degraded(owner), window)
        && history.was_true_throughout(Healthy(port), window)
        && was_owner_reachable(history, observer, owner, window)
        && state_sources.all(|source| {
            update_delivery_window(history, source, owner, lookup.time) == Some(window)
                && was_owner_reachable(history, source, owner, window)
        });
    if is_guarantee_applicable {
        results.record_check(ReadyAgentHasFullState, listing.is_some(), || {
            wrong_health_violation(
                history,
                lookup,
                port,
                listing,
                "it was registered long before this agent started",
            )
        });
    }
}

/// Checks that an instance is listed as live once it has been healthy and reachable for the whole propagation
/// window.
///
/// `was_live` says whether the queried agent has listed the instance as live since a fault or a health change
/// last interrupted this check. If it has, a wrong answer violates `LiveNotReportedDead`. If it has not, a
/// wrong answer violates `HealthyInstanceRecovers`. Returns the new value of `was_live`.
fn check_healthy_reported_live(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<ListedHealth>,
    was_live: bool,
    results: &mut GuaranteeCheckResults,
) -> bool {
    let owner = history.instances[&port].node;
    let Some(window) = delivery_window_if_connected(history, lookup.observer, owner, lookup.time) else {
        return false;
    };
    if !history.was_true_throughout(Healthy(port), window) {
        return false;
    }
    let guarantee = if was_live { LiveNotReportedDead } else { HealthyInstanceRecovers };
    // An agent that is cut off lists its own instances along with doubtful ones, and DNS can only mark the
    // whole answer.
    let is_live = listing == Some(ListedHealth::Live)
        || (listing == Some(ListedHealth::Fallback) && lookup.observer == owner);
    results.record_check(guarantee, is_live, || {
        wrong_health_violation(history, lookup, port, listing, "it is healthy and reachable")
    });
    was_live || is_live
}

fn wrong_health_violation(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<ListedHealth>,
    reason: &str,
) -> Violation {
    let Lookup { observer, interface, service, .. } = *lookup;
    let owner = history.instances[&port].node;
    let listing_text = match listing {
        Some(ListedHealth::Live) => "live",
        Some(ListedHealth::Fallback) => "a fallback",
        Some(ListedHealth::NotLive) => "not live",
        None => "absent",
    };
    let description = format!(
        "{observer} reports {service} {port} of {owner} as {listing_text} over {interface:?}, although {reason}"
    );
    Violation { time: lookup.time.end, observer, subject: owner, description }
}
