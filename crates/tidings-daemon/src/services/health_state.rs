//! The health of an instance, from the results of its checks.

use std::time::{Duration, Instant};

use tidings::topics::WallClock;
use tidings_api::time::{format_timestamp, timestamp_now};

use crate::services::check::CheckError;
use crate::services::heartbeat::TtlHeartbeat;

/// How many failures in a row make an instance failing.
const FAILURE_THRESHOLD: u32 = 3;
/// How many successes in a row make a failing instance pass again.
const SUCCESS_THRESHOLD: u32 = 2;
/// How many fast re-checks an instance gets before it has ever passed. Together they take one interval.
const STARTUP_RECHECKS: u32 = 5;

/// The results of an instance's checks so far.
#[derive(Debug, Clone, Default)]
pub(super) struct HealthState {
    hysteresis: HealthHysteresis,
    /// Why the last check failed.
    last_error: Option<CheckError>,
    /// Why the instance counts as failing: the result of the check that made it so.
    failure_reason: Option<String>,
    /// Since when the instance fails, as far as this agent has seen it.
    failing_since: Option<Instant>,
    /// Why the last check could not find out anything.
    inconclusive_error: Option<CheckError>,
    last_check: Option<LastCheck>,
    /// How many checks were made, including those that could not find out anything.
    check_count: u32,
}

/// The last check of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LastCheck {
    pub(super) checked_at: String,
    /// `None` if the check could not find out anything.
    pub(super) has_passed: Option<bool>,
    /// How long it took. `None` for a heartbeat.
    pub(super) duration: Option<Duration>,
    /// How many checks in a row have failed.
    pub(super) consecutive_failures: u32,
    /// What the instance answered, or why the check failed. Empty if it passed.
    pub(super) output: String,
}

/// Counts results in a row, and decides by them whether the instance passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct HealthHysteresis {
    is_passing: bool,
    /// Whether a check passed since the agent started.
    has_ever_passed: bool,
    /// How many checks in a row contradict `is_passing`.
    contrary_result_streak: u32,
}

impl HealthState {
    /// Takes a heartbeat, or the lack of one, at the time when it happened.
    pub(super) fn apply_heartbeat(&mut self, heartbeat: TtlHeartbeat, ttl: Duration) {
        let result = heartbeat.state.to_check_result(ttl);
        self.record_last_check(&result, None);
        self.apply_result_immediately(result);
        if let Some(last) = &mut self.last_check {
            last.checked_at = format_timestamp(WallClock(heartbeat.at_ms));
        }
    }

    /// Notes the last check.
    pub(super) fn record_last_check(&mut self, result: &Result<(), CheckError>, took: Option<Duration>) {
        self.check_count = self.check_count.saturating_add(1);
        let before = self.last_check.as_ref().map_or(0, |last| last.consecutive_failures);
        let has_passed = match result {
            Ok(()) => Some(true),
            Err(fault) => (!fault.is_agent_failure).then_some(false),
        };
        let failures = match has_passed {
            Some(true) => 0,
            Some(false) => before.saturating_add(1),
            None => before,
        };
        let output = result.as_ref().err().map(CheckError::output_or_message).unwrap_or_default();
        self.last_check = Some(LastCheck {
            checked_at: timestamp_now(),
            has_passed,
            duration: took,
            consecutive_failures: failures,
            output,
        });
    }

    pub(super) fn last_check(&self) -> Option<&LastCheck> {
        self.last_check.as_ref()
    }

    /// Takes the result of a check. Returns whether other nodes are to be told.
    pub(super) fn apply_result(&mut self, result: Result<(), CheckError>) -> bool {
        let Some(result) = self.filter_inconclusive(result) else { return false };
        let has_changed = self.hysteresis.count_result(result.is_ok());
        self.update_failure_details(result, has_changed)
    }

    /// Takes a result that counts at once, without others in a row: that of the first check, a heartbeat, or a missing
    /// heartbeat.
    pub(super) fn apply_result_immediately(&mut self, result: Result<(), CheckError>) -> bool {
        let Some(result) = self.filter_inconclusive(result) else { return false };
        let has_changed = self.hysteresis.set_passing(result.is_ok());
        self.update_failure_details(result, has_changed)
    }

    /// Returns the result, unless the agent could not check. Then the health of the instance stays as it was.
    fn filter_inconclusive(&mut self, result: Result<(), CheckError>) -> Option<Result<(), CheckError>> {
        self.inconclusive_error = result.as_ref().err().filter(|fault| fault.is_agent_failure).cloned();
        self.inconclusive_error.is_none().then_some(result)
    }

    fn update_failure_details(&mut self, result: Result<(), CheckError>, has_changed: bool) -> bool {
        self.last_error = result.err();
        self.failing_since =
            if self.is_passing() { None } else { self.failing_since.or_else(|| Some(Instant::now())) };
        let is_first_failure =
            self.failure_reason.is_none() && !self.is_passing() && self.last_error.is_some();
        let is_news = has_changed || is_first_failure;
        if is_news {
            self.failure_reason = self.last_error.as_ref().map(|fault| fault.reason.clone());
        }
        is_news
    }

    /// Whether the instance passes. Before the first check it does not.
    pub(super) fn is_passing(&self) -> bool {
        self.hysteresis.is_passing
    }

    /// For how long the instance has failed.
    pub(super) fn failing_duration(&self) -> Duration {
        self.failing_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Whether the next check can wait for the usual time: the last result agrees with the health of the instance, and the
    /// instance is no longer starting.
    pub(super) fn is_settled(&self) -> bool {
        let is_starting = !self.hysteresis.has_ever_passed && self.check_count <= STARTUP_RECHECKS;
        !is_starting && self.hysteresis.contrary_result_streak == 0
    }

    pub(super) fn failure_reason(&self) -> &str {
        self.failure_reason.as_deref().unwrap_or("it was not checked yet")
    }

    pub(super) fn last_error(&self) -> Option<&CheckError> {
        self.last_error.as_ref()
    }

    /// Why the last check could not find out how the instance is. `None` if it did.
    pub(super) fn inconclusive_error(&self) -> Option<&CheckError> {
        self.inconclusive_error.as_ref()
    }
}

impl HealthHysteresis {
    /// Counts a check. Returns whether the health of the instance has changed.
    fn count_result(&mut self, has_passed: bool) -> bool {
        if has_passed == self.is_passing {
            self.contrary_result_streak = 0;
            return false;
        }
        self.contrary_result_streak += 1;
        // The first success since the agent started is enough.
        let enough = if self.is_passing { FAILURE_THRESHOLD } else { SUCCESS_THRESHOLD };
        let is_first = has_passed && !self.has_ever_passed;
        if self.contrary_result_streak < enough && !is_first {
            return false;
        }
        *self = Self {
            is_passing: has_passed,
            has_ever_passed: self.has_ever_passed || has_passed,
            contrary_result_streak: 0,
        };
        true
    }

    fn set_passing(&mut self, is_passing: bool) -> bool {
        let is_news = self.is_passing != is_passing;
        *self = Self {
            is_passing,
            has_ever_passed: self.has_ever_passed || is_passing,
            contrary_result_streak: 0,
        };
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_failures_make_it_failing_and_two_successes_bring_it_back() {
        let mut counter = HealthHysteresis::default();
        let mut after = |checks: &[bool]| {
            for check in checks {
                counter.count_result(*check);
            }
            counter.is_passing
        };
        assert!(!after(&[]) && !after(&[false]) && after(&[true]), "the first success is enough");
        assert!(after(&[false, false]) && after(&[true, false, false]) && !after(&[false]));
        assert!(!after(&[true, false, true]) && after(&[true]));
    }

    #[test]
    fn a_check_that_never_passed_returns_to_its_interval() {
        for fault in
            [CheckError::new("refused", ""), CheckError::new("no free file", "").into_agent_failure()]
        {
            let mut results = HealthState::default();
            let settled = [(); 7].map(|()| {
                results.record_last_check(&Err(fault.clone()), Some(Duration::ZERO));
                results.apply_result(Err(fault.clone()));
                results.is_settled()
            });
            assert_eq!(settled, [false, false, false, false, false, true, true]);
            assert!(
                results.apply_result(Ok(())) && results.is_passing(),
                "the first success is still enough"
            );
        }
    }

    #[test]
    fn the_reason_is_that_of_the_change() {
        let failed = |reason: &str| Err(CheckError::new(reason, ""));
        let mut results = HealthState::default();
        assert_eq!(results.failure_reason(), "it was not checked yet");
        assert!(results.apply_result(failed("a")) && !results.apply_result(failed("b")));
        assert_eq!(results.failure_reason(), "a", "another reason for the same state is no news");
        assert!(results.apply_result(Ok(())) && results.is_settled());
        assert!(!results.apply_result(failed("c")) && !results.is_settled());
        assert!(!results.apply_result(failed("d")) && results.apply_result(failed("e")));
        assert_eq!((results.failure_reason(), results.is_passing()), ("e", false));
    }
}
