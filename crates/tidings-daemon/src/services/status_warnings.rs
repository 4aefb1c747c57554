//! Builds the warnings about local service instances that `tidings status` shows.
//!
//! There is a warning for an instance that is failing, can't be checked, could not be published, or has been
//! drained for too long. There is also a warning if an instance's saved health check definition was lost.

use std::collections::BTreeSet;

use tidings::services::Health;

use crate::services::registry::{InstanceKey, RegistryEntries, RegistryEntry};

/// The maximum number of warnings that are listed individually. The rest are only counted.
const MAX_LISTED_WARNINGS: usize = 5;

impl RegistryEntry {
    /// Returns `true` if the instance certainly has no warnings. This is a fast path, because every
    /// registration recomputes the warnings of all instances.
    fn has_no_warnings(&self) -> bool {
        let instance = &self.instance;
        let health_state = &self.health_state;
        let is_passing = match &instance.consul_instance {
            Some(_) => instance.consul_check_warning().is_none(),
            None if instance.check_schedule.is_some() => {
                health_state.is_passing() && health_state.last_error().is_none()
            }
            None => instance.registration.health != Health::Failing,
        };
        is_passing
            && health_state.inconclusive_error().is_none()
            && self.publish_error.is_none()
            && instance.drain_state.is_none()
    }

    /// Returns a warning for each problem with the instance: a failing or inconclusive health check, a
    /// failure to publish the instance, or an overdue drain.
    fn warnings(&self) -> impl Iterator<Item = String> {
        let name = format!("service {} (ID {})", self.instance.service, self.instance.id);
        let health_state = &self.health_state;
        let health = self.instance.to_registration(health_state).health;
        let inconclusive_warning = health_state.inconclusive_error().map(|error| {
            let error = error.describe();
            format!(
                "the health check of {name} cannot run ({error}), so the instance is still \
                 reported as {health}: check this machine's resource limits and network"
            )
        });
        let failing_warning = match (&self.instance.check_schedule, health_state.last_error()) {
            _ if health != Health::Failing => None,
            _ if self.instance.consul_instance.is_some() => self.instance.consul_check_warning(),
            (Some(_), Some(error)) => Some(format!(
                "{name} is failing ({}): run `tidings services {} --checks` to see the health check's output",
                error.describe(),
                self.instance.service
            )),
            (Some(_), None) if self.instance.has_ttl_check() => Some(format!(
                "{name} is failing because its TTL check has not received a heartbeat yet: check \
                 that the service is running and sends heartbeats"
            )),
            (Some(_), None) if self.is_first_check_overdue() => Some(format!(
                "{name} is failing because it has not responded to its first health check yet: \
                 check that the service is running"
            )),
            // The first check is still under way, or the instance is recovering.
            (Some(_), None) => None,
            (None, _) => Some(format!(
                "{name} was registered as failing and has no health check to change that: \
                 register the instance again once it has recovered"
            )),
        };
        let unpublished_warning = self.publish_error.as_ref().map(|error| {
            format!("cannot tell other nodes that the health of {name} is \"{health}\": {error}")
        });
        let drain_warning = self.has_been_drained_too_long().then(|| {
            format!(
                "{name} was drained more than ten minutes ago and is still out of service: run \
                 `tidings service maintenance {} --id {} off` to put it back into service",
                self.instance.service, self.instance.id
            )
        });
        failing_warning
            .into_iter()
            .chain(inconclusive_warning)
            .chain(unpublished_warning)
            .chain(drain_warning)
    }
}

/// Returns the status warnings for all `entries` and for `lost_checks`. The instances in `lost_checks` are
/// still published, but their saved health check definitions were lost.
pub(super) fn collect_warnings(
    entries: &RegistryEntries,
    lost_checks: &BTreeSet<InstanceKey>,
) -> Vec<String> {
    let lost_check_warnings = lost_checks.iter().map(|(service, id)| {
        format!(
            "service {service} (ID {id}) is out of service because its saved health check was \
             lost: register the instance again, or deregister it"
        )
    });
    let entry_warnings =
        entries.values().filter(|entry| !entry.has_no_warnings()).flat_map(RegistryEntry::warnings);
    let mut warnings: Vec<_> = lost_check_warnings.chain(entry_warnings).collect();
    if warnings.len() > MAX_LISTED_WARNINGS {
        let omitted_count = warnings.split_off(MAX_LISTED_WARNINGS).len();
        warnings.push(format!(
            "further warnings about service instances are not shown ({omitted_count} more): run \
             `tidings services` to see all instances"
        ));
    }
    warnings
}
