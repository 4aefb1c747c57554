//! The health of instances that were registered through the Consul API.
//!
//! Such an instance can have several checks. The registry does not run them: the daemon's `consul` module
//! supplies their results, and this module derives the published health and the status warnings from them.

use tidings::services::Registration;
use tidings::topics::WallClock;
use tidings_api::health_check::HealthCheckResultBody;
use tidings_api::health_check::reword_check_message;
use tidings_api::timestamps::{format_timestamp, saturating_millis, unix_time_ms};
use tidings_consul::{Instance, Status};

use crate::services::definition::LocalInstance;
use crate::services::health_check::truncate_to_bytes;
use crate::services::registry::MAX_FAILURE_REASON_LEN;
use crate::services::remote_check_results::{STATE_ANSWERED, STATE_NO_CHECK};

/// The output recorded for a Consul check while the Consul API is disabled.
const SUSPENDED_CHECK_OUTPUT: &str =
    "the agent was restarted without Consul's API, so this check does not run";

impl LocalInstance {
    /// Returns whether any Consul check is critical, ignoring checks that are only waiting to be re-run after
    /// the agent's restart.
    pub(in crate::services) fn is_failing_consul_check(&self) -> bool {
        let mut checks = self.consul_instance.iter().flat_map(|consul| consul.checks());
        checks.any(|check| check.status == Status::Critical && !check.awaits_recheck())
    }

    /// Updates the saved Consul checks after the agent's restart. `is_legacy_format` means that an earlier
    /// release saved the checks without the times of their TTL heartbeats, so all TTLs start over.
    pub(in crate::services) fn resume_consul_checks(&mut self, now_ms: u64, is_legacy_format: bool) {
        let Some(consul) = &mut self.consul_instance else { return };
        if is_legacy_format {
            consul.renew_ttls(now_ms);
        }
        consul.resume_after_restart(now_ms);
    }

    /// Marks all Consul checks as critical, because they do not run while the Consul API is disabled.
    pub(in crate::services) fn suspend_consul_checks(&mut self) {
        let Some(consul) = &mut self.consul_instance else { return };
        let check_ids: Vec<_> = consul.checks().iter().map(|check| check.id.clone()).collect();
        for id in check_ids {
            consul.record_check_result(&id, Status::Critical, SUSPENDED_CHECK_OUTPUT, unix_time_ms());
        }
    }

    pub(super) fn registration_from_consul(&self, consul: &Instance) -> Registration {
        let mut registration = self.registration.clone();
        if !self.is_in_maintenance() {
            let (health, reason) = consul.health();
            let sanitise_reason = |reason: String| {
                truncate_to_bytes(&reason.replace(char::is_control, " "), MAX_FAILURE_REASON_LEN).to_owned()
            };
            registration.health = health;
            registration.reason = reason.map(sanitise_reason);
        }
        registration.checked = Some(!consul.checks().is_empty());
        registration.consul = Some(consul.consul_field_json());
        registration
    }

    /// Describes the Consul check with the worst status, which determines the instance's health.
    pub(super) fn worst_consul_check(&self) -> HealthCheckResultBody {
        let checks = self.consul_instance.iter().flat_map(|consul| consul.checks());
        let Some(worst) = checks.max_by_key(|check| check.status) else {
            return HealthCheckResultBody::with_state(STATE_NO_CHECK);
        };
        HealthCheckResultBody {
            at: worst.heard.map(|updated_at_ms| format_timestamp(WallClock(updated_at_ms))),
            passed: Some(worst.status < Status::Critical),
            output: Some(worst.output.clone()).filter(|output| !output.is_empty()),
            what: Some(worst.to_string()),
            every_ms: Some(saturating_millis(worst.every)),
            ..HealthCheckResultBody::with_state(STATE_ANSWERED)
        }
    }

    /// Returns a warning for the node's status if a Consul check is critical. Lesser states, such as
    /// `warning`, cause none.
    pub(in crate::services) fn consul_check_warning(&self) -> Option<String> {
        let worst_check = self
            .consul_instance
            .iter()
            .flat_map(|consul| consul.checks())
            .max_by_key(|check| check.status)?;
        let is_critical = worst_check.status == Status::Critical;
        is_critical.then(|| {
            let Self { service, id, .. } = self;
            let output = &worst_check.output;
            let detail = reword_check_message(if output.is_empty() { &worst_check.name } else { output });
            format!(
                "service {service} (ID {id}) has a critical Consul health check ({detail}): check that the \
                 service is running and, if it has a TTL check, that it sends heartbeats"
            )
        })
    }
}
