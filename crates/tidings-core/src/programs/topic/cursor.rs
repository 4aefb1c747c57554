//! How far a reader has read one publisher.

use super::CleanShutdowns;
use crate::types::time::WallClock;
use crate::types::version::Generation;
use crate::wire::{Reader, WireError, Writer};

/// How far a reader has read one publisher.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TopicCursor {
    /// The row of numbers that it reads, by its first one, and the last number that it read.
    pub range_start: u64,
    pub last_read_seq: u64,
    /// The life of the publisher in which that was.
    pub generation: Generation,
    /// Whether the reader was told of a gap of an unknown number since.
    pub is_gap_reported: bool,
    /// When this reader's node read the last message.
    pub last_read_at: WallClock,
}

impl TopicCursor {
    /// Begins with a publisher that is in `life`. If the row is of an earlier life that crashed, some of it may be lost.
    pub(super) fn init_generation(&mut self, lives: &CleanShutdowns, life: Generation) {
        self.generation =
            if self.range_start < lives.earliest_generation(life).0 { Generation(0) } else { life };
    }

    /// The bytes of a place in a position, at least.
    pub(super) const MIN_ENCODED_BYTES: usize = 3;

    /// Writes the place, whose numbers are above `lowest`.
    pub(super) fn encode(&self, lowest: u64, out: &mut Writer) {
        out.write_varint(self.last_read_seq - lowest);
        out.write_varint((self.last_read_seq + 1 - self.range_start) << 1 | u64::from(self.is_gap_reported));
        out.write_varint(self.generation.0);
    }

    pub(super) fn decode(lowest: u64, bytes: &mut Reader<'_>) -> Result<Self, WireError> {
        let last = lowest.checked_add(bytes.read_varint()?).filter(|last| *last < 1 << 62);
        let read = bytes.read_varint()?;
        let first = last.and_then(|last| (last + 1).checked_sub(read >> 1));
        let (last, first) = last.zip(first).ok_or(WireError::Malformed("a place out of bounds"))?;
        let life = Generation(bytes.read_varint()?);
        Ok(Self {
            range_start: first,
            last_read_seq: last,
            generation: life,
            is_gap_reported: read & 1 != 0,
            last_read_at: WallClock(0),
        })
    }
}

/// Where a reader is behind a delivery. It is no part of what the delivery says, so it makes no two of them different.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DeliveryCursor(pub TopicCursor);

impl PartialEq for DeliveryCursor {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for DeliveryCursor {}
