//! Tracks whether the runs of one health check produce results. The rules are the same for both APIs.

use super::effects::{Effects, Transition};
use crate::services::health_check::CheckError;

/// The number of consecutive inconclusive runs after which the last result is no longer trusted.
pub(super) const INCONCLUSIVE_RUNS_BEFORE_DOUBT: u32 = 3;
/// The published reason why an instance is doubtful after a restart that took too long.
const NOT_RECHECKED_REASON: &str = "it has not been checked since its agent restarted";

/// What the recent runs of a check say about how far its health can be trusted.
#[derive(Debug, Clone, Default)]
pub(super) struct ProbeRuns {
    /// Whether the check has had no result since it was defined, or since its target changed.
    pub(super) awaits_result: bool,
    /// Whether the last result was a success. This ignores the thresholds that delay a change of health.
    pub(super) has_passed: bool,
    /// The error of the last run, if that run was inconclusive.
    pub(super) inconclusive_error: Option<CheckError>,
    /// The error that explains why the check's health is not trusted. `None` while it is trusted.
    pub(super) doubt: Option<CheckError>,
    /// When the check last passed, possibly before a restart.
    pub(super) passed_at_ms: Option<u64>,
    inconclusive_runs: u32,
}

/// Returns whether `doubt` is only due to the age of a result from before the agent's restart.
pub(super) fn is_restart_doubt(doubt: &CheckError) -> bool {
    doubt.gossiped_reason == NOT_RECHECKED_REASON
}

impl ProbeRuns {
    pub(super) fn record_inconclusive(&mut self, error: &CheckError, effects: &mut Effects) {
        self.inconclusive_error = Some(error.clone());
        self.inconclusive_runs = self.inconclusive_runs.saturating_add(1);
        if self.inconclusive_runs == 1 {
            effects.transitions.push(Transition::CheckCannotRun { error: error.describe() });
        }
        if self.inconclusive_runs >= INCONCLUSIVE_RUNS_BEFORE_DOUBT && self.doubt.is_none() {
            self.doubt = Some(error.clone());
            effects.should_publish = true;
            effects.transitions.push(Transition::Doubtful { error: error.describe() });
        }
    }

    /// Records a conclusive result. `is_failing` is the check's health after that result.
    pub(super) fn record_result(
        &mut self,
        has_passed: bool,
        is_failing: bool,
        now_ms: u64,
        effects: &mut Effects,
    ) {
        // A failure below the threshold must not make a doubtful instance live again.
        let doubt = self.doubt.clone().filter(|_| !has_passed && !is_failing);
        effects.should_publish |= doubt != self.doubt;
        let passed_at_ms = if has_passed { Some(now_ms) } else { self.passed_at_ms };
        *self = Self { has_passed, doubt, passed_at_ms, ..Self::default() };
    }

    /// Records a success from before a restart, which is doubted unless it `is_current`.
    pub(super) fn carry_over(&mut self, passed_at_ms: u64, is_current: bool) {
        self.passed_at_ms = Some(passed_at_ms);
        self.doubt = (!is_current).then(|| CheckError::new(NOT_RECHECKED_REASON, ""));
    }

    /// Records that the earlier results were about another check or another process.
    pub(super) fn await_new_result(&mut self) {
        self.awaits_result = true;
        self.has_passed = false;
    }
}
