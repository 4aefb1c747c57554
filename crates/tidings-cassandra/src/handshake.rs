//! The handshake that opens a connection of Cassandra's internode protocol.
//!
//! The initiator sends an [`Initiate`] with its own address, its framing and the messaging versions that it
//! supports. The acceptor replies with an [`Accept`] that picks the version. After that, messages flow only
//! from the initiator to the acceptor.

use std::net::SocketAddr;

use crate::DecodeError;
use crate::codec::{Reader, Writer, crc32};

/// The lowest version of Cassandra's messaging protocol that this crate supports. Cassandra 4.0 uses this
/// version.
pub const MIN_MESSAGING_VERSION: u8 = 12;
/// The highest version of Cassandra's messaging protocol that this crate supports. Cassandra 5.0 uses this
/// version unless it runs in compatibility mode for Cassandra 4.
pub const MAX_MESSAGING_VERSION: u8 = 13;

const PROTOCOL_MAGIC: [u8; 4] = [0xca, 0x55, 0x2d, 0xfa];

/// The format of the frames on a connection, which the initiator chooses in the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// Frames whose payload has no checksum.
    Unprotected = 0,
    /// Frames whose payload is compressed with LZ4 and protected by a CRC-32.
    Lz4 = 1,
    /// Frames whose payload is uncompressed and protected by a CRC-32.
    Crc = 2,
}

/// The first message of the handshake, sent by the node that opens the connection (the initiator).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Initiate {
    /// The connection type: 1 for urgent messages, 2 for small messages, 3 for large messages.
    pub kind: u8,
    /// The framing that the initiator uses for its messages.
    pub framing: Framing,
    /// The messaging version that the initiator prefers. Only older Cassandra releases read this field.
    pub requested: u8,
    /// The lowest messaging version that the initiator supports.
    pub lowest: u8,
    /// The highest messaging version that the initiator supports.
    pub highest: u8,
    /// The address that the initiator listens on. Replies are sent to this address over a separate
    /// connection.
    pub from: SocketAddr,
}

impl Initiate {
    /// The number of bytes to read before [`remaining_len`](Self::remaining_len) can determine the length of
    /// the handshake.
    pub const PREFIX_LEN: usize = 9;

    /// Creates the handshake for an observer (a client that polls Cassandra's gossip without joining the
    /// cluster) that listens at `from`. The handshake requests CRC framing and Cassandra's "urgent"
    /// connection type.
    #[must_use]
    pub fn new(from: SocketAddr) -> Self {
        let connection_type = 1;
        let framing = Framing::Crc;
        Self {
            kind: connection_type,
            framing,
            requested: MIN_MESSAGING_VERSION,
            lowest: MIN_MESSAGING_VERSION,
            highest: MAX_MESSAGING_VERSION,
            from,
        }
    }

    /// Returns how many bytes of the handshake follow `prefix`.
    ///
    /// # Errors
    /// Fails if `prefix` is not the start of a Cassandra handshake.
    pub fn remaining_len(prefix: &[u8; Self::PREFIX_LEN]) -> Result<usize, DecodeError> {
        if !prefix.starts_with(&PROTOCOL_MAGIC) {
            return Err(DecodeError::Malformed("not a Cassandra handshake"));
        }
        if ![6, 18].contains(&prefix[8]) {
            return Err(DecodeError::Malformed("invalid address length"));
        }
        Ok(usize::from(prefix[8]) + 4)
    }

    /// Encodes the handshake, including its checksum.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let framing = self.framing as u8;
        let mut writer = Writer::default();
        writer.write_bytes(&PROTOCOL_MAGIC);
        writer.write_bytes(&[self.highest, self.lowest, self.requested]);
        writer.write_bytes(&[self.kind | (framing & 1) << 2 | (framing & 2) << 3]);
        writer.write_address(&self.from);
        let checksum = crc32(&writer.0);
        writer.write_bytes(&checksum.to_be_bytes());
        writer.0
    }

    /// Decodes a complete handshake, including the prefix.
    ///
    /// # Errors
    /// Fails if the bytes are truncated or corrupt, or if they open a streaming connection instead of a
    /// messaging connection.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (checked_bytes, checksum) = bytes.split_last_chunk().ok_or(DecodeError::Truncated)?;
        let mut reader = Reader(checked_bytes);
        if reader.read_array()? != PROTOCOL_MAGIC {
            return Err(DecodeError::Malformed("not a Cassandra handshake"));
        }
        let [highest, lowest, requested, flags] = reader.read_array()?;
        let framing = match flags & 0b1_0100 {
            0 => Framing::Unprotected,
            0b0_0100 => Framing::Lz4,
            0b1_0000 => Framing::Crc,
            _ => return Err(DecodeError::Malformed("unknown framing type")),
        };
        if flags & 0b1110_1000 != 0 {
            return Err(DecodeError::Malformed("streaming connections are not supported"));
        }
        let initiator_address = reader.read_address()?;
        if crc32(checked_bytes) != u32::from_be_bytes(*checksum) {
            return Err(DecodeError::Checksum);
        }
        Ok(Self { kind: flags & 3, framing, requested, lowest, highest, from: initiator_address })
    }
}

/// The reply to an [`Initiate`], sent by the node that accepts the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Accept {
    /// The highest messaging version that the accepting node supports.
    pub highest: u8,
    /// The negotiated messaging version, which applies to all messages on the connection.
    pub version: u8,
}

impl Accept {
    /// The encoded size of the reply, in bytes.
    pub const LEN: usize = 12;

    /// Returns the observer's reply to `initiate`, with the highest messaging version that both sides
    /// support.
    ///
    /// # Errors
    /// Fails if the two sides have no messaging version in common.
    pub fn negotiate(initiate: &Initiate) -> Result<Self, DecodeError> {
        if initiate.lowest > MAX_MESSAGING_VERSION || initiate.highest < MIN_MESSAGING_VERSION {
            return Err(DecodeError::Version { lowest: initiate.lowest, highest: initiate.highest });
        }
        Ok(Self { highest: MAX_MESSAGING_VERSION, version: initiate.highest.min(MAX_MESSAGING_VERSION) })
    }

    /// Encodes the reply, including its checksum.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[3] = self.highest;
        bytes[7] = self.version;
        let checksum = crc32(&bytes[..8]);
        bytes[8..].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    /// Decodes a node's reply to the handshake that [`Initiate::new`] created.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt, or if the node chose a messaging version that the observer does not
    /// support.
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<Self, DecodeError> {
        let [0, 0, 0, highest, 0, 0, 0, version, checksum @ ..] = *bytes else {
            return Err(DecodeError::Malformed("not a handshake reply"));
        };
        if crc32(&bytes[..8]) != u32::from_be_bytes(checksum) {
            return Err(DecodeError::Checksum);
        }
        if !(MIN_MESSAGING_VERSION..=MAX_MESSAGING_VERSION).contains(&version) {
            return Err(DecodeError::Version { lowest: version, highest });
        }
        Ok(Self { highest, version })
    }
}
