//! Subscribers get each message once and in order, or a gap that says how many they missed.

use super::Guarantee::Messages;
use super::{Verdict, Violation, connected_window};
use crate::history::Condition::PreviousRelease;
use crate::history::{Delivery, HOSTS, History, Node, Outcome, Publication, Span, Time};

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    for (&publisher, published) in &history.publications {
        for subscriber in HOSTS {
            let deliveries = history.deliveries.get(&(subscriber, publisher)).map_or(&[][..], Vec::as_slice);
            Subscription { history, subscriber, publisher, published }.check(deliveries, verdict);
        }
    }
}

/// What one subscriber should get from one publisher.
struct Subscription<'a> {
    history: &'a History,
    subscriber: Node,
    publisher: Node,
    published: &'a [Publication],
}

impl Subscription<'_> {
    fn check(&self, deliveries: &[(Time, Delivery)], verdict: &mut Verdict) {
        let mut next = 0;
        let mut gaps = Vec::new();
        for &(time, delivery) in deliveries {
            match delivery {
                Delivery::Gap(missed) => gaps.push(missed),
                // The last message can arrive before its publisher has recorded it.
                Delivery::Message(number) if number == self.published.len() => return,
                Delivery::Message(number) => {
                    self.judge(time, self.find_error(next, &gaps, number, time), verdict);
                    next = next.max(number.saturating_add(1)).min(self.published.len());
                    gaps.clear();
                }
            }
        }
        // Without this rule, a subscriber that never gets another message would pass.
        let end = Span { start: self.history.end, end: self.history.end };
        if let Some(window) = connected_window(self.history, self.subscriber, self.publisher, end) {
            let is_overdue = |message: &Publication| {
                message.outcome == Outcome::Acknowledged && message.time.end < window.start
            };
            let overdue = self.published[next..].iter().filter(|message| is_overdue(message)).count();
            let error = (overdue > 0 && gaps.is_empty())
                .then(|| format!("never got {overdue} messages from number {next} on"));
            self.judge(end.end, error, verdict);
        }
    }

    /// Describes what is wrong with getting `gaps` and then message `number` at `time`, when `next` was expected.
    fn find_error(&self, next: usize, gaps: &[Option<usize>], number: usize, time: Time) -> Option<String> {
        if self.published.get(number).is_none_or(|message| message.outcome == Outcome::Refused) {
            return Some(format!("got message {number}, which was never published"));
        }
        if number < next {
            return Some(format!("got message {number} after message {}", next - 1));
        }
        let skipped = &self.published[next..number];
        let at_least = skipped.iter().filter(|message| message.outcome == Outcome::Acknowledged).count();
        let at_most = skipped.iter().filter(|message| message.outcome != Outcome::Refused).count();
        let since = Span { start: self.published[next.saturating_sub(1)].time.start, end: time };
        let was_undisturbed = connected_window(self.history, self.subscriber, self.publisher, since)
            == Some(since.extend_back(super::WINDOW));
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

    fn judge(&self, time: Time, error: Option<String>, verdict: &mut Verdict) {
        let Self { subscriber, publisher, .. } = *self;
        if !self.history.ever(PreviousRelease(subscriber), Span { start: time, end: time }) {
            verdict.judge(Messages, error.is_none(), || Violation {
                time,
                observer: subscriber,
                subject: publisher,
                text: format!("the subscriber to {publisher} on {subscriber} {}", error.unwrap_or_default()),
            });
        }
    }
}
