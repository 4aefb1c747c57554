//! Derives the health of an instance from the results of its checks.
//!
//! To avoid flapping, the health changes only after several consecutive results agree.

use std::time::Duration;

use tidings::topics::WallClock;
use tidings_api::timestamps::format_timestamp;
use tokio::time::Instant;

use crate::services::health_check::CheckError;

/// The number of consecutive failed checks after which a passing instance is marked as failing.
const FAILURE_THRESHOLD: u32 = 3;
/// The number of consecutive successful checks after which a failing instance is marked as passing again.
const SUCCESS_THRESHOLD: u32 = 2;
/// How many times a health check is repeated at a shorter interval while a new instance has not passed yet.
/// Together, these repeats take one normal check interval.
const STARTUP_RECHECK_COUNT: u32 = 5;

/// The health of one instance, and the recent check results that it is based on.
#[derive(Debug, Clone, Default)]
pub(super) struct HealthState {
    hysteresis: HealthHysteresis,
    /// The error of the last conclusive check. `None` if that check passed, or if there has been none.
    last_error: Option<CheckError>,
    /// The failure reason from the health check that caused the instance to be marked as failing. Later
    /// failures do not replace this reason.
    failure_reason: Option<String>,
    /// When this agent first saw the instance failing. `None` while it is passing.
    failing_since: Option<Instant>,
    last_check: Option<LastCheckResult>,
    /// The number of checks run so far, including inconclusive ones.
    check_count: u32,
}

/// The outcome of an instance's most recent check, as the API reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LastCheckResult {
    pub(super) checked_at: String,
    /// Whether the check passed. `None` if it was inconclusive.
    pub(super) has_passed: Option<bool>,
    /// How long the check took. `None` for a TTL heartbeat.
    pub(super) duration: Option<Duration>,
    /// The number of consecutive failed checks up to and including this one.
    pub(super) consecutive_failures: u32,
    /// The output of a failed check, or its error message if there was no output. Empty if the check passed.
    pub(super) output: String,
}

/// The passing or failing state of an instance, which flips only after enough consecutive results contradict
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct HealthHysteresis {
    is_passing: bool,
    /// Whether any check has passed since the agent started.
    has_ever_passed: bool,
    /// The number of consecutive check results that contradict `is_passing`.
    consecutive_contradicting_results: u32,
}

impl HealthState {
    /// Returns the health of an instance that is known to be passing, but not from a result of this check.
    pub(super) fn passing() -> Self {
        let mut health_state = Self::default();
        health_state.hysteresis.set_passing(true);
        health_state
    }

    /// Records `result` as the most recent check, for display. This does not change the instance's health.
    pub(super) fn record_last_check(
        &mut self,
        result: &Result<(), CheckError>,
        duration: Option<Duration>,
        at_ms: u64,
    ) {
        self.check_count = self.check_count.saturating_add(1);
        let previous_failures =
            self.last_check.as_ref().map_or(0, |last_check| last_check.consecutive_failures);
        let has_passed = match result {
            Ok(()) => Some(true),
            Err(error) => (!error.is_inconclusive()).then_some(false),
        };
        let consecutive_failures = match has_passed {
            Some(true) => 0,
            Some(false) => previous_failures.saturating_add(1),
            None => previous_failures,
        };
        let output = result.as_ref().err().map(CheckError::output_or_message).unwrap_or_default();
        self.last_check = Some(LastCheckResult {
            checked_at: format_timestamp(WallClock(at_ms)),
            has_passed,
            duration,
            consecutive_failures,
            output,
        });
    }

    pub(super) fn last_check(&self) -> Option<&LastCheckResult> {
        self.last_check.as_ref()
    }

    /// Counts a conclusive result towards [`FAILURE_THRESHOLD`] or [`SUCCESS_THRESHOLD`]. Returns whether the
    /// health or the failure reason changed, in which case other nodes must be updated.
    pub(super) fn apply_result(&mut self, result: Result<(), CheckError>, now: Instant) -> bool {
        let has_changed = self.hysteresis.record_result(result.is_ok());
        self.update_failure_details(result, has_changed, now)
    }

    /// Like [`apply_result`](Self::apply_result), but sets the health at once, ignoring the thresholds. Used
    /// for the first check, and for received and missed heartbeats.
    pub(super) fn apply_result_ignoring_thresholds(
        &mut self,
        result: Result<(), CheckError>,
        now: Instant,
    ) -> bool {
        let has_changed = self.hysteresis.set_passing(result.is_ok());
        self.update_failure_details(result, has_changed, now)
    }

    /// Forgets all results but the last, because they were about another process or another check. As after a
    /// registration, one success then makes the instance pass.
    pub(super) fn start_over(&mut self, now: Instant) {
        let last_result = self.last_error.take().map_or(Ok(()), Err);
        *self = Self {
            last_check: self.last_check.take(),
            failing_since: self.failing_since,
            check_count: 1,
            ..Self::default()
        };
        self.apply_result(last_result, now);
    }

    /// Counts a failure from the time at which `previous` began to fail, if that was earlier.
    pub(super) fn keep_failing_since(&mut self, previous: &Self) {
        self.failing_since = self.failing_since.map(|since| previous.failing_since.unwrap_or(since));
    }

    fn update_failure_details(
        &mut self,
        result: Result<(), CheckError>,
        has_changed: bool,
        now: Instant,
    ) -> bool {
        self.last_error = result.err();
        self.failing_since = (!self.is_passing()).then(|| self.failing_since.unwrap_or(now));
        let is_first_failure =
            self.failure_reason.is_none() && !self.is_passing() && self.last_error.is_some();
        let should_publish = has_changed || is_first_failure;
        if should_publish {
            self.failure_reason = self.last_error.as_ref().map(|error| error.gossiped_reason.clone());
        }
        should_publish
    }

    /// Returns whether the instance is passing. It is not passing before its first check.
    pub(super) fn is_passing(&self) -> bool {
        self.hysteresis.is_passing
    }

    /// Returns when the instance began to fail. Returns `None` if it is passing or has no result yet.
    pub(super) fn failing_since(&self) -> Option<Instant> {
        self.failing_since
    }

    /// Returns whether the next health check can wait for the full configured interval.
    ///
    /// Checks run more often in two cases: while the last result contradicts the instance's passing or
    /// failing state, and during the first few checks of an instance that has never passed.
    pub(super) fn can_use_normal_check_interval(&self) -> bool {
        let is_starting = !self.hysteresis.has_ever_passed && self.check_count <= STARTUP_RECHECK_COUNT;
        !is_starting && self.hysteresis.consecutive_contradicting_results == 0
    }

    pub(super) fn failure_reason(&self) -> &str {
        self.failure_reason.as_deref().unwrap_or("it was not checked yet")
    }

    pub(super) fn last_error(&self) -> Option<&CheckError> {
        self.last_error.as_ref()
    }
}

impl HealthHysteresis {
    /// Counts the result of a check. Returns whether the instance's health has changed.
    fn record_result(&mut self, has_passed: bool) -> bool {
        if has_passed == self.is_passing {
            self.consecutive_contradicting_results = 0;
            return false;
        }
        self.consecutive_contradicting_results += 1;
        let threshold = if self.is_passing { FAILURE_THRESHOLD } else { SUCCESS_THRESHOLD };
        // The first success since the agent started counts at once.
        let is_first_success = has_passed && !self.has_ever_passed;
        if self.consecutive_contradicting_results < threshold && !is_first_success {
            return false;
        }
        *self = Self {
            is_passing: has_passed,
            has_ever_passed: self.has_ever_passed || has_passed,
            consecutive_contradicting_results: 0,
        };
        true
    }

    fn set_passing(&mut self, is_passing: bool) -> bool {
        let has_changed = self.is_passing != is_passing;
        *self = Self {
            is_passing,
            has_ever_passed: self.has_ever_passed || is_passing,
            consecutive_contradicting_results: 0,
        };
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fails_after_three_failures_and_recovers_after_two_successes() {
        let mut hysteresis = HealthHysteresis::default();
        let mut is_passing_after = |outcomes: &[bool]| {
            for has_passed in outcomes {
                hysteresis.record_result(*has_passed);
            }
            hysteresis.is_passing
        };
        assert!(
            !is_passing_after(&[]) && !is_passing_after(&[false]) && is_passing_after(&[true]),
            "the first success is enough"
        );
        assert!(
            is_passing_after(&[false, false])
                && is_passing_after(&[true, false, false])
                && !is_passing_after(&[false])
        );
        assert!(!is_passing_after(&[true, false, true]) && is_passing_after(&[true]));
    }

    #[test]
    fn fast_startup_rechecks_end_even_if_the_check_never_passes() {
        for error in [CheckError::new("refused", ""), CheckError::inconclusive("no free file", "")] {
            let now = Instant::now();
            let mut health_state = HealthState::default();
            let settled = [(); 7].map(|()| {
                health_state.record_last_check(&Err(error.clone()), Some(Duration::ZERO), 0);
                if !error.is_inconclusive() {
                    health_state.apply_result(Err(error.clone()), now);
                }
                health_state.can_use_normal_check_interval()
            });
            assert_eq!(settled, [false, false, false, false, false, true, true]);
            assert!(
                health_state.apply_result(Ok(()), now) && health_state.is_passing(),
                "the first success is still enough"
            );
        }
    }

    #[test]
    fn later_failures_do_not_replace_the_failure_reason() {
        let failure = |reason: &str| Err(CheckError::new(reason, ""));
        let now = Instant::now();
        let mut health_state = HealthState::default();
        assert_eq!(health_state.failure_reason(), "it was not checked yet");
        assert!(
            health_state.apply_result(failure("a"), now) && !health_state.apply_result(failure("b"), now)
        );
        assert_eq!(health_state.failure_reason(), "a", "another reason for the same state is no news");
        assert!(health_state.apply_result(Ok(()), now) && health_state.can_use_normal_check_interval());
        assert!(
            !health_state.apply_result(failure("c"), now) && !health_state.can_use_normal_check_interval()
        );
        assert!(
            !health_state.apply_result(failure("d"), now) && health_state.apply_result(failure("e"), now)
        );
        assert_eq!((health_state.failure_reason(), health_state.is_passing()), ("e", false));
    }
}
