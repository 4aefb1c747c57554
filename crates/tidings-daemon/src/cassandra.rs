//! The Cassandra observer, which presents the nodes of a cluster as service instances and metrics.
//!
//! The protocol is in the crate `tidings-cassandra`. `driver` runs it over `transport`, and `bridge` publishes what it finds.
//! `tidings cassandra` uses the same driver.

use std::net::SocketAddr;

use tidings::Node;

use crate::config::AgentConfig;
use crate::config::cassandra::DEFAULT_INTERNODE_PORT;

mod bridge;
mod diagnosis;
pub mod driver;
pub(crate) mod metrics;
#[cfg(any(test, feature = "test-util"))]
pub mod mock;
mod transport;

/// Begins to observe the cluster in the agent's configuration, if there is one. The task ends when `node` stops.
///
/// Call this before the agent answers lookups, so that none of them denies that the service exists.
pub(crate) async fn start_observer(node: &Node, config: &AgentConfig) {
    if !config.cassandra.seeds.is_empty() {
        // If this fails, the bridge tries again and reports the error.
        let _ = bridge::set_service_pending(node, true).await;
        tokio::spawn(bridge::run(node.clone(), config.cassandra.clone()));
    }
}

/// A node as Cassandra names it: without the port, if that is the usual one.
pub fn format_node_address(node: &SocketAddr) -> String {
    if node.port() == DEFAULT_INTERNODE_PORT { node.ip().to_string() } else { node.to_string() }
}
