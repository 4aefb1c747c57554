//! Implements the commands `state`, `get`, `set` and `delete`, and the helpers for other commands that write.

pub(super) mod search;

use std::io::{self, IsTerminal as _, Read as _};
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use tidings::Value;
use tidings::requests::ABSENT_REVISION;
use tidings_api::bodies::{
    KeyEntryBody, MemberStateBody, NodeStateBody, StatusBody, ValueBody, WriteReceiptBody,
};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::etag::ETag;
use tidings_api::likely_mistakes::{describe_ignored_service_key, parse_duration_arg, print_warning};
use tidings_api::text_format::{escape_for_terminal, format_count, format_duration};

use crate::client::{AgentClient, ClientArgs, RequestError, key_url_path, percent_encode};
use crate::commands::{REQUEST_TIMEOUT, new_client, parse_wait_duration};
use crate::output::suspicion_table;
use crate::output::{self, Column, OutputFormat};

/// The arguments of `tidings state`.
#[derive(Debug, Args)]
pub struct StateArgs {
    /// List only the keys written by the named node
    node: Option<String>,
    /// The same as NODE
    #[arg(long, value_name = "NODE", conflicts_with = "node")]
    owner: Option<String>,
    /// List only the keys that start with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// List only this key, on every node that has it
    #[arg(long, conflicts_with = "prefix", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// List only the keys of live nodes, leaving out suspected, unreachable and departed nodes
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The flags that `set` and `delete` share: the key's owner, a precondition and a timeout.
#[derive(Debug, Args)]
pub struct WriteArgs {
    /// The node whose key to change. Defaults to this node, or `@self`. Each node writes only its own keys, so this
    /// command asks the named node to make the change. The named node refuses unless its --allow-requests
    /// setting matches the key
    #[arg(long, value_name = "NODE")]
    pub(crate) owner: Option<String>,
    /// Make the change only if the key has not changed since you read it (compare-and-swap). Pass the
    /// `generation` and `version` numbers that `tidings get -o json` printed for the key, joined by a colon
    #[arg(long, value_name = "GENERATION:VERSION")]
    pub(crate) if_version: Option<ETag>,
    /// How long to wait for the node given by --owner to reply. After this time, the request to change that
    /// node's key is withdrawn
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_wait_duration)]
    pub(crate) wait: Duration,
}

/// The flags of `set` that limit a key's lifetime. By default, a value stays until it is overwritten or
/// deleted.
#[derive(Debug, Default, Args)]
pub struct KeyLifetimeArgs {
    /// Delete the key from all nodes after this time, for example 30s (from 1ms to ten years)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
    pub(crate) ttl: Option<Duration>,
    /// Delete the key when the agent restarts or leaves the cluster
    #[arg(long)]
    pub(crate) ephemeral: bool,
    /// Write the key only if it does not exist yet. Combine with --ttl to take a lease that expires
    #[arg(long, conflicts_with = "if_version")]
    pub(crate) if_absent: bool,
}

/// Runs `tidings state`, which lists the keys of one node or of all nodes.
pub fn run_state(args: &StateArgs) -> Result<(), CliError> {
    let client = new_client(&args.client_args)?;
    let format = args.client_args.output_args.output;
    let prefix = args.key.as_deref().or(args.prefix.as_deref());
    let node = args.node.as_ref().or(args.owner.as_ref());
    if let (Some(prefix), None) = (prefix, node) {
        search::warn_if_key_names_node(&client, "state", prefix);
    }
    let filter = if args.key.is_some() { "key" } else { "prefix" };
    let path = format!("/v1/kv?live={}&{filter}={}", args.live, percent_encode(prefix.unwrap_or_default()));
    let body = match node {
        Some(node) => {
            let response = client.request_resolving_short_name(node, |node| {
                client.get(&format!("{path}&owner={}", percent_encode(node)))
            });
            let (_, body) = response.map_err(|error| search::explain_unknown_node(&client, node, error))?;
            body
        }
        None => {
            // A person sees the warning, whereas a program would take the list for complete.
            let is_for_person = matches!(format, OutputFormat::Table | OutputFormat::Wide);
            search::warn_if_incomplete(&client);
            client.get(&format!("{path}&partial={is_for_person}"))?
        }
    };
    output::print_list(format, &body, |mut nodes: Vec<NodeStateBody>| {
        if prefix.is_some() {
            nodes.retain(|node| !node.entries.is_empty());
        }
        let status: StatusBody = output::parse_response(&client.get("/v1/status")?)?;
        Ok(format_state_table(&nodes, &status.name, format == OutputFormat::Wide))
    })
}

/// Runs `tidings get`, which prints the value of a key.
///
/// A terminal gets the value as an escaped line. A pipe or a file gets the raw bytes and nothing else.
pub fn run_get(owner: Option<&str>, key: &str, client_args: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(client_args)?;
    let response = client.request_resolving_short_name(owner.unwrap_or("@self"), |owner| {
        client.get(&key_url_path(owner, key))
    });
    let (_, body) = response.map_err(|error| search::explain_missing_key(&client, key, error))?;
    if !client_args.output_args.output.is_human_readable() {
        return output::print_line(&body);
    }
    print_value(&output::parse_response::<KeyEntryBody>(&body)?.value)
}

/// Prints the exact bytes of `value`, or an escaped line on a terminal.
pub(crate) fn print_value(value: &ValueBody) -> Result<(), CliError> {
    if io::stdout().is_terminal() {
        return output::print_line(&match value {
            ValueBody::Text(text) => escape_for_terminal(text),
            ValueBody::Base64(text) => format!("(base64) {text}"),
        });
    }
    let invalid_base64_error = |error| {
        let message = format!("cannot decode the value that the agent sent as base64: {error}");
        CliError::new(ExitKind::Unavailable, message, "use an agent of the same version as this command")
    };
    output::print_bytes(&value.to_bytes().map_err(invalid_base64_error)?)
}

/// Runs `tidings set`, which writes a key. A `value` of `-` is read from stdin.
pub fn run_set(
    key: &str,
    value: String,
    lifetime: &KeyLifetimeArgs,
    write_args: &WriteArgs,
    client_args: &ClientArgs,
) -> Result<(), CliError> {
    let value = if value == "-" { read_value_from_stdin(Value::MAX_LEN)? } else { value.into_bytes() };
    let path = write_request_path(write_args, key, lifetime);
    let expected_etag = if lifetime.if_absent { Some(ETag(ABSENT_REVISION)) } else { write_args.if_version };
    let client = new_client_for_write(write_args, client_args)?;
    let body = client.put(&path, &value, expected_etag)?;
    if write_args.owner.is_none() {
        search::warn_if_key_names_node(&client, "set", key);
    }
    if let Some(warning) = describe_ignored_service_key(key, &value) {
        print_warning(&warning);
    }
    print_write_receipt(client_args, &body, "set")
}

/// Runs `tidings delete`, which deletes a key.
pub fn run_delete(key: &str, write_args: &WriteArgs, client_args: &ClientArgs) -> Result<(), CliError> {
    let client = new_client_for_write(write_args, client_args)?;
    let path = write_request_path(write_args, key, &KeyLifetimeArgs::default());
    let body = client.delete(&path, write_args.if_version).map_err(|error| {
        let is_refused_locally =
            write_args.owner.is_none() && matches!(error, RequestError::ErrorResponse(_));
        let mut error = CliError::from(error);
        // The agent's own advice could lead the user to delete this node's key of the shorter name.
        if is_refused_locally
            && let CliError::Message { fix, .. } = &mut error
            && let Some(hint) = search::owner_flag_hint(&client, key)
        {
            *fix = hint;
        }
        error
    })?;
    print_write_receipt(client_args, &body, "deleted")
}

/// Creates a client whose timeout covers both the wait for the key's owner (`--wait`) and the usual
/// [`REQUEST_TIMEOUT`].
fn new_client_for_write(write_args: &WriteArgs, client_args: &ClientArgs) -> Result<AgentClient, CliError> {
    Ok(new_client(client_args)?.with_timeout(REQUEST_TIMEOUT.saturating_add(write_args.wait)))
}

fn write_request_path(write_args: &WriteArgs, key: &str, lifetime: &KeyLifetimeArgs) -> String {
    let encode_duration =
        |duration| percent_encode(&humantime::format_duration(duration).to_string()).to_string();
    let ttl = lifetime.ttl.map_or_else(String::new, |ttl| format!("&ttl={}", encode_duration(ttl)));
    let ephemeral = if lifetime.ephemeral { "&ephemeral=true" } else { "" };
    format!(
        "{}?wait={}{ttl}{ephemeral}",
        key_url_path(write_args.owner.as_deref().unwrap_or("@self"), key),
        encode_duration(write_args.wait)
    )
}

/// Reads a value from stdin. Fails if the input is longer than [`Value::MAX_LEN`], and warns if it is empty,
/// which is what a failed command in a pipeline delivers.
pub(crate) fn read_value_from_stdin(max_len: usize) -> Result<Vec<u8>, CliError> {
    let mut value = Vec::new();
    let max_bytes = u64::try_from(max_len).unwrap_or(u64::MAX);
    io::stdin().lock().take(max_bytes.saturating_add(1)).read_to_end(&mut value).map_err(|error| {
        CliError::new(
            ExitKind::Failed,
            format!("cannot read stdin: {error}"),
            "give the value as an argument",
        )
    })?;
    if value.is_empty() {
        print_warning("stdin is empty, so an empty value is sent: check the command or file that feeds it");
    }
    if value.len() <= max_len {
        return Ok(value);
    }
    Err(CliError::new(
        ExitKind::Failed,
        format!("the value on stdin is too large: the limit is {max_bytes} bytes"),
        "store the data elsewhere, and pass on only its location, such as a URL",
    ))
}

/// Formats the table of keys, followed by the failure detector's suspicion levels for the nodes. A `wide`
/// table adds each key's version and generation.
fn format_state_table(nodes: &[NodeStateBody], local_name: &str, wide: bool) -> String {
    let mut columns = ["OWNER", "KEY", "VALUE", "EXPIRES"].map(Column::LeftAligned).to_vec();
    if wide {
        columns.extend(["VERSION", "GENERATION"].map(Column::RightAligned));
    }
    // The last column has no title, and notes when the owner is not live.
    columns.push(Column::LeftAligned(""));
    let entries = nodes.iter().flat_map(|node| node.entries.iter().map(move |entry| (node.state, entry)));
    let to_row = |(state, entry): (MemberStateBody, &KeyEntryBody)| {
        let mut row = vec![
            entry.owner.clone(),
            escape_for_terminal(&entry.key),
            format_value_preview(&entry.value),
            format_expiry(entry),
        ];
        if wide {
            row.extend([entry.version.to_string(), entry.generation.to_string()]);
        }
        let is_live = state == MemberStateBody::Live;
        row.push(if is_live { String::new() } else { format!("(owner {})", state.as_str()) });
        row
    };
    let rows = entries.clone().map(to_row);
    let key_count = format_count(entries.count(), "key");
    let table = output::format_table(&columns, rows);
    let table = table.lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
    let suspicion_table = suspicion_table::format_suspicion_table(nodes, wide)
        .map_or_else(String::new, |table| format!("\n{table}\n{}\n\n", suspicion_table::LEGEND));
    format!(
        "{table}\n{suspicion_table}{key_count} from {}, as seen by {local_name}",
        format_count(nodes.len(), "node")
    )
}

/// Describes when a key expires: after its TTL, when its owner restarts, or never (`-`).
fn format_expiry(entry: &KeyEntryBody) -> String {
    let ttl = entry.ttl_ms.map(|ttl_ms| format!("in {}", format_duration(Duration::from_millis(ttl_ms))));
    let restart_expiry = entry.ephemeral.then(|| "on restart".to_owned());
    let expiries: Vec<_> = ttl.into_iter().chain(restart_expiry).collect();
    if expiries.is_empty() { "-".to_owned() } else { expiries.join(" or ") }
}

fn print_write_receipt(client_args: &ClientArgs, body: &str, verb: &str) -> Result<(), CliError> {
    if let Some(hint) = output::parse_response::<WriteReceiptBody>(body)?.hint {
        print_warning(&hint);
    }
    output::print_object(client_args.output_args.output, body, |receipt| {
        Ok(format_write_receipt(&receipt, verb))
    })
}

fn format_write_receipt(receipt: &WriteReceiptBody, verb: &str) -> String {
    format!("{verb} {} on {} (version {})", escape_for_terminal(&receipt.key), receipt.owner, receipt.version)
}

/// Formats a value for a table cell. Long text is truncated, and binary data is shown only by its length.
pub(crate) fn format_value_preview(value: &ValueBody) -> String {
    match value {
        ValueBody::Text(text) => {
            let mut preview: String =
                escape_for_terminal(text).chars().take(VALUE_PREVIEW_CHARS + 1).collect();
            if preview.chars().count() > VALUE_PREVIEW_CHARS {
                preview.pop();
                preview.push('…');
            }
            preview
        }
        ValueBody::Base64(_) => format!("({} bytes)", value.to_bytes().map_or(0, |bytes| bytes.len())),
    }
}

/// The maximum number of characters of a value that a table shows.
const VALUE_PREVIEW_CHARS: usize = 48;

#[cfg(test)]
mod tests {

    use expect_test::expect;

    use super::*;

    #[test]
    fn state_table_escapes_and_truncates_values() {
        let new_entry = |key: &str, value| KeyEntryBody {
            owner: "api-1".to_owned(),
            key: key.to_owned(),
            value,
            version: 7,
            generation: 1,
            at: None,
            ttl_ms: None,
            ephemeral: false,
        };
        let entries = vec![
            new_entry("a", ValueBody::Text("two\nlines".to_owned())),
            KeyEntryBody { ttl_ms: Some(29_500), ..new_entry("b", ValueBody::Text("x".repeat(60))) },
            KeyEntryBody { ephemeral: true, ..new_entry("c", ValueBody::Base64("/wA=".to_owned())) },
        ];
        let nodes = [NodeStateBody {
            name: "api-1".to_owned(),
            state: MemberStateBody::Live,
            generation: 1,
            max_version: 7,
            answers: true,
            suspected: None,
            entries,
        }];
        expect![[r#"
            OWNER  KEY  VALUE                                              EXPIRES
            api-1  a    two\nlines                                         -
            api-1  b    xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx…  in 29s
            api-1  c    (2 bytes)                                          on restart
            3 keys from 1 node, as seen by api-2"#]]
        .assert_eq(&format_state_table(&nodes, "api-2", false));
        let unreachable_nodes = [NodeStateBody { state: MemberStateBody::Unreachable, ..nodes[0].clone() }];
        expect![[r#"
            OWNER  KEY  VALUE                                              EXPIRES     VERSION  GENERATION
            api-1  a    two\nlines                                         -                 7           1  (owner unreachable)
            api-1  b    xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx…  in 29s            7           1  (owner unreachable)
            api-1  c    (2 bytes)                                          on restart        7           1  (owner unreachable)
            3 keys from 1 node, as seen by api-2"#]].assert_eq(&format_state_table(&unreachable_nodes, "api-2", true));
    }
}
