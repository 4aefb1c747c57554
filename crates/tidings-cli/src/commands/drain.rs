//! Implements `tidings service drain`, which takes instances out of service before they are stopped.
//!
//! The command waits until every live node confirms the change, so that lookups no longer return the
//! instances.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use tidings_api::bodies::instance_drain::DrainResultBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{format_count, format_truncated_list};
use tidings_api::timestamps::saturating_millis;

use crate::commands::services::{InstanceSelector, instance_url_path, select_local_instances};
use crate::commands::{REQUEST_TIMEOUT, parse_wait_duration};
use crate::output;

/// The arguments of `tidings service drain`.
#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    selector: InstanceSelector,
    /// Extra time to wait after the drain, for clients that cache DNS records or keep connections open, for
    /// example 5s
    #[arg(long, value_name = "DURATION", value_parser = parse_wait_duration, default_value = "0s")]
    linger: Duration,
    /// How long to wait for the other nodes to confirm the drain
    #[arg(long, value_name = "DURATION", value_parser = parse_wait_duration, default_value = "10s")]
    timeout: Duration,
}

/// The number of nodes that an error message lists by name before it truncates the list.
const MAX_LISTED_NODES: usize = 10;

/// Runs `tidings service drain`. Fails if any live node has not confirmed the drain within the timeout.
pub(crate) fn run(args: &DrainArgs) -> Result<(), CliError> {
    let DrainArgs { selector, linger, timeout } = args;
    let (client, ids) = select_local_instances(selector)?;
    let client = client.with_timeout(REQUEST_TIMEOUT.saturating_add(*timeout));
    let deadline = Instant::now() + *timeout;
    let mut silent_nodes = BTreeSet::new();
    for id in ids {
        let remaining = deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        let path = format!(
            "{}/drain?wait={}ms",
            instance_url_path(&selector.name, &id),
            saturating_millis(remaining)
        );
        let body = client.post(&path)?;
        let result: DrainResultBody = output::parse_response(&body)?;
        output::print_object(selector.client_args.output_args.output, &body, |result| {
            Ok(describe_drain_result(&result))
        })?;
        silent_nodes.extend(result.silent);
    }
    // Linger even if some nodes did not confirm, because it gives them more time to receive the update.
    sleep(*linger);
    if silent_nodes.is_empty() {
        return Ok(());
    }
    let nodes = Vec::from_iter(silent_nodes);
    let problem = format!(
        "{} did not confirm the drain within {}: {}",
        format_count(nodes.len(), "node"),
        humantime::format_duration(*timeout),
        format_truncated_list(&nodes, MAX_LISTED_NODES)
    );
    let fix = format!(
        "check those nodes or wait before you stop {}, because their lookups may still return the drained instances",
        selector.name
    );
    Err(CliError::new(ExitKind::TimedOut, problem, fix))
}

fn describe_drain_result(result: &DrainResultBody) -> String {
    let DrainResultBody { service, id, node, known_by, silent, took_ms, .. } = result;
    let confirmation = match (known_by, silent.len()) {
        (0, 0) => {
            return format!("drained {service} (ID {id}) on {node}; there are no other live nodes to notify");
        }
        (1, 0) => "the other live node".to_owned(),
        (known_by, 0) => format!("all {known_by} other live nodes"),
        (known_by, unconfirmed) => {
            format!("{known_by} of {} other live nodes", known_by + unconfirmed)
        }
    };
    format!("drained {service} (ID {id}) on {node}; confirmed by {confirmation} after {took_ms} ms")
}
