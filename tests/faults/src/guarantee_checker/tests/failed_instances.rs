//! Guarantee 1: the deadline for each kind of failure.

use super::*;
use crate::cluster::service_layout::{DefinitionSource, HostNames};
use crate::results::run_history::LookupInterface::{Events, HttpLive};

#[test]
fn the_crash_watch_has_one_second_where_it_applies() {
    let crashed = |secs_ago| Scenario::new().down(OWNER, since(secs_ago));
    assert_eq!(crashed(0.9).catalog_lists(LIVE), Accepted);
    assert_eq!(crashed(1.1).catalog_lists(LIVE), Breaks(CrashedNodeNotLive));
    assert_eq!(crashed(1.1).catalog_lists(DOUBTFUL), Accepted);
    assert_eq!(crashed(1.1).with(Degraded(BYSTANDER), since(5.0)).catalog_lists(LIVE), Accepted);
    assert_eq!(crashed(1.1).with(Paused(OWNER), ago(15.0, 5.0)).catalog_lists(LIVE), Accepted);
    let recovered_earlier = crashed(1.1).with(Paused(OWNER), ago(50.0, 40.0));
    assert_eq!(recovered_earlier.catalog_lists(LIVE), Breaks(CrashedNodeNotLive));
}

#[test]
fn a_hung_node_stops_being_live() {
    let hung = |secs_ago| Scenario::new().with(Paused(OWNER), since(secs_ago));
    assert_eq!(hung(5.9).catalog_lists(LIVE), Accepted);
    assert_eq!(hung(6.1).catalog_lists(LIVE), Breaks(SilentNodeNotLive));
    assert_eq!(hung(6.1).with(Paused(OBSERVER), ago(5.0, 2.0)).catalog_lists(LIVE), Accepted);
    // An event stream has only what the owner published.
    assert_eq!(hung(6.1).lists(Events, LIVE), Accepted);
}

#[test]
fn a_cpu_quota_delays_only_the_agent_itself() {
    let hung = |secs_ago, throttled: &[Node]| {
        let scenario = Scenario::new().with(Paused(OWNER), since(secs_ago));
        let throttle = |scenario: Scenario, &host| scenario.with(Throttled(host), since(50.0));
        throttled.iter().fold(scenario, throttle).catalog_lists(LIVE)
    };
    for (throttled, deadline) in [(&HOSTS[2..4], 6.0), (&[OBSERVER][..], 20.0)] {
        assert_eq!(hung(deadline - 0.1, throttled), Accepted);
        assert_eq!(hung(deadline + 0.1, throttled), Breaks(SilentNodeNotLive));
    }
}

#[test]
fn a_new_agent_knows_the_dead_nodes_that_all_its_sources_know() {
    let restarted = Scenario::new().down(OWNER, since(30.0)).down(OBSERVER, ago(2.0, 1.0));
    assert_eq!(restarted.catalog_lists(LIVE), Breaks(SilentNodeNotLive));
    assert_eq!(restarted.clone().with(Paused(BYSTANDER), ago(40.0, 1.5)).catalog_lists(LIVE), Accepted);
    // A peer that is still paused cannot have been the source.
    assert_eq!(restarted.with(Paused(BYSTANDER), since(40.0)).catalog_lists(LIVE), Breaks(SilentNodeNotLive));
}

#[test]
fn an_instance_behind_a_partition_is_not_live() {
    assert_eq!(Scenario::new().cut_off(OWNER, since(5.0)).catalog_lists(LIVE), Accepted);
    assert_eq!(Scenario::new().cut_off(OWNER, since(7.0)).catalog_lists(LIVE), Breaks(CutOffNodeNotLive));
}

#[test]
fn losing_many_peers_at_once_may_take_longer() {
    let isolated = |secs_ago| Scenario::new().cut_off(OBSERVER, since(secs_ago));
    assert_eq!(isolated(12.0).catalog_lists(LIVE), Accepted);
    assert_eq!(isolated(14.0).catalog_lists(LIVE), Breaks(CutOffNodeNotLive));
    let with_pod = |secs_ago| {
        let pod = Node(HOSTS.len());
        let life = ago(50.0, secs_ago);
        Scenario::new().with(Process(pod), life).with(Running(pod), life).down(OWNER, since(secs_ago))
    };
    assert_eq!(with_pod(19.0).catalog_lists(LIVE), Accepted);
    assert_eq!(with_pod(21.0).catalog_lists(LIVE), Breaks(SilentNodeNotLive));
}

#[test]
fn an_instance_that_failed_during_a_partition_stays_out_when_it_heals() {
    let failed = Scenario::new().out(Outage::Exit, since(20.0));
    assert_eq!(
        failed.clone().cut_off(OWNER, ago(21.0, 10.0)).catalog_lists(LIVE),
        Breaks(ExitedServiceNotLive)
    );
    let just_failed = Scenario::new().out(Outage::Exit, since(5.0));
    assert_eq!(just_failed.cut_off(OWNER, ago(10.0, 0.1)).catalog_lists(LIVE), Breaks(ExitedServiceNotLive));
    assert_eq!(failed.cut_off_one_way(OWNER, since(30.0)).catalog_lists(LIVE), Breaks(ExitedServiceNotLive));
    let recently_failed = Scenario::new().out(Outage::Exit, since(15.0));
    assert_eq!(recently_failed.cut_off_one_way(OWNER, since(30.0)).catalog_lists(LIVE), Accepted);
}

#[test]
fn each_outage_has_its_own_deadline() {
    for (source, outage, deadline_secs, rule) in [
        (DefinitionSource::NativeApi, Outage::Exit, 4.3, ExitedServiceNotLive),
        (DefinitionSource::NativeApi, Outage::Hang, 10.3, HungServiceNotLive),
        (DefinitionSource::ConsulApi, Outage::Exit, 3.5, ExitedServiceNotLive),
        (DefinitionSource::ConsulApi, Outage::Hang, 5.5, HungServiceNotLive),
        (DefinitionSource::ConsulApi, Outage::NoCheckResult, 7.5, UncheckedServiceNotLive),
        (DefinitionSource::NativeApi, Outage::Maintenance, 1.0, WithdrawnInstanceNotLive),
        (DefinitionSource::NativeApi, Outage::Drain, 1.0, WithdrawnInstanceNotLive),
    ] {
        let scenario = Scenario::new().with_instance(|instance| instance.source = source);
        let verdict_after = |secs| scenario.clone().out(outage, since(secs)).catalog_lists(LIVE);
        assert_eq!(verdict_after(deadline_secs - 0.1), Accepted, "{source:?} {outage:?}");
        assert_eq!(verdict_after(deadline_secs + 0.1), Breaks(rule), "{source:?} {outage:?}");
    }
}

#[test]
fn a_disturbed_cluster_has_longer_to_spread_a_change() {
    let withdrawn = |secs_ago| Scenario::new().out(Outage::Maintenance, since(secs_ago));
    let broken = Breaks(WithdrawnInstanceNotLive);
    assert_eq!(withdrawn(5.9).down(BYSTANDER, since(50.0)).catalog_lists(LIVE), Accepted);
    assert_eq!(withdrawn(6.1).down(BYSTANDER, since(50.0)).catalog_lists(LIVE), broken);
    assert_eq!(withdrawn(14.9).with(PacketLoss, since(50.0)).catalog_lists(LIVE), Accepted);
    assert_eq!(withdrawn(15.1).with(PacketLoss, since(50.0)).catalog_lists(LIVE), broken);
}

#[test]
fn a_known_outage_stays_known_through_later_faults() {
    let exited = Scenario::new().out(Outage::Exit, since(30.0));
    assert_eq!(exited.clone().with(Stall, ago(2.0, 1.0)).catalog_lists(LIVE), Breaks(ExitedServiceNotLive));
    assert_eq!(exited.down(OWNER, ago(2.0, 1.0)).catalog_lists(LIVE), Breaks(ExitedServiceNotLive));
}

#[test]
fn only_an_instance_without_check_results_remains_a_fallback() {
    let out = |outage| Scenario::new().out(outage, since(30.0));
    assert_eq!(out(Outage::NoCheckResult).lists(HttpLive, DOUBTFUL), Accepted);
    assert_eq!(out(Outage::NoCheckResult).lists(HttpLive, ABSENT), Breaks(LookupNotEmptied));
    assert_eq!(out(Outage::NoCheckResult).catalog_lists(FAILING), Breaks(HealthyInstanceNotFailing));
    assert_eq!(out(Outage::Exit).lists(HttpLive, DOUBTFUL), Breaks(ExitedServiceNotLive));
}

#[test]
fn a_broken_resolver_does_not_hide_the_exit_of_a_named_instance() {
    let scenario = Scenario::new()
        .with_instance(|instance| instance.host_names = HostNames::AddressAndCheck)
        .with(NamesBroken(OWNER), since(30.0));
    assert_eq!(scenario.catalog_lists(DOUBTFUL), Breaks(RecoveredInstanceIsLive));
    assert_eq!(scenario.out(Outage::Exit, since(5.0)).catalog_lists(LIVE), Breaks(ExitedServiceNotLive));
}

#[test]
fn a_ttl_expires_unless_a_pause_restarted_it() {
    let expired = |secs_ago| {
        Scenario::new()
            .with_instance(|instance| instance.check = CheckKind::Ttl)
            .with(MaybeRenewed(PORT), ago(NOW, secs_ago))
    };
    assert_eq!(expired(1.4).catalog_lists(LIVE), Accepted);
    assert_eq!(expired(1.6).catalog_lists(LIVE), Breaks(ExpiredTtlNotLive));
    assert_eq!(expired(12.0).with(Paused(OWNER), ago(13.0, 7.0)).catalog_lists(LIVE), Accepted);
}

#[test]
fn an_event_stream_does_not_revive_an_expired_instance() {
    let judge_after = |earlier_health| {
        let mut history = Scenario::new()
            .with_instance(|instance| instance.check = CheckKind::Ttl)
            .with(MaybeRenewed(PORT), ago(NOW, 1.0))
            .history_with_lookup(Events, Ok(LIVE));
        let earlier = Lookup {
            observer: OBSERVER,
            interface: Events,
            service: Some(Service::Web),
            time: Span::at(NOW - 0.5),
            answer: Ok([(PORT, earlier_health)].into()),
        };
        history.lookups.insert(history.lookups.len() - 1, earlier);
        judge(&history)
    };
    assert_eq!(judge_after(ListedHealth::Live), Accepted);
    assert_eq!(judge_after(ListedHealth::Failing), Breaks(ExpiredTtlStaysExpired));
}

#[test]
fn a_rejected_or_replaced_node_has_no_live_instances() {
    let rejecting = Rejecting { observer: OBSERVER, owner: OWNER };
    let reported = |secs_ago: f64| Scenario::new().with(rejecting, ago(secs_ago, secs_ago - 0.1));
    let during_last_report = reported(2.5).with(rejecting, ago(0.4, -0.1));
    assert_eq!(during_last_report.catalog_lists(LIVE), Accepted);
    let rejected = |secs_ago| reported(secs_ago).with(rejecting, ago(-1.0, -1.1));
    assert_eq!(rejected(0.9).catalog_lists(LIVE), Accepted);
    assert_eq!(rejected(1.1).catalog_lists(LIVE), Breaks(RejectedNodeNotLive));
    let replaced = |secs_ago| Scenario::new().down(OWNER, since(50.0)).with(Replaced(OWNER), since(secs_ago));
    assert_eq!(replaced(19.0).catalog_lists(DOUBTFUL), Accepted);
    assert_eq!(replaced(21.0).catalog_lists(DOUBTFUL), Breaks(ReplacedNodeNotReturned));
}
