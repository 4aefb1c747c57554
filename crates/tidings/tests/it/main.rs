//! Integration tests of the library's public API. They run real nodes in one process, on loopback or on an
//! in-memory network.

mod cancellation;
mod change_request_allowlist;
mod change_requests;
mod connectivity_diagnosis;
mod custom_transport;
mod disk_failures;
#[cfg(feature = "encryption")]
mod encryption;
mod example_programs;
mod expiring_counters;
mod face;
mod fault_injection;
mod founding;
mod isolation;
mod join_and_replication;
mod live_keys;
mod live_nodes;
mod load_balancing;
mod node_maintenance;
mod prefix_replacement;
mod pubsub;
mod rate_limit;
mod reader_agreement;
mod restarts;
mod service_discovery;
mod service_drain;
mod service_names;
mod shared_keys;
mod state_watch;
mod thread_stress;
mod threads;
mod topic_queries;
mod unresponsive_nodes;

/// Returns a cluster name for the calling test alone. Tests share node names, and a port that one has closed can go
/// to another while the first test's nodes still gossip to it.
fn cluster_of_this_test() -> String {
    let thread_id = format!("{:?}", std::thread::current().id());
    thread_id.replace(|character: char| !character.is_ascii_alphanumeric(), "")
}
