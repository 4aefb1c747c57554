//! One write of a shared key, in the form in which it is sent and saved.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use super::error::SharedError;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::WallClock;

/// The length of a [`NameHash`].
pub(crate) const HASH_LEN: usize = 12;
const NAME_OFFSET: usize = HASH_LEN + 8 + 1;

/// What the name of a watermark has before its writer's ID.
const WATERMARK_PREFIX: &str = "tidings/writer/";

// These offsets count from the start of the fields.
const TOMBSTONE_OFFSET: usize = 8;
const TIME_OFFSET: usize = 9;
const FLAGS_OFFSET: usize = 17;
const WRITER_OFFSET: usize = 26;

/// The first bytes of a name's SHA-256, which identify the name in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NameHash(pub(crate) [u8; HASH_LEN]);

impl NameHash {
    pub(crate) fn of(name: &str) -> Self {
        Self(*Sha256::digest(name).first_chunk().expect("32 bytes hold 12"))
    }

    pub(crate) fn of_watermark(writer: NodeId) -> Self {
        Self::of(&watermark_name(writer))
    }

    pub(crate) fn to_number(self) -> u128 {
        let mut bytes = [0; 16];
        bytes[16 - HASH_LEN..].copy_from_slice(&self.0);
        u128::from_be_bytes(bytes)
    }
}

/// One write of a shared key: a value or a deletion, with its writer and time.
///
/// Records sort by name. Of two records with one name, the greater wins. Cloning a record copies no data.
// One allocation holds the name's hash, the checksum, the name's length, the name and the fields. The fields are in
// the order in which they decide a merge.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedRecord(Arc<[u8]>);

impl SharedRecord {
    /// The maximum length of a name, in bytes.
    pub const MAX_NAME_LEN: usize = 240;
    /// The maximum length of a value, in bytes.
    pub const MAX_VALUE_LEN: usize = 512 * 1024;

    /// Checks that `name` and `value` can be written.
    ///
    /// # Errors
    /// Fails with [`SharedError::Name`] or [`SharedError::ValueTooLong`].
    pub fn validate(name: &str, value: &[u8]) -> Result<(), SharedError> {
        // Consul's clients cannot address a name that begins with a slash.
        if !(1..=Self::MAX_NAME_LEN).contains(&name.len())
            || name.starts_with('/')
            || name.contains(char::is_control)
        {
            return Err(SharedError::Name);
        }
        if value.len() > Self::MAX_VALUE_LEN {
            return Err(SharedError::ValueTooLong { len: value.len() });
        }
        Ok(())
    }

    /// Creates a record of a valid name and value that beats `previous_stamp`, whatever the clock says (SK3).
    pub(crate) fn new(
        name: &str,
        value: Option<&[u8]>,
        flags: u64,
        writer: &NodeName,
        previous_stamp: Option<u64>,
        now: WallClock,
    ) -> Self {
        let stamp = next_stamp(previous_stamp, now);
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
        Self::assemble(name, &fields.concat())
    }

    /// Creates the tombstone that a store has only together with all earlier writes of `writer` (SK11).
    pub(crate) fn watermark(writer: &NodeName, previous_stamp: u64, now: WallClock) -> Self {
        Self::new(&watermark_name(writer.id()), None, 0, writer, Some(previous_stamp), now)
    }

    pub(crate) fn is_watermark(&self) -> bool {
        self.is_deleted()
            && self.name_bytes().starts_with(WATERMARK_PREFIX.as_bytes())
            && NodeName::new(self.writer()).is_ok_and(|writer| self.name() == watermark_name(writer.id()))
    }

    /// Returns this record with the stamp of a write at `now`, but with the same writer and time (SK3).
    pub(crate) fn restamped(&self, now: WallClock) -> Self {
        let stamp = next_stamp(Some(self.stamp()), now).to_be_bytes();
        Self::assemble(self.name(), &[&stamp, &self.fields()[TOMBSTONE_OFFSET..]].concat())
    }

    /// Reverses [`name`](Self::name) and [`fields`](Self::fields). Returns `None` if either is invalid.
    pub(crate) fn from_parts(name: &str, fields: &[u8]) -> Option<Self> {
        let writer_len = usize::from(*fields.get(WRITER_OFFSET - 1)?);
        let (writer, value) = fields[WRITER_OFFSET..].split_at_checked(writer_len)?;
        NodeName::new(str::from_utf8(writer).ok()?).ok()?;
        Self::validate(name, value).ok()?;
        let is_canonical = fields[TOMBSTONE_OFFSET] == 0 || fields[TOMBSTONE_OFFSET] == 1 && value.is_empty();
        is_canonical.then(|| Self::assemble(name, fields))
    }

    fn assemble(name: &str, fields: &[u8]) -> Self {
        let hash = NameHash::of(name);
        let checksum = Sha256::new_with_prefix(hash.0).chain_update(fields).finalize();
        let name_len = u8::try_from(name.len()).expect("a name has at most 240 bytes");
        Self([&hash.0, &checksum[..8], &[name_len], name.as_bytes(), fields].concat().into())
    }

    /// Returns the key and the value under which a node gossips this record.
    #[must_use]
    pub fn encode(&self) -> (Key, Value) {
        (self.gossip_key(), self.fields().into())
    }

    /// Reverses [`encode`](Self::encode). Returns `None` if the entry is not a record.
    #[must_use]
    pub fn decode(key: Key, encoded: Value) -> Option<Self> {
        Self::from_parts(key.as_str().strip_prefix(Key::SHARED_RECORD_PREFIX)?, &encoded)
    }

    /// Returns the name of the shared key.
    #[must_use]
    pub fn name(&self) -> &str {
        str::from_utf8(self.name_bytes()).unwrap_or_default()
    }

    /// Returns the value, which is empty for a [deletion](Self::is_deleted).
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.fields()[self.value_offset()..]
    }

    /// Returns whether this record is a tombstone.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.fields()[TOMBSTONE_OFFSET] != 0
    }

    /// Returns the number that orders the writes of this key. It is the same on all nodes.
    #[must_use]
    pub fn stamp(&self) -> u64 {
        read_number(self.fields())
    }

    /// Returns the name of the node that made the write.
    #[must_use]
    pub fn writer(&self) -> &str {
        str::from_utf8(&self.fields()[WRITER_OFFSET..self.value_offset()]).unwrap_or_default()
    }

    /// Returns the time of the write, by the writer's clock.
    #[must_use]
    pub fn written_at(&self) -> WallClock {
        WallClock(read_number(&self.fields()[TIME_OFFSET..]))
    }

    /// Returns the opaque number that the writer stored with the value, like the flags of a key in Consul.
    #[must_use]
    pub fn flags(&self) -> u64 {
        read_number(&self.fields()[FLAGS_OFFSET..])
    }

    pub(crate) fn gossip_key(&self) -> Key {
        Key::new_reserved(&[Key::SHARED_RECORD_PREFIX, self.name()].concat())
    }

    pub(crate) fn hash(&self) -> NameHash {
        NameHash(*self.0.first_chunk().expect("a record begins with its hash"))
    }

    /// Returns the first bytes of the SHA-256 of the name's hash and the fields.
    pub(crate) fn content_checksum(&self) -> u64 {
        read_number(&self.0[HASH_LEN..])
    }

    pub(crate) fn name_bytes(&self) -> &[u8] {
        &self.0[NAME_OFFSET..self.fields_offset()]
    }

    /// Returns the encoding of everything but the name.
    pub(crate) fn fields(&self) -> &[u8] {
        &self.0[self.fields_offset()..]
    }

    /// Returns whether both records give the key the same value and flags, or both delete it.
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        (self.is_deleted(), self.flags(), self.value()) == (other.is_deleted(), other.flags(), other.value())
    }

    fn fields_offset(&self) -> usize {
        NAME_OFFSET + usize::from(self.0[NAME_OFFSET - 1])
    }

    fn value_offset(&self) -> usize {
        WRITER_OFFSET + usize::from(self.fields()[WRITER_OFFSET - 1])
    }
}

impl Ord for SharedRecord {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.name_bytes(), self.fields()).cmp(&(other.name_bytes(), other.fields()))
    }
}

impl PartialOrd for SharedRecord {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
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

fn watermark_name(writer: NodeId) -> String {
    format!("{WATERMARK_PREFIX}{:016x}", writer.0)
}

fn next_stamp(previous: Option<u64>, now: WallClock) -> u64 {
    now.0.max(previous.map_or(0, |stamp| stamp.saturating_add(1)))
}

fn read_number(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(value: Option<&[u8]>, writer: &str, now: u64) -> SharedRecord {
        SharedRecord::new("color", value, 7, &NodeName::new(writer).unwrap(), None, WallClock(now))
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
