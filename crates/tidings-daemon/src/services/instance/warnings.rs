//! Builds the warnings about a local service instance that `tidings status` shows.

use tidings::services::Health;
use tidings_api::bodies::health_check::reword_check_message;
use tidings_consul::{Instance, Status};

use super::InstanceState;
use super::checks::Checks;
use super::drain::Drain;
use super::native::NativeCheck;

impl InstanceState {
    /// Returns a warning for each problem with the instance: it is failing, its health check cannot run, it
    /// could not be published, or it has been drained for too long.
    pub(in crate::services) fn warnings(&self) -> Vec<String> {
        let service = &self.instance.service;
        let id = &self.instance.id;
        let name = format!("service {service} (ID {id})");
        let registration = self.registration();
        let health = registration.health;
        let mut warnings = Vec::from_iter(self.failing_warning(&name).filter(|_| health == Health::Failing));
        if let Some(error) = self.checks.inconclusive_error() {
            let consequence = if registration.doubtful {
                "is doubtful (health unknown), and lookups return it only if no other is live".to_owned()
            } else {
                format!("is still reported as {health}")
            };
            warnings.push(format!(
                "the health check of {name} cannot run ({}), so the instance {consequence}: check this \
                 machine's resource limits, network and DNS",
                error.describe()
            ));
        }
        if let Some(error) = &self.publish_error {
            warnings
                .push(format!("cannot tell other nodes that the health of {name} is \"{health}\": {error}"));
        }
        if self.drain.as_ref().is_some_and(Drain::has_lasted_too_long) {
            warnings.push(format!(
                "{name} was drained more than ten minutes ago and is still out of service: run \
                 `tidings service maintenance {service} --id {id} off` to put it back into service"
            ));
        }
        warnings
    }

    /// Explains why the instance called `name` is failing, provided that it is.
    fn failing_warning(&self, name: &str) -> Option<String> {
        match &self.checks {
            // Consul clients resolve host names themselves, so a name that only they know is no problem.
            Checks::Consul(checks) => critical_consul_check_warning(checks.instance(), name),
            Checks::None | Checks::Native(_) if self.missing_hostname().is_some() => Some(format!(
                "{name} is failing ({}): check the host name and this machine's DNS settings; the agent \
                 keeps trying",
                self.error()?
            )),
            Checks::Native(check) => self.failing_native_check_warning(check, name),
            Checks::None if self.has_lost_listener() => Some(format!(
                "{name} is failing ({}): start its program again, or deregister the instance",
                self.error()?
            )),
            Checks::None => Some(format!(
                "{name} was registered as failing and has no health check to change that: \
                 register the instance again once it has recovered"
            )),
        }
    }

    fn failing_native_check_warning(&self, check: &NativeCheck, name: &str) -> Option<String> {
        let is_first_check_overdue =
            check.health.last_check().is_none() && self.first_check_reminder.is_none();
        match check.health.last_error() {
            Some(error) => Some(format!(
                "{name} is failing ({}): run `tidings services {} --checks` to see the health check's output",
                error.describe(),
                self.instance.service
            )),
            None if check.schedule.ttl().is_some() => Some(format!(
                "{name} is failing because its TTL check has not received a heartbeat yet: check \
                 that the service is running and sends heartbeats"
            )),
            None if is_first_check_overdue => Some(format!(
                "{name} is failing because it has not responded to its first health check yet: \
                 check that the service is running"
            )),
            // The first check is still under way, or the instance is recovering.
            None => None,
        }
    }
}

/// Returns a warning if a check of `instance` is critical. Lesser states, such as `warning`, cause none.
fn critical_consul_check_warning(instance: &Instance, name: &str) -> Option<String> {
    let check = instance.checks().iter().rfind(|check| check.status == Status::Critical)?;
    let detail = reword_check_message(if check.output.is_empty() { &check.name } else { &check.output });
    Some(format!(
        "{name} has a critical Consul health check ({detail}): check that the service is running and, if it \
         has a TTL check, that it sends heartbeats"
    ))
}
