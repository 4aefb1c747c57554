//! The command `service drain`: takes instances out of service before they end.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use tidings_api::drain::DrainResultBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::{format_count, format_truncated_list};
use tidings_api::time::saturating_millis;

use crate::commands::{REQUEST_TIMEOUT, parse_wait_duration};
use crate::output;
use crate::services::{InstanceSelector, instance_path, select_local_instances};

/// Which instances to drain, and how long to wait.
#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    which: InstanceSelector,
    /// How long to wait after that for clients that cache DNS answers or keep connections
    #[arg(long, value_name = "DURATION", value_parser = parse_wait_duration, default_value = "0s")]
    linger: Duration,
    /// How long the nodes have to answer
    #[arg(long, value_name = "DURATION", value_parser = parse_wait_duration, default_value = "10s")]
    timeout: Duration,
}

/// How many nodes an error names.
const MAX_LISTED_NODES: usize = 10;

/// `tidings service drain`.
pub(crate) fn run(args: &DrainArgs) -> Result<(), CliError> {
    let DrainArgs { which, linger, timeout } = args;
    let (client, ids) = select_local_instances(which)?;
    let client = client.with_timeout(REQUEST_TIMEOUT.saturating_add(*timeout));
    let until = Instant::now() + *timeout;
    let mut silent = BTreeSet::new();
    let mut older = BTreeSet::new();
    for id in ids {
        let left = until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        let path = format!("{}/drain?wait={}ms", instance_path(&which.name, &id), saturating_millis(left));
        let body = client.post(&path)?;
        let drained: DrainResultBody = output::parse_response(&body)?;
        output::print_object(which.to.print.output, &body, |drained| Ok(describe_drain_result(&drained)))?;
        silent.extend(drained.silent);
        older.extend(drained.older);
    }
    // This also helps with nodes that did not answer.
    sleep(*linger);
    let told = |nodes: BTreeSet<String>, what: &str| {
        let number = nodes.len();
        let nodes = nodes.into_iter().collect::<Vec<_>>();
        (number > 0).then(|| {
            format!(
                "{} {what}: {}",
                format_count(number, "node"),
                format_truncated_list(&nodes, MAX_LISTED_NODES)
            )
        })
    };
    let late = format!("did not answer within {}", humantime::format_duration(*timeout));
    let facts = [told(silent, &late), told(older, "can't be asked, since the release is too old")];
    let facts: Vec<_> = facts.into_iter().flatten().collect();
    if facts.is_empty() {
        return Ok(());
    }
    let fix = format!(
        "clients there may still get {}: look at these nodes, or wait before you stop it",
        which.name
    );
    Err(CliError::new(ExitKind::TimedOut, facts.join("; "), fix))
}

fn describe_drain_result(drained: &DrainResultBody) -> String {
    let DrainResultBody { service, id, node, known_by, silent, older, took_ms } = drained;
    let who = match (known_by, silent.len() + older.len()) {
        (0, 0) => return format!("{service} {id} of {node} is drained: no other node is live"),
        (1, 0) => "the other live node knows".to_owned(),
        (known_by, 0) => format!("all {known_by} other live nodes know"),
        (known_by, unheard) => {
            format!("{known_by} of {} other live nodes say that they know", known_by + unheard)
        }
    };
    format!("{service} {id} of {node} is drained: {who} it after {took_ms} ms")
}
