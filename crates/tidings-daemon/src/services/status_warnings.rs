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
        let name = format!("{} {}", self.instance.service, self.instance.id);
        let health_state = &self.health_state;
        let health = self.instance.to_registration(health_state).health;
        let inconclusive_warning = health_state.inconclusive_error().map(|error| {
            format!("{name} can't be checked ({error}), and stays {health}: check the limits and the network of this machine")
        });
        let failing_warning = match (&self.instance.check_schedule, health_state.last_error()) {
            _ if health != Health::Failing => None,
            _ if self.instance.consul_instance.is_some() => self.instance.consul_check_warning(),
            (Some(_), Some(error)) => Some(format!("{name} fails its check ({error}): see whether it runs")),
            (Some(_), None) if self.instance.has_ttl_check() => Some(format!(
                "{name} has not sent a heartbeat yet, and fails until it does: see whether it runs"
            )),
            (Some(_), None) if self.is_first_check_overdue() => Some(format!(
                "{name} has not answered its first check yet, and fails until it does: see whether it runs"
            )),
            // The first check is still under way, or the instance is recovering.
            (Some(_), None) => None,
            (None, _) => Some(format!("{name} is registered as failing: register it again once it is well")),
        };
        let unpublished_warning = self
            .publish_error
            .as_ref()
            .map(|error| format!("the other nodes did not receive that {name} is {health}: {error}"));
        let drain_warning = self.is_drain_overdue().then(|| {
            format!(
                "{name} was drained more than ten minutes ago, and is still out of service: `tidings service maintenance {} --id {} off` \
                 puts it back",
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
        format!("the check of {service} {id} was lost, so the instance is out of service: register it again, or deregister it")
    });
    let entry_warnings =
        entries.values().filter(|entry| !entry.has_no_warnings()).flat_map(RegistryEntry::warnings);
    let mut warnings: Vec<_> = lost_check_warnings.chain(entry_warnings).collect();
    if warnings.len() > MAX_LISTED_WARNINGS {
        let omitted_count = warnings.split_off(MAX_LISTED_WARNINGS).len();
        warnings.push(format!("{omitted_count} more are like that: see `tidings services`"));
    }
    warnings
}
