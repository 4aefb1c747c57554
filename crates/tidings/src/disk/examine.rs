//! Finds out whether a node could use a data directory. Nothing in it changes.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Mutex;

use tidings_core::NodeName;

use super::files::Directory;
use super::{Disk, JOURNAL, LOCK, SLOTS};
use crate::error::Error;

/// Refuses what would keep the node `name`, which had the name `former` before, from using `dir`.
pub(crate) fn examine(dir: &Path, name: &NodeName, former: Option<&NodeName>) -> Result<(), Error> {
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
            return may_write(above).map_err(failed(dir));
        }
        Err(error) => return Err(failed(dir)(error)),
    }
    may_write(dir).map_err(failed(dir))?;
    for file in
        [LOCK, JOURNAL].into_iter().chain(SLOTS).map(|file| dir.join(file)).filter(|file| file.exists())
    {
        may_write(&file).map_err(failed(&file))?;
    }
    match File::open(dir.join(LOCK)).map(|lock| lock.try_lock()) {
        Ok(Err(TryLockError::WouldBlock)) => return Err(Error::DataDirInUse { path: dir.to_owned() }),
        // A directory without a lock was never used.
        Ok(Ok(()) | Err(TryLockError::Error(_))) | Err(_) => {}
    }
    let files = Box::new(Directory(dir.to_owned()));
    let disk = Disk { dir: dir.to_owned(), files, name: name.clone(), slots: Mutex::default(), _lock: None };
    match disk.read_slots().map_err(failed(dir))?.newest.map(|newest| newest.owner) {
        Some(owner) if owner != *name && former != Some(&owner) => {
            Err(Error::DataDirOfAnother { path: dir.to_owned(), owner: owner.to_string() })
        }
        _ => Ok(()),
    }
}

/// Whether this process may write to a file or a directory.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn may_write(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn may_write(path: &Path) -> io::Result<()> {
    let is_read_only = path.metadata()?.permissions().readonly();
    if is_read_only { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
}
