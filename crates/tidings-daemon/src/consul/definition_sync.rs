//! Makes this node's instances match Consul's service definition files, at startup and on each reload.

use std::collections::BTreeMap;

use tidings_api::error::{CliError, ExitKind};
use tidings_consul::{DefinitionDirectory, Instance, RequestError};

use crate::consul::ConsulApi;
use crate::services::{ConsulWrite, LocalInstance};

impl ConsulApi {
    /// Registers the instances in `directory`, and deregisters those that were removed from the files. Returns
    /// whether any definition changed.
    ///
    /// If the node refuses an instance, the others are still registered, but none is deregistered.
    pub(crate) async fn apply_definitions(&self, directory: &DefinitionDirectory) -> Result<bool, CliError> {
        let registered = self.registry.consul_instances().await;
        let defined = directory.instances(registered.iter().filter_map(LocalInstance::consul_instance));
        let registered: BTreeMap<_, _> =
            registered.iter().filter_map(|local| Some((local.consul_instance()?.id(), local))).collect();
        let mut has_changed = false;
        let mut result = Ok(());
        for definition in &defined {
            let unchanged = registered.get(definition.id()).filter(|local| {
                local.consul_instance().is_some_and(|current| current.matches_file_definition(definition))
            });
            has_changed |= unchanged.is_none();
            if unchanged.is_none_or(|local| self.needs_refresh(local, definition)) {
                let outcome = self.register_definition(definition).await;
                result = result.and(outcome.map_err(|error| apply_error(definition, &error)));
            }
        }
        result?;
        let has_removed = self.apply(ConsulWrite::RetainDefined(defined)).await.map_err(|error| {
            let message = format!("cannot deregister a service whose definition was removed: {error}");
            CliError::new(ExitKind::Failed, message, "reload the agent again")
        })?;
        Ok(has_changed || has_removed)
    }

    async fn register_definition(&self, definition: &Instance) -> Result<(), RequestError> {
        self.apply(self.build_registration(definition.clone(), false)?).await.map(drop)
    }

    /// Returns whether an unchanged definition has to be registered again, because the node's zone has
    /// changed.
    fn needs_refresh(&self, local: &LocalInstance, definition: &Instance) -> bool {
        let own_zone = definition.clone().build_registration(Ok(None)).zone;
        local.registration.zone != own_zone.or_else(|| self.app_state.default_zone())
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
