//! The swarm: each seed draws a scenario, and the promises are checked in all of them. A scenario has a cluster, its
//! configuration, its faults and its writes. Each one has a random subset of the faults, since that finds more than all
//! faults in every run (Groce et al. 2012).

mod campaign;
mod draw;
mod shrink;
mod transfers;
mod weather;

pub use campaign::{Campaign, Found, Report, Shard};
pub use draw::draw;
pub use shrink::shrink;
