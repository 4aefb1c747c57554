//! Implements `tidings join`, which makes a running agent join the cluster of other nodes.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidings_api::bodies::agent_control::{JoinAttemptBody, JoinBody, JoinRequestBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::escape_for_terminal;

use crate::client::ClientArgs;
use crate::commands::new_client;
use crate::output;

/// How long to wait for the agent. A join takes up to 15 seconds, and may be queued behind other joins.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The arguments of `tidings join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The gossip address of a node, written like a seed: HOST, HOST:PORT or the name of SRV records
    #[arg(required = true, value_name = "ADDRESS")]
    addresses: Vec<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Runs `tidings join`. Like `serf join`, it succeeds if at least one address led to a node.
pub fn run(JoinArgs { addresses, client_args }: &JoinArgs) -> Result<(), CliError> {
    let client = new_client(client_args)?.with_timeout(RESPONSE_TIMEOUT);
    let request = json!(JoinRequestBody { addresses: addresses.clone() }).to_string();
    let response = client.post_bytes("/v1/join", request.as_bytes())?;
    let JoinBody { joined, attempts } = output::parse_response(&response)?;
    let print_result = output::print_object(client_args.output_args.output, &response, |body: JoinBody| {
        Ok(body.attempts.iter().map(describe_attempt).collect::<Vec<_>>().join("\n"))
    });
    if joined {
        return print_result;
    }
    let mut fixes = Vec::new();
    for fix in attempts.into_iter().filter_map(|attempt| attempt.fix) {
        if !fixes.contains(&fix) {
            fixes.push(fix);
        }
    }
    Err(CliError::new(ExitKind::Failed, "the agent did not join through any address", fixes.join("\nfix: ")))
}

fn describe_attempt(JoinAttemptBody { target, address, detail, .. }: &JoinAttemptBody) -> String {
    let detail = escape_for_terminal(detail);
    match address.filter(|address| address.to_string() != *target) {
        Some(address) => format!("{target} ({address}): {detail}"),
        None => format!("{target}: {detail}"),
    }
}
