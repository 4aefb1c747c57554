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
mod flaw;
mod gossiper;
mod programs;
mod protocol;
#[cfg(feature = "serde")]
mod serialized;
mod state;
mod types;
pub mod wire;

#[cfg(feature = "planted")]
#[doc(hidden)]
pub use flaw::{Flaw, plant};
pub use gossiper::removal::{RemoveError, Removed};
pub use gossiper::simulation::Load;
pub use gossiper::{Gossiper, Identity};
pub use programs::query::{Arrival, Query, Reply, View, Way};
pub use programs::request::{Outcome, Question, Request, RequestError, RequestId, Unanswered};
pub use programs::topic::{
    Delivery, Gap, Publication, PublishError, Published, Topic, TopicError, TopicReader,
};
pub use protocol::failure::silence::Silence;
pub use protocol::peers::choice::RoundTargets;
pub use protocol::peers::name_check::Conflict;
pub use protocol::transfer::rejections::{RejectedOwner, RejectionCause};
pub use state::cluster::warm_start::{Acquaintances, Interner};
pub use state::event::{Cause, Event, EventKind};
pub use state::owner::{Persist, PersistMark, Save, SaveWhat, Saved, SavedChanges};
pub use state::replica::{Applied, Replica};
pub use types::config::rumors::{RumorSpread, RumorSpreadError, Stop};
pub use types::config::{Config, ConfigError, Mode, Reach, SeedRule, UnknownMode};
pub use types::death_certificate::DeathCertificate;
pub use types::delta::{Delta, Introduction, Span};
pub use types::digest_entry::{Cell, DigestEntry, HeartbeatEntry};
pub use types::entry::{Entry, Key, KeyError, Lifetime, Value, WriteError};
pub use types::limits::Limits;
pub use types::name::{NameError, NodeId, NodeName};
pub use types::policy::Policy;
pub use types::rng::Rng;
pub use types::snapshot::{Forgotten, Member, MemberState, NodeState, Shown, Snapshot, Suspected};
pub use types::summary::Summary;
pub use types::time::{Moment, Time, WallClock};
pub use types::version::{Generation, Heartbeat, HeartbeatState, NOTHING, Revision, Version};
pub use wire::Seal;
pub use wire::message::{
    Ack, Age, Body, Cookie, Evidence, Fetch, FetchPieces, Marks, Message, Namesake, Newcomer, News, Padding,
    Piece, ProcessId, Push, QueryId, Receipt, Refusal, ReplyPart, Rumor, Seen, Sender, Share, ShortHeartbeat,
    ShortHeartbeats, Syn, Window,
};
pub use wire::transport::{Peer, Rejected, StreamEnd, StreamId, Transmit};

// Aliases of these types, which programs use.
pub use {
    DeathCertificate as Certificate, DigestEntry as Line, HeartbeatEntry as HeadLine, HeartbeatState as Head,
    MemberState as Standing, ProcessId as Instance, Revision as Stamp, RumorSpread as Mongering,
    RumorSpreadError as MongeringError, ShortHeartbeat as Beat, ShortHeartbeats as Beats,
};
