//! The errors of decoding.

/// The reason why received bytes could not be decoded as a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The bytes are not a Tidings message: they do not start with the magic byte.
    #[error("the received data was discarded, because it is not a Tidings message")]
    Alien,
    /// The message is encoded in this protocol version, which this release does not support.
    #[error("the gossip message was discarded, because protocol version {0} is not supported by this node")]
    Version(u8),
    /// The message belongs to a cluster with a different name.
    #[error("the gossip message was discarded, because it belongs to a cluster with a different name")]
    Cluster,
    /// The checksum does not match, so the message was corrupted in transit.
    #[error("the gossip message was discarded, because it is damaged: its checksum does not match")]
    Checksum,
    /// The message exceeds the receiver's size limit.
    #[error("the gossip message was discarded, because it exceeds this node's size limit")]
    TooLong,
    /// The input ends before the message is complete.
    #[error("the message ends too soon")]
    Truncated,
    /// The message violates the wire format. The text describes the violation.
    #[error("the message has {0}")]
    Malformed(&'static str),
}

impl WireError {
    /// Returns the label under which a message with this error is counted as dropped.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Version(_) => "version",
            Self::Cluster => "cluster",
            Self::Checksum => "checksum",
            Self::TooLong => "too_large",
            Self::Alien | Self::Truncated | Self::Malformed(_) => "malformed",
        }
    }
}
