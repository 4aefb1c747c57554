//! Checks whether a node could use a data directory, without changing anything in the directory.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use tidings_core::NodeName;

use super::{Disk, JOURNAL_FILE, LOCK_FILE, STATE_SLOT_FILES};
use crate::error::Error;

/// Fails if a node is running in `dir`.
pub(crate) fn check_data_dir_free(dir: &Path) -> Result<(), Error> {
    match File::open(dir.join(LOCK_FILE)).map(|lock| lock.try_lock()) {
        Ok(Err(TryLockError::WouldBlock)) => Err(Error::DataDirInUse { path: dir.to_owned() }),
        // A directory without a lock file has never been used.
        Ok(Ok(()) | Err(TryLockError::Error(_))) | Err(_) => Ok(()),
    }
}

/// Returns the error that the node `name` would get from opening `dir` once that is free, if any. `former_name` is
/// the node's previous name, whose state it may take over.
pub(crate) fn check_data_dir_usable(
    dir: &Path,
    name: &NodeName,
    former_name: Option<&NodeName>,
) -> Result<(), Error> {
    let data_dir_error = |path: &Path| {
        let path = path.to_owned();
        move |source| Error::DataDir { path, source }
    };
    match dir.metadata() {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => return Err(data_dir_error(dir)(io::ErrorKind::NotADirectory.into())),
        // The node would create the directory, which needs write access to the nearest existing ancestor.
        Err(error) if error.kind() == io::ErrorKind::NotFound && !dir.is_symlink() => {
            let ancestor = dir.ancestors().skip(1).find(|ancestor| ancestor.exists());
            let ancestor =
                ancestor.filter(|ancestor| !ancestor.as_os_str().is_empty()).unwrap_or(Path::new("."));
            return check_writable(ancestor).map_err(data_dir_error(dir));
        }
        Err(error) => return Err(data_dir_error(dir)(error)),
    }
    check_writable(dir).map_err(data_dir_error(dir))?;
    for file in [LOCK_FILE, JOURNAL_FILE]
        .into_iter()
        .chain(STATE_SLOT_FILES)
        .map(|file| dir.join(file))
        .filter(|file| file.exists())
    {
        check_writable(&file).map_err(data_dir_error(&file))?;
    }
    match saved_node_name(dir).map_err(data_dir_error(dir))? {
        Some(owner) if owner != *name && former_name != Some(&owner) => {
            Err(Error::DataDirOfAnother { path: dir.to_owned(), owner: owner.to_string() })
        }
        _ => Ok(()),
    }
}

/// Returns the name of the node whose state is saved in `dir`, if any.
pub fn saved_node_name(dir: &Path) -> io::Result<Option<NodeName>> {
    let disk = <Disk>::unlocked(dir, NodeName::new("any").expect("the name is valid"));
    Ok(disk.scan_state_slots()?.newest.map(|newest| newest.node_name))
}

/// Returns an error if this process may not write to the file or directory at `path`.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn check_writable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn check_writable(path: &Path) -> io::Result<()> {
    let metadata = path.metadata()?;
    // Windows ignores the read-only attribute of a directory.
    let is_read_only = metadata.permissions().readonly() && !(cfg!(windows) && metadata.is_dir());
    if is_read_only { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
}
