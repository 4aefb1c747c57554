//! Topics: what nodes publish, as entries of their own state.
//!
//! A publication is an entry `tidings/msg/SLOT` with a time to live. The same write changes `tidings/topic/TOPIC`, which
//! has no end. It says which numbers the publisher gave, so that a reader knows what it missed. A node that leaves writes
//! `tidings/topic/`, so that its next life goes on with these numbers (PROTOCOL.md, "Topics").

mod api;
mod cursor;
mod publisher;
mod reader;
pub(crate) mod state;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::state::replica::Replica;
use crate::types::entry::{Entry, Key, KeyError, Value, WriteError};
use crate::types::name::NodeName;
use crate::types::time::{Moment, WallClock, saturating_millis};
use crate::types::version::Generation;
use crate::wire::{Reader, WireError, Writer};
use cursor::DeliveryCursor;

pub use reader::{Delivery, Gap, TopicReader};

/// The name of a topic: 1 to 128 bytes of UTF-8 without control characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Topic(Key);

/// Why a text is not the name of a topic.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// Nothing was given.
    #[error("the topic is empty: give it 1 to 128 bytes")]
    Empty,
    /// The name is longer than [`Topic::MAX_LEN`].
    #[error("the topic has {0} bytes: the limit is 128")]
    TooLong(usize),
    /// A control character.
    #[error("the topic has the control character {0:?}: leave it out")]
    Control(char),
}

crate::types::name::impl_str_traits!(Topic);

impl Topic {
    /// How long the name of a topic may be, in bytes.
    pub const MAX_LEN: usize = 128;

    /// Makes the name of a topic of the text `name`.
    ///
    /// # Errors
    /// The text is no such name. The error says what is wrong with it.
    pub fn new(name: &str) -> Result<Self, TopicError> {
        if name.len() > Self::MAX_LEN {
            return Err(TopicError::TooLong(name.len()));
        }
        match Key::new(name) {
            Ok(_) => Ok(Self(Key::new_reserved(&format!("{}{name}", Key::TOPIC_PREFIX)))),
            Err(KeyError::Empty) => Err(TopicError::Empty),
            Err(KeyError::TooLong(len)) => Err(TopicError::TooLong(len)),
            Err(KeyError::Control(c)) => Err(TopicError::Control(c)),
        }
    }

    /// The topic whose numbers stand under `key`.
    pub(crate) fn from_key(key: &Key) -> Option<Self> {
        let name = key.as_str().strip_prefix(Key::TOPIC_PREFIX)?;
        (!name.is_empty()).then(|| Self(key.clone()))
    }

    /// The key under which a publisher says which numbers it gave.
    pub(crate) fn sequence_key(&self) -> &Key {
        &self.0
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str().strip_prefix(Key::TOPIC_PREFIX).unwrap_or_default()
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// What a node published on a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Publication {
    /// The node that published it.
    pub node: NodeName,
    /// Its number among those of this node and topic. The next one has the next number. After a crash of the node,
    /// numbers go on at a higher one.
    pub seq: u64,
    /// When it was published, by the wall clock of its node.
    pub at: WallClock,
    /// The content.
    pub value: Value,
    pub(crate) cursor: DeliveryCursor,
}

/// What a node has published on a topic, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PublisherSummary {
    /// The topic.
    pub topic: Topic,
    /// The node that published on it.
    pub node: NodeName,
    /// The number of its last publication on the topic.
    pub seq: u64,
    /// When that was published, by the wall clock of the node. `None` if it is no longer kept.
    pub at: Option<WallClock>,
    /// How many of its publications on the topic are still kept.
    pub kept: usize,
}

impl PublisherSummary {
    /// What the state of `node` says, by topic.
    pub(crate) fn from_replica(node: &NodeName, replica: &Replica) -> impl Iterator<Item = Self> + use<> {
        let named = |(key, entry)| Some((Topic::from_key(key)?, SequenceRange::from_entry(entry)?.last));
        let new = |(topic, seq): (Topic, u64)| {
            (topic.clone(), Self { topic, node: node.clone(), seq, at: None, kept: 0 })
        };
        let mut all: BTreeMap<_, _> =
            replica.entries_with_prefix(Key::TOPIC_PREFIX).filter_map(named).map(new).collect();
        let values = replica
            .entries_with_prefix(Key::PUBLICATION_PREFIX)
            .filter_map(|(_, entry)| entry.value.as_ref());
        for kept in values
            .filter_map(|value| PublicationEntry::decode_header(&mut Reader::new(value.as_bytes())).ok())
        {
            let Some(published) = all.get_mut(&kept.topic) else { continue };
            published.kept += 1;
            if published.seq == kept.seq {
                published.at = Some(kept.published_at);
            }
        }
        all.into_values()
    }
}

/// Why something was not published.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The content is longer than configured.
    #[error("the message has {len} bytes: the limit is {most}")]
    TooLong {
        /// Its length.
        len: usize,
        /// The longest that is allowed.
        most: usize,
    },
    /// There is room only in the place of a publication that is younger than the retention.
    #[error("this node publishes more than it may keep: there is room again in {} ms", wait.as_millis())]
    Full {
        /// How long it takes until there is room.
        wait: Duration,
    },
    /// The node may not write now.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// A publication as an entry of its publisher's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PublicationEntry {
    pub topic: Topic,
    /// The first number of its row, and its own number.
    pub first_seq: u64,
    pub seq: u64,
    /// How long it is kept in all.
    pub ttl: Duration,
    pub published_at: WallClock,
    pub value: Value,
}

impl PublicationEntry {
    /// The most bytes that the entry's value has beside the content.
    pub(crate) const MAX_OVERHEAD_BYTES: usize = Topic::MAX_LEN + 48;

    pub(crate) fn slot_key(slot: u32) -> Key {
        Key::new_reserved(&format!("{}{slot}", Key::PUBLICATION_PREFIX))
    }

    pub(crate) fn encode(&self) -> Value {
        let mut out = Writer::default();
        out.write_length_prefixed(self.topic.as_str().as_bytes());
        out.write_varint(self.first_seq);
        out.write_varint(self.seq - self.first_seq);
        out.write_varint(saturating_millis(self.ttl));
        out.write_varint(self.published_at.0);
        out.write_length_prefixed(self.value.as_bytes());
        Value::from(out.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let head = Self::decode_header(bytes)?;
        // Later releases may say more.
        Ok(Self { value: Value::from(bytes.read_length_prefixed()?), ..head })
    }

    /// A publication without its content, which comes next in `bytes`.
    fn decode_header(bytes: &mut Reader<'_>) -> Result<Self, WireError> {
        let topic = Topic::new(decode_utf8(bytes.read_length_prefixed()?)?)
            .map_err(|_| WireError::Malformed("a topic out of bounds"))?;
        let first = bytes.read_varint()?;
        let seq = checked_sequence_number(first, bytes.read_varint()?)?;
        let ttl = Duration::from_millis(bytes.read_varint()?);
        let at = WallClock(bytes.read_varint()?);
        Ok(Self { topic, first_seq: first, seq, ttl, published_at: at, value: Value::from("") })
    }

    /// The publication that `entry` holds, if it holds one, and when it was published by the clock of `entry`.
    pub(crate) fn from_entry(entry: &Entry) -> Option<(Self, Moment)> {
        let kept = Self::decode(entry.value.as_ref()?).ok()?;
        let at = entry.expires - kept.ttl;
        Some((kept, at))
    }
}

/// Which numbers a publisher gave on a topic. They are a row: each is one higher than that before. After a crash another
/// row begins, which is above all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SequenceRange {
    pub first: u64,
    pub last: u64,
}

impl SequenceRange {
    pub(crate) fn encode(self) -> Value {
        let mut out = Writer::default();
        out.write_varint(self.first);
        out.write_varint(self.last - self.first);
        Value::from(out.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let first = bytes.read_varint()?;
        // Later releases may say more.
        Ok(Self { first, last: checked_sequence_number(first, bytes.read_varint()?)? })
    }

    /// The numbers that `entry` holds, if it holds some.
    pub(crate) fn from_entry(entry: &Entry) -> Option<Self> {
        Self::decode(entry.value.as_ref()?).ok()
    }
}

/// The lives of a publisher that ended well, the latest first. What it published in them is all in its state, or is over.
/// So its numbers go on in the next life.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct CleanShutdowns(pub Vec<Generation>);

impl CleanShutdowns {
    /// How many lives are named. A reader that was away for longer is told of a gap.
    pub(crate) const MAX_GENERATIONS: usize = 8;

    pub(crate) fn key() -> Key {
        Key::new_reserved(Key::TOPIC_PREFIX)
    }

    pub(crate) fn encode(&self) -> Value {
        let mut out = Writer::default();
        out.write_varint(self.0.len() as u64);
        self.0.iter().for_each(|life| out.write_varint(life.0));
        Value::from(out.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let count = bytes.read_item_count(1)?;
        let lives = (0..count).map(|_| Ok(Generation(bytes.read_varint()?)));
        Ok(Self(lives.collect::<Result<_, _>>()?))
    }

    /// The first of the lives that go on in `life` without a crash between them.
    pub(crate) fn earliest_generation(&self, life: Generation) -> Generation {
        self.0.last().copied().unwrap_or(life)
    }

    /// The lives that `replica` names. There are none if the last one ended in a crash.
    pub(crate) fn from_replica(replica: &Replica) -> Self {
        let entry = replica.entry(Key::TOPIC_PREFIX).and_then(|entry| entry.value.as_ref());
        entry.and_then(|value| Self::decode(value).ok()).unwrap_or_default()
    }
}

fn checked_sequence_number(first: u64, by: u64) -> Result<u64, WireError> {
    // Nobody publishes that often, and every reader can count on from here.
    first
        .checked_add(by)
        .filter(|last| first > 0 && *last < 1 << 62)
        .ok_or(WireError::Malformed("a number out of bounds"))
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::Malformed("a text that is not UTF-8"))
}
