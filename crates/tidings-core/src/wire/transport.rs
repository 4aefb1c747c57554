//! Where messages come from and go to, and why one is refused.

use std::fmt;
use std::net::SocketAddr;

use crate::types::time::Time;
use crate::wire::message::{Message, Sender};

/// Where a message came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageSource {
    /// A datagram.
    Datagram {
        /// The address that it came from.
        from: SocketAddr,
        /// Its length.
        len: usize,
    },
    /// A message on a stream.
    Stream {
        /// The stream.
        stream: StreamId,
        /// The message's length.
        len: usize,
    },
}

/// The number of a stream. A node uses each number once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// What the driver has to send, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transmit {
    /// A datagram. The message has at most [`Config::datagram`](crate::Config::datagram) bytes once it is encoded.
    Datagram {
        /// The address to send it to.
        to: SocketAddr,
        /// The message.
        message: Message,
    },
    /// Open a stream.
    Open {
        /// The number that the stream has from now on.
        stream: StreamId,
        /// The address to open it to.
        to: SocketAddr,
    },
    /// Send a message on a stream. Once it is written, call
    /// [`handle_stream_written`](crate::Gossiper::handle_stream_written).
    Frame {
        /// The stream.
        stream: StreamId,
        /// The message.
        message: Message,
    },
    /// Close a stream once everything on it was written. The node sends nothing more on it. Its end need not be
    /// reported.
    Close {
        /// The stream.
        stream: StreamId,
    },
}

/// How a stream came to an end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum StreamEnd {
    /// It could not be opened.
    Refused,
    /// Nothing came for too long.
    Stalled,
    /// It ended before everything was sent.
    Broken,
}

impl fmt::Display for StreamEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused => "refused",
            Self::Stalled => "stalled",
            Self::Broken => "broken",
        })
    }
}

/// Why a message was refused. Nothing that this node knows or believes of others has changed. The message was counted:
/// see [`Gossiper::drop_counts`](crate::Gossiper::drop_counts).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RejectedMessageError {
    /// It answers nothing that this node asked.
    #[error("it answers nothing that was asked")]
    Unsolicited,
    /// Its sender claims a generation, a heartbeat or a version that no node can have by now.
    #[error("its sender's numbers are beyond belief")]
    Unbelievable,
    /// It came from this node itself, through a seed's address that leads back here.
    #[error("it came from this node itself")]
    Echo,
    /// Another process uses this node's name.
    #[error("its sender uses this node's own name")]
    OwnName,
    /// This node is not in the cluster: it has not begun to take part, or it has left.
    #[error("this node is not in the cluster now")]
    Absent,
    /// It asks for much, and its source has not shown yet that it is at its address.
    #[error("its source has not shown yet that it is where it says")]
    Unproved,
    /// Its source asked for more than is answered in an interval.
    #[error("its source sends too much")]
    Flood,
    /// It may have waited in the socket during a long pause of this node.
    #[error("it may have waited during a long pause of this node")]
    Stale,
}

impl RejectedMessageError {
    /// The reason under which such a message is counted as dropped.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Unsolicited => "unsolicited",
            Self::Unbelievable => "unbelievable",
            Self::Echo => "echo",
            Self::OwnName => "own_name",
            Self::Absent => "absent",
            Self::Flood => "flood",
            Self::Stale => "stale",
            Self::Unproved => "unproved",
        }
    }
}

/// A message that came as a datagram, without its body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Envelope {
    pub now: Time,
    /// The address that it came from. The answer goes there.
    pub from: SocketAddr,
    /// Its length in bytes, which limits the length of the answer.
    pub len: usize,
    pub sender: Sender,
    /// The number of the exchange that it belongs to.
    pub exchange_id: u32,
}
