//! Presents the native and the Consul checks of an instance through one interface, so that the rules for
//! drains, doubt, host names and removal exist only once.

use tidings::services::{Health, Registration};
use tidings_api::bodies::health_check::HealthCheckResultBody;
use tidings_services::internal::AgentFields as _;
use tokio::time::Instant;

use super::consul::ConsulChecks;
use super::effects::Effects;
use super::health_state::HealthState;
use super::native::NativeCheck;
use super::probe_runs::{ProbeRuns, is_restart_doubt};
use super::task::{Now, ProbeOutcome, Target, Task, TaskId};
use crate::services::health_check::{CheckError, STATE_NO_CHECK};
use crate::services::local_instance::CheckDefinitions;
use crate::services::restart_record::{CarriedHealth, PassingCheck};

/// The published reason why an instance is doubtful.
const CHECK_CANNOT_RUN_REASON: &str = "its health check cannot run";

/// The health checks of an instance, with their results.
#[derive(Debug, Clone)]
pub(super) enum Checks {
    None,
    Native(Box<NativeCheck>),
    Consul(Box<ConsulChecks>),
}

impl Checks {
    pub(super) fn new(definitions: CheckDefinitions, now: Now) -> Self {
        match definitions {
            CheckDefinitions::None => Self::None,
            CheckDefinitions::Native { schedule, last_heartbeat } => {
                Self::Native(Box::new(NativeCheck::new(schedule, last_heartbeat, now)))
            }
            CheckDefinitions::Consul(instance) => Self::Consul(Box::new(ConsulChecks::new(*instance, now))),
        }
    }

    pub(super) fn to_definitions(&self) -> CheckDefinitions {
        match self {
            Self::None => CheckDefinitions::None,
            Self::Native(check) => CheckDefinitions::Native {
                schedule: check.schedule.clone(),
                last_heartbeat: check.last_heartbeat,
            },
            Self::Consul(checks) => CheckDefinitions::Consul(Box::new(checks.instance().clone())),
        }
    }

    /// Takes over what `previous`, the checks of the registration being replaced, knew about the instance.
    /// `registered_health` is the health with which the instance was registered before.
    pub(super) fn inherit_from(
        &mut self,
        previous: &Self,
        registered_health: Health,
        has_same_address: bool,
        now: Now,
    ) {
        match (self, previous) {
            (Self::Consul(checks), Self::Consul(previous)) => checks.inherit_from(previous, has_same_address),
            // Consul checks carry their results in their definitions.
            (Self::None | Self::Consul(_), _) => {}
            (Self::Native(_), _) if !has_same_address => {}
            (Self::Native(check), Self::Native(previous)) => check.inherit_from(previous, now),
            (Self::Native(check), Self::None | Self::Consul(_)) => {
                let mut registration = Registration::new(1);
                registration.health = registered_health;
                previous.apply_health_to(&mut registration);
                if registration.health != Health::Failing {
                    check.assume_health(HealthState::passing(), previous.doubt().cloned(), now);
                }
            }
        }
    }

    /// Returns the results that a restart carries over.
    pub(super) fn passing_checks(&self) -> Vec<PassingCheck> {
        match self {
            Self::None => Vec::new(),
            Self::Native(check) => Vec::from_iter(check.passing_check()),
            Self::Consul(checks) => checks.passing_checks(),
        }
    }

    /// Makes the checks that passed before a restart pass until their first result.
    pub(super) fn carry_over(&mut self, carried: CarriedHealth<'_>, now: Now) {
        match self {
            Self::None => {}
            Self::Native(check) => check.carry_over(carried, now),
            Self::Consul(checks) => checks.carry_over(carried, now),
        }
    }

    /// Handles the end of the task `id`: a probe with its `outcome`, or else the expiry of a TTL. Returns
    /// `false`, and does nothing, if no check expects that task.
    pub(super) fn on_task_finished(
        &mut self,
        id: TaskId,
        outcome: Option<ProbeOutcome>,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        match self {
            Self::None => return false,
            Self::Native(check) => match (check.finish_task(id), outcome) {
                (false, _) => return false,
                (true, Some(outcome)) => check.on_probe_outcome(outcome, now, effects),
                (true, None) => check.on_ttl_expired(now, effects),
            },
            Self::Consul(checks) => match (checks.finish_task(id), outcome) {
                (None, _) => return false,
                (Some(check_id), Some(outcome)) => checks.on_probe_outcome(&check_id, outcome, now, effects),
                (Some(check_id), None) => checks.on_ttl_expired(&check_id, now, effects),
            },
        }
        true
    }

    /// Times the next probe of each check that does not expect one already. A drained instance is probed more
    /// often, so that a quick restart is less likely to be missed.
    pub(super) fn schedule_probes(&mut self, is_drained: bool, now: Now) {
        match self {
            Self::None => {}
            Self::Native(check) => check.schedule_probe(is_drained, now),
            Self::Consul(checks) => checks.schedule_probes(is_drained, now),
        }
    }

    /// Abandons the running probes, and starts others at once. If `is_new_target`, earlier results were about
    /// another process, so the checks [await a result](Self::awaits_result).
    pub(super) fn probe_at_once(&mut self, is_new_target: bool, now: Now) {
        match self {
            Self::None => {}
            Self::Native(check) => check.probe_at_once(is_new_target, now),
            Self::Consul(checks) => checks.probe_at_once(is_new_target, now),
        }
    }

    /// Returns the probes and TTL timers. Without `has_address`, a native probe has nothing to connect to.
    /// Consul probes always run, because they name their own targets, and Consul clients resolve the
    /// instance's host name themselves.
    pub(super) fn tasks(&self, target: &Target, has_address: bool) -> Vec<Task> {
        match self {
            Self::None => Vec::new(),
            Self::Native(check) => Vec::from_iter(check.task(has_address.then_some(target))),
            Self::Consul(checks) => checks.tasks(target).collect(),
        }
    }

    fn runs(&self) -> Box<dyn Iterator<Item = &ProbeRuns> + '_> {
        match self {
            Self::None => Box::new(std::iter::empty()),
            Self::Native(check) => Box::new(std::iter::once(&check.runs)),
            Self::Consul(checks) => Box::new(checks.runs()),
        }
    }

    /// Returns whether a probe has had no result since it was defined, or since its target changed.
    pub(super) fn awaits_result(&self) -> bool {
        self.runs().any(|runs| runs.awaits_result)
    }

    /// Returns whether the last result of every check was a success.
    pub(super) fn have_passed(&self) -> bool {
        self.runs().all(|runs| runs.has_passed)
    }

    /// Returns whether the agent runs any of the checks, as opposed to waiting for heartbeats.
    pub(super) fn has_probe(&self) -> bool {
        match self {
            Self::None => false,
            Self::Native(check) => check.schedule.ttl().is_none(),
            Self::Consul(checks) => checks.instance().checks().iter().any(|check| !check.is_ttl()),
        }
    }

    /// Returns whether the instance is failing because of a result, rather than for lack of one.
    pub(super) fn is_down(&self) -> bool {
        match self {
            Self::None => false,
            Self::Native(check) => check.health.failing_since().is_some(),
            Self::Consul(checks) => checks.is_down(),
        }
    }

    /// Returns the error of a check whose last run was inconclusive.
    pub(super) fn inconclusive_error(&self) -> Option<&CheckError> {
        self.runs().find_map(|runs| runs.inconclusive_error.as_ref())
    }

    /// Returns why the last result of a check is no longer trusted.
    pub(super) fn doubt(&self) -> Option<&CheckError> {
        self.runs().find_map(|runs| runs.doubt.as_ref())
    }

    /// Returns when the instance will have failed for long enough to be deregistered, counting from
    /// `not_before` at the earliest.
    pub(super) fn removal_due(&self, not_before: Instant) -> Option<Instant> {
        match self {
            Self::None => None,
            Self::Native(check) => check.removal_due(not_before).filter(|_| !check.runs.awaits_result),
            Self::Consul(checks) => checks.removal_due(not_before),
        }
    }

    /// Sets the health and the reason in `registration` to what the checks say. Without checks, the
    /// registered health stands.
    pub(super) fn apply_health_to(&self, registration: &mut Registration) {
        match self {
            Self::None => {}
            Self::Native(check) => check.apply_health_to(registration),
            Self::Consul(checks) => checks.apply_health_to(registration),
        }
        if let Some(doubt) = self.doubt().filter(|_| registration.health == Health::Passing) {
            let reason =
                if is_restart_doubt(doubt) { &doubt.gossiped_reason } else { CHECK_CANNOT_RUN_REASON };
            registration.doubtful = true;
            registration.inconclusive = true;
            registration.reason = Some(reason.to_owned());
        }
    }

    /// Adds to `registration` whether the instance has a check, and what Consul clients see of it.
    pub(super) fn describe_in(&self, registration: &mut Registration) {
        registration.checked = Some(match self {
            Self::None => false,
            Self::Native(_) => true,
            Self::Consul(checks) => !checks.instance().checks().is_empty(),
        });
        if let Self::Consul(checks) = self {
            *registration.consul_mut() = Some(checks.to_visible_instance().consul_field_json());
        }
    }

    /// Describes the check that determines the instance's health, and its latest result.
    pub(super) fn to_result_body(&self) -> HealthCheckResultBody {
        match self {
            Self::None => HealthCheckResultBody::with_state(STATE_NO_CHECK),
            Self::Native(check) => check.to_result_body(),
            Self::Consul(checks) => checks.to_result_body(),
        }
    }
}
