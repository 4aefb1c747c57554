//! Plain values, such as names, versions, entries and deltas, and the node's configuration.
//!
//! This is the lowest layer of the core. Every other layer may import it, and it imports none of them.

pub(crate) mod change_request_policy;
pub(crate) mod config;
pub(crate) mod contact;
pub(crate) mod counter_plausibility;
pub(crate) mod death_certificate;
pub(crate) mod delta;
pub(crate) mod delta_chunk;
pub(crate) mod digest_entry;
pub(crate) mod digest_summary;
pub(crate) mod key_value;
pub(crate) mod machine;
pub(crate) mod node_name;
pub(crate) mod rng;
pub(crate) mod shared;
pub(crate) mod snapshot;
pub(crate) mod state_size;
pub(crate) mod time;
pub(crate) mod version;
