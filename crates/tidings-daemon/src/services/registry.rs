//! The registry of this node's service instances. It registers them, runs their health checks, and publishes
//! each instance as a key in the node's gossiped state.
//!
//! An instance is on disk twice: in the saved services (with its health check), and as a gossiped key in the
//! node's own files. At startup, the key is rewritten from the saved instance. A change is therefore atomic
//! as long as no key exists without a saved instance. To ensure that, a new instance is saved before its key
//! is written, and a key is deleted before its saved instance is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::diagnostics::DiskHealth;
use tidings::net::has_address;
use tidings::services::{Health, Label, Registration};
use tidings::{Error, Node, WriteError};
use tidings_api::health_check::HealthCheckResultBody;
use tidings_api::timestamps::{saturating_millis, unix_time_ms};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::services::background_saver::BackgroundSaver;
use crate::services::definition::{LocalInstance, RegistrationSource};
use crate::services::detached_tasks::DetachedTasks;
use crate::services::disk_store::InstanceChanges;
use crate::services::draining::watch_for_restart;
use crate::services::health_check::{CheckError, CheckSchedule, HealthCheck, sleep_for_unpaused_duration};
use crate::services::health_state::HealthState;
use crate::services::remote_check_results::STATE_ANSWERED;
use crate::services::status_warnings;
use crate::services::ttl_heartbeat::{TtlHeartbeat, TtlHeartbeatState};

mod consul_instance_health;
#[cfg(feature = "consul")]
mod consul_updates;
mod restore;

#[cfg(feature = "consul")]
pub(crate) use consul_updates::UpdatePersistence;

/// The service instances of this agent's node, with the tasks that check and save them.
#[derive(Debug)]
pub struct ServiceRegistry {
    pub(super) node: Node,
    /// Saves instances to disk. `None` without a data directory, in which case instances registered over HTTP
    /// are lost at a restart.
    saver: Option<BackgroundSaver>,
    /// Whether the files with the saved instances were intact at startup.
    disk_health_at_start: DiskHealth,
    pub(super) entries: Mutex<RegistryEntries>,
    /// The instances that are still published in the gossiped state after a restart, but whose saved health
    /// check definition was lost. Never lock `entries` while holding this lock.
    instances_missing_check_definition: Mutex<BTreeSet<InstanceKey>>,
    detached_tasks: DetachedTasks,
    /// Whether the node is leaving the cluster, in which case health changes are no longer published.
    pub(super) is_leaving: AtomicBool,
}

/// The service name and the ID that identify an instance on this node.
pub(super) type InstanceKey = (Label, Label);
pub(super) type RegistryEntries = BTreeMap<InstanceKey, RegistryEntry>;

#[derive(Debug)]
pub(super) struct RegistryEntry {
    pub(super) instance: LocalInstance,
    pub(super) health_state: HealthState,
    /// The error of the last attempt to publish the instance in the node's gossiped state. `None` if the
    /// published state is up to date.
    pub(super) publish_error: Option<String>,
    /// When this agent began to track the instance's drain. `None` unless the instance is drained.
    pub(super) drained_since: Option<Instant>,
    check_task: Option<AbortOnDrop>,
    /// When `check_task` was started.
    check_task_started_at: Instant,
    /// The task that polls for a restart of the instance while it is drained.
    _restart_watcher: Option<AbortOnDrop>,
}

/// A handle that aborts its task when dropped.
#[derive(Debug)]
struct AbortOnDrop(JoinHandle<()>);

/// A local instance, together with the error of its last health check if that check failed or was
/// inconclusive.
#[derive(Debug, Clone)]
pub struct LocalInstanceStatus {
    pub(crate) instance: LocalInstance,
    pub(crate) check_error: Option<String>,
}

/// The result of a check, and how long the check took.
type TimedCheckResult = (Result<(), CheckError>, Duration);

/// How long a registration waits for the first check, so that the response can say whether the instance
/// passes.
const FIRST_CHECK_WAIT: Duration = Duration::from_secs(1);
/// How long an instance's first check may run before the node's status warns about it.
const FIRST_CHECK_OVERDUE_AFTER: Duration = Duration::from_secs(5);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl LocalInstance {
    /// Builds the registration that is gossiped to all nodes, from the instance's definition, health and
    /// drain state.
    pub(super) fn to_registration(&self, health_state: &HealthState) -> Registration {
        let registration = match &self.consul_instance {
            Some(consul) => self.registration_from_consul(consul),
            None => self.registration_with_check_health(health_state),
        };
        let is_drained = self.drain_state.is_some() && registration.health != Health::Maintenance;
        if is_drained { registration.drained() } else { registration }
    }

    fn registration_with_check_health(&self, health_state: &HealthState) -> Registration {
        let health = match (&self.check_schedule, self.registration.health) {
            (_, Health::Maintenance) => Health::Maintenance,
            (Some(_), _) if health_state.is_passing() => Health::Passing,
            (Some(_), _) => Health::Failing,
            (None, health) => health,
        };
        let is_failing_check = self.check_schedule.is_some() && health == Health::Failing;
        let reason =
            is_failing_check.then(|| health_state.failure_reason().chars().filter(|c| !c.is_control()));
        let mut registration = self.registration.clone();
        registration.health = health;
        registration.reason = reason.map(|reason| reason.take(MAX_FAILURE_REASON_LEN).collect());
        registration.checked = Some(self.check_schedule.is_some());
        registration
    }

    /// Builds the registration to publish at startup, before any check has run.
    pub(crate) fn initial_registration(&self) -> Registration {
        self.to_registration(&self.restored_health_state())
    }

    /// Returns the instance's health state at startup. Only a TTL heartbeat survives a restart, not the
    /// results of other checks.
    fn restored_health_state(&self) -> HealthState {
        let mut health_state = HealthState::default();
        if let Some((heartbeat, ttl)) = self.last_ttl_heartbeat.zip(self.ttl()) {
            health_state.apply_ttl_heartbeat(heartbeat, ttl);
        }
        health_state
    }

    pub(super) fn has_same_address(&self, other: &Self) -> bool {
        let endpoint = |instance: &Self| (instance.registration.address, instance.registration.port);
        endpoint(self) == endpoint(other)
    }

    /// Returns whether this instance has the same health check and the same address as `other`.
    pub(super) fn has_same_check_and_address(&self, other: &Self) -> bool {
        let check_kind =
            |instance: &Self| instance.check_schedule.as_ref().map(|schedule| schedule.check.clone());
        check_kind(self) == check_kind(other) && self.has_same_address(other)
    }

    /// Copies state from `previous`, the registration being replaced. Maintenance mode is always kept. A
    /// drain is kept only if the address is unchanged, and the last TTL heartbeat only if both the address
    /// and the health check are unchanged.
    fn inherit_state_from(&mut self, previous: &Self) {
        self.inherit_drain_and_maintenance(previous);
        self.last_ttl_heartbeat =
            previous.last_ttl_heartbeat.filter(|_| self.has_same_check_and_address(previous));
    }

    /// Returns a TTL heartbeat with the current time and the health of this registration.
    fn to_ttl_heartbeat(&self) -> TtlHeartbeat {
        let is_failing = self.registration.health == Health::Failing;
        let state = if is_failing { TtlHeartbeatState::Failing } else { TtlHeartbeatState::Passing };
        TtlHeartbeat { at_ms: unix_time_ms(), state }
    }

    pub(super) fn has_ttl_check(&self) -> bool {
        self.ttl().is_some()
    }

    /// Returns the time until the next check should run or, for a TTL check, until the next heartbeat is due.
    pub(super) fn next_check_delay(&self, health_state: &HealthState) -> Duration {
        match (self.ttl(), &self.check_schedule) {
            (Some(ttl), _) => ttl,
            (None, Some(schedule)) if health_state.last_check().is_some() => schedule
                .next_check_delay(health_state.can_use_normal_check_interval() && self.drain_state.is_none()),
            (None, _) => Duration::ZERO,
        }
    }

    /// Runs the instance's health check once. Returns `None` if the instance has no HTTP, TCP or command
    /// check, or if the check takes longer than [`FIRST_CHECK_WAIT`].
    pub(super) async fn run_first_check(&self, node: &Node) -> Option<TimedCheckResult> {
        let schedule = self.check_schedule.as_ref().filter(|_| !self.has_ttl_check())?;
        let started_at = Instant::now();
        let result = timeout(FIRST_CHECK_WAIT, schedule.run(self.socket_address(node), None)).await.ok()?;
        Some((result, started_at.elapsed()))
    }
}

/// The maximum length of a published failure reason. Reasons are ASCII, so this is both characters and bytes.
const MAX_FAILURE_REASON_LEN: usize = 128;

/// Merges the previously known instances with those in the configuration file, and returns two lists.
///
/// The first list holds the configured instances and those registered over HTTP. A configured instance keeps
/// its earlier state, such as maintenance mode. The second list holds the instances that have been removed
/// from the file.
pub(super) fn merge_saved_and_configured(
    saved: Vec<LocalInstance>,
    configured: &[LocalInstance],
) -> (Vec<LocalInstance>, Vec<LocalInstance>) {
    let has_same_key = |left: &LocalInstance, right: &LocalInstance| {
        (&left.service, &left.id) == (&right.service, &right.id)
    };
    let mut merged = configured.to_vec();
    for instance in &mut merged {
        if let Some(saved_instance) =
            saved.iter().find(|saved_instance| has_same_key(saved_instance, instance))
        {
            instance.inherit_state_from(saved_instance);
        }
    }
    let unconfigured_instances: Vec<_> = saved
        .into_iter()
        .filter(|saved_instance| !configured.iter().any(|instance| has_same_key(saved_instance, instance)))
        .collect();
    let (removed_from_config, api_instances): (Vec<_>, Vec<_>) = unconfigured_instances
        .into_iter()
        .partition(|saved_instance| saved_instance.source == RegistrationSource::File);
    merged.extend(api_instances);
    (merged, removed_from_config)
}

impl ServiceRegistry {
    /// Registers an instance, replacing any with the same service and ID. For a TTL check, the registration
    /// also counts as a heartbeat.
    pub(crate) async fn register(
        self: &Arc<Self>,
        instance: LocalInstance,
    ) -> Result<LocalInstanceStatus, Error> {
        let has_same_check = self
            .entries
            .lock()
            .await
            .get(&instance.key())
            .is_some_and(|old_entry| old_entry.instance.has_same_check_and_address(&instance));
        let first_check = if has_same_check { None } else { instance.run_first_check(&self.node).await };
        let upsert = Arc::clone(self).upsert_instance(instance, true, first_check);
        let (status, _) = self.detached_tasks.run_to_completion(upsert).await?;
        Ok(status)
    }

    /// Inserts or replaces an instance, publishes it and saves it. `first_check` is the result of a check
    /// that the caller has already run.
    ///
    /// Returns the instance's status, and whether the instance is new or differs from its previous
    /// registration.
    async fn upsert_instance(
        self: Arc<Self>,
        mut instance: LocalInstance,
        is_heartbeat: bool,
        first_check: Option<TimedCheckResult>,
    ) -> Result<(LocalInstanceStatus, bool), Error> {
        let mut entries = self.entries.lock().await;
        let instance_key = instance.key();
        let new_heartbeat =
            instance.ttl().filter(|_| is_heartbeat).map(|ttl| (instance.to_ttl_heartbeat(), ttl));
        let old_entry = entries.get(&instance_key);
        self.carry_over_registration_state(&mut instance, old_entry).await?;
        if let Some(old_entry) =
            old_entry.filter(|old_entry| old_entry.instance == instance && new_heartbeat.is_none())
        {
            // This writes nothing, unless the instance's key was changed outside the registry.
            self.publish_registration(
                &instance_key.0,
                &instance_key.1,
                &old_entry.instance.to_registration(&old_entry.health_state),
            )
            .await?;
            return Ok((old_entry.to_status(), false));
        }
        let is_new = old_entry.is_none();
        let has_changed = old_entry.is_none_or(|old_entry| old_entry.instance != instance);
        let old_entry =
            old_entry.filter(|old_entry| old_entry.instance.has_same_check_and_address(&instance));
        let mut health_state =
            old_entry.map_or_else(HealthState::default, |old_entry| old_entry.health_state.clone());
        if let Some((heartbeat, ttl)) = new_heartbeat {
            instance.last_ttl_heartbeat = Some(heartbeat);
            health_state.apply_ttl_heartbeat(heartbeat, ttl);
            if health_state.is_passing() {
                instance.end_drain_if_restarted();
            }
        } else if let Some((result, duration)) = first_check {
            health_state.record_last_check(&result, Some(duration));
            health_state.apply_result_ignoring_thresholds(result);
        }
        // Restarting an unchanged check would let frequent registrations postpone it forever.
        let keeps_check = new_heartbeat.is_none()
            && old_entry
                .is_some_and(|old_entry| old_entry.instance.check_schedule == instance.check_schedule);
        let delay = (!keeps_check).then(|| instance.next_check_delay(&health_state));
        if is_new {
            self.save_and_publish_instance(&instance, &health_state).await?;
        } else {
            self.publish_registration(
                &instance_key.0,
                &instance_key.1,
                &instance.to_registration(&health_state),
            )
            .await?;
        }
        let status = self.insert_and_start_entry(&mut entries, instance, health_state, delay).to_status();
        let pending_save = (!is_new).then(|| self.save_instance(&entries, &instance_key));
        self.instances_missing_check_definition.lock().await.remove(&instance_key);
        self.update_warnings(&entries).await;
        drop(entries);
        if let Some(pending_save) = pending_save {
            pending_save.await;
        }
        Ok((status, has_changed))
    }

    /// Copies into `instance` the state that survives re-registration, such as a drain or maintenance mode.
    async fn carry_over_registration_state(
        &self,
        instance: &mut LocalInstance,
        old_entry: Option<&RegistryEntry>,
    ) -> Result<(), Error> {
        if let Some(old) = old_entry {
            if old.instance.drain_state.is_some()
                && instance.source == RegistrationSource::Api
                && instance.is_in_maintenance()
            {
                // Responses show a drained instance as in maintenance, and a client may send such a response
                // back as its registration.
                instance.registration.health = old.instance.registration.health;
            }
            instance.inherit_state_from(&old.instance);
        } else if let Some(published) = restore::published_registration(&self.node, &instance.key()).await? {
            // An agent wrote this key, but the saved instance was lost. Keep its maintenance mode, which only
            // an operator may end.
            if published.checked.is_some()
                && published.health == Health::Maintenance
                && !published.is_drained()
            {
                instance.set_maintenance(true);
            }
        }
        Ok(())
    }

    /// Saves a new instance to disk, and then publishes it in the node's gossiped state. If the node refuses
    /// that write, the saved instance is removed again.
    async fn save_and_publish_instance(
        &self,
        instance: &LocalInstance,
        health_state: &HealthState,
    ) -> Result<(), Error> {
        self.save_changes(BTreeMap::from([(instance.key(), Some(instance.clone()))])).await;
        let publish_result = self
            .publish_registration(&instance.service, &instance.id, &instance.to_registration(health_state))
            .await;
        if publish_result.is_err() {
            self.save_changes(BTreeMap::from([(instance.key(), None)])).await;
        }
        publish_result
    }

    /// Writes the instance's registration to the node's gossiped state. If the write exceeds a size limit,
    /// retries without the failure reason and the health check outputs.
    pub(super) async fn publish_registration(
        &self,
        service: &str,
        id: &str,
        registration: &Registration,
    ) -> Result<(), Error> {
        if self.is_leaving.load(Ordering::Relaxed) {
            return Err(WriteError::Leaving.into());
        }
        let is_too_large = |error: &Error| {
            matches!(error, Error::Write(WriteError::TooManyBytes { .. } | WriteError::ValueTooLong { .. }))
        };
        match self.node.register(service, id, registration).await {
            Err(error) if is_too_large(&error) => {
                self.node.register(service, id, &strip_health_details(registration)).await
            }
            result => result,
        }
    }

    /// Deregisters an instance. Returns whether the instance existed, either in the registry or in the node's
    /// gossiped state.
    pub(crate) async fn deregister(self: &Arc<Self>, service: &Label, id: &Label) -> Result<bool, Error> {
        self.detached_tasks
            .run_to_completion(Arc::clone(self).remove_instance((service.clone(), id.clone())))
            .await
    }

    async fn remove_instance(self: Arc<Self>, instance_key: InstanceKey) -> Result<bool, Error> {
        let mut entries = self.entries.lock().await;
        let had_key = self.node.deregister(&instance_key.0, &instance_key.1).await?;
        let pending_save = entries.remove(&instance_key).map(|_| self.save_instance(&entries, &instance_key));
        self.instances_missing_check_definition.lock().await.remove(&instance_key);
        self.update_warnings(&entries).await;
        drop(entries);
        let Some(pending_save) = pending_save else { return Ok(had_key) };
        pending_save.await;
        Ok(true)
    }

    /// Deregisters an instance if it has been failing for longer than its `deregister_after_failing_for`.
    async fn deregister_if_failed_too_long(self: Arc<Self>, (service, id): (Label, Label)) {
        let mut entries = self.entries.lock().await;
        let instance_key = (service, id);
        if !entries.get(&instance_key).is_some_and(RegistryEntry::has_failed_too_long) {
            return;
        }
        let service = instance_key.0.as_str();
        let id = instance_key.1.as_str();
        // If deleting the key fails, the next check triggers another attempt.
        if self.node.deregister(service, id).await.is_ok() {
            tracing::warn!(
                service,
                id,
                "deregistered a service instance because it had been failing for longer than its \
                 `remove_after` setting"
            );
            entries.remove(&instance_key);
            let pending_save = self.save_instance(&entries, &instance_key);
            self.update_warnings(&entries).await;
            drop(entries);
            pending_save.await;
        }
    }

    /// Turns maintenance mode on or off for an instance, and ends any drain. Returns `None` if there is no
    /// such instance.
    pub(crate) async fn set_maintenance(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
        enabled: bool,
    ) -> Result<Option<LocalInstanceStatus>, Error> {
        self.detached_tasks
            .run_to_completion(Arc::clone(self).apply_maintenance((service.clone(), id.clone()), enabled))
            .await
    }

    async fn apply_maintenance(
        self: Arc<Self>,
        instance_key: InstanceKey,
        enabled: bool,
    ) -> Result<Option<LocalInstanceStatus>, Error> {
        let mut entries = self.entries.lock().await;
        let Some(entry) = entries.get_mut(&instance_key) else { return Ok(None) };
        let mut instance = LocalInstance { drain_state: None, ..entry.instance.clone() };
        instance.set_maintenance(enabled);
        self.publish_registration(
            &instance_key.0,
            &instance_key.1,
            &instance.to_registration(&entry.health_state),
        )
        .await?;
        entry.instance = instance;
        entry.drained_since = None;
        entry.publish_error = None;
        let status = entry.to_status();
        let pending_save = self.save_instance(&entries, &instance_key);
        self.update_warnings(&entries).await;
        drop(entries);
        pending_save.await;
        Ok(Some(status))
    }

    /// Returns the status of a local service instance, or `None` if no instance has this service name and ID.
    pub(crate) async fn find_instance(&self, service: &Label, id: &Label) -> Option<LocalInstanceStatus> {
        self.entries.lock().await.get(&(service.clone(), id.clone())).map(RegistryEntry::to_status)
    }

    /// Applies the service instances of a reloaded configuration file. Each instance is registered as the
    /// file defines it, just as after a restart. Instances that were removed from the file are deregistered.
    ///
    /// Returns whether any instance changed.
    pub(crate) async fn apply_configured_instances(
        self: &Arc<Self>,
        configured: &[LocalInstance],
    ) -> Result<bool, Error> {
        let current: Vec<_> =
            self.entries.lock().await.values().map(|entry| entry.instance.clone()).collect();
        let (_, removed_from_config) = merge_saved_and_configured(current, configured);
        let mut has_changed = !removed_from_config.is_empty();
        for instance in removed_from_config {
            self.deregister(&instance.service, &instance.id).await?;
        }
        for instance in configured {
            let (_, is_updated) = Arc::clone(self).upsert_instance(instance.clone(), false, None).await?;
            has_changed |= is_updated;
        }
        Ok(has_changed)
    }

    /// Stops all health checks, kills their running commands, and saves the instances for the last time.
    pub(crate) async fn stop(&self) {
        let entries = std::mem::take(&mut *self.entries.lock().await);
        for mut task in entries.into_values().filter_map(|entry| entry.check_task) {
            task.0.abort();
            // Wait until the task has been dropped. The result is only the cancellation error.
            let _ = (&mut task.0).await;
        }
        if let Some(saver) = &self.saver {
            saver.close().await;
        }
    }

    /// Returns the latest check result of each local instance of `service`, by instance ID.
    pub(crate) async fn latest_check_results(
        &self,
        service: &str,
    ) -> BTreeMap<String, HealthCheckResultBody> {
        let entries = self.entries.lock().await;
        let service_entries =
            entries.iter().filter(|((service_name, _), _)| service_name.as_str() == service);
        service_entries.map(|((_, id), entry)| (id.to_string(), entry.to_check_body())).collect()
    }

    /// Returns the service name, the ID and the health of each local instance.
    pub(crate) async fn list_instance_health(&self) -> Vec<(Label, Label, Health)> {
        let is_node_in_maintenance = matches!(self.node.maintenance().await, Ok(Some(_)));
        let entries = self.entries.lock().await;
        let health = |entry: &RegistryEntry| {
            if is_node_in_maintenance {
                Health::Maintenance
            } else {
                entry.instance.to_registration(&entry.health_state).health
            }
        };
        entries
            .iter()
            .map(|((service_name, id), entry)| (service_name.clone(), id.clone(), health(entry)))
            .collect()
    }

    /// Inserts or replaces the entry of an instance, and starts its background tasks.
    ///
    /// The next check or heartbeat is due after `delay`. If `delay` is `None`, the check task of the replaced
    /// entry keeps running.
    pub(super) fn insert_and_start_entry<'a>(
        self: &Arc<Self>,
        entries: &'a mut RegistryEntries,
        instance: LocalInstance,
        health_state: HealthState,
        delay: Option<Duration>,
    ) -> &'a mut RegistryEntry {
        let instance_key = instance.key();
        let (check_task, check_task_started_at) = match (entries.remove(&instance_key), delay) {
            (Some(old_entry), None) => (old_entry.check_task, old_entry.check_task_started_at),
            (_, delay) => {
                let started_at = Instant::now();
                let check_task = instance.check_schedule.clone().map(|schedule| {
                    let check_loop = run_check_loop(
                        Arc::downgrade(self),
                        instance.clone(),
                        schedule,
                        delay.unwrap_or_default(),
                    );
                    AbortOnDrop(tokio::spawn(check_loop))
                });
                (check_task, started_at)
            }
        };
        let drained_since = instance.drain_state.is_some().then(Instant::now);
        let restart_watcher = drained_since
            .map(|_| AbortOnDrop(tokio::spawn(watch_for_restart(Arc::downgrade(self), instance.key()))));
        let entry = RegistryEntry {
            instance,
            health_state,
            publish_error: None,
            drained_since,
            check_task,
            check_task_started_at,
            _restart_watcher: restart_watcher,
        };
        entries.entry(instance_key).or_insert(entry)
    }

    /// Handles the result of a check: updates the instance's health, publishes it and saves it if necessary.
    ///
    /// Returns the delay before the next check, or `None` if the instance is no longer registered.
    async fn on_check_result(
        self: &Arc<Self>,
        instance_key: &(Label, Label),
        (result, duration): TimedCheckResult,
    ) -> Option<Duration> {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(instance_key)?;
        let is_missed_heartbeat = entry.instance.has_ttl_check();
        let has_expired =
            is_missed_heartbeat && !entry.instance.last_ttl_heartbeat.is_some_and(TtlHeartbeat::is_missed);
        if has_expired {
            entry.instance.last_ttl_heartbeat =
                Some(TtlHeartbeat { at_ms: unix_time_ms(), state: TtlHeartbeatState::Missed });
        }
        let was_inconclusive = entry.health_state.inconclusive_error().is_some();
        let (has_health_changed, has_drain_changed) =
            entry.apply_check_result(result, (!is_missed_heartbeat).then_some(duration));
        let delay = entry.instance.next_check_delay(&entry.health_state);
        let service = instance_key.0.as_str();
        let id = instance_key.1.as_str();
        if has_health_changed {
            match entry.health_state.last_error() {
                None => tracing::info!(service, id, "a service instance is passing its health check"),
                Some(error) => {
                    tracing::warn!(
                        service,
                        id,
                        error = %error.describe(),
                        "a service instance is failing its health check"
                    );
                }
            }
        }
        if !was_inconclusive && let Some(error) = entry.health_state.inconclusive_error() {
            tracing::warn!(
                service,
                id,
                error = %error.describe(),
                "cannot run a service instance's health check, so the instance keeps its previous health \
                 status"
            );
        }
        // Publish after every check, so that a failed write is retried. Nothing is written if the key is up
        // to date.
        let publish_result = self
            .publish_registration(service, id, &entry.instance.to_registration(&entry.health_state))
            .await;
        let was_published = entry.publish_error.is_none();
        entry.publish_error = publish_result.err().map(|error| error.to_string());
        if was_published && let Some(error) = &entry.publish_error {
            tracing::warn!(
                service,
                id,
                %error,
                "cannot publish a service instance's health status to other nodes"
            );
        }
        if entry.has_failed_too_long() && !has_drain_changed {
            // Removing the entry aborts its check task, which is the current task. So another task has to
            // remove it.
            tokio::spawn(Arc::clone(self).deregister_if_failed_too_long(instance_key.clone()));
        }
        if has_drain_changed || has_expired {
            // The save is queued even though the future is dropped. Health checks must not wait for the disk.
            drop(self.save_instance(&entries, instance_key));
        }
        self.update_warnings(&entries).await;
        Some(delay)
    }

    /// Queues the current state of an instance, or its removal, to be saved.
    ///
    /// The returned future completes once the save was attempted or has timed out. Release the lock on
    /// `entries` before awaiting it.
    pub(super) fn save_instance(
        &self,
        entries: &RegistryEntries,
        instance_key: &(Label, Label),
    ) -> impl Future<Output = ()> + Send + use<> {
        let current = entries.get(instance_key).map(|entry| entry.instance.clone());
        self.save_changes(BTreeMap::from([(instance_key.clone(), current)]))
    }

    fn save_changes(&self, changes: InstanceChanges) -> impl Future<Output = ()> + Send + use<> {
        let pending_save = self.saver.as_ref().map(|saver| saver.save(changes));
        async move {
            if let Some(pending_save) = pending_save {
                pending_save.await;
            }
        }
    }

    /// Recomputes the warnings about local instances that the node's status shows.
    pub(super) async fn update_warnings(&self, entries: &RegistryEntries) {
        let messages = status_warnings::collect_warnings(
            entries,
            &*self.instances_missing_check_definition.lock().await,
        );
        // This fails only if the node has stopped, and then there is no status to update.
        let _ = self.node.set_warnings("services", messages).await;
    }
}

/// Returns a copy of `registration` without its failure reason and without the outputs of its Consul checks.
fn strip_health_details(registration: &Registration) -> Registration {
    let mut stripped = registration.clone();
    stripped.reason = None;
    let checks = stripped.consul.as_mut().and_then(|consul| consul.get_mut("Checks")?.as_array_mut());
    // Each check is `[id, name, status, output]`.
    for output in checks.into_iter().flatten().filter_map(|check| check.get_mut(3)) {
        *output = "".into();
    }
    stripped
}

impl LocalInstance {
    pub(super) fn key(&self) -> (Label, Label) {
        (self.service.clone(), self.id.clone())
    }

    pub(super) fn socket_address(&self, node: &Node) -> SocketAddr {
        let ip = self.registration.address.unwrap_or_else(|| node.address().ip());
        SocketAddr::new(ip, self.registration.port)
    }
}

impl RegistryEntry {
    /// Returns whether the instance has been failing long enough to be deregistered, according to its
    /// `remove_after` setting. An instance in maintenance is exempt, because the operator intends to bring it
    /// back.
    fn has_failed_too_long(&self) -> bool {
        let remove_after =
            self.instance.check_schedule.as_ref().and_then(|schedule| schedule.deregister_after_failing_for);
        !self.instance.is_in_maintenance()
            && remove_after.is_some_and(|remove_after| self.health_state.failing_duration() >= remove_after)
    }

    pub(super) fn is_first_check_overdue(&self) -> bool {
        self.health_state.last_check().is_none()
            && self.check_task_started_at.elapsed() >= FIRST_CHECK_OVERDUE_AFTER
    }

    /// Stops the task that runs the instance's health check.
    pub(super) fn abort_check_task(&self) {
        if let Some(task) = &self.check_task {
            task.0.abort();
        }
    }

    /// Describes the instance's check and its latest result, for the API.
    fn to_check_body(&self) -> HealthCheckResultBody {
        let Some(CheckSchedule { check, interval, .. }) = &self.instance.check_schedule else {
            return self.instance.worst_consul_check();
        };
        let last_check = self.health_state.last_check();
        let interval = if let HealthCheck::Ttl(ttl) = check { ttl } else { interval };
        HealthCheckResultBody {
            at: last_check.map(|last_check| last_check.checked_at.clone()),
            passed: last_check.and_then(|last_check| last_check.has_passed),
            took_ms: last_check.and_then(|last_check| last_check.duration).map(saturating_millis),
            failures: last_check.map(|last_check| last_check.consecutive_failures),
            output: last_check
                .map(|last_check| last_check.output.clone())
                .filter(|output| !output.is_empty()),
            what: Some(check.to_string()),
            every_ms: Some(saturating_millis(*interval)),
            ..HealthCheckResultBody::with_state(STATE_ANSWERED)
        }
    }

    fn to_status(&self) -> LocalInstanceStatus {
        let error = self.health_state.inconclusive_error().or(self.health_state.last_error());
        LocalInstanceStatus { instance: self.instance.clone(), check_error: error.map(CheckError::describe) }
    }
}

/// Runs an instance's health check repeatedly for as long as the instance is registered. The first check or
/// heartbeat is due after `delay`.
async fn run_check_loop(
    registry: Weak<ServiceRegistry>,
    instance: LocalInstance,
    schedule: CheckSchedule,
    mut delay: Duration,
) {
    let instance_key = instance.key();
    let uses_node_address = instance.registration.address.is_none() && schedule.check.uses_instance_address();
    let mut last_local_ip = None;
    loop {
        let outcome = if let HealthCheck::Ttl(ttl) = schedule.check {
            // Each heartbeat replaces this task with a new one, so finishing the sleep means that a heartbeat
            // was missed.
            sleep_for_unpaused_duration(delay).await;
            (TtlHeartbeatState::Missed.to_check_result(ttl), ttl)
        } else {
            sleep(delay).await;
            let started_at = Instant::now();
            // Get the address each time, because the node's own address may have changed.
            let Some(address) = registry.upgrade().map(|registry| instance.socket_address(&registry.node))
            else {
                return;
            };
            if uses_node_address && has_address(address) == Some(true) {
                last_local_ip = Some(address.ip());
            }
            let result = tokio::select! {
                result = schedule.run(address, None) => result,
                never = warn_if_first_check_overdue(&registry) => match never {},
            };
            // If the machine has lost the IP address that was checked, a failure says nothing about the
            // instance.
            let is_lost = last_local_ip == Some(address.ip()) && has_address(address) == Some(false);
            let address_lost_error =
                || CheckError::inconclusive("the machine has lost the address of its node", address.ip());
            let result = result.map_err(|error| if is_lost { address_lost_error() } else { error });
            (result, started_at.elapsed())
        };
        let Some(registry) = registry.upgrade() else { return };
        let Some(next_delay) = registry.on_check_result(&instance_key, outcome).await else { return };
        delay = next_delay;
    }
}

/// Waits for [`FIRST_CHECK_OVERDUE_AFTER`] while a health check runs, and then refreshes the status warnings.
/// If this is the instance's first check, the status then reports it as overdue. Never returns.
async fn warn_if_first_check_overdue(registry: &Weak<ServiceRegistry>) -> Infallible {
    sleep(FIRST_CHECK_OVERDUE_AFTER).await;
    if let Some(registry) = registry.upgrade() {
        registry.update_warnings(&*registry.entries.lock().await).await;
    }
    std::future::pending().await
}
