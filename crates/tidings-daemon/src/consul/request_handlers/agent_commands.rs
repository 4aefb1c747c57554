//! Runs the Consul requests that act on the whole agent: node maintenance, reloading and removing a node.

use tidings::services::NODE_MAINTENANCE_KEY;
use tidings_consul::{AgentCommand, RequestError};

use crate::consul::ConsulApi;
use crate::http::problem_details::Problem;

impl ConsulApi {
    pub(super) async fn run_agent_command(&self, command: AgentCommand) -> Result<(), RequestError> {
        match command {
            AgentCommand::SetMaintenance(reason) => {
                self.set_node_maintenance(reason.as_deref()).await.map_err(to_request_error)
            }
            AgentCommand::Reload => self.reload_config().await,
            AgentCommand::ForceLeave(name) => {
                self.app_state.remove_node(&name).await.map(drop).map_err(to_request_error)
            }
        }
    }

    async fn set_node_maintenance(&self, reason: Option<&str>) -> Result<(), tidings::Error> {
        let (node, ..) = self.app_state.node_registry_and_catalog();
        // As in Consul, a node that is already in maintenance keeps its first reason.
        let current_reason = node.maintenance().await?;
        node.set_maintenance(reason.map(|reason| current_reason.as_deref().unwrap_or(reason))).await?;
        self.catalog_view.wait_for_own_key(NODE_MAINTENANCE_KEY).await;
        Ok(())
    }
}

fn to_request_error(problem: impl Into<Problem>) -> RequestError {
    let (status, message) = problem.into().into_status_and_message();
    RequestError::new(status, message)
}
