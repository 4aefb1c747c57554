//! The messages with which an HTTP handler asks the agent's main loop to reload the configuration, or to restart.

use tidings_api::bodies::agent_control::ReloadBody;
use tidings_api::error::CliError;
use tokio::sync::oneshot;

/// A request to reload the configuration, as SIGHUP does. The main loop sends the result through it.
pub(crate) type ReloadRequest = oneshot::Sender<Result<ReloadBody, CliError>>;

/// A request for a planned restart. The main loop replies before the agent stops.
pub(crate) type RestartRequest = oneshot::Sender<Result<(), CliError>>;
