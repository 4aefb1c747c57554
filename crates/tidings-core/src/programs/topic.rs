//! Topics: ordered publish and subscribe on top of each node's replicated state (docs/protocol/messages.md,
//! "Topics").
//!
//! A publication is an entry `tidings/msg/SLOT` with a time to live. The same write updates
//! `tidings/topic/TOPIC`, which never expires and holds the range of sequence numbers used so far, so that a
//! reader can tell what it missed. A node records a clean shutdown when it leaves, so that its next
//! incarnation continues these ranges.

mod cursor;
pub(crate) mod departures;
mod gossiper_methods;
mod numbering;
mod position;
mod publisher;
mod reader;
mod retained;
pub(crate) mod state;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::state::replica::Replica;
use crate::types::key_value::{Entry, Key, KeyError, Value, WriteError};
use crate::types::node_name::NodeName;
use crate::types::time::{Moment, WallClock, saturating_millis};
use crate::types::version::Generation;
use crate::wire::{Reader, WireError, Writer};
use cursor::DeliveryCursor;

pub use reader::{Delivery, Gap, TopicReader};

/// The name of a topic: 1 to 128 bytes of UTF-8 without control characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Topic(Key);

/// The reason why a string is not a valid topic name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The name is empty.
    #[error("the topic name is empty: use a name of 1 to 128 bytes")]
    Empty,
    /// The name is longer than [`Topic::MAX_LEN`].
    #[error("the topic name is {0} bytes long, but the limit is 128")]
    TooLong(usize),
    /// The name contains this control character.
    #[error("the topic name contains the control character {0:?}, which is not allowed")]
    Control(char),
}

crate::types::node_name::impl_str_traits!(Topic);

impl Topic {
    /// The maximum length of a topic name, in bytes.
    pub const MAX_LEN: usize = 128;

    /// Creates a topic with the given `name`.
    ///
    /// # Errors
    /// Returns a [`TopicError`] if `name` is empty, is longer than [`MAX_LEN`](Self::MAX_LEN) or contains a
    /// control character.
    pub fn new(name: &str) -> Result<Self, TopicError> {
        if name.len() > Self::MAX_LEN {
            return Err(TopicError::TooLong(name.len()));
        }
        match Key::new(name) {
            Ok(_) => Ok(Self(Key::new_reserved(&[Key::TOPIC_SEQUENCE_PREFIX, name].concat()))),
            Err(KeyError::Empty) => Err(TopicError::Empty),
            Err(KeyError::TooLong(len)) => Err(TopicError::TooLong(len)),
            Err(KeyError::Control(character)) => Err(TopicError::Control(character)),
        }
    }

    /// Returns the topic named in `key`, if `key` is one under which a publisher records the sequence numbers
    /// that it has used on a topic. Otherwise returns `None`.
    pub(crate) fn from_key(key: &Key) -> Option<Self> {
        let name = key.as_str().strip_prefix(Key::TOPIC_SEQUENCE_PREFIX)?;
        (!name.is_empty()).then(|| Self(key.clone()))
    }

    /// Returns the reserved key under which a publisher stores its [`SequenceRange`] for this topic.
    pub(crate) fn sequence_key(&self) -> &Key {
        &self.0
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str().strip_prefix(Key::TOPIC_SEQUENCE_PREFIX).unwrap_or_default()
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), formatter)
    }
}

/// A message that a node published on a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Publication {
    /// The node that published the message.
    pub node: NodeName,
    /// The message's sequence number, which is consecutive per node and topic. After a crash of the node, the
    /// numbers continue at a higher value.
    pub seq: u64,
    /// When the message was published, by the publisher's wall clock.
    pub at: WallClock,
    /// The message's payload.
    pub value: Value,
    pub(crate) cursor: DeliveryCursor,
    /// See [`PublicationEntry::watermark`].
    pub(crate) watermark: u64,
}

/// A summary of one node's publications on one topic, based on the local replica of that node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PublisherSummary {
    /// The topic.
    pub topic: Topic,
    /// The node that published on the topic.
    pub node: NodeName,
    /// The sequence number of the node's latest publication on the topic.
    pub seq: u64,
    /// When the latest publication was made, by the publisher's wall clock. `None` if it is no longer
    /// retained.
    pub at: Option<WallClock>,
    /// The number of the node's publications on the topic that are still retained.
    pub kept: usize,
}

impl PublisherSummary {
    /// Returns one summary for each topic in the `replica` of `node`, sorted by topic.
    pub(crate) fn from_replica(node: &NodeName, replica: &Replica) -> impl Iterator<Item = Self> + use<> {
        let topic_and_last_seq =
            |(key, entry)| Some((Topic::from_key(key)?, SequenceRange::from_entry(entry)?.last));
        let empty_summary = |(topic, seq): (Topic, u64)| {
            (topic.clone(), Self { topic, node: node.clone(), seq, at: None, kept: 0 })
        };
        let mut summaries: BTreeMap<_, _> = replica
            .entries_with_prefix(Key::TOPIC_SEQUENCE_PREFIX)
            .filter_map(topic_and_last_seq)
            .map(empty_summary)
            .collect();
        let values = replica
            .entries_with_prefix(Key::PUBLICATION_PREFIX)
            .filter_map(|(_, entry)| entry.value.as_ref());
        for value in values {
            let Ok(publication) = PublicationEntry::decode_header(&mut Reader::new(value.as_bytes())) else {
                continue;
            };
            let Some(summary) = summaries.get_mut(&publication.topic) else { continue };
            summary.kept += 1;
            if summary.seq == publication.seq {
                summary.at = Some(publication.published_at);
            }
        }
        summaries.into_values()
    }
}

/// The reason why [`Gossiper::publish`](crate::Gossiper::publish) failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The payload is longer than the configured limit.
    #[error("cannot send to the topic: the message is {len} bytes long, but the limit is {most}")]
    TooLong {
        /// The payload's length, in bytes.
        len: usize,
        /// The maximum length, in bytes.
        most: usize,
    },
    /// The node's space for publications is full, and none is old enough to be dropped. Unless the node is
    /// set to [refuse](crate::TopicOverflow::Refuse), this means that dropping all of them would not help.
    #[error("this node's storage for topic messages is full: space becomes free in {} ms", wait.as_millis())]
    Full {
        /// The time until the oldest publication can be dropped.
        wait: Duration,
    },
    /// The underlying write was refused, for example by flow control or because the node is leaving.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A query or a trace was refused, because too many are still open.
    #[error("this node already has {most} open queries, which is the limit")]
    TooManyQueries {
        /// The number of queries that a node can have open at once.
        most: usize,
    },
}

/// A published message as it is stored under one of its publisher's numbered message keys (slots).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PublicationEntry {
    pub topic: Topic,
    /// The first sequence number of the [`SequenceRange`] that the publication belongs to.
    pub first_seq: u64,
    pub seq: u64,
    /// The total time for which the publication is retained.
    pub ttl: Duration,
    pub published_at: WallClock,
    pub value: Value,
    /// Whether the publisher made room for this publication by dropping one within its retention time.
    pub has_displaced_another: bool,
    /// The stamp that a store has once it has the publisher's earlier large writes of shared keys, or 0.
    pub watermark: u64,
}

impl PublicationEntry {
    /// The maximum size of an encoded entry without its payload, in bytes.
    pub(crate) const MAX_OVERHEAD_BYTES: usize = Topic::MAX_LEN + 48;
    /// The bit for `has_displaced_another` in the optional flags that follow the payload.
    const DISPLACED_FLAG: u64 = 1;

    pub(crate) fn slot_key(slot: u32) -> Key {
        Key::new_reserved(&format!("{}{slot}", Key::PUBLICATION_PREFIX))
    }

    pub(crate) fn encode(&self) -> Value {
        let mut writer = Writer::default();
        writer.write_length_prefixed(self.topic.as_str().as_bytes());
        writer.write_varint(self.first_seq);
        writer.write_varint(self.seq - self.first_seq);
        writer.write_varint(saturating_millis(self.ttl));
        writer.write_varint(self.published_at.0);
        writer.write_length_prefixed(self.value.as_bytes());
        if self.has_displaced_another || self.watermark > 0 {
            writer.write_varint(if self.has_displaced_another { Self::DISPLACED_FLAG } else { 0 });
        }
        if self.watermark > 0 {
            writer.write_varint(self.watermark);
        }
        Value::from(writer.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let reader = &mut Reader::new(value.as_bytes());
        let header = Self::decode_header(reader)?;
        let value = Value::from(reader.read_length_prefixed()?);
        let has_displaced_another = reader.read_varint().is_ok_and(|flags| flags & Self::DISPLACED_FLAG != 0);
        let watermark = reader.read_varint().unwrap_or(0);
        // Trailing bytes are ignored, because later releases may add fields.
        Ok(Self { value, has_displaced_another, watermark, ..header })
    }

    /// Returns the topic name of an encoded publication, without decoding the rest or allocating.
    pub(crate) fn peek_topic_name(value: &Value) -> Option<&str> {
        Reader::new(value.as_bytes()).read_length_prefixed().and_then(decode_utf8).ok()
    }

    /// Decodes the fields of a publication that precede its payload. The result has an empty payload, and the
    /// real one remains unread in `reader`.
    fn decode_header(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let topic = Topic::new(decode_utf8(reader.read_length_prefixed()?)?)
            .map_err(|_| WireError::Malformed("an invalid topic name"))?;
        let first_seq = reader.read_varint()?;
        let seq = checked_sequence_number(first_seq, reader.read_varint()?)?;
        let ttl = Duration::from_millis(reader.read_varint()?);
        let published_at = WallClock(reader.read_varint()?);
        Ok(Self {
            topic,
            first_seq,
            seq,
            ttl,
            published_at,
            value: Value::from(""),
            has_displaced_another: false,
            watermark: 0,
        })
    }

    /// Decodes the publication in `entry`, and returns it with its publication time on this node's monotonic
    /// clock. Returns `None` if the entry holds no valid publication.
    pub(crate) fn from_entry(entry: &Entry) -> Option<(Self, Moment)> {
        let publication = Self::decode(entry.value.as_ref()?).ok()?;
        let published_at = entry.expires - publication.ttl;
        Some((publication, published_at))
    }
}

/// The consecutive sequence numbers that a publisher has used on a topic, from `first` to `last` inclusive.
/// After a crash the publisher starts a new range above all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SequenceRange {
    pub first: u64,
    pub last: u64,
}

impl SequenceRange {
    pub(crate) fn encode(self) -> Value {
        let mut writer = Writer::default();
        writer.write_varint(self.first);
        writer.write_varint(self.last - self.first);
        Value::from(writer.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let reader = &mut Reader::new(value.as_bytes());
        let first = reader.read_varint()?;
        // Trailing bytes are ignored, because later releases may add fields.
        Ok(Self { first, last: checked_sequence_number(first, reader.read_varint()?)? })
    }

    /// Decodes the range in `entry`, or returns `None` if the entry holds no valid range.
    pub(crate) fn from_entry(entry: &Entry) -> Option<Self> {
        Self::decode(entry.value.as_ref()?).ok()
    }
}

/// The generations of a publisher's recent incarnations that shut down cleanly, latest first. A clean
/// shutdown loses no publication: each one is still in the publisher's state or has expired. The next
/// incarnation can therefore continue the sequence numbers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct CleanShutdownHistory(pub Vec<Generation>);

impl CleanShutdownHistory {
    /// The maximum number of generations listed. A reader that has missed more restarts than this is told
    /// that it may have missed messages.
    pub(crate) const MAX_GENERATIONS: usize = 8;

    pub(crate) fn key() -> Key {
        Key::new_reserved(Key::TOPIC_SEQUENCE_PREFIX)
    }

    pub(crate) fn encode(&self) -> Value {
        let mut writer = Writer::default();
        writer.write_varint(self.0.len() as u64);
        for generation in &self.0 {
            writer.write_varint(generation.0);
        }
        Value::from(writer.into_bytes())
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let reader = &mut Reader::new(value.as_bytes());
        let count = reader.read_item_count(1)?;
        let generations = (0..count).map(|_| Ok(Generation(reader.read_varint()?)));
        Ok(Self(generations.collect::<Result<_, _>>()?))
    }

    /// Returns the generation of the earliest listed incarnation since which the publisher has always shut
    /// down cleanly, or the current `generation` if none is listed.
    pub(crate) fn first_generation_of_clean_restarts(&self, generation: Generation) -> Generation {
        self.0.last().copied().unwrap_or(generation)
    }

    /// Reads the clean shutdowns from a publisher's `replica`. The list is empty if the previous incarnation
    /// crashed.
    pub(crate) fn from_replica(replica: &Replica) -> Self {
        let encoded = replica.entry(Key::TOPIC_SEQUENCE_PREFIX).and_then(|entry| entry.value.as_ref());
        encoded.and_then(|value| Self::decode(value).ok()).unwrap_or_default()
    }
}

fn checked_sequence_number(first: u64, offset: u64) -> Result<u64, WireError> {
    // No publisher reaches 2^62, and the bound lets readers count on without overflow.
    first
        .checked_add(offset)
        .filter(|last| first > 0 && *last < 1 << 62)
        .ok_or(WireError::Malformed("a number out of bounds"))
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::Malformed("text that is not UTF-8"))
}
