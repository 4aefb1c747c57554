//! Tests of several agents that form a cluster.

mod change_requests;
pub(crate) mod crash_watch;
mod failure_detection;
mod gossip_topology;
mod invalid_datagrams;
pub(crate) mod keyring;
mod large_state;
mod lifecycle;
pub(crate) mod multiple_hosts;
mod name_conflicts;
mod node_removal;
