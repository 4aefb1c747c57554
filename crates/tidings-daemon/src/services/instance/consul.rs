//! The rules of the health checks that were registered through the Consul API.
//!
//! Unlike a native instance, a Consul instance can have several checks, each with its own thresholds and a
//! `warning` status. Check outputs are gossiped, so they are throttled.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tidings::services::Registration;
use tidings::topics::WallClock;
use tidings_api::bodies::health_check::HealthCheckResultBody;
use tidings_api::text_format::redact_url_secrets;
use tidings_api::timestamps::{format_timestamp, saturating_millis};
use tidings_consul::{Check, Instance, Status};
use tokio::time::Instant;

use super::effects::{Effects, Transition};
use super::probe_runs::{ProbeRuns, is_restart_doubt};
use super::task::{
    Now, Probe, ProbeOutcome, Target, Task, TaskId, Timer, Work, saturating_deadline, take_if_finished,
};
use crate::services::health_check::{CheckError, RECHECK_SPEEDUP, STATE_ANSWERED, STATE_NO_CHECK};
use crate::services::restart_record::{CarriedHealth, PassingCheck};
use output_throttle::OutputThrottle;
use status_thresholds::StatusThresholds;

mod output_throttle;
#[cfg(feature = "consul")]
mod reregistration;
mod status_thresholds;

/// The checks of a Consul instance, with their results.
#[derive(Debug, Clone)]
pub(super) struct ConsulChecks {
    /// The definitions and the latest results, which are saved.
    instance: Instance,
    /// The state that is not saved, by check ID. Empty while the checks are suspended.
    progress: BTreeMap<String, CheckProgress>,
}

#[derive(Debug, Clone)]
struct CheckProgress {
    runs: ProbeRuns,
    thresholds: StatusThresholds,
    output_throttle: OutputThrottle,
    /// When the check became critical, or `None` if it is not critical.
    critical_since: Option<Instant>,
    /// The output of the last heartbeat, which is repeated when the TTL expires.
    heartbeat_output: String,
    /// The next probe, or the expiry of the TTL. `None` once the TTL has expired.
    timer: Option<Timer>,
}

impl CheckProgress {
    fn new(check: &Check, now: Now) -> Self {
        let mut runs = ProbeRuns::default();
        runs.awaits_result = !check.is_ttl();
        runs.has_passed = check.is_ttl() && check.status != Status::Critical;
        let published_output = if check.awaits_recheck() { "" } else { &check.output };
        let delay = if check.is_ttl() { check.remaining_ttl(now.unix_ms) } else { Duration::ZERO };
        Self {
            runs,
            thresholds: StatusThresholds::new(check),
            output_throttle: OutputThrottle::new(published_output, now.instant),
            critical_since: (check.status == Status::Critical).then_some(now.instant),
            heartbeat_output: String::new(),
            timer: Some(Timer::after(delay, now)),
        }
    }
}

impl ConsulChecks {
    pub(super) fn new(instance: Instance, now: Now) -> Self {
        let to_progress = |check: &Check| (check.id.clone(), CheckProgress::new(check, now));
        let progress = instance.checks().iter().map(to_progress).collect();
        Self { instance, progress }
    }

    /// Returns the definitions and the latest results, as they are saved.
    pub(super) fn instance(&self) -> &Instance {
        &self.instance
    }

    /// Takes over the progress of the checks that `previous` has too. An unchanged check keeps running, if
    /// the instance `has_same_address`.
    pub(super) fn inherit_from(&mut self, previous: &Self, has_same_address: bool) {
        for check in self.instance.checks() {
            let (Some(progress), Some(old_progress), Some(old_check)) = (
                self.progress.get_mut(&check.id),
                previous.progress.get(&check.id),
                previous.instance.find_check(&check.id),
            ) else {
                continue;
            };
            let is_unchanged = has_same_address
                && old_check.has_same_definition(check)
                && (!check.is_ttl() || old_check.last_heartbeat_at == check.last_heartbeat_at);
            if is_unchanged {
                progress.clone_from(old_progress);
            } else {
                progress.critical_since =
                    progress.critical_since.map(|since| old_progress.critical_since.unwrap_or(since));
                progress.runs.doubt.clone_from(&old_progress.runs.doubt);
                progress.runs.passed_at_ms = old_progress.runs.passed_at_ms;
            }
        }
    }

    /// Returns what a restart carries over: the probes that are not critical.
    pub(super) fn passing_checks(&self) -> Vec<PassingCheck> {
        let probes =
            self.instance.checks().iter().filter(|check| !check.is_ttl() && check.status != Status::Critical);
        let to_passing = |check: &Check| {
            let runs = &self.progress.get(&check.id)?.runs;
            Some(PassingCheck {
                id: check.id.clone(),
                definition: check.to_string(),
                passed_at_ms: runs.passed_at_ms?,
                was_doubted: runs.doubt.is_some(),
                consul_result: Some((check.status, check.output.clone())),
            })
        };
        probes.filter_map(to_passing).collect()
    }

    /// Gives the restored probes the results that they had before the restart. Their thresholds stay those
    /// of a critical check that passed earlier, so the first new result alone decides.
    pub(super) fn carry_over(&mut self, carried: CarriedHealth<'_>, now: Now) {
        // A check that was edited during the restart is new, and has no result yet.
        let is_unchecked =
            |check: &Check| check.status == Status::Critical && check.last_heartbeat_at.is_none();
        let lacks_result = |check: &Check| !check.is_ttl() && (check.awaits_recheck() || is_unchecked(check));
        for check in self.instance.checks().to_vec().into_iter().filter(lacks_result) {
            if let Some(passing) = carried.find(&check.id)
                && let Some((status, output)) = &passing.consul_result
                && let Some(progress) = self.progress.get_mut(&check.id)
            {
                let is_current = carried.is_current(
                    passing,
                    &check.to_string(),
                    check.interval,
                    check.timeout,
                    now.unix_ms,
                );
                progress.runs.carry_over(passing.passed_at_ms, is_current);
                progress.critical_since = None;
                self.instance.record_check_result(&check.id, *status, output, passing.passed_at_ms);
            }
        }
    }

    /// Stops all checks for good, because the Consul API is disabled.
    pub(super) fn suspend(&mut self) {
        self.progress.clear();
    }

    /// Postpones the first probes by `delay`.
    pub(super) fn delay_probes(&mut self, delay: Duration, now: Now) {
        for (_, progress) in self.probes_mut() {
            progress.timer = Some(Timer::after(delay, now));
        }
    }

    pub(super) fn set_resolved_address(&mut self, ip: IpAddr) {
        // The instance remembers whether its host was found.
        self.instance.build_registration(Ok(Some(ip)));
    }

    #[cfg(feature = "consul")]
    pub(super) fn set_maintenance_reason(&mut self, reason: &str) {
        self.instance.set_maintenance_reason(reason);
    }

    #[cfg(feature = "consul")]
    pub(super) fn remove_check(&mut self, check_id: &str) {
        self.instance.remove_check(check_id);
        self.progress.remove(check_id);
    }

    /// Returns the ID of the check whose task is `id`. That task is then no longer expected.
    pub(super) fn finish_task(&mut self, id: TaskId) -> Option<String> {
        self.progress.iter_mut().find_map(|(check_id, progress)| {
            take_if_finished(&mut progress.timer, id).then(|| check_id.clone())
        })
    }

    /// Records a heartbeat of a TTL check, which restarts the TTL.
    #[cfg(feature = "consul")]
    pub(super) fn on_heartbeat(
        &mut self,
        check_id: &str,
        status: Status,
        output: &str,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(check) = self.instance.find_check(check_id).filter(|check| check.is_ttl()) else { return };
        let Some(progress) = self.progress.get_mut(check_id) else { return };
        progress.timer = Some(Timer::after(check.interval, now));
        output.clone_into(&mut progress.heartbeat_output);
        self.record_ttl_result(check_id, status, output, now, effects);
    }

    pub(super) fn on_ttl_expired(&mut self, check_id: &str, now: Now, effects: &mut Effects) {
        let output = match self.progress.get(check_id).map(|progress| progress.heartbeat_output.as_str()) {
            None | Some("") => Check::TTL_EXPIRED.to_owned(),
            Some(output) => format!("{} (last output before timeout follows): {output}", Check::TTL_EXPIRED),
        };
        self.record_ttl_result(check_id, Status::Critical, &output, now, effects);
    }

    fn record_ttl_result(
        &mut self,
        check_id: &str,
        status: Status,
        output: &str,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(progress) = self.progress.get_mut(check_id) else { return };
        let is_critical = status == Status::Critical;
        progress.runs.record_result(!is_critical, is_critical, now.unix_ms, effects);
        self.record_status(check_id, status, output, now, effects);
        // The time of the result decides how much of the TTL is left after a restart.
        effects.should_save = true;
    }

    pub(super) fn on_probe_outcome(
        &mut self,
        check_id: &str,
        outcome: ProbeOutcome,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(progress) = self.progress.get_mut(check_id) else { return };
        let (result, output) = match outcome.result {
            Ok(response) => response,
            Err(error) if error.is_inconclusive() => {
                return progress.runs.record_inconclusive(&error, effects);
            }
            Err(error) => (Status::Critical, error.describe()),
        };
        let status = progress.thresholds.record(result);
        let is_failing = status == Some(Status::Critical);
        progress.runs.record_result(result != Status::Critical, is_failing, now.unix_ms, effects);
        if let Some(status) = status {
            self.record_status(check_id, status, &output, now, effects);
        }
    }

    fn record_status(
        &mut self,
        check_id: &str,
        status: Status,
        output: &str,
        now: Now,
        effects: &mut Effects,
    ) {
        // Every node can read the output.
        let output = &redact_url_secrets(output);
        let has_changed =
            self.instance.record_check_result(check_id, status, output, now.unix_ms) == Some(true);
        let Some((check, progress)) = self.instance.find_check(check_id).zip(self.progress.get_mut(check_id))
        else {
            return;
        };
        progress.critical_since =
            (status == Status::Critical).then(|| progress.critical_since.unwrap_or(now.instant));
        // The instance keeps only the beginning of a long output.
        if progress.output_throttle.should_publish(status, has_changed, &check.output, now.instant) {
            effects.publish_and_save();
        }
        if has_changed {
            let check_id = check_id.to_owned();
            effects.transitions.push(Transition::ConsulStatus {
                check_id,
                status,
                output: output.to_owned(),
            });
        }
    }

    /// Returns the checks that the agent runs, which are all but the TTL checks.
    fn probes_mut(&mut self) -> impl Iterator<Item = (&Check, &mut CheckProgress)> {
        let instance = &self.instance;
        self.progress.iter_mut().filter_map(|(check_id, progress)| {
            Some((instance.find_check(check_id).filter(|check| !check.is_ttl())?, progress))
        })
    }

    /// Times the next probe of each check that does not expect one already.
    pub(super) fn schedule_probes(&mut self, is_drained: bool, now: Now) {
        for (check, progress) in self.probes_mut() {
            let delay = if is_drained { check.interval / RECHECK_SPEEDUP } else { check.interval };
            progress.timer.get_or_insert_with(|| Timer::after(delay, now));
        }
    }

    /// Abandons the running probes, and starts others at once.
    pub(super) fn probe_at_once(&mut self, is_new_target: bool, now: Now) {
        for (_, progress) in self.probes_mut() {
            progress.timer = Some(Timer::after(Duration::ZERO, now));
            if is_new_target {
                progress.runs.await_new_result();
            }
        }
    }

    pub(super) fn tasks(&self, target: &Target) -> impl Iterator<Item = Task> {
        self.instance.checks().iter().filter_map(move |check| {
            let timer = self.progress.get(&check.id)?.timer?;
            if check.is_ttl() {
                return Some(timer.task(Work::Expire));
            }
            let probe = Probe::Consul(Box::new(check.clone()));
            Some(timer.task(Work::Probe(probe, target.clone())))
        })
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = &ProbeRuns> {
        self.progress.values().map(|progress| &progress.runs)
    }

    /// Returns whether any check is critical, ignoring checks that are only waiting to be re-run after the
    /// agent's restart.
    pub(super) fn is_down(&self) -> bool {
        self.instance.checks().iter().any(|check| check.status == Status::Critical && !check.awaits_recheck())
    }

    /// Returns when the first check will have been critical for its `DeregisterCriticalServiceAfter`, counting
    /// from `not_before` at the earliest. A check that awaits its first result does not count.
    pub(super) fn removal_due(&self, not_before: Instant) -> Option<Instant> {
        let due = |check: &Check| {
            let progress = self.progress.get(&check.id).filter(|progress| !progress.runs.awaits_result)?;
            Some(saturating_deadline(progress.critical_since?.max(not_before), check.remove_after?))
        };
        self.instance.checks().iter().filter_map(due).min()
    }

    /// Returns the instance as Consul clients see it. Consul has no doubtful status and its clients have no
    /// fallback, so a check whose result is no longer trusted is critical, as it would be in Consul.
    pub(super) fn to_visible_instance(&self) -> Instance {
        let mut visible = self.instance.clone();
        for check in self.instance.checks() {
            if let Some(error) = self.doubt_of(check) {
                let output = if is_restart_doubt(error) {
                    error.to_string()
                } else {
                    format!("the check cannot run: {}", error.describe())
                };
                visible.record_check_result(
                    &check.id,
                    Status::Critical,
                    &output,
                    check.last_heartbeat_at.unwrap_or(0),
                );
            }
        }
        visible
    }

    fn doubt_of(&self, check: &Check) -> Option<&CheckError> {
        self.progress.get(&check.id)?.runs.doubt.as_ref()
    }

    pub(super) fn apply_health_to(&self, registration: &mut Registration) {
        (registration.health, registration.reason) = self.instance.health();
    }

    /// Describes the check with the worst status, which determines the instance's health.
    pub(super) fn to_result_body(&self) -> HealthCheckResultBody {
        let visible = self.to_visible_instance();
        let Some(worst) = visible.checks().iter().max_by_key(|check| check.status) else {
            return HealthCheckResultBody::with_state(STATE_NO_CHECK);
        };
        let last_result_ms = self.instance.find_check(&worst.id).and_then(|check| check.last_heartbeat_at);
        let is_unconfirmed = self.doubt_of(worst).is_some()
            || worst.status < Status::Critical && self.runs().any(|runs| runs.awaits_result);
        HealthCheckResultBody {
            at: last_result_ms.map(|at_ms| format_timestamp(WallClock(at_ms))),
            passed: (!is_unconfirmed).then_some(worst.status < Status::Critical),
            output: Some(worst.output.clone()).filter(|output| !output.is_empty()),
            what: Some(worst.to_string()),
            every_ms: Some(saturating_millis(worst.interval)),
            ..HealthCheckResultBody::with_state(STATE_ANSWERED)
        }
    }
}
