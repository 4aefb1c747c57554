//! Runs Tidings for the workloads in three ways: a few nodes that exchange messages directly, a simulated
//! cluster in virtual time, and real agent processes.

pub(crate) mod agent_processes;
pub(crate) mod cluster;
pub(crate) mod directly_linked_nodes;
mod member_impersonation;
pub(crate) mod prebuilt_cluster;
