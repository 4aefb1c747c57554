//! The lock that keeps other nodes, in this process or another, out of a data directory.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use super::LOCK_FILE;
use super::file_system::{FileSystem, OsDirectory};
use crate::runtime::resource_reservations::{ExclusiveResource, ResourceReservation};

/// The length of the lock file once the journal has been preallocated.
const PREALLOCATED_MARK_LEN: u64 = 2;

/// An exclusive lock on a directory, held until it is dropped.
#[derive(Debug)]
pub(super) struct DirectoryLock {
    dir: OsDirectory,
    file: Mutex<File>,
    _reservation: ResourceReservation,
}

impl DirectoryLock {
    pub(super) fn acquire(dir: &Path) -> Result<Self, TryLockError> {
        let dir = OsDirectory(dir.to_owned());
        let file = Mutex::new(open_and_lock(&dir)?);
        Ok(Self { _reservation: ExclusiveResource::directory(&dir.0).reserve(), dir, file })
    }

    /// Returns whether the locked file has been deleted or replaced, so that it no longer excludes anyone.
    pub(super) fn is_lost(&self) -> bool {
        match self.dir.0.join(LOCK_FILE).metadata() {
            #[cfg(unix)]
            Ok(current) => {
                use std::os::unix::fs::MetadataExt as _;
                self.file()
                    .metadata()
                    .is_ok_and(|locked| (locked.dev(), locked.ino()) != (current.dev(), current.ino()))
            }
            #[cfg(not(unix))]
            Ok(_) => false,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Acquires the lock again if it is lost. Fails if another node has acquired it in the meantime.
    pub(super) fn renew(&self) -> io::Result<()> {
        if !self.is_lost() {
            return Ok(());
        }
        let mut file = self.file();
        // On a file system whose inode numbers change, the old file may be the current one after all.
        let _ = file.unlock();
        *file = open_and_lock(&self.dir).map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other(
                "another node has started in this data directory since its lock file was deleted: stop that node",
            ),
            TryLockError::Error(error) => error,
        })?;
        Ok(())
    }

    /// Lengthens the lock file, which shows later starts that the directory has been used.
    pub(super) fn mark_directory_used(&self, is_journal_preallocated: bool) {
        // This needs no disk space, and a failure only makes a loss of the other files harder to detect.
        let _ = self.file().set_len(if is_journal_preallocated { PREALLOCATED_MARK_LEN } else { 1 });
    }

    fn file(&self) -> MutexGuard<'_, File> {
        self.file.lock().expect("locking does not panic")
    }
}

/// Returns whether the last full save left a journal of at least its minimum size. Earlier releases do not tell.
pub(super) fn was_journal_preallocated(files: &dyn FileSystem) -> bool {
    files.len(LOCK_FILE).is_ok_and(|len| len as u64 == PREALLOCATED_MARK_LEN)
}

fn open_and_lock(dir: &OsDirectory) -> Result<File, TryLockError> {
    // The file is not truncated, because another node may hold its lock, which is mandatory on Windows.
    let file = dir.open_for_writing(LOCK_FILE).map_err(TryLockError::Error)?;
    file.try_lock()?;
    Ok(file)
}
