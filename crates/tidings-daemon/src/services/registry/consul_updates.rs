//! Changes to instances that Consul's API makes.

use std::sync::Arc;

use tidings::Error;
use tidings::services::Label;
use tidings_consul::{Instance, Status};

use crate::services::definition::LocalInstance;
use crate::services::registry::ServiceRegistry;

/// What has to follow from a change to an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpdateEffect {
    /// Only this agent needs to know it, and only until it ends.
    MemoryOnly,
    /// It has to survive a restart.
    Save,
    /// It has to survive a restart, and all nodes have to know it.
    SaveAndPublish,
}

impl ServiceRegistry {
    /// The instances that came by Consul's API.
    pub(crate) async fn consul_instances(&self) -> Vec<LocalInstance> {
        let entries = self.entries.lock().await;
        entries
            .values()
            .filter(|entry| entry.instance.consul_instance.is_some())
            .map(|entry| entry.instance.clone())
            .collect()
    }

    /// Changes what Consul's clients know of an instance. `None` if there is no such instance.
    pub(crate) async fn update_consul_instance<T>(
        self: &Arc<Self>,
        names: &(Label, Label),
        change: impl FnOnce(&mut Instance) -> (UpdateEffect, T),
    ) -> Option<T> {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(names)?;
        let was_down = entry.instance.is_failing_consul_check();
        let consul = entry.instance.consul_instance.as_mut()?;
        let (mut effect, answer) = change(consul);
        let passes = consul.checks().iter().all(|check| check.status != Status::Critical);
        // A drained instance that fails has ended. It is back with the first check that passes.
        let has_ended = !was_down
            && entry.instance.is_failing_consul_check()
            && entry.instance.drain_state.take().is_some();
        if has_ended || passes && entry.instance.end_drain_if_restarted() {
            entry.drained_since = None;
            effect = UpdateEffect::SaveAndPublish;
        }
        // What could not be told before is repeated.
        if effect == UpdateEffect::SaveAndPublish || entry.publish_error.is_some() {
            // The calling task is aborted if its check is replaced. The next result then repeats the update.
            entry.publish_error = Some("the update was interrupted".to_owned());
            let told = self
                .publish_registration(
                    &names.0,
                    &names.1,
                    &entry.instance.to_registration(&entry.health_state),
                )
                .await;
            if let Err(error) = &told {
                let service = names.0.as_str();
                let id = names.1.as_str();
                tracing::warn!(service, id, %error, "the health of an instance can't be sent to other nodes");
            }
            entry.publish_error = told.err().map(|error: Error| error.to_string());
        } else if effect == UpdateEffect::MemoryOnly {
            return Some(answer);
        }
        let saved = self.save_instance(&entries, names);
        self.update_warnings(&entries).await;
        drop(entries);
        saved.await;
        Some(answer)
    }
}
