//! Reads the input of `tidings shared import`: an export of Tidings or Consul, or a saved map.

use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;

use tidings::internal::shared::{PackedKeys, read_saved_records};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::shared_import::{self, ImportError};
use tidings_api::user_input::read_within;

/// The size of a full store's export if JSON has to escape every byte.
const MAX_FILE_BYTES: usize = 512 << 20;

/// Returns the keys to import, and the number of those that are ignored because they are outside `pruned_prefix`.
pub(super) fn read(
    path: &Path,
    pruned_prefix: Option<&str>,
) -> Result<(PackedKeys, Option<NonZeroUsize>), CliError> {
    let refuse = |reason: String, fix| {
        CliError::new(ExitKind::Failed, format!("cannot import {}: {reason}", path.display()), fix)
    };
    let unreadable = |error: io::Error| {
        let fix =
            "pass the output of `tidings shared export` or `consul kv export`, or a `shared-` directory";
        refuse(error.to_string(), fix)
    };
    let invalid = |error: ImportError| refuse(error.to_string(), error.fix());
    let mut keys = if path.is_dir() {
        read_directory(path).map_err(unreadable)?
    } else {
        shared_import::parse(read_bytes(path).map_err(unreadable)?).map_err(invalid)?
    };
    let ignored =
        pruned_prefix.map_or(Ok(None), |prefix| shared_import::restrict_to_prefix(&mut keys, prefix));
    Ok((keys, ignored.map_err(invalid)?))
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
