//! The condition `--own-instances`: this node's service instances are in the lookups of all live nodes.
//!
//! It is confirmed with a query for the nodes' views of the cluster. A node receives that query after all of
//! this node's earlier writes, so its response shows that it has the current registrations.

use std::collections::BTreeSet;

use tidings_api::bodies::cluster_views::{ClusterViewsBody, NodeViewBody};
use tidings_api::bodies::health_check::InstanceWithHealthCheck;
use tidings_api::bodies::{InstanceBody, StatusBody};
use tidings_api::text_format::{escape_for_terminal, format_truncated_list};

use super::{ConditionResult, PollError};
use crate::client::{AgentClient, RequestError, percent_encode};
use crate::output;
use crate::output::service_health::DRAINED_REASON;

pub(super) const EXPECTED_STATE: &str = "own instances in all lookups";
/// The maximum number of instances or nodes that a description names.
const MAX_LISTED_NAMES: usize = 5;

/// The state of the condition between polls.
#[derive(Debug, Default)]
pub(super) struct OwnInstancesCondition {
    /// When the agent collected the first views that it returned after all instances had passed. It may have
    /// served them from its cache, so only later views count.
    first_views_at: Option<String>,
    /// Whether all nodes have confirmed. Each further query would be a write, and keep `--converged` false.
    is_confirmed: bool,
}

impl OwnInstancesCondition {
    pub(super) fn evaluate(&mut self, client: &AgentClient) -> Result<ConditionResult, PollError> {
        let obstacle = match find_local_obstacle(client)? {
            Some(obstacle) => {
                self.first_views_at = None;
                Some(obstacle)
            }
            None if self.is_confirmed => None,
            None => self.find_unconfirmed_nodes(client)?,
        };
        self.is_confirmed = obstacle.is_none();
        Ok(ConditionResult {
            asked: EXPECTED_STATE.to_owned(),
            holds: obstacle.is_none(),
            found: obstacle.unwrap_or_else(|| EXPECTED_STATE.to_owned()),
        })
    }

    /// Describes the live nodes that may not have this node's instances in their lookups, if there are any.
    fn find_unconfirmed_nodes(&mut self, client: &AgentClient) -> Result<Option<String>, PollError> {
        let response = match client.get("/v1/views") {
            Err(RequestError::ResponseTimeout { .. }) => {
                return Ok(Some("some nodes have not confirmed".to_owned()));
            }
            response => response?,
        };
        let views: ClusterViewsBody = output::parse_response(&response)?;
        let is_fresh = *self.first_views_at.get_or_insert_with(|| views.at.clone()) != views.at;
        let is_unconfirmed =
            |view: &&NodeViewBody| view.state == "silent" || view.not_live.contains_key(&views.asker);
        let unconfirmed: Vec<_> =
            views.nodes.iter().filter(is_unconfirmed).map(|view| view.name.clone()).collect();
        Ok(if unconfirmed.is_empty() {
            (!is_fresh).then(|| "waiting for the other nodes to confirm".to_owned())
        } else {
            Some(format!("not confirmed by {}", describe_names(&unconfirmed)))
        })
    }
}

/// Describes why the agent's own instances are not all in service, or returns `None` if they are.
fn find_local_obstacle(client: &AgentClient) -> Result<Option<String>, PollError> {
    let status: StatusBody = output::parse_response(&client.get("/v1/status")?)?;
    if !status.joined {
        return Ok(Some("this node has not joined its cluster".to_owned()));
    }
    let instances: Vec<InstanceBody> = output::parse_response(&client.get("/v1/services?node=@self")?)?;
    let mut pending = Vec::new();
    for service in instances.iter().map(InstanceBody::service_name).collect::<BTreeSet<_>>() {
        let path = format!("/v1/services/{}?node=@self&checks=true", percent_encode(service));
        let checked: Vec<InstanceWithHealthCheck> = output::parse_response(&client.get(&path)?)?;
        for InstanceWithHealthCheck { instance, check } in checked {
            let name = format!("{}/{}", instance.service_name(), instance.id);
            if instance.health == "maintenance" && instance.reason.as_deref() == Some(DRAINED_REASON) {
                return Ok(Some(format!("{} is drained, and has not restarted", escape_for_terminal(&name))));
            }
            // An instance is still live before its first check after a restart, and after its first failures.
            let awaits_check = check.is_some_and(|check| check.what.is_some() && check.passed != Some(true));
            if instance.health != "maintenance" && (!instance.live || awaits_check) {
                pending.push(name);
            }
        }
    }
    Ok((!pending.is_empty()).then(|| format!("no passing check of {}", describe_names(&pending))))
}

fn describe_names(names: &[String]) -> String {
    escape_for_terminal(&format_truncated_list(names, MAX_LISTED_NAMES)).to_string()
}
