//! The commands that query or change a running agent.

use std::time::Duration;

use tidings_api::error::CliError;
use tidings_api::likely_mistakes::parse_duration_arg;
use tidings_api::timeouts::MAX_BLOCKING_WAIT;

use crate::client::{AgentClient, ClientArgs};

pub mod counter;
mod drain;
pub mod join;
pub mod keyring;
pub mod kv;
pub mod leave;
pub mod maintenance;
pub mod members;
pub mod pubsub;
pub mod reload;
pub mod restart;
pub mod services;
pub mod shared;
pub mod status;
pub mod timeline;
pub mod trace;
pub mod views;
pub mod wait;
pub mod watch;
pub mod why;

pub(crate) fn parse_wait_duration(text: &str) -> Result<Duration, String> {
    let wait = parse_duration_arg(text)?;
    if wait > MAX_BLOCKING_WAIT {
        return Err("the maximum is 1h".to_owned());
    }
    Ok(wait)
}

/// Creates a client with the default [`REQUEST_TIMEOUT`].
pub(crate) fn new_client(client_args: &ClientArgs) -> Result<AgentClient, CliError> {
    AgentClient::new(client_args, REQUEST_TIMEOUT)
}

/// The default timeout of an HTTP request to the agent. It is ample, because the agent serves reads from
/// memory and needs one fsync for a write.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
