//! The journal: a write-ahead log of the changes since the full state was last written. With it, the cost of
//! a write does not depend on the size of the state.
//!
//! Each record is padded to whole blocks, so writing one never touches an earlier record. A record belongs to
//! the state with one sequence number, and records of earlier states are overwritten. The file is
//! preallocated, so on a full disk there is either room for a record, or the full state is written instead.
//!
//! The journal alone cannot show that its last records are lost, because the rest looks like a shorter
//! journal. The file `journal.count` therefore stores the number of records. It is updated after a record is
//! durable and before the write is acknowledged, but is not synced. The count is thus exact after `kill -9`,
//! and never too high after a power cut. Earlier releases neither read nor write it.
//!
//! A power cut can leave a blank journal without a valid count, but cannot shorten a preallocated journal. The
//! length of the lock file records the preallocation, so truncating both files does not go unnoticed.

use std::{io, iter};

use super::file_formats;
use super::file_system::FileSystem;
use super::lock::was_journal_preallocated;
use super::state_format::StateFormat;

pub(crate) const JOURNAL_FILE: &str = "journal";
pub(super) const RECORD_COUNT_FILE: &str = "journal.count";

/// The size of a disk block, which the disk writes as one unit, in bytes.
const BLOCK_BYTES: usize = 4_096;
/// The minimum size to which the journal file is preallocated, in bytes.
pub(super) const MIN_JOURNAL_BYTES: usize = if cfg!(test) { 4 * BLOCK_BYTES } else { 64 * BLOCK_BYTES };

/// The write position in the journal, which logs the changes since the latest snapshot of the state.
#[derive(Debug)]
pub(super) struct Journal {
    /// The sequence number of the state snapshot to which this journal's changes apply.
    snapshot_sequence: u64,
    record_count: u32,
    /// The file offset at which the next record starts.
    next_record_offset: usize,
    /// The file offset at which the usable space ends.
    end_offset: usize,
}

/// Whether replaying the journal recovered all changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalIntegrity {
    Intact,
    /// The journal ends with a damaged or missing record, which may belong to a write that was never
    /// acknowledged.
    TornEnd,
    /// Records that had been durable are missing or damaged.
    RecordsLost,
}

impl Journal {
    /// Starts an empty journal for changes to the state snapshot numbered `sequence`. `state_len` is that
    /// snapshot's encoded size in bytes. If the disk has no room to extend the file, the journal uses the
    /// file's current size.
    pub(super) fn create(files: &dyn FileSystem, sequence: u64, state_len: usize) -> io::Result<Self> {
        let current_len = files.len(JOURNAL_FILE)?;
        // A larger state takes longer to rewrite, so it gets a larger journal and is rewritten less often.
        let target_len = state_len.next_multiple_of(BLOCK_BYTES).max(MIN_JOURNAL_BYTES);
        let missing = (current_len..target_len).step_by(BLOCK_BYTES);
        let mut zeros = missing.map(|offset| vec![0; BLOCK_BYTES.min(target_len - offset)]);
        let has_target_len =
            current_len >= target_len || files.write_chunks(JOURNAL_FILE, current_len, &mut zeros).is_ok();
        let file_len = if has_target_len { current_len.max(target_len) } else { current_len };
        let journal = Self {
            snapshot_sequence: sequence,
            record_count: 0,
            next_record_offset: 0,
            end_offset: file_len.min(target_len) / BLOCK_BYTES * BLOCK_BYTES,
        };
        journal.save_record_count(files);
        Ok(journal)
    }

    /// Returns the maximum size of the next record's body, in bytes.
    pub(super) fn remaining_capacity(&self) -> usize {
        (self.end_offset - self.next_record_offset).saturating_sub(file_formats::RECORD_OVERHEAD_BYTES)
    }

    /// Returns whether the file has at least its minimum size.
    pub(super) fn is_preallocated(&self) -> bool {
        self.end_offset >= MIN_JOURNAL_BYTES
    }

    /// Returns whether the journal has no records.
    pub(super) fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Appends a record, which is durable once this returns.
    pub(super) fn append(&mut self, files: &dyn FileSystem, body: &[u8]) -> io::Result<()> {
        let mut record = file_formats::encode_journal_record(self.snapshot_sequence, self.record_count, body);
        record.resize(record.len().next_multiple_of(BLOCK_BYTES), 0);
        if self.next_record_offset + record.len() > self.end_offset {
            return Err(io::ErrorKind::StorageFull.into());
        }
        files.write(JOURNAL_FILE, self.next_record_offset, &record)?;
        self.next_record_offset += record.len();
        self.record_count += 1;
        self.save_record_count(files);
        Ok(())
    }

    /// Saves the number of journal records in [`RECORD_COUNT_FILE`], so that recovery can detect lost
    /// records. A failure is only logged, because the records are already durable and a count that is too low
    /// only makes damage harder to detect.
    fn save_record_count(&self, files: &dyn FileSystem) {
        let count_bytes = file_formats::encode_checksummed_file(&file_formats::encode_record_count(
            self.snapshot_sequence,
            self.record_count,
        ));
        if let Err(error) = files.write_unsynced(RECORD_COUNT_FILE, &count_bytes) {
            tracing::debug!(%error, "cannot save the record count of the journal (the log of recent writes); the writes \
                 themselves are saved");
        }
    }
}

/// Reads the sequence number of a state snapshot, and the saved count of the journal records that follow it. Both
/// are lower bounds, because the file can lag behind the journal. Returns `None` if the file is not valid.
fn load_record_count(files: &dyn FileSystem) -> Option<(u64, u32)> {
    let bytes = files.read(RECORD_COUNT_FILE).ok()??;
    file_formats::decode_record_count(file_formats::decode_checksummed_file(&bytes)?)
}

/// Returns the highest sequence number that the count or the journal, whose contents are `bytes`, refers to. Both are
/// written after their snapshot is durable, so an older snapshot has lost writes.
pub(super) fn latest_sequence(files: &dyn FileSystem, bytes: &[u8]) -> u64 {
    let recorded = file_formats::decode_record_header(bytes)
        .map(|(sequence, ..)| sequence)
        .filter(|sequence| file_formats::decode_journal_record(bytes, *sequence, 0).is_some());
    recorded.max(load_record_count(files).map(|(sequence, _)| sequence)).unwrap_or_default()
}

/// Zeroes the journal file, whose contents are `bytes`, unless its records belong to the state snapshot with
/// the number `sequence`.
///
/// Sequence numbers are reused after both state files were damaged or replaced by older copies. Leftover
/// records could then be applied to the wrong snapshot.
pub(super) fn zero_if_from_other_snapshot(
    files: &dyn FileSystem,
    bytes: &[u8],
    sequence: u64,
) -> io::Result<()> {
    let is_blank = bytes.chunks(BLOCK_BYTES).all(|block| *block == [0; BLOCK_BYTES][..block.len()]);
    if is_blank || file_formats::decode_journal_record(bytes, sequence, 0).is_some() {
        return Ok(());
    }
    files.write(JOURNAL_FILE, 0, &vec![0; bytes.len()])
}

/// Applies the journal's changes to `state`, stopping at the first damaged record. Also returns whether any
/// records appear to be lost.
///
/// `bytes` are the contents of the journal file, and `sequence` is the sequence number of `state`.
pub(super) fn replay<S: StateFormat>(
    files: &dyn FileSystem,
    bytes: &[u8],
    sequence: u64,
    state: S,
) -> (S, JournalIntegrity) {
    let mut remaining = bytes;
    let mut index = 0;
    let state = state.apply(iter::from_fn(|| {
        let body = file_formats::decode_journal_record(remaining, sequence, index)?;
        let change = S::decode_changes(body)?;
        let padded_len = (file_formats::RECORD_OVERHEAD_BYTES + body.len()).next_multiple_of(BLOCK_BYTES);
        remaining = remaining.get(padded_len..).unwrap_or_default();
        index += 1;
        Some(change)
    }));
    let count = load_record_count(files);
    let saved_count =
        count.filter(|(counted_sequence, _)| *counted_sequence == sequence).map(|(_, count)| count);
    let is_truncated_with_count =
        count.is_none() && bytes.len() < MIN_JOURNAL_BYTES && was_journal_preallocated(files);
    // Records are written in order, so a record after the damaged one proves that the damaged one was once
    // intact.
    let is_later_record = |block: &[u8]| {
        file_formats::decode_record_header(block)
            .is_some_and(|header| header.0 == sequence && header.1 > index)
    };
    // Without a count or a mark, the only sign of truncation is a file that is below its preallocated size and ends
    // with its last record.
    let looks_truncated = saved_count.is_none()
        && index > 0
        && bytes.len() < MIN_JOURNAL_BYTES
        && remaining.len() < BLOCK_BYTES;
    let integrity = if saved_count.is_some_and(|saved_count| saved_count > index)
        || remaining.chunks(BLOCK_BYTES).any(is_later_record)
        || is_truncated_with_count
        || latest_sequence(files, bytes) > sequence
    {
        JournalIntegrity::RecordsLost
    } else if looks_truncated || starts_with_damaged_single_block_record(remaining, sequence, index) {
        JournalIntegrity::TornEnd
    } else {
        JournalIntegrity::Intact
    };
    (state, integrity)
}

/// Returns whether the undecodable `bytes` start with the header of record `index`, and that record fits in
/// one block.
///
/// Only a power cut or disk damage can break a single-block record. A longer record can also be broken by
/// `kill -9` during the write.
fn starts_with_damaged_single_block_record(bytes: &[u8], sequence: u64, index: u32) -> bool {
    file_formats::decode_record_header(bytes).is_some_and(|(found_sequence, found_index, len)| {
        (found_sequence, found_index) == (sequence, index)
            && len as usize <= BLOCK_BYTES - file_formats::RECORD_OVERHEAD_BYTES
    })
}
