//! Checks topic subscriptions: a subscriber receives each message once and in order, or a gap event that says
//! how many messages it missed.

use super::Guarantee::OrderedMessageDelivery;
use super::{GuaranteeCheckResults, Violation, delivery_window_if_connected};
use crate::run_history::ClusterCondition::PreviousRelease;
use crate::run_history::{Delivery, ElapsedSecs, HOSTS, History, Node, Publication, RequestOutcome, Span};

pub(super) fn check_subscriptions(history: &History, results: &mut GuaranteeCheckResults) {
    for (&publisher, publications) in &history.publications {
        for subscriber in HOSTS {
            let deliveries = history.deliveries.get(&(subscriber, publisher)).map_or(&[][..], Vec::as_slice);
            SubscriptionChecker { history, subscriber, publisher, publications }
                .check_deliveries(deliveries, results);
        }
    }
}

/// A checker for the messages that one subscriber received from one publisher.
struct SubscriptionChecker<'a> {
    history: &'a History,
    subscriber: Node,
    publisher: Node,
    publications: &'a [Publication],
}

impl SubscriptionChecker<'_> {
    fn check_deliveries(&self, deliveries: &[(ElapsedSecs, Delivery)], results: &mut GuaranteeCheckResults) {
        let mut next_expected = 0;
        let mut gaps = Vec::new();
        for &(time, delivery) in deliveries {
            match delivery {
                Delivery::Gap(missed) => gaps.push(missed),
                // The last message can arrive before its publisher has recorded it.
                Delivery::Message(message_number) if message_number == self.publications.len() => return,
                Delivery::Message(message_number) => {
                    self.record_check(
                        time,
                        self.find_delivery_error(next_expected, &gaps, message_number, time),
                        results,
                    );
                    next_expected =
                        next_expected.max(message_number.saturating_add(1)).min(self.publications.len());
                    gaps.clear();
                }
            }
        }
        // Check for missing messages at the end of the run. Otherwise a subscriber that stops receiving
        // messages would pass.
        let run_end = Span { start: self.history.ended_at, end: self.history.ended_at };
        if let Some(window) =
            delivery_window_if_connected(self.history, self.subscriber, self.publisher, run_end)
        {
            let is_overdue = |publication: &Publication| {
                publication.outcome == RequestOutcome::Acknowledged && publication.time.end < window.start
            };
            let overdue_count = self.publications[next_expected..]
                .iter()
                .filter(|publication| is_overdue(publication))
                .count();
            let error = (overdue_count > 0 && gaps.is_empty()).then(|| {
                format!("never received {overdue_count} messages, starting with message {next_expected}")
            });
            self.record_check(run_end.end, error, results);
        }
    }

    /// Checks one message delivery, and returns a description of the error, or `None` if the delivery is
    /// correct.
    ///
    /// The subscriber expected the message `next_expected`. It then received the missed-message notices
    /// `gaps`, and finally the message `message_number` at `time`.
    fn find_delivery_error(
        &self,
        next_expected: usize,
        gaps: &[Option<usize>],
        message_number: usize,
        time: ElapsedSecs,
    ) -> Option<String> {
        if self
            .publications
            .get(message_number)
            .is_none_or(|publication| publication.outcome == RequestOutcome::Refused)
        {
            return Some(format!("received message {message_number}, which was never published"));
        }
        if message_number < next_expected {
            return Some(format!("received message {message_number} after message {}", next_expected - 1));
        }
        let skipped = &self.publications[next_expected..message_number];
        let min_missed =
            skipped.iter().filter(|publication| publication.outcome == RequestOutcome::Acknowledged).count();
        let max_missed =
            skipped.iter().filter(|publication| publication.outcome != RequestOutcome::Refused).count();
        let since_previous_message =
            Span { start: self.publications[next_expected.saturating_sub(1)].time.start, end: time };
        let was_undisturbed =
            delivery_window_if_connected(
                self.history,
                self.subscriber,
                self.publisher,
                since_previous_message,
            ) == Some(since_previous_message.extend_into_past(super::PROPAGATION_WINDOW_SECS));
        // A gap is only acceptable after a fault, and its size must match the number of skipped messages.
        let has_unjustified_gap = was_undisturbed && !gaps.is_empty();
        let reported_missed: Option<usize> = gaps.iter().copied().sum();
        let is_count_plausible =
            reported_missed.is_none_or(|missed| (min_missed..=max_missed).contains(&missed));
        if is_count_plausible && !has_unjustified_gap {
            return None;
        }
        Some(format!(
            "missed {min_missed} acknowledged messages before message {message_number}, and received the gap notices {gaps:?}"
        ))
    }

    fn record_check(&self, time: ElapsedSecs, error: Option<String>, results: &mut GuaranteeCheckResults) {
        let Self { subscriber, publisher, .. } = *self;
        if !self.history.was_true_during(PreviousRelease(subscriber), Span { start: time, end: time }) {
            results.record_check(OrderedMessageDelivery, error.is_none(), || Violation {
                time,
                observer: subscriber,
                subject: publisher,
                description: format!(
                    "{subscriber}, which subscribes to {publisher}'s messages, {}",
                    error.unwrap_or_default()
                ),
            });
        }
    }
}
