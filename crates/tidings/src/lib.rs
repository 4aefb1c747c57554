//! Gossip for clusters of equal nodes: shared state, membership and failure detection without a coordinator.
//!
//! A program starts a [`Node`], which runs on tokio. Each node owns a set of keys, and no other node can change them.
//! In each interval, a node gossips with a random other one. So every node gets the keys of all nodes, in about log N
//! rounds, and knows which nodes are live. Nodes may crash and restart, and networks may split: nodes that can reach
//! each other again soon hold the same.
//!
//! ```no_run
//! use tidings::{Error, Node, Notice};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let node = Node::builder("api-1").listen(([127, 0, 0, 1], 8434)).seeds(["127.0.0.1:8435"]).start().await?;
//!     node.set("service/api", "10.0.0.7:8080").await?;
//!     let mut services = node.watch("service/").await?;
//!     while let Some(notice) = services.next().await {
//!         match notice {
//!             Notice::Event(event) => println!("{}: {:?}", event.node, event.kind),
//!             Notice::Gap { missed } => println!("{missed} changes were missed: the state follows anew"),
//!         }
//!     }
//!     // The node has stopped. The error is for the supervisor of this process.
//!     Err(node.conflict().unwrap_or(Error::Stopped))
//! }
//! ```
//!
//! - [`Node::builder`] makes a [`Builder`], which configures and starts a node.
//! - [`Node::set`] writes a key of this node. [`Node::request`] asks another node to change one of its keys.
//! - [`Node::get`], [`Node::members`] and [`Node::snapshot`] read what this node knows of all nodes.
//! - [`Node::watch`] and [`Node::events`] follow changes.
//! - [`Node::publish`] and [`Node::subscribe`] publish messages on topics, and read them.
//! - [`Node::query`] asks all subscribers of a topic, and gathers their answers.
//! - [`Node::register`] registers an instance of a service. [`Node::live_service`] has the live instances of one, and
//!   [`Node::balancer`] chooses among them. [`Node::services`] lists all.
//! - [`Node::limit`] shares one limit on requests among all nodes.
//! - [`Node::ring`] says which nodes own a key, for programs that shard or replicate data.
//! - `Builder::keys` encrypts what goes between nodes. It is there with the feature `encryption`, which needs a C
//!   compiler.
//! - [`Node::leave`] leaves the cluster, and [`Node::status`] says what is wrong and how to fix it.

mod as_stream;
mod balancer;
mod builder;
mod clock;
mod decider;
mod disk;
mod doctor;
mod drain;
mod driver;
mod encryption;
mod error;
mod events;
mod exchanges;
mod held;
mod key_file;
mod keyring;
mod limit;
mod live;
mod live_service;
mod loads;
mod loss;
#[doc(hidden)]
pub mod net;
mod network;
mod node;
mod queries;
mod recent;
mod refused;
mod seeds;
#[cfg(feature = "serde")]
mod serialized;
mod services;
mod socket;
mod status;
mod streams;
mod topics;
mod transport;
mod trouble;
mod view;
mod watch;

pub use balancer::{Balancer, Picked};
pub use builder::Builder;
pub use doctor::{AddressDiagnosis, ClockDifference, Diagnosis, SeedDiagnosis, StreamDiagnosis};
pub use drain::Drained;
pub use error::Error;
pub use events::{Events, Notice};
pub use exchanges::Exchange;
#[cfg(feature = "encryption")]
pub use key_file::{fingerprints, random_key};
pub use limit::Limit;
pub use live::{Live, LiveNode, LiveNodes};
pub use live_service::LiveService;
pub use network::Network;
pub use node::{Found, Node, Paused};
pub use queries::{Answer, Answers, Query, Trace, Views};
pub use seeds::read_address;
pub use services::Services;
pub use status::{
    BlockedStream, Contact, Counters, DiskHealth, Encryption, SeedContact, Status, Traffic, UnknownEncryption,
};
pub use tidings_core::{
    Arrival, Cause, ConfigError, Event, EventKind, Forgotten, Gap, Generation, Heartbeat, Key, KeyError,
    Lifetime, Member, MemberState, Mode, NOTHING, NameError, NodeId, NodeName, NodeState, Outcome,
    Publication, PublishError, Published, Question, RemoveError, Removed, Request, RequestError, RequestId,
    Revision, RumorSpread, RumorSpreadError, Shown, Silence, Snapshot, Stop, StreamEnd, Suspected, Topic,
    TopicError, UnknownMode, Value, Version, View, WallClock, Way, WriteError,
};
// Former names of these types, which programs use.
#[doc(hidden)]
pub use tidings_core::{
    MemberState as Standing, Revision as Stamp, RumorSpread as Mongering, RumorSpreadError as MongeringError,
};
pub use tidings_services::limit::InvalidLimit;
pub use tidings_services::{
    About, Asker, Bounded, By, Directory, Health, Instance, InvalidRegistration, Label, LabelError, Load,
    Portion, Registration, Ring, Share, Taken, UnknownBy, Unnamed, Within,
};
pub use topics::{Delivery, Subscription};
pub use transport::{ByteStream, Transport};
pub use trouble::Trouble;
pub use watch::Watch;

/// Compiles the example in the package's README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
