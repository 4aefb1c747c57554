//! Guarantees 1 to 4: what service lookups may and must contain.

use std::collections::BTreeMap;

use super::Guarantee::{DeadIsNotLive, HealthyComesBack, LiveIsNotDead, ReadyMeansInformed, UpdatesFlow};
use super::{
    LONG_WINDOW, Verdict, Violation, WINDOW, connected_window, delivery_window, detection_window,
    is_reachable,
};
use crate::history::Condition::{
    Degraded, Healthy, Isolated, MaybeHealthy, Paused, PreviousRelease, Replaced, Running, Stall,
};
use crate::history::{HOSTS, History, Interface, Listing, Lookup, Node, Port};

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    let mut was_live = BTreeMap::<(Node, Port), bool>::new();
    let permanent: Vec<_> = history
        .instances
        .iter()
        .filter(|(port, instance)| {
            !instance.node.is_pod()
                && history.spans_of(Healthy(**port)).iter().any(|span| span.end - span.start > WINDOW)
        })
        .collect();
    for lookup in &history.lookups {
        let observer = lookup.observer;
        if !history.always(Running(observer), lookup.time)
            || history.ever(PreviousRelease(observer), lookup.time)
        {
            continue;
        }
        check_availability(history, lookup, verdict);
        let Ok(answer) = &lookup.answer else { continue };
        for (&port, &listing) in answer {
            check_dead(history, lookup, port, listing, verdict);
        }
        for (port, _) in permanent.iter().filter(|(_, instance)| instance.service == lookup.service) {
            let listing = answer.get(port).copied();
            check_informed(history, lookup, **port, listing, verdict);
            let was_live = was_live.entry((observer, **port)).or_default();
            *was_live = check_live(history, lookup, **port, listing, *was_live, verdict);
        }
    }
}

/// An agent that has been connected to another host for a whole window must answer. Otherwise, an agent could pass
/// every other rule by never becoming ready.
fn check_availability(history: &History, lookup: &Lookup, verdict: &mut Verdict) {
    let observer = lookup.observer;
    let mut peers = HOSTS.into_iter().filter(|&peer| peer != observer);
    if peers.any(|peer| connected_window(history, observer, peer, lookup.time).is_some()) {
        verdict.judge(UpdatesFlow, lookup.answer.is_ok(), || Violation {
            time: lookup.time.end,
            observer,
            subject: observer,
            text: format!("{observer} fails a lookup over {:?}: {:?}", lookup.interface, lookup.answer),
        });
    }
}

/// Guarantee 1: an instance is not live if its node or its process has been dead for a whole window. It is not even a
/// fallback if another node has had its address for that long.
fn check_dead(history: &History, lookup: &Lookup, port: Port, listing: Listing, verdict: &mut Verdict) {
    let observer = lookup.observer;
    let Some(instance) = history.instances.get(&port) else {
        let text = format!("{observer} lists port {port}, which was never registered");
        return verdict.judge(DeadIsNotLive, false, || Violation {
            time: lookup.time.end,
            observer,
            subject: observer,
            text,
        });
    };
    let owner = instance.node;
    let Some(window) = detection_window(history, observer, owner, lookup.time) else { return };
    // A newcomer adopts the view of a peer. That view is stale after a pause, and the previous release does not send it.
    if !history.always(Running(observer), window)
        && (history.ever_on_any_host(Paused, window) || history.ever_on_any_host(PreviousRelease, window))
    {
        return;
    }
    // When the previous release wakes from a pause, it spreads old heartbeats as new ones, which no peer can detect.
    // That can revive dozens of dead nodes at once, and each has to be found dead again.
    let long = lookup.time.extend_back(LONG_WINDOW);
    if HOSTS
        .into_iter()
        .any(|host| history.ever(PreviousRelease(host), long) && history.ever(Paused(host), long))
    {
        return;
    }
    let mut judge = |holds, reason| {
        verdict.judge(DeadIsNotLive, holds, || violation(history, lookup, port, Some(listing), reason));
    };
    if history.always(Replaced(owner), window) && !history.ever(Isolated(observer), window) {
        judge(listing == Listing::NotLive, "another node has taken its address");
    } else if !history.ever(Running(owner), window) {
        judge(listing != Listing::Live, "its node is dead");
    } else if delivery_window(history, observer, owner, lookup.time)
        .is_some_and(|window| !history.ever(MaybeHealthy(port), window))
    {
        judge(listing != Listing::Live, "it is unhealthy or out of service");
    }
}

/// Guarantee 3: an agent that has just started and gives an answer knows every long-standing instance, even if its own
/// link is slow. DNS is exempt because it omits instances that are known but not live.
fn check_informed(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<Listing>,
    verdict: &mut Verdict,
) {
    let observer = lookup.observer;
    let owner = history.instances[&port].node;
    let window = lookup.time.extend_back(WINDOW);
    // Any host may be the source of the newcomer's state, so every other host has to be up to date.
    let mut sources =
        HOSTS.into_iter().filter(|&host| host != observer && history.ever(Running(host), window));
    let applies = lookup.interface != Interface::Dns
        && !history.always(Running(observer), window)
        && !history.ever(Stall, window)
        && !history.ever(Degraded(owner), window)
        && history.always(Healthy(port), window)
        && is_reachable(history, observer, owner, window)
        && sources.all(|source| {
            delivery_window(history, source, owner, lookup.time) == Some(window)
                && is_reachable(history, source, owner, window)
        });
    if applies {
        verdict.judge(ReadyMeansInformed, listing.is_some(), || {
            violation(history, lookup, port, listing, "it was registered long before this agent started")
        });
    }
}

/// Guarantees 2 and 4: an instance is live if it has been healthy and reachable for a whole window.
///
/// `was_live` says whether the observer has been seen to get this right since the last disturbance. If so, a wrong answer
/// drops a live instance (guarantee 2), and otherwise the instance has failed to come back (guarantee 4). Returns the new
/// value of `was_live`.
fn check_live(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<Listing>,
    was_live: bool,
    verdict: &mut Verdict,
) -> bool {
    let owner = history.instances[&port].node;
    let Some(window) = connected_window(history, lookup.observer, owner, lookup.time) else { return false };
    if !history.always(Healthy(port), window) {
        return false;
    }
    let guarantee = if was_live { LiveIsNotDead } else { HealthyComesBack };
    // An agent that is cut off lists its own instances along with doubtful ones, and DNS can only mark the whole answer.
    let is_live =
        listing == Some(Listing::Live) || (listing == Some(Listing::Fallback) && lookup.observer == owner);
    verdict.judge(guarantee, is_live, || {
        violation(history, lookup, port, listing, "it is healthy and reachable")
    });
    was_live || is_live
}

fn violation(
    history: &History,
    lookup: &Lookup,
    port: Port,
    listing: Option<Listing>,
    reason: &str,
) -> Violation {
    let Lookup { observer, interface, service, .. } = *lookup;
    let owner = history.instances[&port].node;
    let listing = match listing {
        Some(Listing::Live) => "live",
        Some(Listing::Fallback) => "a fallback",
        Some(Listing::NotLive) => "not live",
        None => "absent",
    };
    let text = format!(
        "{observer} reports {service} {port} of {owner} as {listing} over {interface:?}, although {reason}"
    );
    Violation { time: lookup.time.end, observer, subject: owner, text }
}
