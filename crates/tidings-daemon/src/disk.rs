//! Durable file operations in the data directory.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use rustix::io::Errno;

/// Replaces the content of `file` atomically. Once this returns, the content survives a crash of the machine.
pub(crate) fn replace_atomically(file: &Path, content: &[u8]) -> io::Result<()> {
    let new = file.with_extension("new");
    let mut opened = File::create(&new)?;
    opened.write_all(content)?;
    sync_data(&opened)?;
    fs::rename(&new, file)?;
    sync_parent_directory(file)
}

/// Flushes the content and the length of `file` to the disk.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    fall_back_to_plain_fsync(file.sync_data(), file)
}

/// Makes the name of `file` survive a crash of the machine, after it was created or renamed.
///
/// Some file systems cannot sync a directory. Like PostgreSQL, this accepts that, because nothing more can be done.
pub(crate) fn sync_parent_directory(file: &Path) -> io::Result<()> {
    let parent = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let synced = File::open(parent).and_then(|dir| fall_back_to_plain_fsync(dir.sync_all(), &dir));
    match synced {
        Err(error) if is_sync_unsupported(&error) || error.kind() == io::ErrorKind::PermissionDenied => {
            Ok(())
        }
        synced => synced,
    }
}

/// Creates `dir` and its missing ancestors, so that they survive a crash of the machine.
pub(crate) fn create_directory_durably(dir: &Path) -> io::Result<()> {
    let missing: Vec<_> =
        dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).collect();
    fs::create_dir_all(dir)?;
    missing.into_iter().try_for_each(sync_parent_directory)
}

/// On macOS, the standard library syncs with `F_FULLFSYNC`, which network file systems refuse. They accept `fsync`.
fn fall_back_to_plain_fsync(synced: io::Result<()>, file: &File) -> io::Result<()> {
    match synced {
        Err(error) if is_sync_unsupported(&error) => Ok(rustix::fs::fsync(file)?),
        synced => synced,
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
    fn a_file_system_that_cannot_sync_directories_is_accepted() {
        let refused = File::open("/proc").and_then(|dir| dir.sync_all()).expect_err("procfs has no fsync");
        assert!(is_sync_unsupported(&refused), "{refused}");
        sync_parent_directory(Path::new("/proc/version")).expect("the refusal is ignored");
    }

    #[test]
    fn only_a_refused_sync_falls_back_to_plain_fsync() {
        let file = tempfile::tempfile().expect("a file");
        fall_back_to_plain_fsync(Err(Errno::NOTSUP.into()), &file).expect("fsync works");
        // After an I/O error, a second fsync could succeed although the data is lost.
        fall_back_to_plain_fsync(Err(Errno::IO.into()), &file).expect_err("the error is kept");
    }
}
