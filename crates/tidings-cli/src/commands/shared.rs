//! Implements `tidings shared`, which reads and writes the keys that belong to the cluster.

mod import;
mod import_file;
mod preview;
mod source;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::de::IgnoredAny;
use tidings::internal::check_deleted_prefix;
use tidings::shared::SharedRecord;
use tidings_api::bodies::StatusBody;
use tidings_api::bodies::shared_keys::{
    SharedEffectBody, SharedKeyBody, SharedListBody, SharedPrefixDeletionBody, SharedWriteBody,
};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::print_warning;
use tidings_api::text_format::{escape_for_terminal, format_count, shell_quote};

use crate::client::{AgentClient, ClientArgs, RequestError, percent_encode};
use crate::commands::kv::{format_value_preview, print_value, read_value_from_stdin};
use crate::commands::{REQUEST_TIMEOUT, new_client, parse_wait_duration};
use crate::exec_handler;
use crate::output::{self, Column, OutputFormat};
use preview::PreviewArgs;

/// How long it may take to export or import a full store, also over a slow link.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// The subcommands of `tidings shared`.
#[derive(Debug, Subcommand)]
pub enum SharedCommand {
    /// Set a shared key, and wait until another node has it
    Set {
        /// The name of the key (1 to 240 bytes)
        key: String,
        /// The value to write, or `-` to read it from stdin
        #[arg(allow_negative_numbers = true)]
        value: String,
        #[command(flatten)]
        args: SharedWriteArgs,
    },
    /// Print the value of a shared key. With -o wide or -o json, also show who wrote it and when
    Get {
        /// The name of the key
        key: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Delete a shared key or a folder, and wait until another node knows
    Delete {
        /// The name of the key
        #[arg(required_unless_present = "prefix", conflicts_with = "dry_run")]
        key: Option<String>,
        /// Delete all keys in this folder, such as app/, in one step
        #[arg(long, conflicts_with = "key", value_parser = parse_deleted_prefix)]
        prefix: Option<String>,
        #[command(flatten)]
        preview: PreviewArgs,
        #[command(flatten)]
        args: SharedWriteArgs,
    },
    /// List shared keys, with who wrote each and when
    List(PrefixArgs),
    /// Print shared keys and then each change, or run a command after each change
    Watch {
        /// Run this shell command at the start and after each change. It gets the keys on stdin, in the format of
        /// `tidings shared list -o json`. A command that fails runs again until it exits with 0
        #[arg(long, value_name = "COMMAND", value_parser = exec_handler::parse_command)]
        exec: Option<String>,
        #[command(flatten)]
        args: PrefixArgs,
    },
    /// Print shared keys as JSON, for `tidings shared import`. Fails if there is none, or if the agent is cut off
    Export {
        /// Export even if the agent is cut off, so that the keys may be out of date
        #[arg(long)]
        stale: bool,
        #[command(flatten)]
        args: PrefixArgs,
    },
    /// Write all keys of an export, a folder or a settings file in one step, or none of them. Other keys stay, unless you pass --prune
    Import(import::ImportArgs),
}

#[derive(Debug, Args)]
pub struct SharedWriteArgs {
    /// How long to wait for another node to confirm a write before giving up with exit code 4. The write stays in
    /// effect
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_wait_duration)]
    wait: Duration,
    #[command(flatten)]
    client_args: ClientArgs,
}

#[derive(Debug, Args)]
pub struct PrefixArgs {
    /// Include only the keys whose names begin with this text
    prefix: Option<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Runs `tidings shared`.
pub fn run(command: SharedCommand) -> Result<(), CliError> {
    match command {
        SharedCommand::Set { key, value, args } => {
            warn_if_value_names_file(&key, &value);
            let value = if value == "-" {
                read_value_from_stdin(SharedRecord::MAX_VALUE_LEN)?
            } else {
                value.into_bytes()
            };
            args.report("set", args.client()?.put(&write_path(&key, args.wait), &value, None))
        }
        SharedCommand::Delete { key: None, prefix, preview, args } if preview.dry_run => {
            preview_deletion(&PrefixArgs { prefix, client_args: args.client_args }, &preview)
        }
        SharedCommand::Delete { key: None, prefix, args, .. } => {
            delete_prefix(&prefix.unwrap_or_default(), &args)
        }
        SharedCommand::Delete { key: Some(key), args, .. } => {
            args.report("deleted", args.client()?.delete(&write_path(&key, args.wait), None))
        }
        SharedCommand::Get { key, client_args } => get(&key, &client_args),
        SharedCommand::List(args) => list(&args),
        SharedCommand::Export { stale, args } => export(&args, stale),
        SharedCommand::Watch { exec, args } => watch(exec.as_deref(), &args),
        SharedCommand::Import(args) => import::run(&args),
    }
}

impl SharedWriteArgs {
    fn client(&self) -> Result<AgentClient, CliError> {
        AgentClient::new(&self.client_args, self.wait + REQUEST_TIMEOUT)
    }

    fn report(&self, verb: &str, response: Result<String, RequestError>) -> Result<(), CliError> {
        let body = response?;
        output::print_object(self.client_args.output_args.output, &body, |write: SharedWriteBody| {
            let key = escape_for_terminal(&write.key);
            Ok(match write.stamp {
                None => format!("this agent knows no shared key {key}, so nothing was deleted"),
                Some(_) if write.confirmed => format!("{verb} {key}"),
                Some(_) => format!("{verb} {key}, so far only on this node"),
            })
        })?;
        let SharedWriteBody { warning, hint, .. } = output::parse_response(&body)?;
        finish_write(warning, hint.as_deref())
    }
}

impl PrefixArgs {
    fn path(&self) -> String {
        format!("/v1/shared?prefix={}", percent_encode(self.prefix.as_deref().unwrap_or_default()))
    }

    /// Returns the agent's response and the list in it, and prints its warnings.
    fn fetch(&self, timeout: Duration) -> Result<(String, SharedListBody), CliError> {
        let body = AgentClient::new(&self.client_args, timeout)?.get(&self.path())?;
        let list: SharedListBody = output::parse_response(&body)?;
        for warning in list.warning.iter().chain(list.hint.iter().filter(|_| list.unusable_map.is_none())) {
            print_warning(warning);
        }
        Ok((body, list))
    }
}

/// Checks the prefix here too, because an agent of an earlier release accepts any.
fn parse_deleted_prefix(prefix: &str) -> Result<String, String> {
    check_deleted_prefix(prefix)
        .map_err(|error| format!("{error}: {}", error.suggested_fix().unwrap_or_default()))?;
    Ok(prefix.to_owned())
}

fn write_path(key: &str, wait: Duration) -> String {
    format!("/v1/shared/{}?wait={}ms", percent_encode(key), wait.as_millis())
}

/// Warns about `@FILE`, which makes `consul kv put` read that file.
fn warn_if_value_names_file(key: &str, value: &str) {
    let is_file = |name: &&str| Path::new(name).is_file() || Path::new(name).extension().is_some();
    if let Some(file) = value.strip_prefix('@').filter(is_file) {
        let command = format!("tidings shared set {} - <{}", shell_quote(key), shell_quote(file));
        print_warning(&format!(
            "the value is the text {value:?}: to store a file's content, run `{command}`"
        ));
    }
}

/// Prints the `hint` of a write's response, and fails if its `warning` says that the write is unconfirmed.
fn finish_write(warning: Option<String>, hint: Option<&str>) -> Result<(), CliError> {
    if let Some(hint) = hint {
        print_warning(hint);
    }
    let Some(warning) = warning else { return Ok(()) };
    Err(CliError::new(
        ExitKind::TimedOut,
        warning,
        "run `tidings status` to see why, or allow more time with --wait",
    ))
}

fn delete_prefix(prefix: &str, args: &SharedWriteArgs) -> Result<(), CliError> {
    let path = format!("/v1/shared?prefix={}&wait={}ms", percent_encode(prefix), args.wait.as_millis());
    let body = args.client()?.delete(&path, None)?;
    output::print_object(args.client_args.output_args.output, &body, |result: SharedPrefixDeletionBody| {
        Ok(format!("deleted {} under {}", format_count(result.deleted, "key"), escape_for_terminal(prefix)))
    })?;
    let SharedPrefixDeletionBody { warning, hint, .. } = output::parse_response(&body)?;
    finish_write(warning, hint.as_deref())
}

fn preview_deletion(args: &PrefixArgs, preview: &PreviewArgs) -> Result<(), CliError> {
    let prefix = args.prefix.as_deref().unwrap_or_default();
    if prefix.is_empty() || prefix.starts_with('/') {
        let fix = "check for an unset variable, and name a folder such as app/";
        return Err(CliError::new(ExitKind::Failed, "the prefix is empty or begins with a slash", fix));
    }
    let (_, SharedListBody { keys, .. }) = args.fetch(TRANSFER_TIMEOUT)?;
    require_current(&args.client_args, "preview", preview.stale)?;
    let to_effect =
        |entry: &SharedKeyBody| SharedEffectBody { key: entry.key.clone(), action: "delete".to_owned() };
    let effects = keys.iter().map(to_effect).collect();
    let changes = preview::with_values(effects, if preview.diff { keys } else { Vec::new() }, []);
    let json = serde_json::json!({"deleted": changes.len(), "changes": changes, "confirmed": false});
    output::print_object(args.client_args.output_args.output, &json.to_string(), |_: IgnoredAny| {
        let count = format_count(changes.len(), "key");
        Ok(format!(
            "{}would delete {count} under {}",
            preview::describe(&changes),
            escape_for_terminal(prefix)
        ))
    })?;
    preview.finish(changes.len())
}

/// Fails if the agent's keys may be too old for an export or a preview, which `action` names.
fn require_current(client_args: &ClientArgs, action: &str, allows_stale: bool) -> Result<(), CliError> {
    let status: StatusBody = output::parse_response(&new_client(client_args)?.get("/v1/status")?)?;
    if status.stopping {
        return Err(CliError::new(
            ExitKind::Unavailable,
            "the agent is stopping",
            format!("{action} at another agent"),
        ));
    }
    if status.cut_off && !allows_stale {
        let fix =
            format!("{action} at another agent, remove the machines that are gone for good, or pass --stale");
        return Err(CliError::new(ExitKind::Unavailable, format!("the {action} may be out of date"), fix));
    }
    Ok(())
}

fn get(key: &str, client_args: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(client_args)?.get(&format!("/v1/shared/{}", percent_encode(key)))?;
    let entry: SharedKeyBody = output::parse_response(&body)?;
    if let Some(warning) = &entry.warning {
        print_warning(warning);
    }
    match client_args.output_args.output {
        OutputFormat::Table => print_value(&entry.value),
        OutputFormat::Wide => output::print_line(&format_keys(&[entry])),
        OutputFormat::Json | OutputFormat::Jsonl => output::print_line(&body),
    }
}

fn export(args: &PrefixArgs, allows_stale: bool) -> Result<(), CliError> {
    let (body, list) = args.fetch(TRANSFER_TIMEOUT)?;
    if let Some(reason) = list.unusable_map {
        let fix = "export at another agent, or see `tidings status`; `tidings shared list -o json` prints what is here";
        return Err(CliError::new(ExitKind::Unavailable, format!("the export may lack keys: {reason}"), fix));
    }
    require_current(&args.client_args, "export", allows_stale)?;
    let exit_kind = if list.warning.is_some() { ExitKind::Unavailable } else { ExitKind::Failed };
    if list.never_written {
        let fix =
            "keep your last export, and start a node that has the keys; a new cluster needs no export yet";
        return Err(CliError::new(exit_kind, "there is nothing to export", fix));
    }
    if list.keys.is_empty() {
        let prefix = args.prefix.as_deref().unwrap_or_default();
        let reason = if prefix.is_empty() { "exists".to_owned() } else { format!("begins with {prefix:?}") };
        let fix = "keep your last export, and run `tidings shared list` to see the keys; to write a file, run \
                   `tidings shared export >FILE.new && mv FILE.new FILE`";
        return Err(CliError::new(
            exit_kind,
            format!("there is nothing to export: no shared key {reason}"),
            fix,
        ));
    }
    output::print_line(&body)
}

fn list(args: &PrefixArgs) -> Result<(), CliError> {
    let (body, SharedListBody { keys, unusable_map, .. }) = args.fetch(REQUEST_TIMEOUT)?;
    if let Some(reason) = unusable_map {
        print_warning(&reason);
    }
    match args.client_args.output_args.output {
        OutputFormat::Table | OutputFormat::Wide => output::print_line(&format_keys(&keys)),
        OutputFormat::Json => output::print_line(&body),
        OutputFormat::Jsonl => {
            keys.iter().try_for_each(|key| output::print_line(&serde_json::json!(key).to_string()))
        }
    }
}

fn format_keys(keys: &[SharedKeyBody]) -> String {
    let to_row = |entry: &SharedKeyBody| {
        let [key, writer, time] =
            [&entry.key, &entry.writer, &entry.written_at].map(|text| escape_for_terminal(text));
        vec![key, format_value_preview(&entry.value), writer, time]
    };
    output::format_table(
        &["KEY", "VALUE", "WRITER", "WRITTEN"].map(Column::LeftAligned),
        keys.iter().map(to_row),
    )
}

fn watch(exec: Option<&str>, args: &PrefixArgs) -> Result<(), CliError> {
    let mut known = BTreeMap::new();
    let print_changes = |body: &str| {
        if !args.client_args.output_args.output.is_human_readable() {
            return output::print_line(body);
        }
        let mut previous = std::mem::take(&mut known);
        for entry in output::parse_response::<SharedListBody>(body)?.keys {
            let content = (entry.value.clone(), entry.flags);
            if previous.remove(&entry.key).as_ref() != Some(&content) {
                let SharedKeyBody { key, value, writer, written_at, .. } = &entry;
                let key = escape_for_terminal(key);
                output::print_line(&format!(
                    "{key} = {}  ({writer}, {written_at})",
                    format_value_preview(value)
                ))?;
            }
            known.insert(entry.key, content);
        }
        previous
            .keys()
            .try_for_each(|key| output::print_line(&format!("{} deleted", escape_for_terminal(key))))
    };
    exec_handler::watch_shared_keys(exec, args.path(), &new_client(&args.client_args)?, print_changes)
}
