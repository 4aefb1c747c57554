//! Clusters of Tidings nodes in virtual time, with latency, loss, partitions and crashes. All chance comes from one
//! seed.
//!
//! A [`Simulation`] runs many cores. They are the real ones, and each message passes through their encoder and decoder.
//! Everything that happens next comes from one queue. The queue is ordered by time, and things of the same time come in
//! the order in which they were put in. The same seed gives the same [trace](Simulation::trace), byte for byte, on
//! every machine.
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
//! let took = sim.until(Duration::from_secs(10), |sim| sim.value(bob, ann, "color").is_some());
//! assert!(took.is_some());
//! ```

pub mod swarm;

pub use tidings_lab as lab;
pub use tidings_services::wave;
pub use tidings_world::{
    CapturedDatagram, DiskAfterCrash, Host, HostId, LinkFault, Links, Network, NodeIndex, PausedDelivery,
    PerMille, RequestAnswer, Rule, RuleId, Simulation, StreamFault, SubscriberId, TrafficCounts, checker,
    model, scenario,
};

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    CapturedDatagram as Captured, DiskAfterCrash as Disk, LinkFault as Trouble, NodeIndex as Place,
    PausedDelivery as Arrivals, PerMille as Share, RequestAnswer as Answer, SubscriberId as Subscriber,
    TrafficCounts as Counts,
};
