//! The file operations that the data directory needs, as a trait, and their implementation on the real file
//! system.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use super::{fsync, permissions};

const WRITE_BUFFER_BYTES: usize = 64 << 10;
/// The syncs of other files can have to wait for all unsynced data.
const MAX_UNSYNCED_BYTES: usize = 8 << 20;

/// Access by name to the files of one directory. Tests substitute an in-memory disk that can fill up or lose
/// power at any moment.
pub(crate) trait FileSystem: fmt::Debug + Send + Sync {
    /// Returns the contents of a file, or `None` if the file does not exist.
    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>>;

    /// Like [`read`](Self::read), but may stop after `len` bytes.
    fn read_start(&self, file: &str, _len: usize) -> io::Result<Option<Vec<u8>>> {
        self.read(file)
    }

    /// Returns the size of a file in bytes, or zero if the file does not exist.
    fn len(&self, file: &str) -> io::Result<usize>;

    /// Returns whether a file certainly does not exist.
    fn is_missing(&self, file: &str) -> bool;

    /// Overwrites a file in place, starting at `offset`, and returns once the bytes are durable. Creates the
    /// file if necessary. Never truncates, so that the file keeps the disk space that it once had.
    fn write(&self, file: &str, offset: usize, bytes: &[u8]) -> io::Result<()>;

    /// Like [`write`](Self::write), for more bytes than should be in memory at once. A failure does not leave the file
    /// longer.
    fn write_chunks(
        &self,
        file: &str,
        offset: usize,
        chunks: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> io::Result<()> {
        self.write(file, offset, &Vec::from_iter(chunks.flatten()))
    }

    /// Overwrites the start of a file like [`write`](Self::write), but without syncing. The bytes survive a
    /// crash of the process, but a power cut may lose or tear them.
    fn write_unsynced(&self, file: &str, bytes: &[u8]) -> io::Result<()>;

    /// Renames a file, replacing any file that already has the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file, if it exists.
    fn remove(&self, file: &str) -> io::Result<()>;

    /// Syncs the directory, so that all earlier creations, renames and removals are durable.
    fn sync_directory(&self) -> io::Result<()>;
}

/// A directory on the operating system's file system.
#[derive(Debug)]
pub(crate) struct OsDirectory(pub(crate) PathBuf);

impl OsDirectory {
    pub(super) fn open_for_writing(&self, file: &str) -> io::Result<File> {
        permissions::private_file().open(self.0.join(file))
    }
}

impl FileSystem for OsDirectory {
    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>> {
        none_if_missing(fs::read(self.0.join(file)))
    }

    fn read_start(&self, file: &str, len: usize) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = none_if_missing(File::open(self.0.join(file)))? else { return Ok(None) };
        let mut bytes = Vec::new();
        file.take(len as u64).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    fn len(&self, file: &str) -> io::Result<usize> {
        let metadata = none_if_missing(fs::metadata(self.0.join(file)))?;
        Ok(metadata.map_or(0, |metadata| usize::try_from(metadata.len()).unwrap_or(usize::MAX)))
    }

    fn is_missing(&self, file: &str) -> bool {
        matches!(self.0.join(file).try_exists(), Ok(false))
    }

    fn write(&self, file: &str, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.open_for_writing(file)?;
        file.seek(SeekFrom::Start(offset as u64))?;
        file.write_all(bytes)?;
        fsync::sync_data(&file)
    }

    fn write_chunks(
        &self,
        file: &str,
        offset: usize,
        chunks: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> io::Result<()> {
        let file = self.open_for_writing(file)?;
        let previous_len = file.metadata()?.len();
        write_and_sync(&file, offset, chunks).inspect_err(|_| {
            // The useless bytes would keep the disk full.
            let _ = file.set_len(previous_len);
        })
    }

    fn write_unsynced(&self, file: &str, bytes: &[u8]) -> io::Result<()> {
        self.open_for_writing(file)?.write_all(bytes)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.0.join(from), self.0.join(to))
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        none_if_missing(fs::remove_file(self.0.join(file))).map(|_| ())
    }

    fn sync_directory(&self) -> io::Result<()> {
        fsync::sync_dir(&self.0)
    }
}

fn write_and_sync(file: &File, offset: usize, chunks: impl Iterator<Item = Vec<u8>>) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, file);
    writer.seek(SeekFrom::Start(offset as u64))?;
    let mut unsynced_len = 0;
    for chunk in chunks {
        if unsynced_len >= MAX_UNSYNCED_BYTES {
            fsync::sync_data(file)?;
            unsynced_len = 0;
        }
        writer.write_all(&chunk)?;
        unsynced_len += chunk.len();
    }
    writer.flush()?;
    fsync::sync_data(file)
}

/// Creates `dir` and its missing ancestors, and calls `sync_dir` on the parent of each new directory. Without
/// those syncs, a power cut could lose `dir` and everything saved in it.
pub(super) fn create_dir_durably(dir: &Path, sync_dir: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let ancestors = dir.ancestors().filter(|dir| !dir.as_os_str().is_empty());
    let missing_dirs: Vec<_> = ancestors.take_while(|dir| !dir.exists()).collect();
    permissions::private_dir().recursive(true).create(dir)?;
    let parent_or_current = |dir: &Path| match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    };
    missing_dirs.into_iter().try_for_each(|dir| sync_dir(&parent_or_current(dir)))
}

/// Returns a function that adds the name of `file` to an error, because errors of the operating system do not
/// name the file.
pub(crate) fn add_file_name_context(file: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{file}: {error}"))
}

/// Returns whether a read error indicates a damaged file, rather than a lack of permissions or resources in
/// this process.
pub(super) fn indicates_damaged_file(error: &io::Error) -> bool {
    // std has no `ErrorKind` for these two errors, but they have the same numbers on all Unix systems.
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    let lacks_descriptors = cfg!(unix) && matches!(error.raw_os_error(), Some(ENFILE | EMFILE));
    // On Windows, a virus scanner or a backup program can keep others from reading an intact file.
    const ERROR_SHARING_VIOLATION: i32 = 32;
    const ERROR_LOCK_VIOLATION: i32 = 33;
    let is_in_use =
        cfg!(windows) && matches!(error.raw_os_error(), Some(ERROR_SHARING_VIOLATION | ERROR_LOCK_VIOLATION));
    !lacks_descriptors
        && !is_in_use
        && !matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::OutOfMemory)
}

/// Turns the error for a missing file into `None`.
fn none_if_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn syncs_the_parent_of_each_created_directory() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let synced_dirs = RefCell::new(Vec::new());
        for _ in 0..2 {
            let sync_and_record =
                |dir: &Path| fsync::sync_dir(dir).map(|()| synced_dirs.borrow_mut().push(dir.to_owned()));
            create_dir_durably(&root.join("a/b"), sync_and_record).unwrap();
        }
        assert_eq!(synced_dirs.take(), [root.join("a"), root.to_owned()]);
    }
}
