//! Encryption for Tidings: seals datagrams and streams with the keys of a cluster, and drops what is sent again.
//!
//! It is pure: no clock, socket or file. [`DatagramCipher`] stands between a node and its UDP socket, and [`StreamCipher`]
//! between a node and one TCP stream.
//!
//! # Datagrams
//!
//! ```text
//! 'E'  form  key's fingerprint (4)  sender's start (8)  number (8)  | sealed: content, tag (16)
//! ```
//!
//! Each process has a *start*: eight random bytes. It numbers what it sends. A message is sealed for the start of its
//! receiver. So a captured message is worth nothing at another node, nor at the same one after a restart. At the
//! process that it was for, its number is known.
//!
//! A node learns the start of another one by a *greeting*: each sends a challenge, and the other one returns it. Messages
//! wait for that. A message that is opened also shows the start of its sender.
//!
//! The cipher is AES-256-GCM-SIV. It stays safe if a nonce repeats. The nonce is half of the start, and the number.

mod compat;
mod datagrams;
mod handshake_queues;
mod keys;
mod replay_filter;
mod streams;

pub use datagrams::{DATAGRAM_OVERHEAD_BYTES, DatagramCipher, KeyHint};
pub use keys::{Fingerprint, Key, KeyError, Keyring, KeyringError};
pub use streams::StreamCipher;
use tidings_core::wire::WireError;

/// Why a node does not take what came in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// It is not encrypted.
    #[error("it is not encrypted")]
    Plain,
    /// It was sealed with a key that this node does not have.
    #[error("it was sealed with the key {0}, which is not here")]
    Key(Fingerprint),
    /// It was changed on the way, or sealed for another process.
    #[error("it was changed on the way, or is for another process")]
    Unauthentic,
    /// It was taken before.
    #[error("it was sent again")]
    Replayed,
    /// It is a greeting that gets no answer, since so many came in.
    #[error("too many greetings came in to answer this one")]
    Greetings,
    /// It breaks a rule of the format.
    #[error("it breaks the format")]
    Malformed,
    /// It is not encrypted, which this node accepts, and is no message for it.
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl DecryptError {
    /// The reason under which it is counted as dropped.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Key(_) => "key",
            Self::Unauthentic => "unauthentic",
            Self::Replayed => "replayed",
            Self::Greetings => "greetings",
            Self::Malformed => "malformed",
            Self::Wire(error) => error.reason(),
        }
    }
}

/// The first byte of all that is encrypted. A plain datagram begins with `T`, and a plain stream with zero.
pub const MAGIC: u8 = b'E';

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    DATAGRAM_OVERHEAD_BYTES as MORE, DatagramCipher as Datagrams, DecryptError as Refused, KeyHint as Note,
};
