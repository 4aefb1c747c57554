//! Guarantees 2 to 5: a healthy instance stays listed and live, also while something changes.

use super::*;
use crate::cluster::service_layout::{DefinitionSource, HostNames};
use crate::results::run_history::LookupInterface::{ConsulAgent, ConsulHealth, Events};

#[test]
fn harmless_changes_never_take_an_instance_out() {
    for condition in
        [Editing(PORT), Paused(OWNER), PacketLoss, MaybeOut(PORT, Outage::Hang), Isolated(BYSTANDER)]
    {
        let scenario = Scenario::new().with(condition, ago(1.0, 0.1));
        let mut history = scenario.history_with_lookup(Events, Ok(FAILING));
        let answer = Ok([(PORT, ListedHealth::Live)].into());
        let earlier = Lookup {
            observer: OBSERVER,
            interface: Events,
            service: None,
            time: Span::at(NOW - 2.0),
            answer,
        };
        history.lookups.insert(0, earlier);
        assert_eq!(judge(&history), Breaks(HealthyInstanceStaysLive), "{condition:?}");
    }
}

#[test]
fn a_recovered_instance_becomes_live_in_time() {
    let recovered = |secs_ago| Scenario::new().out(Outage::Exit, ago(50.0, secs_ago));
    assert_eq!(recovered(3.8).catalog_lists(FAILING), Accepted);
    assert_eq!(recovered(4.0).catalog_lists(FAILING), Breaks(RecoveredInstanceIsLive));
    let healed = |secs_ago| Scenario::new().cut_off(OWNER, ago(50.0, secs_ago));
    assert_eq!(healed(5.9).catalog_lists(DOUBTFUL), Accepted);
    assert_eq!(healed(6.1).catalog_lists(DOUBTFUL), Breaks(RecoveredInstanceIsLive));
}

#[test]
fn a_machine_stall_excuses_a_failed_check_only_briefly() {
    assert_eq!(Scenario::new().with(Stall, ago(6.0, 5.0)).catalog_lists(FAILING), Accepted);
    assert_eq!(
        Scenario::new().with(Stall, ago(16.0, 15.0)).catalog_lists(FAILING),
        Breaks(RecoveredInstanceIsLive)
    );
}

#[test]
fn only_a_reported_size_rejection_excuses_a_doubtful_instance() {
    let oversized = Scenario::new().with(LowLimits(OBSERVER), since(NOW)).with(Ballast(OWNER), since(30.0));
    assert_eq!(oversized.catalog_lists(DOUBTFUL), Breaks(RecoveredInstanceIsLive));
    let report = Rejecting { observer: OBSERVER, owner: OWNER };
    assert_eq!(oversized.with(report, ago(10.0, 9.9)).catalog_lists(DOUBTFUL), Accepted);
}

#[test]
fn maintenance_stops_the_removal_timer_which_then_starts_again() {
    let stopped =
        Scenario::new().with_instance(|instance| instance.is_removable = true).out(Outage::Exit, since(50.0));
    assert_eq!(stopped.catalog_lists(ABSENT), Accepted);
    let in_maintenance = |span| stopped.clone().out(Outage::Maintenance, span);
    assert_eq!(in_maintenance(since(51.0)).catalog_lists(ABSENT), Breaks(RegistrationsSurvive));
    assert_eq!(in_maintenance(ago(51.0, 9.0)).catalog_lists(ABSENT), Breaks(RegistrationsSurvive));
    assert_eq!(in_maintenance(ago(51.0, 11.0)).catalog_lists(ABSENT), Accepted);
}

#[test]
fn an_instance_is_not_removed_early_or_for_lack_of_results() {
    let removable = Scenario::new().with_instance(|instance| instance.is_removable = true);
    let without_results = removable.clone().out(Outage::NoCheckResult, since(50.0));
    assert_eq!(without_results.catalog_lists(ABSENT), Breaks(RegistrationsSurvive));
    let consul = removable.with_instance(|instance| instance.source = DefinitionSource::ConsulApi);
    assert_eq!(consul.out(Outage::Exit, since(50.0)).catalog_lists(ABSENT), Breaks(RegistrationsSurvive));
}

#[test]
fn a_lost_node_keeps_its_instances_until_it_is_forgotten() {
    let lost = |secs_ago| Scenario::new().with(ShortRetention, since(NOW)).down(OWNER, since(secs_ago));
    assert_eq!(lost(50.0).catalog_lists(ABSENT), Breaks(RegistrationsSurvive));
    assert_eq!(lost(50.0).catalog_lists(FAILING), Breaks(HealthyInstanceNotFailing));
    assert_eq!(lost(60.0).catalog_lists(ABSENT), Accepted);
}

#[test]
fn only_the_consul_catalogue_drops_a_departed_node() {
    let departed = Scenario::new().down(OWNER, since(10.0)).with(Departed(OWNER), since(10.0));
    assert_eq!(departed.lists(ConsulHealth, ABSENT), Accepted);
    assert_eq!(departed.catalog_lists(ABSENT), Breaks(RegistrationsSurvive));
}

#[test]
fn a_stopping_agent_still_lists_its_own_instances() {
    let stopping = Scenario::new()
        .with_instance(|instance| instance.node = OBSERVER)
        .with(Departed(OBSERVER), since(0.1));
    let verdict = |answer| {
        let mut history = stopping.history_with_lookup(ConsulAgent, answer);
        history.condition_spans.insert(Running(OBSERVER), vec![ago(NOW, 0.1)]);
        judge(&history)
    };
    assert_eq!(verdict(Ok(ABSENT)), Breaks(RegistrationsSurvive));
    assert_eq!(verdict(Ok(NOT_LIVE)), Accepted);
    assert_eq!(verdict(Err("500")), Accepted);
}

#[test]
fn a_restart_makes_an_instance_doubtful_at_worst() {
    let restarted = |secs_ago: f64| Scenario::new().down(OWNER, ago(secs_ago + 1.0, secs_ago));
    assert_eq!(restarted(1.0).catalog_lists(DOUBTFUL), Accepted);
    assert_eq!(restarted(1.0).catalog_lists(ABSENT), Breaks(RestartKeepsKeys));
    assert_eq!(restarted(1.0).catalog_lists(FAILING), Breaks(HealthyInstanceNotFailing));
    assert_eq!(restarted(7.0).catalog_lists(ABSENT), Breaks(RegistrationsSurvive));
    assert_eq!(restarted(7.0).catalog_lists(FAILING), Breaks(RecoveredInstanceIsLive));
}

#[test]
fn a_short_planned_restart_excuses_nothing() {
    let restarted = |gap: Span| Scenario::new().down(OWNER, gap).with(PlannedRestart(OWNER), gap);
    for listed in [DOUBTFUL, FAILING] {
        assert_eq!(restarted(ago(1.5, 0.5)).catalog_lists(listed), Breaks(PlannedRestartKeepsInstancesLive));
    }
    assert_eq!(restarted(ago(3.5, 0.5)).catalog_lists(DOUBTFUL), Accepted);
    assert_eq!(restarted(ago(1.5, 0.5)).with(PacketLoss, ago(4.0, 2.0)).catalog_lists(DOUBTFUL), Accepted);
}

#[test]
fn a_new_agent_answers_as_well_as_its_sources() {
    let restarted = Scenario::new().down(OBSERVER, ago(2.0, 1.0));
    assert_eq!(restarted.catalog_lists(ABSENT), Breaks(ReadyAgentHasFullState));
    assert_eq!(restarted.catalog_lists(DOUBTFUL), Breaks(RecoveredInstanceIsLive));
    assert_eq!(restarted.clone().cut_off(BYSTANDER, ago(30.0, 1.5)).catalog_lists(DOUBTFUL), Accepted);
    assert_eq!(
        restarted.with(Seedless(OBSERVER), since(NOW)).catalog_lists(ABSENT),
        Breaks(ReadyAgentHasFullState)
    );
}

#[test]
fn a_new_agent_cannot_fetch_the_state_across_a_one_way_partition() {
    let restart = |scenario: Scenario, host| scenario.down(host, ago(20.0, 2.0));
    let restarted = HOSTS.into_iter().filter(|&host| host != OWNER).fold(Scenario::new(), restart);
    assert_eq!(restarted.clone().cut_off_one_way(OWNER, since(30.0)).catalog_lists(ABSENT), Accepted);
    assert_eq!(
        restarted.cut_off_one_way(OWNER, since(1.5)).catalog_lists(ABSENT),
        Breaks(ReadyAgentHasFullState)
    );
}

#[test]
fn only_a_new_registration_needs_its_name_to_resolve() {
    let named = Scenario::new()
        .with_instance(|instance| instance.host_names = HostNames::AddressAndCheck)
        .with(NamesBroken(OWNER), since(50.0));
    let restarted = named.down(OWNER, ago(30.0, 29.0));
    assert_eq!(restarted.catalog_lists(FAILING), Breaks(RecoveredInstanceIsLive));
    assert_eq!(restarted.with(LostRegistrations(OWNER), ago(30.0, 28.0)).catalog_lists(FAILING), Accepted);
}
