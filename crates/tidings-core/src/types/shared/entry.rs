//! What the store holds for one name, and which of two such entries wins (SK1, SK2).

use super::record::{HASH_LEN, NameHash, SharedRecord};
use crate::types::time::WallClock;

/// The highest plausible stamp, as a multiple of the local clock.
const MAX_STAMP_FACTOR: u64 = 1_000;

/// What the store holds for one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SharedEntry {
    /// A value or a recent deletion.
    Record(SharedRecord),
    /// An older deletion.
    Compact(CompactTombstone),
}

/// A deletion of which only the name's hash and the stamp remain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactTombstone {
    pub(crate) hash: NameHash,
    /// A `u64` would add four bytes of padding to each of millions.
    stamp: [u8; 8],
}

impl CompactTombstone {
    pub(crate) fn new(hash: NameHash, stamp: u64) -> Self {
        Self { hash, stamp: stamp.to_be_bytes() }
    }
}

impl SharedEntry {
    /// Returns the hash of the name.
    #[must_use]
    pub fn hash(&self) -> NameHash {
        match self {
            Self::Record(record) => record.hash(),
            Self::Compact(tombstone) => tombstone.hash,
        }
    }

    /// Returns the [stamp](SharedRecord::stamp) of the write.
    #[must_use]
    pub fn stamp(&self) -> u64 {
        match self {
            Self::Record(record) => record.stamp(),
            Self::Compact(tombstone) => u64::from_be_bytes(tombstone.stamp),
        }
    }

    /// Returns the record, unless this is a compact tombstone.
    #[must_use]
    pub fn record(&self) -> Option<&SharedRecord> {
        if let Self::Record(record) = self { Some(record) } else { None }
    }

    /// Returns the record, unless it is a tombstone.
    pub(crate) fn live_record(&self) -> Option<&SharedRecord> {
        self.record().filter(|record| !record.is_deleted())
    }

    /// Returns whether this entry replaces `other`, which has the same name. Tombstones with equal stamps are equal.
    pub(crate) fn beats(&self, other: &Self) -> bool {
        self.rank() > other.rank()
    }

    fn rank(&self) -> (u64, bool, Option<&[u8]>) {
        let fields = self.live_record().map(SharedRecord::fields);
        (self.stamp(), fields.is_none(), fields)
    }

    /// Returns this entry's term in a digest. A tombstone has the same one with and without its name.
    pub(crate) fn checksum(&self) -> u64 {
        if let Some(record) = self.live_record() {
            return record.content_checksum();
        }
        if planted!(DigestOmitsTombstones) {
            return 0;
        }
        // Compact tombstones have no room for a checksum, so it must be cheap to compute again.
        #[allow(clippy::cast_possible_truncation)] // The low bits of a hash are a hash too.
        mix(self.hash().to_number() as u64 ^ mix(self.stamp()))
    }

    /// Returns the entry's length in a page or a file.
    pub(crate) fn encoded_len(&self) -> usize {
        self.record().map_or(1 + HASH_LEN + 8, |record| {
            let fields_len = record.fields().len();
            let varint_len = fields_len.ilog2() as usize / 7 + 1;
            1 + record.name_bytes().len() + varint_len + fields_len
        })
    }

    /// Returns whether the stamp leaves room for later writes.
    pub(crate) fn is_plausible(&self, now: WallClock) -> bool {
        self.stamp() <= now.0.saturating_mul(MAX_STAMP_FACTOR)
    }
}

impl From<SharedRecord> for SharedEntry {
    fn from(record: SharedRecord) -> Self {
        Self::Record(record)
    }
}

/// The output function of SplitMix64.
fn mix(mut number: u64) -> u64 {
    number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}
