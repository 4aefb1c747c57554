//! Finds out whether a node could use a data directory. Nothing in it changes.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Mutex;

use tidings_core::NodeName;

use super::files::OsDirectory;
use super::{Disk, JOURNAL_FILE, LOCK_FILE, SLOT_FILES};
use crate::error::Error;

/// Refuses what would keep the node `name`, which had the name `former` before, from using `dir`.
pub(crate) fn check_data_dir(dir: &Path, name: &NodeName, former: Option<&NodeName>) -> Result<(), Error> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| Error::DataDir { path, source }
    };
    match dir.metadata() {
        Ok(found) if found.is_dir() => {}
        Ok(_) => return Err(failed(dir)(io::ErrorKind::NotADirectory.into())),
        // The node makes it, if it may.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let above = dir.ancestors().skip(1).find(|above| above.exists());
            let above = above.filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
            return check_writable(above).map_err(failed(dir));
        }
        Err(error) => return Err(failed(dir)(error)),
    }
    check_writable(dir).map_err(failed(dir))?;
    for file in [LOCK_FILE, JOURNAL_FILE]
        .into_iter()
        .chain(SLOT_FILES)
        .map(|file| dir.join(file))
        .filter(|file| file.exists())
    {
        check_writable(&file).map_err(failed(&file))?;
    }
    match File::open(dir.join(LOCK_FILE)).map(|lock| lock.try_lock()) {
        Ok(Err(TryLockError::WouldBlock)) => return Err(Error::DataDirInUse { path: dir.to_owned() }),
        // A directory without a lock was never used.
        Ok(Ok(()) | Err(TryLockError::Error(_))) | Err(_) => {}
    }
    let files = Box::new(OsDirectory(dir.to_owned()));
    let disk = Disk {
        dir: dir.to_owned(),
        files,
        node_name: name.clone(),
        write_state: Mutex::default(),
        _lock: None,
    };
    match disk.scan_slots().map_err(failed(dir))?.newest.map(|newest| newest.owner) {
        Some(owner) if owner != *name && former != Some(&owner) => {
            Err(Error::DataDirOfAnother { path: dir.to_owned(), owner: owner.to_string() })
        }
        _ => Ok(()),
    }
}

/// Whether this process may write to a file or a directory.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn check_writable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn check_writable(path: &Path) -> io::Result<()> {
    let is_read_only = path.metadata()?.permissions().readonly();
    if is_read_only { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
}
