//! Guarantees 5 and 6 for keys, and the delivery of messages.

use super::*;
use crate::results::run_history::Delivery::{self, Gap, Message};
use crate::results::run_history::RequestOutcome::{self, Acknowledged, Refused, Unknown};
use crate::results::run_history::{Key, Publication, Read, Value, Write};

/// Judges a read by `reader` that returns the value numbered `returned`, or no value.
///
/// The owner wrote value 1 long ago. It wrote value 2 `secs_ago`, with `outcome`.
pub(super) fn judge_read(
    scenario: &Scenario,
    (secs_ago, outcome): (f64, RequestOutcome),
    reader: Node,
    returned: Option<u32>,
) -> Verdict {
    let key = Key { owner: OWNER, index: 0 };
    let value = |number| Value { number, len: 10 };
    let mut history = scenario.history();
    let first = Write { time: Span::at(10.0), value: Some(value(1)), outcome: Acknowledged };
    let second = Write { time: Span::at(NOW - secs_ago), value: Some(value(2)), outcome };
    history.writes.insert(key, vec![first, second]);
    let values = returned.map(|number| (key, value(number))).into_iter().collect();
    history.reads.push(Read {
        observer: reader,
        time: Span::at(NOW),
        is_from_events: false,
        key: Some(key),
        values,
    });
    judge(&history)
}

#[test]
fn an_acknowledged_write_appears_locally_at_once_and_remotely_within_an_interval() {
    let quiet = Scenario::new();
    assert_eq!(judge_read(&quiet, (0.1, Acknowledged), OWNER, Some(2)), Accepted);
    assert_eq!(judge_read(&quiet, (0.1, Acknowledged), OWNER, Some(1)), Breaks(AcknowledgedWritesSurvive));
    assert_eq!(judge_read(&quiet, (0.9, Acknowledged), OBSERVER, Some(1)), Accepted);
    assert_eq!(judge_read(&quiet, (1.1, Acknowledged), OBSERVER, Some(1)), Breaks(UpdatesPropagate));
    let damaged = quiet.with(ReportedLoss(OWNER), ago(0.5, 0.4));
    assert_eq!(judge_read(&damaged, (1.0, Acknowledged), OWNER, None), Accepted);
}

#[test]
fn an_unacknowledged_write_may_take_effect_unless_refused() {
    let quiet = Scenario::new();
    assert_eq!(judge_read(&quiet, (50.0, Unknown), OWNER, Some(1)), Accepted);
    assert_eq!(judge_read(&quiet, (50.0, Unknown), OWNER, Some(2)), Accepted);
    assert_eq!(judge_read(&quiet, (50.0, Unknown), OWNER, None), Breaks(AcknowledgedWritesSurvive));
    assert_eq!(judge_read(&quiet, (50.0, Refused), OWNER, Some(2)), Breaks(AcknowledgedWritesSurvive));
}

#[test]
fn a_saved_key_never_goes_missing_or_back() {
    let read =
        |scenario: &Scenario, reader, returned| judge_read(scenario, (50.0, Acknowledged), reader, returned);
    assert_eq!(read(&Scenario::new().down(OWNER, since(30.0)), OBSERVER, None), Breaks(UpdatesPropagate));
    let restarted = Scenario::new().down(OWNER, ago(2.0, 1.0));
    assert_eq!(read(&restarted, OBSERVER, None), Breaks(RestartKeepsKeys));
    assert_eq!(read(&restarted, OBSERVER, Some(1)), Breaks(RestartKeepsKeys));
    assert_eq!(read(&restarted, OWNER, None), Breaks(AcknowledgedWritesSurvive));
    let joined = Scenario::new().down(OBSERVER, ago(2.0, 1.0));
    assert_eq!(read(&joined, OBSERVER, None), Breaks(UpdatesPropagate));
    assert_eq!(read(&joined.never_ready(OBSERVER), OBSERVER, None), Breaks(UpdatesPropagate));
}

/// Returns whether [`OBSERVER`] may receive `deliveries` of four messages that were published 100 s ago.
pub(super) fn accepts_deliveries(scenario: &Scenario, deliveries: &[Delivery]) -> bool {
    let mut history = scenario.history();
    let publication = |secs_ago| Publication { time: Span::at(NOW - secs_ago), outcome: Acknowledged };
    history.publications.insert(OWNER, [103.0, 102.0, 101.0, 100.0].map(publication).into());
    for host in HOSTS {
        history.deliveries.insert((host, OWNER), (0..4).map(|number| (NOW, Message(number))).collect());
    }
    history
        .deliveries
        .insert((OBSERVER, OWNER), deliveries.iter().map(|&delivery| (NOW, delivery)).collect());
    judge(&history) == Accepted
}

#[test]
fn duplicated_and_silently_lost_messages_are_flagged() {
    let quiet = Scenario::new();
    assert!(accepts_deliveries(&quiet, &[Message(0), Message(1), Message(2), Message(3)]));
    assert!(!accepts_deliveries(&quiet, &[Message(0), Message(1), Message(1), Message(2), Message(3)]));
    assert!(!accepts_deliveries(&quiet, &[Message(0), Message(1)]));
}

#[test]
fn a_gap_needs_an_expired_message_or_a_restarted_publisher() {
    let with_gap = [Message(0), Gap(Some(2)), Message(3)];
    let cut_off_until = |secs_ago| Scenario::new().cut_off(OBSERVER, ago(102.5, secs_ago));
    assert!(accepts_deliveries(&cut_off_until(30.0), &with_gap));
    assert!(!accepts_deliveries(&cut_off_until(30.0), &[Message(0), Gap(Some(1)), Message(3)]));
    assert!(!accepts_deliveries(&cut_off_until(30.0), &[Message(0), Message(3)]));
    assert!(!accepts_deliveries(&cut_off_until(70.0), &with_gap));
    assert!(accepts_deliveries(&Scenario::new().down(OWNER, ago(100.5, 100.4)), &with_gap));
    let uncounted_gap = [Message(0), Message(1), Message(2), Gap(None), Message(3)];
    let long_paused = Scenario::new().with(Paused(OWNER), ago(100.5, 20.0));
    assert!(!accepts_deliveries(&long_paused, &uncounted_gap));
    assert!(accepts_deliveries(&long_paused.with(ShortRetention, since(NOW)), &uncounted_gap));
}
