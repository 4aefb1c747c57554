//! Which findings are wrong, stuck and late, in histories with a client that keeps asking.

use std::path::Path;

use super::*;
use crate::results::finding_class::FindingClass::{Late, Stuck, Wrong};
use crate::results::late_shares::LateShares;
use crate::results::report::TestRunReport;
use crate::results::run_history::Delivery::{Gap, Message};
use crate::results::run_history::LookupInterface::{ConsulPassing, HttpCatalog, HttpLive};
use crate::results::run_history::RequestOutcome::Acknowledged;
use crate::results::run_history::{Key, Publication, Read, Route, Value, Write};

/// The time at which the change under test happens. The answers' times are relative to it.
const CHANGE_AT: ElapsedSecs = 50.0;
const AFTER_CHANGE: Span = Span { start: CHANGE_AT, end: DISTANT_FUTURE };

fn between(start: f64, end: f64) -> Span {
    Span { start: CHANGE_AT + start, end: CHANGE_AT + end }
}

/// Returns ten answers a second, which are `first` until each of the `changes` takes over.
fn polls<T: Copy>(first: T, changes: &[(f64, T)]) -> impl Iterator<Item = (Span, T)> {
    (-100..1_500).map(move |tenths| {
        let secs = f64::from(tenths) / 10.0;
        let answer = changes.iter().rfind(|(from, _)| *from < secs).map_or(first, |&(_, answer)| answer);
        (Span::at(CHANGE_AT + secs), answer)
    })
}

fn add_lookups(
    history: &mut History,
    observer: Node,
    interface: LookupInterface,
    answers: impl Iterator<Item = (Span, Option<ListedHealth>)>,
) {
    for (time, health) in answers {
        let answer = Ok(health.map(|health| (PORT, health)).into_iter().collect());
        history.lookups.push(Lookup { observer, interface, service: Some(Service::Web), time, answer });
    }
    history.lookups.sort_by(|left, right| left.time.end.total_cmp(&right.time.end));
}

/// Returns a history in which the observer's catalogue lists the instance as live at first.
fn catalog(scenario: &Scenario, changes: &[(f64, Option<ListedHealth>)]) -> History {
    let mut history = scenario.history();
    add_lookups(&mut history, OBSERVER, HttpCatalog, polls(LIVE, changes));
    history
}

/// Returns a history in which the owner replaces value 1 by value 2, and `reader` returns 1 at first.
fn reads(scenario: &Scenario, reader: Node, changes: &[(f64, Option<u32>)]) -> History {
    let key = Key { owner: OWNER, index: 0 };
    let value = |number| Value { number, len: 10 };
    let write =
        |time, number| Write { time: Span::at(time), value: Some(value(number)), outcome: Acknowledged };
    let mut history = scenario.history();
    history.writes.insert(key, vec![write(10.0, 1), write(CHANGE_AT + 0.01, 2)]);
    for (time, number) in polls(Some(1), changes) {
        let values = number.map(|number| (key, value(number))).into_iter().collect();
        history.reads.push(Read { observer: reader, time, is_from_events: false, key: None, values });
    }
    history
}

fn class_of(history: &History) -> Option<FindingClass> {
    check_history(history).worst_class()
}

#[test]
fn a_verdict_after_6_2_seconds_is_reported_as_late() {
    let history = &catalog(&Scenario::new().with(Paused(OWNER), AFTER_CHANGE), &[(6.2, DOUBTFUL)]);
    let results = &check_history(history);
    assert_eq!(results.worst_class(), Some(Late));
    assert!(!results.has_open_finding(history));
    let report = TestRunReport { history, results }.format_summary();
    assert!(report.contains("LATE: 1. Not live: its node hangs"), "{report}");
    assert!(report.contains(", 0.2 s after the deadline"), "{report}");
}

#[test]
fn each_deadline_has_its_own_limit_for_being_stuck() {
    for (scenario, health, limit) in [
        (Scenario::new().with(Paused(OWNER), AFTER_CHANGE), DOUBTFUL, 30.0),
        (Scenario::new().down(OWNER, AFTER_CHANGE), DOUBTFUL, 11.0),
        (Scenario::new().out(Outage::Maintenance, AFTER_CHANGE), NOT_LIVE, 11.0),
        (Scenario::new().out(Outage::Hang, AFTER_CHANGE), FAILING, 5.0 * 10.3),
    ] {
        assert_eq!(class_of(&catalog(&scenario, &[(limit - 0.2, health)])), Some(Late), "{limit}");
        assert_eq!(class_of(&catalog(&scenario, &[(limit + 0.2, health)])), Some(Stuck), "{limit}");
    }
}

#[test]
fn a_lost_write_is_wrong() {
    let quiet = Scenario::new();
    assert_eq!(class_of(&reads(&quiet, OWNER, &[(0.0, Some(2))])), None);
    assert_eq!(class_of(&reads(&quiet, OWNER, &[(0.2, Some(2))])), Some(Wrong));
    assert_eq!(class_of(&reads(&quiet, OBSERVER, &[(2.0, Some(2))])), Some(Late));
    for lost in [None, Some(1), Some(7)] {
        let history = reads(&quiet, OBSERVER, &[(0.5, Some(2)), (1.5, lost), (2.0, Some(2))]);
        assert_eq!(class_of(&history), Some(Wrong), "{lost:?}");
    }
}

#[test]
fn a_revived_instance_is_wrong() {
    let hung = Scenario::new().with(Paused(OWNER), AFTER_CHANGE);
    for (dropped_at, revived_at) in [(3.0, 7.0), (6.5, 7.0), (3.0, 5.0)] {
        let history = catalog(&hung, &[(dropped_at, DOUBTFUL), (revived_at, LIVE), (7.2, DOUBTFUL)]);
        assert_eq!(class_of(&history), Some(Wrong), "{dropped_at} {revived_at}");
    }
    let exited = Scenario::new().out(Outage::Exit, AFTER_CHANGE);
    assert_eq!(class_of(&catalog(&exited, &[(2.0, FAILING), (5.0, DOUBTFUL), (5.2, FAILING)])), Some(Wrong));
    let healed = exited.cut_off(OWNER, between(-5.0, 8.0));
    assert_eq!(class_of(&catalog(&healed, &[(-2.0, DOUBTFUL), (8.5, LIVE), (9.0, FAILING)])), Some(Wrong));
}

#[test]
fn a_sleepers_outdated_answer_is_wrong_however_soon_it_is_corrected() {
    let asleep = Scenario::new().with(Paused(OBSERVER), between(-20.0, 0.0));
    let scenario = asleep.down(OWNER, between(-15.0, DISTANT_FUTURE));
    assert_eq!(class_of(&catalog(&scenario, &[(-1.0, DOUBTFUL)])), None);
    for secs in [0.1, 2.0, 5.5, 9.0, 25.0, 40.0] {
        assert_eq!(class_of(&catalog(&scenario, &[(secs, DOUBTFUL)])), Some(Wrong), "{secs}");
    }
}

#[test]
fn a_confident_empty_answer_is_wrong_unless_a_recovery_is_late() {
    let cut_off = Scenario::new().cut_off(OBSERVER, since(10.0));
    for interface in [HttpLive, ConsulPassing] {
        assert_eq!(class_of(&cut_off.history_with_lookup(interface, Ok(ABSENT))), Some(Wrong));
    }
    let recovered = Scenario::new().out(Outage::Maintenance, between(0.0, 10.0));
    for (known_at, class) in [(10.0, Wrong), (12.0, Late)] {
        let mut history = catalog(&recovered, &[(0.0, NOT_LIVE), (known_at, LIVE)]);
        add_lookups(&mut history, OBSERVER, HttpLive, polls(LIVE, &[(0.0, ABSENT), (12.0, LIVE)]));
        assert_eq!(class_of(&history), Some(class));
    }
}

#[test]
fn needless_doubt_is_late_but_an_invented_failure_is_wrong() {
    let class_with = |changes: &[_]| class_of(&catalog(&Scenario::new(), changes));
    assert_eq!(class_with(&[(0.0, DOUBTFUL), (2.0, LIVE), (90.0, DOUBTFUL), (92.0, LIVE)]), Some(Late));
    assert_eq!(class_with(&[(0.0, DOUBTFUL)]), Some(Stuck));
    for health in [FAILING, NOT_LIVE, ABSENT] {
        assert_eq!(class_with(&[(0.0, health), (0.2, LIVE)]), Some(Wrong));
        assert_eq!(class_with(&[(0.0, DOUBTFUL), (1.0, health), (1.2, LIVE)]), Some(Wrong));
    }
}

#[test]
fn a_transfer_that_never_ends_is_stuck() {
    // The ballast needs 20 s, which are added once to five times 15 s.
    let slow = Scenario::new()
        .with(SlowLink { node: OBSERVER, kbit_per_sec: 1_920 }, since(180.0))
        .with(Ballast(OWNER), AFTER_CHANGE);
    assert_eq!(class_of(&reads(&slow, OBSERVER, &[(94.0, Some(2))])), Some(Late));
    assert_eq!(class_of(&reads(&slow, OBSERVER, &[(96.0, Some(2))])), Some(Stuck));
    assert_eq!(class_of(&reads(&slow, OBSERVER, &[])), Some(Stuck));
    let joining = |secs_ago| Scenario::new().down(OBSERVER, ago(100.0, secs_ago)).never_ready(OBSERVER);
    assert_eq!(class_of(&joining(59.0).history_with_lookup(HttpLive, Err("503"))), Some(Late));
    assert_eq!(class_of(&joining(61.0).history_with_lookup(HttpLive, Err("503"))), Some(Stuck));
}

#[test]
fn a_result_is_not_stuck_without_a_working_path() {
    let cut_off = Scenario::new().cut_off(OBSERVER, between(2.0, 100.0));
    assert_eq!(class_of(&reads(&cut_off, OBSERVER, &[(102.0, Some(2))])), Some(Late));
}

#[test]
fn a_history_that_ends_during_a_late_finding_is_inconclusive() {
    let history = catalog(&Scenario::new().with(Paused(OWNER), since(8.0)), &[]);
    let reason = why_inconclusive(&history, &check_history(&history)).unwrap();
    assert!(reason.contains("still missing"), "{reason}");
    for (overtime_secs, is_open) in [(1.0, true), (20.0, false)] {
        let scenario = Scenario::new().with(Paused(OWNER), since(8.0)).with(Overtime, since(overtime_secs));
        let history = catalog(&scenario, &[]);
        assert_eq!(check_history(&history).has_open_finding(&history), is_open);
    }
}

#[test]
fn a_new_agent_may_be_outdated_only_if_a_peer_is_late() {
    let scenario = Scenario::new().with(Paused(OWNER), AFTER_CHANGE).down(OBSERVER, between(-20.0, 7.0));
    for (peer_verdict_at, class) in [(3.0, Wrong), (8.0, Late)] {
        let mut history = catalog(&scenario, &[(8.0, DOUBTFUL)]);
        add_lookups(&mut history, BYSTANDER, HttpCatalog, polls(LIVE, &[(peer_verdict_at, DOUBTFUL)]));
        assert_eq!(class_of(&history), Some(class));
    }
}

#[test]
fn a_gap_is_late_only_if_the_message_could_have_expired() {
    let scenario = Scenario::new().with(ShortRetention, since(NOW)).down(BYSTANDER, since(180.0));
    for (secs, class) in [(2.0, Wrong), (12.0, Late), (31.0, Stuck)] {
        let mut history = scenario.history();
        history
            .publications
            .insert(OWNER, vec![Publication { time: Span::at(CHANGE_AT), outcome: Acknowledged }; 2]);
        for host in HOSTS {
            let first = if host == OBSERVER { Gap(Some(1)) } else { Message(0) };
            history
                .deliveries
                .insert((host, OWNER), vec![(CHANGE_AT + secs, first), (CHANGE_AT + secs, Message(1))]);
        }
        assert_eq!(class_of(&history), Some(class));
    }
}

#[test]
fn a_batch_in_which_the_crash_watch_never_works_fails() {
    let recorded = LateShares::load(Path::new("late-shares.json")).unwrap();
    assert!(Rule::ALL.iter().all(|rule| recorded.0.contains_key(&format!("{rule:?}"))));
    let batch = |late_runs| {
        let mut shares = LateShares::default();
        for run in 0..8 {
            let verdict_at = if run < late_runs { 2.5 } else { 0.1 };
            let results = check_history(&catalog(
                &Scenario::new().down(OWNER, AFTER_CHANGE),
                &[(verdict_at, DOUBTFUL)],
            ));
            assert!(!results.worst_class().is_some_and(FindingClass::fails_run));
            shares.add_runs(LateShares::of_run(&results));
        }
        shares
    };
    assert!(batch(1).risen_rules(&recorded).is_empty());
    assert_eq!(batch(8).risen_rules(&recorded), ["CrashedNodeNotLive"]);
}

#[test]
fn an_omission_or_a_fallback_is_wrong_if_the_catalogue_shows_no_doubt() {
    let omits = |scenario: &Scenario, listed, secs| {
        let mut history = catalog(scenario, &[(0.0, listed), (secs, LIVE)]);
        add_lookups(&mut history, OBSERVER, ConsulPassing, polls(LIVE, &[(0.0, ABSENT), (secs, LIVE)]));
        class_of(&history)
    };
    assert_eq!(omits(&Scenario::new(), DOUBTFUL, 3.0), Some(Late));
    assert_eq!(omits(&Scenario::new(), LIVE, 3.0), Some(Wrong));
    assert_eq!(omits(&Scenario::new(), LIVE, 0.1), Some(Late));
    assert_eq!(omits(&Scenario::new().down(OBSERVER, between(-2.0, -0.2)), LIVE, 0.1), Some(Wrong));

    let mut history = catalog(&Scenario::new().out(Outage::Exit, AFTER_CHANGE), &[(2.0, FAILING)]);
    add_lookups(
        &mut history,
        OBSERVER,
        HttpLive,
        polls(LIVE, &[(2.0, ABSENT), (9.0, DOUBTFUL), (9.1, ABSENT)]),
    );
    assert_eq!(class_of(&history), Some(Wrong));
}

#[test]
fn a_needless_refusal_is_wrong_unless_it_has_the_documented_status() {
    for (error, class) in [("http status: 503", Late), ("http status: 404", Wrong)] {
        assert_eq!(class_of(&Scenario::new().history_with_lookup(HttpLive, Err(error))), Some(class));
    }
}

#[test]
fn a_route_may_gain_its_warning_late_but_not_lose_it() {
    let class_with = |changes: &[_]| {
        let mut history = Scenario::new().cut_off(OBSERVER, AFTER_CHANGE).history();
        for (time, has_warning) in polls(false, changes) {
            history.routes.push(Route { observer: OBSERVER, time, hosts: HOSTS.into(), has_warning });
        }
        class_of(&history)
    };
    assert_eq!(class_with(&[(7.0, true)]), Some(Late));
    assert_eq!(class_with(&[(3.0, true), (9.0, false), (10.0, true)]), Some(Wrong));
}

#[test]
fn short_faults_do_not_keep_a_result_from_becoming_stuck() {
    let cut_off = |scenario: Scenario, secs| scenario.cut_off(OBSERVER, between(secs, secs + 1.0));
    let scenario = [2.0, 17.0, 32.0, 47.0, 62.0].into_iter().fold(Scenario::new(), cut_off);
    assert_eq!(class_of(&reads(&scenario, OBSERVER, &[(70.0, Some(2))])), Some(Stuck));
}
