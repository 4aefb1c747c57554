//! The Cassandra observer, which reads the gossip of a Cassandra cluster and presents its nodes as service
//! instances and metrics.
//!
//! The crate `tidings-cassandra` implements the protocol. The `observer_driver` module runs the protocol on
//! the sockets in `transport`. The `service_registration` module publishes the Cassandra nodes that the
//! driver finds. The command `tidings cassandra` uses the same driver.

use std::net::SocketAddr;

use tidings::Node;

use crate::config::AgentConfig;
use crate::config::cassandra::DEFAULT_INTERNODE_PORT;

mod connection_errors;
pub mod metrics;
#[cfg(any(test, feature = "test-util"))]
pub mod mock_node;
pub mod observer_driver;
mod service_registration;
mod transport;

/// Starts observing the configured Cassandra cluster, if there is one. The spawned task ends when `node`
/// stops.
///
/// Call this before the agent serves lookups, so that no lookup wrongly reports that the service does not
/// exist.
pub(crate) async fn start_observer(node: &Node, config: &AgentConfig) {
    if !config.cassandra.seeds.is_empty() {
        // If this fails, `service_registration::run` tries again and reports the error.
        let _ = service_registration::set_service_discovery_pending(node, true).await;
        tokio::spawn(service_registration::run(node.clone(), config.cassandra.clone()));
    }
}

/// Formats a node's address as Cassandra does, omitting the port if it is the default internode port.
pub fn format_node_address(node: &SocketAddr) -> String {
    if node.port() == DEFAULT_INTERNODE_PORT { node.ip().to_string() } else { node.to_string() }
}
