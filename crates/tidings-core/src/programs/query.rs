//! Queries: a question to all nodes, and the answers, which go straight to the node that asks.
//!
//! A question is an entry `tidings/query/SLOT` of the asker's own state, which ends when its user no longer waits. What a
//! node answers is a row of bytes. It goes to the asker in parts, until the asker has confirmed them (PROTOCOL.md,
//! "Queries").

mod calls;
mod incoming;
mod outgoing;
mod own;
mod questions;
mod trace;
mod views;

use std::fmt;
use std::time::Duration;

use crate::programs::topic::Topic;
use crate::types::delta::Delta;
use crate::types::entry::{Key, Value};
use crate::types::name::{NodeId, NodeName, first_word};
use crate::types::time::Moment;
use crate::wire::message::QueryId;
use crate::wire::{Reader, WireError, Writer, read_lines, write_lines};
use own::OwnQueries;
use questions::Questions;
use views::Baseline;

pub use trace::{Arrival, Way};
pub use views::View;

/// What this node keeps of queries, its own and those of others.
#[derive(Debug, Default)]
pub(crate) struct Queries {
    own: OwnQueries,
    heard: Questions,
}

impl Queries {
    /// How many are not over.
    pub(crate) fn len(&self) -> usize {
        self.own.len() + self.heard.len()
    }

    /// How many questions and replies wait to be polled.
    pub(crate) fn unpolled(&self) -> usize {
        self.own.unpolled() + self.heard.unpolled()
    }

    /// When the next query of this node is over.
    pub(crate) fn next_end(&self) -> Moment {
        self.own.next_end()
    }

    /// When there is something to do.
    pub(crate) fn due(&self) -> Moment {
        self.own.next_end().min(self.heard.next_part())
    }

    /// Counts `delta` as a copy of each write in it that is traced.
    pub(crate) fn count_copy(&mut self, delta: &Delta, way: Way) {
        self.heard.count_copy(delta, way);
    }
}

/// How many queries of its own a node may have under way.
pub(crate) const SLOTS: u8 = 16;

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
pub enum Reply {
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
    View(View),
    /// How a traced write came to a node.
    Arrival(Arrival),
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
    fn of(asker: NodeId, word: u64) -> Self {
        Self(first_word(&[b"tidings query ", &asker.0.to_be_bytes(), &word.to_be_bytes()]))
    }
}

impl fmt::Display for QueryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A question as an entry of its asker's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Question {
    /// A random number.
    pub word: u64,
    /// What is asked. `None` if this release does not understand it.
    pub content: Option<Content>,
}

/// What is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    /// The subscribers of a topic are asked this.
    Topic(Topic, Value),
    /// All nodes are asked how they see the others. The asker knows this.
    Views(Baseline),
    /// All nodes are asked how the version of the question came to them.
    Trace,
}

/// The kind of a question to the subscribers of a topic.
const TOPIC: u8 = 1;
/// The kind of a question to all nodes how they see the others.
const VIEWS: u8 = 2;
/// The kind of a question to all nodes how this version of the asker came to them.
const TRACE: u8 = 3;

impl Question {
    /// The most bytes that the entry's value has beside the content.
    pub(crate) const MORE: usize = 1 + 8 + (2 + Topic::MAX_LEN) + 3;

    /// The key of the entry in `slot`.
    pub(crate) fn key(slot: u8) -> Key {
        Key::of_protocol(&format!("{}{slot}", Key::QUERY))
    }

    /// The slot of an entry with such a key.
    pub(crate) fn slot(key: &Key) -> Option<u8> {
        let slot = key.as_str().strip_prefix(Key::QUERY)?.parse().ok()?;
        Some(slot).filter(|slot| *slot < SLOTS && Self::key(*slot) == *key)
    }

    /// The number of this query, if `asker` asks.
    pub(crate) fn id(&self, asker: NodeId) -> QueryId {
        QueryId::of(asker, self.word)
    }

    /// The value of an entry that asks `content`.
    pub(crate) fn encode(word: u64, content: &Content) -> Value {
        let mut out = Writer::default();
        match content {
            Content::Topic(topic, value) => {
                out.byte(TOPIC);
                out.word(word);
                out.counted(topic.as_str().as_bytes());
                out.counted(value.as_bytes());
            }
            Content::Views(known) => {
                out.byte(VIEWS);
                out.word(word);
                write_lines(&mut out, &known.lines);
            }
            Content::Trace => {
                out.byte(TRACE);
                out.word(word);
            }
        }
        Value::from(out.into_bytes())
    }

    /// The question in the value of an entry. If only its number can be read, a later release may have asked it.
    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let kind = bytes.byte()?;
        let word = bytes.word()?;
        let content = match kind {
            TOPIC => read_topic(bytes).ok(),
            VIEWS => read_known(bytes).ok(),
            TRACE if bytes.is_empty() => Some(Content::Trace),
            _ => None,
        };
        Ok(Self { word, content })
    }
}

fn read_known(bytes: &mut Reader<'_>) -> Result<Content, WireError> {
    let lines = read_lines(bytes)?;
    if bytes.is_empty() {
        Ok(Content::Views(Baseline { lines }))
    } else {
        Err(WireError::Malformed("a question with a rest"))
    }
}

fn read_topic(bytes: &mut Reader<'_>) -> Result<Content, WireError> {
    let name = std::str::from_utf8(bytes.counted()?)
        .map_err(|_| WireError::Malformed("a text that is not UTF-8"))?;
    let topic = Topic::new(name).map_err(|_| WireError::Malformed("a topic out of bounds"))?;
    let value = Value::from(bytes.counted()?);
    if bytes.is_empty() {
        Ok(Content::Topic(topic, value))
    } else {
        Err(WireError::Malformed("a question with a rest"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_read_as_it_was_written_or_is_not_understood() {
        let topic = Topic::new("news").unwrap();
        let value = Value::from("who is there?");
        let content = Content::Topic(topic, value);
        let bytes = Question::encode(7, &content);
        assert_eq!(Question::decode(&bytes), Ok(Question { word: 7, content: Some(content) }));
        let not_understood = Ok(Question { word: 7, content: None });
        for len in 0..bytes.as_bytes().len() {
            let read = Question::decode(&Value::from(&bytes.as_bytes()[..len]));
            assert!(if len < 9 { read.is_err() } else { read == not_understood }, "cut at {len}: {read:?}");
        }
        assert_eq!(Question::decode(&Value::from([bytes.as_bytes(), &[0]].concat())), not_understood);
        let mut later = bytes.as_bytes().to_vec();
        later[0] = 200;
        assert_eq!(Question::decode(&Value::from(later)), not_understood);
    }

    #[test]
    fn a_question_has_a_slot_and_a_number_of_its_asker() {
        assert!((0..SLOTS).all(|slot| Question::slot(&Question::key(slot)) == Some(slot)));
        for key in
            ["tidings/query/16", "tidings/query/01", "tidings/query/", "tidings/query/x", "tidings/msg/1"]
        {
            assert_eq!(Question::slot(&Key::new(key).unwrap()), None, "{key}");
        }
        assert_ne!(QueryId::of(NodeId(1), 7), QueryId::of(NodeId(2), 7));
        assert_eq!(QueryId(0xab).to_string(), "00000000000000ab");
    }
}
