//! Implements `tidings shared import`, which sends all keys in one request.

use std::fmt::Write as _;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde::de::IgnoredAny;
use tidings::internal::shared::{KeySummary, PackedKeys};
use tidings_api::bodies::shared_keys::{
    ImportedKeyBody, SharedEffectBody, SharedEffectCountsBody, SharedImportBody, SharedImportResultBody,
    SharedKeyBody, SharedListBody,
};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::shared_import::restrict_to_prefix;
use tidings_api::text_format::format_count;

use super::preview::{self, Change, PreviewArgs};
use super::source::{self, Format};
use super::{SharedWriteArgs, TRANSFER_TIMEOUT, finish_write, import_file, parse_deleted_prefix};
use crate::client::{AgentClient, percent_encode};
use crate::output;

/// The slowest link for which the request's timeout allows.
const MIN_UPLOAD_BYTES_PER_SECOND: usize = 16 << 10;

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The output of `tidings shared export` or `consul kv export`, or a `shared-` directory from a data directory.
    /// With --into, a folder of files, or a .env, JSON, TOML or YAML file. `-` is stdin
    source: PathBuf,
    /// Make a key of each file, variable or value in SOURCE, under this folder, such as prod/app/
    #[arg(long, value_name = "PREFIX", value_parser = parse_folder, conflicts_with = "restore")]
    into: Option<String>,
    /// The format of SOURCE, if its name does not show it
    #[arg(long, requires = "into", ignore_case = true)]
    format: Option<Format>,
    /// Replace only this folder, such as app/: delete its keys that SOURCE lacks, and ignore the other keys of SOURCE.
    /// Without PREFIX, that is the folder of --into
    #[arg(long, value_name = "PREFIX", value_parser = parse_deleted_prefix)]
    #[expect(clippy::option_option, reason = "the flag's value is optional")]
    prune: Option<Option<String>>,
    #[command(flatten)]
    preview: PreviewArgs,
    /// Restore a backup: this also works while the agent waits for keys that no live node has, and ends that wait
    #[arg(long)]
    restore: bool,
    #[command(flatten)]
    write_args: SharedWriteArgs,
}

impl ImportArgs {
    fn pruned_prefix(&self) -> Result<Option<&str>, CliError> {
        let refuse = |message, fix| Err(CliError::new(ExitKind::Usage, message, fix));
        match (self.prune.as_ref().map(Option::as_deref), self.into.as_deref()) {
            (Some(None), None) => {
                refuse("--prune needs a folder, unless --into names one", "write --prune app/")
            }
            (Some(Some(prefix)), Some(into)) if !prefix.starts_with(into) => {
                refuse("the folder of --prune is not within that of --into", "write --prune without a folder")
            }
            (prune, into) => Ok(prune.and_then(|prefix| prefix.or(into))),
        }
    }

    /// Returns the keys to import, and the number of those that are ignored because they are outside `pruned_prefix`.
    fn read(&self, pruned_prefix: Option<&str>) -> Result<(PackedKeys, Option<NonZeroUsize>), CliError> {
        let mut keys = match &self.into {
            Some(prefix) => source::read(&self.source, self.format, prefix)?,
            None => import_file::read(&self.source)?,
        };
        let ignored = pruned_prefix.map_or(Ok(None), |prefix| restrict_to_prefix(&mut keys, prefix));
        Ok((keys, ignored.map_err(|error| import_file::invalid(&self.source, &error))?))
    }
}

fn parse_folder(prefix: &str) -> Result<String, String> {
    if !prefix.ends_with('/') || prefix.starts_with('/') || prefix.contains("//") {
        return Err(
            "check for an unset variable, and name a folder with its slash, such as prod/app/".to_owned()
        );
    }
    Ok(prefix.to_owned())
}

pub(super) fn run(args: &ImportArgs) -> Result<(), CliError> {
    let ImportArgs { preview, restore, write_args, .. } = args;
    let prune = args.pruned_prefix()?;
    let (keys, ignored) = args.read(prune)?;
    let body = encode(&keys);
    let client = write_args.client()?;
    // An agent closes the connection on a large body that it does not want, which would hide the reason. An
    // empty import gets that reason.
    let mut path = format!("/v1/shared?wait={}ms", write_args.wait.as_millis());
    path.extend(restore.then_some("&restore=true"));
    path.extend(preview.dry_run.then_some("&dry_run=true"));
    path.extend(preview.stale.then_some("&stale=true"));
    client.post_bytes(&path, br#"{"keys": []}"#)?;
    path.extend(prune.map(|prefix| format!("&prune={}", percent_encode(prefix))));
    let upload_time = Duration::from_secs((body.len() / MIN_UPLOAD_BYTES_PER_SECOND) as u64);
    let client = client.with_timeout(write_args.wait + TRANSFER_TIMEOUT.max(upload_time));
    let mut result =
        SharedImportResultBody { ignored, ..output::parse_response(&client.post_bytes(&path, &body)?)? };

    let mut json = serde_json::json!(result);
    let effects = result.changes.take().unwrap_or_else(|| std::mem::take(&mut result.applied));
    let changes = if preview.diff {
        let old = fetch_old_keys(&client, &effects)?;
        let changes = preview::with_values(effects, old, keys.iter().map(|(name, value, _)| (name, value)));
        json["changes"] = serde_json::json!(changes);
        changes
    } else {
        preview::with_values(effects, Vec::new(), [])
    };
    output::print_object(write_args.client_args.output_args.output, &json.to_string(), |_: IgnoredAny| {
        Ok(describe(&result, &changes, preview.dry_run))
    })?;
    finish_write(result.warning, result.hint.as_deref())?;
    preview.finish(changes.len())
}

fn encode(keys: &PackedKeys) -> Vec<u8> {
    let keys = keys.iter().map(|(name, value, flags)| ImportedKeyBody::new(name, value, flags));
    let import: SharedImportBody = SharedImportBody { keys: keys.collect(), ..SharedImportBody::default() };
    serde_json::to_vec(&import).expect("strings and numbers can be serialized")
}

/// Lists the keys under the common prefix of those that exist already.
fn fetch_old_keys(
    client: &AgentClient,
    effects: &[SharedEffectBody],
) -> Result<Vec<SharedKeyBody>, CliError> {
    let mut existing = KeySummary::default();
    for effect in effects.iter().filter(|effect| effect.action != "add") {
        existing.add(&effect.key);
    }
    if existing.count == 0 {
        return Ok(Vec::new());
    }
    let body = client.get(&format!("/v1/shared?prefix={}", percent_encode(&existing.prefix)))?;
    Ok(output::parse_response::<SharedListBody>(&body)?.keys)
}

fn describe(result: &SharedImportResultBody, changes: &[Change], is_preview: bool) -> String {
    let mut text = preview::describe(changes);
    let SharedEffectCountsBody { added, changed, deleted } = result.counts;
    let unlisted = (added + changed + deleted).saturating_sub(changes.len());
    // An agent of the previous release lists no key.
    if unlisted > 0 && !changes.is_empty() {
        let _ = writeln!(text, "and {unlisted} more");
    }
    let verb = if is_preview { "would import" } else { "imported" };
    let _ = write!(text, "{verb} {}", format_count(result.imported, "key"));
    let _ = write!(text, ": {added} added, {changed} changed, {deleted} deleted");
    if let Some(ignored) = result.ignored {
        let _ = write!(text, "\nignored {} outside the pruned folder", format_count(ignored.get(), "key"));
    }
    text
}
