//! The handshake: who connects says who it is, and how it wants to speak. All later messages go its way.

use std::net::SocketAddr;

use crate::DecodeError;
use crate::codec::{Reader, Writer, crc32};

/// The lowest messaging version that an observer speaks: that of Cassandra 4.0.
pub const MIN_MESSAGING_VERSION: u8 = 12;
/// The highest: that of Cassandra 5.0, unless it is compatible with 4.
pub const MAX_MESSAGING_VERSION: u8 = 13;

const PROTOCOL_MAGIC: [u8; 4] = [0xca, 0x55, 0x2d, 0xfa];

/// How messages are cut into frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// Without a checksum of the content.
    Unprotected = 0,
    /// Compressed.
    Lz4 = 1,
    /// With a checksum.
    Crc = 2,
}

/// The first bytes of who connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Initiate {
    /// What the connection is for: 1 for urgent messages, 2 for small ones, 3 for large ones.
    pub kind: u8,
    /// How messages will be framed.
    pub framing: Framing,
    /// A version that only older releases read.
    pub requested: u8,
    /// The lowest messaging version that it speaks.
    pub lowest: u8,
    /// The highest messaging version that it speaks.
    pub highest: u8,
    /// Its own address. Answers go there, on another connection.
    pub from: SocketAddr,
}

impl Initiate {
    /// How many bytes say how long it is.
    pub const PREFIX_LEN: usize = 9;

    /// What an observer at `from` begins with.
    #[must_use]
    pub fn new(from: SocketAddr) -> Self {
        let kind = 1;
        let framing = Framing::Crc;
        Self {
            kind,
            framing,
            requested: MIN_MESSAGING_VERSION,
            lowest: MIN_MESSAGING_VERSION,
            highest: MAX_MESSAGING_VERSION,
            from,
        }
    }

    /// How many bytes follow the first ones.
    ///
    /// # Errors
    /// This is no handshake of Cassandra.
    pub fn remaining_len(head: &[u8; Self::PREFIX_LEN]) -> Result<usize, DecodeError> {
        if !head.starts_with(&PROTOCOL_MAGIC) {
            return Err(DecodeError::Malformed("no handshake"));
        }
        if ![6, 18].contains(&head[8]) {
            return Err(DecodeError::Malformed("an address of that length"));
        }
        Ok(usize::from(head[8]) + 4)
    }

    /// The handshake as bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let framing = self.framing as u8;
        let mut out = Writer::default();
        out.write_bytes(&PROTOCOL_MAGIC);
        out.write_bytes(&[self.highest, self.lowest, self.requested]);
        out.write_bytes(&[self.kind | (framing & 1) << 2 | (framing & 2) << 3]);
        out.write_address(&self.from);
        let sum = crc32(&out.0);
        out.write_bytes(&sum.to_be_bytes());
        out.0
    }

    /// Reads a whole handshake.
    ///
    /// # Errors
    /// It is damaged, or no handshake for messages.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (content, sum) = bytes.split_last_chunk().ok_or(DecodeError::Truncated)?;
        let mut from = Reader(content);
        if from.read_array()? != PROTOCOL_MAGIC {
            return Err(DecodeError::Malformed("no handshake"));
        }
        let [highest, lowest, requested, flags] = from.read_array()?;
        let framing = match flags & 0b1_0100 {
            0 => Framing::Unprotected,
            0b0_0100 => Framing::Lz4,
            0b1_0000 => Framing::Crc,
            _ => return Err(DecodeError::Malformed("an unknown framing")),
        };
        if flags & 0b1110_1000 != 0 {
            return Err(DecodeError::Malformed("a connection for a stream of data"));
        }
        let from = from.read_address()?;
        if crc32(content) != u32::from_be_bytes(*sum) {
            return Err(DecodeError::Checksum);
        }
        Ok(Self { kind: flags & 3, framing, requested, lowest, highest, from })
    }
}

/// The answer to a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Accept {
    /// The highest messaging version that the receiver of the connection speaks.
    pub highest: u8,
    /// The version that both use from now on.
    pub version: u8,
}

impl Accept {
    /// How many bytes it takes.
    pub const LEN: usize = 12;

    /// What an observer answers.
    ///
    /// # Errors
    /// There is no version that both speak.
    pub fn negotiate(initiate: &Initiate) -> Result<Self, DecodeError> {
        if initiate.lowest > MAX_MESSAGING_VERSION || initiate.highest < MIN_MESSAGING_VERSION {
            return Err(DecodeError::Version { lowest: initiate.lowest, highest: initiate.highest });
        }
        Ok(Self { highest: MAX_MESSAGING_VERSION, version: initiate.highest.min(MAX_MESSAGING_VERSION) })
    }

    /// The answer as bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[3] = self.highest;
        bytes[7] = self.version;
        let sum = crc32(&bytes[..8]);
        bytes[8..].copy_from_slice(&sum.to_be_bytes());
        bytes
    }

    /// Reads the answer to [`Initiate::new`].
    ///
    /// # Errors
    /// It is damaged, or there is no version that both speak.
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<Self, DecodeError> {
        let [0, 0, 0, highest, 0, 0, 0, version, sum @ ..] = *bytes else {
            return Err(DecodeError::Malformed("no answer to a handshake"));
        };
        if crc32(&bytes[..8]) != u32::from_be_bytes(sum) {
            return Err(DecodeError::Checksum);
        }
        if !(MIN_MESSAGING_VERSION..=MAX_MESSAGING_VERSION).contains(&version) {
            return Err(DecodeError::Version { lowest: version, highest });
        }
        Ok(Self { highest, version })
    }
}
