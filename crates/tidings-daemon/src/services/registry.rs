//! The instances of this agent's node: registers them, checks them, and tells all nodes of them.
//!
//! An instance is on disk twice: with its check in the saved services, and as a key of the node. A start rewrites the key from
//! the saved instance, so a change is atomic as long as no key exists without one. A new instance is therefore saved before its
//! key is written, and a key is deleted before its instance is.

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
use tidings_api::check::CheckResultBody;
use tidings_api::time::{saturating_millis, unix_time_ms};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::services::check::{CheckError, CheckSchedule, HealthCheck, sleep_restarting_on_pause};
use crate::services::definition::{LocalInstance, RegistrationSource};
use crate::services::detached::DetachedTasks;
use crate::services::draining::watch_for_restart;
use crate::services::health_state::HealthState;
use crate::services::heartbeat::{HeartbeatState, TtlHeartbeat};
use crate::services::remote_checks::STATE_ANSWERED;
use crate::services::saver::BackgroundSaver;
use crate::services::store::InstanceChanges;
use crate::services::warnings;

mod consul_instances;
#[cfg(feature = "consul")]
mod consul_updates;
mod restore;

#[cfg(feature = "consul")]
pub(crate) use consul_updates::UpdateEffect;

/// The instances of this agent's node.
#[derive(Debug)]
pub struct ServiceRegistry {
    pub(super) node: Node,
    /// `None` without a data directory. Then the instances that were registered over HTTP are lost at a restart.
    saver: Option<BackgroundSaver>,
    /// The condition in which the saved instances were found at the start.
    disk_health_at_start: DiskHealth,
    pub(super) entries: Mutex<RegistryEntries>,
    /// Instances whose key survived a restart without their check. Never lock `entries` while holding this.
    lost_checks: Mutex<BTreeSet<InstanceKey>>,
    detached_tasks: DetachedTasks,
    /// Whether the node leaves. Others are no longer told how its instances are then.
    pub(super) is_leaving: AtomicBool,
}

/// The service and the ID of an instance.
pub(super) type InstanceKey = (Label, Label);
pub(super) type RegistryEntries = BTreeMap<InstanceKey, RegistryEntry>;

#[derive(Debug)]
pub(super) struct RegistryEntry {
    pub(super) instance: LocalInstance,
    pub(super) health_state: HealthState,
    /// Why other nodes could not be told of the instance the last time.
    pub(super) publish_error: Option<String>,
    /// Since when it is drained, as far as this agent has seen it.
    pub(super) drained_since: Option<Instant>,
    check_task: Option<AbortOnDrop>,
    /// When `task` was started.
    check_task_started_at: Instant,
    /// Looks whether the instance is back, while it is drained.
    _restart_watcher: Option<AbortOnDrop>,
}

/// A task for an instance. It ends when this is dropped.
#[derive(Debug)]
struct AbortOnDrop(JoinHandle<()>);

/// An instance of this node, and why its last check failed.
#[derive(Debug, Clone)]
pub struct LocalInstanceStatus {
    pub(crate) instance: LocalInstance,
    pub(crate) check_error: Option<String>,
}

/// The result of a check, and how long it took.
type TimedCheckResult = (Result<(), CheckError>, Duration);

/// How long a registration waits for the first check, so that its answer says whether the instance passes.
const FIRST_CHECK_WAIT: Duration = Duration::from_secs(1);
/// After how long the status names an instance whose first check has no result.
const FIRST_CHECK_OVERDUE_AFTER: Duration = Duration::from_secs(5);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl LocalInstance {
    /// The registration that all nodes are told.
    pub(super) fn to_registration(&self, results: &HealthState) -> Registration {
        let told = match &self.consul_instance {
            Some(consul) => self.registration_from_consul(consul),
            None => self.registration_from_check(results),
        };
        if self.drain_state.is_some() && told.health != Health::Maintenance { told.drained() } else { told }
    }

    fn registration_from_check(&self, results: &HealthState) -> Registration {
        let health = match (&self.check_schedule, self.registration.health) {
            (_, Health::Maintenance) => Health::Maintenance,
            (Some(_), _) if results.is_passing() => Health::Passing,
            (Some(_), _) => Health::Failing,
            (None, health) => health,
        };
        let is_checked_to_fail = self.check_schedule.is_some() && health == Health::Failing;
        let reason = is_checked_to_fail.then(|| results.failure_reason().chars().filter(|c| !c.is_control()));
        let mut told = self.registration.clone();
        told.health = health;
        told.reason = reason.map(|reason| reason.take(MAX_REASON_LEN).collect());
        told.checked = Some(self.check_schedule.is_some());
        told
    }

    /// The registration that all nodes are told when the agent starts.
    pub(crate) fn initial_registration(&self) -> Registration {
        self.to_registration(&self.restored_health_state())
    }

    /// What is known of its health when the agent starts. Only a heartbeat outlasts a restart.
    fn restored_health_state(&self) -> HealthState {
        let mut results = HealthState::default();
        if let Some((heartbeat, ttl)) = self.heartbeat.zip(self.ttl()) {
            results.apply_heartbeat(heartbeat, ttl);
        }
        results
    }

    pub(super) fn has_same_address(&self, other: &Self) -> bool {
        let place = |own: &Self| (own.registration.address, own.registration.port);
        place(self) == place(other)
    }

    /// Whether it has the same check as `other`, and the same address.
    pub(super) fn has_same_check_and_address(&self, other: &Self) -> bool {
        let asked = |own: &Self| own.check_schedule.as_ref().map(|checked| checked.check.clone());
        asked(self) == asked(other) && self.has_same_address(other)
    }

    /// Takes over what outlasts a new registration from the instance that this one replaces.
    fn inherit_state_from(&mut self, old: &Self) {
        self.inherit_drain_and_maintenance(old);
        self.heartbeat = old.heartbeat.filter(|_| self.has_same_check_and_address(old));
    }

    /// This registration as a heartbeat that arrives now.
    fn to_heartbeat(&self) -> TtlHeartbeat {
        let is_failing = self.registration.health == Health::Failing;
        let state = if is_failing { HeartbeatState::Failing } else { HeartbeatState::Passing };
        TtlHeartbeat { at_ms: unix_time_ms(), state }
    }

    pub(super) fn has_ttl_check(&self) -> bool {
        self.ttl().is_some()
    }

    /// How long after these results the next check or heartbeat is due.
    pub(super) fn next_check_delay(&self, results: &HealthState) -> Duration {
        match (self.ttl(), &self.check_schedule) {
            (Some(ttl), _) => ttl,
            (None, Some(checked)) if results.last_check().is_some() => {
                checked.next_check_delay(results.is_settled() && self.drain_state.is_none())
            }
            (None, _) => Duration::ZERO,
        }
    }

    /// Runs its check once. `None` if it has none to run, or if the result does not come soon.
    pub(super) async fn run_first_check(&self, node: &Node) -> Option<TimedCheckResult> {
        let checked = self.check_schedule.as_ref().filter(|_| !self.has_ttl_check())?;
        let begun = Instant::now();
        let result = timeout(FIRST_CHECK_WAIT, checked.run(self.socket_address(node))).await.ok()?;
        Some((result, begun.elapsed()))
    }
}

/// How many characters of a reason are told. Reasons are ASCII, so a character is a byte.
const MAX_REASON_LEN: usize = 128;

/// Joins the instances that were known before with those in the agent's file. The first list has the instances in the
/// file, and those that were registered over HTTP. An instance that was in maintenance still is. The second list has
/// the instances that were in the file before, and are not in it now.
pub(super) fn merge_saved_and_configured(
    saved: Vec<LocalInstance>,
    configured: &[LocalInstance],
) -> (Vec<LocalInstance>, Vec<LocalInstance>) {
    let is_same =
        |one: &LocalInstance, other: &LocalInstance| (&one.service, &one.id) == (&other.service, &other.id);
    let mut all = configured.to_vec();
    for own in &mut all {
        if let Some(old) = saved.iter().find(|old| is_same(old, own)) {
            own.inherit_state_from(old);
        }
    }
    let others: Vec<_> =
        saved.into_iter().filter(|old| !configured.iter().any(|own| is_same(old, own))).collect();
    let (gone, kept): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|old| old.source == RegistrationSource::File);
    all.extend(kept);
    (all, gone)
}

impl ServiceRegistry {
    /// Registers an instance. It replaces the one with the same service and ID. This counts as a heartbeat, too.
    pub(crate) async fn register(self: &Arc<Self>, own: LocalInstance) -> Result<LocalInstanceStatus, Error> {
        let is_known = self
            .entries
            .lock()
            .await
            .get(&own.key())
            .is_some_and(|old| old.instance.has_same_check_and_address(&own));
        let first = if is_known { None } else { own.run_first_check(&self.node).await };
        Ok(self.detached_tasks.run_to_completion(Arc::clone(self).upsert_instance(own, true, first)).await?.0)
    }

    /// Registers an instance, with the result of its `first` check if there is one. Returns it, and whether it was not
    /// registered so before.
    async fn upsert_instance(
        self: Arc<Self>,
        mut own: LocalInstance,
        is_heartbeat: bool,
        first: Option<TimedCheckResult>,
    ) -> Result<(LocalInstanceStatus, bool), Error> {
        let mut entries = self.entries.lock().await;
        let names = own.key();
        let beat = own.ttl().filter(|_| is_heartbeat).map(|ttl| (own.to_heartbeat(), ttl));
        let old = entries.get(&names);
        self.carry_over_state(&mut own, old).await?;
        if let Some(old) = old.filter(|old| old.instance == own && beat.is_none()) {
            // This writes nothing, unless somebody has changed the key of the instance.
            self.publish_registration(&names.0, &names.1, &old.instance.to_registration(&old.health_state))
                .await?;
            return Ok((old.to_status(), false));
        }
        let is_new = old.is_none();
        let has_changed = old.is_none_or(|old| old.instance != own);
        let old = old.filter(|old| old.instance.has_same_check_and_address(&own));
        let mut results = old.map_or_else(HealthState::default, |old| old.health_state.clone());
        if let Some((heartbeat, ttl)) = beat {
            own.heartbeat = Some(heartbeat);
            results.apply_heartbeat(heartbeat, ttl);
            if results.is_passing() {
                own.end_drain_if_restarted();
            }
        } else if let Some((first, took)) = first {
            results.record_last_check(&first, Some(took));
            results.apply_result_immediately(first);
        }
        // Restarting an unchanged check would let frequent registrations postpone it forever.
        let keeps_check =
            beat.is_none() && old.is_some_and(|old| old.instance.check_schedule == own.check_schedule);
        let delay = (!keeps_check).then(|| own.next_check_delay(&results));
        if is_new {
            self.save_and_publish_new(&own, &results).await?;
        } else {
            self.publish_registration(&names.0, &names.1, &own.to_registration(&results)).await?;
        }
        let known = self.install_entry(&mut entries, own, results, delay).to_status();
        let saved = (!is_new).then(|| self.save_instance(&entries, &names));
        self.lost_checks.lock().await.remove(&names);
        self.update_warnings(&entries).await;
        drop(entries);
        if let Some(saved) = saved {
            saved.await;
        }
        Ok((known, has_changed))
    }

    /// Gives a new registration the state that a registration does not reset.
    async fn carry_over_state(
        &self,
        own: &mut LocalInstance,
        old: Option<&RegistryEntry>,
    ) -> Result<(), Error> {
        if let Some(old) = old {
            if old.instance.drain_state.is_some()
                && own.source == RegistrationSource::Api
                && own.is_in_maintenance()
            {
                // Answers show it so, and a client can send them back.
                own.registration.health = old.instance.registration.health;
            }
            own.inherit_state_from(&old.instance);
        } else if let Some(key) = restore::published_registration(&self.node, &own.key()).await? {
            // An agent wrote this key, and the saved instance was lost. Maintenance still ends only by command.
            if key.checked.is_some() && key.health == Health::Maintenance && !key.is_drained() {
                own.set_maintenance(true);
            }
        }
        Ok(())
    }

    /// Saves a new instance, and then writes its key. If the node refuses the key, nothing remains.
    async fn save_and_publish_new(&self, own: &LocalInstance, results: &HealthState) -> Result<(), Error> {
        self.save_changes(BTreeMap::from([(own.key(), Some(own.clone()))])).await;
        let told = self.publish_registration(&own.service, &own.id, &own.to_registration(results)).await;
        if told.is_err() {
            self.save_changes(BTreeMap::from([(own.key(), None)])).await;
        }
        told
    }

    /// Tells all nodes of an instance. If there is no room to explain its health, they are told without the explanation.
    pub(super) async fn publish_registration(
        &self,
        service: &str,
        id: &str,
        told: &Registration,
    ) -> Result<(), Error> {
        if self.is_leaving.load(Ordering::Relaxed) {
            return Err(WriteError::Leaving.into());
        }
        let is_full = |error: &Error| {
            matches!(error, Error::Write(WriteError::TooManyBytes { .. } | WriteError::ValueTooLong { .. }))
        };
        match self.node.register(service, id, told).await {
            Err(error) if is_full(&error) => {
                self.node.register(service, id, &strip_health_details(told)).await
            }
            told => told,
        }
    }

    /// Deregisters an instance. Returns whether there was one.
    pub(crate) async fn deregister(self: &Arc<Self>, service: &Label, id: &Label) -> Result<bool, Error> {
        self.detached_tasks
            .run_to_completion(Arc::clone(self).remove_instance((service.clone(), id.clone())))
            .await
    }

    async fn remove_instance(self: Arc<Self>, names: InstanceKey) -> Result<bool, Error> {
        let mut entries = self.entries.lock().await;
        let had_key = self.node.deregister(&names.0, &names.1).await?;
        let saved = entries.remove(&names).map(|_| self.save_instance(&entries, &names));
        self.lost_checks.lock().await.remove(&names);
        self.update_warnings(&entries).await;
        drop(entries);
        let Some(saved) = saved else { return Ok(had_key) };
        saved.await;
        Ok(true)
    }

    /// Deregisters an instance, if it has failed for as long as it may.
    async fn deregister_if_failed_too_long(self: Arc<Self>, (service, id): (Label, Label)) {
        let mut entries = self.entries.lock().await;
        let names = (service, id);
        if !entries.get(&names).is_some_and(RegistryEntry::has_failed_too_long) {
            return;
        }
        let service = names.0.as_str();
        let id = names.1.as_str();
        // If the node can't say it now, the next check is followed by another attempt.
        if self.node.deregister(service, id).await.is_ok() {
            tracing::warn!(service, id, "an instance is deregistered, since it failed for as long as it may");
            entries.remove(&names);
            let saved = self.save_instance(&entries, &names);
            self.update_warnings(&entries).await;
            drop(entries);
            saved.await;
        }
    }

    /// Takes an instance out of service, or puts it back. `None` if there is none.
    pub(crate) async fn set_maintenance(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
        is_on: bool,
    ) -> Result<Option<LocalInstanceStatus>, Error> {
        self.detached_tasks
            .run_to_completion(Arc::clone(self).apply_maintenance((service.clone(), id.clone()), is_on))
            .await
    }

    async fn apply_maintenance(
        self: Arc<Self>,
        names: InstanceKey,
        is_on: bool,
    ) -> Result<Option<LocalInstanceStatus>, Error> {
        let mut entries = self.entries.lock().await;
        let Some(entry) = entries.get_mut(&names) else { return Ok(None) };
        let mut own = LocalInstance { drain_state: None, ..entry.instance.clone() };
        own.set_maintenance(is_on);
        self.publish_registration(&names.0, &names.1, &own.to_registration(&entry.health_state)).await?;
        entry.instance = own;
        entry.drained_since = None;
        entry.publish_error = None;
        let known = entry.to_status();
        let saved = self.save_instance(&entries, &names);
        self.update_warnings(&entries).await;
        drop(entries);
        saved.await;
        Ok(Some(known))
    }

    /// An instance of this node. `None` if there is none with these names.
    pub(crate) async fn find_instance(&self, service: &Label, id: &Label) -> Option<LocalInstanceStatus> {
        self.entries.lock().await.get(&(service.clone(), id.clone())).map(RegistryEntry::to_status)
    }

    /// Takes over the instances in the agent's file, after the file was read again. As after a restart, each is there
    /// as the file has it. Returns whether something has changed.
    pub(crate) async fn apply_configured_instances(
        self: &Arc<Self>,
        configured: &[LocalInstance],
    ) -> Result<bool, Error> {
        let known: Vec<_> = self.entries.lock().await.values().map(|entry| entry.instance.clone()).collect();
        let (_, gone) = merge_saved_and_configured(known, configured);
        let mut has_changed = !gone.is_empty();
        for own in gone {
            self.deregister(&own.service, &own.id).await?;
        }
        for own in configured {
            has_changed |= Arc::clone(self).upsert_instance(own.clone(), false, None).await?.1;
        }
        Ok(has_changed)
    }

    /// Ends all checks, and the commands that run for them.
    pub(crate) async fn stop(&self) {
        let entries = std::mem::take(&mut *self.entries.lock().await);
        for mut task in entries.into_values().filter_map(|entry| entry.check_task) {
            task.0.abort();
            // This returns an error, since the task was aborted.
            let _ = (&mut task.0).await;
        }
        if let Some(saver) = &self.saver {
            saver.close().await;
        }
    }

    /// The last check of each instance of a service, by its ID.
    pub(crate) async fn latest_checks(&self, service: &str) -> BTreeMap<String, CheckResultBody> {
        let entries = self.entries.lock().await;
        let of_service = entries.iter().filter(|((name, _), _)| name.as_str() == service);
        of_service.map(|((_, id), entry)| (id.to_string(), entry.to_check_body())).collect()
    }

    /// The health of each instance of this node.
    pub(crate) async fn instance_healths(&self) -> Vec<(Label, Label, Health)> {
        let entries = self.entries.lock().await;
        let health = |entry: &RegistryEntry| entry.instance.to_registration(&entry.health_state).health;
        entries.iter().map(|((name, id), entry)| (name.clone(), id.clone(), health(entry))).collect()
    }

    /// Inserts or replaces the entry of an instance. Its next check or heartbeat is due after `delay`. Without one, the check
    /// of the replaced entry keeps running.
    pub(super) fn install_entry<'a>(
        self: &Arc<Self>,
        entries: &'a mut RegistryEntries,
        own: LocalInstance,
        results: HealthState,
        delay: Option<Duration>,
    ) -> &'a mut RegistryEntry {
        let names = own.key();
        let (task, checking_since) = match (entries.remove(&names), delay) {
            (Some(old), None) => (old.check_task, old.check_task_started_at),
            (_, delay) => {
                let run = |checked| {
                    run_check_loop(Arc::downgrade(self), own.clone(), checked, delay.unwrap_or_default())
                };
                let checking_since = Instant::now();
                (
                    own.check_schedule.clone().map(|checked| AbortOnDrop(tokio::spawn(run(checked)))),
                    checking_since,
                )
            }
        };
        let drained_since = own.drain_state.is_some().then(Instant::now);
        let lookout = drained_since
            .map(|_| AbortOnDrop(tokio::spawn(watch_for_restart(Arc::downgrade(self), own.key()))));
        let entry = RegistryEntry {
            instance: own,
            health_state: results,
            publish_error: None,
            drained_since,
            check_task: task,
            check_task_started_at: checking_since,
            _restart_watcher: lookout,
        };
        entries.entry(names).or_insert(entry)
    }

    /// Takes the result of a check. Returns how long to wait for the next one. `None` if the instance is gone.
    async fn on_check_result(
        self: &Arc<Self>,
        names: &(Label, Label),
        (result, took): TimedCheckResult,
    ) -> Option<Duration> {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(names)?;
        let is_missed_heartbeat = entry.instance.has_ttl_check();
        let has_expired =
            is_missed_heartbeat && !entry.instance.heartbeat.is_some_and(TtlHeartbeat::is_missed);
        if has_expired {
            entry.instance.heartbeat =
                Some(TtlHeartbeat { at_ms: unix_time_ms(), state: HeartbeatState::Missed });
        }
        let was_blind = entry.health_state.inconclusive_error().is_some();
        let (is_news, has_drain_changed) =
            entry.apply_check_result(result, (!is_missed_heartbeat).then_some(took));
        let pause = entry.instance.next_check_delay(&entry.health_state);
        let service = names.0.as_str();
        let id = names.1.as_str();
        if is_news {
            match entry.health_state.last_error() {
                None => tracing::info!(service, id, "an instance passes its check"),
                Some(error) => tracing::warn!(service, id, %error, "an instance fails its check"),
            }
        }
        if let Some(error) = entry.health_state.inconclusive_error().filter(|_| !was_blind) {
            tracing::warn!(service, id, %error, "an instance can't be checked, and its health stays as it was");
        }
        // This also repeats what could not be told before. If all nodes were told already, it writes nothing.
        let told = self
            .publish_registration(service, id, &entry.instance.to_registration(&entry.health_state))
            .await;
        let was_told = entry.publish_error.is_none();
        entry.publish_error = told.err().map(|error| error.to_string());
        if let Some(error) = entry.publish_error.as_ref().filter(|_| was_told) {
            tracing::warn!(service, id, %error, "the health of an instance can't be sent to other nodes");
        }
        if entry.has_failed_too_long() && !has_drain_changed {
            // The task that checks the instance ends with it. So another one removes it.
            tokio::spawn(Arc::clone(self).deregister_if_failed_too_long(names.clone()));
        }
        if has_drain_changed || has_expired {
            // Whoever waits for this check does not wait for the disk.
            drop(self.save_instance(&entries, names));
        }
        self.update_warnings(&entries).await;
        Some(pause)
    }

    /// Has an instance saved as it is now. The answer is there once it is, or the disk is in trouble: wait for it without
    /// the lock.
    pub(super) fn save_instance(
        &self,
        entries: &RegistryEntries,
        names: &(Label, Label),
    ) -> impl Future<Output = ()> + Send + use<> {
        let now = entries.get(names).map(|entry| entry.instance.clone());
        self.save_changes(BTreeMap::from([(names.clone(), now)]))
    }

    fn save_changes(&self, changes: InstanceChanges) -> impl Future<Output = ()> + Send + use<> {
        let saved = self.saver.as_ref().map(|saver| saver.save(changes));
        async move {
            if let Some(saved) = saved {
                saved.await;
            }
        }
    }

    /// Says in the status of the node what is wrong with its instances.
    pub(super) async fn update_warnings(&self, entries: &RegistryEntries) {
        let troubles = warnings::collect_warnings(entries, &*self.lost_checks.lock().await);
        // A node that has stopped has no status.
        let _ = self.node.set_warnings("services", troubles).await;
    }
}

/// The registration without its reason, and without the outputs of the checks that came by Consul's API.
fn strip_health_details(told: &Registration) -> Registration {
    let mut short = told.clone();
    short.reason = None;
    let checks = short.consul.as_mut().and_then(|consul| consul.get_mut("Checks")?.as_array_mut());
    // Each check is `[id, name, status, output]`.
    for output in checks.into_iter().flatten().filter_map(|check| check.get_mut(3)) {
        *output = "".into();
    }
    short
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
    /// Whether the instance has failed for as long as it may. An operator who took it out of service wants it back.
    fn has_failed_too_long(&self) -> bool {
        let most = self.instance.check_schedule.as_ref().and_then(|checked| checked.remove_after);
        !self.instance.is_in_maintenance()
            && most.is_some_and(|most| self.health_state.failing_duration() >= most)
    }

    pub(super) fn is_first_check_overdue(&self) -> bool {
        self.health_state.last_check().is_none()
            && self.check_task_started_at.elapsed() >= FIRST_CHECK_OVERDUE_AFTER
    }

    /// Ends its checks.
    pub(super) fn abort_check_task(&self) {
        self.check_task.iter().for_each(|task| task.0.abort());
    }

    /// Its check, and how that went the last time.
    fn to_check_body(&self) -> CheckResultBody {
        let Some(CheckSchedule { check, interval: every, .. }) = &self.instance.check_schedule else {
            return self.instance.worst_consul_check();
        };
        let last = self.health_state.last_check();
        let every = if let HealthCheck::Ttl(span) = check { span } else { every };
        CheckResultBody {
            at: last.map(|last| last.checked_at.clone()),
            passed: last.and_then(|last| last.has_passed),
            took_ms: last.and_then(|last| last.duration).map(saturating_millis),
            failures: last.map(|last| last.consecutive_failures),
            output: last.map(|last| last.output.clone()).filter(|output| !output.is_empty()),
            what: Some(check.to_string()),
            every_ms: Some(saturating_millis(*every)),
            ..CheckResultBody::with_state(STATE_ANSWERED)
        }
    }

    fn to_status(&self) -> LocalInstanceStatus {
        let fault = self.health_state.inconclusive_error().or(self.health_state.last_error());
        LocalInstanceStatus { instance: self.instance.clone(), check_error: fault.map(ToString::to_string) }
    }
}

/// Checks an instance as long as it is registered. The first check or heartbeat is due after `pause`.
async fn run_check_loop(
    registry: Weak<ServiceRegistry>,
    own: LocalInstance,
    checked: CheckSchedule,
    mut pause: Duration,
) {
    let names = own.key();
    let is_at_node = own.registration.address.is_none() && checked.check.uses_instance_address();
    let mut had = None;
    loop {
        let outcome = if let HealthCheck::Ttl(ttl) = checked.check {
            // Each heartbeat replaces this task by a new one.
            sleep_restarting_on_pause(pause).await;
            (HeartbeatState::Missed.to_check_result(ttl), ttl)
        } else {
            sleep(pause).await;
            let begun = Instant::now();
            // The node may have another address by now.
            let Some(place) = registry.upgrade().map(|registry| own.socket_address(&registry.node)) else {
                return;
            };
            had = Some(place.ip()).filter(|_| is_at_node && has_address(place) == Some(true)).or(had);
            let result = tokio::select! {
                result = checked.run(place) => result,
                never = warn_if_first_check_overdue(&registry) => match never {},
            };
            // What a machine does not answer at an address that it has lost says nothing of the instance.
            let is_lost = had == Some(place.ip()) && has_address(place) == Some(false);
            let lost = || {
                CheckError::new("the machine has lost the address of its node", place.ip())
                    .into_agent_failure()
            };
            let result = result.map_err(|fault| if is_lost { lost() } else { fault });
            (result, begun.elapsed())
        };
        let Some(registry) = registry.upgrade() else { return };
        let Some(next) = registry.on_check_result(&names, outcome).await else { return };
        pause = next;
    }
}

/// Updates the status while a check takes long, because it may be the first one of its instance.
async fn warn_if_first_check_overdue(registry: &Weak<ServiceRegistry>) -> Infallible {
    sleep(FIRST_CHECK_OVERDUE_AFTER).await;
    if let Some(registry) = registry.upgrade() {
        registry.update_warnings(&*registry.entries.lock().await).await;
    }
    std::future::pending().await
}
