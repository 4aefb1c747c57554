//! Decides whether a delay explains an outdated answer.
//!
//! A delay makes an agent keep its old answer for too long. It cannot make the agent return to that answer after
//! it has shown the change.

use std::collections::BTreeMap;

use super::deadlines::Deadlines;
use super::findings::{Explanation, Question};
use crate::results::time_set::{ElapsedSecs, Span};

/// An answer, with the span from the first to the last time in a row that it was given.
#[derive(Clone, Copy)]
struct RepeatedAnswer<T> {
    value: T,
    given: Span,
}

/// The last two different answers to a question.
#[derive(Clone, Copy)]
pub(super) struct RecentAnswers<T> {
    latest: RepeatedAnswer<T>,
    replaced: Option<RepeatedAnswer<T>>,
}

impl<T: Copy> RecentAnswers<T> {
    pub(super) fn latest(self) -> T {
        self.latest.value
    }
}

/// The recent answers to each question.
#[derive(Default)]
pub(super) struct LatestAnswers<T>(BTreeMap<Question, RecentAnswers<T>>);

impl<T: Copy + PartialEq> LatestAnswers<T> {
    pub(super) fn get(&self, question: Question) -> Option<T> {
        self.0.get(&question).map(|answers| answers.latest.value)
    }

    /// Records an answer, and returns the ones before it.
    pub(super) fn replace(
        &mut self,
        question: Question,
        value: T,
        time: ElapsedSecs,
    ) -> Option<RecentAnswers<T>> {
        let latest = RepeatedAnswer { value, given: Span::at(time) };
        let Some(answers) = self.0.get_mut(&question) else {
            return self.0.insert(question, RecentAnswers { latest, replaced: None });
        };
        let previous = *answers;
        if previous.latest.value == value {
            answers.latest.given.end = time;
        } else {
            *answers = RecentAnswers { latest, replaced: Some(previous.latest) };
        }
        Some(previous)
    }
}

/// A change that an answer should have shown.
pub(super) struct MissedChange<'a> {
    /// The time from which the `deadlines` count.
    pub(super) at: ElapsedSecs,
    /// How long the owner had to notice the change, before `at`.
    pub(super) detection_secs: f64,
    pub(super) deadlines: &'a Deadlines,
}

impl MissedChange<'_> {
    /// Explains the answer to `request`, given the `previous` answers of the same process.
    pub(super) fn explain<T: Copy>(
        &self,
        request: Span,
        observer_started_at: ElapsedSecs,
        previous: Option<RecentAnswers<T>>,
        shows_change: impl Fn(T) -> bool,
    ) -> Explanation {
        let receivable_at = self.at.max(observer_started_at);
        let due = self.deadlines.due_times(receivable_at, self.detection_secs);
        // A join or a partition can oblige an agent to know before any deadline has passed.
        let is_before_deadline = request.start < due.late_at;
        let Some(RecentAnswers { latest, replaced }) = previous else {
            return if is_before_deadline {
                Explanation::LateSource { observer_started_at, due }
            } else {
                Explanation::Delay(due)
            };
        };
        // An answer from before the change may have matched it by chance.
        let was_informed = |RepeatedAnswer { value, given }| {
            shows_change(value)
                && given.start <= request.start
                && (given.start >= self.at - self.detection_secs || given.end >= due.late_at)
        };
        if was_informed(latest)
            || replaced.is_some_and(was_informed)
            || (is_before_deadline && shows_change(latest.value))
        {
            return Explanation::Impossible;
        }
        // Whatever excused the previous answer has also postponed the deadline.
        let excused_until = self.deadlines.horizon(latest.given.end);
        Explanation::Delay(self.deadlines.due_times(receivable_at.max(excused_until), self.detection_secs))
    }
}
