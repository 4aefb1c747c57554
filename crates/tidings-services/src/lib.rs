//! Services, routing and load balancing, from what a Tidings node knows of its cluster.
//!
//! This crate only computes: it reads no clock, opens no socket and runs no node. Its caller passes in what a node
//! knows. The crate `tidings` does that, and has these types, too.
//!
//! - An [`Instance`] is a running copy of a service. Its node publishes it under one of the node's own keys, as a
//!   [`Registration`]. [`instances`] reads the instances of all nodes.
//! - A [`Directory`] says which instances may be named, and to which of them a request goes.
//! - A [`Ring`] says which members own a key. All nodes that know the same members find the same owners. [`Bounded`]
//!   passes over owners that have too much to do.
//! - A [`Picker`] chooses the instance that takes the next request.
//! - A [`Quota`](limit::Quota) is a node's part in a limit that several nodes share.

mod about;
mod bounded;
mod chooser;
mod directory;
mod displaced;
mod drained;
mod instance;
mod label;
pub mod limit;
mod near;
mod picker;
mod registration;
mod ring;
mod unchecked;
pub mod wave;

pub use about::About;
pub use bounded::{Bounded, Taken};
pub use chooser::Chooser;
pub use directory::{Asker, Directory, Unnamed};
pub use displaced::displaced_nodes;
pub use drained::{drained, returned};
pub use instance::{Instance, Load, instances};
pub use label::{Label, LabelError};
pub use near::{Portion, Within};
pub use picker::{By, Picker, UnknownBy};
pub use registration::{Health, InvalidRegistration, Registration, load_key};
pub use ring::{Ring, Share};
pub use unchecked::unchecked;
