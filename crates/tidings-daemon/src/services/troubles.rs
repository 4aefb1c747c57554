//! What the status of a node says of its instances: which ones fail, and of which ones that is not known.

use std::collections::BTreeSet;

use tidings::Health;

use crate::services::registry::{Entries, Entry, Names};

/// How many instances the status names at most.
const NAMED: usize = 5;

impl Entry {
    /// Whether nothing can be wrong. Each registration looks at all instances, so this comes first.
    fn is_well(&self) -> bool {
        let own = &self.own;
        let results = &self.results;
        let passes = match &own.consul {
            Some(_) => own.trouble_of_consul().is_none(),
            None if own.checked.is_some() => results.is_passing() && results.fault().is_none(),
            None => own.registration.health != Health::Failing,
        };
        passes && results.blind().is_none() && self.untold.is_none() && own.drained.is_none()
    }

    /// What is wrong with the instance, or with what others know of it.
    fn troubles(&self) -> impl Iterator<Item = String> {
        let name = format!("{} {}", self.own.service, self.own.id);
        let results = &self.results;
        let health = self.own.told(results).health;
        let blind = results.blind().map(|fault| {
            format!("{name} can't be checked ({fault}), and stays {health}: check the limits and the network of this machine")
        });
        let fails = match (&self.own.checked, results.fault()) {
            _ if health != Health::Failing => None,
            _ if self.own.consul.is_some() => self.own.trouble_of_consul(),
            (Some(_), Some(fault)) => Some(format!("{name} fails its check ({fault}): see whether it runs")),
            (Some(_), None) if self.own.has_heartbeat() => Some(format!(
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
            .untold
            .as_ref()
            .map(|error| format!("the other nodes did not receive that {name} is {health}: {error}"));
        let drained = self.is_drained_for_long().then(|| {
            format!(
                "{name} was drained more than ten minutes ago, and is still out of service: `tidings service maintenance {} --id {} off` \
                 puts it back",
                self.own.service, self.own.id
            )
        });
        fails.into_iter().chain(blind).chain(untold).chain(drained)
    }
}

/// What is wrong with these instances, in a sentence each. `lost_checks` are those of which only the key is left.
pub(super) fn of(entries: &Entries, lost_checks: &BTreeSet<Names>) -> Vec<String> {
    let lost = lost_checks.iter().map(|(service, id)| {
        format!("the check of {service} {id} was lost, so the instance is out of service: register it again, or deregister it")
    });
    let others = entries.values().filter(|entry| !entry.is_well()).flat_map(Entry::troubles);
    let mut all: Vec<_> = lost.chain(others).collect();
    if all.len() > NAMED {
        let more = all.split_off(NAMED).len();
        all.push(format!("{more} more are like that: see `tidings services`"));
    }
    all
}
