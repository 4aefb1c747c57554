//! Deterministic simulation of Tidings clusters in virtual time, with latency, message loss, partitions and
//! crashes.
//!
//! A [`Simulation`] runs many instances of the real protocol core, and passes every message through the real
//! encoder and decoder. It processes events from a single queue in order of time, and simultaneous events in
//! the order in which they were scheduled. All randomness derives from one seed, so the same seed gives the
//! same [trace](Simulation::trace), byte for byte, on every machine.
//!
//! The [`scenario`] module runs scripted faults, [`model`] checks replication exhaustively, and [`lab`] compares
//! measurements with the literature.
//!
//! ```
//! use std::time::Duration;
//! use tidings_core::Config;
//! use tidings_sim::Simulation;
//!
//! let mut sim = Simulation::new(7);
//! let ann = sim.start("ann", Config::new("example"), &[]);
//! let bob = sim.start("bob", Config::new("example"), &[ann]);
//! sim.set(ann, "color", "green");
//! let elapsed = sim.run_until(Duration::from_secs(10), |sim| sim.value(bob, ann, "color").is_some());
//! assert!(elapsed.is_some());
//! ```

#[doc(hidden)]
pub mod internal;

mod swarm;

pub use tidings_lab as lab;
pub use tidings_world::{
    CapturedDatagram, DiskAfterCrash, Host, HostId, LinkFault, Links, Network, NodeIndex, PausedDelivery,
    PerMille, RequestAnswer, Rule, RuleId, Simulation, StreamFault, SubscriberId, TrafficCounts, ballast,
    model, scenario,
};
