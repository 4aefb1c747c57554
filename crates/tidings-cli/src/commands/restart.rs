//! Implements `tidings restart`, which requests a planned restart and waits until the agent is back.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_api::bodies::StatusBody;
use tidings_api::bodies::agent_control::RestartBody;
use tidings_api::error::{CliError, ExitKind};

use crate::client::{AgentClient, ClientArgs};
use crate::commands::new_client;
use crate::commands::reload::RESPONSE_TIMEOUT;
use crate::output;

const RETURN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `tidings restart`.
pub fn run(client_args: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(client_args)?;
    let response = client.with_timeout(RESPONSE_TIMEOUT).post("/v1/restart")?;
    let name = wait_until_back(&client, &output::parse_response(&response)?)?;
    output::print_object(client_args.output_args.output, &response, |body: RestartBody| {
        let rename = if name == body.name { String::new() } else { format!(" as {name}") };
        Ok(format!("{} restarted{rename}", body.name))
    })
}

/// Waits for the new agent, and returns its name.
fn wait_until_back(client: &AgentClient, stopped: &RestartBody) -> Result<String, CliError> {
    let deadline = Instant::now() + RETURN_TIMEOUT;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL);
        let Ok(body) = client.get("/v1/status") else { continue };
        let status: StatusBody = output::parse_response(&body)?;
        if status.generation != stopped.generation {
            return Ok(status.name);
        }
    }
    let message = "the agent has stopped, but has not come back at the same API address";
    Err(CliError::new(
        ExitKind::TimedOut,
        message,
        "see the agent's log for an error, or for its new API address",
    ))
}
