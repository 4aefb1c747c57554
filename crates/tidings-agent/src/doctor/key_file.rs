//! Whether the agent can save changed keys. It replaces its key file then.

use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

/// What to know of a key file that can't be replaced. If that is not sure, this says nothing.
pub(super) fn unreplaceable_key_file_warning(path: &Path) -> Option<String> {
    // If the path is a link, the file that it leads to is replaced. That there is no such file is told as a fault.
    let file = path.canonicalize().ok()?;
    let why = if is_mount(&file) {
        "it is mounted by itself".to_owned()
    } else {
        let folder = file.parent().map_or_else(|| PathBuf::from("/"), Path::to_owned);
        access(&folder, Access::WRITE_OK).err()?.kind().to_string()
    };
    Some(format!(
        "the key file {} can't be replaced ({why}), so that changes by `tidings keyring` are lost at a restart: keep it in a folder that the \
         agent can write to, or change it by hand as well",
        path.display()
    ))
}

/// Whether the file itself is mounted, as containers do it. Nothing can take its place then.
#[cfg(target_os = "linux")]
fn is_mount(file: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let found = statx(CWD, file, AtFlags::empty(), StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mount(_: &Path) -> bool {
    false
}
