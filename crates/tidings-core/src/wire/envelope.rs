//! A message together with its optional sections, and the network actions that carry one.
//!
//! Programs can build and match a [`Message`] exhaustively, so that type cannot grow. Further sections become
//! fields of [`Envelope`] instead. A node that does not know a section skips it.

use std::net::SocketAddr;

use crate::types::delta::Delta;
use crate::wire::health_notice::HealthNotice;
use crate::wire::message::{Body, Message};
use crate::wire::transfer_section::TransferSection;
use crate::wire::transport::{StreamId, Transmit};

/// A [`Message`] with its optional sections. `Envelope::from(message)` creates one that has none.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Envelope {
    /// The part that every release understands.
    pub message: Message,
    /// Whether the sender of a FETCH accepts compressed responses. Other messages do not carry this flag.
    pub accepts_compression: bool,
    /// Whether the deltas of an ACK2 on a stream are compressed. The encoder leaves deltas uncompressed if
    /// compression would not make them shorter.
    pub is_compressed: bool,
    /// The health notice of an otherwise empty ACK2 in a datagram.
    pub health_notice: Option<HealthNotice>,
    pub(crate) transfer: Option<Box<TransferSection>>,
}

impl Envelope {
    /// Returns the deltas of an ACK2, or the partial delta of its chunk, for counting traffic.
    #[doc(hidden)]
    #[must_use]
    pub fn transferred_deltas(&self) -> &[Delta] {
        match (&self.message.body, self.transfer.as_deref()) {
            (_, Some(TransferSection::Chunk(chunk))) => std::slice::from_ref(&chunk.partial_delta),
            (Body::Ack2(batch), _) => &batch.deltas,
            _ => &[],
        }
    }

    /// Returns whether the message is an empty ACK2 that exists only to carry an optional section.
    pub(crate) fn is_only_a_carrier(&self) -> bool {
        matches!(self.message.body, Body::Ack2(_))
            && (self.health_notice.is_some() || self.transfer.is_some())
    }
}

impl From<Message> for Envelope {
    fn from(message: Message) -> Self {
        Self {
            message,
            accepts_compression: false,
            is_compressed: false,
            health_notice: None,
            transfer: None,
        }
    }
}

/// A network action that the state machine asks its driver to perform. This is a [`Transmit`] whose messages
/// keep their optional sections. The driver must perform the actions in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkAction {
    /// Send a UDP datagram. The encoded envelope has at most [`Config::datagram`](crate::Config::datagram)
    /// bytes.
    Datagram {
        /// The destination address of the datagram.
        to: SocketAddr,
        /// The envelope to encode and send.
        envelope: Envelope,
    },
    /// Open a TCP stream to another node.
    Open {
        /// The id by which later actions refer to the new stream.
        stream: StreamId,
        /// The address to connect to.
        to: SocketAddr,
    },
    /// Send a length-prefixed envelope on a stream. After writing it, the driver must call
    /// [`handle_stream_written`](crate::Gossiper::handle_stream_written).
    Frame {
        /// The id of the stream to write to.
        stream: StreamId,
        /// The envelope to encode and send.
        envelope: Envelope,
    },
    /// Close a stream after all its pending messages are written, and stop reading from it. The driver need
    /// not report that the stream ended.
    Close {
        /// The id of the stream to close.
        stream: StreamId,
    },
}

impl From<NetworkAction> for Transmit {
    /// Drops the optional sections of the action's message.
    fn from(action: NetworkAction) -> Self {
        match action {
            NetworkAction::Datagram { to, envelope } => Self::Datagram { to, message: envelope.message },
            NetworkAction::Open { stream, to } => Self::Open { stream, to },
            NetworkAction::Frame { stream, envelope } => Self::Frame { stream, message: envelope.message },
            NetworkAction::Close { stream } => Self::Close { stream },
        }
    }
}
