//! The JSON bodies of the routes that make a running agent join a cluster, reload its configuration or restart.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to join a cluster.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequestBody {
    /// Up to 32 gossip addresses, written like seeds: IP addresses, hostnames or names of SRV records.
    pub addresses: Vec<String>,
}

/// The result of a request to join a cluster.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct JoinBody {
    /// Whether the node joined through at least one address.
    pub joined: bool,
    /// The result for each address. A hostname has one result for each address that it resolves to.
    pub attempts: Vec<JoinAttemptBody>,
}

/// The result of contacting one address.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct JoinAttemptBody {
    /// The requested address or name.
    pub target: String,
    /// The address that `target` resolved to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// `joined`, or the reason for the failure, such as `self`, `ignored` or `no-answer`.
    pub outcome: String,
    /// The name of the node that answered, if the join succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The outcome in words.
    pub detail: String,
    /// What to do about a failure. Absent if the join succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
}

/// The confirmation that the agent is restarting.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestartBody {
    pub name: String,
    /// The generation that is ending. The agent is back once its status shows another one.
    pub generation: u64,
}

/// The result of reloading the configuration.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReloadBody {
    /// The settings whose new value, or whose file's new content, is now in effect.
    pub changed: Vec<String>,
    /// The settings whose new value takes effect only when the agent restarts.
    pub needs_restart: Vec<String>,
    /// Probable mistakes in the configuration, which did not prevent the reload.
    pub warnings: Vec<String>,
}

impl ReloadBody {
    /// Says which settings changed, for the log and for `tidings reload`.
    pub fn describe_changes(&self) -> String {
        let settings = if self.changed.is_empty() { "nothing".to_owned() } else { self.changed.join(", ") };
        let scope = if self.needs_restart.is_empty() { "" } else { " in the running agent" };
        format!("reloaded the configuration: {settings} changed{scope}")
    }

    /// Says which settings need a restart, or returns `None` if none does.
    pub fn describe_needed_restart(&self) -> Option<String> {
        let settings = self.needs_restart.join(", ");
        (!settings.is_empty())
            .then(|| format!("some changed settings take effect only when you restart the agent: {settings}"))
    }
}
