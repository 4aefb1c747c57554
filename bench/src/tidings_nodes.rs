//! Runs Tidings for the workloads in three ways: a few nodes that exchange messages directly, a simulated
//! cluster in virtual time, and real agent processes.

pub(crate) mod agents;
pub(crate) mod cluster;
pub(crate) mod group;
mod impersonation;
pub(crate) mod prebuilt;
