//! Small hand-made histories that show what each rule catches, and what it lets pass.

use super::Guarantee::*;
use super::*;
use crate::history::Condition::{self, *};
use crate::history::{
    Delivery, HOSTS, Instance, Key, ListedHealth, Lookup, LookupInterface, Port, Publication, Read,
    RequestOutcome, Sample, TimelineEvent, Value, Write,
};

const OBSERVER: Node = HOSTS[0];
const OWNER: Node = HOSTS[1];
const PORT: Port = 1;
/// When the answers under test are given.
const NOW: ElapsedSecs = 100.0;

fn brief_span_at(time: ElapsedSecs) -> Span {
    Span { start: time, end: time + 0.01 }
}

/// Returns a history in which two agents and an instance are fine throughout, except for `changes`.
fn healthy_history_with(changes: &[(Condition, ElapsedSecs, ElapsedSecs)]) -> History {
    let mut history = History { ended_at: NOW, ..History::default() };
    history.instances.insert(PORT, Instance { node: OWNER, service: "web" });
    for &(condition, start, end) in changes {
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
    let tallies = check_history(history).0.into_iter();
    tallies.filter(|(_, tally)| !tally.violations.is_empty()).map(|(guarantee, _)| guarantee).collect()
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

/// Returns the guarantees that are violated if the observer lists the instance like this.
fn violations_for_listing(
    changes: &[(Condition, ElapsedSecs, ElapsedSecs)],
    listing: Option<ListedHealth>,
) -> Vec<Guarantee> {
    let mut history = healthy_history_with(changes);
    history.lookups.push(http_lookup(NOW, Ok(listing)));
    violated_guarantees(&history)
}

#[test]
fn a_dead_node_may_be_live_only_until_the_window_ends() {
    let live = Some(ListedHealth::Live);
    assert_eq!(violations_for_listing(&[(Running(OWNER), 0.0, 90.0)], live), []);
    assert_eq!(violations_for_listing(&[(Running(OWNER), 0.0, 70.0)], live), [DeadNotReportedLive]);
    assert_eq!(violations_for_listing(&[(Running(OWNER), 0.0, 70.0)], Some(ListedHealth::Fallback)), []);
    // Neither a partition nor a recent start excuses it.
    assert_eq!(
        violations_for_listing(&[(Running(OWNER), 0.0, 70.0), (Isolated(OBSERVER), 0.0, 200.0)], live),
        [DeadNotReportedLive]
    );
    assert_eq!(
        violations_for_listing(&[(Running(OWNER), 0.0, 70.0), (Running(OBSERVER), 99.0, 200.0)], live),
        [DeadNotReportedLive]
    );
}

#[test]
fn a_failed_instance_is_not_live_and_a_replaced_node_is_no_fallback() {
    let failed = [(Healthy(PORT), 0.0, 70.0), (MaybeHealthy(PORT), 0.0, 70.0)];
    assert_eq!(violations_for_listing(&failed, Some(ListedHealth::Live)), [DeadNotReportedLive]);
    assert_eq!(violations_for_listing(&failed[..1], Some(ListedHealth::Live)), []);
    let replaced = [(Running(OWNER), 0.0, 70.0), (Replaced(OWNER), 71.0, 200.0)];
    assert_eq!(violations_for_listing(&replaced, Some(ListedHealth::Fallback)), [DeadNotReportedLive]);
    assert_eq!(violations_for_listing(&replaced, None), []);
}

#[test]
fn a_healthy_instance_must_come_back_and_stay() {
    assert_eq!(violations_for_listing(&[], Some(ListedHealth::NotLive)), [HealthyInstanceRecovers]);
    assert_eq!(violations_for_listing(&[(Healthy(PORT), 90.0, 200.0)], Some(ListedHealth::NotLive)), []);
    assert_eq!(violations_for_listing(&[(Isolated(OWNER), 0.0, 90.0)], Some(ListedHealth::NotLive)), []);

    let mut lossy = healthy_history_with(&[(PacketLoss, 0.0, 200.0)]);
    lossy.lookups = vec![http_lookup(NOW - 1.0, Ok(Some(ListedHealth::Live))), http_lookup(NOW, Ok(None))];
    assert_eq!(violated_guarantees(&lossy), [LiveNotReportedDead]);
}

#[test]
fn a_stall_excuses_only_the_window_that_follows_it() {
    assert_eq!(violations_for_listing(&[(Stall, 85.0, 86.0)], None), []);
    assert_eq!(violations_for_listing(&[(Stall, 75.0, 76.0)], None), [HealthyInstanceRecovers]);
    assert!(is_inconclusive(&healthy_history_with(&[(Stall, 85.0, 86.0)])));
    assert!(!is_inconclusive(&healthy_history_with(&[(Stall, 75.0, 76.0)])));
}

#[test]
fn a_lasting_rejection_is_an_excuse_only_if_it_is_reported_and_has_a_cause() {
    let low_limits = (LowLimits(OBSERVER), 0.0, 200.0);
    let ballast = (Ballast(OWNER), 70.0, 200.0);
    let reported = (Rejecting { observer: OBSERVER, owner: OWNER }, 90.0, 90.1);
    assert_eq!(violations_for_listing(&[low_limits, ballast, reported], None), []);
    assert_eq!(violations_for_listing(&[low_limits, ballast], None), [HealthyInstanceRecovers]);
    assert_eq!(violations_for_listing(&[low_limits, reported], None), [HealthyInstanceRecovers]);
    assert_eq!(violations_for_listing(&[ballast, reported], None), [HealthyInstanceRecovers]);
}

#[test]
fn a_newcomer_may_refuse_to_answer_for_a_while_but_never_answer_uninformed() {
    let newcomer = [(Running(OBSERVER), 99.0, 200.0)];
    assert_eq!(violations_for_listing(&newcomer, None), [ReadyImpliesFullState]);
    for (changes, expected) in [(&newcomer[..], vec![]), (&[], vec![UpdatesPropagate])] {
        let mut history = healthy_history_with(changes);
        history.lookups.push(http_lookup(NOW, Err("503")));
        assert_eq!(violated_guarantees(&history), expected);
    }
}

/// The owner writes value 1 at 10 s, and value 2 at `second`. Returns what is violated if `reader` then gets `number`.
fn violations_for_read(
    mut history: History,
    second: (ElapsedSecs, RequestOutcome),
    reader: Node,
    number: Option<u32>,
) -> Vec<Guarantee> {
    let key = Key { owner: OWNER, index: 0 };
    let value = |number| Value { number, len: 10 };
    let first =
        Write { time: brief_span_at(10.0), value: Some(value(1)), outcome: RequestOutcome::Acknowledged };
    history.writes.insert(
        key,
        vec![first, Write { time: brief_span_at(second.0), value: Some(value(2)), outcome: second.1 }],
    );
    let values = number.map(|number| (key, value(number))).into_iter().collect();
    history.reads.push(Read { observer: reader, time: brief_span_at(NOW), values });
    violated_guarantees(&history)
}

#[test]
fn an_acknowledged_write_shows_at_once_at_its_owner_and_within_a_window_elsewhere() {
    let acknowledged = |time| (time, RequestOutcome::Acknowledged);
    assert_eq!(violations_for_read(healthy_history_with(&[]), acknowledged(99.0), OWNER, Some(2)), []);
    assert_eq!(
        violations_for_read(healthy_history_with(&[]), acknowledged(99.0), OWNER, Some(1)),
        [AcknowledgedWritesSurvive]
    );
    assert_eq!(violations_for_read(healthy_history_with(&[]), acknowledged(99.0), OBSERVER, Some(1)), []);
    assert_eq!(
        violations_for_read(healthy_history_with(&[]), acknowledged(70.0), OBSERVER, Some(1)),
        [UpdatesPropagate]
    );
    assert_eq!(
        violations_for_read(
            healthy_history_with(&[(ReportedLoss(OWNER), 99.5, 99.6)]),
            acknowledged(99.0),
            OWNER,
            None
        ),
        []
    );
}

#[test]
fn a_write_without_an_answer_may_go_either_way_but_a_refused_one_may_not() {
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
fn messages_come_once_and_in_order_or_with_an_exact_gap() {
    use Delivery::{Gap, Message};
    let is_accepted = |changes: &[_], deliveries: &[Delivery]| {
        let mut history = healthy_history_with(changes);
        let published = [30.0, 31.0, 32.0, 33.0]
            .map(|time| Publication { time: brief_span_at(time), outcome: RequestOutcome::Acknowledged });
        history.publications.insert(OWNER, published.into());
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
    let judge_memory = |seconds: u32, memory_kib: fn(u64) -> u64| {
        let mut history = healthy_history_with(&[]);
        let sample = |time: u32| Sample {
            time: time.into(),
            memory_kib: memory_kib(time.into()),
            descriptors: 20,
            disk_kib: 0,
        };
        history.resource_samples.insert((OWNER, 1), (0..seconds).map(sample).collect());
        violated_guarantees(&history)
    };
    assert_eq!(judge_memory(10, |_| 200_000), [BoundedResources]);
    assert_eq!(judge_memory(3_600, |time| 10_000 + 5 * time), [BoundedResources]);
    assert_eq!(judge_memory(3_600, |time| 10_000 + 20 * time.min(600)), []);
}

#[test]
fn an_agent_that_exits_by_itself_is_a_violation() {
    let mut history = healthy_history_with(&[]);
    history.process_failures.push(TimelineEvent {
        time: NOW,
        node: Some(OWNER),
        text: "exited by itself".to_owned(),
    });
    assert_eq!(violated_guarantees(&history), [AgentKeepsRunning]);
}
