//! What the data directory needs of a disk, and the disk of this machine.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use super::fsync;

/// The files of a directory, by name. Tests use a disk in memory instead, which can be full or lose its power at any
/// moment.
pub(crate) trait FileSystem: fmt::Debug + Send + Sync {
    /// The content of a file. `None` if the file does not exist.
    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>>;

    /// How many bytes a file has. None if it does not exist.
    fn len(&self, file: &str) -> io::Result<usize>;

    /// Writes `bytes` in place, from `at` on. Returns once they are safe. The file is created if it does not exist. It
    /// never gets shorter, so that it keeps the room that it once had.
    fn write(&self, file: &str, at: usize, bytes: &[u8]) -> io::Result<()>;

    /// Overwrites the start of a file, like [`write`](Self::write), but does not wait for the disk. The bytes survive the
    /// end of the process. A power cut may lose or tear them.
    fn write_unsynced(&self, file: &str, bytes: &[u8]) -> io::Result<()>;

    /// Renames a file, and replaces the file that had the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file, if it exists.
    fn remove(&self, file: &str) -> io::Result<()>;

    /// Returns once all changes of names are safe.
    fn sync_directory(&self) -> io::Result<()>;
}

/// A directory of this machine.
#[derive(Debug)]
pub(crate) struct OsDirectory(pub(crate) PathBuf);

impl OsDirectory {
    fn open_for_writing(&self, file: &str) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(false).open(self.0.join(file))
    }
}

impl FileSystem for OsDirectory {
    fn read(&self, file: &str) -> io::Result<Option<Vec<u8>>> {
        none_if_missing(fs::read(self.0.join(file)))
    }

    fn len(&self, file: &str) -> io::Result<usize> {
        let found = none_if_missing(fs::metadata(self.0.join(file)))?;
        Ok(found.map_or(0, |found| usize::try_from(found.len()).unwrap_or(usize::MAX)))
    }

    fn write(&self, file: &str, at: usize, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.open_for_writing(file)?;
        file.seek(SeekFrom::Start(at as u64))?;
        file.write_all(bytes)?;
        fsync::sync_data(&file)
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

/// Creates `dir`, with the directories above it that do not exist. Each is new in another one, which is then given to
/// `sync`: without that, a power cut could take all that was saved in `dir`.
pub(super) fn create_dir_durably(dir: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let all = dir.ancestors().filter(|dir| !dir.as_os_str().is_empty());
    let new: Vec<_> = all.take_while(|dir| !dir.exists()).collect();
    fs::create_dir_all(dir)?;
    let above = |dir: &Path| match dir.parent() {
        Some(above) if !above.as_os_str().is_empty() => above.to_owned(),
        _ => PathBuf::from("."),
    };
    new.into_iter().try_for_each(|dir| sync(&above(dir)))
}

/// Returns a function that adds the name of `file` to an error, since the system's errors name no file.
pub(super) fn with_file_context(file: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{file}: {error}"))
}

/// Whether a failed read says something about the file, and not about the permissions or resources of this process.
pub(super) fn is_file_damage(error: &io::Error) -> bool {
    // std has no error kind for these two, and all Unix systems number them alike.
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    let lacks_descriptors = cfg!(unix) && matches!(error.raw_os_error(), Some(ENFILE | EMFILE));
    !lacks_descriptors
        && !matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::OutOfMemory)
}

/// Turns the error for a missing file into `None`.
fn none_if_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn a_new_directory_is_safe_with_all_that_is_above_it() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path();
        let synced = RefCell::new(Vec::new());
        for _ in 0..2 {
            let note = |dir: &Path| fsync::sync_dir(dir).map(|()| synced.borrow_mut().push(dir.to_owned()));
            create_dir_durably(&top.join("a/b"), note).unwrap();
        }
        assert_eq!(synced.take(), [top.join("a"), top.to_owned()]);
    }
}
