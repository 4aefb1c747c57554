//! Carries out the effects of changes to instances: publishing, saving, tasks, warnings and the log.
//!
//! An instance is on disk twice: in the saved services (with its health check), and as a gossiped key in the
//! node's own files. At startup, the key is rewritten from the saved instance. A change is therefore atomic
//! as long as no key exists without a saved instance. To ensure that, a new instance is saved before its key
//! is written, and a key is deleted before its saved instance is deleted.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use tidings::services::{Health, Registration};
use tidings::{Error, WriteError};
use tidings_services::internal::AgentFields as _;
use tokio::sync::MutexGuard;

use super::entries::RegistryEntries;
use super::{ServiceRegistry, transition_log};
use crate::services::disk_store::InstanceChanges;
use crate::services::instance::{Effects, InstanceState, Task};
use crate::services::listening_sockets::ListeningSockets;
use crate::services::local_instance::{InstanceKey, Listener, LocalInstance};
use crate::services::scheduler::now;

/// Exclusive access to the registry, for changing one or more instances.
///
/// Saves are queued at once. Call [`finish`](Self::finish) to wait for them too.
pub(super) struct Change<'a> {
    registry: &'a Arc<ServiceRegistry>,
    pub(super) entries: MutexGuard<'a, RegistryEntries>,
    /// The latest queued save, which includes all earlier ones.
    pending_save: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

/// What happens to a change if the node refuses to publish it, for example because its state is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IfRefused {
    /// The change is dropped, and the client that requested it gets the error.
    Fail,
    /// The change is a fact, such as a check result. It is kept, and published later.
    Retry,
}

impl<'a> Change<'a> {
    pub(super) fn new(registry: &'a Arc<ServiceRegistry>, entries: MutexGuard<'a, RegistryEntries>) -> Self {
        Self { registry, entries, pending_save: None }
    }

    /// Returns the state that `instance` has once it is registered. It replaces the instance `replaced`, or
    /// by default the one with its own key.
    pub(super) async fn prepare_registration(
        &self,
        mut instance: LocalInstance,
        replaced: Option<&InstanceKey>,
    ) -> Result<InstanceState, Error> {
        self.warn_if_key_is_taken(&instance);
        let replaced = replaced.cloned().unwrap_or_else(|| instance.key());
        if let Some(previous) = self.entries.get(&replaced) {
            instance.inherit_listener(&previous.to_saved());
        }
        // The listener may not last until the first poll, and the address may have moved to another machine.
        if !instance.observe_listener(self.registry.node.address().ip(), ListeningSockets::observe_now) {
            instance.listener = Listener::Unseen;
        }
        let (service, id) = &replaced;
        // If an agent wrote the key but the saved instance was lost, keep its maintenance mode, which only an
        // operator may end.
        if self.entries.get(&replaced).is_none()
            && let Some(published) = self.registry.node.own_registration(service, id).await?
            && published.checked.is_some()
            && published.health == Health::Maintenance
            && !published.is_drained()
        {
            instance.set_maintenance(true);
        }
        Ok(self.entries.next_state(instance, &replaced, now()))
    }

    /// Logs a warning if `instance` displaces an instance of another service. That happens only if one was
    /// registered natively and the other by a Consul client, with the same ID and with names that share a label.
    fn warn_if_key_is_taken(&self, instance: &LocalInstance) {
        let Some(holder) = self.entries.get(&instance.key()) else { return };
        let ((Some(consul_instance), None) | (None, Some(consul_instance))) =
            (holder.consul_instance(), instance.consul_instance())
        else {
            return;
        };
        let LocalInstance { service, id, .. } = instance;
        let name = consul_instance.service_name();
        if !name.eq_ignore_ascii_case(service) {
            tracing::warn!(
                "the services {service} and {name:?} both use the instance ID {id} on this node, so the later \
                 registration replaces the earlier one: give one of the instances another ID"
            );
        }
    }

    /// Installs the `state` of a registration, with the `effects` of any events since it was prepared.
    /// Returns whether the instance is new or has changed.
    pub(super) async fn commit_registration(
        &mut self,
        state: InstanceState,
        mut effects: Effects,
    ) -> Result<bool, Error> {
        let key = state.key();
        let saved = state.to_saved();
        let previous = self.entries.get(&key).map(InstanceState::to_saved);
        let has_changed = previous.as_ref() != Some(&saved);
        // This writes nothing for an unchanged instance, unless its key was changed outside the registry.
        effects.should_publish = true;
        effects.should_save = has_changed && previous.is_some();
        if previous.is_none() {
            self.save(BTreeMap::from([(key.clone(), Some(saved))]));
            self.wait_until_saved().await;
        }
        let result = self.commit(state, effects, IfRefused::Fail).await;
        if result.is_err() && previous.is_none() {
            self.save(BTreeMap::from([(key, None)]));
            self.wait_until_saved().await;
        }
        result.map(|()| has_changed)
    }

    /// Applies `event` to the instance `key` and commits the result. Does nothing if there is no such
    /// instance.
    pub(super) async fn update(
        &mut self,
        key: &InstanceKey,
        if_refused: IfRefused,
        event: impl FnOnce(&mut InstanceState) -> Effects,
    ) -> Result<(), Error> {
        let Some(mut state) = self.entries.get(key).cloned() else { return Ok(()) };
        let effects = event(&mut state);
        self.commit(state, effects, if_refused).await
    }

    /// Makes `state` the current state of its instance, and carries out `effects`.
    pub(super) async fn commit(
        &mut self,
        mut state: InstanceState,
        effects: Effects,
        if_refused: IfRefused,
    ) -> Result<(), Error> {
        let key = state.key();
        if effects.should_remove && self.remove_failed_instance(&state).await {
            return Ok(());
        }
        if effects.should_publish {
            let error = match self.publish(&key, &state.registration()).await {
                Err(error) if if_refused == IfRefused::Fail => return Err(error),
                Err(
                    error @ Error::Write(WriteError::TooManyBytes { .. } | WriteError::ValueTooLong { .. }),
                ) => {
                    self.publish_bare_failure(&key, &state.registration()).await;
                    Some(error.to_string())
                }
                result => result.err().map(|error| error.to_string()),
            };
            if let Some(error) = error.as_ref().filter(|_| !state.has_publish_error()) {
                transition_log::log_publish_error(&key, error);
            }
            state.record_publish_result(error, now());
        }
        if effects.should_save {
            self.save(BTreeMap::from([(key.clone(), Some(state.to_saved()))]));
        }
        for transition in &effects.transitions {
            transition_log::log_transition(&key, transition);
        }
        let registry = self.registry;
        if let Some(keeper) = &registry.record_keeper
            && self.entries.get(&key).is_none_or(|previous| state.changes_restart_record(previous))
        {
            keeper.mark_outdated();
        }
        self.entries.insert(state, |task| registry.spawn_task(key.clone(), task));
        self.update_warnings().await;
        Ok(())
    }

    /// Deregisters an instance that has failed for too long. Returns whether it did.
    async fn remove_failed_instance(&mut self, state: &InstanceState) -> bool {
        let key = state.key();
        // Node maintenance may have begun too recently for the instance to know.
        if !matches!(self.registry.node.maintenance().await, Ok(None)) {
            return false;
        }
        let result = self.remove(&key).await;
        transition_log::log_removal(&key, state.consul_instance().is_some(), result.as_ref().err());
        result.is_ok()
    }

    /// Deregisters an instance. Returns whether it existed, either in the registry or in the node's gossiped
    /// state.
    pub(super) async fn remove(&mut self, key: &InstanceKey) -> Result<bool, Error> {
        let had_key = self.registry.node.deregister(&key.0, &key.1).await?;
        let had_entry = self.entries.remove(key);
        if had_entry {
            self.save(BTreeMap::from([(key.clone(), None)]));
        }
        self.update_warnings().await;
        Ok(had_key || had_entry)
    }

    /// Writes a registration to the node's gossiped state. If the write exceeds a size limit, retries without
    /// the failure reason and the health check outputs.
    async fn publish(&self, (service, id): &InstanceKey, registration: &Registration) -> Result<(), Error> {
        if self.entries.is_frozen() {
            return Err(WriteError::Leaving.into());
        }
        let node = &self.registry.node;
        match node.register(service, id, registration).await {
            Err(Error::Write(WriteError::TooManyBytes { .. } | WriteError::ValueTooLong { .. })) => {
                node.register(service, id, &strip_health_details(registration)).await
            }
            result => result,
        }
    }

    /// Takes an unhealthy instance out of service although its `registration` was refused. A node that is beyond
    /// its limits, for example because they were lowered, still accepts a value that is no longer than the old one.
    async fn publish_bare_failure(&self, key: &InstanceKey, registration: &Registration) {
        if registration.health == Health::Failing || registration.doubtful {
            let mut bare = strip_health_details(registration);
            bare.health = Health::Failing;
            bare.doubtful = false;
            bare.inconclusive = false;
            *bare.consul_mut() = None;
            // The first refusal is the one to report.
            let _ = self.publish(key, &bare).await;
        }
    }

    pub(super) fn save(&mut self, changes: InstanceChanges) {
        if let Some(saver) = &self.registry.saver {
            self.pending_save = Some(Box::pin(saver.save(changes)));
        }
    }

    async fn wait_until_saved(&mut self) {
        if let Some(pending_save) = self.pending_save.take() {
            pending_save.await;
        }
    }

    /// Passes the warnings about local instances to the node's status, if they have changed.
    pub(super) async fn update_warnings(&mut self) {
        if let Some(warnings) = self.entries.take_changed_warnings() {
            // This fails only if the node has stopped, and then there is no status to update.
            let _ = self.registry.node.set_warnings("services", warnings).await;
        }
    }

    /// Releases the registry, and then waits until the queued saves were attempted or have timed out.
    pub(super) async fn finish(self) {
        drop(self.entries);
        if let Some(pending_save) = self.pending_save {
            pending_save.await;
        }
    }
}

impl ServiceRegistry {
    /// Starts a background task of the instance `key`, which reports its output to the registry.
    fn spawn_task(self: &Arc<Self>, key: InstanceKey, task: Task) -> tokio::task::JoinHandle<()> {
        let registry = Arc::downgrade(self);
        let scheduler = self.scheduler.clone();
        tokio::spawn(async move {
            let id = task.id;
            let output = scheduler.run(task).await;
            if let Some(registry) = registry.upgrade() {
                Box::pin(registry.on_task_finished(&key, id, output)).await;
            }
        })
    }
}

/// Returns a copy of `registration` without its failure reason and without the outputs of its Consul checks.
fn strip_health_details(registration: &Registration) -> Registration {
    let mut stripped = registration.clone();
    stripped.reason = None;
    stripped.set_expired_ttls(None);
    let checks = stripped.consul_mut().as_mut().and_then(|consul| consul.get_mut("Checks")?.as_array_mut());
    // Each check is `[id, name, status, output]`.
    for output in checks.into_iter().flatten().filter_map(|check| check.get_mut(3)) {
        *output = "".into();
    }
    stripped
}
