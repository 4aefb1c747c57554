//! Instances that came by Consul's API. They have checks of their own, whose results come from outside.

use tidings::{Registration, WallClock};
use tidings_api::check::CheckBody;
use tidings_api::time::{millis, time_of, wall};
use tidings_consul::{Instance, Status};

use crate::services::check::shortened;
use crate::services::checks::{ANSWERED, NONE};
use crate::services::registry::REASON;
use crate::services::wanted::Own;

/// The output of a check that nothing runs.
const SUSPENDED: &str = "the agent was restarted without Consul's API, so this check does not run";

impl Own {
    /// Whether a check is critical, for another reason than that the agent has just started.
    pub(in crate::services) fn fails_consul_check(&self) -> bool {
        let mut checks = self.consul.iter().flat_map(|consul| consul.checks());
        checks.any(|check| check.status == Status::Critical && !check.awaits_recheck())
    }

    /// Brings saved checks up to date after a restart. `is_legacy` says that the times of heartbeats were not saved.
    pub(in crate::services) fn resume_consul_checks(&mut self, now_ms: u64, is_legacy: bool) {
        let Some(consul) = &mut self.consul else { return };
        if is_legacy {
            consul.renew_ttls(now_ms);
        }
        consul.resume(now_ms);
    }

    /// Makes all checks critical, because nothing will run them.
    pub(in crate::services) fn suspend_consul_checks(&mut self) {
        let Some(consul) = &mut self.consul else { return };
        let ids: Vec<_> = consul.checks().iter().map(|check| check.id.clone()).collect();
        for id in ids {
            consul.hear(&id, Status::Critical, SUSPENDED, wall());
        }
    }

    pub(super) fn told_of_consul(&self, consul: &Instance) -> Registration {
        let mut told = self.registration.clone();
        if !self.is_in_maintenance() {
            let (health, reason) = consul.health();
            let plain = |reason: String| shortened(&reason.replace(char::is_control, " "), REASON).to_owned();
            told.health = health;
            told.reason = reason.map(plain);
        }
        (told.checked, told.consul) = (Some(!consul.checks().is_empty()), Some(consul.told()));
        told
    }

    /// The check that decides how the instance is: the worst one.
    pub(super) fn check_of_consul(&self) -> CheckBody {
        let checks = self.consul.iter().flat_map(|consul| consul.checks());
        let Some(worst) = checks.max_by_key(|check| check.status) else { return CheckBody::of_state(NONE) };
        CheckBody {
            at: worst.heard.map(|heard| time_of(WallClock(heard))),
            passed: Some(worst.status < Status::Critical),
            output: Some(worst.output.clone()).filter(|output| !output.is_empty()),
            what: Some(worst.to_string()),
            every_ms: Some(millis(worst.every)),
            ..CheckBody::of_state(ANSWERED)
        }
    }

    /// What is wrong with it, for the status of the node. An instance that only Tidings' clients can't use is well.
    pub(in crate::services) fn trouble_of_consul(&self) -> Option<String> {
        let worst = self.consul.iter().flat_map(|consul| consul.checks()).max_by_key(|check| check.status)?;
        let is_critical = worst.status == Status::Critical;
        is_critical.then(|| {
            let Self { service, id, .. } = self;
            let output = &worst.output;
            let why = if output.is_empty() { &worst.name } else { output };
            format!("{service} {id} fails a check of Consul's clients ({why}): see whether it runs, and sends its heartbeats")
        })
    }
}
