//! `tidings cassandra watch`: prints the nodes of a Cassandra cluster, and then one line for each change.
//!
//! The command also reports when the observer loses or regains its connection, and runs until SIGINT or
//! SIGTERM.

use std::net::SocketAddr;

use clap::Args;
use serde::Serialize;
use tidings_api::error::CliError;
use tidings_api::text_format::escape_for_terminal;
use tidings_api::timestamps;
use tidings_cassandra::{Change, Event, Member, SILENCE_TIMEOUT, Status};
use tidings_cli::output::{self, OutputArgs};
use tidings_daemon::cassandra::format_node_address;
use tidings_daemon::cassandra::observer_driver::ObserverDriver;
use tidings_daemon::config::cassandra::CassandraConfig;
use tokio::signal::unix::{SignalKind, signal};

use crate::cassandra::connect;
use crate::cassandra::status::CassandraNodeBody;

/// The arguments of `tidings cassandra watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    cluster: CassandraConfig,
    #[command(flatten)]
    output_args: OutputArgs,
}

/// One event in the JSON output of `tidings cassandra watch`.
#[derive(Debug, Serialize)]
struct CassandraEventBody {
    at: String,
    #[serde(rename = "type")]
    kind: &'static str,
    /// The Cassandra node that changed. Null for the event types `synced`, `disconnected` and `reconnected`,
    /// which describe this command's own connection to the cluster.
    node: Option<SocketAddr>,
    /// The node's gossiped state. Null if the node has been dropped from gossip, or if the event is about
    /// this command's own connection.
    state: Option<CassandraNodeBody>,
}

impl CassandraEventBody {
    /// Creates an event about this command's own connection to the cluster, rather than about a Cassandra
    /// node.
    fn connection_event(kind: &'static str) -> Self {
        Self { at: timestamps::timestamp_now(), kind, node: None, state: None }
    }
}

/// Runs `tidings cassandra watch` until the process is interrupted.
pub(super) async fn run(args: &WatchArgs) -> Result<(), CliError> {
    tokio::select! {
        result = watch_cluster(args) => result,
        () = wait_for_shutdown_signal() => Ok(()),
    }
}

/// Waits for SIGINT or SIGTERM. Never returns if the SIGTERM handler cannot be installed.
async fn wait_for_shutdown_signal() {
    let Ok(mut sigterm) = signal(SignalKind::terminate()) else { return std::future::pending().await };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = sigterm.recv() => {}
    }
}

async fn watch_cluster(args: &WatchArgs) -> Result<(), CliError> {
    let is_human_readable = args.output_args.output.is_human_readable();
    let mut driver = connect(&args.cluster).await?;
    if is_human_readable {
        output::print_line("now:")?;
    }
    print_changes(&mut driver, is_human_readable)?;
    if is_human_readable {
        output::print_line("changes:")?;
    } else {
        print_json(&CassandraEventBody::connection_event("synced"))?;
    }
    loop {
        let was_connected = driver.observer.is_connected();
        driver.handle_next_event().await;
        match (was_connected, driver.observer.is_connected()) {
            (true, false) => {
                let detail = "no Cassandra node responds, so the state of the cluster is unknown".to_owned();
                print_event(
                    &CassandraEventBody::connection_event("disconnected"),
                    Some(detail),
                    is_human_readable,
                )?;
            }
            (false, true) => {
                print_event(&CassandraEventBody::connection_event("reconnected"), None, is_human_readable)?;
            }
            _ => {}
        }
        print_changes(&mut driver, is_human_readable)?;
    }
}

fn print_changes(driver: &mut ObserverDriver, is_human_readable: bool) -> Result<(), CliError> {
    while let Some(event) = driver.observer.poll_event() {
        let member = driver.observer.members().get(&event.node);
        let state =
            member.map(|member| CassandraNodeBody::new(event.node, member, driver.now(), SILENCE_TIMEOUT));
        let status = member.map(Member::status_text).unwrap_or_default();
        let detail = status
            .strip_prefix("BOOT_REPLACE,")
            .map(|node| format!("replaces {}", escape_for_terminal(node)));
        let body = CassandraEventBody {
            at: timestamps::timestamp_now(),
            kind: event_type_name(&event),
            node: Some(event.node),
            state,
        };
        print_event(&body, detail, is_human_readable)?;
    }
    Ok(())
}

/// Prints an event as a line of text or as JSON. Only the text includes `detail`.
fn print_event(
    body: &CassandraEventBody,
    detail: Option<String>,
    is_human_readable: bool,
) -> Result<(), CliError> {
    if is_human_readable { output::print_line(&format_event_line(body, detail)) } else { print_json(body) }
}

fn print_json(body: &CassandraEventBody) -> Result<(), CliError> {
    output::print_line(&serde_json::to_string(body).expect("text and numbers are JSON"))
}

/// Returns the name under which an event is printed, which is also its `type` in JSON.
fn event_type_name(event: &Event) -> &'static str {
    match event.change {
        Change::Restarted => "restarted",
        Change::Silent => "down",
        Change::Heard => "up",
        Change::Forgotten => "forgotten",
        Change::Status { from: Status::Moving, to: Status::Normal } => "moved",
        Change::Met(to) | Change::Status { to, .. } => match to {
            Status::Normal => "joined",
            Status::Joining => "joining",
            Status::Leaving => "leaving",
            Status::Moving => "moving",
            Status::Shutdown => "stopped",
            Status::Hibernating => "hibernating",
            Status::Left => "left",
            Status::Removing => "removing",
            Status::Removed => "removed",
            Status::Outside => "appeared",
        },
    }
}

/// Formats an event as a human-readable line: time, type, node, datacentre, rack and detail.
fn format_event_line(body: &CassandraEventBody, detail: Option<String>) -> String {
    let mut parts = vec![format!("{:<24}", body.at), format!("{:<12}", body.kind)];
    parts.extend(body.node.as_ref().map(format_node_address));
    if let Some(state) = &body.state {
        let location =
            [&state.datacenter, &state.rack].map(|part| part.clone().unwrap_or_else(|| "?".to_owned()));
        parts.push(location.join(" "));
    }
    parts.extend(detail);
    parts.join("  ").trim_end().to_owned()
}
