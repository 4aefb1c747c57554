//! Durable file operations in the data directory: atomic replacement, and `fsync` of files and directories.
//!
//! The saved services and the history of nodes are written with these functions.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use rustix::io::Errno;

/// Atomically replaces the content of the file at `path`. Once this returns, the content survives a crash of
/// the machine.
pub(crate) fn replace_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let temp_path = path.with_extension("new");
    let mut temp_file = File::create(&temp_path)?;
    temp_file.write_all(content)?;
    sync_data(&temp_file)?;
    fs::rename(&temp_path, path)?;
    sync_parent_directory(path)
}

/// Flushes the content and the length of `file` to the disk.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    fall_back_to_plain_fsync(file.sync_data(), file)
}

/// Syncs the directory that contains `path`, so that a file that was created or renamed survives a crash of
/// the machine.
///
/// Some file systems cannot sync a directory. Like PostgreSQL, this function ignores that error, because
/// nothing more can be done.
pub(crate) fn sync_parent_directory(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let sync_result = File::open(parent).and_then(|dir| fall_back_to_plain_fsync(dir.sync_all(), &dir));
    match sync_result {
        Err(error) if is_sync_unsupported(&error) || error.kind() == io::ErrorKind::PermissionDenied => {
            Ok(())
        }
        sync_result => sync_result,
    }
}

/// Creates `dir` and its missing ancestors, so that they survive a crash of the machine.
pub(crate) fn create_directory_durably(dir: &Path) -> io::Result<()> {
    let missing_dirs: Vec<_> =
        dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).collect();
    fs::create_dir_all(dir)?;
    missing_dirs.into_iter().try_for_each(sync_parent_directory)
}

/// Retries with a plain `fsync` if `sync_result` says that syncing is unsupported.
///
/// On macOS, the standard library syncs with `F_FULLFSYNC`, which network file systems refuse although they
/// accept `fsync`.
fn fall_back_to_plain_fsync(sync_result: io::Result<()>, file: &File) -> io::Result<()> {
    match sync_result {
        Err(error) if is_sync_unsupported(&error) => Ok(rustix::fs::fsync(file)?),
        sync_result => sync_result,
    }
}

fn is_sync_unsupported(error: &io::Error) -> bool {
    let unsupported = [Errno::INVAL, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY];
    Errno::from_io_error(error).is_some_and(|errno| unsupported.contains(&errno))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn unsupported_directory_sync_is_not_an_error() {
        let error = File::open("/proc").and_then(|dir| dir.sync_all()).expect_err("procfs has no fsync");
        assert!(is_sync_unsupported(&error), "{error}");
        sync_parent_directory(Path::new("/proc/version")).expect("the refusal is ignored");
    }

    #[test]
    fn only_an_unsupported_sync_falls_back_to_plain_fsync() {
        let file = tempfile::tempfile().expect("a file");
        fall_back_to_plain_fsync(Err(Errno::NOTSUP.into()), &file).expect("fsync works");
        // After an I/O error, a second fsync could succeed although the data is lost.
        fall_back_to_plain_fsync(Err(Errno::IO.into()), &file).expect_err("the error is kept");
    }
}
