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
/// The same for the size of this node's writes.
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
}

impl Saves {
    pub(super) fn new(has_disk: bool) -> Self {
        Self {
            has_disk,
            staged: Vec::new(),
            unsaved: Some(Vec::new()),
            merged_count: 0,
            saved_count: 0,
            running: None,
            retry_at: None,
        }
    }

    /// Records that `entry` has been merged.
    pub(super) fn queue(&mut self, entry: &SharedEntry) {
        if self.has_disk {
            self.merged_count += 1;
            self.unsaved.take_if(|unsaved| unsaved.len() >= MAX_LISTED_ENTRIES);
            if let Some(unsaved) = &mut self.unsaved {
                unsaved.push(entry.clone());
            }
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.retry_at.is_some()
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
        self.running.as_ref().is_some_and(|save| now >= save.overdue_at)
            && self.retry_at.replace(now).is_none()
    }

    /// Starts a save if one is due. Only a holder passes its `store`, because a saved part of the store would pass for
    /// all of it after a restart.
    pub(super) fn start(&mut self, store: Option<&SharedStore>, now: Moment) -> Option<SharedSave> {
        let has_changes = !self.staged.is_empty() || store.is_some() && !self.has_saved(self.mark());
        if self.running.is_some() || !self.retry_at.map_or(has_changes, |retry_at| retry_at <= now) {
            return None;
        }
        let written_len: usize = self.staged.iter().map(|write| write.batch.encoded_len).sum();
        let merged = if store.is_some() { self.unsaved.replace(Vec::new()) } else { Some(Vec::new()) };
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
        });
        Some(save)
    }

    /// Ends the running save. Returns the writes that it has saved or, after a failure, all staged writes.
    pub(super) fn finish(&mut self, is_saved: bool, retry_at: Moment) -> Vec<Write> {
        let Some(save) = self.running.take() else { return Vec::new() };
        self.retry_at = (!is_saved).then_some(retry_at);
        if !is_saved {
            self.unsaved = None;
            return std::mem::take(&mut self.staged);
        }
        self.saved_count = save.merged_count;
        self.staged.drain(..save.write_count).collect()
    }
}
