//! Checks lookups and routes as a whole: an agent must answer when it can, and must not pass off the loss of
//! contact with other nodes as an empty result.

use std::collections::BTreeMap;

use super::bounds::{
    LOSSY_READY_SECS, ONE_WAY_SECS, PUSH_SECS, READY_SECS, REGROUPING_SECS, SILENCE_SECS, recovery_secs,
};
use super::cluster_model::{ClusterModel, Incarnation};
use super::deadlines::{Deadlines, DueTimes};
use super::findings::{Explanation, QuestionSubject};
use super::link_capacity::Bottleneck;
use super::{AnswerSource, CheckResults, Rule, Violation};
use crate::results::run_history::ClusterCondition::IncomingBlocked;
use crate::results::run_history::{HOSTS, ListedHealth, Lookup, LookupInterface, Node, Port, Route};
use crate::results::time_set::{ElapsedSecs, Span, TimeSet};

/// Checks one lookup. `expected` has the registered instances that match it.
pub(super) fn check_lookup(
    model: &ClusterModel<'_>,
    lookup: &Lookup,
    expected: &[Port],
    is_unusable_in_catalog: impl Fn(Port) -> bool,
    results: &mut CheckResults,
) {
    let Lookup { observer, interface, time, .. } = *lookup;
    let violation = |explanation, description| Violation {
        time: time.end,
        observer,
        subject: observer,
        description,
        explanation,
    };
    if must_answer(model, lookup, expected) {
        results.record_check(Rule::AgentAnswers, lookup.answer.is_ok(), || {
            violation(
                Explanation::Delay(answer_due_times(model, lookup)),
                format!("a lookup on {observer} over {interface:?} failed: {:?}", lookup.answer),
            )
        });
    }
    if let Err(error) = &lookup.answer
        && let Some(is_documented) = is_documented_refusal(model, lookup, error)
    {
        results.record_check(Rule::DocumentedRefusal, is_documented, || {
            violation(
                Explanation::Impossible,
                format!("{observer} refuses a lookup over {interface:?} with {error}"),
            )
        });
    }
    if let Some(port) = instance_that_forbids_empty_answer(model, lookup, expected) {
        // Many Consul clients ask for all instances, and drop the critical ones themselves.
        let is_emptied =
            |answer: &BTreeMap<_, _>| answer.values().all(|&health| health == ListedHealth::NotLive);
        let holds = !lookup.answer.as_ref().is_ok_and(is_emptied);
        results.record_check(Rule::LookupNotEmptied, holds, || {
            let instance = model.instances[&port].instance;
            // An agent that has yet to hear of a recovery has nothing to fall back on.
            let has_fallback = matches!(interface, LookupInterface::HttpLive | LookupInterface::Dns);
            let explanation = if has_fallback && is_unusable_in_catalog(port) {
                let path = model.path(observer, instance.node);
                Explanation::Delay(path.health.missed_at(time.start, recovery_secs(instance)))
            } else {
                Explanation::Impossible
            };
            violation(explanation, format!(
                "{observer} returns no usable instance over {interface:?}, although {} {port} of {} is healthy",
                instance.service, instance.node
            ))
        });
    }
}

/// Returns the due times of the answer that `lookup` did not get.
fn answer_due_times(model: &ClusterModel<'_>, lookup: &Lookup) -> DueTimes {
    let now = lookup.time.start;
    match model.nodes[&lookup.observer].incarnation_at(now) {
        Some(incarnation) if now < incarnation.ready_at => {
            readiness_deadline(model, lookup.observer, incarnation)
        }
        // Only the Consul API refuses to answer while it waits for lost peers.
        _ if matches!(
            lookup.interface,
            LookupInterface::ConsulHealth | LookupInterface::ConsulPassing | LookupInterface::ConsulDns
        ) =>
        {
            DueTimes::missed_at(now, REGROUPING_SECS)
        }
        _ => DueTimes::missed_at(now, 0.0),
    }
}

/// Returns whether the status in `error` is the one that tells clients to keep what they have and try again.
/// Returns `None` if the agent sent no status, for example because its port was closed.
fn is_documented_refusal(model: &ClusterModel<'_>, lookup: &Lookup, error: &str) -> Option<bool> {
    let is_rcode = error.bytes().all(|byte| byte.is_ascii_uppercase());
    let status = error.strip_prefix("http status: ").or(is_rcode.then_some(error))?;
    let is_stopping = !model.nodes[&lookup.observer].running.covers(lookup.time);
    Some(match lookup.interface {
        LookupInterface::Dns | LookupInterface::ConsulDns => status == "SERVFAIL",
        LookupInterface::HttpCatalog | LookupInterface::HttpLive | LookupInterface::Events => status == "503",
        LookupInterface::ConsulHealth | LookupInterface::ConsulPassing => {
            status == "500" || (status == "503" && is_stopping)
        }
        LookupInterface::ConsulAgent => status == "503" && is_stopping,
    })
}

/// Returns whether an error is ruled out. Without this, an agent could pass every other rule by never
/// answering.
fn must_answer(model: &ClusterModel<'_>, lookup: &Lookup, expected: &[Port]) -> bool {
    let Lookup { observer, interface, time, .. } = *lookup;
    let timeline = &model.nodes[&observer];
    let Some(incarnation) = timeline.incarnation_at(time.start) else { return false };
    if interface == LookupInterface::Events
        || !timeline.running.covers(time)
        || timeline.paused.overlaps(time)
        || model.stalls.overlaps(time)
    {
        return false;
    }
    if time.start < incarnation.ready_at + PUSH_SECS {
        return time.start < incarnation.ready_at
            && readiness_deadline(model, observer, incarnation).late_at < time.start;
    }
    // The Consul API fails rather than give an answer that isolation has emptied.
    let has_contact = || {
        HOSTS.into_iter().any(|peer| peer != observer && model.knowledge(observer, peer, time).is_in_contact)
    };
    let must_be_live = |&port: &Port| {
        let owner = model.instances[&port].instance.node;
        is_passing(model, observer, port, time)
            && (owner == observer || model.knowledge(observer, owner, time).is_in_contact)
    };
    match interface {
        LookupInterface::ConsulHealth | LookupInterface::ConsulPassing | LookupInterface::ConsulDns => {
            (has_contact() && !may_await_lost_peers(model, observer, time))
                || expected.iter().any(must_be_live)
        }
        // NXDOMAIN would deny the instances of a host whose state the agent has not received since its start.
        LookupInterface::Dns => {
            HOSTS.into_iter().all(|host| model.knowledge(observer, host, time).is_owner_remembered())
                || instance_that_forbids_empty_answer(model, lookup, expected).is_some()
        }
        LookupInterface::HttpCatalog
        | LookupInterface::HttpLive
        | LookupInterface::ConsulAgent
        | LookupInterface::Events => true,
    }
}

/// Returns whether `observer` may count as cut off although it has a peer. After contact resumes, it cannot
/// tell the peers that died from those that have yet to reappear. A bad link can also silence its only peer.
fn may_await_lost_peers(model: &ClusterModel<'_>, observer: Node, request: Span) -> bool {
    let timeline = &model.nodes[&observer];
    let without_peers = times_after_losing_last_peer(model, observer);
    let mut losses_of_contact =
        timeline.isolated.spans().chain(timeline.long_pauses.spans()).chain(without_peers.spans());
    losses_of_contact.any(|loss| loss.end <= request.end && request.start <= loss.end + REGROUPING_SECS)
        || (timeline.isolated.overlaps(request)
            && model.capacity.limited_at(Bottleneck::Link(observer)).overlaps(request))
}

/// Returns the times at which no other node was active, unless the last ones had announced their departure.
/// To `observer`, that looks exactly like a failure of its own network.
fn times_after_losing_last_peer(model: &ClusterModel<'_>, observer: Node) -> TimeSet {
    let peers = || model.nodes.iter().filter(|(node, _)| **node != observer).map(|(_, timeline)| timeline);
    let with_peers: TimeSet = peers().flat_map(|peer| peer.active.spans()).collect();
    let began_without_notice = |gap: &Span| {
        let just_before = Span::at(gap.start).extend_into_past(SILENCE_SECS);
        peers().any(|peer| peer.active.overlaps(just_before) && !peer.departed.overlaps(*gap))
    };
    with_peers.complement().spans().filter(began_without_notice).collect()
}

/// Returns the time by which a starting agent has been able to reach some host for long enough to be ready.
fn readiness_deadline(model: &ClusterModel<'_>, observer: Node, incarnation: Incarnation) -> DueTimes {
    let timeline = &model.nodes[&observer];
    let obstacles = timeline.paused.union(&model.stalls).union(&model.cold_start_deferred[&observer]);
    let backlog = &model.state_backlogs[&observer];
    let mut deadlines = Deadlines::default();
    for peer in HOSTS.into_iter().filter(|&peer| peer != observer) {
        let lossy = model.lossy_times(observer, peer);
        let peer = &model.nodes[&peer];
        let separated = timeline.isolated.symmetric_difference(&peer.isolated);
        let reachable: TimeSet = peer.running.minus(&peer.paused).minus(&separated).minus(&obstacles);
        deadlines = deadlines.or_behind(backlog, reachable.minus(&lossy), READY_SECS).or_behind(
            backlog,
            reachable,
            LOSSY_READY_SECS,
        );
    }
    deadlines.due_times(incarnation.process.start, 0.0)
}

/// Returns an instance that the observer last knew to be healthy, if that rules out an empty answer.
///
/// Native lookups must fall back on such an instance. The Consul API has no fallback, so an agent that is cut
/// off from all others must give an error.
fn instance_that_forbids_empty_answer(
    model: &ClusterModel<'_>,
    lookup: &Lookup,
    expected: &[Port],
) -> Option<Port> {
    let Lookup { observer, interface, time, .. } = *lookup;
    let mut on_hosts = expected.iter().copied().filter(|port| !model.instances[port].instance.node.is_pod());
    match interface {
        LookupInterface::HttpLive | LookupInterface::Dns => on_hosts.find(|port| {
            let truth = &model.instances[port];
            let knowledge = model.knowledge(observer, truth.instance.node, time);
            !truth.maybe_unusable.overlaps(knowledge.window)
        }),
        LookupInterface::ConsulHealth | LookupInterface::ConsulPassing | LookupInterface::ConsulDns => {
            let isolation =
                model.nodes[&observer].alone.span_at(time.end).filter(|span| span.start <= time.start)?;
            let is_remote_and_healthy = |&port: &Port| {
                let owner = model.instances[&port].instance.node;
                (is_passing(model, observer, port, time)
                    && ran_until_isolation(model, observer, owner, isolation, time))
                    || was_live_until_isolation(model, observer, port, time)
            };
            let healthy: Vec<_> = on_hosts.filter(is_remote_and_healthy).collect();
            let first = *healthy.first()?;
            // An agent loses its peers one by one. Until it has lost the last, it cannot know that it is alone.
            let knowledge = model.knowledge(observer, model.instances[&first].instance.node, time);
            let has_no_pods = !model
                .nodes
                .iter()
                .any(|(node, pod)| node.is_pod() && pod.process.overlaps(knowledge.window));
            let is_on_every_peer = healthy.len() == HOSTS.len() - 1 && has_no_pods;
            (is_on_every_peer || has_noticed_isolation(model, observer, isolation, time)).then_some(first)
        }
        LookupInterface::HttpCatalog | LookupInterface::ConsulAgent | LookupInterface::Events => None,
    }
}

/// Returns whether `observer` has heard from nobody for long enough to know that it is alone.
fn has_noticed_isolation(model: &ClusterModel<'_>, observer: Node, isolation: Span, request: Span) -> bool {
    model.nodes[&observer].active.first_stretch_end(isolation.start, SILENCE_SECS) <= request.start
}

/// Returns when `observer` must know that it is cut off. While messages still arrive, it first has to rule
/// out that its own were merely lost.
fn isolation_warning_deadline(
    model: &ClusterModel<'_>,
    observer: Node,
    isolation: Span,
    request: Span,
) -> DueTimes {
    let is_deaf = model.history.times(IncomingBlocked).span_at(request.start).is_some();
    let deadline_secs = if is_deaf { SILENCE_SECS } else { ONE_WAY_SECS };
    Deadlines::default()
        .or(model.nodes[&observer].active.clone(), deadline_secs)
        .due_times(isolation.start, 0.0)
}

/// Returns whether every state of the instance that `observer` may have is passing.
fn is_passing(model: &ClusterModel<'_>, observer: Node, port: Port, request: Span) -> bool {
    let truth = &model.instances[&port];
    !truth.maybe_not_passing.overlaps(model.knowledge(observer, truth.instance.node, request).window)
}

/// Returns whether `observer` itself listed a remote instance as live just before it was isolated, and nothing
/// has happened to the instance since. This holds even if a backlog of updates keeps the horizon far back.
fn was_live_until_isolation(model: &ClusterModel<'_>, observer: Node, port: Port, request: Span) -> bool {
    let observer_times = &model.nodes[&observer];
    let truth = &model.instances[&port];
    let owner = truth.instance.node;
    let mut views = observer_times.last_views_before_isolation.iter();
    let Some(view) = views.rfind(|view| view.at <= request.start) else { return false };
    let since = Span { start: view.at, end: request.end }.extend_into_past(PUSH_SECS);
    owner != observer
        && view.live.contains(&port)
        && observer_times.isolated.covers(Span { start: view.isolated_at, end: request.end })
        && observer_times.process.covers(since)
        // A node that had just failed was still listed as live.
        && model.nodes[&owner].active.covers(since.extend_into_past(SILENCE_SECS))
        && !model.path(observer, owner).forgettable.overlaps(since)
        && !truth.maybe_not_passing.overlaps(since)
}

/// Returns whether `observer` was in contact with another node `owner` until `isolation` began, and whether
/// both have been running since.
fn ran_until_isolation(
    model: &ClusterModel<'_>,
    observer: Node,
    owner: Node,
    isolation: Span,
    request: Span,
) -> bool {
    let observer_times = &model.nodes[&observer];
    let Some(partition) = observer_times.isolated.span_at(isolation.start) else { return false };
    let just_before = partition.start.next_down();
    let since = Span { start: just_before, end: request.end };
    observer != owner
        && observer_times.process.covers(since)
        && model.nodes[&owner].running.covers(since)
        && !model.nodes[&owner].long_pauses.overlaps(since)
        && model.knowledge(observer, owner, Span::at(just_before)).is_in_contact
}

pub(super) fn check_routes(model: &ClusterModel<'_>, results: &mut CheckResults) {
    let mut last_warnings = BTreeMap::new();
    for route in model.history.routes.iter().filter(|route| model.is_under_test(route.observer, route.time)) {
        let warned_at = last_warnings.get(&route.observer).copied();
        results.record_answer(AnswerSource::Route, |results| check_route(model, route, warned_at, results));
        if route.has_warning {
            last_warnings.insert(route.observer, route.time.start);
        }
    }
}

/// Checks that keys are routed to every host that is in contact. An agent that is cut off must keep the hosts
/// that it last had, because it would otherwise claim every key for itself, and must warn of that.
fn check_route(
    model: &ClusterModel<'_>,
    route: &Route,
    warned_at: Option<ElapsedSecs>,
    results: &mut CheckResults,
) {
    let Route { observer, time, .. } = *route;
    let violation = |explanation, description| Violation {
        time: time.end,
        observer,
        subject: observer,
        description,
        explanation,
    };
    let knowledge_of = |host| model.knowledge(observer, host, time);
    let question = |about| model.question(observer, time, AnswerSource::Route, about);
    let isolation = model.nodes[&observer].alone.span_at(time.end);
    let was_lost = |&host: &Node| {
        isolation.is_some_and(|isolation| {
            knowledge_of(host).is_owner_remembered()
                && ran_until_isolation(model, observer, host, isolation, time)
        })
    };
    let lost: Vec<_> = HOSTS.into_iter().filter(was_lost).collect();
    // An agent that loses its only peer takes over that peer's keys.
    let isolation = isolation.filter(|_| lost.len() >= 2);
    results.track(question(QuestionSubject::RouteWarning), time.end, |results| {
        let due = isolation.map(|isolation| isolation_warning_deadline(model, observer, isolation, time));
        if let Some(due) = due.filter(|due| due.late_at <= time.start) {
            results.record_check(Rule::RouteKeepsNodes, route.has_warning, || {
                violation(
                    if warned_at >= Some(due.late_at) {
                        Explanation::Impossible
                    } else {
                        Explanation::Delay(due)
                    },
                    format!("{observer} routes keys without a warning, although it is cut off"),
                )
            });
        }
    });
    for host in HOSTS {
        results.track(question(QuestionSubject::RouteTo(host)), time.end, |results| {
            let knowledge = knowledge_of(host);
            if knowledge.is_in_contact || (isolation.is_some() && lost.contains(&host)) {
                results.record_check(Rule::RouteKeepsNodes, route.hosts.contains(&host), || {
                    let is_live = |(port, health): (&Port, &ListedHealth)| {
                        *health == ListedHealth::Live
                            && model.history.instances.get(port).is_some_and(|instance| instance.node == host)
                    };
                    let has_no_doubt = host == observer
                        || (knowledge.is_inherited
                            && model.catalog_always(observer, time, |catalog| catalog.iter().any(is_live)));
                    let explanation = if knowledge.is_in_contact && !has_no_doubt {
                        Explanation::Delay(knowledge.deadlines().missed_at(time.start, 0.0))
                    } else {
                        Explanation::Impossible
                    };
                    violation(explanation, format!("{observer} routes no keys to {host}, which is running"))
                });
            }
        });
    }
}
