//! Swarm testing: generates a random scenario from each seed, and checks the protocol's invariants while
//! running it.
//!
//! A scenario consists of a cluster, its configuration, its faults and its writes. Each scenario uses only a
//! random subset of the fault kinds, because that finds more bugs than using all of them in every run (Groce
//! et al. 2012). [`Campaign`] runs a range of seeds, and [`shrink()`] minimises a scenario that fails.

mod campaign;
mod cluster_faults;
mod crash_watch_faults;
mod heavy_transfers;
mod large_imports;
mod scenario_generator;
mod shared_writes;
mod shrink;
mod state_transfer_faults;
mod stress_scenarios;
mod uneven_link_faults;

pub use campaign::{Campaign, FailingSeed, Report, Shard};
pub use scenario_generator::generate_scenario;
use shrink::shrink;
