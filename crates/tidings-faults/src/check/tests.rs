//! Unit tests for the checker: small synthetic histories that show what each rule flags, and what it accepts.

use super::Guarantee::*;
use super::*;
use crate::history::ClusterCondition::{self, *};
use crate::history::{
    Delivery, HOSTS, Instance, Key, ListedHealth, Lookup, LookupInterface, Port, Publication, Read,
    RequestOutcome, Sample, TimelineEvent, Value, Write,
};

const OBSERVER: Node = HOSTS[0];
const OWNER: Node = HOSTS[1];
const PORT: Port = 1;
/// The time at which the lookups and reads under test happen, which is also the end of the history.
const ANSWER_TIME: ElapsedSecs = 100.0;

fn brief_span_at(time: ElapsedSecs) -> Span {
    Span { start: time, end: time + 0.01 }
}

/// Returns a history in which two agents run and one instance is healthy throughout. Each entry of
/// `conditions` gives a condition with its start and end, and replaces the default for that condition.
fn healthy_history_with(conditions: &[(ClusterCondition, ElapsedSecs, ElapsedSecs)]) -> History {
    let mut history = History { ended_at: ANSWER_TIME, ..History::default() };
    history.instances.insert(PORT, Instance { node: OWNER, service: "web" });
    for &(condition, start, end) in conditions {
        history.add_span(condition, start, end);
    }
    for condition in [Running(OBSERVER), Running(OWNER), Healthy(PORT), MaybeHealthy(PORT)] {
        history
            .condition_spans
            .entry(condition)
            .or_insert(vec![Span { start: 0.0, end: ElapsedSecs::INFINITY }]);
    }
    history
}

fn violated_guarantees(history: &History) -> Vec<Guarantee> {
    let results = check_history(history).0.into_iter();
    results.filter(|(_, result)| !result.violations.is_empty()).map(|(guarantee, _)| guarantee).collect()
}

fn http_lookup(time: ElapsedSecs, answer: Result<Option<ListedHealth>, &str>) -> Lookup {
    let answer = answer.map(|listing| listing.map(|listing| (PORT, listing)).into_iter().collect());
    let answer = answer.map_err(str::to_owned);
    Lookup {
        observer: OBSERVER,
        interface: LookupInterface::Http,
        service: "web",
        time: brief_span_at(time),
        answer,
    }
}

/// Returns the guarantees that are violated if a lookup lists the instance as `listing`, where `None` means
/// that the instance is absent.
fn violations_for_listed_health(
    conditions: &[(ClusterCondition, ElapsedSecs, ElapsedSecs)],
    listing: Option<ListedHealth>,
) -> Vec<Guarantee> {
    let mut history = healthy_history_with(conditions);
    history.lookups.push(http_lookup(ANSWER_TIME, Ok(listing)));
    violated_guarantees(&history)
}

#[test]
fn a_dead_node_may_be_listed_as_live_only_within_the_detection_window() {
    let live = Some(ListedHealth::Live);
    assert_eq!(violations_for_listed_health(&[(Running(OWNER), 0.0, 90.0)], live), []);
    assert_eq!(violations_for_listed_health(&[(Running(OWNER), 0.0, 70.0)], live), [DeadNotReportedLive]);
    assert_eq!(
        violations_for_listed_health(&[(Running(OWNER), 0.0, 70.0)], Some(ListedHealth::Fallback)),
        []
    );
    // Neither a partition nor a recent start of the observer excuses listing a dead node as live.
    assert_eq!(
        violations_for_listed_health(&[(Running(OWNER), 0.0, 70.0), (Isolated(OBSERVER), 0.0, 200.0)], live),
        [DeadNotReportedLive]
    );
    assert_eq!(
        violations_for_listed_health(&[(Running(OWNER), 0.0, 70.0), (Running(OBSERVER), 99.0, 200.0)], live),
        [DeadNotReportedLive]
    );
}

#[test]
fn failed_instance_must_not_be_live_and_replaced_node_must_not_be_a_dns_fallback() {
    let failed_instance = [(Healthy(PORT), 0.0, 70.0), (MaybeHealthy(PORT), 0.0, 70.0)];
    assert_eq!(
        violations_for_listed_health(&failed_instance, Some(ListedHealth::Live)),
        [DeadNotReportedLive]
    );
    assert_eq!(violations_for_listed_health(&failed_instance[..1], Some(ListedHealth::Live)), []);
    let replaced_node = [(Running(OWNER), 0.0, 70.0), (Replaced(OWNER), 71.0, 200.0)];
    assert_eq!(
        violations_for_listed_health(&replaced_node, Some(ListedHealth::Fallback)),
        [DeadNotReportedLive]
    );
    assert_eq!(violations_for_listed_health(&replaced_node, None), []);
}

#[test]
fn a_healthy_instance_must_become_live_and_stay_live() {
    assert_eq!(violations_for_listed_health(&[], Some(ListedHealth::NotLive)), [HealthyInstanceRecovers]);
    assert_eq!(
        violations_for_listed_health(&[(Healthy(PORT), 90.0, 200.0)], Some(ListedHealth::NotLive)),
        []
    );
    assert_eq!(
        violations_for_listed_health(&[(Isolated(OWNER), 0.0, 90.0)], Some(ListedHealth::NotLive)),
        []
    );

    let mut lossy_history = healthy_history_with(&[(PacketLoss, 0.0, 200.0)]);
    lossy_history.lookups = vec![
        http_lookup(ANSWER_TIME - 1.0, Ok(Some(ListedHealth::Live))),
        http_lookup(ANSWER_TIME, Ok(None)),
    ];
    assert_eq!(violated_guarantees(&lossy_history), [LiveNotReportedDead]);
}

#[test]
fn a_stall_of_the_test_machine_excuses_wrong_answers_only_briefly() {
    assert_eq!(violations_for_listed_health(&[(Stall, 85.0, 86.0)], None), []);
    assert_eq!(violations_for_listed_health(&[(Stall, 75.0, 76.0)], None), [HealthyInstanceRecovers]);
    assert!(is_inconclusive(&healthy_history_with(&[(Stall, 85.0, 86.0)])));
    assert!(!is_inconclusive(&healthy_history_with(&[(Stall, 75.0, 76.0)])));
}

#[test]
fn an_instance_may_be_missing_only_if_the_agent_reports_rejecting_oversized_state() {
    let low_limits = (LowLimits(OBSERVER), 0.0, 200.0);
    let ballast = (Ballast(OWNER), 70.0, 200.0);
    let reported_rejection = (Rejecting { observer: OBSERVER, owner: OWNER }, 90.0, 90.1);
    assert_eq!(violations_for_listed_health(&[low_limits, ballast, reported_rejection], None), []);
    assert_eq!(violations_for_listed_health(&[low_limits, ballast], None), [HealthyInstanceRecovers]);
    assert_eq!(
        violations_for_listed_health(&[low_limits, reported_rejection], None),
        [HealthyInstanceRecovers]
    );
    assert_eq!(violations_for_listed_health(&[ballast, reported_rejection], None), [HealthyInstanceRecovers]);
}

#[test]
fn a_new_agent_may_fail_lookups_but_must_not_return_incomplete_answers() {
    let just_started = [(Running(OBSERVER), 99.0, 200.0)];
    assert_eq!(violations_for_listed_health(&just_started, None), [ReadyImpliesFullState]);
    for (conditions, expected) in [(&just_started[..], vec![]), (&[], vec![UpdatesPropagate])] {
        let mut history = healthy_history_with(conditions);
        history.lookups.push(http_lookup(ANSWER_TIME, Err("503")));
        assert_eq!(violated_guarantees(&history), expected);
    }
}

/// Returns the guarantees that are violated if `reader` reads the value numbered `returned_number`. `None`
/// means that the read finds no value.
///
/// Before that read, the key's owner writes twice: value 1 at 10 s, and then value 2. `second_write` gives
/// the time and the outcome of the second write.
fn violations_for_read(
    mut history: History,
    second_write: (ElapsedSecs, RequestOutcome),
    reader: Node,
    returned_number: Option<u32>,
) -> Vec<Guarantee> {
    let key = Key { owner: OWNER, index: 0 };
    let make_value = |number| Value { number, len: 10 };
    let first_write = Write {
        time: brief_span_at(10.0),
        value: Some(make_value(1)),
        outcome: RequestOutcome::Acknowledged,
    };
    history.writes.insert(
        key,
        vec![
            first_write,
            Write {
                time: brief_span_at(second_write.0),
                value: Some(make_value(2)),
                outcome: second_write.1,
            },
        ],
    );
    let values = returned_number.map(|number| (key, make_value(number))).into_iter().collect();
    history.reads.push(Read { observer: reader, time: brief_span_at(ANSWER_TIME), values });
    violated_guarantees(&history)
}

#[test]
fn acknowledged_write_must_be_visible_immediately_on_its_owner_and_soon_on_other_nodes() {
    let acknowledged_at = |time| (time, RequestOutcome::Acknowledged);
    assert_eq!(violations_for_read(healthy_history_with(&[]), acknowledged_at(99.0), OWNER, Some(2)), []);
    assert_eq!(
        violations_for_read(healthy_history_with(&[]), acknowledged_at(99.0), OWNER, Some(1)),
        [AcknowledgedWritesSurvive]
    );
    assert_eq!(violations_for_read(healthy_history_with(&[]), acknowledged_at(99.0), OBSERVER, Some(1)), []);
    assert_eq!(
        violations_for_read(healthy_history_with(&[]), acknowledged_at(70.0), OBSERVER, Some(1)),
        [UpdatesPropagate]
    );
    assert_eq!(
        violations_for_read(
            healthy_history_with(&[(ReportedLoss(OWNER), 99.5, 99.6)]),
            acknowledged_at(99.0),
            OWNER,
            None
        ),
        []
    );
}

#[test]
fn a_write_with_unknown_outcome_may_take_effect_but_a_refused_write_must_not() {
    assert_eq!(
        violations_for_read(healthy_history_with(&[]), (50.0, RequestOutcome::Unknown), OWNER, Some(1)),
        []
    );
    assert_eq!(
        violations_for_read(healthy_history_with(&[]), (50.0, RequestOutcome::Unknown), OWNER, Some(2)),
        []
    );
    assert_eq!(
        violations_for_read(healthy_history_with(&[]), (50.0, RequestOutcome::Unknown), OWNER, None),
        [AcknowledgedWritesSurvive]
    );
    assert_eq!(
        violations_for_read(healthy_history_with(&[]), (50.0, RequestOutcome::Refused), OWNER, Some(2)),
        [AcknowledgedWritesSurvive]
    );
}

#[test]
fn messages_must_arrive_once_and_in_order_or_be_counted_as_missed() {
    use Delivery::{Gap, Message};
    let is_accepted = |conditions: &[_], deliveries: &[Delivery]| {
        let mut history = healthy_history_with(conditions);
        let publications = [30.0, 31.0, 32.0, 33.0]
            .map(|time| Publication { time: brief_span_at(time), outcome: RequestOutcome::Acknowledged });
        history.publications.insert(OWNER, publications.into());
        history.deliveries.insert((OWNER, OWNER), (0..4).map(|number| (40.0, Message(number))).collect());
        history
            .deliveries
            .insert((OBSERVER, OWNER), deliveries.iter().map(|&delivery| (60.0, delivery)).collect());
        violated_guarantees(&history).is_empty()
    };
    let cut_off = [(Isolated(OBSERVER), 30.5, 59.0)];
    assert!(is_accepted(&[], &[Message(0), Message(1), Message(2), Message(3)]));
    assert!(is_accepted(&cut_off, &[Message(0), Gap(Some(2)), Message(3)]));
    assert!(!is_accepted(&[], &[Message(0), Gap(Some(2)), Message(3)]));
    assert!(!is_accepted(&cut_off, &[Message(0), Gap(Some(1)), Message(3)]));
    assert!(!is_accepted(&cut_off, &[Message(0), Message(3)]));
    assert!(!is_accepted(&[], &[Message(0), Message(1), Message(1), Message(2), Message(3)]));
    assert!(!is_accepted(&[], &[Message(0), Message(1)]));
}

#[test]
fn memory_must_stay_bounded_and_level_off() {
    let violations_for_memory = |uptime_secs: u32, memory_kib_at: fn(u64) -> u64| {
        let mut history = healthy_history_with(&[]);
        let sample_at = |time: u32| Sample {
            time: time.into(),
            memory_kib: memory_kib_at(time.into()),
            descriptors: 20,
            disk_kib: 0,
        };
        history.resource_samples.insert((OWNER, 1), (0..uptime_secs).map(sample_at).collect());
        violated_guarantees(&history)
    };
    assert_eq!(violations_for_memory(10, |_| 200_000), [BoundedResources]);
    assert_eq!(violations_for_memory(3_600, |time| 10_000 + 5 * time), [BoundedResources]);
    assert_eq!(violations_for_memory(3_600, |time| 10_000 + 20 * time.min(600)), []);
}

#[test]
fn an_unexpected_agent_exit_is_a_violation() {
    let mut history = healthy_history_with(&[]);
    history.process_failures.push(TimelineEvent {
        time: ANSWER_TIME,
        node: Some(OWNER),
        text: "exited by itself".to_owned(),
    });
    assert_eq!(violated_guarantees(&history), [AgentKeepsRunning]);
}
