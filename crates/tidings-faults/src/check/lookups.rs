//! Checks service lookups against guarantees 1 to 4.
//!
//! Dead instances must not be listed as live, healthy ones must be, and an agent that answers at all must
//! already know the cluster's state.

use std::collections::BTreeMap;

use super::Guarantee::{
    DeadNotReportedLive, HealthyInstanceRecovers, LiveNotReportedDead, ReadyImpliesFullState,
    UpdatesPropagate,
};
use super::{
    CheckResults, DEGRADED_WINDOW_SECS, PROPAGATION_WINDOW_SECS, Violation, connected_window,
    delivery_window, detection_window, is_reachable,
};
use crate::history::Condition::{
    Degraded, Healthy, Isolated, MaybeHealthy, Paused, PreviousRelease, Replaced, Running, Stall,
};
use crate::history::{HOSTS, History, ListedHealth, Lookup, LookupInterface, Node, Port};

pub(super) fn check_lookups(history: &History, results: &mut CheckResults) {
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
        check_availability(history, lookup, results);
        let Ok(answer) = &lookup.answer else { continue };
        for (&port, &listing) in answer {
            check_dead_not_reported_live(history, lookup, port, listing, results);
        }
        for (port, _) in
            long_lived_instances.iter().filter(|(_, instance)| instance.service == lookup.service)
        {
            let listing = answer.get(port).copied();
            check_ready_agent_knows_instance(history, lookup, **port, listing, results);
            let was_live = was_live_by_observer_and_port.entry((observer, **port)).or_default();
            *was_live = check_healthy_reported_live(history, lookup, **port, listing, *was_live, results);
        }
    }
}

/// Checks that an agent answers lookups once it has been connected to another host for a whole window.
/// Without this check, an agent could pass every other rule by never becoming ready.
fn check_availability(history: &History, lookup: &Lookup, results: &mut CheckResults) {
    let observer = lookup.observer;
    let mut peers = HOSTS.into_iter().filter(|&peer| peer != observer);
    if peers.any(|peer| connected_window(history, observer, peer, lookup.time).is_some()) {
        results.record_check(UpdatesPropagate, lookup.answer.is_ok(), || Violation {
            time: lookup.time.end,
            observer,
            subject: observer,
            description: format!(
                "{observer} fails a lookup over {:?}: {:?}",
                lookup.interface, lookup.answer
            ),
        });
    }
}

/// Checks guarantee 1: an instance must not be listed as live if its node or its process has been dead for a
/// whole window. If another node has had its address for that long, it must not even be offered as a
/// fallback.
fn check_dead_not_reported_live(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: ListedHealth,
    results: &mut CheckResults,
) {
    let observer = lookup.observer;
    let Some(instance) = history.instances.get(&port) else {
        let description = format!("{observer} lists port {port}, which was never registered");
        results.record_check(DeadNotReportedLive, false, || Violation {
            time: lookup.time.end,
            observer,
            subject: observer,
            description,
        });
        return;
    };
    let owner = instance.node;
    let Some(window) = detection_window(history, observer, owner, lookup.time) else { return };
    // A newly started agent adopts a peer's view of which nodes are live. That view is stale if the peer was
    // paused, and the previous release does not send it.
    if !history.was_true_throughout(Running(observer), window)
        && (history.was_true_on_any_host(Paused, window)
            || history.was_true_on_any_host(PreviousRelease, window))
    {
        return;
    }
    // When the previous release wakes from a pause, it spreads old heartbeats as new ones, which no peer can detect.
    // That can revive dozens of dead nodes at once, and each has to be found dead again.
    let long_window = lookup.time.extend_back(DEGRADED_WINDOW_SECS);
    if HOSTS.into_iter().any(|host| {
        history.was_true_during(PreviousRelease(host), long_window)
            && history.was_true_during(Paused(host), long_window)
    }) {
        return;
    }
    let mut check_listing = |holds, reason| {
        results.record_check(DeadNotReportedLive, holds, || {
            listing_violation(history, lookup, port, Some(listing), reason)
        });
    };
    if history.was_true_throughout(Replaced(owner), window)
        && !history.was_true_during(Isolated(observer), window)
    {
        check_listing(listing == ListedHealth::NotLive, "another node has taken its address");
    } else if !history.was_true_during(Running(owner), window) {
        check_listing(listing != ListedHealth::Live, "its node is dead");
    } else if delivery_window(history, observer, owner, lookup.time)
        .is_some_and(|window| !history.was_true_during(MaybeHealthy(port), window))
    {
        check_listing(listing != ListedHealth::Live, "it is unhealthy or out of service");
    }
}

/// Checks guarantee 3: an agent that has just started and answers a lookup must list every long-standing
/// instance, even if its own link is slow. DNS is exempt because it omits instances that are known but not
/// live.
fn check_ready_agent_knows_instance(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<ListedHealth>,
    results: &mut CheckResults,
) {
    let observer = lookup.observer;
    let owner = history.instances[&port].node;
    let window = lookup.time.extend_back(PROPAGATION_WINDOW_SECS);
    // The new agent may have fetched its state from any host, so the check applies only if every other host
    // was up to date.
    let mut state_sources =
        HOSTS.into_iter().filter(|&host| host != observer && history.was_true_during(Running(host), window));
    let is_guarantee_applicable = lookup.interface != LookupInterface::Dns
        && !history.was_true_throughout(Running(observer), window)
        && !history.was_true_during(Stall, window)
        && !history.was_true_during(Degraded(owner), window)
        && history.was_true_throughout(Healthy(port), window)
        && is_reachable(history, observer, owner, window)
        && state_sources.all(|source| {
            delivery_window(history, source, owner, lookup.time) == Some(window)
                && is_reachable(history, source, owner, window)
        });
    if is_guarantee_applicable {
        results.record_check(ReadyImpliesFullState, listing.is_some(), || {
            listing_violation(
                history,
                lookup,
                port,
                listing,
                "it was registered long before this agent started",
            )
        });
    }
}

/// Checks guarantees 2 and 4: an instance must be listed as live if it has been healthy and reachable for a
/// whole window.
///
/// `was_live` says whether the observer has listed the instance as live since the last disturbance. If so, a
/// wrong answer drops a live instance (guarantee 2), and otherwise the instance has failed to come back
/// (guarantee 4). Returns the new value of `was_live`.
fn check_healthy_reported_live(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<ListedHealth>,
    was_live: bool,
    results: &mut CheckResults,
) -> bool {
    let owner = history.instances[&port].node;
    let Some(window) = connected_window(history, lookup.observer, owner, lookup.time) else { return false };
    if !history.was_true_throughout(Healthy(port), window) {
        return false;
    }
    let guarantee = if was_live { LiveNotReportedDead } else { HealthyInstanceRecovers };
    // An agent that is cut off lists its own instances along with doubtful ones, and DNS can only mark the whole answer.
    let is_live = listing == Some(ListedHealth::Live)
        || (listing == Some(ListedHealth::Fallback) && lookup.observer == owner);
    results.record_check(guarantee, is_live, || {
        listing_violation(history, lookup, port, listing, "it is healthy and reachable")
    });
    was_live || is_live
}

fn listing_violation(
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
