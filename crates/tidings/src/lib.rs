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
//! - [`Node::rate_limit`] shares one limit on requests among all nodes.
//! - [`Node::ring`] says which nodes own a key, for programs that shard or replicate data.
//! - `Builder::key_file` encrypts what goes between nodes. It is there with the feature `encryption`, which needs a C
//!   compiler.
//! - [`Node::leave`] leaves the cluster, and [`Node::status`] says what is wrong and how to fix it.

mod balancer;
mod builder;
mod clock;
mod compat;
mod disk;
mod doctor;
mod drain;
mod driver;
mod encryption;
mod error;
mod events;
mod exchange_log;
mod fault_injection;
mod key_file;
mod keyring;
mod live_nodes;
mod live_service;
mod load_reports;
mod memory_network;
#[doc(hidden)]
pub mod net;
mod node;
mod packet_loss;
mod queries;
mod rate_limit;
mod reader_stream;
mod recent_drops;
mod request_handler;
mod reservations;
mod seeds;
#[cfg(feature = "serde")]
mod serialized;
mod services;
mod socket;
mod socket_errors;
mod status;
mod status_report;
mod streams;
mod topics;
mod transport;
mod watch;

pub use balancer::{Balancer, PickedInstance};
pub use builder::Builder;
pub use doctor::{AddressDiagnosis, ClockDifference, Diagnosis, SeedDiagnosis, StreamDiagnosis};
pub use drain::DrainReport;
pub use error::Error;
pub use events::{Events, Notice};
pub use exchange_log::Exchange;
#[cfg(feature = "encryption")]
pub use key_file::{fingerprints, random_key};
pub use live_nodes::{LiveNode, LiveNodes, LiveNodesWatcher};
pub use live_service::LiveService;
pub use memory_network::Network;
pub use node::{KeyRecord, Node, PauseGuard};
pub use queries::{Answer, Answers, ClusterViews, Query, Trace};
pub use rate_limit::RateLimit;
pub use seeds::parse_address;
pub use services::Services;
pub use status::{
    BlockedStream, Contact, Counters, DiskHealth, Encryption, SeedContact, Status, Traffic, UnknownEncryption,
};
pub use tidings_core::{
    ABSENT_REVISION, ArrivalPath, ConfigError, Event, EventKind, ForgottenNode, Gap, Generation, Heartbeat,
    IncomingRequest, Key, KeyError, Lifetime, Member, MemberState, Mode, NameError, NodeId, NodeName,
    NodeState, NodeView, ParseModeError, PhiBreakdown, Publication, PublishError, PublisherSummary,
    RemoveError, RemovedNode, Request, RequestError, RequestId, RequestOutcome, Revision, RumorSpread,
    RumorSpreadError, RumorStopRule, Snapshot, StreamEnd, Topic, TopicError, TraceArrival, UnreachableCause,
    UnresponsiveNodes, Value, Version, VersionedValue, WallClock, WriteError,
};
// Former names of these types, which programs use.
pub use fault_injection::NetworkFaults;
#[doc(hidden)]
pub use tidings_core::{
    MemberState as Standing, Revision as Stamp, RumorSpread as Mongering, RumorSpreadError as MongeringError,
};
pub use tidings_services::limit::InvalidLimit;
pub use tidings_services::{
    Assignment, BalancingStrategy, BoundedLoadRing, ClientKind, Directory, Health, Instance,
    InvalidRegistration, Label, LabelError, Load, LookupError, NodeDescription, ParseStrategyError,
    Registration, Ring, RingMemberSpec, TrafficShare, ZonePreference,
};
pub use topics::{Delivery, Subscription};
pub use transport::{ByteStream, Transport};
pub use watch::Watch;

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    ABSENT_REVISION as NOTHING, ArrivalPath as Way, Assignment as Taken, BalancingStrategy as By,
    BoundedLoadRing as Bounded, ClientKind as Asker, ClusterViews as Views, DrainReport as Drained,
    ForgottenNode as Forgotten, IncomingRequest as Question, KeyRecord as Found, LiveNodesWatcher as Live,
    LookupError as Unnamed, NetworkFaults as Trouble, NodeDescription as About, NodeView as View,
    ParseModeError as UnknownMode, ParseStrategyError as UnknownBy, PauseGuard as Paused,
    PhiBreakdown as Suspected, PickedInstance as Picked, PublisherSummary as Published, RateLimit as Limit,
    RemovedNode as Removed, RequestOutcome as Outcome, RingMemberSpec as Share, RumorStopRule as Stop,
    TraceArrival as Arrival, TrafficShare as Portion, UnreachableCause as Cause,
    UnresponsiveNodes as Silence, VersionedValue as Shown, ZonePreference as Within,
    parse_address as read_address,
};

/// Compiles the example in the package's README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
