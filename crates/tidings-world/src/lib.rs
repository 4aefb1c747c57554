//! A deterministic simulator for the Tidings protocol: a virtual clock, an event queue, simulated hosts, the
//! network between them, and a checker that verifies the protocol's promises after every step. This crate is
//! internal and may change in any release, so depend on `tidings-sim` instead.
//!
//! A [`Simulation`] runs many instances of the real protocol core, and every message passes through the real
//! encoder and decoder. All events come from one queue that is ordered by time, and events with equal times
//! run in insertion order. The same random seed therefore produces the same [trace](Simulation::trace), byte
//! for byte, on every machine.

pub mod checker;
pub mod model;
pub mod scenario;

mod ballast;
mod core_driver;
mod event_queue;
mod host_cpu_scheduler;
mod network;
mod node_control;
mod port_checks;
mod preconverged_cluster;
mod pubsub;
mod run_observer;
mod shared_keys;
mod sim_node;
mod sim_streams;
mod simulation;
mod simulation_trace;
mod traffic_counts;

pub use ballast::ballast;
pub use host_cpu_scheduler::{Host, HostId};
pub use network::{LinkFault, Links, Network, PerMille, Rule, RuleId, StreamFault};
pub use pubsub::SubscriberId;
pub use sim_node::{DiskAfterCrash, NodeIndex, PausedDelivery, RequestAnswer};
pub use simulation::{CapturedDatagram, Simulation};
pub use traffic_counts::TrafficCounts;
