//! Reassembles and decodes the replies that other nodes send to one of this node's queries.
//!
//! Each node's reply is a byte stream: a subscriber count followed by the answers. Parts are accepted only in
//! order, so a part after a gap is ignored until it is retransmitted.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster_views::ClusterViewBaseline;
use crate::types::key_value::Value;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::ReplyPart;
use crate::wire::{Reader, WireError};

/// The maximum total size of the replies that this node accepts for one query, in bytes.
const MAX_REPLY_BYTES_PER_QUERY: usize = 16 << 20;
/// The bytes charged against [`MAX_REPLY_BYTES_PER_QUERY`] for each responding node and each decoded item, on
/// top of the payload.
const ITEM_OVERHEAD_BYTES: usize = 128;

/// One of this node's queries that is still collecting replies.
#[derive(Debug)]
pub(crate) struct PendingQuery {
    pub slot: u8,
    pub kind: QueryKind,
    /// When the query times out.
    pub deadline: Moment,
    replies: BTreeMap<NodeId, IncomingReply>,
    /// The number of nodes whose reply is complete.
    finished_node_count: usize,
    /// The bytes charged so far against [`MAX_REPLY_BYTES_PER_QUERY`].
    received_bytes: usize,
}

/// The kind of one of this node's queries, with the data needed to interpret its replies.
#[derive(Debug, Clone)]
pub(crate) enum QueryKind {
    /// A question to the subscribers of a topic.
    Topic,
    /// A request for each node's view of the cluster. Holds the digest entries that were sent for the nodes
    /// to compare with.
    ClusterViews(ClusterViewBaseline),
    /// A request for each node to report how a write reached it. Holds the time at which the write became
    /// visible on this node, or [`Moment::NEVER`] until then.
    WriteTrace(Moment),
}

/// One decoded element of a node's reply stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReplyItem {
    /// The number of the node's subscribers that may answer.
    SubscriberCount(u32),
    /// The node does not understand the query.
    NotUnderstood,
    /// The index of one of the node's subscribers, and that subscriber's answer.
    Answer(u32, Value),
    /// The rest of the reply was dropped, for this reason.
    Dropped(&'static str),
}

/// The reassembly state of one node's reply stream.
#[derive(Debug)]
struct IncomingReply {
    /// The random number that identifies the responding process.
    responder_nonce: u32,
    /// When the first part of the reply arrived.
    first_received_at: Moment,
    /// The number of bytes received without a gap, which is the next expected offset.
    received_bytes: u32,
    /// The received bytes that do not form a complete item yet.
    undecoded: Vec<u8>,
    subscriber_count: Option<u32>,
    answered_subscribers: BTreeSet<u32>,
    /// Whether the rest of the stream is ignored.
    is_closed: bool,
}

impl PendingQuery {
    pub(crate) fn new(slot: u8, kind: QueryKind, deadline: Moment) -> Self {
        Self { slot, kind, deadline, replies: BTreeMap::new(), finished_node_count: 0, received_bytes: 0 }
    }

    /// Adds `part` to the reply from `node`. Returns the offset to acknowledge and the newly decoded items,
    /// or `None` if another process with the same node name has already begun to reply.
    pub(crate) fn receive_part(
        &mut self,
        now: Moment,
        node: NodeId,
        part: &ReplyPart,
    ) -> Option<(u32, Vec<ReplyItem>)> {
        let is_first_part = !self.replies.contains_key(&node);
        let reply = self.replies.entry(node).or_insert_with(|| IncomingReply::new(part.start, now));
        if reply.responder_nonce != part.start {
            return None;
        }
        let was_done = reply.is_done();
        let new_bytes = reply.new_bytes(part);
        // Dropped bytes are not charged, so that the replies of other nodes can still fit.
        let (accepted_bytes, decoded) = if self.received_bytes + new_bytes.len() > MAX_REPLY_BYTES_PER_QUERY {
            (0, Err("query_full"))
        } else {
            (new_bytes.len(), reply.append_and_decode(new_bytes).map_err(WireError::reason))
        };
        let items = decoded.unwrap_or_else(|reason| {
            reply.close();
            vec![ReplyItem::Dropped(reason)]
        });
        self.received_bytes +=
            accepted_bytes + ITEM_OVERHEAD_BYTES * (usize::from(is_first_part) + items.len());
        self.finished_node_count += usize::from(reply.is_done() && !was_done);
        // A closed reply is acknowledged in full, so that its sender stops retransmitting.
        let acked_offset = if reply.is_closed { u32::MAX } else { reply.received_bytes };
        Some((acked_offset, items))
    }

    /// Returns when the first part of the reply from `node` arrived, or `None` if none has.
    pub(crate) fn first_reply_at(&self, node: NodeId) -> Option<Moment> {
        self.replies.get(&node).map(|reply| reply.first_received_at)
    }

    /// Returns whether the replies of this node and of all `live_ids` are complete.
    pub(crate) fn is_fully_answered(&self, local_id: NodeId, live_ids: &[NodeId]) -> bool {
        let is_done = |id: &NodeId| self.replies.get(id).is_some_and(IncomingReply::is_done);
        self.finished_node_count > live_ids.len() && live_ids.iter().chain([&local_id]).all(is_done)
    }
}

impl IncomingReply {
    fn new(responder_nonce: u32, first_received_at: Moment) -> Self {
        Self {
            responder_nonce,
            first_received_at,
            received_bytes: 0,
            undecoded: Vec::new(),
            subscriber_count: None,
            answered_subscribers: BTreeSet::new(),
            is_closed: false,
        }
    }

    fn is_done(&self) -> bool {
        self.is_closed
            || self.subscriber_count.is_some_and(|count| self.answered_subscribers.len() == count as usize)
    }

    /// Ignores the rest of the stream, and frees its buffers.
    fn close(&mut self) {
        self.is_closed = true;
        self.undecoded = Vec::new();
        self.answered_subscribers = BTreeSet::new();
    }

    /// Returns the bytes of `part` that continue the stream. There are none if the part is a duplicate,
    /// follows a gap, or the stream is closed.
    fn new_bytes<'a>(&self, part: &'a ReplyPart) -> &'a [u8] {
        if self.is_closed {
            return &[];
        }
        let Some(already_received) = self.received_bytes.checked_sub(part.offset) else { return &[] };
        part.bytes.get(already_received as usize..).unwrap_or_default()
    }

    /// Appends `bytes` to the stream, and returns the items that are now complete.
    fn append_and_decode(&mut self, bytes: &[u8]) -> Result<Vec<ReplyItem>, WireError> {
        self.received_bytes =
            self.received_bytes.saturating_add(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        let mut buffer = std::mem::take(&mut self.undecoded);
        buffer.extend_from_slice(bytes);
        let mut items = Vec::new();
        let mut remaining = Reader::new(&buffer);
        while !remaining.is_empty() && !self.is_closed {
            let mut lookahead = remaining;
            match self.decode_item(&mut lookahead) {
                Ok(item) => items.push(item),
                Err(WireError::Truncated) => break,
                Err(error) => return Err(error),
            }
            remaining = lookahead;
        }
        let consumed = buffer.len() - remaining.len();
        buffer.drain(..consumed);
        self.undecoded = buffer;
        Ok(items)
    }

    /// Decodes the next item. Fails with [`WireError::Truncated`] if its end has not arrived yet.
    fn decode_item(&mut self, reader: &mut Reader<'_>) -> Result<ReplyItem, WireError> {
        let Some(count) = self.subscriber_count else {
            let Some(count) = reader.read_varint()?.checked_sub(1) else {
                self.close();
                return Ok(ReplyItem::NotUnderstood);
            };
            let count = u32::try_from(count).map_err(|_| WireError::Malformed("a number above 32 bits"))?;
            self.subscriber_count = Some(count);
            return Ok(ReplyItem::SubscriberCount(count));
        };
        let subscriber_index =
            u32::try_from(reader.read_varint()?).ok().filter(|subscriber_index| *subscriber_index < count);
        let subscriber_index =
            subscriber_index.filter(|subscriber_index| !self.answered_subscribers.contains(subscriber_index));
        let subscriber_index = subscriber_index.ok_or(WireError::Malformed("an invalid reply to a query"))?;
        let len = usize::try_from(reader.read_varint()?).ok().filter(|len| *len <= Value::MAX_LEN);
        let value = reader.read_bytes(len.ok_or(WireError::Malformed("a value out of bounds"))?)?;
        self.answered_subscribers.insert(subscriber_index);
        Ok(ReplyItem::Answer(subscriber_index, Value::from(value)))
    }
}
