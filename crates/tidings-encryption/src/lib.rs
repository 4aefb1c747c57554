//! Encryption for Tidings: encrypts and authenticates datagrams and streams with a cluster's shared keys, and
//! rejects replays.
//!
//! This crate does no I/O and reads no clock. A [`DatagramCipher`] sits between a node and its UDP socket,
//! and a [`StreamCipher`] between a node and one TCP connection.
//!
//! # Datagrams
//!
//! ```text
//! 'E'  kind  key fingerprint (4)  sender's session id (8)  packet number (8)  | encrypted: content, tag (16)
//! ```
//!
//! Each process has a random eight-byte *session id*, and numbers the packets that it sends. A message is
//! authenticated together with its receiver's session id. A captured message is therefore useless against
//! another node, or against the same node after a restart. The intended receiver rejects a replay by its
//! packet number.
//!
//! A node learns a peer's session id in a *handshake*, in which each side sends a challenge and the other
//! echoes it. Messages are queued until the handshake completes. A successfully decrypted message also
//! reveals its sender's session id.
//!
//! The cipher is AES-256-GCM-SIV, which tolerates a repeated nonce. The nonce consists of half of the
//! sender's session id and the packet number.

mod datagram_cipher;
mod handshake_queues;
mod keyring;
mod replay_filter;
mod stream_cipher;

pub use datagram_cipher::{DATAGRAM_OVERHEAD_BYTES, DatagramCipher, KeyHint};
pub use keyring::{Fingerprint, Key, KeyError, Keyring, KeyringError};
pub use stream_cipher::StreamCipher;

use tidings_core::WireError;

/// The reason why a received datagram or stream was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The data is not encrypted, and this node requires encryption.
    #[error("the message is not encrypted")]
    Plain,
    /// The data was encrypted with the key that has this fingerprint, which is not in this node's keyring.
    #[error(
        "the message was encrypted with an encryption key that this node does not have (fingerprint {0})"
    )]
    Key(Fingerprint),
    /// Authentication failed, because the data was modified in transit or was encrypted for another session.
    #[error("the message failed authentication: it was altered in transit, or was meant for another process")]
    Unauthentic,
    /// The datagram was already received, or is too old for the replay filter to tell.
    #[error("the message is a replay of an earlier message")]
    Replayed,
    /// The datagram is a handshake that was not answered, because the rate limit on replies was reached.
    #[error("the handshake was dropped, because too many handshakes are arriving")]
    Greetings,
    /// The data does not follow the format of encrypted datagrams or streams.
    #[error("the encrypted message is malformed")]
    Malformed,
    /// The datagram is unencrypted, which this node accepts, but is not a valid message of this cluster.
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl DecryptError {
    /// Returns the short label under which this error is counted in the statistics on dropped messages.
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

/// The first byte of every encrypted datagram and stream. A plaintext datagram starts with `T`, and a
/// plaintext stream with zero.
pub const MAGIC: u8 = b'E';
