//! The features that run on top of gossip: requests, topics, shared keys and traces.

mod change_requests;
mod pubsub_topics;
mod shared_keys;
mod write_propagation_tracing;
