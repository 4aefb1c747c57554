//! Tracks which records have yet to reach the disk (SK5). One save runs at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::SharedRecord;
use super::map::SharedMap;
use crate::types::key_value::Key;
use crate::types::time::Moment;

/// The time after which a running save counts as a failure of the disk.
const HANG_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Saves {
    pub has_disk: bool,
    /// This node's writes, which enter the map only once they are saved.
    pub staged: BTreeMap<Key, SharedRecord>,
    /// The keys whose merged records are not part of any save yet.
    unsaved: BTreeSet<Key>,
    running: Option<Save>,
    /// The map's index when the last successful save began.
    saved_index: u64,
    /// When to try again. It is `None` unless the disk is failing.
    retry_at: Option<Moment>,
}

#[derive(Debug)]
pub(super) struct Save {
    pub merged: Vec<SharedRecord>,
    pub written: Vec<SharedRecord>,
    index: u64,
    started_at: Moment,
}

impl Saves {
    pub(super) fn new(has_disk: bool, saved_index: u64) -> Self {
        Self {
            has_disk,
            staged: BTreeMap::new(),
            unsaved: BTreeSet::new(),
            running: None,
            saved_index,
            retry_at: None,
        }
    }

    /// Records that `key` has changed by a merge. Returns `false` if the node has no disk.
    pub(super) fn queue(&mut self, key: &Key) -> bool {
        if self.has_disk {
            self.unsaved.insert(key.clone());
        }
        self.has_disk
    }

    pub(super) fn is_failing(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Returns whether the disk has all that the map had at `index`.
    pub(super) fn has_saved(&self, index: u64) -> bool {
        self.saved_index >= index || self.unsaved.is_empty() && self.running.is_none()
    }

    /// Returns whether the running save has just become overdue.
    pub(super) fn check_for_hang(&mut self, now: Moment) -> bool {
        self.running.as_ref().is_some_and(|save| now.since(save.started_at) >= HANG_TIMEOUT)
            && self.retry_at.replace(now).is_none()
    }

    /// Starts a save if one is due, and returns its records. A retry may have none.
    pub(super) fn start(
        &mut self,
        map: &SharedMap,
        is_holder: bool,
        now: Moment,
    ) -> Option<Vec<SharedRecord>> {
        let has_changes = !self.staged.is_empty() || is_holder && !self.unsaved.is_empty();
        if self.running.is_some() || !self.retry_at.map_or(has_changes, |retry_at| retry_at <= now) {
            return None;
        }
        let written = self.staged.values().cloned().collect();
        let mut save = Save { merged: Vec::new(), written, index: self.saved_index, started_at: now };
        if is_holder {
            save.merged =
                std::mem::take(&mut self.unsaved).iter().filter_map(|key| map.get(key).cloned()).collect();
            save.index = map.index();
        }
        let records = [&save.merged[..], &save.written].concat();
        self.running = Some(save);
        Some(records)
    }

    /// Ends the running save, and returns it if it succeeded. A failure drops all staged writes.
    pub(super) fn finish(&mut self, is_saved: bool, retry_at: Moment) -> Option<Save> {
        let save = self.running.take()?;
        self.retry_at = (!is_saved).then_some(retry_at);
        if !is_saved {
            self.staged.clear();
            self.unsaved.extend(save.merged.iter().map(|record| record.key().clone()));
            return None;
        }
        self.saved_index = save.index;
        self.staged.retain(|_, record| save.written.binary_search(record).is_err());
        Some(save)
    }
}
