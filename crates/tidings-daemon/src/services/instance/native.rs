//! The rules of a health check that was registered through Tidings' own API or configuration file.

use std::time::Duration;

use tidings::services::{Health, Registration};
use tidings_api::bodies::health_check::HealthCheckResultBody;
use tidings_api::timestamps::saturating_millis;
use tokio::time::Instant;

use super::effects::{Effects, Transition};
use super::health_state::HealthState;
use super::probe_runs::ProbeRuns;
use super::task::{
    Now, Probe, ProbeOutcome, Target, Task, TaskId, Timer, Work, saturating_deadline, take_if_finished,
};
use crate::services::health_check::{CheckError, CheckSchedule, STATE_ANSWERED};
use crate::services::restart_record::{CarriedHealth, PassingCheck};
use crate::services::ttl_heartbeat::{TtlHeartbeat, TtlHeartbeatState};

/// The one health check of a native instance, with its results.
#[derive(Debug, Clone)]
pub(super) struct NativeCheck {
    pub(super) schedule: CheckSchedule,
    pub(super) last_heartbeat: Option<TtlHeartbeat>,
    pub(super) health: HealthState,
    pub(super) runs: ProbeRuns,
    /// The next probe, or the expiry of the TTL. `None` once the TTL has expired.
    timer: Option<Timer>,
}

impl NativeCheck {
    /// Creates a check that knows nothing about the instance, except for its last TTL heartbeat.
    pub(super) fn new(schedule: CheckSchedule, last_heartbeat: Option<TtlHeartbeat>, now: Now) -> Self {
        let mut runs = ProbeRuns::default();
        runs.awaits_result = schedule.ttl().is_none();
        let timer = Some(Timer::after(schedule.ttl().unwrap_or_default(), now));
        let mut check = Self { schedule, last_heartbeat: None, health: HealthState::default(), runs, timer };
        if let Some(heartbeat) = last_heartbeat {
            check.record_heartbeat(heartbeat, now, &mut Effects::default());
        }
        check
    }

    /// Takes over the results of `previous`, which checked the same address.
    pub(super) fn inherit_from(&mut self, previous: &Self, now: Now) {
        if self.schedule.check == previous.schedule.check && self.last_heartbeat == previous.last_heartbeat {
            self.health = previous.health.clone();
            self.runs = previous.runs.clone();
            // Restarting an unchanged check would let frequent registrations postpone it forever.
            if self.schedule == previous.schedule || self.schedule.ttl().is_some() {
                self.timer = previous.timer;
            }
        } else if self.last_heartbeat.is_some() {
            self.health.keep_failing_since(&previous.health);
        } else {
            self.assume_health(previous.health.clone(), previous.runs.doubt.clone(), now);
            self.runs.passed_at_ms = previous.runs.passed_at_ms;
        }
    }

    /// Makes `health` and `doubt`, which another check established, count until this check has a result.
    pub(super) fn assume_health(&mut self, health: HealthState, doubt: Option<CheckError>, now: Now) {
        if self.schedule.ttl().is_some() && health.is_passing() && doubt.is_none() {
            // A heartbeat is saved, so the instance keeps its health across a restart too.
            self.last_heartbeat =
                Some(TtlHeartbeat { at_ms: now.unix_ms, state: TtlHeartbeatState::Passing });
        }
        self.health = health;
        self.runs.doubt = doubt;
    }

    /// Returns what a restart carries over, if this check is a probe and is passing.
    pub(super) fn passing_check(&self) -> Option<PassingCheck> {
        let is_passing_probe = self.health.is_passing() && self.schedule.ttl().is_none();
        let passed_at_ms = self.runs.passed_at_ms.filter(|_| is_passing_probe)?;
        Some(PassingCheck {
            id: String::new(),
            definition: self.schedule.check.to_string(),
            passed_at_ms,
            was_doubted: self.runs.doubt.is_some(),
            consul_result: None,
        })
    }

    /// Makes this new probe pass until its first result, if it passed before the restart.
    pub(super) fn carry_over(&mut self, carried: CarriedHealth<'_>, now: Now) {
        let CheckSchedule { check, interval, timeout, .. } = &self.schedule;
        if let Some(passing) = carried.find("").filter(|_| self.schedule.ttl().is_none()) {
            self.health = HealthState::passing();
            self.runs.carry_over(
                passing.passed_at_ms,
                carried.is_current(passing, &check.to_string(), *interval, *timeout, now.unix_ms),
            );
        }
    }

    /// Records a received or missed heartbeat, and times what is left of the TTL. Does nothing unless this is
    /// a TTL check.
    pub(super) fn record_heartbeat(&mut self, heartbeat: TtlHeartbeat, now: Now, effects: &mut Effects) {
        let Some(ttl) = self.schedule.ttl() else { return };
        self.last_heartbeat = Some(heartbeat);
        self.timer =
            (!heartbeat.is_missed()).then(|| Timer::after(heartbeat.remaining_ttl(ttl, now.unix_ms), now));
        let result = heartbeat.state.to_check_result(ttl);
        self.health.record_last_check(&result, None, heartbeat.at_ms);
        self.apply_result(result, true, now, effects);
        effects.publish_and_save();
    }

    /// Returns whether `id` is this check's task. If so, the task is no longer expected.
    pub(super) fn finish_task(&mut self, id: TaskId) -> bool {
        take_if_finished(&mut self.timer, id)
    }

    pub(super) fn on_ttl_expired(&mut self, now: Now, effects: &mut Effects) {
        let missed = TtlHeartbeat { at_ms: now.unix_ms, state: TtlHeartbeatState::Missed };
        self.record_heartbeat(missed, now, effects);
    }

    pub(super) fn on_probe_outcome(&mut self, outcome: ProbeOutcome, now: Now, effects: &mut Effects) {
        let result = outcome.result.map(drop);
        self.timer = None;
        self.health.record_last_check(&result, Some(outcome.duration), now.unix_ms);
        match result {
            Err(error) if error.is_inconclusive() => self.runs.record_inconclusive(&error, effects),
            // The thresholds protect a health that this check has established for this process.
            result if self.runs.awaits_result => {
                self.apply_result(result, true, now, effects);
                self.health.start_over(now.instant);
            }
            result => self.apply_result(result, false, now, effects),
        }
        // This repairs a key that was changed outside the registry. Nothing is written if it is up to date.
        effects.should_publish = true;
    }

    fn apply_result(
        &mut self,
        result: Result<(), CheckError>,
        ignores_thresholds: bool,
        now: Now,
        effects: &mut Effects,
    ) {
        let has_passed = result.is_ok();
        let has_changed = if ignores_thresholds {
            self.health.apply_result_ignoring_thresholds(result, now.instant)
        } else {
            self.health.apply_result(result, now.instant)
        };
        self.runs.record_result(has_passed, !self.health.is_passing(), now.unix_ms, effects);
        if has_changed {
            let to_transition = |error: &CheckError| Transition::Failing { error: error.describe() };
            effects.transitions.push(self.health.last_error().map_or(Transition::Passing, to_transition));
        }
    }

    /// Times the next probe, unless one is already expected.
    pub(super) fn schedule_probe(&mut self, is_drained: bool, now: Now) {
        if self.timer.is_none() && self.schedule.ttl().is_none() {
            let is_settled = self.health.can_use_normal_check_interval() && !is_drained;
            self.timer = Some(Timer::after(self.schedule.next_check_delay(is_settled), now));
        }
    }

    /// Abandons a running probe, and starts another one at once.
    pub(super) fn probe_at_once(&mut self, is_new_target: bool, now: Now) {
        if self.schedule.ttl().is_none() {
            self.timer = Some(Timer::after(Duration::ZERO, now));
            if is_new_target {
                self.runs.await_new_result();
            }
        }
    }

    /// Returns the check's task. There is nothing to probe without a `target`.
    pub(super) fn task(&self, target: Option<&Target>) -> Option<Task> {
        let work = match self.schedule.ttl() {
            Some(_) => Work::Expire,
            None => Work::Probe(Probe::Native(self.schedule.clone()), target?.clone()),
        };
        Some(self.timer?.task(work))
    }

    /// Returns when the instance will have been failing for its `remove_after`, counting from `not_before` at
    /// the earliest.
    pub(super) fn removal_due(&self, not_before: Instant) -> Option<Instant> {
        let failing_since = self.health.failing_since()?.max(not_before);
        Some(saturating_deadline(failing_since, self.schedule.deregister_after_failing_for?))
    }

    pub(super) fn apply_health_to(&self, registration: &mut Registration) {
        registration.health = if self.health.is_passing() { Health::Passing } else { Health::Failing };
        registration.reason = (!self.health.is_passing()).then(|| self.health.failure_reason().to_owned());
    }

    /// Describes the check and its latest result, for the API.
    pub(super) fn to_result_body(&self) -> HealthCheckResultBody {
        let last_check = self.health.last_check();
        HealthCheckResultBody {
            at: last_check.map(|last_check| last_check.checked_at.clone()),
            passed: last_check.and_then(|last_check| last_check.has_passed),
            took_ms: last_check.and_then(|last_check| last_check.duration).map(saturating_millis),
            failures: last_check.map(|last_check| last_check.consecutive_failures),
            output: last_check
                .map(|last_check| last_check.output.clone())
                .filter(|output| !output.is_empty()),
            what: Some(self.schedule.check.to_string()),
            every_ms: Some(saturating_millis(self.schedule.ttl().unwrap_or(self.schedule.interval))),
            ..HealthCheckResultBody::with_state(STATE_ANSWERED)
        }
    }
}
