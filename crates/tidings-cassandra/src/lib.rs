//! An observer for the gossip protocol of Apache Cassandra 4.0 to 5.0. This crate is internal to the program
//! `tidings`, so its Rust interface may change in any release.
//!
//! The crate performs no I/O and reads no clock. [`Observer`] decides what to send, [`Initiate`] and
//! [`Accept`] are the connection handshake, and [`FrameDecoder`] and [`encode_frame`] carry [`Message`]s.
//! Cassandra's connections are unidirectional: a node replies by connecting to the address that the sender
//! gave in its handshake.
//!
//! The observer never joins the cluster. It sends only the first message of a gossip exchange, the SYN, and
//! reads the ACK. A SYN carries no state, so the nodes never add the observer to their gossip endpoints or
//! their peers tables.

mod codec;
mod frames;
mod handshake;
mod member;
mod message;
mod observer;
mod poll_schedule;

pub use codec::JavaString;
pub use frames::{FrameDecoder, encode_frame};
pub use handshake::{Accept, Framing, Initiate, MAX_MESSAGING_VERSION, MIN_MESSAGING_VERSION};
pub use member::{Member, ReplicaLag, Status, value};
pub use message::{Body, Digest, Message, State};
pub use observer::{Change, DISCONNECT_AFTER, Event, Identity, MAX_MEMBERS, Observer, SILENCE_TIMEOUT};

/// An error in decoding a handshake, a frame or a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends in the middle of a value.
    #[error("the data is truncated")]
    Truncated,
    /// A checksum does not match the data, so the bytes were corrupted in transit.
    #[error("the checksum does not match the data")]
    Checksum,
    /// A message exceeds the size limit, or the size that its header declared.
    #[error("a message exceeds its size limit")]
    TooLong,
    /// The input violates the format. The string describes the violation.
    #[error("malformed data: {0}")]
    Malformed(&'static str),
    /// The peer supports none of the messaging versions that this crate supports.
    #[error("no common messaging version: the Cassandra node supports versions {lowest} to {highest}")]
    Version {
        /// The lowest messaging version that the peer supports.
        lowest: u8,
        /// The highest messaging version that the peer supports.
        highest: u8,
    },
}
