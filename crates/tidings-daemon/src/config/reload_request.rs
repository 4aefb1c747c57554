//! The message with which an HTTP handler asks the agent's main loop to reload the configuration.

use tidings_api::agent_control::ReloadBody;
use tidings_api::error::CliError;
use tokio::sync::oneshot;

/// A request to reload the configuration, as SIGHUP does. The main loop sends the result through it.
pub(crate) type ReloadRequest = oneshot::Sender<Result<ReloadBody, CliError>>;
