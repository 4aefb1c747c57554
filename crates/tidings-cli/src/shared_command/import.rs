//! Implements `tidings shared import`. The whole input is checked before the first write.

use std::path::Path;

use serde::Deserialize;
use serde_json::json;
use tidings::shared::{SharedRecord, read_saved_records};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::json_bodies::ValueBody;
use tidings_api::likely_mistakes::print_warning;
use tidings_api::text_format::format_count;
use tidings_api::user_input::{decode_text_file, read_file, read_limited};

use super::{SharedWriteArgs, explain_error, require_confirmation};
use crate::output;

#[derive(Deserialize)]
struct Export {
    keys: Vec<ExportedKey>,
}

#[derive(Deserialize)]
struct ExportedKey {
    key: String,
    #[serde(flatten)]
    value: Option<ValueBody>,
    #[serde(default)]
    flags: u64,
}

struct Write {
    key: String,
    value: Vec<u8>,
    flags: u64,
}

pub(super) fn run(path: &Path, args: &SharedWriteArgs) -> Result<(), CliError> {
    let writes = if path.is_dir() { read_directory(path) } else { read_export(path) }.map_err(|reason| {
        let fix = "pass the output of `tidings shared export`; for Consul's exports, use `consul kv import`";
        CliError::new(ExitKind::Failed, format!("cannot import {}: {reason}", path.display()), fix)
    })?;
    let client = args.client()?;
    let total = format_count(writes.len(), "key");
    for (done_count, Write { key, value, flags }) in writes.iter().enumerate() {
        let response = client.put(&format!("{}&flags={flags}", args.path(key)), value, None);
        response.map_err(explain_error).and_then(|body| require_confirmation(&body)).inspect_err(|_| {
            print_warning(&format!(
                "the import stopped at {key:?}, after {done_count} of {total}; it is safe to repeat"
            ));
        })?;
    }
    if args.client_args.output_args.output.is_human_readable() {
        return output::print_line(&format!("imported {total}"));
    }
    output::print_line(&json!({"imported": writes.len()}).to_string())
}

fn read_directory(dir: &Path) -> Result<Vec<Write>, String> {
    let records = read_saved_records(dir).map_err(|error| error.to_string())?;
    let to_write = |record: &SharedRecord| Write {
        key: record.name().to_owned(),
        value: record.value().to_vec(),
        flags: record.flags(),
    };
    Ok(records.iter().filter(|record| !record.is_deleted()).map(to_write).collect())
}

fn read_export(path: &Path) -> Result<Vec<Write>, String> {
    let bytes = if path == Path::new("-") { read_limited(std::io::stdin()) } else { read_file(path) };
    let text = decode_text_file(bytes.map_err(|error| error.to_string())?)?;
    let Export { keys } =
        serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| error.to_string())?;
    let to_write = |ExportedKey { key, value, flags }| {
        let value = value.and_then(|value| value.to_bytes().ok());
        let value =
            value.ok_or_else(|| format!("{key:?} needs a string in `value`, or base64 in `value_base64`"))?;
        SharedRecord::validate(&key, &value).map_err(|error| format!("{key:?}: {error}"))?;
        Ok(Write { key, value, flags })
    };
    keys.into_iter().map(to_write).collect()
}
