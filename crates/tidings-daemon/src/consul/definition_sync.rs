//! Makes this node's instances match Consul's service definition files, at startup and on each reload.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tidings_api::error::{CliError, ExitKind};
use tidings_consul::{Instance, RequestError};

use crate::consul::ConsulApi;
use crate::services::LocalInstance;

impl ConsulApi {
    /// Registers the `defined` instances, and deregisters those that were removed from the files. Returns
    /// whether any definition changed.
    ///
    /// If the node refuses an instance, the others are still registered, but none is deregistered.
    pub(crate) async fn apply_definitions(self: &Arc<Self>, defined: &[Instance]) -> Result<bool, CliError> {
        let registered = self.registry.consul_instances().await;
        let registered: BTreeMap<_, _> = registered
            .iter()
            .filter_map(|local| Some((local.consul_instance.as_ref()?.id(), local)))
            .collect();
        let mut has_changed = false;
        let mut result = Ok(());
        for definition in defined {
            let unchanged = registered.get(definition.id()).filter(|local| {
                local
                    .consul_instance
                    .as_ref()
                    .is_some_and(|current| current.matches_file_definition(definition))
            });
            has_changed |= unchanged.is_none();
            if unchanged.is_none_or(|local| self.needs_refresh(local, definition)) {
                let outcome = self.register_instance(definition.clone(), false).await;
                result = result.and(outcome.map_err(|error| apply_error(definition, &error)));
            }
        }
        result?;
        let _change_guard = self.instance_change_lock.lock().await;
        for instance in
            self.registry.consul_instances().await.into_iter().filter_map(|local| local.consul_instance)
        {
            if instance.is_removed_from_files(defined) {
                self.deregister(&instance.labels()).await.map_err(|error| apply_error(&instance, &error))?;
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    /// Returns whether an unchanged definition has to be registered again, because its hostname may resolve
    /// differently or the node's zone has changed.
    fn needs_refresh(&self, local: &LocalInstance, definition: &Instance) -> bool {
        let has_hostname = !definition.host().is_empty() && definition.host().parse::<IpAddr>().is_err();
        let own_zone = definition.clone().build_registration(Ok(None)).zone;
        has_hostname || local.registration.zone != own_zone.or_else(|| self.app_state.default_zone())
    }
}

fn apply_error(instance: &Instance, error: &RequestError) -> CliError {
    let message = format!("cannot apply the definition of service {:?}: {error}", instance.id());
    CliError::new(
        ExitKind::Failed,
        message,
        "correct the definition in consul_config_dir, and reload the agent",
    )
}
