//! What the nodes have published about one service.
//!
//! A parsed instance takes about a kilobyte, and most nodes use few of the cluster's services. An entry
//! therefore shares the keys and values of the replicas, and parses them when the service is first read.

use std::sync::{Arc, OnceLock};

use tidings_core::{Key, NodeName, Value, Version};

use crate::registration::Registration;
use crate::service_instance::{Instance, Load, OwnerStatus, parse_instance};

/// A registration, a load report or a pending marker, as its owner wrote it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ServiceKey {
    pub(crate) key: Key,
    pub(crate) value: Value,
    pub(crate) version: Version,
}

/// One node's part of a service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Contribution {
    pub(crate) owner: NodeName,
    pub(crate) status: OwnerStatus,
    /// The node's keys under `service/NAME/`, in order.
    pub(crate) keys: Arc<[ServiceKey]>,
}

impl Contribution {
    fn parse(&self) -> impl Iterator<Item = Instance> {
        let read_load = |load_key: &Key| {
            let report = &self.keys[self.keys.binary_search_by(|entry| entry.key.cmp(load_key)).ok()?];
            Load::from_value(&report.value, report.version)
        };
        self.keys.iter().filter_map(move |entry| {
            parse_instance(&self.owner, &self.status, &entry.key, &entry.value, read_load)
        })
    }

    fn is_pending(&self) -> bool {
        !self.status.has_left && self.keys.iter().any(|entry| Registration::is_pending_key(&entry.key))
    }
}

/// All contributions to one service, and the instances that they describe.
#[derive(Debug)]
pub(crate) struct ServiceEntry {
    /// The contributions, sorted by owner.
    contributions: Vec<Contribution>,
    instances: OnceLock<Vec<Instance>>,
}

/// The entry of a service that no node has published.
pub(crate) static EMPTY_ENTRY: ServiceEntry =
    ServiceEntry { contributions: Vec::new(), instances: OnceLock::new() };

impl ServiceEntry {
    pub(crate) fn new(mut contributions: Vec<Contribution>) -> Self {
        contributions.sort_by(|a, b| a.owner.cmp(&b.owner));
        contributions.shrink_to_fit();
        Self { contributions, instances: OnceLock::new() }
    }

    pub(crate) fn contributions(&self) -> &[Contribution] {
        &self.contributions
    }

    pub(crate) fn contribution_of(&self, owner: &NodeName) -> Option<&Contribution> {
        let index = self.contributions.binary_search_by(|contribution| contribution.owner.cmp(owner)).ok()?;
        Some(&self.contributions[index])
    }

    /// Returns the instances of all services that have this entry's label, sorted by name, ID and node.
    pub(crate) fn instances(&self) -> &[Instance] {
        self.instances.get_or_init(|| {
            let mut instances: Vec<_> = self.contributions.iter().flat_map(Contribution::parse).collect();
            instances.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
            instances.shrink_to_fit();
            instances
        })
    }

    /// Returns the instances of the service whose name is exactly `name`.
    pub(crate) fn instances_named(&self, name: &str) -> &[Instance] {
        let instances = self.instances();
        let start = instances.partition_point(|instance| instance.service_name() < name);
        let end = instances.partition_point(|instance| instance.service_name() <= name);
        &instances[start..end]
    }

    /// Iterates over the nodes that are still discovering the service's instances, and have not left.
    pub(crate) fn pending_nodes(&self) -> impl Iterator<Item = &NodeName> {
        let pending = self.contributions.iter().filter(|contribution| contribution.is_pending());
        pending.map(|contribution| &contribution.owner)
    }

    /// Returns whether both entries have the same instances, apart from their loads.
    pub(crate) fn has_same_instances(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
            || self.instances().len() == other.instances().len()
                && self.instances().iter().zip(other.instances()).all(|(a, b)| a.eq_ignoring_load(b))
    }
}

/// Two entries are equal if lookups cannot tell them apart.
impl PartialEq for ServiceEntry {
    fn eq(&self, other: &Self) -> bool {
        self.contributions == other.contributions
            || self.instances() == other.instances() && self.pending_nodes().eq(other.pending_nodes())
    }
}
