//! When an agent must answer, and what it must answer while it is cut off.

use super::*;
use crate::results::run_history::LookupInterface::{ConsulHealth, ConsulPassing, Dns, HttpLive};
use crate::results::run_history::Route;

#[test]
fn a_starting_agent_becomes_ready_in_time() {
    let starting = |secs_ago| Scenario::new().down(OBSERVER, ago(50.0, secs_ago)).never_ready(OBSERVER);
    assert_eq!(starting(11.0).fails(HttpLive), Accepted);
    assert_eq!(starting(13.0).fails(HttpLive), Breaks(AgentAnswers));
    assert_eq!(starting(13.0).cut_off(OBSERVER, since(20.0)).fails(HttpLive), Accepted);
    assert_eq!(starting(13.0).with(Degraded(BYSTANDER), since(20.0)).fails(HttpLive), Breaks(AgentAnswers));
}

#[test]
fn a_joiner_waits_a_minute_for_the_last_established_member_only_if_it_could_have_met_it() {
    let judge_joiner = |started_ago, members_lost_ago| {
        let lose = |scenario: Scenario, &host| scenario.down(host, since(members_lost_ago));
        // The only peer that comes back has nobody to join either.
        let scenario = HOSTS[2..]
            .iter()
            .fold(Scenario::new(), lose)
            .with(Seedless(OWNER), since(NOW))
            .down(OWNER, ago(100.0, 30.0));
        scenario.down(OBSERVER, ago(100.0, started_ago)).never_ready(OBSERVER).fails(HttpLive)
    };
    assert_eq!(judge_joiner(72.0, 71.0), Accepted);
    assert_eq!(judge_joiner(74.0, 73.0), Breaks(AgentAnswers));
    assert_eq!(judge_joiner(70.0, 71.0), Breaks(AgentAnswers));
}

#[test]
fn joiners_also_wait_if_the_remaining_established_member_is_out_of_reach() {
    let lose = |scenario: Scenario, &host| scenario.down(host, since(40.0));
    let scenario = HOSTS[3..].iter().fold(Scenario::new(), lose);
    let joining =
        scenario.down(OWNER, ago(100.0, 41.0)).down(OBSERVER, ago(100.0, 41.0)).never_ready(OBSERVER);
    let judge_joiners = |scenario: &Scenario| {
        let mut history = scenario.history_with_lookup(HttpLive, Err("503"));
        history.lookups.retain(|lookup| lookup.observer != OWNER);
        judge(&history)
    };
    assert_eq!(judge_joiners(&joining), Breaks(AgentAnswers));
    assert_eq!(judge_joiners(&joining.cut_off(BYSTANDER, since(50.0))), Accepted);

    // A joiner on the other side cannot tell the observer that a cluster exists.
    let (last_member, far_joiner) = (HOSTS[3], HOSTS[4]);
    let late_joiners = Scenario::new()
        .down(last_member, since(45.0))
        .down(far_joiner, ago(100.0, 46.0))
        .down(OWNER, ago(100.0, 41.0))
        .down(OBSERVER, ago(100.0, 41.0))
        .never_ready(OBSERVER)
        .cut_off(BYSTANDER, since(50.0))
        .cut_off(far_joiner, since(50.0));
    let mut history = late_joiners.history_with_lookup(HttpLive, Err("503"));
    history.lookups.retain(|lookup| ![OWNER, far_joiner].contains(&lookup.observer));
    assert_eq!(judge(&history), Breaks(AgentAnswers));
}

#[test]
fn a_refusal_has_the_status_that_makes_clients_try_again() {
    let starting = Scenario::new().down(OBSERVER, ago(50.0, 1.0)).never_ready(OBSERVER);
    for (interface, documented, other) in [
        (HttpLive, "http status: 503", "http status: 404"),
        (ConsulHealth, "http status: 500", "http status: 503"),
        (Dns, "SERVFAIL", "REFUSED"),
    ] {
        let judge_error = |error| judge(&starting.history_with_lookup(interface, Err(error)));
        assert_eq!(judge_error(documented), Accepted);
        assert_eq!(judge_error(other), Breaks(DocumentedRefusal));
        assert_eq!(judge_error("Connection refused"), Accepted);
    }
}

#[test]
fn dns_may_fail_only_instead_of_denying_the_instances_of_an_unknown_host() {
    let restarted = Scenario::new().down(OBSERVER, ago(21.0, 20.0));
    assert_eq!(restarted.clone().out(Outage::Exit, since(30.0)).fails(Dns), Breaks(AgentAnswers));
    let without_owner = restarted.with(LowLimits(OBSERVER), since(NOW)).with(Ballast(OWNER), since(30.0));
    let without_owner = without_owner.with(Rejecting { observer: OBSERVER, owner: OWNER }, since(20.0));
    assert_eq!(without_owner.fails(Dns), Accepted);
    assert_eq!(without_owner.fails(HttpLive), Breaks(AgentAnswers));
    let elsewhere = without_owner.with_instance(|instance| instance.node = BYSTANDER);
    assert_eq!(elsewhere.fails(Dns), Breaks(AgentAnswers));
}

#[test]
fn a_cut_off_agent_falls_back_on_native_interfaces() {
    let cut_off = Scenario::new().cut_off(OBSERVER, since(10.0));
    for interface in [HttpLive, Dns] {
        assert_eq!(cut_off.lists(interface, DOUBTFUL), Accepted);
        assert_eq!(cut_off.lists(interface, ABSENT), Breaks(LookupNotEmptied));
        assert_eq!(cut_off.fails(interface), Breaks(AgentAnswers));
    }
}

#[test]
fn a_cut_off_agent_gives_consul_clients_an_error_instead_of_an_empty_list() {
    let cut_off = Scenario::new().cut_off(OBSERVER, since(10.0));
    assert_eq!(cut_off.lists(ConsulPassing, ABSENT), Breaks(LookupNotEmptied));
    assert_eq!(cut_off.lists(ConsulHealth, NOT_LIVE), Breaks(LookupNotEmptied));
    assert_eq!(cut_off.fails(ConsulPassing), Accepted);
    let local = cut_off.clone().with_instance(|instance| instance.node = OBSERVER);
    assert_eq!(local.fails(ConsulPassing), Breaks(AgentAnswers));
    assert_eq!(cut_off.out(Outage::Exit, since(30.0)).lists(ConsulPassing, ABSENT), Accepted);
    // An agent that still has peers cannot tell that the owner is running.
    let owner_cut_off = Scenario::new().cut_off(OWNER, since(10.0));
    assert_eq!(owner_cut_off.lists(ConsulPassing, ABSENT), Accepted);
    assert_eq!(owner_cut_off.fails(ConsulPassing), Breaks(AgentAnswers));
}

#[test]
fn after_a_partition_an_error_may_briefly_replace_only_an_empty_list() {
    let healed = |secs_ago| Scenario::new().cut_off(OBSERVER, ago(50.0, secs_ago));
    assert_eq!(healed(12.0).down(OWNER, since(40.0)).fails(ConsulPassing), Accepted);
    assert_eq!(healed(14.0).down(OWNER, since(40.0)).fails(ConsulPassing), Breaks(AgentAnswers));
    assert_eq!(healed(12.0).fails(ConsulPassing), Breaks(AgentAnswers));
}

#[test]
fn the_loss_of_every_peer_counts_as_a_partition_unless_they_departed() {
    let peers_return = |secs_ago| {
        let owner_down = Scenario::new().down(OWNER, since(50.0));
        HOSTS[2..].iter().fold(owner_down, |scenario, &host| scenario.down(host, ago(60.0, secs_ago)))
    };
    assert_eq!(peers_return(11.0).fails(ConsulPassing), Accepted);
    assert_eq!(peers_return(15.0).fails(ConsulPassing), Breaks(AgentAnswers));
    let departed = peers_return(11.0).with(Departed(OWNER), since(50.0));
    assert_eq!(departed.fails(ConsulPassing), Breaks(AgentAnswers));
}

#[test]
fn a_service_on_every_peer_is_not_even_briefly_empty() {
    let mut history =
        Scenario::new().cut_off(OBSERVER, since(3.0)).history_with_lookup(ConsulPassing, Ok(ABSENT));
    assert_eq!(judge(&history), Accepted);
    for (port, &host) in (PORT + 1..).zip(&HOSTS[2..]) {
        history.instances.insert(port, Instance::plain(host, Service::Web, CheckKind::Http));
        history.add_span(Registered(port), 0.0, DISTANT_FUTURE);
    }
    assert_eq!(judge(&history), Breaks(LookupNotEmptied));
}

#[test]
fn routes_keep_the_nodes_that_are_running() {
    let routes_without_owner = |scenario: Scenario| {
        let mut history = scenario.history();
        let hosts = HOSTS.into_iter().filter(|&host| host != OWNER).collect();
        history.routes.push(Route { observer: OBSERVER, time: Span::at(NOW), hosts, has_warning: true });
        judge(&history)
    };
    assert_eq!(routes_without_owner(Scenario::new()), Breaks(RouteKeepsNodes));
    assert_eq!(routes_without_owner(Scenario::new().cut_off(OBSERVER, since(10.0))), Breaks(RouteKeepsNodes));
    assert_eq!(routes_without_owner(Scenario::new().cut_off(OWNER, since(10.0))), Accepted);
}

#[test]
fn the_routes_of_a_cut_off_agent_carry_a_warning() {
    let judge_route = |cut_off_secs, has_warning| {
        let mut history = Scenario::new().cut_off(OBSERVER, since(cut_off_secs)).history();
        history.routes.push(Route {
            observer: OBSERVER,
            time: Span::at(NOW),
            hosts: HOSTS.into(),
            has_warning,
        });
        judge(&history)
    };
    assert_eq!(judge_route(10.0, true), Accepted);
    assert_eq!(judge_route(10.0, false), Breaks(RouteKeepsNodes));
    assert_eq!(judge_route(1.0, false), Accepted);
}

#[test]
fn isolation_in_either_direction_may_not_empty_a_lookup() {
    let partition = since(10.0);
    let cannot_send = Scenario::new()
        .with(Isolated(OBSERVER), partition)
        .with(CutOff(OBSERVER), partition)
        .with(OutgoingBlocked, partition);
    assert_eq!(cannot_send.lists(ConsulPassing, ABSENT), Breaks(LookupNotEmptied));
    assert_eq!(cannot_send.lists(HttpLive, ABSENT), Breaks(LookupNotEmptied));
    let cannot_receive = Scenario::new().cut_off_one_way(OBSERVER, partition);
    assert_eq!(cannot_receive.lists(ConsulPassing, ABSENT), Breaks(LookupNotEmptied));
}

#[test]
fn a_backlog_does_not_excuse_emptying_a_list_that_was_live() {
    let scenario = Scenario::new()
        .out(Outage::Maintenance, ago(50.0, 15.0))
        .with(SlowLink { node: OWNER, kbit_per_sec: 200 }, since(60.0))
        .with(Ballast(OWNER), since(60.0))
        .cut_off(OBSERVER, since(10.0));
    let mut history = scenario.history_with_lookup(ConsulPassing, Ok(ABSENT));
    assert_eq!(judge(&history), Accepted);
    history.lookups.push(Lookup {
        observer: OBSERVER,
        interface: LookupInterface::HttpCatalog,
        service: None,
        time: Span::at(NOW - 10.2),
        answer: Ok([(PORT, ListedHealth::Live)].into()),
    });
    assert_eq!(judge(&history), Breaks(LookupNotEmptied));
}
