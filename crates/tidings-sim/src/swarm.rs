//! The swarm: each seed draws a scenario, and the promises are checked in all of them. A scenario has a cluster, its
//! configuration, its faults and its writes. Each one has a random subset of the faults, since that finds more than all
//! faults in every run (Groce et al. 2012).

mod campaign;
mod cluster_faults;
mod generate;
mod shrink;
mod transfer_faults;

pub use campaign::{Campaign, FailingSeed, Report, Shard};
pub use generate::generate_scenario;
pub use shrink::shrink;

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {FailingSeed as Found, generate_scenario as draw};
