//! Tools for testing programs that embed a node.
//!
//! Nodes on an in-memory [`Network`] need no sockets and follow tokio's paused clock, so a test can partition
//! a cluster and skip minutes ahead at once. [`NetworkFaults`] and [`PauseGuard`] disturb a single node, on
//! any transport.

mod builder_methods;
pub(crate) mod fault_injection;
mod node_methods;
mod simulated_packet_loss;

pub use crate::transport::memory_network::Network;
pub use fault_injection::NetworkFaults;
pub use node_methods::PauseGuard;
