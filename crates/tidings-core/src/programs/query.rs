//! Queries: a question to all nodes, and the answers, which go straight to the node that asks.
//!
//! A question is an entry `tidings/query/SLOT` of the asker's own state, which ends when its user no longer waits. What a
//! node answers is a row of bytes. It goes to the asker in parts, until the asker has confirmed them (PROTOCOL.md,
//! "Queries").

mod api;
mod incoming_replies;
mod outgoing_replies;
mod own_queries;
mod received_queries;
mod trace;
mod views;

use std::fmt;
use std::time::Duration;

use crate::programs::topic::Topic;
use crate::types::delta::Delta;
use crate::types::entry::{Key, Value};
use crate::types::name::{NodeId, NodeName, sha256_prefix_u64};
use crate::types::time::Moment;
use crate::wire::message::QueryId;
use crate::wire::{Reader, WireError, Writer, read_digest_entries, write_digest_entries};
use own_queries::OwnQueries;
use received_queries::ReceivedQueries;
use views::ViewBaseline;

pub use trace::{ArrivalPath, TraceArrival};
pub use views::NodeView;

/// What this node keeps of queries, its own and those of others.
#[derive(Debug, Default)]
pub(crate) struct QueriesState {
    own: OwnQueries,
    received: ReceivedQueries,
}

impl QueriesState {
    /// How many are not over.
    pub(crate) fn len(&self) -> usize {
        self.own.len() + self.received.len()
    }

    /// How many questions and replies wait to be polled.
    pub(crate) fn unpolled_count(&self) -> usize {
        self.own.unpolled_count() + self.received.unpolled_count()
    }

    /// When the next query of this node is over.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.own.next_expiry()
    }

    /// When there is something to do.
    pub(crate) fn next_deadline(&self) -> Moment {
        self.own.next_expiry().min(self.received.next_deadline())
    }

    /// Counts `delta` as a copy of each write in it that is traced.
    pub(crate) fn count_traced_copies(&mut self, delta: &Delta, way: ArrivalPath) {
        self.received.count_traced_copies(delta, way);
    }
}

/// How many queries of its own a node may have under way.
pub(crate) const MAX_OWN_QUERIES: u8 = 16;

/// A question that a node asks the subscribers of all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Query {
    /// The node that asks. It may be this one.
    pub node: NodeName,
    /// The number under which to answer.
    pub id: QueryId,
    /// The topic whose subscribers are asked.
    pub topic: Topic,
    /// The content of the question.
    pub value: Value,
    /// How long the asker still waits for answers.
    pub left: Duration,
}

/// What a query of this node led to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueryReply {
    /// A node has the question, and says how many of its subscribers may answer. Each node says so once, before its
    /// answers.
    Subscribers {
        /// The node.
        node: NodeName,
        /// How many there are. It may be none.
        count: u32,
    },
    /// A subscriber answers. Each one does so once at most.
    Answer {
        /// The node that it is at.
        node: NodeName,
        /// Which subscriber of that node it is, counted from zero.
        nth: u32,
        /// The answer.
        value: Value,
    },
    /// How a node sees the others.
    View(NodeView),
    /// How a traced write came to a node.
    Arrival(TraceArrival),
    /// A node has the question, and its release does not understand it.
    NotUnderstood {
        /// The node.
        node: NodeName,
    },
    /// A node answered, and what it still had to say was dropped: all answers together are too long, or these bytes are
    /// no answers.
    Dropped {
        /// The node.
        node: NodeName,
    },
    /// The query is over. Nothing more comes.
    Over,
}

impl QueryId {
    /// The number of the query that `asker` made with this random `word`. It depends on both, so that no node can ask in
    /// the place of another one.
    fn from_nonce(asker: NodeId, word: u64) -> Self {
        Self(sha256_prefix_u64(&[b"tidings query ", &asker.0.to_be_bytes(), &word.to_be_bytes()]))
    }
}

impl fmt::Display for QueryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A question as an entry of its asker's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueryEntry {
    /// A random number.
    pub nonce: u64,
    /// What is asked. `None` if this release does not understand it.
    pub payload: Option<QueryPayload>,
}

/// What is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum QueryPayload {
    /// The subscribers of a topic are asked this.
    Topic(Topic, Value),
    /// All nodes are asked how they see the others. The asker knows this.
    Views(ViewBaseline),
    /// All nodes are asked how the version of the question came to them.
    Trace,
}

/// The kind of a question to the subscribers of a topic.
const KIND_TOPIC: u8 = 1;
/// The kind of a question to all nodes how they see the others.
const KIND_VIEWS: u8 = 2;
/// The kind of a question to all nodes how this version of the asker came to them.
const KIND_TRACE: u8 = 3;

impl QueryEntry {
    /// The most bytes that the entry's value has beside the content.
    pub(crate) const MAX_OVERHEAD_BYTES: usize = 1 + 8 + (2 + Topic::MAX_LEN) + 3;

    /// The key of the entry in `slot`.
    pub(crate) fn slot_key(slot: u8) -> Key {
        Key::new_reserved(&format!("{}{slot}", Key::QUERY_PREFIX))
    }

    /// The slot of an entry with such a key.
    pub(crate) fn parse_slot(key: &Key) -> Option<u8> {
        let slot = key.as_str().strip_prefix(Key::QUERY_PREFIX)?.parse().ok()?;
        Some(slot).filter(|slot| *slot < MAX_OWN_QUERIES && Self::slot_key(*slot) == *key)
    }

    /// The number of this query, if `asker` asks.
    pub(crate) fn id(&self, asker: NodeId) -> QueryId {
        QueryId::from_nonce(asker, self.nonce)
    }

    /// The value of an entry that asks `content`.
    pub(crate) fn encode(word: u64, content: &QueryPayload) -> Value {
        let mut out = Writer::default();
        match content {
            QueryPayload::Topic(topic, value) => {
                out.write_u8(KIND_TOPIC);
                out.write_u64(word);
                out.write_length_prefixed(topic.as_str().as_bytes());
                out.write_length_prefixed(value.as_bytes());
            }
            QueryPayload::Views(known) => {
                out.write_u8(KIND_VIEWS);
                out.write_u64(word);
                write_digest_entries(&mut out, &known.digest_entries);
            }
            QueryPayload::Trace => {
                out.write_u8(KIND_TRACE);
                out.write_u64(word);
            }
        }
        Value::from(out.into_bytes())
    }

    /// The question in the value of an entry. If only its number can be read, a later release may have asked it.
    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let kind = bytes.read_u8()?;
        let word = bytes.read_u64()?;
        let content = match kind {
            KIND_TOPIC => decode_topic_payload(bytes).ok(),
            KIND_VIEWS => decode_views_payload(bytes).ok(),
            KIND_TRACE if bytes.is_empty() => Some(QueryPayload::Trace),
            _ => None,
        };
        Ok(Self { nonce: word, payload: content })
    }
}

fn decode_views_payload(bytes: &mut Reader<'_>) -> Result<QueryPayload, WireError> {
    let lines = read_digest_entries(bytes)?;
    if bytes.is_empty() {
        Ok(QueryPayload::Views(ViewBaseline { digest_entries: lines }))
    } else {
        Err(WireError::Malformed("a question with a rest"))
    }
}

fn decode_topic_payload(bytes: &mut Reader<'_>) -> Result<QueryPayload, WireError> {
    let name = std::str::from_utf8(bytes.read_length_prefixed()?)
        .map_err(|_| WireError::Malformed("a text that is not UTF-8"))?;
    let topic = Topic::new(name).map_err(|_| WireError::Malformed("a topic out of bounds"))?;
    let value = Value::from(bytes.read_length_prefixed()?);
    if bytes.is_empty() {
        Ok(QueryPayload::Topic(topic, value))
    } else {
        Err(WireError::Malformed("a question with a rest"))
    }
}

// Earlier names, which programs may still use.

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_read_as_it_was_written_or_is_not_understood() {
        let topic = Topic::new("news").unwrap();
        let value = Value::from("who is there?");
        let content = QueryPayload::Topic(topic, value);
        let bytes = QueryEntry::encode(7, &content);
        assert_eq!(QueryEntry::decode(&bytes), Ok(QueryEntry { nonce: 7, payload: Some(content) }));
        let not_understood = Ok(QueryEntry { nonce: 7, payload: None });
        for len in 0..bytes.as_bytes().len() {
            let read = QueryEntry::decode(&Value::from(&bytes.as_bytes()[..len]));
            assert!(if len < 9 { read.is_err() } else { read == not_understood }, "cut at {len}: {read:?}");
        }
        assert_eq!(QueryEntry::decode(&Value::from([bytes.as_bytes(), &[0]].concat())), not_understood);
        let mut later = bytes.as_bytes().to_vec();
        later[0] = 200;
        assert_eq!(QueryEntry::decode(&Value::from(later)), not_understood);
    }

    #[test]
    fn a_question_has_a_slot_and_a_number_of_its_asker() {
        assert!(
            (0..MAX_OWN_QUERIES)
                .all(|slot| QueryEntry::parse_slot(&QueryEntry::slot_key(slot)) == Some(slot))
        );
        for key in
            ["tidings/query/16", "tidings/query/01", "tidings/query/", "tidings/query/x", "tidings/msg/1"]
        {
            assert_eq!(QueryEntry::parse_slot(&Key::new(key).unwrap()), None, "{key}");
        }
        assert_ne!(QueryId::from_nonce(NodeId(1), 7), QueryId::from_nonce(NodeId(2), 7));
        assert_eq!(QueryId(0xab).to_string(), "00000000000000ab");
    }
}
