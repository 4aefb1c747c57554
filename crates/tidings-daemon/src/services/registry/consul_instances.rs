//! Instances that came by Consul's API. They have checks of their own, whose results come from outside.

use tidings::services::Registration;
use tidings::topics::WallClock;
use tidings_api::check::CheckResultBody;
use tidings_api::time::{format_timestamp, saturating_millis, unix_time_ms};
use tidings_consul::{Instance, Status};

use crate::services::check::truncate_to_bytes;
use crate::services::definition::LocalInstance;
use crate::services::registry::MAX_REASON_LEN;
use crate::services::remote_checks::{STATE_ANSWERED, STATE_NO_CHECK};

/// The output of a check that nothing runs.
const SUSPENDED_CHECK_OUTPUT: &str =
    "the agent was restarted without Consul's API, so this check does not run";

impl LocalInstance {
    /// Whether a check is critical, for another reason than that the agent has just started.
    pub(in crate::services) fn is_failing_consul_check(&self) -> bool {
        let mut checks = self.consul_instance.iter().flat_map(|consul| consul.checks());
        checks.any(|check| check.status == Status::Critical && !check.awaits_recheck())
    }

    /// Brings saved checks up to date after a restart. `is_legacy` says that the times of heartbeats were not saved.
    pub(in crate::services) fn resume_consul_checks(&mut self, now_ms: u64, is_legacy: bool) {
        let Some(consul) = &mut self.consul_instance else { return };
        if is_legacy {
            consul.renew_ttls(now_ms);
        }
        consul.resume_after_restart(now_ms);
    }

    /// Makes all checks critical, because nothing will run them.
    pub(in crate::services) fn suspend_consul_checks(&mut self) {
        let Some(consul) = &mut self.consul_instance else { return };
        let ids: Vec<_> = consul.checks().iter().map(|check| check.id.clone()).collect();
        for id in ids {
            consul.record_check_result(&id, Status::Critical, SUSPENDED_CHECK_OUTPUT, unix_time_ms());
        }
    }

    pub(super) fn registration_from_consul(&self, consul: &Instance) -> Registration {
        let mut told = self.registration.clone();
        if !self.is_in_maintenance() {
            let (health, reason) = consul.health();
            let plain = |reason: String| {
                truncate_to_bytes(&reason.replace(char::is_control, " "), MAX_REASON_LEN).to_owned()
            };
            told.health = health;
            told.reason = reason.map(plain);
        }
        (told.checked, told.consul) = (Some(!consul.checks().is_empty()), Some(consul.consul_field_json()));
        told
    }

    /// The check that decides how the instance is: the worst one.
    pub(super) fn worst_consul_check(&self) -> CheckResultBody {
        let checks = self.consul_instance.iter().flat_map(|consul| consul.checks());
        let Some(worst) = checks.max_by_key(|check| check.status) else {
            return CheckResultBody::with_state(STATE_NO_CHECK);
        };
        CheckResultBody {
            at: worst.heard.map(|heard| format_timestamp(WallClock(heard))),
            passed: Some(worst.status < Status::Critical),
            output: Some(worst.output.clone()).filter(|output| !output.is_empty()),
            what: Some(worst.to_string()),
            every_ms: Some(saturating_millis(worst.every)),
            ..CheckResultBody::with_state(STATE_ANSWERED)
        }
    }

    /// What is wrong with it, for the status of the node. An instance that only Tidings' clients can't use is well.
    pub(in crate::services) fn consul_check_warning(&self) -> Option<String> {
        let worst = self
            .consul_instance
            .iter()
            .flat_map(|consul| consul.checks())
            .max_by_key(|check| check.status)?;
        let is_critical = worst.status == Status::Critical;
        is_critical.then(|| {
            let Self { service, id, .. } = self;
            let output = &worst.output;
            let why = if output.is_empty() { &worst.name } else { output };
            format!("{service} {id} fails a check of Consul's clients ({why}): see whether it runs, and sends its heartbeats")
        })
    }
}
