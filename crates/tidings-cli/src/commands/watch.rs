//! Implements `tidings watch`, which prints a snapshot of the cluster and then one line per event.
//!
//! The events arrive as server-sent events (SSE). After a disconnect, the client reconnects and resumes with
//! `Last-Event-ID`. `tidings subscribe` uses the same reader.

use std::collections::BTreeMap;
use std::io::{BufRead, Read as _};
use std::ops::ControlFlow;
use std::thread::sleep;
use std::time::Duration;

use clap::Args;
use tidings_api::bodies::MemberBody;
use tidings_api::bodies::event::EventBody;
use tidings_api::bodies::topics::{CUT_OFF_EVENT, IN_CONTACT_EVENT};
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;
use tidings_api::text_format::escape_for_terminal;

use crate::client::{AgentClient, ClientArgs, EventStream, RequestError, percent_encode};
use crate::commands::kv::{format_value_preview, search};
use crate::commands::new_client;
use crate::exec_handler;
use crate::output::{self, OutputFormat};

/// The arguments of `tidings watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Print only keys that start with this prefix. Changes in node states are printed regardless
    #[arg(default_value = "")]
    prefix: String,
    /// Accepted for the habit of etcdctl's users. The argument is always a prefix
    #[arg(long = "prefix", id = "is_prefix", hide = true)]
    _is_prefix: bool,
    /// Print only the keys and the state of this node (@self means the agent's own node)
    #[arg(long, value_name = "NODE")]
    owner: Option<String>,
    /// Skip writes that set a key to the value it already had
    #[arg(long)]
    changes: bool,
    /// Run this shell command at the start and after each change, instead of printing. The command gets
    /// all nodes and their matching keys on stdin, in the format of `tidings state -o json`. Changes
    /// during a run are combined into one further run. A command that fails runs again until it exits with 0
    #[arg(long, value_name = "COMMAND", value_parser = exec_handler::parse_command)]
    exec: Option<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Selects the keys and changes that are watched.
pub(crate) struct KeyFilter {
    pub(crate) prefix: String,
    /// The full name of the only node to watch.
    pub(crate) owner: Option<String>,
    pub(crate) only_changes: bool,
}

impl KeyFilter {
    fn matches(&self, event: &EventBody) -> bool {
        let is_about_stream = ["gap", "partial", "synced"].contains(&event.kind.as_str());
        // Setting a key to the value that it already had is not a change.
        let is_unchanged = self.only_changes && event.changed == Some(false);
        !is_unchanged && (is_about_stream || self.owner.as_ref().is_none_or(|owner| *owner == event.node))
    }
}

/// Runs `tidings watch`. Prints events until stdout is closed, or until the agent stops and is not back
/// within about ten seconds.
pub fn run(args: &WatchArgs) -> Result<(), CliError> {
    let WatchArgs { prefix, owner, changes, exec, client_args, .. } = args;
    let client = new_client(client_args)?;
    let owner = owner.as_deref().map(|owner| search::resolve_owner(&client, owner)).transpose()?;
    if owner.is_none() {
        search::warn_if_key_names_node(&client, "watch", prefix);
    }
    let filter = KeyFilter { prefix: prefix.clone(), owner, only_changes: *changes };
    if let Some(command) = exec {
        return exec_handler::watch_keys(command, &client, &filter);
    }
    let path = format!("/v1/events?partial&prefix={}", percent_encode(prefix));
    let mut phase = None;
    follow_events(&client, &path, |json| {
        let event: EventBody = output::parse_response(json)?;
        if event.kind == "partial" || event.kind == "synced" {
            search::warn_of_gaps(event.kind == "synced", &event.missing);
        }
        match client_args.output_args.output {
            _ if !filter.matches(&event) => {}
            OutputFormat::Table | OutputFormat::Wide => print_event(&event, &client, &mut phase)?,
            OutputFormat::Json | OutputFormat::Jsonl => output::print_line(json)?,
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// The part of the event stream that is being printed. A stream starts with a snapshot, and sends a new
/// snapshot whenever the client has missed events.
enum StreamPhase {
    /// The snapshot of the current state is being printed. The map holds the time at which each node entered
    /// its membership state, keyed by node name. Nodes for which the agent does not know that time are
    /// absent.
    Snapshot(BTreeMap<String, String>),
    /// The changes that follow the snapshot.
    Changes,
}

/// Prints an event in human-readable form, with headings that separate the snapshot from later changes.
/// `phase` is `None` before the first event.
fn print_event(
    event: &EventBody,
    client: &AgentClient,
    phase: &mut Option<StreamPhase>,
) -> Result<(), CliError> {
    if phase.is_none() || event.kind == "gap" {
        if event.kind == "gap" {
            output::print_line(&format_event(event))?;
        }
        let members: Vec<MemberBody> = output::parse_response(&client.get("/v1/members")?)?;
        let state_since = members.into_iter().filter_map(|member| Some((member.name, member.since?)));
        *phase = Some(StreamPhase::Snapshot(state_since.collect()));
        output::print_line("now:")?;
    }
    match phase {
        _ if event.kind == "gap" => Ok(()),
        Some(StreamPhase::Changes) if event.kind == "synced" => output::print_line(&format_event(event)),
        _ if event.kind == "synced" || event.kind == "partial" => {
            *phase = Some(StreamPhase::Changes);
            output::print_line("changes:")
        }
        // Skip this event, because the next one has the node's current state.
        Some(StreamPhase::Snapshot(_)) if event.kind == "joined" => Ok(()),
        Some(StreamPhase::Snapshot(state_since)) => {
            let is_key_event = event.key.is_some();
            let timestamp =
                state_since.get(&event.node).filter(|_| !is_key_event).cloned().unwrap_or_default();
            let kind = if is_key_event { "key".to_owned() } else { event.kind.clone() };
            let phi = None;
            let cause = None;
            output::print_line(&format_event(&EventBody { at: timestamp, kind, phi, cause, ..event.clone() }))
        }
        Some(StreamPhase::Changes) | None => output::print_line(&format_event(event)),
    }
}

/// Passes the JSON of each server-sent event at `path` to `on_event`, until `on_event` returns `Break`.
/// Reconnects whenever the stream ends.
pub(crate) fn follow_events(
    client: &AgentClient,
    path: &str,
    mut on_event: impl FnMut(&str) -> Result<ControlFlow<()>, CliError>,
) -> Result<(), CliError> {
    let mut last_event_id = String::new();
    let mut stream = client.open_event_stream(path, None)?;
    loop {
        if read_sse_events(stream, &mut last_event_id, &mut on_event)?.is_break() {
            return Ok(());
        }
        stream = reconnect(client, path, &last_event_id)?;
    }
}

/// Passes the events in `stream` to `on_event` and updates `last_event_id`. Returns `Continue` when the
/// stream ends, or `Break` if `on_event` does.
///
/// Events with an `event:` name carry information about the stream itself, and are not passed on.
fn read_sse_events(
    mut stream: impl BufRead,
    last_event_id: &mut String,
    on_event: &mut impl FnMut(&str) -> Result<ControlFlow<()>, CliError>,
) -> Result<ControlFlow<()>, CliError> {
    let mut event_id = None;
    let mut event_name = None;
    let mut data = None;
    while let Some(Ok(line)) = stream.by_ref().take(MAX_LINE_BYTES).lines().next() {
        if !line.is_empty() {
            let (field, value) = line.split_once(':').unwrap_or((&line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value).to_owned();
            match field {
                "id" => event_id = Some(value),
                "event" => event_name = Some(value),
                "data" => data = Some(value),
                _ => {}
            }
            continue;
        }
        match event_name.as_deref() {
            Some(CUT_OFF_EVENT) => {
                print_warning("the agent is cut off from its cluster, so messages may be missing");
            }
            Some(IN_CONTACT_EVENT) => print_warning("the agent is in contact with its cluster again"),
            Some(_) | None => {}
        }
        // Only a blank line completes an event. The agent resends an incomplete event after the reconnect.
        if let (None, Some(json)) = (event_name.take(), data.take())
            && on_event(&json)?.is_break()
        {
            return Ok(ControlFlow::Break(()));
        }
        if let Some(id) = event_id.take() {
            *last_event_id = id;
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Reopens the event stream after `last_event_id`. Gives up after [`MAX_RECONNECT_ATTEMPTS`] retries.
fn reconnect(client: &AgentClient, path: &str, last_event_id: &str) -> Result<EventStream, RequestError> {
    let mut retries = 0;
    loop {
        // Wait before the first attempt too, because an agent that is shutting down would accept the request
        // and close the stream at once.
        sleep(RECONNECT_DELAY);
        match client.open_event_stream(path, Some(last_event_id)) {
            Ok(stream) => return Ok(stream),
            Err(error) if retries == MAX_RECONNECT_ATTEMPTS => return Err(error),
            Err(_) => retries += 1,
        }
    }
}

/// Formats an event as one human-readable line.
fn format_event(event: &EventBody) -> String {
    let mut parts = vec![
        format!("{:<24}", event.at),
        format!("{:<11}", escape_for_terminal(&event.kind)),
        escape_for_terminal(&event.node),
    ];
    parts.extend(event.key.as_deref().map(escape_for_terminal));
    parts.extend(event.value.as_ref().map(format_value_preview));
    parts.extend(event.changed.filter(|changed| !changed).map(|_| "(value unchanged)".to_owned()));
    parts.extend(event.phi.map(|phi| format!("phi {phi:.1}")));
    parts.extend(event.cause.as_deref().map(escape_for_terminal));
    parts.extend(event.address.map(|address| address.to_string()));
    parts.extend(event.end.as_deref().map(escape_for_terminal));
    parts.extend(event.missed.map(|missed| format!("missed events: {missed}")));
    parts.join("  ")
}

/// The maximum length of a line in an event stream. It is ample for an event with the largest value.
const MAX_LINE_BYTES: u64 = 16 << 20;
/// The maximum number of retries when the agent is unreachable. With [`RECONNECT_DELAY`] between them, the
/// retries take ten seconds, which is enough for the agent to restart.
pub(crate) const MAX_RECONNECT_ATTEMPTS: u32 = 40;
/// How long each blocking query of `services --watch` waits for a change.
pub(crate) const BLOCKING_QUERY_WAIT: Duration = Duration::from_secs(60);
/// The delay before each attempt to reconnect.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_sse_events_only_update_the_last_event_id() {
        let named_events = ": here\n\nevent: here\nid: 7\ndata:\n\nevent: later\nid: 8\ndata: {}\n\n";
        let text = format!("{named_events}data: 1\n\nid: 9\ndata: 2");
        let mut last_event_id = String::new();
        let mut received = Vec::new();
        let mut on_event = |json: &str| {
            received.push(json.to_owned());
            Ok(ControlFlow::Continue(()))
        };
        assert!(
            read_sse_events(text.as_bytes(), &mut last_event_id, &mut on_event)
                .is_ok_and(|flow| flow.is_continue())
        );
        assert_eq!(
            (last_event_id.as_str(), received),
            ("8", vec!["1".to_owned()]),
            "the last event did not come whole"
        );
    }
}
