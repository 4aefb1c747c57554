//! Implements `tidings reload`, which makes a running agent reread its configuration.

use std::time::Duration;

use tidings_api::bodies::agent_control::ReloadBody;
use tidings_api::error::CliError;
use tidings_api::text_format::escape_for_terminal;

use crate::client::ClientArgs;
use crate::commands::new_client;
use crate::output;

/// How long to wait for the agent. It waits up to 35 seconds for its files, possibly after another reload.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs `tidings reload`.
pub fn run(client_args: &ClientArgs) -> Result<(), CliError> {
    let response = new_client(client_args)?.with_timeout(RESPONSE_TIMEOUT).post("/v1/reload")?;
    output::print_object(client_args.output_args.output, &response, |body: ReloadBody| {
        let mut lines = vec![body.describe_changes()];
        lines.extend(body.describe_needed_restart());
        lines.extend(body.warnings.iter().map(|text| format!("warning: {}", escape_for_terminal(text))));
        Ok(lines.join("\n"))
    })
}
