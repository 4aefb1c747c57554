//! Implements `--exec`, which runs a command (the handler) whenever a watched list changes.
//!
//! As with `consul watch`, the handler gets the whole list rather than the change. The list is fetched only
//! between runs, so runs cannot overlap, and nothing queues up behind a slow handler. A list counts as delivered only
//! once a run has succeeded.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_api::bodies::StatusBody;
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;

use crate::client::{AgentClient, RequestError};
use crate::commands::watch::{KeyFilter, RECONNECT_DELAY};
use crate::output;

mod join_tracker;
mod missing_members;
mod process;
mod retry;
mod shared_source;
mod sources;

use join_tracker::JoinTracker;
use missing_members::{ListedMember, MissingMembers};
use retry::RetryBackoff;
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

/// The outcome of giving a list to the handler.
enum Delivery {
    Done,
    /// The handler failed, and has to run again after this pause.
    RetryAfter(Duration),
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

    /// Returns why the watch has to wait for the agent, or fails if waiting cannot help.
    fn into_reason_to_wait(self) -> Result<String, CliError> {
        match self {
            Self::Incomplete(reason) => Ok(reason),
            Self::Request(error) => Ok(describe_transient_error(&error).ok_or(error)?),
            Self::InvalidResponse(error) => Err(error),
        }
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
    mut print: impl FnMut(&str) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let source = SharedSource::new(path);
    match command {
        Some(command) => run(command, client, &source),
        None => follow("show the shared keys", client, &source, |json| print(json).map(|()| Delivery::Done)),
    }
}

fn run(command: &str, client: &AgentClient, source: &impl WatchSource) -> Result<(), CliError> {
    let mut backoff = RetryBackoff::default();
    follow("run the --exec command", client, source, |json| {
        let (delivery, warning) = match process::run_handler(command, json)? {
            Ok(()) => (Delivery::Done, backoff.record_success()),
            Err(reason) => {
                let warning = backoff.record_failure(&reason, Instant::now());
                (Delivery::RetryAfter(backoff.pause()), warning)
            }
        };
        if let Some(warning) = warning {
            print_warning(&warning);
        }
        Ok(delivery)
    })
}

/// Calls `handle` with the current list of `source`, and again after each change or failure. Warnings name the
/// `purpose`.
///
/// Returns only with an error: if the agent is unreachable at the start, or rejects a request for good.
fn follow<S: WatchSource>(
    purpose: &str,
    client: &AgentClient,
    source: &S,
    mut handle: impl FnMut(&str) -> Result<Delivery, CliError>,
) -> Result<(), CliError> {
    // Later outages are waited out, but this one probably means that `--api` is wrong.
    match client.get("/v1/status") {
        Ok(_) | Err(RequestError::ErrorResponse(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let mut join_tracker = JoinTracker::default();
    let mut missing_members =
        if S::WAITS_FOR_MEMBERS { MissingMembers::default() } else { MissingMembers::without_waiting() };
    let mut delivered_fingerprint = None;
    let mut undelivered = None;
    let mut last_reason = None;
    loop {
        let snapshot = match fetch_complete_list(client, source, &mut join_tracker, &mut missing_members) {
            Ok(snapshot) => {
                last_reason = None;
                snapshot
            }
            Err(error) => {
                let reason = error.into_reason_to_wait()?;
                if last_reason.as_ref() != Some(&reason) {
                    print_warning(&format!("waiting to {purpose}: {reason}"));
                    last_reason = Some(reason);
                }
                // While the agent has no list, the one that the handler failed on is the newest.
                let Some(snapshot) = undelivered.take() else {
                    sleep(RECONNECT_DELAY);
                    continue;
                };
                snapshot
            }
        };
        if delivered_fingerprint.as_ref() != Some(&snapshot.fingerprint)
            && let Delivery::RetryAfter(pause) = handle(&snapshot.json)?
        {
            // The run may have done half its work, so even a return to the previous list needs another.
            delivered_fingerprint = None;
            undelivered = Some(snapshot);
            sleep(pause);
            continue;
        }
        undelivered = None;
        // An agent can become usable again without announcing a change, so it is polled until then.
        if last_reason.is_none() {
            source.wait_for_change(client, &snapshot.fingerprint);
        }
        delivered_fingerprint = Some(snapshot.fingerprint);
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
    let uptime = Duration::from_millis(status.uptime_ms);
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
    match error {
        RequestError::Unreachable { endpoint, .. }
        | RequestError::ClosedWithoutResponse { endpoint }
        | RequestError::DnsTimeout { endpoint }
        | RequestError::ResponseTimeout { endpoint, .. } => {
            Some(format!("cannot reach the agent at {endpoint}"))
        }
        RequestError::ErrorResponse(problem) => {
            // A name is ambiguous only for as long as the other service is registered.
            let may_pass = error.is_transient() || problem.kind.ends_with(":ambiguous-service");
            may_pass.then(|| problem.detail.clone())
        }
        RequestError::NotAnAgent { endpoint, status } => {
            error.is_transient().then(|| format!("{endpoint} returned HTTP status {status}"))
        }
        RequestError::Tls { .. } | RequestError::TooLong => None,
    }
}
