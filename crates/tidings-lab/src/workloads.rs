//! The loads and incidents to which experiments subject simulated Tidings nodes.

pub(crate) mod failure_detection_incidents;
pub(crate) mod publish;
pub(crate) mod sim_cluster_setup;
pub(crate) mod swim_comparison;
pub(crate) mod write_overload;
