//! Implements `tidings shared import`, which sends all keys in one request.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tidings::internal::shared::PackedKeys;
use tidings_api::bodies::shared_keys::{
    ImportedKeyBody, SharedEffectCountsBody, SharedImportBody, SharedImportResultBody,
};
use tidings_api::error::CliError;
use tidings_api::text_format::{escape_for_terminal, format_count};

use super::{SharedWriteArgs, TRANSFER_TIMEOUT, finish_write, import_file, parse_deleted_prefix};
use crate::client::percent_encode;
use crate::output;

/// The slowest link for which the request's timeout allows.
const MIN_UPLOAD_BYTES_PER_SECOND: usize = 16 << 10;

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The output of `tidings shared export` or `consul kv export`, `-` for stdin, or a `shared-` directory from a
    /// data directory
    file: PathBuf,
    /// Replace only this folder, such as app/: delete its keys that the file lacks, and ignore the file's other keys
    #[arg(long, value_name = "PREFIX", value_parser = parse_deleted_prefix)]
    prune: Option<String>,
    /// Write nothing, and print the keys that would be added, changed and deleted
    #[arg(long)]
    dry_run: bool,
    /// Allow --dry-run on an agent that is cut off, whose keys may be out of date
    #[arg(long, requires = "dry_run")]
    stale: bool,
    /// Restore a backup: this also works while the agent waits for keys that no live node has, and ends that wait
    #[arg(long)]
    restore: bool,
    #[command(flatten)]
    write_args: SharedWriteArgs,
}

pub(super) fn run(
    ImportArgs { file, prune, dry_run, stale, restore, write_args }: &ImportArgs,
) -> Result<(), CliError> {
    let (keys, ignored) = import_file::read(file, prune.as_deref())?;
    let body = encode(keys);
    let client = write_args.client()?;
    // An agent closes the connection on a large body that it does not want, which would hide the reason. An
    // empty import gets that reason.
    let mut path = format!("/v1/shared?wait={}ms", write_args.wait.as_millis());
    path.extend(restore.then_some("&restore=true"));
    client.post_bytes(&path, br#"{"keys": []}"#)?;
    path.extend(prune.as_ref().map(|prefix| format!("&prune={}", percent_encode(prefix))));
    path.extend(dry_run.then_some("&dry_run=true"));
    path.extend(stale.then_some("&stale=true"));
    let upload_time = Duration::from_secs((body.len() / MIN_UPLOAD_BYTES_PER_SECOND) as u64);
    let timeout = write_args.wait + TRANSFER_TIMEOUT.max(upload_time);
    let response = client.with_timeout(timeout).post_bytes(&path, &body)?;
    let result = SharedImportResultBody { ignored, ..output::parse_response(&response)? };
    let json = serde_json::to_string(&result).expect("strings and numbers can be serialized");
    output::print_object(write_args.client_args.output_args.output, &json, |result| Ok(describe(&result)))?;
    finish_write(result.warning, result.hint.as_deref())
}

fn encode(keys: PackedKeys) -> Vec<u8> {
    let keys = keys.iter().map(|(name, value, flags)| ImportedKeyBody::new(name, value, flags));
    let import: SharedImportBody = SharedImportBody { keys: keys.collect(), ..SharedImportBody::default() };
    serde_json::to_vec(&import).expect("strings and numbers can be serialized")
}

fn describe(result: &SharedImportResultBody) -> String {
    let mut text = String::new();
    for change in result.changes.iter().flatten() {
        let _ =
            writeln!(text, "{:<6} {}", escape_for_terminal(&change.action), escape_for_terminal(&change.key));
    }
    let verb = if result.changes.is_some() { "would import" } else { "imported" };
    let _ = write!(text, "{verb} {}", format_count(result.imported, "key"));
    let SharedEffectCountsBody { added, changed, deleted } = result.counts;
    let _ = write!(text, ": {added} added, {changed} changed, {deleted} deleted");
    if let Some(ignored) = result.ignored {
        let _ = write!(text, "\nignored {} outside the pruned folder", format_count(ignored.get(), "key"));
    }
    text
}
