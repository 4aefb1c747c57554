//! Implements `tidings shared import`, which sends all keys in one request.

use std::path::Path;

use serde_json::json;
use tidings_api::bodies::shared_keys::SharedImportResultBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::format_count;

use super::{SharedWriteArgs, finish_write, import_file};
use crate::output;

pub(super) fn run(path: &Path, args: &SharedWriteArgs) -> Result<(), CliError> {
    let invalid_input = |reason| {
        let fix = "pass the output of `tidings shared export` or `consul kv export`, or JSON such as \
                   {\"keys\": [{\"key\": \"color\", \"value\": \"green\"}]}; to store a settings file as one key, run \
                   `tidings shared set app.env - <app.env`";
        CliError::new(ExitKind::Failed, format!("cannot import {}: {reason}", path.display()), fix)
    };
    let import = import_file::read(path).map_err(invalid_input)?;
    import.keys.iter().try_for_each(|key| key.decode_value().map(drop)).map_err(invalid_input)?;
    let body = serde_json::to_vec(&import).map_err(|error| invalid_input(error.to_string()))?;
    let client = args.client()?;
    // An agent closes the connection on a large body that it does not want, which would hide the reason. An
    // empty import gets that reason.
    client.post_bytes("/v1/shared", br#"{"keys": []}"#)?;
    let url_path = format!("/v1/shared?wait={}ms", args.wait.as_millis());
    let response = client.post_bytes(&url_path, &body)?;
    let result: SharedImportResultBody = output::parse_response(&response)?;
    if args.client_args.output_args.output.is_human_readable() {
        output::print_line(&format!("imported {}", format_count(result.imported, "key")))?;
    } else {
        output::print_line(&json!(result).to_string())?;
    }
    finish_write(result.warning, result.hint.as_deref())
}
