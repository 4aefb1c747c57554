//! [`PublishReceipt`], which tells a publisher whether its earlier messages were dropped.

/// The result of publishing a message, as the agent reports it.
#[derive(Debug, Clone, Copy)]
pub struct PublishReceipt {
    /// The sequence number of the message.
    pub seq: u64,
    /// The sequence number of this node's latest message on the topic that was dropped early.
    pub last_dropped_seq: Option<u64>,
}
