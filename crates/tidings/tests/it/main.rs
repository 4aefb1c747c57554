//! Integration tests of the library's public API. They run real nodes in one process, on loopback or on an
//! in-memory network.

mod cluster;
mod example_programs;
mod pubsub;
mod rate_limit;
mod readers;
mod sample;
mod services;
mod state;
mod thread_stress;
mod threads;
mod topic_queries;

/// Returns a cluster name for the calling test alone. Tests share node names, and a port that one has closed can go
/// to another while the first test's nodes still gossip to it.
fn cluster_of_this_test() -> String {
    let thread_id = format!("{:?}", std::thread::current().id());
    thread_id.replace(|character: char| !character.is_ascii_alphanumeric(), "")
}
