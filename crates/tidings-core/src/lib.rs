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
//! - [`MessageCodec`] converts between bytes and [`Envelope`]s, each of which holds a
//!   [`Message`].
//! - [`NetworkAction`] and [`Event`] are the main outputs.
//!
//! The modules hold the types of each feature, which are also available from the root.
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
//!     Config, Gossiper, Identity, Key, MessageCodec, MessageSource, Moment, NetworkAction, NodeName, Time,
//!     Value, WallClock,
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
//!         nodes.iter_mut().find_map(|node| Some((node.address(), node.poll_network_action()?)))
//!     {
//!         // Only large transfers use streams. See `NetworkAction` for those.
//!         let NetworkAction::Datagram { to, envelope } = action else { continue };
//!         let bytes = codec.encode_envelope(&envelope);
//!         let receiver = nodes.iter_mut().find(|node| node.address() == to).unwrap();
//!         let source = MessageSource::Datagram { from, len: bytes.len() };
//!         let received = codec.decode_envelope(&bytes, 0).unwrap();
//!         if let Err(error) = receiver.handle_envelope(now, source, received) {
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
mod programs;
mod protocol;
#[cfg(feature = "serde")]
mod serde_impls;
mod state;
mod types;
pub mod wire;

pub use gossiper::{Gossiper, Identity};
#[cfg(feature = "planted")]
#[doc(hidden)]
pub use planted::{PlantedFault, plant};
pub use state::event::{Event, EventKind};
pub use types::config::Config;
pub use types::key_value::{Key, KeyError, Lifetime, Value, WriteError};
pub use types::node_name::{NameError, NodeName};
pub use types::snapshot::{Member, MemberState, NodeState, Snapshot, VersionedValue};
pub use types::time::{Moment, Time, WallClock};
pub use types::version::{Generation, Revision, Version};
pub use wire::MessageCodec;
pub use wire::envelope::{Envelope, NetworkAction};
pub use wire::transport::MessageSource;

/// Types for the settings in [`Config`], and the errors that reject them.
pub mod config {
    pub use crate::types::change_request_policy::RequestPolicy;
    pub use crate::types::config::extended::ExtendedConfig;
    pub use crate::types::config::rumor_spread::{RumorSpread, RumorSpreadError, RumorStopRule};
    pub use crate::types::config::{
        AddressFamily, ConfigError, Mode, ParseModeError, SeedRule, TopicOverflow,
    };
}

/// What a node reports about its own progress, and about the views of its peers.
pub mod diagnostics {
    pub use crate::programs::query::{ArrivalPath, NodeView, TraceArrival};
    pub use crate::protocol::peers::partner_selection::RoundTargets;
    pub use crate::protocol::transfer::needs::rejections::{RejectedOwner, RejectionCause};
}

/// What a driver passes to a [`Gossiper`] and receives from it, besides messages and saves.
pub mod driver {
    pub use crate::protocol::failure::crash_check::PortCheck;
    pub use crate::wire::transport::{RejectedMessageError, StreamEnd, StreamId, Transmit};
}

/// Details about the members of a cluster, and the failure detector's view of them.
pub mod membership {
    pub use crate::gossiper::node_removal::{RemoveError, RemovedNode};
    pub use crate::protocol::failure::unresponsive_nodes::UnresponsiveNodes;
    pub use crate::protocol::lifecycle::name_claims::ContestedName;
    pub use crate::protocol::lifecycle::name_conflict::NameConflict;
    pub use crate::state::event::UnreachableCause;
    pub use crate::state::trouble::CrashEvidence;
    pub use crate::types::death_certificate::DeathCertificate;
    pub use crate::types::node_name::NodeId;
    pub use crate::types::snapshot::{ForgottenNode, PhiBreakdown};
    pub use crate::types::version::{Heartbeat, HeartbeatState};
}

/// The protocol's messages and their parts. [`wire`] describes how they are encoded.
pub mod messages {
    pub use crate::wire::health_notice::HealthNotice;
    pub use crate::wire::message::{
        Ack, Body, CompactDuration, ConnectivityResponse, Cookie, DeltaBatch, DigestFingerprints,
        DigestWindow, Evidence, Fetch, FetchPieces, GenerationRefusal, JoinStatus, Message, NameHolder,
        Padding, Piece, ProcessId, Push, ReplyPart, ReplyReceipt, Rumor, Sender, ShortHeartbeat,
        ShortHeartbeats, Syn, WriteQuota,
    };
}

/// The requests to save a node's state, and the state that a restart restores.
pub mod persistence {
    pub use crate::state::owner::{
        PersistMark, PersistRequest, SavePayload, SaveRequest, SavedChanges, SavedState,
    };
}

/// Scuttlebutt's data structures: replicas, the digests that describe them, and the deltas that update them.
pub mod replication {
    pub use crate::state::replica::{ApplyOutcome, Replica};
    pub use crate::types::delta::{Delta, DeltaSpan, Introduction};
    pub use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
    pub use crate::types::digest_summary::Summary;
    pub use crate::types::key_value::Entry;
    pub use crate::types::state_size::StateSize;
}

/// Requests to change a key that another node owns.
pub mod requests {
    pub use crate::programs::write_request::{
        IncomingRequest, Request, RequestError, RequestId, RequestOutcome, UnansweredReason,
    };
    pub use crate::types::version::ABSENT_REVISION;
}

/// Shared keys: a small map that any node may write, and that outlives its writers.
pub mod shared {
    pub use crate::programs::shared::{
        SharedError, SharedRecord, SharedStatus, SharedUpdate, SharedWriteState,
    };
}

/// Tools for simulators, which inspect nodes and start large clusters quickly.
pub mod simulation {
    pub use crate::gossiper::api::simulator_hooks::BookkeepingStats;
    pub use crate::state::cluster::simulation_support::{Interner, PreloadedMembers};
    pub use crate::types::rng::Rng;
}

/// Publish/subscribe, and queries that the subscribers of a topic answer.
pub mod topics {
    pub use crate::programs::query::{Query, QueryReply};
    pub use crate::programs::topic::{
        Delivery, Gap, Publication, PublishError, PublisherSummary, Topic, TopicError, TopicReader,
    };
    pub use crate::wire::message::QueryId;
}

#[doc(no_inline)]
pub use self::{
    config::*, diagnostics::*, driver::*, membership::*, messages::*, persistence::*, replication::*,
    requests::*, shared::*, simulation::*, topics::*,
};

// For the model checker.
#[doc(hidden)]
pub use {
    state::replica::shadow::{Assembly, ShadowReplica},
    types::delta_chunk::{ChunkCursor, ChunkRequest, DeltaChunk},
};
