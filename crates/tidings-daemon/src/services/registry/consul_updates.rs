//! Applies changes from the Consul API, such as check results, to instances in the registry.
//!
//! The caller says whether a change needs to be saved or published, so that routine results cause neither
//! disk writes nor gossip.

use std::sync::Arc;

use tidings::Error;
use tidings::services::Label;
use tidings_consul::{Instance, Status};

use crate::services::definition::LocalInstance;
use crate::services::registry::ServiceRegistry;

/// Whether a change to an instance has to be saved, and whether it has to be published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpdatePersistence {
    /// The change is kept only in this agent's memory.
    MemoryOnly,
    /// The change is saved to disk, so that it survives a restart.
    Save,
    /// The change is saved to disk and gossiped to all nodes.
    SaveAndPublish,
}

impl ServiceRegistry {
    /// Returns the local instances that were registered through the Consul API.
    pub(crate) async fn consul_instances(&self) -> Vec<LocalInstance> {
        let entries = self.entries.lock().await;
        entries
            .values()
            .filter(|entry| entry.instance.consul_instance.is_some())
            .map(|entry| entry.instance.clone())
            .collect()
    }

    /// Applies `change` to the Consul state of an instance, and then saves and publishes the instance as the
    /// returned [`UpdatePersistence`] requires.
    ///
    /// Returns the output of `change`, or `None` if there is no such Consul instance.
    pub(crate) async fn update_consul_instance<T>(
        self: &Arc<Self>,
        instance_key: &(Label, Label),
        change: impl FnOnce(&mut Instance) -> (UpdatePersistence, T),
    ) -> Option<T> {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(instance_key)?;
        let was_down = entry.instance.is_failing_consul_check();
        let consul = entry.instance.consul_instance.as_mut()?;
        let (mut effect, output) = change(consul);
        let is_passing = consul.checks().iter().all(|check| check.status != Status::Critical);
        // If a drained instance starts to fail, its process has exited. The first passing check returns it to
        // service.
        let has_ended = !was_down
            && entry.instance.is_failing_consul_check()
            && entry.instance.drain_state.take().is_some();
        if has_ended || (is_passing && entry.instance.end_drain_if_restarted()) {
            entry.drained_since = None;
            effect = UpdatePersistence::SaveAndPublish;
        }
        // Also publish if an earlier attempt failed.
        if effect == UpdatePersistence::SaveAndPublish || entry.publish_error.is_some() {
            // Set an error first, because the calling task is aborted if its check is replaced. The next
            // result then retries the update.
            entry.publish_error = Some("the update was interrupted".to_owned());
            let publish_result = self
                .publish_registration(
                    &instance_key.0,
                    &instance_key.1,
                    &entry.instance.to_registration(&entry.health_state),
                )
                .await;
            if let Err(error) = &publish_result {
                let service = instance_key.0.as_str();
                let id = instance_key.1.as_str();
                tracing::warn!(
                    service,
                    id,
                    %error,
                    "cannot publish a service instance's health status to other nodes"
                );
            }
            entry.publish_error = publish_result.err().map(|error: Error| error.to_string());
        } else if effect == UpdatePersistence::MemoryOnly {
            return Some(output);
        }
        let pending_save = self.save_instance(&entries, instance_key);
        self.update_warnings(&entries).await;
        drop(entries);
        pending_save.await;
        Some(output)
    }
}
