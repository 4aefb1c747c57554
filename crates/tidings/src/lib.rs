//! Gossip for clusters of equal nodes: shared state, membership and failure detection without a coordinator.
//!
//! A program starts a [`Node`], which runs as a task on tokio. Each node owns a set of versioned keys that no
//! other node can change. Once per interval, it exchanges updates with a random peer, as in Cassandra's
//! Gossiper and the Scuttlebutt protocol. Every node therefore learns every node's keys in about log N
//! rounds, and finds out which nodes are live. The cluster converges again after crashes, restarts and
//! partitions.
//!
//! # Example
//!
//! ```no_run
//! use tidings::{Error, Node, Notice};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let node = Node::builder("api-1")
//!         .listen(([127, 0, 0, 1], 8434))
//!         .seeds(["127.0.0.1:8436"])
//!         .start()
//!         .await?;
//!     node.set("config/color", "green").await?;
//!
//!     // Follow the keys under `config/` on all nodes.
//!     let mut watch = node.watch("config/").await?;
//!     while let Some(notice) = watch.next().await {
//!         match notice {
//!             Notice::Event(event) => println!("{}: {:?}", event.node, event.kind),
//!             Notice::Gap { missed } => println!("missed {missed} changes; the current state follows"),
//!         }
//!     }
//!
//!     // The watch ends only when the node has stopped. Report the reason to the process supervisor.
//!     Err(node.stop_error().unwrap_or(Error::Stopped))
//! }
//! ```
//!
//! # Where to start
//!
//! The crate root has what every program needs:
//!
//! - [`Node::builder`] returns a [`Builder`], which configures and starts a node.
//! - [`Node::set`] writes one of this node's keys.
//! - [`Node::get`], [`Node::members`] and [`Node::snapshot`] read this node's view of the cluster.
//! - [`Node::watch`] and [`Node::events`] follow changes.
//! - [`Node::status`] reports what is wrong and how to fix it.
//! - [`Node::leave`] announces a shutdown, so that other nodes do not mistake it for a crash.
//!
//! The [modules](#modules) have the features that build on gossip, such as [`services`], [`topics`] and
//! [`routing`], and an in-memory network for [`testing`].
//!
//! # Consistency
//!
//! Reads are answered from local replicas, so they are fast and keep working during a partition, but they can
//! be stale. Tidings has no consensus: do not use it for locks or for anything else on which all nodes must
//! agree at the same moment.
//!
//! # Feature flags
//!
//! - `encryption`, which is enabled by default, adds `Builder::key_file` and `Builder::encryption_keys`. They
//!   encrypt and authenticate all traffic between nodes. It needs a C compiler.
//! - `srv`, which is enabled by default, resolves seeds that name DNS SRV records.
//! - `utf16`, which is enabled by default, reads key files in UTF-16.
//! - `serde` implements `Serialize` for members, events, the status, instances, messages and answers.

// Rustdoc lists the groups of methods of `Node` and `Builder` in the order of these modules. The blank lines keep
// rustfmt from sorting them.
mod builder;
mod node;

pub mod services;

pub mod rate_limit;
pub mod shared;
pub mod topics;

pub mod requests;

pub mod membership;

pub mod diagnostics;
mod encryption;
pub mod testing;

pub mod config;
mod disk;
mod driver;
mod error;
#[doc(hidden)]
pub mod internal;
mod net;
mod readers;
pub mod routing;
mod runtime;
mod seeds;
#[cfg(feature = "serde")]
mod serde_impls;
pub mod transport;

pub use tidings_core::{
    Event, EventKind, Generation, Key, KeyError, Lifetime, Member, MemberState, NameError, NodeName,
    NodeState, Revision, Snapshot, Value, Version, VersionedValue, WriteError,
};

pub use builder::Builder;
pub use error::{Error, ErrorKind};
pub use node::Node;
pub use readers::events::{Events, Notice};
pub use readers::key_record::KeyRecord;
pub use readers::state_watch::Watch;

/// Compiles the example in the package's README.
#[cfg(all(doctest, feature = "encryption"))]
#[doc = include_str!("../README.md")]
struct Readme;

/// The cluster name of a node that is given none.
const DEFAULT_CLUSTER: &str = "tidings";
