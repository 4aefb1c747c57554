//! The world in which simulated nodes live: one clock, one queue of what will happen, the machines, the network between
//! them, and the checker that holds the protocol's promises against each step.
//!
//! A [`Simulation`] runs many cores. They are the real ones, and each message passes through their encoder and decoder.
//! Everything that happens next comes from one queue. The queue is ordered by time, and things of the same time come in
//! the order in which they were put in. The same seed gives the same [trace](Simulation::trace), byte for byte, on
//! every machine.

pub mod checker;
pub mod model;
pub mod scenario;

mod compat;
mod counts;
mod driver;
mod hosts;
mod network;
mod node;
mod node_control;
mod observer;
mod queue;
mod simulation;
mod streams;
mod topics;
mod trace;
mod warm_start;

pub use counts::TrafficCounts;
pub use hosts::{Host, HostId};
pub use network::{LinkFault, Links, Network, PerMille, Rule, RuleId, StreamFault};
pub use node::{DiskAfterCrash, NodeIndex, PausedDelivery, RequestAnswer};
pub use simulation::{CapturedDatagram, Simulation};
pub use topics::SubscriberId;

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    CapturedDatagram as Captured, DiskAfterCrash as Disk, LinkFault as Trouble, NodeIndex as Place,
    PausedDelivery as Arrivals, PerMille as Share, RequestAnswer as Answer, SubscriberId as Subscriber,
    TrafficCounts as Counts,
};
