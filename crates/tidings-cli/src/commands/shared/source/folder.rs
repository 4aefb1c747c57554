//! Makes one key of each file in a folder.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use tidings::internal::shared::read_saved_records;
use tidings::shared::SharedRecord;
use tidings_api::error::CliError;
use tidings_api::user_input::read_within;
use walkdir::{DirEntry, WalkDir};

use super::{EXPORT_FIX, Fault, Keys};

/// Links can multiply folders that have no files.
const MAX_ENTRIES: usize = 1 << 20;

pub(super) fn read(folder: &Path, keys: &mut Keys<'_>) -> Result<(), CliError> {
    let real_folder = folder.canonicalize().map_err(|error| Fault::unreadable(error).into_error(folder))?;
    let is_named_like_store =
        real_folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with("shared-"));
    if is_named_like_store && read_saved_records(folder).is_ok() {
        return Err(Fault::new("it has an agent's saved keys", EXPORT_FIX).into_error(folder));
    }
    let walk = WalkDir::new(folder).follow_links(true).sort_by_file_name().into_iter();
    for (count, entry) in
        walk.filter_entry(|entry| entry.depth() == 0 || !is_hidden(entry.path())).enumerate()
    {
        match entry {
            _ if count > MAX_ENTRIES => {
                return Err(Fault::too_large("it has too many entries").into_error(folder));
            }
            Ok(entry) => add_file(&entry, (folder, &real_folder), keys)
                .map_err(|fault| fault.into_error(entry.path()))?,
            // An editor's lock file is a hidden link to nothing.
            Err(error) if error.depth() > 0 && error.path().is_some_and(is_hidden) => {}
            Err(error) => return Err(Fault::unreadable(error).into_error(folder)),
        }
    }
    Ok(())
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

fn add_file(
    entry: &DirEntry,
    (folder, real_folder): (&Path, &Path),
    keys: &mut Keys<'_>,
) -> Result<(), Fault> {
    let path = entry.path();
    if entry.path_is_symlink() && !path.canonicalize().map_err(Fault::unreadable)?.starts_with(real_folder) {
        return Err(Fault::new(
            "the link leads out of the folder",
            "copy its target into the folder, or remove it",
        ));
    }
    if entry.file_type().is_dir() {
        return Ok(());
    }
    if !entry.file_type().is_file() {
        return Err(Fault::new("it is not a regular file", "remove it from the folder"));
    }
    let name = path.strip_prefix(folder).ok().and_then(Path::to_str);
    let name = name.ok_or_else(|| Fault::new("its name is not UTF-8", "rename it"))?;
    let file = File::open(path).map_err(Fault::unreadable)?;
    let value = read_within(BufReader::new(file), SharedRecord::MAX_VALUE_LEN).map_err(|error| {
        if error.kind() == std::io::ErrorKind::FileTooLarge {
            Fault::too_large(format!("a value holds at most {} KiB", SharedRecord::MAX_VALUE_LEN >> 10))
        } else {
            Fault::unreadable(error)
        }
    })?;
    keys.add(name, &value)
}
