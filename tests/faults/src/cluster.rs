//! The cluster under test: its agents, their services and the network between them.

pub(crate) mod agent;
pub(crate) mod child_processes;
pub(crate) mod isolation;
pub(crate) mod name_resolver;
pub(crate) mod network_namespaces;
pub(crate) mod service_definitions;
pub(crate) mod service_layout;
pub(crate) mod stalls;
