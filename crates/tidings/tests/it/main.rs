//! Integration tests of the library's public API. They run real nodes in one process, on loopback or on an
//! in-memory network.

mod change_request_allowlist;
mod join_and_replication;
mod disk_failures;
mod connectivity_diagnosis;
mod service_drain;
#[cfg(feature = "encryption")]
mod encryption;
mod example_programs;
mod face;
mod fault_injection;
mod live_nodes;
mod topic_queries;
mod rate_limit;
mod change_requests;
mod load_balancing;
mod service_discovery;
mod unresponsive_nodes;
mod pubsub;
mod custom_transport;
mod state_watch;
