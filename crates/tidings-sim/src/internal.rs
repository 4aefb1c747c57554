//! What only the `tidings` program and this project's tests use. It may change in any release.

pub use tidings_world::checker::{ALLOWANCE_PREFIX, Promise, Violation};

pub use crate::swarm::{Campaign, FailingSeed, Report, Shard, generate_scenario};
