//! One write of a shared key, in the form in which it is published and saved.

use std::fmt;

use super::SharedError;
use crate::state::replica::Replica;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::NodeName;
use crate::types::time::WallClock;

const TOMBSTONE_OFFSET: usize = 8;
const TIME_OFFSET: usize = 9;
const FLAGS_OFFSET: usize = 17;
const WRITER_OFFSET: usize = 26;
/// The highest plausible stamp, as a multiple of the local clock.
const MAX_STAMP_FACTOR: u64 = 1_000;

/// One write of a shared key: a value or a deletion, with its writer and time.
///
/// Records sort by name. Of two records with one name, the greater wins. Cloning a record copies no data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedRecord {
    key: Key,
    /// The fields in the order in which they decide a merge, so that merging compares bytes.
    encoded: Value,
}

impl SharedRecord {
    /// The maximum length of a name, in bytes.
    pub const MAX_NAME_LEN: usize = 240;
    /// The maximum length of a value, in bytes.
    pub const MAX_VALUE_LEN: usize = 63 * 1024;

    /// Checks that `name` and `value` can be written.
    ///
    /// # Errors
    /// Fails with [`SharedError::Name`] or [`SharedError::ValueTooLong`].
    pub fn validate(name: &str, value: &[u8]) -> Result<(), SharedError> {
        Self::key_of(name)?;
        if value.len() > Self::MAX_VALUE_LEN {
            return Err(SharedError::ValueTooLong { len: value.len() });
        }
        Ok(())
    }

    /// Returns the reserved key under which the shared key `name` is published.
    pub(super) fn key_of(name: &str) -> Result<Key, SharedError> {
        // Consul's clients cannot address a name that begins with a slash.
        if !(1..=Self::MAX_NAME_LEN).contains(&name.len()) || name.starts_with('/') {
            return Err(SharedError::Name);
        }
        Key::new(&[Key::SHARED_RECORD_PREFIX, name].concat()).map_err(|_| SharedError::Name)
    }

    /// Creates a record that beats `previous`, whatever the clock says (SK1).
    pub(super) fn new(
        key: Key,
        value: Option<&[u8]>,
        flags: u64,
        writer: &NodeName,
        previous: Option<&Self>,
        now: WallClock,
    ) -> Self {
        let stamp = now.0.max(previous.map_or(0, |previous| previous.stamp().saturating_add(1)));
        let writer = writer.as_str().as_bytes();
        let fields = [
            &stamp.to_be_bytes()[..],
            &[u8::from(value.is_none())],
            &now.0.to_be_bytes(),
            &flags.to_be_bytes(),
            &[u8::try_from(writer.len()).expect("a node name has at most 64 bytes")],
            writer,
            value.unwrap_or_default(),
        ];
        Self { key, encoded: fields.concat().into() }
    }

    /// Returns the key and the value as which this record is published. A driver saves these.
    #[must_use]
    pub fn encode(&self) -> (Key, Value) {
        (self.key.clone(), self.encoded.clone())
    }

    /// Reverses [`encode`](Self::encode). Returns `None` if the entry is not a record.
    #[must_use]
    pub fn decode(key: Key, encoded: Value) -> Option<Self> {
        let name = key.as_str().strip_prefix(Key::SHARED_RECORD_PREFIX)?;
        let writer_len = usize::from(*encoded.get(WRITER_OFFSET - 1)?);
        let (writer, value) = encoded[WRITER_OFFSET..].split_at_checked(writer_len)?;
        NodeName::new(str::from_utf8(writer).ok()?).ok()?;
        Self::validate(name, value).ok()?;
        Some(Self { key, encoded })
    }

    /// Returns the name of the shared key.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.key.as_str()[Key::SHARED_RECORD_PREFIX.len()..]
    }

    /// Returns the value, which is empty for a [deletion](Self::is_deleted).
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.encoded[self.value_offset()..]
    }

    /// Returns whether this record is a tombstone.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.encoded[TOMBSTONE_OFFSET] != 0
    }

    /// Returns the number that orders the writes of this key. It is the same on all nodes.
    #[must_use]
    pub fn stamp(&self) -> u64 {
        self.number_at(0)
    }

    /// Returns the name of the node that made the write.
    #[must_use]
    pub fn writer(&self) -> &str {
        str::from_utf8(&self.encoded[WRITER_OFFSET..self.value_offset()]).unwrap_or_default()
    }

    /// Returns the time of the write, by the writer's clock.
    #[must_use]
    pub fn written_at(&self) -> WallClock {
        WallClock(self.number_at(TIME_OFFSET))
    }

    /// Returns the opaque number that the writer stored with the value, like the flags of a key in Consul.
    #[must_use]
    pub fn flags(&self) -> u64 {
        self.number_at(FLAGS_OFFSET)
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    /// Returns whether both records give the key the same value and flags, or both delete it.
    pub(super) fn has_same_content(&self, other: &Self) -> bool {
        (self.is_deleted(), self.flags(), self.value()) == (other.is_deleted(), other.flags(), other.value())
    }

    /// Returns the size with the longest writer's name, so that a map fits whichever node writes it.
    pub(super) fn published_len(&self) -> usize {
        self.key.len() + WRITER_OFFSET + NodeName::MAX_LEN + self.value().len()
    }

    pub(super) fn checksum(&self) -> u64 {
        entry_checksum(&self.key, &self.encoded)
    }

    /// Returns whether the stamp leaves room for later writes (SK2).
    pub(super) fn is_plausible(&self, now: WallClock) -> bool {
        self.stamp() <= now.0.saturating_mul(MAX_STAMP_FACTOR)
    }

    /// Returns whether `replica` has this record, or one that beats it.
    pub(super) fn is_published_in(&self, replica: &Replica) -> bool {
        published_value(replica, self.key.as_str()) >= Some(&self.encoded)
    }

    fn value_offset(&self) -> usize {
        WRITER_OFFSET + usize::from(self.encoded[WRITER_OFFSET - 1])
    }

    fn number_at(&self, offset: usize) -> u64 {
        self.encoded[offset..].first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }
}

impl fmt::Debug for SharedRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedRecord")
            .field("name", &self.name())
            .field("value", &(!self.is_deleted()).then(|| Value::from(self.value())))
            .field("stamp", &self.stamp())
            .field("writer", &self.writer())
            .finish_non_exhaustive()
    }
}

pub(super) fn published_value<'a>(replica: &'a Replica, key: &str) -> Option<&'a Value> {
    replica.entry(key)?.value.as_ref()
}

/// Returns one record's term in the sum that a seal contains.
pub(super) fn entry_checksum(key: &Key, value: &Value) -> u64 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key.as_bytes());
    hasher.update(value);
    hasher.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(value: Option<&[u8]>, writer: &str, now: u64) -> SharedRecord {
        let key = SharedRecord::key_of("color").unwrap();
        SharedRecord::new(key, value, 7, &NodeName::new(writer).unwrap(), None, WallClock(now))
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let (key, value) = record(Some(b"red"), "ann", 258).encode();
        assert_eq!(key.as_str(), "tidings/shared/color");
        assert_eq!(*value, *b"\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07\x03annred");
        for len in 0..=value.len() {
            assert_eq!(SharedRecord::decode(key.clone(), value[..len].into()).is_some(), len >= 29);
        }
    }

    #[test]
    fn higher_stamp_wins_and_then_a_tombstone() {
        assert!(record(Some(b"a"), "ann", 256) > record(None, "bob", 255));
        assert!(record(None, "ann", 1) > record(Some(b"z"), "bob", 1));
    }
}
