//! Registers the instance in a request's body, unless lookups would then return an address that nobody meant.

use tidings::services::{Health, Label, NODE_MAINTENANCE_REASON};
use tidings_api::instance_address::InstanceDefinitionError;

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::http::state::shared_write_log::ClientAddress;
use crate::services::{
    LocalInstanceStatus, NO_LISTENER_REASON, RegisterError, RegistrationSource, Replace, ServiceDefinition,
};

impl AppState {
    pub(super) async fn register_definition(
        &self,
        client: ClientAddress,
        (service, id): (Label, Label),
        json: &str,
    ) -> Result<LocalInstanceStatus, Problem> {
        let definition = ServiceDefinition::from_json(json)?;
        let has_explicit_id = definition.has_id();
        let mut instance =
            definition.into_instance(Some((service.clone(), id.clone())), RegistrationSource::Api)?;
        let registration = &mut instance.registration;
        let port = registration.port;
        let node_ip = self.node.address().ip();
        if registration.address.is_none() && instance.hostname.is_none() && client.is_on_other_machine() {
            let message = format!(
                "the address :{port} stands for the agent's own address, {node_ip}, but the request comes from another \
                 machine or container"
            );
            let fix = format!("give the instance's whole address, as in HOST:{port}");
            return Err(InstanceDefinitionError::new(message, fix).into());
        }
        registration.zone = registration.zone.take().or_else(|| self.default_zone.clone());
        // Responses show the node's IP address for an instance that has none of its own. If a client sends
        // that back, the instance must keep following the node's address, even after the node has moved.
        registration.address = registration.address.filter(|ip| *ip != node_ip);
        // A health that the agent has derived must not become the instance's own, which would outlast its cause.
        if registration.health != Health::Passing && echoes_derived_health(json) {
            let previous = self.registry.find_instance(&service, &id).await;
            registration.health =
                previous.map_or(Health::Passing, |status| status.instance.registration.health);
        }
        let has_default_id = !has_explicit_id && id.as_str() == port.to_string();
        let replace = if has_default_id { Replace::UnlessLiveElsewhere } else { Replace::Any };
        self.registry.register(instance, replace).await.map_err(|error| match error {
            RegisterError::Node(error) => error.into(),
            RegisterError::IdTaken(address) => Problem::new(
                ProblemKind::InstanceIdTaken,
                format!("the live instance of {service} at {address} already has the default ID {id}"),
                format!(
                    "give this instance an ID of its own with --id, or in the URL path; to replace the other instance, \
                     first run `tidings service deregister {service} --id {id}`"
                ),
            ),
        })
    }
}

/// Returns whether a registration repeats a response that showed its node in maintenance, or its listener gone.
fn echoes_derived_health(json: &str) -> bool {
    let fields: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    let reason = fields["reason"].as_str().unwrap_or_default();
    reason.starts_with(NODE_MAINTENANCE_REASON) || reason == NO_LISTENER_REASON
}
