//! The journal: what changed since the whole state was written. So a write costs the same however large the state is.
//!
//! Each record fills blocks of its own. So writing one never touches those before it. A record belongs to the state of
//! one sequence number, and those of an earlier one are overwritten. The file is as long as it may get before the first
//! record is written: on a disk that is full, there is either room for a record, or the state is written whole.
//!
//! The journal alone can't show that its last records are gone: what remains looks like a shorter journal. So the file
//! `journal.count` says how many records there are. It is updated after a record is safe and before the write is
//! acknowledged, without a sync of its own. It is therefore exact after `kill -9`, and never too high after a power cut.
//! Earlier releases neither read nor write it.

use std::io;

use tidings_core::{SavedChanges, SavedState};

use super::files::FileSystem;
use super::format;

pub(super) const JOURNAL_FILE: &str = "journal";
pub(super) const RECORD_COUNT_FILE: &str = "journal.count";

/// What a disk writes at once.
const BLOCK_BYTES: usize = 4_096;
/// How long the journal is at least.
const MIN_JOURNAL_BYTES: usize = if cfg!(test) { 4 * BLOCK_BYTES } else { 64 * BLOCK_BYTES };

/// The journal of the state that was written last.
#[derive(Debug)]
pub(super) struct Journal {
    /// The sequence number of that state.
    sequence: u64,
    record_count: u32,
    /// Where the next record begins, and where the file ends.
    next_offset: usize,
    end_offset: usize,
}

/// Whether a replay found all changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalIntegrity {
    Intact,
    /// The journal ends in an unexpected way, which may be a write that was never acknowledged.
    TornEnd,
    /// Records that were safe once are missing or damaged.
    RecordsLost,
}

impl Journal {
    /// The journal of the state `sequence`, which is `len` bytes long. If there is no room for the file to grow, it stays
    /// as long as it is.
    pub(super) fn create(files: &dyn FileSystem, sequence: u64, len: usize) -> io::Result<Self> {
        let is = files.len(JOURNAL_FILE)?;
        // A longer state is written again more rarely, since that takes longer.
        let wanted = len.next_multiple_of(BLOCK_BYTES).max(MIN_JOURNAL_BYTES);
        let has_grown = is >= wanted || files.write(JOURNAL_FILE, is, &vec![0; wanted - is]).is_ok();
        let end = if has_grown { is.max(wanted) } else { is };
        let journal = Self {
            sequence,
            record_count: 0,
            next_offset: 0,
            end_offset: end.min(wanted) / BLOCK_BYTES * BLOCK_BYTES,
        };
        journal.save_record_count(files);
        Ok(journal)
    }

    /// How many bytes the next record may have.
    pub(super) fn remaining_capacity(&self) -> usize {
        (self.end_offset - self.next_offset).saturating_sub(format::RECORD_OVERHEAD_BYTES)
    }

    /// Whether there is any record.
    pub(super) fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Adds a record. Once this returns, it is safe.
    pub(super) fn append(&mut self, files: &dyn FileSystem, body: &[u8]) -> io::Result<()> {
        let mut record = format::encode_record(self.sequence, self.record_count, body);
        record.resize(record.len().next_multiple_of(BLOCK_BYTES), 0);
        if self.next_offset + record.len() > self.end_offset {
            return Err(io::ErrorKind::StorageFull.into());
        }
        files.write(JOURNAL_FILE, self.next_offset, &record)?;
        self.next_offset += record.len();
        self.record_count += 1;
        self.save_record_count(files);
        Ok(())
    }

    /// A failure refuses no write: the records are safe, and a count that is too low only makes damage harder to see.
    fn save_record_count(&self, files: &dyn FileSystem) {
        let count = format::add_checksum(&format::encode_record_count(self.sequence, self.record_count));
        if let Err(error) = files.write_unsynced(RECORD_COUNT_FILE, &count) {
            tracing::debug!(%error, "the journal's record count could not be saved");
        }
    }
}

/// How many records were saved after the state `sequence`, at least. `None` if that is unknown.
fn load_record_count(files: &dyn FileSystem, sequence: u64) -> Option<u32> {
    let bytes = files.read(RECORD_COUNT_FILE).ok()??;
    let (counted_sequence, records) = format::decode_record_count(format::verify_checksum(&bytes)?)?;
    (counted_sequence == sequence).then_some(records)
}

/// Overwrites the journal, which has `bytes`, if it does not follow the state `sequence`. Sequence numbers are used again
/// after both slots were damaged, or replaced by older ones: what is left here would then follow a state that it does not
/// belong to.
pub(super) fn clear_if_stale(files: &dyn FileSystem, bytes: &[u8], sequence: u64) -> io::Result<()> {
    let is_blank = bytes.chunks(BLOCK_BYTES).all(|block| *block == [0; BLOCK_BYTES][..block.len()]);
    if is_blank || format::decode_record(bytes, sequence, 0).is_some() {
        return Ok(());
    }
    files.write(JOURNAL_FILE, 0, &vec![0; bytes.len()])
}

/// Applies the changes in the journal, which has `bytes`, to the state `saved`, which was written as `sequence`. Stops at
/// the first record that is not whole.
pub(super) fn replay(
    files: &dyn FileSystem,
    bytes: &[u8],
    sequence: u64,
    saved: SavedState,
) -> (SavedState, JournalIntegrity) {
    let mut blocks = bytes;
    let mut changes: Vec<SavedChanges> = Vec::new();
    let mut index = 0;
    while let Some(body) = format::decode_record(blocks, sequence, index)
        && let Some(change) = format::decode_changes(body)
    {
        let len = (format::RECORD_OVERHEAD_BYTES + body.len()).next_multiple_of(BLOCK_BYTES);
        blocks = blocks.get(len..).unwrap_or_default();
        changes.push(change);
        index += 1;
    }
    let count = load_record_count(files, sequence);
    // Records are written one after the other. So there is one after a damaged one only if that was whole once.
    let is_later =
        |block: &[u8]| format::decode_record_header(block).is_some_and(|of| of.0 == sequence && of.1 > index);
    // Without a count, the only sign of truncation is a file that is shorter than it was made, and ends with its records.
    let looks_truncated =
        count.is_none() && index > 0 && bytes.len() < MIN_JOURNAL_BYTES && blocks.len() < BLOCK_BYTES;
    let integrity = if count.is_some_and(|count| count > index) || blocks.chunks(BLOCK_BYTES).any(is_later) {
        JournalIntegrity::RecordsLost
    } else if looks_truncated || starts_with_broken_block(blocks, sequence, index) {
        JournalIntegrity::TornEnd
    } else {
        JournalIntegrity::Intact
    };
    (saved.with_changes(changes), integrity)
}

/// Whether `bytes`, which replay could not use, start with the record `index` and that fits one block. Only a power cut
/// or damage breaks such a record, whereas `kill -9` can interrupt the write of a longer one.
fn starts_with_broken_block(bytes: &[u8], sequence: u64, index: u32) -> bool {
    format::decode_record_header(bytes).is_some_and(|(found_sequence, found_index, len)| {
        (found_sequence, found_index) == (sequence, index)
            && len as usize <= BLOCK_BYTES - format::RECORD_OVERHEAD_BYTES
    })
}
