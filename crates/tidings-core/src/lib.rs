//! The Tidings gossip protocol as a state machine that performs no I/O.
//!
//! Each node owns a set of keys and replicates the keys of all other nodes. Updates spread through
//! Scuttlebutt anti-entropy and rumor mongering. Failure detection combines a phi accrual detector with
//! SWIM's indirect probes.
//!
//! A [`Gossiper`] is one node. It has no clock, socket, thread or file: your code, the *driver*, passes in
//! the time and the received messages, and the gossiper returns what to send, what to save, what happened,
//! and when to call it next. A run depends only on the configuration, the random seed and the inputs, so
//! recorded inputs replay exactly.
//!
//! If you use tokio, the `tidings` crate provides a ready-made driver. Use this crate directly for another
//! runtime, another transport or a simulator.
//!
//! # Where to start
//!
//! - [`Gossiper`] has an overview of its methods, grouped by purpose.
//! - [`Config`] and [`Identity`] describe a new node.
//! - [`MessageCodec`] converts between bytes and [`Message`]s. On a stream, [`frame`] and [`FrameDecoder`] add
//!   and remove the length prefix.
//! - [`Transmit`] and [`Event`] are the main outputs.
//!
//! # The drive loop
//!
//! After each call that takes input, such as a `handle_` method or a write, call every `poll_` method that
//! returns queued output until it returns `None`. Then wait for the next input, or until the time that
//! [`poll_timeout`](Gossiper::poll_timeout) returns.
//!
//! This example connects two nodes in memory, and runs them until a write has reached the second one.
//!
//! ```
//! use std::net::SocketAddr;
//! use tidings_core::{
//!     Config, Gossiper, Identity, Key, MessageCodec, MessageSource, Moment, NodeName, Time, Transmit, Value,
//!     WallClock,
//! };
//!
//! let mut now = Time { moment: Moment::from_micros(0), wall: WallClock(1_800_000_000_000) };
//! let address_of = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
//! let mut nodes = [("ann", 1), ("bob", 2)].map(|(name, port)| {
//!     let name = NodeName::new(name).unwrap();
//!     let identity = Identity { name, address: address_of(port), saved: None };
//!     let rng_seed = u64::from(port);
//!     Gossiper::new(Config::new("example"), identity, rng_seed, now).unwrap()
//! });
//!
//! // Bob uses Ann as his seed, and Ann writes a key.
//! nodes[1].handle_seeds(now, vec![address_of(1)]);
//! nodes[0].set(now, [(Key::new("color").unwrap(), Value::from("green"))]).unwrap();
//!
//! let codec = MessageCodec::new("example");
//! let ann = NodeName::new("ann").unwrap();
//! while nodes[1].value(&ann, "color").is_none() {
//!     // A real driver would sleep here. Nothing happens before the earliest timeout.
//!     let next_timeout = nodes.iter().map(Gossiper::poll_timeout).min().unwrap();
//!     now.moment = now.moment.max(next_timeout);
//!     for node in &mut nodes {
//!         node.handle_timeout(now);
//!     }
//!
//!     // Deliver datagrams until neither node has anything left to send.
//!     while let Some((from, action)) =
//!         nodes.iter_mut().find_map(|node| Some((node.address(), node.poll_transmit()?)))
//!     {
//!         // Only large transfers use streams. See `Transmit` for those.
//!         let Transmit::Datagram { to, message } = action else { continue };
//!         let bytes = codec.encode(&message);
//!         let receiver = nodes.iter_mut().find(|node| node.address() == to).unwrap();
//!         let source = MessageSource::Datagram { from, len: bytes.len() };
//!         let received = codec.decode(&bytes, 0).unwrap();
//!         if let Err(error) = receiver.handle_message(now, source, received) {
//!             println!("dropped a message from {from}: {error}");
//!         }
//!     }
//!
//!     // A real driver would pass these events to the application.
//!     for node in &mut nodes {
//!         while let Some(event) = node.poll_event() {
//!             println!("{}: {event:?}", node.name());
//!         }
//!     }
//! }
//! ```

#[macro_use]
mod planted;
mod gossiper;
#[doc(hidden)]
pub mod internal;
mod programs;
mod protocol;
#[cfg(feature = "serde")]
mod serde_impls;
mod state;
mod types;
mod wire;

pub use gossiper::node_removal::{RemoveError, RemovedNode};
pub use gossiper::{Gossiper, Identity};
pub use programs::query::{ArrivalPath, NodeView, Query, QueryReply, TraceArrival};
pub use programs::shared::{
    SharedChange, SharedHistory, SharedSave, SharedStatus, SharedUpdate, SharedWriteId, SharedWriteState,
};
pub use programs::topic::{
    Delivery, Gap, Publication, PublishError, PublisherSummary, Topic, TopicError, TopicReader,
};
pub use programs::write_request::{
    IncomingRequest, Request, RequestError, RequestId, RequestOutcome, UnansweredReason,
};
pub use protocol::failure::crash_check::PortCheck;
pub use protocol::failure::unresponsive_nodes::UnresponsiveNodes;
pub use protocol::lifecycle::name_claims::ContestedName;
pub use protocol::lifecycle::name_conflict::NameConflict;
pub use protocol::peers::partner_selection::RoundTargets;
pub use protocol::transfer::needs::rejections::{RejectedOwner, RejectionCause};
pub use state::event::{Event, EventKind, UnreachableCause};
pub use state::owner::{PersistMark, SavePayload, SaveRequest, SavedChanges, SavedState};
pub use state::trouble::CrashEvidence;
pub use types::change_request_policy::RequestPolicy;
pub use types::config::rumor_spread::{RumorSpread, RumorSpreadError, RumorStopRule};
pub use types::config::{AddressFamily, Config, ConfigError, Mode, ParseModeError, SeedRule, TopicOverflow};
pub use types::key_value::{Entry, Key, KeyError, Lifetime, Value, WriteError};
pub use types::node_name::{NameError, NodeId, NodeName};
pub use types::rng::Rng;
pub use types::shared::batch::{SharedBatch, SharedEffect, SharedWriter};
pub use types::shared::entry::{CompactTombstone, SharedEntry};
pub use types::shared::error::SharedError;
pub use types::shared::key_summary::KeySummary;
pub use types::shared::record::{NameHash, SharedRecord};
pub use types::shared::store::{SharedItem, SharedStore};
pub use types::snapshot::{
    ForgottenNode, Member, MemberState, NodeState, PhiBreakdown, Snapshot, VersionedValue,
};
pub use types::state_size::StateSize;
pub use types::time::{Moment, Time, WallClock};
pub use types::version::{ABSENT_REVISION, Generation, Heartbeat, Revision, Version};
pub use wire::message::{Message, QueryId};
pub use wire::transport::{MessageSource, RejectedMessageError, StreamEnd, StreamId, Transmit};
pub use wire::{
    BARE_SAVED_BYTES, FrameDecoder, MessageCodec, PROTOCOL_VERSION, WireError, decode_bare, encode_bare,
    frame,
};
