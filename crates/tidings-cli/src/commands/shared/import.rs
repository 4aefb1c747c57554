//! Implements `tidings shared import`, which sends all keys in one request.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tidings::Value;
use tidings::shared::SharedError;
use tidings_api::bodies::StatusBody;
use tidings_api::bodies::shared_keys::{SharedImportResultBody, SharedListBody, SharedWriteBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::print_warning;
use tidings_api::text_format::format_count;

use super::{SharedWriteArgs, earlier_agent_error, explain_error, finish_write, import_file, write_path};
use crate::client::{AgentClient, RequestError};
use crate::output;

/// What a key counts towards the map's limit, in addition to its name and value.
const KEY_OVERHEAD_BYTES: usize = 105;
const METHOD_NOT_ALLOWED: u16 = 405;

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
    // An agent closes the connection on a large body that it does not want, which would hide the reason.
    let accepts_imports = accepts_imports(&client)?;
    check_capacity(&client, &keys)?;
    let result = if accepts_imports {
        let url_path = format!("/v1/shared?wait={}ms", args.wait.as_millis());
        output::parse_response(&client.post_bytes(&url_path, json!(import).to_string().as_bytes())?)?
    } else {
        write_one_by_one(&client, &keys, args.wait)?
    };
    if args.client_args.output_args.output.is_human_readable() {
        output::print_line(&format!("imported {}", format_count(result.imported, "key")))?;
    } else {
        output::print_line(&json!(result).to_string())?;
    }
    finish_write(result.warning, result.hint.as_deref())
}

/// Sends an empty import, which release 0.1.3 does not understand.
fn accepts_imports(client: &AgentClient) -> Result<bool, CliError> {
    match client.post_bytes("/v1/shared", br#"{"keys": []}"#) {
        Ok(_) => Ok(true),
        Err(RequestError::ErrorResponse(problem)) if problem.status == METHOD_NOT_ALLOWED => Ok(false),
        Err(error) => Err(explain_error(error)),
    }
}

/// Fails if `keys` certainly do not fit. Only the agent knows which of them would reuse a deleted name.
fn check_capacity(client: &AgentClient, keys: &[(String, Value, u64)]) -> Result<(), CliError> {
    let status: StatusBody = output::parse_response(&client.get("/v1/status")?)?;
    let map = status.shared.ok_or_else(earlier_agent_error)?;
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

fn write_one_by_one(
    client: &AgentClient,
    keys: &[(String, Value, u64)],
    wait: Duration,
) -> Result<SharedImportResultBody, CliError> {
    print_warning(
        "this agent's release imports one key after another: upgrade it to import them in one step",
    );
    let mut result = SharedImportResultBody { confirmed: !keys.is_empty(), ..Default::default() };
    for (key, value, flags) in keys {
        // An unconfirmed write stays in effect, so stopping after it would leave a mixed configuration.
        let wait = if result.warning.is_some() { Duration::ZERO } else { wait };
        let body = client.put(&format!("{}&flags={flags}", write_path(key, wait)), value, None).inspect_err(
            |_| {
                let total = format_count(keys.len(), "key");
                print_warning(&format!(
                    "the import stopped at {key:?}, after {} of {total}",
                    result.imported
                ));
            },
        )?;
        let write: SharedWriteBody = output::parse_response(&body)?;
        result.imported += 1;
        result.confirmed &= write.confirmed;
        result.warning = result.warning.or(write.warning);
    }
    Ok(result)
}
