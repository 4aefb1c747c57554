//! Implements `tidings maintenance`, which shows or changes the maintenance mode of the agent's node.

use clap::Args;
use tidings::Node;
use tidings_api::bodies::node_maintenance::NodeMaintenanceBody;
use tidings_api::error::{CliError, ExitKind};

use crate::client::{ClientArgs, percent_encode};
use crate::commands::new_client;
use crate::commands::services::MaintenanceMode;
use crate::output;

const PATH: &str = "/v1/maintenance";

/// The arguments of `tidings maintenance`.
#[derive(Debug, Args)]
pub struct MaintenanceArgs {
    /// `on` takes this node's instances out of service, and `off` puts them back. If omitted, the current
    /// state is shown
    #[arg(ignore_case = true)]
    state: Option<MaintenanceMode>,
    /// Why the node is in maintenance. All nodes show the reason next to this node's instances
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Runs `tidings maintenance`.
pub fn run(MaintenanceArgs { state, reason, client_args }: &MaintenanceArgs) -> Result<(), CliError> {
    let client = new_client(client_args)?;
    let body = match (state, reason) {
        (None, None) => client.get(PATH)?,
        (Some(MaintenanceMode::Off), None) => client.put(PATH, b"off", None)?,
        (Some(MaintenanceMode::On), None) => client.put(PATH, b"on", None)?,
        (Some(MaintenanceMode::On), Some(reason)) if reason.len() > Node::MAX_MAINTENANCE_REASON_BYTES => {
            return Err(CliError::new(
                ExitKind::Failed,
                format!("the maintenance reason is too long ({} bytes)", reason.len()),
                format!("shorten the reason to at most {} bytes", Node::MAX_MAINTENANCE_REASON_BYTES),
            ));
        }
        (Some(MaintenanceMode::On), Some(reason)) => {
            client.put(&format!("{PATH}?reason={}", percent_encode(reason)), b"on", None)?
        }
        (None | Some(MaintenanceMode::Off), Some(_)) => {
            return Err(CliError::new(
                ExitKind::Usage,
                "--reason applies only when turning maintenance on",
                "run `tidings maintenance on --reason TEXT`, or remove --reason",
            ));
        }
    };
    output::print_object(client_args.output_args.output, &body, |body: NodeMaintenanceBody| {
        Ok(body.describe())
    })
}
