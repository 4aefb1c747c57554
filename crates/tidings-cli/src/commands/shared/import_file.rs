//! Reads the input of `tidings shared import`: an export of Tidings or Consul, or a saved map.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::Path;

use tidings::internal::shared::{PackedKeys, read_saved_records};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::shared_import::{self, ImportError};
use tidings_api::user_input::read_within;

/// The size of a full store's export if JSON has to escape every byte.
const MAX_FILE_BYTES: usize = 512 << 20;

const INTO_FIX: &str = "to import a folder of files, or a .env, JSON, TOML or YAML file, add --into PREFIX";

pub(super) fn read(path: &Path) -> Result<PackedKeys, CliError> {
    let unreadable = |error: io::Error| {
        let fix =
            "pass the output of `tidings shared export` or `consul kv export`, or a `shared-` directory";
        refuse(path, &error, format!("{fix}; {INTO_FIX}"))
    };
    if path.is_dir() {
        read_directory(path).map_err(unreadable)
    } else {
        shared_import::parse(read_bytes(path).map_err(unreadable)?).map_err(|error| invalid(path, &error))
    }
}

pub(super) fn invalid(path: &Path, error: &ImportError) -> CliError {
    let is_no_export = matches!(error, ImportError::Malformed(_));
    refuse(
        path,
        error,
        if is_no_export { format!("{INTO_FIX}; otherwise {}", error.fix()) } else { error.fix().to_owned() },
    )
}

fn refuse(path: &Path, reason: &dyn Display, fix: String) -> CliError {
    CliError::new(ExitKind::Failed, format!("cannot import {}: {reason}", path.display()), fix)
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    if path == Path::new("-") {
        read_within(io::stdin(), MAX_FILE_BYTES)
    } else {
        read_within(File::open(path)?, MAX_FILE_BYTES)
    }
}

fn read_directory(dir: &Path) -> io::Result<PackedKeys> {
    let mut keys = PackedKeys::default();
    for record in read_saved_records(dir)?.iter().filter(|record| !record.is_deleted()) {
        keys.push(record.name(), record.value(), record.flags());
    }
    Ok(keys)
}
