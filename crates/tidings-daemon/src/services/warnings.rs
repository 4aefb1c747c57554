//! What the status of a node says of its instances: which ones fail, and of which ones that is not known.

use std::collections::BTreeSet;

use tidings::services::Health;

use crate::services::registry::{InstanceKey, RegistryEntries, RegistryEntry};

/// How many instances the status names at most.
const MAX_LISTED_WARNINGS: usize = 5;

impl RegistryEntry {
    /// Whether nothing can be wrong. Each registration looks at all instances, so this comes first.
    fn is_healthy(&self) -> bool {
        let own = &self.instance;
        let results = &self.health_state;
        let passes = match &own.consul_instance {
            Some(_) => own.consul_check_warning().is_none(),
            None if own.check_schedule.is_some() => results.is_passing() && results.last_error().is_none(),
            None => own.registration.health != Health::Failing,
        };
        passes
            && results.inconclusive_error().is_none()
            && self.publish_error.is_none()
            && own.drain_state.is_none()
    }

    /// What is wrong with the instance, or with what others know of it.
    fn warnings(&self) -> impl Iterator<Item = String> {
        let name = format!("{} {}", self.instance.service, self.instance.id);
        let results = &self.health_state;
        let health = self.instance.to_registration(results).health;
        let blind = results.inconclusive_error().map(|fault| {
            format!("{name} can't be checked ({fault}), and stays {health}: check the limits and the network of this machine")
        });
        let fails = match (&self.instance.check_schedule, results.last_error()) {
            _ if health != Health::Failing => None,
            _ if self.instance.consul_instance.is_some() => self.instance.consul_check_warning(),
            (Some(_), Some(fault)) => Some(format!("{name} fails its check ({fault}): see whether it runs")),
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
        let untold = self
            .publish_error
            .as_ref()
            .map(|error| format!("the other nodes did not receive that {name} is {health}: {error}"));
        let drained = self.is_drain_overdue().then(|| {
            format!(
                "{name} was drained more than ten minutes ago, and is still out of service: `tidings service maintenance {} --id {} off` \
                 puts it back",
                self.instance.service, self.instance.id
            )
        });
        fails.into_iter().chain(blind).chain(untold).chain(drained)
    }
}

/// What is wrong with these instances, in a sentence each. `lost_checks` are those of which only the key is left.
pub(super) fn collect_warnings(
    entries: &RegistryEntries,
    lost_checks: &BTreeSet<InstanceKey>,
) -> Vec<String> {
    let lost = lost_checks.iter().map(|(service, id)| {
        format!("the check of {service} {id} was lost, so the instance is out of service: register it again, or deregister it")
    });
    let others = entries.values().filter(|entry| !entry.is_healthy()).flat_map(RegistryEntry::warnings);
    let mut all: Vec<_> = lost.chain(others).collect();
    if all.len() > MAX_LISTED_WARNINGS {
        let more = all.split_off(MAX_LISTED_WARNINGS).len();
        all.push(format!("{more} more are like that: see `tidings services`"));
    }
    all
}
