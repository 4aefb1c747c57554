//! Applies `SuccessBeforePassing`, `FailuresBeforeWarning` and `FailuresBeforeCritical` to probe results.

use tidings_consul::{Check, Status};

/// Counts the consecutive successes and failures of one check, and decides when its status changes.
#[derive(Debug, Clone)]
pub(super) struct StatusThresholds {
    successes_before_passing: u16,
    failures_before_warning: u16,
    failures_before_critical: u16,
    successes: u16,
    failures: u16,
    status: Status,
}

impl StatusThresholds {
    pub(super) fn new(check: &Check) -> Self {
        let Check { successes_before_passing, failures_before_critical, .. } = *check;
        // A check that passed before the agent restarted does not have to reach its threshold again.
        let has_succeeded = check.status != Status::Critical || check.awaits_recheck();
        Self {
            successes_before_passing,
            failures_before_warning: check.failures_before_warning.unwrap_or(failures_before_critical),
            failures_before_critical,
            successes: if has_succeeded { successes_before_passing } else { 0 },
            failures: 0,
            status: check.status,
        }
    }

    /// Counts a probe's result. Returns the status to report, or `None` while no threshold is reached.
    pub(super) fn record(&mut self, result: Status) -> Option<Status> {
        self.status = match result {
            Status::Passing | Status::Warning => self.record_success(result)?,
            Status::Critical => self.record_failure()?,
        };
        Some(self.status)
    }

    fn record_success(&mut self, result: Status) -> Option<Status> {
        self.failures = 0;
        self.successes = self.successes.saturating_add(1);
        (self.successes >= self.successes_before_passing).then_some(result)
    }

    fn record_failure(&mut self) -> Option<Status> {
        self.successes = 0;
        self.failures = self.failures.saturating_add(1);
        // A failure must not turn a critical check into a warning, which would return the instance to service.
        if self.status == Status::Critical || self.failures >= self.failures_before_critical {
            return Some(Status::Critical);
        }
        (self.failures >= self.failures_before_warning).then_some(Status::Warning)
    }
}

#[cfg(test)]
mod tests {
    use tidings_consul::Instance;
    use tidings_consul::Status::{Critical, Passing, Warning};

    use super::*;

    #[test]
    fn status_changes_only_after_consecutive_results() {
        let body = br#"{"Name": "a", "Check": {"TCP": ":1", "Interval": "1s", "SuccessBeforePassing": 2,
            "FailuresBeforeWarning": 2, "FailuresBeforeCritical": 3}}"#;
        let (instance, _) = Instance::from_register_body(body).expect("an instance");
        let mut thresholds = StatusThresholds::new(&instance.checks()[0]);
        let steps = [
            (Critical, Some(Critical)),
            (Critical, Some(Critical)),
            (Warning, None),
            (Passing, Some(Passing)),
            (Critical, None),
            (Passing, None),
            (Critical, None),
            (Critical, Some(Warning)),
            (Critical, Some(Critical)),
        ];
        for (step, (result, expected)) in steps.into_iter().enumerate() {
            assert_eq!(thresholds.record(result), expected, "step {step}");
        }
    }
}
