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

use tidings_core::{Saved, SavedChanges};

use super::files::Files;
use super::format;

pub(super) const JOURNAL: &str = "journal";
pub(super) const COUNT: &str = "journal.count";

/// What a disk writes at once.
const BLOCK: usize = 4_096;
/// How long the journal is at least.
const LEAST: usize = if cfg!(test) { 4 * BLOCK } else { 64 * BLOCK };

/// The journal of the state that was written last.
#[derive(Debug)]
pub(super) struct Journal {
    /// The sequence number of that state.
    sequence: u64,
    records: u32,
    /// Where the next record begins, and where the file ends.
    next: usize,
    end: usize,
}

/// Whether a replay found all changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Integrity {
    Intact,
    /// The journal ends in an unexpected way, which may be a write that was never acknowledged.
    Doubtful,
    /// Records that were safe once are missing or damaged.
    RecordsLost,
}

impl Journal {
    /// The journal of the state `sequence`, which is `len` bytes long. If there is no room for the file to grow, it stays
    /// as long as it is.
    pub(super) fn begin(files: &dyn Files, sequence: u64, len: usize) -> io::Result<Self> {
        let is = files.len(JOURNAL)?;
        // A longer state is written again more rarely, since that takes longer.
        let wanted = len.next_multiple_of(BLOCK).max(LEAST);
        let has_grown = is >= wanted || files.write(JOURNAL, is, &vec![0; wanted - is]).is_ok();
        let end = if has_grown { is.max(wanted) } else { is };
        let journal = Self { sequence, records: 0, next: 0, end: end.min(wanted) / BLOCK * BLOCK };
        journal.save_count(files);
        Ok(journal)
    }

    /// How many bytes the next record may have.
    pub(super) fn room(&self) -> usize {
        (self.end - self.next).saturating_sub(format::RECORD)
    }

    /// Whether there is any record.
    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Adds a record. Once this returns, it is safe.
    pub(super) fn add(&mut self, files: &dyn Files, body: &[u8]) -> io::Result<()> {
        let mut record = format::record(self.sequence, self.records, body);
        record.resize(record.len().next_multiple_of(BLOCK), 0);
        if self.next + record.len() > self.end {
            return Err(io::ErrorKind::StorageFull.into());
        }
        files.write(JOURNAL, self.next, &record)?;
        self.next += record.len();
        self.records += 1;
        self.save_count(files);
        Ok(())
    }

    /// A failure refuses no write: the records are safe, and a count that is too low only makes damage harder to see.
    fn save_count(&self, files: &dyn Files) {
        let count = format::sealed(&format::write_count(self.sequence, self.records));
        if let Err(error) = files.write_unsynced(COUNT, &count) {
            tracing::debug!(%error, "the journal's record count could not be saved");
        }
    }
}

/// How many records were saved after the state `sequence`, at least. `None` if that is unknown.
fn saved_count(files: &dyn Files, sequence: u64) -> Option<u32> {
    let bytes = files.read(COUNT).ok()??;
    let (counted_sequence, records) = format::read_count(format::opened(&bytes)?)?;
    (counted_sequence == sequence).then_some(records)
}

/// Overwrites the journal, which has `bytes`, if it does not follow the state `sequence`. Sequence numbers are used again
/// after both slots were damaged, or replaced by older ones: what is left here would then follow a state that it does not
/// belong to.
pub(super) fn forget_others(files: &dyn Files, bytes: &[u8], sequence: u64) -> io::Result<()> {
    let is_blank = bytes.chunks(BLOCK).all(|block| *block == [0; BLOCK][..block.len()]);
    if is_blank || format::open_record(bytes, sequence, 0).is_some() {
        return Ok(());
    }
    files.write(JOURNAL, 0, &vec![0; bytes.len()])
}

/// Applies the changes in the journal, which has `bytes`, to the state `saved`, which was written as `sequence`. Stops at
/// the first record that is not whole.
pub(super) fn replay(files: &dyn Files, bytes: &[u8], sequence: u64, saved: Saved) -> (Saved, Integrity) {
    let mut blocks = bytes;
    let mut changes: Vec<SavedChanges> = Vec::new();
    let mut index = 0;
    while let Some(body) = format::open_record(blocks, sequence, index)
        && let Some(change) = format::read_changes(body)
    {
        let len = (format::RECORD + body.len()).next_multiple_of(BLOCK);
        blocks = blocks.get(len..).unwrap_or_default();
        changes.push(change);
        index += 1;
    }
    let count = saved_count(files, sequence);
    // Records are written one after the other. So there is one after a damaged one only if that was whole once.
    let is_later = |block: &[u8]| format::record_of(block).is_some_and(|of| of.0 == sequence && of.1 > index);
    // Without a count, the only sign of truncation is a file that is shorter than it was made, and ends with its records.
    let looks_truncated = count.is_none() && index > 0 && bytes.len() < LEAST && blocks.len() < BLOCK;
    let integrity = if count.is_some_and(|count| count > index) || blocks.chunks(BLOCK).any(is_later) {
        Integrity::RecordsLost
    } else if looks_truncated || starts_with_broken_block(blocks, sequence, index) {
        Integrity::Doubtful
    } else {
        Integrity::Intact
    };
    (saved.after(changes), integrity)
}

/// Whether `bytes`, which replay could not use, start with the record `index` and that fits one block. Only a power cut
/// or damage breaks such a record, whereas `kill -9` can interrupt the write of a longer one.
fn starts_with_broken_block(bytes: &[u8], sequence: u64, index: u32) -> bool {
    format::record_of(bytes).is_some_and(|(found_sequence, found_index, len)| {
        (found_sequence, found_index) == (sequence, index) && len as usize <= BLOCK - format::RECORD
    })
}
