//! Implements `--exec`, which runs a command (the handler) whenever a watched list changes.
//!
//! As with `consul watch`, the handler gets the whole list rather than the change. The list is fetched only
//! between runs, so runs cannot overlap, and nothing queues up behind a slow handler.

use std::thread::sleep;
use std::time::Duration;

use tidings_api::bodies::StatusBody;
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;

use crate::client::{AgentClient, RequestError};
use crate::commands::watch::{KeyFilter, RECONNECT_DELAY};
use crate::output;

mod join_tracker;
mod missing_members;
mod process;
mod shared_source;
mod sources;

use join_tracker::JoinTracker;
use missing_members::{ListedMember, MissingMembers};
use shared_source::SharedSource;
use sources::{InstanceSource, KeySource};

/// A list that a handler can watch.
trait WatchSource {
    /// Whether a new watch waits for missing members, instead of only warning about them.
    const WAITS_FOR_MEMBERS: bool = false;

    /// Fetches the current list.
    fn fetch(&self, client: &AgentClient) -> Result<Snapshot, FetchError>;

    /// Returns whether the list is incomplete while the member `name` is missing.
    fn includes_absent_member(&self, name: &str) -> bool;

    /// Blocks until the list may no longer have this `fingerprint`. Spurious wakeups are allowed.
    fn wait_for_change(&self, client: &AgentClient, fingerprint: &str);
}

/// A watched list at one moment.
struct Snapshot {
    /// The handler's input.
    json: String,
    /// Identifies the list's contents, ignoring fields that change by themselves, such as a remaining TTL.
    fingerprint: String,
    /// The members that the agent knows, if this is a list of their keys.
    members: Vec<ListedMember>,
}

/// The reason why there is no list to give to the handler.
enum FetchError {
    /// A request to the agent failed.
    Request(RequestError),
    /// The agent responds, but its list may be incomplete for this reason.
    Incomplete(String),
    /// The agent's response cannot be parsed.
    InvalidResponse(CliError),
}

impl FetchError {
    fn incomplete(reason: impl Into<String>) -> Self {
        Self::Incomplete(reason.into())
    }
}

impl From<RequestError> for FetchError {
    fn from(error: RequestError) -> Self {
        Self::Request(error)
    }
}

/// Parses the argument of `--exec`. A blank command usually comes from an unset shell variable.
pub fn parse_command(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("give a shell command, for example --exec ./on-change.sh".to_owned());
    }
    Ok(text.to_owned())
}

/// Runs `tidings watch --exec`.
pub(crate) fn watch_keys(command: &str, client: &AgentClient, filter: &KeyFilter) -> Result<(), CliError> {
    run(command, client, &KeySource::start(client.clone(), filter))
}

/// Runs `tidings services --watch --exec` for the list at the URL `path`.
pub(crate) fn watch_instances(command: &str, path: String, client: &AgentClient) -> Result<(), CliError> {
    run(command, client, &InstanceSource { path })
}

/// Runs `tidings shared watch` for the list at the URL `path`. Without a `command`, each list goes to `print`.
pub(crate) fn watch_shared_keys(
    command: Option<&str>,
    path: String,
    client: &AgentClient,
    print: impl FnMut(&str) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let source = SharedSource::new(path);
    match command {
        Some(command) => run(command, client, &source),
        None => follow("show the shared keys", client, &source, print),
    }
}

fn run(command: &str, client: &AgentClient, source: &impl WatchSource) -> Result<(), CliError> {
    follow("run the --exec command", client, source, |json| process::run_handler(command, json))
}

/// Calls `handle` with the current list of `source`, and again after each change. Warnings name the `purpose`.
///
/// Returns only with an error: if the agent is unreachable at the start, or rejects a request for good.
fn follow<S: WatchSource>(
    purpose: &str,
    client: &AgentClient,
    source: &S,
    mut handle: impl FnMut(&str) -> Result<(), CliError>,
) -> Result<(), CliError> {
    // Later outages are waited out, but this one probably means that `--api` is wrong.
    match client.get("/v1/status") {
        Ok(_) | Err(RequestError::ErrorResponse(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let mut join_tracker = JoinTracker::default();
    let mut missing_members =
        if S::WAITS_FOR_MEMBERS { MissingMembers::default() } else { MissingMembers::without_waiting() };
    let mut last_fingerprint = None;
    loop {
        let Snapshot { json, fingerprint, .. } =
            wait_for_complete_list(purpose, client, source, &mut join_tracker, &mut missing_members)?;
        if last_fingerprint.as_ref() != Some(&fingerprint) {
            handle(&json)?;
        }
        source.wait_for_change(client, &fingerprint);
        last_fingerprint = Some(fingerprint);
    }
}

/// Fetches the list, retrying while the agent is down or does not know the cluster's state.
fn wait_for_complete_list(
    purpose: &str,
    client: &AgentClient,
    source: &impl WatchSource,
    join_tracker: &mut JoinTracker,
    missing_members: &mut MissingMembers,
) -> Result<Snapshot, CliError> {
    let mut last_reason = String::new();
    loop {
        let reason = match fetch_complete_list(client, source, join_tracker, missing_members) {
            Ok(snapshot) => return Ok(snapshot),
            Err(FetchError::Incomplete(reason)) => reason,
            Err(FetchError::Request(error)) => describe_transient_error(&error).ok_or(error)?,
            Err(FetchError::InvalidResponse(error)) => return Err(error),
        };
        if reason != last_reason {
            print_warning(&format!("waiting to {purpose}: {reason}"));
            last_reason = reason;
        }
        sleep(RECONNECT_DELAY);
    }
}

fn fetch_complete_list(
    client: &AgentClient,
    source: &impl WatchSource,
    join_tracker: &mut JoinTracker,
    missing_members: &mut MissingMembers,
) -> Result<Snapshot, FetchError> {
    let mut status = fetch_status_if_ready(client)?;
    join_tracker.check(&status).map_err(FetchError::incomplete)?;
    status.missing.retain(|name| source.includes_absent_member(name));
    // Earlier releases report only their rounds, which take a second by default.
    let uptime = status.uptime_ms.map_or(Duration::from_secs(status.rounds), Duration::from_millis);
    missing_members
        .check_missing(status.missing, status.generation, uptime)
        .map_err(FetchError::incomplete)?;
    // An agent with a data directory knows better than the watch which members have been removed or renamed.
    if status.disk != "none" {
        missing_members.trust_agent();
    }
    let snapshot = source.fetch(client)?;
    // The agent may have restarted, or begun to leave, between the two requests.
    if fetch_status_if_ready(client)?.generation != status.generation {
        return Err(FetchError::incomplete("the agent has restarted"));
    }
    for warning in
        missing_members.deliver(snapshot.members.clone(), uptime).map_err(FetchError::Incomplete)?
    {
        print_warning(&warning);
    }
    Ok(snapshot)
}

fn fetch_status_if_ready(client: &AgentClient) -> Result<StatusBody, FetchError> {
    let body = client.get("/v1/status")?;
    client.get("/readyz")?;
    output::parse_response(&body).map_err(FetchError::InvalidResponse)
}

/// Describes `error`, or returns `None` if retrying cannot help, as with a rejected token.
fn describe_transient_error(error: &RequestError) -> Option<String> {
    let is_transient = |status: u16| matches!(status, 408 | 429 | 500..);
    match error {
        RequestError::Unreachable { endpoint, .. }
        | RequestError::ClosedWithoutResponse { endpoint }
        | RequestError::DnsTimeout { endpoint }
        | RequestError::ResponseTimeout { endpoint, .. } => {
            Some(format!("cannot reach the agent at {endpoint}"))
        }
        RequestError::ErrorResponse(problem) => {
            // A name is ambiguous only for as long as the other service is registered.
            let may_pass = is_transient(problem.status) || problem.kind.ends_with(":ambiguous-service");
            may_pass.then(|| problem.detail.clone())
        }
        // A proxy in front of a restarting agent responds in its own format.
        RequestError::NotAnAgent { endpoint, status } => {
            is_transient(*status).then(|| format!("{endpoint} returned HTTP status {status}"))
        }
        RequestError::Tls { .. } | RequestError::TooLong => None,
    }
}
