//! Keeps a data directory private to its user, because it holds values, messages and the credentials of checks.
//!
//! On Windows, new files inherit the permissions of their directory.

use std::fs::{DirBuilder, File, OpenOptions};
use std::path::Path;

/// The files that a node writes in its data directory.
#[cfg(unix)]
const NODE_FILES: [&str; 14] = [
    "state-0",
    "state-1",
    "journal",
    "journal.count",
    "peers",
    "members",
    "departed",
    "gone-seeds",
    "empty-store",
    "starting",
    "lock",
    "installation",
    "rate-limits",
    "damaged",
];

/// Returns options that open a file for writing, and create it with mode 0600 if it is missing.
#[must_use]
pub fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Returns a builder that creates directories with mode 0700.
#[must_use]
pub fn private_dir() -> DirBuilder {
    #[cfg_attr(not(unix), allow(unused_mut))]
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
}

/// Takes other users' access away from the node's files in `dir` and from `further_files`, as far as this user may.
///
/// `dir` itself stays open if it has anything else that other users may need, as `/tmp` or a project's directory does.
pub fn restrict(dir: &Path, further_files: &[&str]) {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        const GROUP_AND_OTHERS: u32 = 0o077;
        const STICKY: u32 = 0o1000;
        let close = |path: &Path, mode: u32| {
            // This fails for another user's file, and on file systems without modes.
            let _ = std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode & !GROUP_AND_OTHERS));
        };
        let (Ok(entries), Ok(metadata)) = (dir.read_dir(), dir.metadata()) else { return };
        let dir_mode = metadata.permissions().mode();
        let mut is_shared = dir_mode & STICKY != 0;
        for entry in entries.flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            let mode = metadata.permissions().mode();
            if mode & GROUP_AND_OTHERS == 0 {
                continue;
            }
            if is_data_file(&entry.file_name().to_string_lossy(), further_files) && !metadata.is_symlink() {
                close(&entry.path(), mode);
            } else {
                is_shared = true;
            }
        }
        if !is_shared && dir_mode & GROUP_AND_OTHERS != 0 {
            close(dir, dir_mode);
        }
    }
    #[cfg(not(unix))]
    let _ = (dir, further_files);
}

/// Also recognises the directories of shared keys, and the temporary and quarantined copies of a file.
#[cfg(unix)]
fn is_data_file(name: &str, further_files: &[&str]) -> bool {
    let name = name.split_once(".damaged-").map_or(name, |(original, _)| original);
    let name = name.strip_suffix(".new").or(name.strip_suffix(".tmp")).unwrap_or(name);
    NODE_FILES.contains(&name) || further_files.contains(&name) || super::is_shared_map_dir(name)
}
