//! Typed lookups in the catalog, for callers that do not answer with JSON, such as a DNS server.

use std::net::IpAddr;

use super::{Directory, InstanceRef};
use crate::health_check::Status;

/// The location and health of a service instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEndpoint {
    /// The name of the instance's node.
    pub node: String,
    /// The IP address of the instance's node.
    pub node_address: IpAddr,
    /// The registered IP address or hostname. Empty if the instance uses its node's address.
    pub address: String,
    /// The instance's tagged addresses `lan_ipv4` and `lan_ipv6`. A dual-stack instance has both.
    pub lan_addresses: Vec<IpAddr>,
    /// The instance's port, or 0 if it has none.
    pub port: u16,
    /// The instance's named ports, if it listens on several.
    pub named_ports: Vec<(String, u16)>,
    /// The instance's Consul tags.
    pub tags: Vec<String>,
    /// The worst status among the checks of the instance and of its node. Maintenance counts as critical.
    pub status: Status,
    /// The instance's weight for its current status, which is 0 if it is critical.
    pub weight: u16,
    /// Whether the instance is critical only because this agent has
    /// [lost its node in isolation](Directory::set_hosts_lost_in_isolation).
    pub is_lost_in_isolation: bool,
}

impl ServiceEndpoint {
    fn new((node, host, instance): InstanceRef<'_>, directory: &Directory) -> Self {
        let service = &instance.service;
        let status = host.status().max(instance.status());
        let weight = match status {
            Status::Passing => service.weights.passing,
            Status::Warning => service.weights.warning,
            Status::Critical => 0,
        };
        let lan_addresses = ["lan_ipv4", "lan_ipv6"]
            .into_iter()
            .filter_map(|tag| service.tagged_addresses.get(tag)?.address.parse().ok())
            .collect();
        Self {
            node: node.to_owned(),
            node_address: host.address,
            address: service.address.clone(),
            lan_addresses,
            port: service.port,
            named_ports: service.ports.iter().map(|port| (port.name.clone(), port.port)).collect(),
            tags: service.tags.clone(),
            status,
            weight,
            is_lost_in_isolation: directory.hosts_lost_in_isolation.contains(node)
                && host.maintenance.is_none()
                && instance.status() != Status::Critical,
        }
    }
}

impl Directory {
    /// Returns all instances of the service `name`, whatever their health. The name's case is ignored.
    #[must_use]
    pub fn service_endpoints(&self, name: &str) -> Vec<ServiceEndpoint> {
        let instances = self.instances_of_service(name);
        instances.map(|listed| listed.read(|instance| ServiceEndpoint::new(instance, self))).collect()
    }

    /// Finds a node by name, ignoring case. Returns the node's own spelling of its name, and its address.
    #[must_use]
    pub fn find_node(&self, name: &str) -> Option<(String, IpAddr)> {
        self.find_host(name).map(|(name, host)| (name.clone(), host.address))
    }
}
