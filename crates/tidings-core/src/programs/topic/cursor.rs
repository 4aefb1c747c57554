//! The cursor that records how far a topic reader has read one publisher.
//!
//! Cursors are encoded into a reader's position, so that reading can resume on any node.

use super::{CleanShutdownHistory, SequenceRange, numbering};
use crate::types::time::WallClock;
use crate::types::version::Generation;
use crate::wire::{Reader, WireError, Writer};

/// A reader's position in the messages of one publisher on one topic.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TopicCursor {
    /// The first sequence number of the range being read. A publisher numbers its messages consecutively
    /// within a range, and starts a new range after a crash, for example.
    pub range_start_seq: u64,
    pub last_read_seq: u64,
    /// The publisher's generation when the cursor was last advanced.
    pub generation: Generation,
    /// Whether the reader has already been told that it may have missed an unknown number of messages after
    /// `last_read_seq`.
    pub is_gap_reported: bool,
    /// When the last message was read, by the wall clock of the reader's node, or its timestamp if that is later.
    pub last_read_at: WallClock,
}

impl TopicCursor {
    /// Creates a cursor at the end of `range`.
    pub(super) fn after(range: SequenceRange, generation: Generation) -> Self {
        Self { range_start_seq: range.first, last_read_seq: range.last, generation, ..Self::default() }
    }

    /// Returns the part of the current range that has been read.
    pub(super) fn range(&self) -> SequenceRange {
        SequenceRange { first: self.range_start_seq, last: self.last_read_seq }
    }

    /// Sets the cursor's generation when reading starts from a publisher that is in `generation`. If the
    /// cursor's sequence range belongs to an earlier incarnation that crashed, the cursor gets generation 0
    /// instead. The reader is then told that messages may have been lost.
    pub(super) fn init_generation(&mut self, clean_shutdowns: &CleanShutdownHistory, generation: Generation) {
        let has_crashed = numbering::latest_generation_of(self.range_start_seq)
            < clean_shutdowns.first_generation_of_clean_restarts(generation);
        self.generation = if has_crashed { Generation(0) } else { generation };
    }

    /// The minimum size of an encoded cursor, in bytes.
    pub(super) const MIN_ENCODED_BYTES: usize = 3;

    /// Encodes the cursor, with its sequence number as an offset from `base_seq`.
    pub(super) fn encode(&self, base_seq: u64, writer: &mut Writer) {
        writer.write_varint(self.last_read_seq - base_seq);
        writer.write_varint(
            (self.last_read_seq + 1 - self.range_start_seq) << 1 | u64::from(self.is_gap_reported),
        );
        writer.write_varint(self.generation.0);
    }

    pub(super) fn decode(base_seq: u64, reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let last_read_seq =
            base_seq.checked_add(reader.read_varint()?).filter(|last_read_seq| *last_read_seq < 1 << 62);
        let length_and_flag = reader.read_varint()?;
        let range_start =
            last_read_seq.and_then(|last_read_seq| (last_read_seq + 1).checked_sub(length_and_flag >> 1));
        let (last_read_seq, range_start) =
            last_read_seq.zip(range_start).ok_or(WireError::Malformed("an invalid subscription position"))?;
        let generation = Generation(reader.read_varint()?);
        Ok(Self {
            range_start_seq: range_start,
            last_read_seq,
            generation,
            is_gap_reported: length_and_flag & 1 != 0,
            last_read_at: WallClock(0),
        })
    }
}

/// The position of a topic reader just after a delivered message or gap. Any two `DeliveryCursor`s compare
/// equal, so that the position does not affect the equality of deliveries.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DeliveryCursor(pub TopicCursor);

impl PartialEq for DeliveryCursor {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for DeliveryCursor {}
