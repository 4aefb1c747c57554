//! What other nodes answer to a query of this one.

use std::collections::{BTreeMap, BTreeSet};

use super::views::Baseline;
use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::ReplyPart;
use crate::wire::{Reader, WireError};

/// How many bytes a node takes in for one query.
const MOST: usize = 16 << 20;
/// How many bytes each node and each answer counts beside what was said.
const MORE: usize = 128;

/// A query of this node that is not over.
#[derive(Debug)]
pub(crate) struct OpenQuery {
    pub slot: u8,
    pub purpose: Purpose,
    /// When it is over.
    pub until: Moment,
    replies: BTreeMap<NodeId, Incoming>,
    /// How many nodes have nothing more to say.
    done: usize,
    /// How many bytes were taken in.
    bytes: usize,
}

/// What a query of this node is for.
#[derive(Debug, Clone)]
pub(crate) enum Purpose {
    /// To hear the subscribers of a topic.
    Topic,
    /// To hear how others see what this node knew.
    Views(Baseline),
    /// To hear how a write came to others. It showed here at this moment, or does not yet.
    Trace(Moment),
}

/// What a node says about a question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Statement {
    /// So many of its subscribers may answer.
    Count(u32),
    /// It does not understand the question.
    NotUnderstood,
    /// This is the answer of one of its subscribers.
    Answer(u32, Value),
    /// The rest of it is dropped, for this reason.
    Dropped(&'static str),
}

/// The answers of one node, as a row of bytes that comes in parts.
#[derive(Debug)]
struct Incoming {
    /// The number of the process that answers.
    start: u32,
    /// When the first word of it came.
    since: Moment,
    /// How many bytes have come.
    taken: u32,
    /// The last of them, as far as they are the beginning of something longer.
    part: Vec<u8>,
    count: Option<u32>,
    answered: BTreeSet<u32>,
    /// Whether nothing more is taken.
    is_closed: bool,
}

impl OpenQuery {
    pub(crate) fn new(slot: u8, purpose: Purpose, until: Moment) -> Self {
        Self { slot, purpose, until, replies: BTreeMap::new(), done: 0, bytes: 0 }
    }

    /// Takes a part of what `node` answers. Returns how many bytes are confirmed by that, and what they say. `None` if
    /// another process of that name has begun to answer.
    pub(crate) fn take(
        &mut self,
        now: Moment,
        node: NodeId,
        part: &ReplyPart,
    ) -> Option<(u32, Vec<Statement>)> {
        let is_new = !self.replies.contains_key(&node);
        let reply = self.replies.entry(node).or_insert_with(|| Incoming::new(part.start, now));
        if reply.start != part.start {
            return None;
        }
        let was_done = reply.is_done();
        let news = reply.news(part);
        // What is dropped does not count, so that other nodes can still be heard.
        let (len, read) = if self.bytes + news.len() > MOST {
            (0, Err("query_full"))
        } else {
            (news.len(), reply.take(news).map_err(WireError::reason))
        };
        let said = read.unwrap_or_else(|reason| {
            reply.close();
            vec![Statement::Dropped(reason)]
        });
        self.bytes += len + MORE * (usize::from(is_new) + said.len());
        self.done += usize::from(reply.is_done() && !was_done);
        // A node whose answers are not taken need not send them again.
        Some((if reply.is_closed { u32::MAX } else { reply.taken }, said))
    }

    /// When the first word of `node` came.
    pub(crate) fn heard(&self, node: NodeId) -> Option<Moment> {
        self.replies.get(&node).map(|reply| reply.since)
    }

    /// Whether this node, which is `me`, and all `live` ones have said all.
    pub(crate) fn is_answered(&self, me: NodeId, live: &[NodeId]) -> bool {
        let is_done = |id: &NodeId| self.replies.get(id).is_some_and(Incoming::is_done);
        self.done > live.len() && live.iter().chain([&me]).all(is_done)
    }
}

impl Incoming {
    fn new(start: u32, since: Moment) -> Self {
        let answered = BTreeSet::new();
        Self { start, since, taken: 0, part: Vec::new(), count: None, answered, is_closed: false }
    }

    fn is_done(&self) -> bool {
        self.is_closed || self.count.is_some_and(|count| self.answered.len() == count as usize)
    }

    /// Takes nothing more.
    fn close(&mut self) {
        self.is_closed = true;
        self.part = Vec::new();
        self.answered = BTreeSet::new();
    }

    /// The bytes of `part` that come next. There are none if others have to come first.
    fn news<'a>(&self, part: &'a ReplyPart) -> &'a [u8] {
        let known = self.taken.checked_sub(part.offset).filter(|_| !self.is_closed);
        known.and_then(|known| part.bytes.get(known as usize..)).unwrap_or_default()
    }

    /// Takes the next bytes, and returns all that is whole now.
    fn take(&mut self, bytes: &[u8]) -> Result<Vec<Statement>, WireError> {
        self.taken = self.taken.saturating_add(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        let mut part = std::mem::take(&mut self.part);
        part.extend_from_slice(bytes);
        let mut said = Vec::new();
        let mut rest = Reader::new(&part);
        while !rest.is_empty() && !self.is_closed {
            let mut ahead = rest;
            match self.read(&mut ahead) {
                Ok(next) => said.push(next),
                Err(WireError::Truncated) => break,
                Err(error) => return Err(error),
            }
            rest = ahead;
        }
        let read = part.len() - rest.len();
        part.drain(..read);
        self.part = part;
        Ok(said)
    }

    /// Reads what comes next. The end of it may not have come yet.
    fn read(&mut self, bytes: &mut Reader<'_>) -> Result<Statement, WireError> {
        let Some(count) = self.count else {
            let Some(count) = bytes.varint()?.checked_sub(1) else {
                self.close();
                return Ok(Statement::NotUnderstood);
            };
            let count = u32::try_from(count).map_err(|_| WireError::Malformed("a number above 32 bits"))?;
            self.count = Some(count);
            return Ok(Statement::Count(count));
        };
        let nth = u32::try_from(bytes.varint()?).ok().filter(|nth| *nth < count);
        let nth = nth.filter(|nth| !self.answered.contains(nth));
        let nth = nth.ok_or(WireError::Malformed("an answer of no subscriber"))?;
        let len = usize::try_from(bytes.varint()?).ok().filter(|len| *len <= Value::MAX_LEN);
        let value = bytes.raw(len.ok_or(WireError::Malformed("a value out of bounds"))?)?;
        self.answered.insert(nth);
        Ok(Statement::Answer(nth, Value::from(value)))
    }
}
