//! Services, routing and load balancing, from what a Tidings node knows of its cluster.
//!
//! This crate only computes: it reads no clock, opens no socket and runs no node. Its caller passes in what a node
//! knows. The crate `tidings` does that, and has these types, too.
//!
//! - An [`Instance`] is a running copy of a service. Its node publishes it under one of the node's own keys, as a
//!   [`Registration`]. [`collect_instances`] reads the instances of all nodes.
//! - A [`Directory`] says which instances may be named, and to which of them a request goes.
//! - A [`Ring`] says which members own a key. All nodes that know the same members find the same owners. [`BoundedLoadRing`]
//!   passes over owners that have too much to do.
//! - A [`Picker`] chooses the instance that takes the next request.
//! - A [`Quota`](limit::Quota) is a node's part in a limit that several nodes share.

mod bounded_load;
mod compat;
mod description;
mod directory;
mod displaced;
mod drain;
mod instance;
mod label;
pub mod limit;
mod lost_check;
mod picker;
mod registration;
mod ring;
pub mod wave;
mod zone_picker;
mod zone_routing;

pub use bounded_load::{Assignment, BoundedLoadRing};
pub use description::NodeDescription;
pub use directory::{ClientKind, Directory, LookupError};
pub use displaced::displaced_nodes;
pub use drain::{clear_drained, mark_drained};
pub use instance::{Instance, Load, collect_instances};
pub use label::{Label, LabelError};
pub use lost_check::mark_check_lost;
pub use picker::{BalancingStrategy, ParseStrategyError, Picker};
pub use registration::{Health, InvalidRegistration, Registration, load_key};
pub use ring::{Ring, RingMemberSpec};
pub use zone_picker::ZoneAwarePicker;
pub use zone_routing::{TrafficShare, ZonePreference};

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    Assignment as Taken, BalancingStrategy as By, BoundedLoadRing as Bounded, ClientKind as Asker,
    LookupError as Unnamed, NodeDescription as About, ParseStrategyError as UnknownBy,
    RingMemberSpec as Share, TrafficShare as Portion, ZoneAwarePicker as Chooser, ZonePreference as Within,
    clear_drained as returned, collect_instances as instances, mark_drained as drained,
};
