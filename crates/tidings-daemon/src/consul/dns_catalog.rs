//! Gives the DNS server read access to the catalog that the Consul API serves, so that both agree.

use std::net::IpAddr;
use std::sync::Arc;

use tidings_consul::ServiceEndpoint;

use super::ConsulApi;

/// The services and nodes behind the DNS names under `consul.`.
pub(crate) struct DnsCatalog(pub(super) Arc<ConsulApi>);

impl DnsCatalog {
    pub(crate) fn datacenter(&self) -> &str {
        &self.0.datacenter
    }

    /// Returns whether the catalog covers the whole cluster. Call this before reading, because the node may
    /// join between the two calls.
    pub(crate) async fn is_complete(&self) -> bool {
        self.0.catalog.directory_if_joined().await.is_ok() && self.0.catalog_view.resync_if_outdated().await
    }

    /// Returns all instances of `service`, whatever their health.
    pub(crate) fn service_endpoints(&self, service: &str) -> Vec<ServiceEndpoint> {
        self.0.catalog_view.read_directory(|directory| directory.service_endpoints(service))
    }

    /// Returns the address of `node`, unless the node is unknown or has left.
    pub(crate) fn node_address(&self, node: &str) -> Option<IpAddr> {
        self.0.catalog_view.read_directory(|directory| directory.find_node(node)).map(|(_, address)| address)
    }
}
