//! The registry of this node's service instances, whichever API registered them. It owns the state of each
//! instance and its background tasks, and publishes each instance as a key in the node's gossiped state.
//!
//! The rules are in [`InstanceState`]. Every request and every finished task becomes an event for that state
//! machine, and a [`Change`] carries out the effects.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidings::diagnostics::DiskHealth;
use tidings::internal::wait_for_write_propagation;
use tidings::services::{DrainReport, Health, Label};
use tidings::{Error, Node};
use tidings_api::bodies::health_check::HealthCheckResultBody;
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::record_keeper::RecordKeeper;
use crate::services::background_saver::BackgroundSaver;
use crate::services::detached_tasks::DetachedTasks;
use crate::services::instance::{Effects, InstanceState, TaskId, TaskOutput};
use crate::services::local_instance::{InstanceKey, LocalInstance, RegistrationSource};
use crate::services::restart_detection::DrainedProcessState;
use crate::services::scheduler::{Scheduler, now};
use change::{Change, IfRefused};
use entries::RegistryEntries;

mod change;
#[cfg(feature = "consul")]
mod consul_updates;
mod entries;
mod node_address;
mod node_maintenance;
mod record_keeper;
mod restore;
#[cfg(all(test, feature = "consul"))]
mod tests;
mod transition_log;

#[cfg(feature = "consul")]
pub(crate) use consul_updates::{ConsulWrite, ConsulWriteError};

/// The service instances of this agent's node, with the tasks that check and save them.
#[derive(Debug)]
pub struct ServiceRegistry {
    node: Node,
    scheduler: Scheduler,
    /// Saves instances to disk. `None` without a data directory, in which case instances registered over HTTP
    /// are lost at a restart.
    saver: Option<BackgroundSaver>,
    /// `None` without a data directory.
    record_keeper: Option<RecordKeeper>,
    /// Whether the files with the saved instances were intact at startup.
    disk_health_at_start: DiskHealth,
    entries: Mutex<RegistryEntries>,
    detached_tasks: DetachedTasks,
}

/// A local instance, together with the error of its last health check if that check failed or was
/// inconclusive.
#[derive(Debug, Clone)]
pub struct LocalInstanceStatus {
    pub(crate) instance: LocalInstance,
    pub(crate) check_error: Option<String>,
}

/// Which instance with the same service and ID a registration may replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replace {
    Any,
    /// Any but a live instance on another host, which may have the same ID only by accident.
    UnlessLiveElsewhere,
}

/// The reason why a registration failed.
#[derive(Debug)]
pub(crate) enum RegisterError {
    /// The registration would replace the live instance at this address.
    IdTaken(SocketAddr),
    Node(Error),
}

impl From<Error> for RegisterError {
    fn from(error: Error) -> Self {
        Self::Node(error)
    }
}

/// How long a registration waits for the first check, so that the response can say whether the instance
/// passes.
const FIRST_CHECK_WAIT: Duration = Duration::from_secs(1);

impl From<&InstanceState> for LocalInstanceStatus {
    fn from(state: &InstanceState) -> Self {
        Self { instance: state.to_saved(), check_error: state.error() }
    }
}

impl ServiceRegistry {
    /// Registers an instance, replacing one with the same service and ID. For a TTL check, the registration
    /// also counts as a heartbeat.
    pub(crate) async fn register(
        self: &Arc<Self>,
        mut instance: LocalInstance,
        replace: Replace,
    ) -> Result<LocalInstanceStatus, RegisterError> {
        self.resolve_hostname(&mut instance).await;
        let first_result = self.run_first_check(&instance).await;
        let registry = Arc::clone(self);
        let register = async move {
            let mut change = registry.begin_change().await;
            if replace == Replace::UnlessLiveElsewhere
                && let Some(holder) = change.entries.get(&instance.key())
                && holder.health() == Health::Passing
                && !holder.to_saved().has_same_host(&instance, registry.node.address().ip())
            {
                return Err(RegisterError::IdTaken(registry.scheduler.socket_address(&holder.target())));
            }
            let mut state = change.prepare_registration(instance, None).await?;
            let mut effects = state.renew(now());
            if let Some((task, output)) = state.first_native_probe().zip(first_result) {
                effects = state.on_task_finished(task.id, output, now());
            }
            let status = LocalInstanceStatus::from(&state);
            change.commit_registration(state, effects).await?;
            change.finish().await;
            Ok(status)
        };
        self.detached_tasks.run_to_completion(register).await
    }

    /// Gives `instance` the address of its host name, preferring the address that it is published with.
    async fn resolve_hostname(&self, instance: &mut LocalInstance) {
        if instance.hostname.is_some() {
            let current_address =
                self.entries.lock().await.get(&instance.key()).and_then(|state| state.target().ip);
            instance.resolve_hostname(current_address).await;
        }
    }

    /// Runs the probe of `instance` once before it is registered. Returns `None` if it has no probe, if the
    /// same probe is already registered, or if the probe takes longer than [`FIRST_CHECK_WAIT`].
    async fn run_first_check(&self, instance: &LocalInstance) -> Option<TaskOutput> {
        let entries = self.entries.lock().await;
        let task = entries.next_state(instance.clone(), &instance.key(), now()).first_native_probe();
        let task = task.filter(|task| !entries.is_running(&instance.key(), task.id))?;
        drop(entries);
        timeout(FIRST_CHECK_WAIT, self.scheduler.run(task)).await.ok()
    }

    /// Records a heartbeat of an instance with a TTL check, and leaves any other instance unchanged. Returns
    /// `None` if there is no such instance.
    pub(crate) async fn renew(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
    ) -> Result<Option<LocalInstanceStatus>, Error> {
        self.apply_request((service.clone(), id.clone()), |state| state.renew(now())).await
    }

    /// Turns maintenance mode on or off for an instance, and ends any drain. Returns `None` if there is no
    /// such instance.
    pub(crate) async fn set_maintenance(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
        enabled: bool,
    ) -> Result<Option<LocalInstanceStatus>, Error> {
        self.apply_request((service.clone(), id.clone()), move |state| state.set_maintenance(enabled, now()))
            .await
    }

    /// Takes an instance out of service until its process has restarted.
    ///
    /// Waits until all live nodes know of the drain, or for `timeout`, and returns a report of which nodes
    /// know. Returns `None` if there is no such instance.
    pub(crate) async fn drain(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
        timeout: Duration,
    ) -> Result<Option<DrainReport>, Error> {
        let scheduler = self.scheduler.clone();
        let drain = move |state: &mut InstanceState| {
            let address = scheduler.socket_address(&state.target());
            state.drain(DrainedProcessState::capture(address, state.is_failing_now()), now())
        };
        if self.apply_request((service.clone(), id.clone()), drain).await?.is_none() {
            return Ok(None);
        }
        wait_for_write_propagation(&self.node, timeout).await.map(Some)
    }

    /// Applies a client's request to the instance `key`, and waits until the change is saved. Returns `None`
    /// if there is no such instance.
    async fn apply_request(
        self: &Arc<Self>,
        key: InstanceKey,
        event: impl FnOnce(&mut InstanceState) -> Effects + Send + 'static,
    ) -> Result<Option<LocalInstanceStatus>, Error> {
        let registry = Arc::clone(self);
        let apply = async move {
            let mut change = registry.begin_change().await;
            change.update(&key, IfRefused::Fail, event).await?;
            let status = change.entries.get(&key).map(LocalInstanceStatus::from);
            change.finish().await;
            Ok(status)
        };
        self.detached_tasks.run_to_completion(apply).await
    }

    /// Deregisters an instance. Returns whether the instance existed, either in the registry or in the node's
    /// gossiped state.
    pub(crate) async fn deregister(self: &Arc<Self>, service: &Label, id: &Label) -> Result<bool, Error> {
        let registry = Arc::clone(self);
        let key = (service.clone(), id.clone());
        let deregister = async move {
            let mut change = registry.begin_change().await;
            let existed = change.remove(&key).await?;
            change.finish().await;
            Ok(existed)
        };
        self.detached_tasks.run_to_completion(deregister).await
    }

    /// Applies the service instances of a reloaded configuration file. Each instance is registered as the
    /// file defines it, just as after a restart. Instances that were removed from the file are deregistered.
    ///
    /// Returns whether any instance changed.
    pub(crate) async fn apply_configured_instances(
        self: &Arc<Self>,
        configured: &[LocalInstance],
    ) -> Result<bool, Error> {
        let mut configured = configured.to_vec();
        join_all(configured.iter_mut().map(|instance| self.resolve_hostname(instance))).await;
        let is_removed = |state: &InstanceState| {
            state.source() == RegistrationSource::File
                && configured.iter().all(|instance| instance.key() != state.key())
        };
        let removed = self.entries.lock().await.keys_where(is_removed);
        let mut has_changed = !removed.is_empty();
        for (service, id) in removed {
            self.deregister(&service, &id).await?;
        }
        // The lock is released between instances, so that heartbeats and check results are not held up.
        for instance in configured {
            let mut change = self.begin_change().await;
            let state = change.prepare_registration(instance, None).await?;
            has_changed |= change.commit_registration(state, Effects::default()).await?;
            change.finish().await;
        }
        Ok(has_changed)
    }

    /// Handles the output of a background task of the instance `key`, unless that task was cancelled.
    async fn on_task_finished(self: &Arc<Self>, key: &InstanceKey, id: TaskId, output: TaskOutput) {
        let mut change = self.begin_change().await;
        if change.entries.detach_task(key, id) {
            // A refusal is recorded in the instance, which tries again. Nothing here waits for the disk.
            let _ =
                change.update(key, IfRefused::Retry, |state| state.on_task_finished(id, output, now())).await;
        }
    }

    /// Returns the status of a local service instance, or `None` if no instance has this service name and ID.
    pub(crate) async fn find_instance(&self, service: &Label, id: &Label) -> Option<LocalInstanceStatus> {
        self.entries.lock().await.get(&(service.clone(), id.clone())).map(LocalInstanceStatus::from)
    }

    /// Returns the latest check result of each local instance of `service`, by instance ID.
    pub(crate) async fn latest_check_results(
        &self,
        service: &str,
    ) -> BTreeMap<String, HealthCheckResultBody> {
        let entries = self.entries.lock().await;
        let of_service = entries.iter().filter(|((service_name, _), _)| service_name.as_str() == service);
        of_service.map(|((_, id), state)| (id.to_string(), state.to_result_body())).collect()
    }

    /// Returns the service name, the ID and the health of each local instance.
    pub(crate) async fn list_instance_health(&self) -> Vec<(Label, Label, Health)> {
        let is_node_in_maintenance = matches!(self.node.maintenance().await, Ok(Some(_)));
        let health =
            |state: &InstanceState| if is_node_in_maintenance { Health::Maintenance } else { state.health() };
        let entries = self.entries.lock().await;
        entries.iter().map(|((service, id), state)| (service.clone(), id.clone(), health(state))).collect()
    }

    /// Stops all health checks and blocks further health updates. Called when the node begins to leave,
    /// because leaving takes its instances out of service.
    pub(crate) async fn freeze_instance_health(&self) {
        let tasks = self.entries.lock().await.freeze();
        for task in tasks {
            task.cancel().await;
        }
    }

    /// Returns whether a restart would lose changes to instances, because the disk has not accepted them.
    pub(crate) async fn has_unsaved_changes(&self) -> bool {
        let Some(saver) = &self.saver else { return false };
        !saver.is_up_to_date().await
    }

    /// Stops all health checks, kills their running commands, and saves the instances for the last time.
    pub(crate) async fn stop(&self) {
        self.freeze_instance_health().await;
        if let Some(saver) = &self.saver {
            saver.close().await;
        }
    }

    async fn begin_change(self: &Arc<Self>) -> Change<'_> {
        Change::new(self, self.entries.lock().await)
    }
}
