//! Reads the input of `tidings shared import`: an export of Tidings or Consul, or a saved map.

use std::fs::File;
use std::path::Path;

use serde::Deserialize;
use tidings::internal::shared::read_saved_records;
use tidings::shared::SharedRecord;
use tidings_api::bodies::ValueBody;
use tidings_api::bodies::shared_keys::{ImportedKeyBody, MAX_IMPORT_BYTES, SharedImportBody, SharedKeyBody};
use tidings_api::user_input::{decode_text_file, read_within};

/// An item of `consul kv export`. Exactly these fields are required, because the plain values in a similar list
/// could pass for base64.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsulEntry {
    key: String,
    flags: u64,
    value: String,
}

pub(super) fn read(path: &Path) -> Result<SharedImportBody, String> {
    if path.is_dir() {
        return read_directory(path);
    }
    let bytes = if path == Path::new("-") {
        read_within(std::io::stdin(), MAX_IMPORT_BYTES)
    } else {
        File::open(path).and_then(|file| read_within(file, MAX_IMPORT_BYTES))
    };
    let text = decode_text_file(bytes.map_err(|error| error.to_string())?)?;
    let describe = |error| format!("it is not an export ({error})");
    if !text.trim_start().starts_with('[') {
        return serde_json::from_str(&text).map_err(describe);
    }
    let entries: Vec<ConsulEntry> = serde_json::from_str(&text).map_err(describe)?;
    let convert = |ConsulEntry { key, flags, value }| {
        let value = ValueBody::Base64(value);
        value.to_bytes().map_err(|_| format!("{key:?} needs base64 in `value`, as in Consul's exports"))?;
        Ok(ImportedKeyBody { key, value: Some(value), flags })
    };
    Ok(SharedImportBody { keys: entries.into_iter().map(convert).collect::<Result<_, String>>()? })
}

fn read_directory(dir: &Path) -> Result<SharedImportBody, String> {
    let records = read_saved_records(dir).map_err(|error| error.to_string())?;
    let convert = |record: &SharedRecord| {
        let SharedKeyBody { key, value, .. } = record.into();
        ImportedKeyBody { key, value: Some(value), flags: record.flags() }
    };
    Ok(SharedImportBody { keys: records.iter().filter(|record| !record.is_deleted()).map(convert).collect() })
}
