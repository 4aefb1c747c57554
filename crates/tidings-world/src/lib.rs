//! A deterministic simulator for the Tidings protocol: a virtual clock, an event queue, simulated hosts, the
//! network between them, and a checker that verifies the protocol's promises after every step.
//!
//! A [`Simulation`] runs many instances of the real protocol core, and every message passes through the real
//! encoder and decoder. All events come from one queue that is ordered by time, and events with equal times
//! run in insertion order. The same random seed therefore produces the same [trace](Simulation::trace), byte
//! for byte, on every machine.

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

#[doc(hidden)]
pub use compat::*;
