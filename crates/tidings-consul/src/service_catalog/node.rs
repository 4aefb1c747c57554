//! The catalog's record of a node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::instance::{ItemIndexes, address_family_tags};
use crate::health_check::Status;
use crate::name_conversion;

/// A node in the Consul catalog. Every cluster member that has not left appears as such a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The node's IP address.
    pub address: IpAddr,
    /// Whether the node is running and reachable, which determines its `serfHealth` check.
    pub is_up: bool,
}

/// A [`Host`] with everything that responses show about it. The texts are computed once, because a lookup
/// repeats them for each instance.
#[derive(Debug)]
pub(crate) struct CatalogNode {
    pub(crate) id: String,
    pub(crate) address: IpAddr,
    pub(crate) address_text: String,
    pub(crate) tagged_addresses: BTreeMap<&'static str, String>,
    /// The status of the node's `serfHealth` check. It is `warning` only while a response falls back on the node.
    pub(crate) liveness: Status,
    pub(crate) maintenance: Option<NodeMaintenance>,
    pub(crate) indexes: ItemIndexes,
    /// The indexes of the node's `serfHealth` check.
    pub(crate) liveness_indexes: ItemIndexes,
}

/// The maintenance mode of a node.
#[derive(Debug, Clone)]
pub(crate) struct NodeMaintenance {
    /// The version of the write that announced the maintenance.
    pub(super) version: u64,
    /// The operator's reason, which may be empty.
    pub(crate) reason: String,
    pub(crate) indexes: ItemIndexes,
}

impl CatalogNode {
    /// Builds the record of `host`, and marks the parts that differ from `previous` as changed at `index`.
    pub(super) fn new(name: &str, host: &Host, previous: Option<&Self>, index: u64) -> Self {
        let mut indexes = previous.map(|node| node.indexes).unwrap_or_default();
        if previous.is_none_or(|node| node.address != host.address) {
            indexes.record_change(index);
        }
        let mut liveness_indexes = previous.map(|node| node.liveness_indexes).unwrap_or_default();
        if previous.is_none_or(|node| node.is_up() != host.is_up) {
            liveness_indexes.record_change(index);
        }
        let address_text = host.address.to_string();
        let tags = ["lan", "wan"].into_iter().chain(address_family_tags(host.address));
        Self {
            id: name_conversion::node_uuid(name),
            address: host.address,
            tagged_addresses: tags.map(|tag| (tag, address_text.clone())).collect(),
            address_text,
            liveness: if host.is_up { Status::Passing } else { Status::Critical },
            maintenance: None,
            indexes,
            liveness_indexes,
        }
    }

    pub(super) fn to_host(&self) -> Host {
        Host { address: self.address, is_up: self.is_up() }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.liveness == Status::Passing
    }

    /// Returns the worst status of the node's own checks.
    pub(crate) fn status(&self) -> Status {
        if self.maintenance.is_some() { Status::Critical } else { self.liveness }
    }
}
