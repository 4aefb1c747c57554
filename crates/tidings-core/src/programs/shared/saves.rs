//! Tracks which entries have yet to reach the disk (SK7). One save runs at a time.

use std::time::Duration;

use super::confirmations::Write;
use crate::types::shared::batch::SharedBatch;
use crate::types::shared::entry::SharedEntry;
use crate::types::shared::store::SharedStore;
use crate::types::time::Moment;

/// The time after which a running save of a small store counts as a failure of the disk.
const HANG_TIMEOUT: Duration = Duration::from_secs(3);
/// The slowest rate at which a working disk saves a whole store.
const MIN_BYTES_PER_MILLISECOND: usize = 10 << 10;
/// The number of merged entries beyond which the next save is one of the whole store.
const MAX_LISTED_ENTRIES: usize = 8_192;
/// The same for their size, and for that of this node's writes.
const MAX_LISTED_BYTES: usize = 4 << 20;

/// A request to save the shared keys, from [`poll_shared_save`](crate::Gossiper::poll_shared_save).
///
/// Either add the [`changes`](Self::changes) to what the disk has, or replace that with [`after`](Self::after). The
/// save must take effect whole or not at all.
#[derive(Debug, Clone)]
pub struct SharedSave {
    store: SharedStore,
    merged: Option<Vec<SharedEntry>>,
    written: Vec<SharedBatch>,
}

impl SharedSave {
    /// Returns the entries that the disk lacks, or `None` if the whole store has to be saved.
    pub fn changes(&self) -> Option<impl Iterator<Item = &SharedEntry>> {
        Some(self.merged.as_ref()?.iter().chain(self.written_entries()))
    }

    /// Returns what the disk may hold if the save fails, which excludes this node's new writes.
    #[must_use]
    pub fn before(&self) -> &SharedStore {
        &self.store
    }

    /// Returns all that the disk has to hold. This takes time after a large write.
    #[must_use]
    pub fn after(&self) -> SharedStore {
        let mut store = self.store.clone();
        store.extend(self.written_entries().cloned());
        store
    }

    /// Returns whether there is no entry at all, as in a retry by a node that has no store yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.store.is_empty() && self.written_entries().next().is_none()
    }

    fn written_entries(&self) -> impl Iterator<Item = &SharedEntry> {
        self.written.iter().flat_map(|batch| batch.entries.iter())
    }
}

#[derive(Debug)]
pub(super) struct Saves {
    pub has_disk: bool,
    /// This node's writes, which enter the store only once they are saved.
    pub staged: Vec<Write>,
    /// The merged entries that are not part of any save yet, or `None` if they are too many to list.
    unsaved: Option<Vec<SharedEntry>>,
    unsaved_bytes: usize,
    /// The number of entries that were merged, and of those that are on disk.
    merged_count: u64,
    saved_count: u64,
    running: Option<RunningSave>,
    /// When to try again. It is `None` unless the disk is failing.
    retry_at: Option<Moment>,
}

#[derive(Debug)]
struct RunningSave {
    merged_count: u64,
    write_count: usize,
    overdue_at: Moment,
    is_hung: bool,
}

impl Saves {
    pub(super) fn new(has_disk: bool) -> Self {
        Self {
            has_disk,
            staged: Vec::new(),
            unsaved: Some(Vec::new()),
            unsaved_bytes: 0,
            merged_count: 0,
            saved_count: 0,
            running: None,
            retry_at: None,
        }
    }

    /// Records that `entry` has been merged.
    pub(super) fn queue(&mut self, entry: &SharedEntry) {
        self.merged_count += u64::from(self.has_disk);
        self.include(entry);
    }

    /// Adds `entry` to the next save, without causing one.
    pub(super) fn include(&mut self, entry: &SharedEntry) {
        if let Some(unsaved) = self.unsaved.as_mut().filter(|_| self.has_disk) {
            unsaved.push(entry.clone());
            self.unsaved_bytes += entry.encoded_len();
            self.unsaved.take_if(|unsaved| {
                unsaved.len() > MAX_LISTED_ENTRIES || self.unsaved_bytes > MAX_LISTED_BYTES
            });
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Returns whether to try saving `batch`. A deletion may be what a full disk needs.
    pub(super) fn accepts(&self, batch: &SharedBatch) -> bool {
        let is_deletion = batch.only_deletes() && !planted!(RefusesDeletionOnFullDisk);
        !self.is_failing() || is_deletion && self.running.as_ref().is_none_or(|save| !save.is_hung)
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns a mark of all that has been merged, for [`has_saved`](Self::has_saved).
    pub(super) fn mark(&self) -> u64 {
        self.merged_count
    }

    pub(super) fn has_saved(&self, mark: u64) -> bool {
        self.saved_count >= mark
    }

    /// Returns whether the running save has just become overdue.
    pub(super) fn check_for_hang(&mut self, now: Moment) -> bool {
        let Some(save) = self.running.as_mut().filter(|save| now >= save.overdue_at) else { return false };
        save.is_hung = true;
        self.retry_at.replace(now).is_none()
    }

    /// Starts a save if one is due. Only a holder passes its `store`, because a saved part of the store would pass for
    /// all of it after a restart.
    pub(super) fn start(&mut self, store: Option<&SharedStore>, now: Moment) -> Option<SharedSave> {
        let has_merged = store.is_some() && !self.has_saved(self.mark());
        let is_due = !self.staged.is_empty() || self.retry_at.map_or(has_merged, |retry_at| retry_at <= now);
        if self.running.is_some() || !is_due {
            return None;
        }
        let written_len: usize = self.staged.iter().map(|write| write.batch.encoded_len).sum();
        let mut merged = Some(Vec::new());
        if store.is_some() {
            std::mem::swap(&mut merged, &mut self.unsaved);
            self.unsaved_bytes = 0;
        }
        let save = SharedSave {
            store: store.cloned().unwrap_or_default(),
            merged: merged.filter(|_| written_len <= MAX_LISTED_BYTES),
            written: self.staged.iter().map(|write| write.batch.clone()).collect(),
        };
        let len = save.store.encoded_len() + written_len;
        self.running = Some(RunningSave {
            merged_count: if store.is_some() { self.merged_count } else { self.saved_count },
            write_count: self.staged.len(),
            overdue_at: now + HANG_TIMEOUT + Duration::from_millis((len / MIN_BYTES_PER_MILLISECOND) as u64),
            is_hung: false,
        });
        Some(save)
    }

    /// Ends the running save. Returns the writes that it has saved. If it has failed to save one, it returns all that
    /// are staged.
    pub(super) fn finish(&mut self, is_saved: bool, retry_at: Moment) -> Vec<Write> {
        let Some(save) = self.running.take() else { return Vec::new() };
        self.retry_at = (!is_saved).then_some(retry_at);
        if !is_saved {
            self.unsaved = None;
            return if save.write_count == 0 { Vec::new() } else { std::mem::take(&mut self.staged) };
        }
        self.saved_count = save.merged_count;
        self.staged.drain(..save.write_count).collect()
    }
}
