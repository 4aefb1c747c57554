//! Guarantee 1: what an agent may answer after it has slept.

use super::*;
use crate::results::run_history::LookupInterface::{Events, HttpCatalog};

const BROKEN: Verdict = Breaks(FailureDuringSleepNotLive);

/// The observer woke half a second ago.
fn slept(secs: f64) -> Scenario {
    Scenario::new().with(Paused(OBSERVER), ago(secs + 0.5, 0.5))
}

/// Judges a live answer of the observer, after `source` has given one `secs_ago`.
fn judge_after_live_answer(scenario: &Scenario, source: Node, secs_ago: f64) -> Verdict {
    let mut history = scenario.history_with_lookup(HttpCatalog, Ok(LIVE));
    let last = history.lookups.len() - 1;
    let time = Span::at(NOW - secs_ago);
    history.lookups.insert(last, Lookup { observer: source, time, ..history.lookups[last].clone() });
    let findings = check_history(&history).findings;
    let own = findings.iter().find(|finding| finding.first.observer == OBSERVER);
    own.map_or(Accepted, |finding| Breaks(finding.rule))
}

#[test]
fn no_lookup_calls_an_instance_live_that_failed_during_a_sleep() {
    for scenario in [
        slept(20.0).down(OWNER, since(2.0)),
        slept(20.0).with(Paused(OWNER), since(2.0)),
        slept(20.0).out(Outage::Exit, since(5.0)),
        slept(20.0).out(Outage::Maintenance, since(2.0)),
    ] {
        for interface in LookupInterface::CLUSTER_WIDE {
            assert_eq!(scenario.lists(interface, LIVE), BROKEN, "{interface:?}");
        }
        assert_eq!(scenario.catalog_lists(DOUBTFUL), Accepted);
        assert_eq!(scenario.lists(Events, LIVE), Accepted);
    }
}

#[test]
fn only_a_pause_of_more_than_five_intervals_is_a_sleep() {
    let crashed = |scenario: Scenario| scenario.down(OWNER, since(3.0)).catalog_lists(LIVE);
    assert_eq!(crashed(slept(5.4)), Accepted);
    assert_eq!(crashed(slept(5.6)), BROKEN);
    assert_eq!(crashed(slept(5.6).with(Stall, ago(6.2, 5.0))), Accepted);
}

#[test]
fn an_owner_that_can_have_vouched_for_its_instance_since_the_wake_has_the_usual_deadline() {
    assert_eq!(slept(20.0).down(OWNER, since(0.9)).catalog_lists(LIVE), Accepted);
    assert_eq!(slept(20.0).with(Paused(OWNER), ago(10.0, 0.2)).catalog_lists(LIVE), Accepted);
    // The owner's check has 3.3 s to notice an exit.
    assert_eq!(slept(20.0).out(Outage::Exit, since(4.2)).catalog_lists(LIVE), Accepted);
    let exited = slept(20.0).out(Outage::Exit, since(5.0));
    assert_eq!(judge_after_live_answer(&exited, OWNER, 0.6), Accepted);
    assert_eq!(judge_after_live_answer(&exited, OWNER, 1.2), BROKEN);
    assert_eq!(judge_after_live_answer(&exited, BYSTANDER, 0.6), BROKEN);
}

#[test]
fn a_sleeper_keeps_its_own_instances() {
    let own = slept(20.0).with_instance(|instance| instance.node = OBSERVER);
    assert_eq!(own.out(Outage::Exit, since(10.0)).catalog_lists(LIVE), Accepted);
}

#[test]
fn a_request_from_during_the_pause_is_judged_but_not_one_from_before_it() {
    let judge_request = |secs_ago| {
        let mut history = slept(6.0).down(OWNER, since(4.0)).history_with_lookup(HttpCatalog, Ok(LIVE));
        // The agent can answer before the test has recorded the end of the pause.
        history.lookups.last_mut().unwrap().time = ago(secs_ago, 0.51);
        judge(&history)
    };
    assert_eq!(judge_request(6.6), Accepted);
    assert_eq!(judge_request(5.9), BROKEN);
    assert_eq!(judge_request(1.0), BROKEN);
}

#[test]
fn a_peer_can_introduce_a_new_incarnation_that_it_still_takes_for_live() {
    let crashed = slept(30.0).down(OWNER, since(10.0));
    assert_eq!(judge_after_live_answer(&crashed, BYSTANDER, 1.0), BROKEN);
    let restarted = crashed.down(OWNER, ago(25.0, 20.0));
    assert_eq!(judge_after_live_answer(&restarted, BYSTANDER, 1.0), Accepted);
    assert_eq!(judge_after_live_answer(&restarted, BYSTANDER, 9.0), BROKEN);
}
