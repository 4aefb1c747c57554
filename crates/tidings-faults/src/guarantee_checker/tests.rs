//! Unit tests for the checker: small synthetic histories that show what each rule flags, and what it accepts.

use super::Guarantee::*;
use super::*;
use crate::run_history::ClusterCondition::{self, *};
use crate::run_history::{
    Delivery, HOSTS, Instance, Key, ListedHealth, Lookup, LookupInterface, Port, Publication, Read,
    RequestOutcome, ResourceSample, TimelineEvent, Value, Write,
};

const OBSERVER_NODE: Node = HOSTS[0];
const OWNER_NODE: Node = HOSTS[1];
const INSTANCE_PORT: Port = 1;
/// The time at which the lookups and reads under test happen, which is also the end of the history.
const QUERY_TIME: ElapsedSecs = 100.0;

fn brief_span_at(time: ElapsedSecs) -> Span {
    Span { start: time, end: time + 0.01 }
}

/// Returns a history in which two agents run and one instance is healthy throughout. Each entry of
/// `conditions` gives a condition with its start and end, and that condition then holds only during the given
/// spans.
fn healthy_history_with_conditions(conditions: &[(ClusterCondition, ElapsedSecs, ElapsedSecs)]) -> History {
    let mut history = History { ended_at: QUERY_TIME, ..History::default() };
    history.instances.insert(INSTANCE_PORT, Instance { node: OWNER_NODE, service: "web" });
    for &(condition, start, end) in conditions {
        history.add_span(condition, start, end);
    }
    for condition in
        [Running(OBSERVER_NODE), Running(OWNER_NODE), Healthy(INSTANCE_PORT), MaybeHealthy(INSTANCE_PORT)]
    {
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

fn http_lookup_record(time: ElapsedSecs, answer: Result<Option<ListedHealth>, &str>) -> Lookup {
    let answer = answer.map(|listing| listing.map(|listing| (INSTANCE_PORT, listing)).into_iter().collect());
    let answer = answer.map_err(str::to_owned);
    Lookup {
        observer: OBSERVER_NODE,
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
    let mut history = healthy_history_with_conditions(conditions);
    history.lookups.push(http_lookup_record(QUERY_TIME, Ok(listing)));
    violated_guarantees(&history)
}

#[test]
fn dead_node_may_appear_live_only_within_the_detection_window() {
    let live = Some(ListedHealth::Live);
    assert_eq!(violations_for_listed_health(&[(Running(OWNER_NODE), 0.0, 90.0)], live), []);
    assert_eq!(
        violations_for_listed_health(&[(Running(OWNER_NODE), 0.0, 70.0)], live),
        [DeadNotReportedLive]
    );
    assert_eq!(
        violations_for_listed_health(&[(Running(OWNER_NODE), 0.0, 70.0)], Some(ListedHealth::Fallback)),
        []
    );
    // Neither a partition nor a recent start of the observer excuses listing a dead node as live.
    assert_eq!(
        violations_for_listed_health(
            &[(Running(OWNER_NODE), 0.0, 70.0), (Isolated(OBSERVER_NODE), 0.0, 200.0)],
            live
        ),
        [DeadNotReportedLive]
    );
    assert_eq!(
        violations_for_listed_health(
            &[(Running(OWNER_NODE), 0.0, 70.0), (Running(OBSERVER_NODE), 99.0, 200.0)],
            live
        ),
        [DeadNotReportedLive]
    );
}

#[test]
fn checker_flags_lookups_returning_failed_instances_or_replaced_nodes() {
    let failed_instance = [(Healthy(INSTANCE_PORT), 0.0, 70.0), (MaybeHealthy(INSTANCE_PORT), 0.0, 70.0)];
    assert_eq!(
        violations_for_listed_health(&failed_instance, Some(ListedHealth::Live)),
        [DeadNotReportedLive]
    );
    assert_eq!(violations_for_listed_health(&failed_instance[..1], Some(ListedHealth::Live)), []);
    let replaced_node = [(Running(OWNER_NODE), 0.0, 70.0), (Replaced(OWNER_NODE), 71.0, 200.0)];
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
        violations_for_listed_health(&[(Healthy(INSTANCE_PORT), 90.0, 200.0)], Some(ListedHealth::NotLive)),
        []
    );
    assert_eq!(
        violations_for_listed_health(&[(Isolated(OWNER_NODE), 0.0, 90.0)], Some(ListedHealth::NotLive)),
        []
    );

    let mut lossy_history = healthy_history_with_conditions(&[(PacketLoss, 0.0, 200.0)]);
    lossy_history.lookups = vec![
        http_lookup_record(QUERY_TIME - 1.0, Ok(Some(ListedHealth::Live))),
        http_lookup_record(QUERY_TIME, Ok(None)),
    ];
    assert_eq!(violated_guarantees(&lossy_history), [LiveNotReportedDead]);
}

#[test]
fn test_machine_stall_excuses_wrong_answers_only_briefly() {
    assert_eq!(violations_for_listed_health(&[(Stall, 85.0, 86.0)], None), []);
    assert_eq!(violations_for_listed_health(&[(Stall, 75.0, 76.0)], None), [HealthyInstanceRecovers]);
    assert!(is_inconclusive(&healthy_history_with_conditions(&[(Stall, 85.0, 86.0)])));
    assert!(!is_inconclusive(&healthy_history_with_conditions(&[(Stall, 75.0, 76.0)])));
}

#[test]
fn only_a_reported_size_rejection_excuses_a_missing_instance() {
    let low_limits = (LowLimits(OBSERVER_NODE), 0.0, 200.0);
    let ballast = (Ballast(OWNER_NODE), 70.0, 200.0);
    let reported_rejection = (Rejecting { observer: OBSERVER_NODE, owner: OWNER_NODE }, 90.0, 90.1);
    assert_eq!(violations_for_listed_health(&[low_limits, ballast, reported_rejection], None), []);
    assert_eq!(violations_for_listed_health(&[low_limits, ballast], None), [HealthyInstanceRecovers]);
    assert_eq!(
        violations_for_listed_health(&[low_limits, reported_rejection], None),
        [HealthyInstanceRecovers]
    );
    assert_eq!(violations_for_listed_health(&[ballast, reported_rejection], None), [HealthyInstanceRecovers]);
}

#[test]
fn new_agent_must_answer_lookups_completely_or_fail() {
    let just_started = [(Running(OBSERVER_NODE), 99.0, 200.0)];
    assert_eq!(violations_for_listed_health(&just_started, None), [ReadyAgentHasFullState]);
    for (conditions, expected) in [(&just_started[..], vec![]), (&[], vec![UpdatesPropagate])] {
        let mut history = healthy_history_with_conditions(conditions);
        history.lookups.push(http_lookup_record(QUERY_TIME, Err("503")));
        assert_eq!(violated_guarantees(&history), expected);
    }
}

#[test]
fn new_agent_has_longer_to_become_ready_if_any_seed_has_a_degraded_link() {
    let degraded_seed = (Degraded(HOSTS[2]), 0.0, 200.0);
    for (conditions, expected) in [
        (&[(Running(OBSERVER_NODE), 75.0, 200.0)][..], vec![UpdatesPropagate]),
        (&[(Running(OBSERVER_NODE), 75.0, 200.0), degraded_seed], vec![]),
        (&[(Running(OBSERVER_NODE), 35.0, 200.0), degraded_seed], vec![UpdatesPropagate]),
    ] {
        let mut history = healthy_history_with_conditions(conditions);
        history.lookups.push(http_lookup_record(QUERY_TIME, Err("503")));
        assert_eq!(violated_guarantees(&history), expected, "{conditions:?}");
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
    let key = Key { owner: OWNER_NODE, index: 0 };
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
    history.reads.push(Read { observer: reader, time: brief_span_at(QUERY_TIME), values });
    violated_guarantees(&history)
}

#[test]
fn acknowledged_write_must_appear_locally_at_once_and_remotely_soon() {
    let acknowledged_at = |time| (time, RequestOutcome::Acknowledged);
    assert_eq!(
        violations_for_read(healthy_history_with_conditions(&[]), acknowledged_at(99.0), OWNER_NODE, Some(2)),
        []
    );
    assert_eq!(
        violations_for_read(healthy_history_with_conditions(&[]), acknowledged_at(99.0), OWNER_NODE, Some(1)),
        [AcknowledgedWritesSurvive]
    );
    assert_eq!(
        violations_for_read(
            healthy_history_with_conditions(&[]),
            acknowledged_at(99.0),
            OBSERVER_NODE,
            Some(1)
        ),
        []
    );
    assert_eq!(
        violations_for_read(
            healthy_history_with_conditions(&[]),
            acknowledged_at(70.0),
            OBSERVER_NODE,
            Some(1)
        ),
        [UpdatesPropagate]
    );
    assert_eq!(
        violations_for_read(
            healthy_history_with_conditions(&[(ReportedLoss(OWNER_NODE), 99.5, 99.6)]),
            acknowledged_at(99.0),
            OWNER_NODE,
            None
        ),
        []
    );
}

#[test]
fn unacknowledged_write_may_take_effect_unless_refused() {
    assert_eq!(
        violations_for_read(
            healthy_history_with_conditions(&[]),
            (50.0, RequestOutcome::Unknown),
            OWNER_NODE,
            Some(1)
        ),
        []
    );
    assert_eq!(
        violations_for_read(
            healthy_history_with_conditions(&[]),
            (50.0, RequestOutcome::Unknown),
            OWNER_NODE,
            Some(2)
        ),
        []
    );
    assert_eq!(
        violations_for_read(
            healthy_history_with_conditions(&[]),
            (50.0, RequestOutcome::Unknown),
            OWNER_NODE,
            None
        ),
        [AcknowledgedWritesSurvive]
    );
    assert_eq!(
        violations_for_read(
            healthy_history_with_conditions(&[]),
            (50.0, RequestOutcome::Refused),
            OWNER_NODE,
            Some(2)
        ),
        [AcknowledgedWritesSurvive]
    );
}

#[test]
fn checker_flags_duplicated_reordered_and_silently_lost_messages() {
    use Delivery::{Gap, Message};
    let is_accepted = |conditions: &[_], deliveries: &[Delivery]| {
        let mut history = healthy_history_with_conditions(conditions);
        let publications = [30.0, 31.0, 32.0, 33.0]
            .map(|time| Publication { time: brief_span_at(time), outcome: RequestOutcome::Acknowledged });
        history.publications.insert(OWNER_NODE, publications.into());
        history
            .deliveries
            .insert((OWNER_NODE, OWNER_NODE), (0..4).map(|number| (40.0, Message(number))).collect());
        history.deliveries.insert(
            (OBSERVER_NODE, OWNER_NODE),
            deliveries.iter().map(|&delivery| (60.0, delivery)).collect(),
        );
        violated_guarantees(&history).is_empty()
    };
    let cut_off = [(Isolated(OBSERVER_NODE), 30.5, 59.0)];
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
        let mut history = healthy_history_with_conditions(&[]);
        let sample_at = |time: u32| ResourceSample {
            time: time.into(),
            memory_kib: memory_kib_at(time.into()),
            open_fd_count: 20,
            disk_kib: 0,
        };
        history.resource_samples.insert((OWNER_NODE, 1), (0..uptime_secs).map(sample_at).collect());
        violated_guarantees(&history)
    };
    assert_eq!(violations_for_memory(10, |_| 200_000), [BoundedResources]);
    assert_eq!(violations_for_memory(3_600, |time| 10_000 + 5 * time), [BoundedResources]);
    assert_eq!(violations_for_memory(3_600, |time| 10_000 + 20 * time.min(600)), []);
}

#[test]
fn an_unexpected_agent_exit_is_a_violation() {
    let mut history = healthy_history_with_conditions(&[]);
    history.process_failures.push(TimelineEvent {
        time: QUERY_TIME,
        node: Some(OWNER_NODE),
        text: "exited unexpectedly".to_owned(),
    });
    assert_eq!(violated_guarantees(&history), [AgentKeepsRunning]);
}
