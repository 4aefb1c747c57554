//! Implements `tidings shared import`, which sends all keys in one request.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use tidings::Value;
use tidings::shared::SharedError;
use tidings_api::bodies::StatusBody;
use tidings_api::bodies::shared_keys::{SharedImportResultBody, SharedListBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::format_count;

use super::{SharedWriteArgs, finish_write, import_file};
use crate::client::AgentClient;
use crate::output;

/// What a key counts towards the map's limit, in addition to its name and value.
const KEY_OVERHEAD_BYTES: usize = 105;

pub(super) fn run(path: &Path, args: &SharedWriteArgs) -> Result<(), CliError> {
    let invalid_input = |reason| {
        let fix = "pass the output of `tidings shared export` or `consul kv export`, or JSON such as \
                   {\"keys\": [{\"key\": \"color\", \"value\": \"green\"}]}; to store a settings file as one key, run \
                   `tidings shared set app.env - <app.env`";
        CliError::new(ExitKind::Failed, format!("cannot import {}: {reason}", path.display()), fix)
    };
    let import = import_file::read(path).map_err(invalid_input)?;
    let keys = import.decode().map_err(invalid_input)?;
    let client = args.client()?;
    // An agent closes the connection on a large body that it does not want, which would hide the reason. An
    // empty import gets that reason.
    client.post_bytes("/v1/shared", br#"{"keys": []}"#)?;
    check_capacity(&client, &keys)?;
    let url_path = format!("/v1/shared?wait={}ms", args.wait.as_millis());
    let response = client.post_bytes(&url_path, json!(import).to_string().as_bytes())?;
    let result: SharedImportResultBody = output::parse_response(&response)?;
    if args.client_args.output_args.output.is_human_readable() {
        output::print_line(&format!("imported {}", format_count(result.imported, "key")))?;
    } else {
        output::print_line(&json!(result).to_string())?;
    }
    finish_write(result.warning, result.hint.as_deref())
}

/// Fails if `keys` certainly do not fit. Only the agent knows which of them would reuse a deleted name.
fn check_capacity(client: &AgentClient, keys: &[(String, Value, u64)]) -> Result<(), CliError> {
    let status: StatusBody = output::parse_response(&client.get("/v1/status")?)?;
    let map = status.shared;
    // An agent that cannot list its keys may still accept an import.
    let existing = if map.ready {
        output::parse_response::<SharedListBody>(&client.get("/v1/shared")?)?.keys
    } else {
        Vec::new()
    };
    let mut value_lens = BTreeMap::new();
    value_lens.extend(
        existing.iter().map(|entry| (&entry.key, entry.value.to_bytes().map_or(0, |value| value.len()))),
    );
    value_lens.extend(keys.iter().map(|(name, value, _)| (name, value.len())));
    let bytes: usize = value_lens.iter().map(|(name, len)| name.len() + len + KEY_OVERHEAD_BYTES).sum();
    if value_lens.len() <= map.max_keys.max(map.keys) && bytes <= map.max_bytes.max(map.bytes) {
        return Ok(());
    }
    let reason = SharedError::Full { max_keys: map.max_keys, max_bytes: map.max_bytes };
    let fix = "raise `max_keys` and `max_bytes` on all nodes, of which shared keys get an eighth";
    Err(CliError::new(ExitKind::Failed, format!("nothing was imported, because {reason}"), fix))
}
