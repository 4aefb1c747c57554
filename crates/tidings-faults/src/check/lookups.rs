//! Guarantees 1 to 4: what service lookups may and must contain.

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

pub(super) fn check_lookups(history: &History, verdict: &mut CheckResults) {
    let mut was_live = BTreeMap::<(Node, Port), bool>::new();
    let permanent: Vec<_> = history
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
        check_availability(history, lookup, verdict);
        let Ok(answer) = &lookup.answer else { continue };
        for (&port, &listing) in answer {
            check_dead_not_reported_live(history, lookup, port, listing, verdict);
        }
        for (port, _) in permanent.iter().filter(|(_, instance)| instance.service == lookup.service) {
            let listing = answer.get(port).copied();
            check_ready_agent_knows_instance(history, lookup, **port, listing, verdict);
            let was_live = was_live.entry((observer, **port)).or_default();
            *was_live = check_healthy_reported_live(history, lookup, **port, listing, *was_live, verdict);
        }
    }
}

/// An agent that has been connected to another host for a whole window must answer. Otherwise, an agent could pass
/// every other rule by never becoming ready.
fn check_availability(history: &History, lookup: &Lookup, verdict: &mut CheckResults) {
    let observer = lookup.observer;
    let mut peers = HOSTS.into_iter().filter(|&peer| peer != observer);
    if peers.any(|peer| connected_window(history, observer, peer, lookup.time).is_some()) {
        verdict.record_check(UpdatesPropagate, lookup.answer.is_ok(), || Violation {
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

/// Guarantee 1: an instance is not live if its node or its process has been dead for a whole window. It is not even a
/// fallback if another node has had its address for that long.
fn check_dead_not_reported_live(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: ListedHealth,
    verdict: &mut CheckResults,
) {
    let observer = lookup.observer;
    let Some(instance) = history.instances.get(&port) else {
        let text = format!("{observer} lists port {port}, which was never registered");
        return verdict.record_check(DeadNotReportedLive, false, || Violation {
            time: lookup.time.end,
            observer,
            subject: observer,
            description: text,
        });
    };
    let owner = instance.node;
    let Some(window) = detection_window(history, observer, owner, lookup.time) else { return };
    // A newcomer adopts the view of a peer. That view is stale after a pause, and the previous release does not send it.
    if !history.was_true_throughout(Running(observer), window)
        && (history.was_true_on_any_host(Paused, window)
            || history.was_true_on_any_host(PreviousRelease, window))
    {
        return;
    }
    // When the previous release wakes from a pause, it spreads old heartbeats as new ones, which no peer can detect.
    // That can revive dozens of dead nodes at once, and each has to be found dead again.
    let long = lookup.time.extend_back(DEGRADED_WINDOW_SECS);
    if HOSTS.into_iter().any(|host| {
        history.was_true_during(PreviousRelease(host), long) && history.was_true_during(Paused(host), long)
    }) {
        return;
    }
    let mut judge = |holds, reason| {
        verdict.record_check(DeadNotReportedLive, holds, || {
            listing_violation(history, lookup, port, Some(listing), reason)
        });
    };
    if history.was_true_throughout(Replaced(owner), window)
        && !history.was_true_during(Isolated(observer), window)
    {
        judge(listing == ListedHealth::NotLive, "another node has taken its address");
    } else if !history.was_true_during(Running(owner), window) {
        judge(listing != ListedHealth::Live, "its node is dead");
    } else if delivery_window(history, observer, owner, lookup.time)
        .is_some_and(|window| !history.was_true_during(MaybeHealthy(port), window))
    {
        judge(listing != ListedHealth::Live, "it is unhealthy or out of service");
    }
}

/// Guarantee 3: an agent that has just started and gives an answer knows every long-standing instance, even if its own
/// link is slow. DNS is exempt because it omits instances that are known but not live.
fn check_ready_agent_knows_instance(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<ListedHealth>,
    verdict: &mut CheckResults,
) {
    let observer = lookup.observer;
    let owner = history.instances[&port].node;
    let window = lookup.time.extend_back(PROPAGATION_WINDOW_SECS);
    // Any host may be the source of the newcomer's state, so every other host has to be up to date.
    let mut sources =
        HOSTS.into_iter().filter(|&host| host != observer && history.was_true_during(Running(host), window));
    let applies = lookup.interface != LookupInterface::Dns
        && !history.was_true_throughout(Running(observer), window)
        && !history.was_true_during(Stall, window)
        && !history.was_true_during(Degraded(owner), window)
        && history.was_true_throughout(Healthy(port), window)
        && is_reachable(history, observer, owner, window)
        && sources.all(|source| {
            delivery_window(history, source, owner, lookup.time) == Some(window)
                && is_reachable(history, source, owner, window)
        });
    if applies {
        verdict.record_check(ReadyImpliesFullState, listing.is_some(), || {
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

/// Guarantees 2 and 4: an instance is live if it has been healthy and reachable for a whole window.
///
/// `was_live` says whether the observer has been seen to get this right since the last disturbance. If so, a wrong answer
/// drops a live instance (guarantee 2), and otherwise the instance has failed to come back (guarantee 4). Returns the new
/// value of `was_live`.
fn check_healthy_reported_live(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<ListedHealth>,
    was_live: bool,
    verdict: &mut CheckResults,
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
    verdict.record_check(guarantee, is_live, || {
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
    let listing = match listing {
        Some(ListedHealth::Live) => "live",
        Some(ListedHealth::Fallback) => "a fallback",
        Some(ListedHealth::NotLive) => "not live",
        None => "absent",
    };
    let text = format!(
        "{observer} reports {service} {port} of {owner} as {listing} over {interface:?}, although {reason}"
    );
    Violation { time: lookup.time.end, observer, subject: owner, description: text }
}
