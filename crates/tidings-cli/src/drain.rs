//! The command `service drain`: takes instances out of service before they end.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use tidings_api::drain::DrainedBody;
use tidings_api::failure::{Exit, Failure};
use tidings_api::text::{count, some};
use tidings_api::time::millis;

use crate::commands::{PATIENCE, patience};
use crate::find::{Which, own, path_of};
use crate::output;

/// Which instances to drain, and how long to wait.
#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    which: Which,
    /// How long to wait after that for clients that cache DNS answers or keep connections
    #[arg(long, value_name = "DURATION", value_parser = patience, default_value = "0s")]
    linger: Duration,
    /// How long the nodes have to answer
    #[arg(long, value_name = "DURATION", value_parser = patience, default_value = "10s")]
    timeout: Duration,
}

/// How many nodes an error names.
const NAMED: usize = 10;

/// `tidings service drain`.
pub(crate) fn run(args: &DrainArgs) -> Result<(), Failure> {
    let DrainArgs { which, linger, timeout } = args;
    let (client, ids) = own(which)?;
    let client = client.with_patience(PATIENCE.saturating_add(*timeout));
    let until = Instant::now() + *timeout;
    let mut silent = BTreeSet::new();
    let mut older = BTreeSet::new();
    for id in ids {
        let left = until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        let path = format!("{}/drain?wait={}ms", path_of(&which.name, &id), millis(left));
        let body = client.post(&path)?;
        let drained: DrainedBody = output::understand(&body)?;
        output::one(which.to.print.output, &body, |drained| Ok(line(&drained)))?;
        silent.extend(drained.silent);
        older.extend(drained.older);
    }
    // This also helps with nodes that did not answer.
    sleep(*linger);
    let told = |nodes: BTreeSet<String>, what: &str| {
        let number = nodes.len();
        let nodes = nodes.into_iter().collect::<Vec<_>>();
        (number > 0).then(|| format!("{} {what}: {}", count(number, "node"), some(&nodes, NAMED)))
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
    Err(Failure::new(Exit::Late, facts.join("; "), fix))
}

fn line(drained: &DrainedBody) -> String {
    let DrainedBody { service, id, node, known_by, silent, older, took_ms } = drained;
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
