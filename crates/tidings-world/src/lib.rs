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

mod counts;
mod hosts;
mod life;
mod machines;
mod network;
mod node;
mod observer;
mod queue;
mod simulation;
mod streams;
mod topics;
mod trace;
mod warm;

pub use counts::Counts;
pub use hosts::{Host, HostId};
pub use network::{Links, Network, Rule, RuleId, Share, StreamFault, Trouble};
pub use node::{Answer, Arrivals, Disk, Place};
pub use simulation::{Captured, Simulation};
pub use topics::Subscriber;
