//! Writes a running node's files again after they were deleted.
//!
//! A journal is useless without its snapshot, and an emptied directory would look new at the next start.

use std::io;
use std::sync::atomic::Ordering;

use tidings_core::{SavePayload, SavedChanges, SavedState};

use super::state_format::StateFormat;
use super::{DirectoryLock, Disk, JOURNAL_FILE, STATE_SLOT_FILES};

/// What the files of the node's own state hold. It shares its keys and values with the protocol core, which hands
/// out the full state only when the journal is full.
#[derive(Debug)]
pub(super) struct SavedCopy {
    snapshot: SavedState,
    changes: Vec<SavedChanges>,
}

impl SavedCopy {
    fn merged(&self) -> SavedState {
        self.snapshot.clone().with_changes(self.changes.iter().cloned())
    }
}

impl<S: StateFormat> Disk<S> {
    /// Returns whether a file has been deleted since the last full save, so that the next save must be a full one.
    pub(crate) fn has_vanished_files(&self) -> bool {
        let is_missing =
            STATE_SLOT_FILES.into_iter().chain([JOURNAL_FILE]).any(|file| self.files.is_missing(file))
                || self.lock.as_ref().is_some_and(DirectoryLock::is_lost);
        let mut write_position = self.lock_write_position();
        if is_missing && !std::mem::replace(&mut write_position.has_vanished_files, true) {
            tracing::warn!(
                path = %self.dir.display(),
                "files were deleted from the data directory while the node was running, so it writes them again"
            );
        }
        write_position.has_vanished_files
    }
}

impl Disk {
    /// Returns whether the files were written again since the last call. The lists of other nodes may be gone too.
    pub(crate) fn take_restored_flag(&self) -> bool {
        self.was_restored.swap(false, Ordering::Relaxed)
    }

    /// Saves the node's own state, in full if files have vanished.
    pub(crate) fn save_own_state(&self, payload: SavePayload) -> io::Result<()> {
        let mut copy = self.own_state.lock().expect("saving does not panic");
        let has_vanished_files = self.has_vanished_files();
        let snapshot = match (payload, &mut *copy) {
            (SavePayload::Whole(state), _) => state,
            (SavePayload::Changes(_), None) => return Err(io::ErrorKind::InvalidInput.into()),
            (SavePayload::Changes(changes), Some(copy)) if has_vanished_files => {
                copy.merged().with_changes([changes])
            }
            (SavePayload::Changes(changes), Some(copy)) => {
                self.save_changes(&changes)?;
                copy.changes.push(changes);
                return Ok(());
            }
        };
        self.save(&snapshot)?;
        *copy = Some(SavedCopy { snapshot, changes: Vec::new() });
        Ok(())
    }

    /// Saves the node's own state again if files have vanished.
    pub(crate) fn restore_own_state(&self) -> io::Result<()> {
        let mut copy = self.own_state.lock().expect("saving does not panic");
        if let Some(copy) = &mut *copy
            && self.has_vanished_files()
        {
            *copy = SavedCopy { snapshot: copy.merged(), changes: Vec::new() };
            self.save(&copy.snapshot)?;
        }
        Ok(())
    }
}
