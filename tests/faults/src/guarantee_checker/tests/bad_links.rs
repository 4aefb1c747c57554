//! What a bad link excuses: the time that bulk data needs on the best available link, and nothing else.

use super::delivery::{accepts_deliveries, judge_read};
use super::*;
use crate::results::run_history::Delivery::{Gap, Message};
use crate::results::run_history::LookupInterface::{Events, HttpLive};
use crate::results::run_history::RequestOutcome::Acknowledged;

/// The rate at which the checker allows 20 s for one host's filler keys.
const KBIT_PER_SEC: u32 = 1_920;

fn slow(nodes: &[Node]) -> Scenario {
    let limit = |scenario: Scenario, &node| {
        scenario.with(SlowLink { node, kbit_per_sec: KBIT_PER_SEC }, since(150.0))
    };
    nodes.iter().fold(Scenario::new(), limit)
}

/// Asserts that `judge_after` changes from accepting to breaking `rule` within half a second of `secs`.
#[track_caller]
fn assert_deadline(secs: f64, rule: Rule, judge_after: impl Fn(f64) -> Verdict) {
    assert_eq!(judge_after(secs - 0.5), Accepted);
    assert_eq!(judge_after(secs + 0.5), Breaks(rule));
}

/// Judges a read that lacks a write which followed the `bulk` data `secs_ago`.
fn stale_read(scenario: &Scenario, bulk: ClusterCondition, secs_ago: f64) -> Verdict {
    judge_read(&scenario.clone().with(bulk, since(secs_ago)), (secs_ago, Acknowledged), OBSERVER, Some(1))
}

#[track_caller]
fn assert_write_deadline(secs: f64, scenario: &Scenario) {
    assert_deadline(secs, UpdatesPropagate, |secs_ago| stale_read(scenario, Ballast(OWNER), secs_ago));
}

fn withdrawn_behind_ballast(scenario: &Scenario, secs_ago: f64) -> Scenario {
    scenario.clone().with(Ballast(OWNER), since(secs_ago)).out(Outage::Maintenance, since(secs_ago))
}

#[track_caller]
fn assert_withdrawal_deadline(secs: f64, scenario: &Scenario) {
    assert_deadline(secs, WithdrawnInstanceNotLive, |secs_ago| {
        withdrawn_behind_ballast(scenario, secs_ago).catalog_lists(LIVE)
    });
}

#[test]
fn a_write_waits_only_as_long_as_the_bytes_before_it_need() {
    let slow_observer = slow(&[OBSERVER]);
    assert_write_deadline(15.0 + 20.0, &slow_observer);
    assert_deadline(15.0 + 2.5, UpdatesPropagate, |secs_ago| {
        stale_read(&slow_observer, MessageBurst(OWNER), secs_ago)
    });
    assert_write_deadline(15.0 + 20.0, &slow(&[OWNER]));
    let lossy = Scenario::new().with(PacketLoss, since(150.0)).with(LossPercent(3), since(150.0));
    assert_write_deadline(15.0 + 20.0, &lossy);
}

#[test]
fn a_bad_link_excuses_no_transfer_that_can_avoid_it() {
    assert_write_deadline(6.0, &slow(&[BYSTANDER]));
    assert_write_deadline(6.0, &Scenario::new().with(Degraded(BYSTANDER), since(150.0)));
    let slow_path = Scenario::new()
        .with(SlowPath { from: OWNER, to: OBSERVER, kbit_per_sec: KBIT_PER_SEC }, since(150.0));
    assert_write_deadline(6.0, &slow_path);
    let without_relay = slow_path.cut_off(OWNER, since(100.0)).cut_off(OBSERVER, since(100.0));
    assert_write_deadline(15.0 + 20.0, &without_relay);
}

#[test]
fn a_joiner_has_the_time_that_its_best_seed_needs() {
    let assert_ready_deadline = |secs, scenario: Scenario| {
        let scenario = scenario.with(Ballast(OWNER), since(180.0)).never_ready(OBSERVER);
        assert_deadline(secs, AgentAnswers, |secs_ago| {
            scenario.clone().down(OBSERVER, ago(100.0, secs_ago)).fails(HttpLive)
        });
    };
    assert_ready_deadline(12.0, slow(&HOSTS[1..4]));
    assert_ready_deadline(12.0 + 20.7, slow(&HOSTS[1..]));
    assert_ready_deadline(12.0 + 20.7, slow(&[OBSERVER]));
}

#[test]
fn a_withdrawal_overtakes_a_backlog_in_lookups_but_not_in_key_events() {
    assert_withdrawal_deadline(10.0, &slow(&[OBSERVER]));
    assert_withdrawal_deadline(10.0, &slow(&[OWNER]));
    assert_deadline(15.0 + 20.0, WithdrawnInstanceNotLive, |secs_ago| {
        withdrawn_behind_ballast(&slow(&[OBSERVER]), secs_ago).lists(Events, LIVE)
    });
}

#[test]
fn a_recovery_overtakes_a_backlog() {
    assert_deadline(10.0, RecoveredInstanceIsLive, |secs_ago| {
        let scenario = slow(&[OBSERVER]).with(Ballast(OWNER), since(15.0));
        scenario.out(Outage::Maintenance, ago(50.0, secs_ago)).catalog_lists(NOT_LIVE)
    });
}

#[test]
fn a_node_that_was_away_is_live_once_its_whole_state_had_to_arrive() {
    assert_deadline(15.0 + 20.0, RecoveredInstanceIsLive, |secs_ago| {
        let scenario = slow(&[OBSERVER]).with(Ballast(OWNER), since(140.0));
        scenario.down(OWNER, ago(50.0, secs_ago)).catalog_lists(DOUBTFUL)
    });
}

#[test]
fn health_cannot_overtake_the_state_of_an_owner_that_was_rejected_at_the_start() {
    let rejection = ago(100.0, 45.0);
    let scenario = slow(&[OBSERVER])
        .with(LowLimits(OBSERVER), since(NOW))
        .with(Ballast(OWNER), rejection)
        .with(Rejecting { observer: OBSERVER, owner: OWNER }, rejection)
        .with(Ballast(BYSTANDER), since(20.0));
    assert_eq!(scenario.clone().down(OBSERVER, ago(51.0, 50.0)).catalog_lists(ABSENT), Accepted);
    assert_eq!(scenario.catalog_lists(ABSENT), Breaks(RegistrationsSurvive));
}

#[test]
fn a_backlog_justifies_a_gap_only_if_it_outlasts_the_retention() {
    let accepts_gap = |node| {
        // After a burst, each peer gets its own copy, which makes a backlog at the owner long enough.
        let scenario =
            slow(&[node]).with(MessageBurst(OWNER), ago(140.0, 139.0)).with(Ballast(OWNER), since(104.0));
        accepts_deliveries(&scenario, &[Message(0), Gap(Some(2)), Message(3)])
    };
    assert!(accepts_gap(OWNER));
    assert!(!accepts_gap(OBSERVER));
    assert!(!accepts_gap(BYSTANDER));
}

#[test]
fn ballast_that_is_written_slowly_meets_a_link_that_has_become_slow_since() {
    let slow_link = SlowLink { node: OBSERVER, kbit_per_sec: 128 };
    let scenario = Scenario::new().with(Ballast(OWNER), since(60.0)).with(slow_link, since(20.0));
    let judge_last_write = |secs_ago: f64| {
        let scenario = scenario.clone().with(BallastWrite(OWNER), ago(secs_ago, secs_ago - 0.1));
        judge_read(&scenario, (18.0, Acknowledged), OBSERVER, Some(1))
    };
    assert_eq!(judge_last_write(59.0), Breaks(UpdatesPropagate));
    assert_eq!(judge_last_write(19.0), Accepted);
}

#[test]
fn an_owner_that_shrinks_behind_a_partition_is_still_oversized_on_the_other_side() {
    let rejection = ago(100.0, 45.0);
    let restarted = Scenario::new()
        .with(LowLimits(OBSERVER), since(NOW))
        .with(Ballast(OWNER), rejection)
        .with(Rejecting { observer: OBSERVER, owner: OWNER }, rejection)
        .down(OBSERVER, ago(5.0, 4.0));
    let judge_partition = |span| restarted.clone().cut_off(OWNER, span).catalog_lists(ABSENT);
    assert_eq!(judge_partition(since(50.0)), Accepted);
    assert_eq!(judge_partition(ago(50.0, 40.0)), Breaks(ReadyAgentHasFullState));
}
