//! Flushes files and directories to stable storage, also on file systems that lack some of the calls for it.

use std::fs::File;
use std::io;
use std::path::Path;

/// Flushes the contents of `file`.
pub fn sync_data(file: &File) -> io::Result<()> {
    fall_back_to_fsync(file.sync_data(), file)
}

/// Flushes the contents and the metadata of `file`.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    fall_back_to_fsync(file.sync_all(), file)
}

/// Flushes the entries of `dir`, so that created and renamed files survive a power cut.
///
/// Succeeds without flushing where there is no way to do it: some network and FUSE file systems can't sync a
/// directory, and a process may be allowed to write to a directory but not to open it. PostgreSQL ignores the
/// same errors.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    // `File::open` cannot open a directory on Windows.
    if cfg!(windows) {
        return Ok(());
    }
    let dir = match File::open(dir) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        open_result => open_result?,
    };
    match sync_all(&dir) {
        Err(error) if is_unsupported(&error) => Ok(()),
        sync_result => sync_result,
    }
}

/// Retries a sync with plain `fsync` if it failed as unsupported. On Apple systems, std syncs with
/// `F_FULLFSYNC`, which SMB mounts and others refuse although they support `fsync`.
///
/// Other errors are not retried, because a second sync can succeed even though the data is lost.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn fall_back_to_fsync(sync_result: io::Result<()>, file: &File) -> io::Result<()> {
    match sync_result {
        Err(error) if is_unsupported(&error) => Ok(rustix::fs::fsync(file)?),
        sync_result => sync_result,
    }
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn fall_back_to_fsync(sync_result: io::Result<()>, _: &File) -> io::Result<()> {
    sync_result
}

#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn is_unsupported(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let unsupported_errnos = [Errno::INVAL, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS, Errno::NOTTY];
    Errno::from_io_error(error).is_some_and(|errno| unsupported_errnos.contains(&errno))
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::io::Errno;

    use super::*;

    /// Uses procfs, which fails every `fsync` with `EINVAL`.
    #[test]
    fn ignores_an_unsupported_sync_for_directories_only() {
        assert!(File::open("/proc").unwrap().sync_all().is_err());
        sync_dir(Path::new("/proc")).unwrap();
        assert!(sync_data(&File::open("/proc/self/status").unwrap()).is_err());
        assert!(sync_dir(Path::new("/proc/missing")).is_err());
    }

    #[test]
    fn falls_back_to_fsync_only_when_full_sync_is_unsupported() {
        let file = tempfile::tempfile().unwrap();
        for errno in [Errno::NOTSUP, Errno::NOSYS] {
            fall_back_to_fsync(Err(errno.into()), &file).unwrap();
        }
        assert!(fall_back_to_fsync(Err(Errno::IO.into()), &file).is_err());
    }
}
