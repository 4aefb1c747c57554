//! Durable file operations in the data directory: atomic replacement, and `fsync` of files and directories.
//!
//! The saved services and the history of nodes are written with these functions.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

pub(crate) use tidings::internal::fsync::sync_data;
use tidings::internal::fsync::sync_dir;
use tidings::internal::permissions::{private_dir, private_file};

/// Creates or truncates the file at `path`. Only this user can read a new file.
pub(crate) fn create_file(path: &Path) -> io::Result<fs::File> {
    private_file().truncate(true).open(path)
}

/// Atomically replaces the content of the file at `path`. Once this returns, the content survives a crash of
/// the machine.
pub(crate) fn replace_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let temp_path = path.with_extension("new");
    let mut temp_file = create_file(&temp_path)?;
    temp_file.write_all(content)?;
    sync_data(&temp_file)?;
    fs::rename(&temp_path, path)?;
    sync_parent_directory(path)
}

/// Syncs the directory that contains `path`, so that a file that was created or renamed survives a crash of
/// the machine. Succeeds on file systems that cannot sync a directory.
pub(crate) fn sync_parent_directory(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync_dir(parent)
}

/// Creates `dir` and its missing ancestors, so that they survive a crash of the machine.
pub(crate) fn create_directory_durably(dir: &Path) -> io::Result<()> {
    let missing_dirs: Vec<_> =
        dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).collect();
    private_dir().recursive(true).create(dir)?;
    missing_dirs.into_iter().try_for_each(sync_parent_directory)
}
