//! Implements `tidings leave`, which makes the agent leave its cluster and stop.

use tidings_api::bodies::LeaveResponseBody;
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;

use crate::client::ClientArgs;
use crate::commands::new_client;
use crate::output;

/// Runs `tidings leave`, which makes the agent's node leave the cluster.
pub fn run_leave(client_args: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(client_args)?.post("/v1/leave")?;
    output::print_object(client_args.output_args.output, &body, |response: LeaveResponseBody| {
        Ok(format!("{} departed from the cluster", response.name))
    })?;
    if output::parse_response::<LeaveResponseBody>(&body)?.cut_off {
        print_warning(
            "the node was cut off, so its departure and its last writes are unconfirmed: keep any data directory that it has",
        );
    }
    Ok(())
}
