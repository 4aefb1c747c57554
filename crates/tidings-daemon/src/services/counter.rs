//! The health of an instance, from the results of its checks.

use std::time::{Duration, Instant};

use tidings::WallClock;
use tidings_api::time::{now, time_of};

use crate::services::check::Fault;
use crate::services::heartbeat::Heartbeat;

/// How many failures in a row make an instance failing.
const FAILURES: u32 = 3;
/// How many successes in a row make a failing instance pass again.
const SUCCESSES: u32 = 2;
/// How many fast re-checks an instance gets before it has ever passed. Together they take one interval.
const STARTUP_RECHECKS: u32 = 5;

/// The results of an instance's checks so far.
#[derive(Debug, Clone, Default)]
pub(super) struct Results {
    counter: Counter,
    /// Why the last check failed.
    fault: Option<Fault>,
    /// Why the instance counts as failing: the result of the check that made it so.
    reason: Option<String>,
    /// Since when the instance fails, as far as this agent has seen it.
    since: Option<Instant>,
    /// Why the last check could not find out anything.
    blind: Option<Fault>,
    last: Option<Last>,
    /// How many checks were made, including those that could not find out anything.
    attempts: u32,
}

/// The last check of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Last {
    pub(super) at: String,
    /// `None` if the check could not find out anything.
    pub(super) has_passed: Option<bool>,
    /// How long it took. `None` for a heartbeat.
    pub(super) took: Option<Duration>,
    /// How many checks in a row have failed.
    pub(super) failures: u32,
    /// What the instance answered, or why the check failed. Empty if it passed.
    pub(super) output: String,
}

/// Counts results in a row, and decides by them whether the instance passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Counter {
    is_passing: bool,
    /// Whether a check passed since the agent started.
    has_passed: bool,
    /// How many checks in a row contradict `is_passing`.
    others: u32,
}

impl Results {
    /// Takes a heartbeat, or the lack of one, at the time when it happened.
    pub(super) fn take_heartbeat(&mut self, heartbeat: Heartbeat, ttl: Duration) {
        let result = heartbeat.state.result(ttl);
        self.record(&result, None);
        self.take_word(result);
        if let Some(last) = &mut self.last {
            last.at = time_of(WallClock(heartbeat.at_ms));
        }
    }

    /// Notes the last check.
    pub(super) fn record(&mut self, result: &Result<(), Fault>, took: Option<Duration>) {
        self.attempts = self.attempts.saturating_add(1);
        let before = self.last.as_ref().map_or(0, |last| last.failures);
        let has_passed = match result {
            Ok(()) => Some(true),
            Err(fault) => (!fault.is_of_agent).then_some(false),
        };
        let failures = match has_passed {
            Some(true) => 0,
            Some(false) => before.saturating_add(1),
            None => before,
        };
        let output = result.as_ref().err().map(Fault::told).unwrap_or_default();
        self.last = Some(Last { at: now(), has_passed, took, failures, output });
    }

    pub(super) fn last(&self) -> Option<&Last> {
        self.last.as_ref()
    }

    /// Takes the result of a check. Returns whether other nodes are to be told.
    pub(super) fn take(&mut self, result: Result<(), Fault>) -> bool {
        let Some(result) = self.look_at(result) else { return false };
        let has_changed = self.counter.count(result.is_ok());
        self.note(result, has_changed)
    }

    /// Takes a result that counts at once, without others in a row: that of the first check, a heartbeat, or a missing
    /// heartbeat.
    pub(super) fn take_word(&mut self, result: Result<(), Fault>) -> bool {
        let Some(result) = self.look_at(result) else { return false };
        let has_changed = self.counter.say(result.is_ok());
        self.note(result, has_changed)
    }

    /// Returns the result, unless the agent could not check. Then the health of the instance stays as it was.
    fn look_at(&mut self, result: Result<(), Fault>) -> Option<Result<(), Fault>> {
        self.blind = result.as_ref().err().filter(|fault| fault.is_of_agent).cloned();
        self.blind.is_none().then_some(result)
    }

    fn note(&mut self, result: Result<(), Fault>, has_changed: bool) -> bool {
        self.fault = result.err();
        self.since = if self.is_passing() { None } else { self.since.or_else(|| Some(Instant::now())) };
        let is_first_failure = self.reason.is_none() && !self.is_passing() && self.fault.is_some();
        let is_news = has_changed || is_first_failure;
        if is_news {
            self.reason = self.fault.as_ref().map(|fault| fault.reason.clone());
        }
        is_news
    }

    /// Whether the instance passes. Before the first check it does not.
    pub(super) fn is_passing(&self) -> bool {
        self.counter.is_passing
    }

    /// For how long the instance has failed.
    pub(super) fn failing_for(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Whether the next check can wait for the usual time: the last result agrees with the health of the instance, and the
    /// instance is no longer starting.
    pub(super) fn is_settled(&self) -> bool {
        let is_starting = !self.counter.has_passed && self.attempts <= STARTUP_RECHECKS;
        !is_starting && self.counter.others == 0
    }

    pub(super) fn reason(&self) -> &str {
        self.reason.as_deref().unwrap_or("it was not checked yet")
    }

    pub(super) fn fault(&self) -> Option<&Fault> {
        self.fault.as_ref()
    }

    /// Why the last check could not find out how the instance is. `None` if it did.
    pub(super) fn blind(&self) -> Option<&Fault> {
        self.blind.as_ref()
    }
}

impl Counter {
    /// Counts a check. Returns whether the health of the instance has changed.
    fn count(&mut self, has_passed: bool) -> bool {
        if has_passed == self.is_passing {
            self.others = 0;
            return false;
        }
        self.others += 1;
        // The first success since the agent started is enough.
        let enough = if self.is_passing { FAILURES } else { SUCCESSES };
        let is_first = has_passed && !self.has_passed;
        if self.others < enough && !is_first {
            return false;
        }
        *self = Self { is_passing: has_passed, has_passed: self.has_passed || has_passed, others: 0 };
        true
    }

    fn say(&mut self, is_passing: bool) -> bool {
        let is_news = self.is_passing != is_passing;
        *self = Self { is_passing, has_passed: self.has_passed || is_passing, others: 0 };
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_failures_make_it_failing_and_two_successes_bring_it_back() {
        let mut counter = Counter::default();
        let mut after = |checks: &[bool]| {
            for check in checks {
                counter.count(*check);
            }
            counter.is_passing
        };
        assert!(!after(&[]) && !after(&[false]) && after(&[true]), "the first success is enough");
        assert!(after(&[false, false]) && after(&[true, false, false]) && !after(&[false]));
        assert!(!after(&[true, false, true]) && after(&[true]));
    }

    #[test]
    fn a_check_that_never_passed_returns_to_its_interval() {
        for fault in [Fault::new("refused", ""), Fault::new("no free file", "").of_agent()] {
            let mut results = Results::default();
            let settled = [(); 7].map(|()| {
                results.record(&Err(fault.clone()), Some(Duration::ZERO));
                results.take(Err(fault.clone()));
                results.is_settled()
            });
            assert_eq!(settled, [false, false, false, false, false, true, true]);
            assert!(results.take(Ok(())) && results.is_passing(), "the first success is still enough");
        }
    }

    #[test]
    fn the_reason_is_that_of_the_change() {
        let failed = |reason: &str| Err(Fault::new(reason, ""));
        let mut results = Results::default();
        assert_eq!(results.reason(), "it was not checked yet");
        assert!(results.take(failed("a")) && !results.take(failed("b")));
        assert_eq!(results.reason(), "a", "another reason for the same state is no news");
        assert!(results.take(Ok(())) && results.is_settled());
        assert!(!results.take(failed("c")) && !results.is_settled());
        assert!(!results.take(failed("d")) && results.take(failed("e")));
        assert_eq!((results.reason(), results.is_passing()), ("e", false));
    }
}
