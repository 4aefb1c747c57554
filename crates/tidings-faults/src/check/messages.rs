//! Subscribers get each message once and in order, or a gap that says how many they missed.

use super::Guarantee::OrderedMessageDelivery;
use super::{CheckResults, Violation, connected_window};
use crate::history::Condition::PreviousRelease;
use crate::history::{Delivery, ElapsedSecs, HOSTS, History, Node, Publication, RequestOutcome, Span};

pub(super) fn check_subscriptions(history: &History, verdict: &mut CheckResults) {
    for (&publisher, published) in &history.publications {
        for subscriber in HOSTS {
            let deliveries = history.deliveries.get(&(subscriber, publisher)).map_or(&[][..], Vec::as_slice);
            SubscriptionChecker { history, subscriber, publisher, publications: published }
                .check_deliveries(deliveries, verdict);
        }
    }
}

/// What one subscriber should get from one publisher.
struct SubscriptionChecker<'a> {
    history: &'a History,
    subscriber: Node,
    publisher: Node,
    publications: &'a [Publication],
}

impl SubscriptionChecker<'_> {
    fn check_deliveries(&self, deliveries: &[(ElapsedSecs, Delivery)], verdict: &mut CheckResults) {
        let mut next = 0;
        let mut gaps = Vec::new();
        for &(time, delivery) in deliveries {
            match delivery {
                Delivery::Gap(missed) => gaps.push(missed),
                // The last message can arrive before its publisher has recorded it.
                Delivery::Message(number) if number == self.publications.len() => return,
                Delivery::Message(number) => {
                    self.record_check(time, self.find_delivery_error(next, &gaps, number, time), verdict);
                    next = next.max(number.saturating_add(1)).min(self.publications.len());
                    gaps.clear();
                }
            }
        }
        // Without this rule, a subscriber that never gets another message would pass.
        let end = Span { start: self.history.ended_at, end: self.history.ended_at };
        if let Some(window) = connected_window(self.history, self.subscriber, self.publisher, end) {
            let is_overdue = |message: &Publication| {
                message.outcome == RequestOutcome::Acknowledged && message.time.end < window.start
            };
            let overdue = self.publications[next..].iter().filter(|message| is_overdue(message)).count();
            let error = (overdue > 0 && gaps.is_empty())
                .then(|| format!("never got {overdue} messages from number {next} on"));
            self.record_check(end.end, error, verdict);
        }
    }

    /// Describes what is wrong with getting `gaps` and then message `number` at `time`, when `next` was expected.
    fn find_delivery_error(
        &self,
        next: usize,
        gaps: &[Option<usize>],
        number: usize,
        time: ElapsedSecs,
    ) -> Option<String> {
        if self.publications.get(number).is_none_or(|message| message.outcome == RequestOutcome::Refused) {
            return Some(format!("got message {number}, which was never published"));
        }
        if number < next {
            return Some(format!("got message {number} after message {}", next - 1));
        }
        let skipped = &self.publications[next..number];
        let at_least =
            skipped.iter().filter(|message| message.outcome == RequestOutcome::Acknowledged).count();
        let at_most = skipped.iter().filter(|message| message.outcome != RequestOutcome::Refused).count();
        let since = Span { start: self.publications[next.saturating_sub(1)].time.start, end: time };
        let was_undisturbed = connected_window(self.history, self.subscriber, self.publisher, since)
            == Some(since.extend_back(super::PROPAGATION_WINDOW_SECS));
        let is_right = match gaps.iter().copied().sum::<Option<usize>>() {
            _ if was_undisturbed && !gaps.is_empty() => false,
            Some(missed) => (at_least..=at_most).contains(&missed),
            None => true,
        };
        (!is_right).then(|| {
            format!(
                "missed {at_least} acknowledged messages before number {number}, and got the gaps {gaps:?}"
            )
        })
    }

    fn record_check(&self, time: ElapsedSecs, error: Option<String>, verdict: &mut CheckResults) {
        let Self { subscriber, publisher, .. } = *self;
        if !self.history.was_true_during(PreviousRelease(subscriber), Span { start: time, end: time }) {
            verdict.record_check(OrderedMessageDelivery, error.is_none(), || Violation {
                time,
                observer: subscriber,
                subject: publisher,
                description: format!(
                    "the subscriber to {publisher} on {subscriber} {}",
                    error.unwrap_or_default()
                ),
            });
        }
    }
}
