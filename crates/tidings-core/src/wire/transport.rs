//! The types through which the state machine and its I/O driver exchange messages: the source of a received
//! message, the network actions for the driver to perform, and the reasons for rejecting a message.

use std::fmt;
use std::net::SocketAddr;

use crate::types::time::Time;
use crate::wire::message::{Message, Sender};

/// The transport on which a received message arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageSource {
    /// The message arrived in a UDP datagram.
    Datagram {
        /// The source address of the datagram.
        from: SocketAddr,
        /// The length of the datagram, in bytes.
        len: usize,
    },
    /// The message arrived on a TCP stream.
    Stream {
        /// The id of the stream that carried the message.
        stream: StreamId,
        /// The length of the encoded message, in bytes.
        len: usize,
    },
}

/// The identifier of a TCP stream within one node. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// A network action that the state machine asks its driver to perform. The driver must perform the actions in
/// order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transmit {
    /// Send a UDP datagram. The encoded message has at most [`Config::datagram`](crate::Config::datagram)
    /// bytes.
    Datagram {
        /// The destination address of the datagram.
        to: SocketAddr,
        /// The message to encode and send.
        message: Message,
    },
    /// Open a TCP stream to another node.
    Open {
        /// The id by which later actions refer to the new stream.
        stream: StreamId,
        /// The address to connect to.
        to: SocketAddr,
    },
    /// Send a length-prefixed message on a stream. After writing the message, the driver must call
    /// [`handle_stream_written`](crate::Gossiper::handle_stream_written).
    Frame {
        /// The id of the stream to write to.
        stream: StreamId,
        /// The message to encode and send.
        message: Message,
    },
    /// Close a stream after all its pending messages are written, and stop reading from it. The driver need
    /// not report that the stream ended.
    Close {
        /// The id of the stream to close.
        stream: StreamId,
    },
}

/// The reason why a TCP stream failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum StreamEnd {
    /// The connection could not be established.
    Refused,
    /// The stream timed out because too little data arrived.
    Stalled,
    /// The connection ended before the transfer was complete.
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

/// The reason why the state machine rejected a well-formed message. A rejected message does not change this
/// node's view of other nodes, and is counted in [`Gossiper::drop_counts`](crate::Gossiper::drop_counts).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RejectedMessageError {
    /// The message is a response, but matches no pending request of this node.
    #[error("the gossip message was ignored, because it is a response that matches no pending request")]
    Unsolicited,
    /// The sender claims an implausibly high generation, heartbeat or version.
    #[error(
        "the gossip message was ignored, because the sender's start time, heartbeat or version is \
         implausibly high"
    )]
    Unbelievable,
    /// This node sent the message to itself, through a seed address that leads back to this node.
    #[error(
        "the gossip message was ignored, because this node sent it to itself through a seed address that \
         leads back to this node"
    )]
    Echo,
    /// The sender is another process that uses this node's name.
    #[error(
        "the gossip message was ignored, because the sender is another process that uses this node's name"
    )]
    OwnName,
    /// This node is not participating in the cluster: it has not started to gossip yet, or it has left.
    #[error(
        "the gossip message was ignored, because this node has not started to gossip yet, or has departed \
         from the cluster"
    )]
    Absent,
    /// The message requests a large response, but its source address has not been validated.
    #[error(
        "the gossip request was refused, because it needs a large response and the sender has not yet \
         proved that its source address is genuine"
    )]
    Unproved,
    /// The source address exceeded its rate limit for requests.
    #[error("the gossip message was dropped, because the sender exceeded its rate limit")]
    Flood,
    /// The message may be outdated, because it may have waited in the socket buffer while this node was
    /// paused for a long time.
    #[error(
        "the gossip message was ignored as possibly stale, because it may have arrived while this process \
         was paused"
    )]
    Stale,
}

impl RejectedMessageError {
    /// Returns the label under which a message with this error is counted as dropped.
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

/// The metadata of a message that arrived in a datagram: everything that a handler needs besides the body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DatagramMetadata {
    pub now: Time,
    /// The source address of the datagram, to which the response is sent.
    pub source_address: SocketAddr,
    /// The length of the datagram in bytes, which limits the size of the response to an unvalidated address.
    pub datagram_len: usize,
    pub sender: Sender,
    /// The id of the exchange that the message belongs to.
    pub exchange_id: u32,
}
