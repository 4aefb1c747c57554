//! Parses the requests that act on the agent as a whole, rather than on one of its instances.

use super::query_params::QueryParams;
use crate::error::RequestError;

/// A request that acts on the whole agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgentCommand {
    /// Puts the node into maintenance for the given reason, which may be empty. `None` ends the maintenance.
    SetMaintenance(Option<String>),
    /// Reloads the agent's configuration.
    Reload,
    /// Removes the node with this name from the cluster.
    ForceLeave(String),
}

impl AgentCommand {
    /// Parses a request whose decoded path segments after `/v1/` are `path`. Returns `None` if the path is
    /// not that of a command.
    ///
    /// # Errors
    /// Returns a 405 error if the method is not `PUT`, and a 400 error for a missing or invalid parameter.
    pub(super) fn parse(
        method: &str,
        path: &[String],
        query: &[(String, String)],
    ) -> Result<Option<Self>, RequestError> {
        if method == "PUT" && path == ["agent", "check", "deregister", "_node_maintenance"] {
            return Ok(Some(Self::SetMaintenance(None)));
        }
        let path: Vec<_> = path.iter().map(String::as_str).collect();
        if !matches!(path[..], ["agent", "reload" | "maintenance"] | ["agent", "force-leave", ..]) {
            return Ok(None);
        }
        if method != "PUT" {
            return Err(RequestError::new(405, format!("method {method} not allowed: use PUT")));
        }
        if path[1] == "reload" {
            return Ok(Some(Self::Reload));
        }
        let query = QueryParams(query);
        if path[1] == "force-leave" {
            // Unlike other writes, this one is meant for another pool of nodes if it has `wan`.
            query.reject_unsupported(false)?;
            let node = path[2..].join("/");
            if node.is_empty() {
                return Err(RequestError::bad_request("Missing node name"));
            }
            return Ok(Some(Self::ForceLeave(node)));
        }
        let reason = query.first_value("reason").unwrap_or_default();
        Ok(Some(Self::SetMaintenance(query.parse_enable()?.then(|| reason.to_owned()))))
    }
}
