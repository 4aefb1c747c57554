//! The instances of a [`Directory`](crate::Directory), grouped by service, so that reading or replacing one
//! service does not touch the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use tidings_core::{MemberState, NodeName, NodeState, UnresponsiveNodes};

use crate::dns_label::Label;
use crate::registration::Registration;
use crate::service_instance::{Instance, collect_instances};

/// Everything that the nodes have published about one service.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct ServiceEntry {
    /// The service's instances, sorted by ID and node.
    pub(crate) instances: Vec<Instance>,
    /// The nodes that are still discovering the service's instances, excluding departed nodes.
    pub(crate) pending_nodes: BTreeSet<NodeName>,
}

static EMPTY_ENTRY: ServiceEntry = ServiceEntry { instances: Vec::new(), pending_nodes: BTreeSet::new() };

impl ServiceEntry {
    /// Returns a copy of this entry in which the part that `owners` have published is taken from `newer`.
    pub(crate) fn merged_with(&self, newer: &Self, owners: &BTreeSet<NodeName>) -> Self {
        let kept = self.instances.iter().filter(|instance| !owners.contains(&instance.node));
        let updated = newer.instances.iter().filter(|instance| owners.contains(&instance.node));
        let mut instances: Vec<_> = kept.chain(updated).cloned().collect();
        instances.sort_by(|a, b| (&a.id, &a.node).cmp(&(&b.id, &b.node)));
        let pending_nodes =
            self.pending_nodes.difference(owners).chain(newer.pending_nodes.intersection(owners));
        Self { instances, pending_nodes: pending_nodes.cloned().collect() }
    }

    fn has_same_instances(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
            || self.instances.len() == other.instances.len()
                && self.instances.iter().zip(&other.instances).all(|(a, b)| a.eq_ignoring_load(b))
    }
}

/// The entries of all services, by name. Clones share the entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct InstanceIndex {
    services: BTreeMap<Label, Arc<ServiceEntry>>,
    /// All instances in one list. The list is built on demand, because lookups do not need it.
    flattened: OnceLock<Arc<[Instance]>>,
}

impl PartialEq for InstanceIndex {
    fn eq(&self, other: &Self) -> bool {
        self.services == other.services
    }
}

impl InstanceIndex {
    pub(crate) fn new(nodes: &[NodeState], unresponsive: &UnresponsiveNodes) -> Self {
        let mut entries = BTreeMap::<Label, ServiceEntry>::new();
        for instance in collect_instances(nodes, unresponsive) {
            entries.entry(instance.service.clone()).or_default().instances.push(instance);
        }
        for state in nodes.iter().filter(|state| state.member.standing != MemberState::Departed) {
            for service in
                state.entries.keys().filter_map(|key| Registration::parse_pending_key(key.as_str()))
            {
                entries.entry(service).or_default().pending_nodes.insert(state.member.name.clone());
            }
        }
        let mut index = Self::default();
        for (service, entry) in entries {
            index.set(service, entry);
        }
        index
    }

    /// Returns the entry of `service`, which is empty if the service is unknown.
    pub(crate) fn get(&self, service: &Label) -> &ServiceEntry {
        self.services.get(service).map_or(&EMPTY_ENTRY, Arc::as_ref)
    }

    /// Replaces the entry of `service`. An empty entry removes the service.
    pub(crate) fn set(&mut self, service: Label, mut entry: ServiceEntry) {
        self.flattened.take();
        if entry == EMPTY_ENTRY {
            self.services.remove(&service);
        } else {
            entry.instances.shrink_to_fit();
            self.services.insert(service, Arc::new(entry));
        }
    }

    /// Iterates over all instances, sorted by service, ID and node.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Instance> {
        self.services.values().flat_map(|entry| &entry.instances)
    }

    pub(crate) fn flattened(&self) -> &Arc<[Instance]> {
        self.flattened.get_or_init(|| self.iter().cloned().collect())
    }

    /// Returns whether both indexes have the same instances, apart from their loads.
    pub(crate) fn has_same_instances(&self, other: &Self) -> bool {
        self.iter().count() == other.iter().count()
            && self.services.iter().all(|(service, entry)| entry.has_same_instances(other.get(service)))
    }
}
