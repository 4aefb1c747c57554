//! Plain values and settings. This is the lowest layer, and imports no other.

pub(crate) mod config;
pub(crate) mod death_certificate;
pub(crate) mod delta;
pub(crate) mod digest_entry;
pub(crate) mod entry;
pub(crate) mod name;
pub(crate) mod plausibility;
pub(crate) mod request_policy;
pub(crate) mod rng;
pub(crate) mod snapshot;
pub(crate) mod state_size;
pub(crate) mod summary;
pub(crate) mod time;
pub(crate) mod version;
