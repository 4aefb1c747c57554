//! The Tidings gossip protocol as one state machine, without clock, socket, thread or file.
//!
//! A [`Gossiper`] is one node. A driver gives it the time and the messages that arrive. The gossiper says what to send,
//! what to save, what happened, and when to call it next. A run is a function of (configuration, seed, inputs): whoever
//! records the inputs can replay it.
//!
//! # The drive loop: input, output, sleep
//!
//! After each `handle_` method or command, empty all `poll_` queues. Then wait until
//! [`poll_timeout`](Gossiper::poll_timeout), or for the next input.
//!
//! ```
//! use std::net::SocketAddr;
//! use tidings_core::{
//!     Config, Gossiper, Identity, Key, Moment, NodeName, Peer, Seal, Time, Transmit, Value, WallClock,
//! };
//!
//! // Two nodes; the second has the first as its seed.
//! let at = |micros: i64| Time { moment: Moment::from_micros(micros), wall: WallClock(1_800_000_000_000) };
//! let place = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
//! let mut nodes = [("ann", 1), ("bob", 2)].map(|(name, port)| {
//!     let me = Identity { name: NodeName::new(name).unwrap(), address: place(port), saved: None };
//!     Gossiper::new(Config::new("example"), me, port.into(), at(0)).unwrap()
//! });
//! nodes[1].handle_seeds(at(0), vec![place(1)]);
//! nodes[0].set(at(0), [(Key::new("color").unwrap(), Value::from("green"))]).unwrap();
//!
//! let seal = Seal::new("example");
//! let mut now = at(0);
//! while nodes[1].value(&NodeName::new("ann").unwrap(), "color").is_none() {
//!     // Sleep: nothing happens before the earliest time-out.
//!     now.moment = nodes.iter().map(Gossiper::poll_timeout).min().unwrap().max(now.moment);
//!     nodes.iter_mut().for_each(|node| node.handle_timeout(now));
//!     // Drain, and tell the other side, until both are silent.
//!     loop {
//!         let (from, sent) = match (nodes[0].poll_transmit(), nodes[1].poll_transmit()) {
//!             (Some(sent), _) => (place(1), sent),
//!             (None, Some(sent)) => (place(2), sent),
//!             (None, None) => break,
//!         };
//!         // Hardly anything takes a stream: see `Transmit` for those.
//!         let Transmit::Datagram { to, message } = sent else { continue };
//!         let bytes = seal.encode(&message);
//!         let receiver = &mut nodes[usize::from(to.port()) - 1];
//!         let peer = Peer::Datagram { from, len: bytes.len() };
//!         receiver.handle_message(now, peer, seal.decode(&bytes).unwrap()).unwrap();
//!     }
//! }
//! ```

#[macro_use]
mod planted;
mod compat;
mod gossiper;
mod programs;
mod protocol;
#[cfg(feature = "serde")]
mod serde_impls;
mod state;
mod types;
pub mod wire;

pub use gossiper::removal::{RemoveError, RemovedNode};
pub use gossiper::simulation::BookkeepingStats;
pub use gossiper::{Gossiper, Identity};
#[cfg(feature = "planted")]
#[doc(hidden)]
pub use planted::{PlantedFault, plant};
pub use programs::query::{ArrivalPath, NodeView, Query, QueryReply, TraceArrival};
pub use programs::request::{
    IncomingRequest, Request, RequestError, RequestId, RequestOutcome, UnansweredReason,
};
pub use programs::topic::{
    Delivery, Gap, Publication, PublishError, PublisherSummary, Topic, TopicError, TopicReader,
};
pub use protocol::failure::unresponsive::UnresponsiveNodes;
pub use protocol::peers::name_check::NameConflict;
pub use protocol::peers::selection::RoundTargets;
pub use protocol::transfer::rejections::{RejectedOwner, RejectionCause};
pub use state::cluster::warm_start::{Interner, PreloadedMembers};
pub use state::event::{Event, EventKind, UnreachableCause};
pub use state::owner::{PersistMark, PersistRequest, SavePayload, SaveRequest, SavedChanges, SavedState};
pub use state::replica::{ApplyOutcome, Replica};
pub use types::config::rumors::{RumorSpread, RumorSpreadError, RumorStopRule};
pub use types::config::{AddressFamily, Config, ConfigError, Mode, ParseModeError, SeedRule};
pub use types::death_certificate::DeathCertificate;
pub use types::delta::{Delta, DeltaSpan, Introduction};
pub use types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
pub use types::entry::{Entry, Key, KeyError, Lifetime, Value, WriteError};
pub use types::name::{NameError, NodeId, NodeName};
pub use types::request_policy::RequestPolicy;
pub use types::rng::Rng;
pub use types::snapshot::{
    ForgottenNode, Member, MemberState, NodeState, PhiBreakdown, Snapshot, VersionedValue,
};
pub use types::state_size::StateSize;
pub use types::summary::Summary;
pub use types::time::{Moment, Time, WallClock};
pub use types::version::{ABSENT_REVISION, Generation, Heartbeat, HeartbeatState, Revision, Version};
pub use wire::MessageCodec;
pub use wire::message::{
    Ack, Body, CheckResponse, CompactDuration, Cookie, DeltaBatch, DigestFingerprints, DigestWindow,
    Evidence, Fetch, FetchPieces, GenerationRefusal, JoinStatus, Message, NameHolder, Padding, Piece,
    ProcessId, Push, QueryId, ReplyPart, ReplyReceipt, Rumor, Sender, ShortHeartbeat, ShortHeartbeats, Syn,
    WriteQuota,
};
pub use wire::transport::{MessageSource, RejectedMessageError, StreamEnd, StreamId, Transmit};

// Aliases of these types, which programs use.
pub use {
    DeathCertificate as Certificate, DigestEntry as Line, HeartbeatEntry as HeadLine, HeartbeatState as Head,
    MemberState as Standing, ProcessId as Instance, Revision as Stamp, RumorSpread as Mongering,
    RumorSpreadError as MongeringError, ShortHeartbeat as Beat, ShortHeartbeats as Beats,
};

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    ABSENT_REVISION as NOTHING, AddressFamily as Reach, ApplyOutcome as Applied, ArrivalPath as Way,
    BookkeepingStats as Load, CheckResponse as Seen, CompactDuration as Age, DeltaBatch as News,
    DeltaSpan as Span, DigestFingerprints as Marks, DigestWindow as Window, ForgottenNode as Forgotten,
    GenerationRefusal as Refusal, IncomingRequest as Question, MessageCodec as Seal, MessageSource as Peer,
    NameConflict as Conflict, NameHolder as Namesake, NodeView as View, ParseModeError as UnknownMode,
    PersistRequest as Persist, PhiBreakdown as Suspected, PreloadedMembers as Acquaintances,
    PublisherSummary as Published, QueryReply as Reply, RejectedMessageError as Rejected,
    RemovedNode as Removed, ReplyReceipt as Receipt, RequestOutcome as Outcome, RequestPolicy as Policy,
    RumorStopRule as Stop, SavePayload as SaveWhat, SaveRequest as Save, SavedState as Saved,
    SketchCell as Cell, StateSize as Limits, TraceArrival as Arrival, UnansweredReason as Unanswered,
    UnreachableCause as Cause, UnresponsiveNodes as Silence, VersionedValue as Shown, WriteQuota as Share,
};
