//! Checks topic subscriptions: a subscriber receives each message once and in order, or a gap event that says
//! how many messages it missed.

use super::Rule::OrderedMessageDelivery;
use super::bounds::PUSH_SECS;
use super::cluster_model::ClusterModel;
use super::findings::Explanation;
use super::{CheckResults, Violation};
use crate::fault_plan::{DEFAULT_RETENTION_SECS, SHORT_RETENTION_SECS};
use crate::results::run_history::ClusterCondition::ShortRetention;
use crate::results::run_history::{Delivery, HOSTS, Node, Publication, RequestOutcome};
use crate::results::time_set::{ElapsedSecs, Span};

pub(super) fn check_subscriptions(model: &ClusterModel<'_>, results: &mut CheckResults) {
    let history = model.history;
    for (&publisher, publications) in &history.publications {
        for subscriber in HOSTS {
            let deliveries = history.deliveries.get(&(subscriber, publisher)).map_or(&[][..], Vec::as_slice);
            SubscriptionChecker { model, subscriber, publisher, publications }
                .check_deliveries(deliveries, results);
        }
    }
}

struct DeliveryError {
    description: String,
    explanation: Explanation,
}

/// A checker for the messages that one subscriber received from one publisher.
struct SubscriptionChecker<'a> {
    model: &'a ClusterModel<'a>,
    subscriber: Node,
    publisher: Node,
    publications: &'a [Publication],
}

impl SubscriptionChecker<'_> {
    fn check_deliveries(&self, deliveries: &[(ElapsedSecs, Delivery)], results: &mut CheckResults) {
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
        let ended_at = self.model.history.ended_at;
        let horizon = self.model.path(self.subscriber, self.publisher).updates.horizon(ended_at);
        let is_overdue = |publication: &&Publication| {
            publication.outcome == RequestOutcome::Acknowledged && publication.time.end < horizon
        };
        let overdue_count = self.publications[next_expected..].iter().filter(is_overdue).count();
        let error = (overdue_count > 0 && gaps.is_empty()).then(|| DeliveryError {
            description: format!(
                "never received {overdue_count} messages, starting with message {next_expected}"
            ),
            explanation: self.delay_of(&self.publications[next_expected..]),
        });
        self.record_check(ended_at, error, results);
    }

    /// Explains the absence of the `missing` messages by a delay of the first that was certainly published.
    fn delay_of(&self, missing: &[Publication]) -> Explanation {
        let path = self.model.path(self.subscriber, self.publisher);
        let first = missing.iter().find(|publication| publication.outcome == RequestOutcome::Acknowledged);
        first.map_or(Explanation::Impossible, |first| {
            Explanation::Delay(path.updates.due_times(first.time.end, 0.0))
        })
    }

    /// Returns the time from which a message may have expired.
    fn expiry_of(&self, publication: &Publication) -> ElapsedSecs {
        let has_short_retention = !self.model.history.spans_for(ShortRetention).is_empty();
        let retention_secs = if has_short_retention { SHORT_RETENTION_SECS } else { DEFAULT_RETENTION_SECS };
        publication.time.start + retention_secs - PUSH_SECS
    }

    /// Returns whether a subscriber that expects the message `next_expected` may be told of a gap at `time`.
    /// Either the publisher has restarted or been forgotten, or a message expired before it had to arrive.
    fn is_gap_justified(&self, next_expected: usize, message_number: usize, time: ElapsedSecs) -> bool {
        let since_previous_message =
            Span { start: self.publications[next_expected.saturating_sub(1)].time.start, end: time };
        let path = self.model.path(self.subscriber, self.publisher);
        let may_have_expired = |publication: &Publication| {
            path.updates.horizon(self.expiry_of(publication)) < publication.time.end
        };
        !self.model.nodes[&self.publisher].running.covers(since_previous_message)
            || path.forgettable.overlaps(since_previous_message)
            || self.publications[next_expected..message_number].iter().any(may_have_expired)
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
    ) -> Option<DeliveryError> {
        let wrong = |description| Some(DeliveryError { description, explanation: Explanation::Impossible });
        if self
            .publications
            .get(message_number)
            .is_none_or(|publication| publication.outcome == RequestOutcome::Refused)
        {
            return wrong(format!("received message {message_number}, which was never published"));
        }
        if message_number < next_expected {
            return wrong(format!("received message {message_number} after message {}", next_expected - 1));
        }
        let skipped = &self.publications[next_expected..message_number];
        let min_missed =
            skipped.iter().filter(|publication| publication.outcome == RequestOutcome::Acknowledged).count();
        let max_missed =
            skipped.iter().filter(|publication| publication.outcome != RequestOutcome::Refused).count();
        let has_unjustified_gap =
            !gaps.is_empty() && !self.is_gap_justified(next_expected, message_number, time);
        let reported_missed: Option<usize> = gaps.iter().copied().sum();
        let is_count_plausible =
            reported_missed.is_none_or(|missed| (min_missed..=max_missed).contains(&missed));
        if is_count_plausible && !has_unjustified_gap {
            return None;
        }
        let description = format!(
            "missed {min_missed} acknowledged messages before message {message_number}, and received the gap notices {gaps:?}"
        );
        // A gap is truthful if the messages were so late that they expired.
        if is_count_plausible && skipped.iter().all(|publication| self.expiry_of(publication) <= time) {
            return Some(DeliveryError { description, explanation: self.delay_of(skipped) });
        }
        wrong(description)
    }

    fn record_check(&self, time: ElapsedSecs, error: Option<DeliveryError>, results: &mut CheckResults) {
        let Self { subscriber, publisher, .. } = *self;
        results.record_check(OrderedMessageDelivery, error.is_none(), || {
            let DeliveryError { description, explanation } = error.expect("the check has failed");
            let description =
                format!("{subscriber}, which subscribes to {publisher}'s messages, {description}");
            Violation { time, observer: subscriber, subject: publisher, description, explanation }
        });
    }
}
