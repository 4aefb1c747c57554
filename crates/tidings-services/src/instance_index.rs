//! The services of a [`Directory`](crate::Directory), indexed by name and by node.
//!
//! Both indexes are persistent trees, so a copy with one changed service shares all others with the original.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use tidings_core::{Key, NodeName, NodeState, UnresponsiveNodes};

use crate::address_reuse::displaced_nodes;
use crate::dns_label::Label;
use crate::registration::Registration;
use crate::service_entry::{Contribution, EMPTY_ENTRY, ServiceEntry, ServiceKey};
use crate::service_instance::{Instance, OwnerStatus, local_ip};

/// The entries of all services. Clones share the entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct InstanceIndex {
    services: Map<Label, ServiceEntry>,
    /// The services to which each node contributes.
    services_by_owner: Map<NodeName, Set<Label>>,
    /// All instances in one list. The list is built on demand, because lookups do not need it.
    flattened: OnceLock<Arc<[Instance]>>,
}

impl PartialEq for InstanceIndex {
    fn eq(&self, other: &Self) -> bool {
        self.all_entries_match(other, ServiceEntry::eq)
    }
}

impl InstanceIndex {
    pub(crate) fn new(nodes: &[NodeState], unresponsive: &UnresponsiveNodes) -> Self {
        let displaced = displaced_nodes(nodes.iter().map(|state| &state.member), unresponsive);
        let local_ip = local_ip(nodes.iter().map(|state| &state.member));
        let mut contributions = BTreeMap::<Label, Vec<Contribution>>::new();
        let mut index = Self::default();
        for NodeState { member, entries, .. } in nodes {
            let status = OwnerStatus::new(member, unresponsive, &displaced, local_ip);
            let keys: Vec<_> = entries
                .iter()
                .map(|(key, entry)| ServiceKey {
                    key: key.clone(),
                    value: entry.value.clone(),
                    version: entry.version,
                })
                .collect();
            for group in keys.chunk_by(|a, b| service_name(&a.key) == service_name(&b.key)) {
                let Some(service) = service_label(&group[0].key) else { continue };
                index.set_ownership(&member.name, &service, true);
                let contribution =
                    Contribution { owner: member.name.clone(), status: status.clone(), keys: group.into() };
                contributions.entry(service).or_default().push(contribution);
            }
        }
        for (service, contributions) in contributions {
            index.services.insert_mut(service, ServiceEntry::new(contributions));
        }
        index
    }

    /// Returns the entry of `service`, which is empty if the service is unknown.
    pub(crate) fn get(&self, service: &Label) -> &ServiceEntry {
        self.services.get(service).unwrap_or(&EMPTY_ENTRY)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &Label> {
        self.services.keys()
    }

    /// Iterates over the services of which `owner` has any key.
    pub(crate) fn services_of(&self, owner: &NodeName) -> impl Iterator<Item = &Label> {
        self.services_by_owner.get(owner).into_iter().flatten()
    }

    /// Replaces what `owners` contribute to `service` with the results of `new_contribution`. Returns whether
    /// that changed anything.
    pub(crate) fn replace_contributions(
        &mut self,
        service: &Label,
        owners: &BTreeSet<NodeName>,
        new_contribution: impl Fn(&NodeName) -> Option<Contribution>,
    ) -> bool {
        let old_entry = self.get(service);
        let kept = old_entry.contributions().iter().filter(|kept| !owners.contains(&kept.owner)).cloned();
        let entry = ServiceEntry::new(kept.chain(owners.iter().filter_map(new_contribution)).collect());
        if entry.contributions() == old_entry.contributions() {
            return false;
        }
        for owner in owners {
            self.set_ownership(owner, service, entry.contribution_of(owner).is_some());
        }
        if entry.contributions().is_empty() {
            self.services.remove_mut(service);
        } else {
            self.services.insert_mut(service.clone(), entry);
        }
        self.flattened.take();
        true
    }

    fn set_ownership(&mut self, owner: &NodeName, service: &Label, is_owner: bool) {
        if self.services_by_owner.get(owner).is_some_and(|services| services.contains(service)) == is_owner {
            return;
        }
        match self.services_by_owner.get_mut(owner) {
            Some(services) if is_owner => services.insert_mut(service.clone()),
            Some(services) => {
                services.remove_mut(service);
                if services.is_empty() {
                    self.services_by_owner.remove_mut(owner);
                }
            }
            None => self.services_by_owner.insert_mut(owner.clone(), Set::from_iter([service.clone()])),
        }
    }

    /// Iterates over all instances, sorted by service, ID and node.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Instance> {
        self.services.values().flat_map(ServiceEntry::instances)
    }

    pub(crate) fn flattened(&self) -> &Arc<[Instance]> {
        self.flattened.get_or_init(|| self.iter().cloned().collect())
    }

    /// Returns whether both indexes have the same instances, apart from their loads.
    pub(crate) fn has_same_instances(&self, other: &Self) -> bool {
        self.all_entries_match(other, ServiceEntry::has_same_instances)
    }

    fn all_entries_match(&self, other: &Self, matches: fn(&ServiceEntry, &ServiceEntry) -> bool) -> bool {
        let mut only_in_other = other.services.iter().filter(|(name, _)| !self.services.contains_key(*name));
        self.services.iter().all(|(name, entry)| matches(entry, other.get(name)))
            && only_in_other.all(|(_, entry)| matches(&EMPTY_ENTRY, entry))
    }
}

/// Returns `NAME` if `key` starts with `service/NAME/`.
fn service_name(key: &Key) -> Option<&str> {
    Some(key.strip_prefix(Registration::PREFIX)?.split_once('/')?.0)
}

/// Returns the service that `key` belongs to. The name must be in the form in which a label is written.
fn service_label(key: &Key) -> Option<Label> {
    let name = service_name(key)?;
    Label::new(name).ok().filter(|label| label.as_str() == name)
}
