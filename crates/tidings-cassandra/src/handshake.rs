//! The handshake: who connects says who it is, and how it wants to speak. All later messages go its way.

use std::net::SocketAddr;

use crate::Invalid;
use crate::bytes::{Reader, Writer, crc32};

/// The lowest messaging version that an observer speaks: that of Cassandra 4.0.
pub const LOWEST: u8 = 12;
/// The highest: that of Cassandra 5.0, unless it is compatible with 4.
pub const HIGHEST: u8 = 13;

const MAGIC: [u8; 4] = [0xca, 0x55, 0x2d, 0xfa];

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
    pub const HEAD: usize = 9;

    /// What an observer at `from` begins with.
    #[must_use]
    pub fn new(from: SocketAddr) -> Self {
        let kind = 1;
        let framing = Framing::Crc;
        Self { kind, framing, requested: LOWEST, lowest: LOWEST, highest: HIGHEST, from }
    }

    /// How many bytes follow the first ones.
    ///
    /// # Errors
    /// This is no handshake of Cassandra.
    pub fn rest(head: &[u8; Self::HEAD]) -> Result<usize, Invalid> {
        if !head.starts_with(&MAGIC) {
            return Err(Invalid::Malformed("no handshake"));
        }
        if ![6, 18].contains(&head[8]) {
            return Err(Invalid::Malformed("an address of that length"));
        }
        Ok(usize::from(head[8]) + 4)
    }

    /// The handshake as bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let framing = self.framing as u8;
        let mut out = Writer::default();
        out.raw(&MAGIC);
        out.raw(&[self.highest, self.lowest, self.requested]);
        out.raw(&[self.kind | (framing & 1) << 2 | (framing & 2) << 3]);
        out.address(&self.from);
        let sum = crc32(&out.0);
        out.raw(&sum.to_be_bytes());
        out.0
    }

    /// Reads a whole handshake.
    ///
    /// # Errors
    /// It is damaged, or no handshake for messages.
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let (content, sum) = bytes.split_last_chunk().ok_or(Invalid::Truncated)?;
        let mut from = Reader(content);
        if from.array()? != MAGIC {
            return Err(Invalid::Malformed("no handshake"));
        }
        let [highest, lowest, requested, flags] = from.array()?;
        let framing = match flags & 0b1_0100 {
            0 => Framing::Unprotected,
            0b0_0100 => Framing::Lz4,
            0b1_0000 => Framing::Crc,
            _ => return Err(Invalid::Malformed("an unknown framing")),
        };
        if flags & 0b1110_1000 != 0 {
            return Err(Invalid::Malformed("a connection for a stream of data"));
        }
        let from = from.address()?;
        if crc32(content) != u32::from_be_bytes(*sum) {
            return Err(Invalid::Checksum);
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
    pub fn to(initiate: &Initiate) -> Result<Self, Invalid> {
        if initiate.lowest > HIGHEST || initiate.highest < LOWEST {
            return Err(Invalid::Version { lowest: initiate.lowest, highest: initiate.highest });
        }
        Ok(Self { highest: HIGHEST, version: initiate.highest.min(HIGHEST) })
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
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<Self, Invalid> {
        let [0, 0, 0, highest, 0, 0, 0, version, sum @ ..] = *bytes else {
            return Err(Invalid::Malformed("no answer to a handshake"));
        };
        if crc32(&bytes[..8]) != u32::from_be_bytes(sum) {
            return Err(Invalid::Checksum);
        }
        if !(LOWEST..=HIGHEST).contains(&version) {
            return Err(Invalid::Version { lowest: version, highest });
        }
        Ok(Self { highest, version })
    }
}
