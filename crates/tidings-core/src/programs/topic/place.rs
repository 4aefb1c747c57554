//! How far a reader has read one publisher.

use super::Lives;
use crate::types::time::WallClock;
use crate::types::version::Generation;
use crate::wire::{Reader, WireError, Writer};

/// How far a reader has read one publisher.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Place {
    /// The row of numbers that it reads, by its first one, and the last number that it read.
    pub first: u64,
    pub last: u64,
    /// The life of the publisher in which that was.
    pub life: Generation,
    /// Whether the reader was told of a gap of an unknown number since.
    pub is_told: bool,
    /// When this reader's node read the last message.
    pub read_at: WallClock,
}

impl Place {
    /// Begins with a publisher that is in `life`. If the row is of an earlier life that crashed, some of it may be lost.
    pub(super) fn begin(&mut self, lives: &Lives, life: Generation) {
        self.life = if self.first < lives.first(life).0 { Generation(0) } else { life };
    }

    /// The bytes of a place in a position, at least.
    pub(super) const LEAST: usize = 3;

    /// Writes the place, whose numbers are above `lowest`.
    pub(super) fn encode(&self, lowest: u64, out: &mut Writer) {
        out.varint(self.last - lowest);
        out.varint((self.last + 1 - self.first) << 1 | u64::from(self.is_told));
        out.varint(self.life.0);
    }

    pub(super) fn decode(lowest: u64, bytes: &mut Reader<'_>) -> Result<Self, WireError> {
        let last = lowest.checked_add(bytes.varint()?).filter(|last| *last < 1 << 62);
        let read = bytes.varint()?;
        let first = last.and_then(|last| (last + 1).checked_sub(read >> 1));
        let (last, first) = last.zip(first).ok_or(WireError::Malformed("a place out of bounds"))?;
        let life = Generation(bytes.varint()?);
        Ok(Self { first, last, life, is_told: read & 1 != 0, read_at: WallClock(0) })
    }
}

/// Where a reader is behind a delivery. It is no part of what the delivery says, so it makes no two of them different.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mark(pub Place);

impl PartialEq for Mark {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Mark {}
