//! Checks whether the agent can save changes to its encryption keys.
//!
//! The agent saves keys by replacing its key file, which fails if the directory is not writable or the file
//! is a mount point.

use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

/// Returns a warning if the agent cannot replace the encryption key file at `path`, as it must do to save
/// keyring changes. Returns `None` if it can, or if that is uncertain.
pub(super) fn unreplaceable_key_file_warning(path: &Path) -> Option<String> {
    // For a symbolic link, the agent replaces the link's target. A missing file is reported by another check.
    let real_path = path.canonicalize().ok()?;
    let reason = if is_mount_point(&real_path) {
        "the file is a mount point".to_owned()
    } else {
        let directory = real_path.parent().map_or_else(|| PathBuf::from("/"), Path::to_owned);
        access(&directory, Access::WRITE_OK).err()?.kind().to_string()
    };
    Some(format!(
        "the agent cannot rewrite the key file {} ({reason}), so changes made with `tidings keyring` are \
         lost when the agent restarts: move the file to a directory that the agent can write to, or make \
         each change in the file by hand as well",
        path.display()
    ))
}

/// Returns whether `file` is itself a mount point, as is common in containers. Such a file cannot be
/// replaced.
#[cfg(target_os = "linux")]
fn is_mount_point(file: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let result = statx(CWD, file, AtFlags::empty(), StatxFlags::empty());
    result.is_ok_and(|metadata| metadata.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mount_point(_: &Path) -> bool {
    false
}
