//! What other nodes answer to a query of this one.

use std::collections::{BTreeMap, BTreeSet};

use super::views::ViewBaseline;
use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::ReplyPart;
use crate::wire::{Reader, WireError};

/// How many bytes a node takes in for one query.
const MAX_REPLY_BYTES_PER_QUERY: usize = 16 << 20;
/// How many bytes each node and each answer counts beside what was said.
const ITEM_OVERHEAD_BYTES: usize = 128;

/// A query of this node that is not over.
#[derive(Debug)]
pub(crate) struct PendingQuery {
    pub slot: u8,
    pub kind: QueryKind,
    /// When it is over.
    pub deadline: Moment,
    replies: BTreeMap<NodeId, IncomingReply>,
    /// How many nodes have nothing more to say.
    finished_nodes: usize,
    /// How many bytes were taken in.
    received_bytes: usize,
}

/// What a query of this node is for.
#[derive(Debug, Clone)]
pub(crate) enum QueryKind {
    /// To hear the subscribers of a topic.
    Topic,
    /// To hear how others see what this node knew.
    Views(ViewBaseline),
    /// To hear how a write came to others. It showed here at this moment, or does not yet.
    Trace(Moment),
}

/// What a node says about a question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReplyItem {
    /// So many of its subscribers may answer.
    SubscriberCount(u32),
    /// It does not understand the question.
    NotUnderstood,
    /// This is the answer of one of its subscribers.
    Answer(u32, Value),
    /// The rest of it is dropped, for this reason.
    Dropped(&'static str),
}

/// The answers of one node, as a row of bytes that comes in parts.
#[derive(Debug)]
struct IncomingReply {
    /// The number of the process that answers.
    responder_nonce: u32,
    /// When the first word of it came.
    first_received_at: Moment,
    /// How many bytes have come.
    received_bytes: u32,
    /// The last of them, as far as they are the beginning of something longer.
    undecoded: Vec<u8>,
    subscriber_count: Option<u32>,
    answered_subscribers: BTreeSet<u32>,
    /// Whether nothing more is taken.
    is_closed: bool,
}

impl PendingQuery {
    pub(crate) fn new(slot: u8, purpose: QueryKind, until: Moment) -> Self {
        Self {
            slot,
            kind: purpose,
            deadline: until,
            replies: BTreeMap::new(),
            finished_nodes: 0,
            received_bytes: 0,
        }
    }

    /// Takes a part of what `node` answers. Returns how many bytes are confirmed by that, and what they say. `None` if
    /// another process of that name has begun to answer.
    pub(crate) fn receive_part(
        &mut self,
        now: Moment,
        node: NodeId,
        part: &ReplyPart,
    ) -> Option<(u32, Vec<ReplyItem>)> {
        let is_new = !self.replies.contains_key(&node);
        let reply = self.replies.entry(node).or_insert_with(|| IncomingReply::new(part.start, now));
        if reply.responder_nonce != part.start {
            return None;
        }
        let was_done = reply.is_done();
        let news = reply.new_bytes(part);
        // What is dropped does not count, so that other nodes can still be heard.
        let (len, read) = if self.received_bytes + news.len() > MAX_REPLY_BYTES_PER_QUERY {
            (0, Err("query_full"))
        } else {
            (news.len(), reply.append_and_decode(news).map_err(WireError::reason))
        };
        let said = read.unwrap_or_else(|reason| {
            reply.close();
            vec![ReplyItem::Dropped(reason)]
        });
        self.received_bytes += len + ITEM_OVERHEAD_BYTES * (usize::from(is_new) + said.len());
        self.finished_nodes += usize::from(reply.is_done() && !was_done);
        // A node whose answers are not taken need not send them again.
        Some((if reply.is_closed { u32::MAX } else { reply.received_bytes }, said))
    }

    /// When the first word of `node` came.
    pub(crate) fn first_reply_at(&self, node: NodeId) -> Option<Moment> {
        self.replies.get(&node).map(|reply| reply.first_received_at)
    }

    /// Whether this node, which is `me`, and all `live` ones have said all.
    pub(crate) fn is_answered(&self, me: NodeId, live: &[NodeId]) -> bool {
        let is_done = |id: &NodeId| self.replies.get(id).is_some_and(IncomingReply::is_done);
        self.finished_nodes > live.len() && live.iter().chain([&me]).all(is_done)
    }
}

impl IncomingReply {
    fn new(start: u32, since: Moment) -> Self {
        let answered = BTreeSet::new();
        Self {
            responder_nonce: start,
            first_received_at: since,
            received_bytes: 0,
            undecoded: Vec::new(),
            subscriber_count: None,
            answered_subscribers: answered,
            is_closed: false,
        }
    }

    fn is_done(&self) -> bool {
        self.is_closed
            || self.subscriber_count.is_some_and(|count| self.answered_subscribers.len() == count as usize)
    }

    /// Takes nothing more.
    fn close(&mut self) {
        self.is_closed = true;
        self.undecoded = Vec::new();
        self.answered_subscribers = BTreeSet::new();
    }

    /// The bytes of `part` that come next. There are none if others have to come first.
    fn new_bytes<'a>(&self, part: &'a ReplyPart) -> &'a [u8] {
        let known = self.received_bytes.checked_sub(part.offset).filter(|_| !self.is_closed);
        known.and_then(|known| part.bytes.get(known as usize..)).unwrap_or_default()
    }

    /// Takes the next bytes, and returns all that is whole now.
    fn append_and_decode(&mut self, bytes: &[u8]) -> Result<Vec<ReplyItem>, WireError> {
        self.received_bytes =
            self.received_bytes.saturating_add(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        let mut part = std::mem::take(&mut self.undecoded);
        part.extend_from_slice(bytes);
        let mut said = Vec::new();
        let mut rest = Reader::new(&part);
        while !rest.is_empty() && !self.is_closed {
            let mut ahead = rest;
            match self.decode_item(&mut ahead) {
                Ok(next) => said.push(next),
                Err(WireError::Truncated) => break,
                Err(error) => return Err(error),
            }
            rest = ahead;
        }
        let read = part.len() - rest.len();
        part.drain(..read);
        self.undecoded = part;
        Ok(said)
    }

    /// Reads what comes next. The end of it may not have come yet.
    fn decode_item(&mut self, bytes: &mut Reader<'_>) -> Result<ReplyItem, WireError> {
        let Some(count) = self.subscriber_count else {
            let Some(count) = bytes.read_varint()?.checked_sub(1) else {
                self.close();
                return Ok(ReplyItem::NotUnderstood);
            };
            let count = u32::try_from(count).map_err(|_| WireError::Malformed("a number above 32 bits"))?;
            self.subscriber_count = Some(count);
            return Ok(ReplyItem::SubscriberCount(count));
        };
        let nth = u32::try_from(bytes.read_varint()?).ok().filter(|nth| *nth < count);
        let nth = nth.filter(|nth| !self.answered_subscribers.contains(nth));
        let nth = nth.ok_or(WireError::Malformed("an answer of no subscriber"))?;
        let len = usize::try_from(bytes.read_varint()?).ok().filter(|len| *len <= Value::MAX_LEN);
        let value = bytes.read_bytes(len.ok_or(WireError::Malformed("a value out of bounds"))?)?;
        self.answered_subscribers.insert(nth);
        Ok(ReplyItem::Answer(nth, Value::from(value)))
    }
}
