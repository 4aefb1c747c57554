//! A deterministic simulator for the Tidings protocol: a virtual clock, an event queue, simulated hosts, the
//! network between them, and a checker that verifies the protocol's promises after every step.
//!
//! A [`Simulation`] runs many instances of the real protocol core, and every message passes through the real
//! encoder and decoder. All events come from one queue that is ordered by time, and events with equal times
//! run in insertion order. The same random seed therefore produces the same [trace](Simulation::trace), byte
//! for byte, on every machine.

pub mod invariant_checker;
pub mod model;
pub mod scenario;

mod compat;
mod traffic_counts;
mod core_driver;
mod host_cpu_scheduler;
mod network;
mod sim_node;
mod node_control;
mod run_observer;
mod event_queue;
mod simulation;
mod sim_streams;
mod pubsub;
mod simulation_trace;
mod preconverged_cluster;

pub use traffic_counts::TrafficCounts;
pub use host_cpu_scheduler::{Host, HostId};
pub use network::{LinkFault, Links, Network, PerMille, Rule, RuleId, StreamFault};
pub use sim_node::{DiskAfterCrash, NodeIndex, PausedDelivery, RequestAnswer};
pub use simulation::{CapturedDatagram, Simulation};
pub use pubsub::SubscriberId;

#[doc(hidden)]
pub use compat::*;
