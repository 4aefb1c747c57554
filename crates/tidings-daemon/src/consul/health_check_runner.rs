//! Runs the health checks of instances that were registered through the Consul API.
//!
//! Each check has its own task, which either probes the instance periodically or waits for a TTL to expire.
//! An instance whose check stays critical for too long is deregistered, as with Consul's
//! `DeregisterCriticalServiceAfter`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidings::services::Label;
use tidings_api::timestamps::unix_time_ms;
use tidings_consul::{Check, CheckOptions, Instance, Status};
use tokio::sync::{RwLock, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::consul::ConsulApi;
use crate::services::{
    DetachedTasks, LocalInstance, UpdatePersistence, run_consul_check, sleep_for_unpaused_duration,
};
use output_throttle::OutputThrottle;
use status_thresholds::StatusThresholds;

mod deregistration_timer;
mod output_throttle;
mod status_thresholds;

/// The running health checks that share one check ID, keyed by the Tidings service name and instance ID of
/// their instance.
type ChecksByInstance = BTreeMap<(Label, Label), RunningCheck>;

/// The health checks that are running, and the tasks that apply the write requests of Consul clients.
#[derive(Default)]
pub(super) struct RunningChecks {
    /// The running checks by check ID and then by instance. A check ID normally belongs to one instance, but
    /// instances that an earlier release saved may share one.
    checks: Mutex<BTreeMap<String, ChecksByInstance>>,
    /// Held for reading to record a result, and for writing while an instance is replaced by a modified
    /// copy, which would otherwise lose the results that arrive in between.
    pub(super) results_lock: RwLock<()>,
    pub(super) detached_tasks: DetachedTasks,
}

struct RunningCheck {
    check: Check,
    options: CheckOptions,
    /// The time at which the check became critical, or `None` if it is not critical.
    critical_since: watch::Sender<Option<Instant>>,
    output_throttle: OutputThrottle,
    task: JoinHandle<()>,
}

impl Drop for RunningCheck {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl RunningChecks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, ChecksByInstance>> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_running_check<T>(
        &self,
        key: &(Label, Label),
        check_id: &str,
        action: impl FnOnce(&mut RunningCheck) -> T,
    ) -> Option<T> {
        self.lock().get_mut(check_id)?.get_mut(key).map(action)
    }

    /// Returns the instances that have a check with this ID, each with a flag that is true for a TTL check.
    pub(super) fn instances_with_check(&self, check_id: &str) -> Vec<((Label, Label), bool)> {
        let checks = self.lock();
        checks
            .get(check_id)
            .into_iter()
            .flatten()
            .map(|(key, running)| (key.clone(), running.check.is_ttl()))
            .collect()
    }

    pub(super) fn stop_check(&self, key: &(Label, Label), check_id: &str) {
        self.stop_checks_where(key, |other_id| other_id == check_id);
    }

    pub(super) fn stop_instance_checks(&self, key: &(Label, Label)) {
        self.stop_checks_where(key, |_| true);
    }

    fn stop_checks_where(&self, key: &(Label, Label), should_stop: impl Fn(&str) -> bool) {
        self.lock().retain(|check_id, by_instance| {
            if should_stop(check_id) {
                by_instance.remove(key);
            }
            !by_instance.is_empty()
        });
    }

    /// Returns whether a check has been critical for its `DeregisterCriticalServiceAfter`.
    fn is_overdue(&self, key: &(Label, Label), check_id: &str) -> bool {
        let is_overdue = |running: &mut RunningCheck| {
            let critical_since = *running.critical_since.borrow();
            critical_since
                .zip(running.check.remove_after)
                .is_some_and(|(since, limit)| since.elapsed() >= limit)
        };
        self.with_running_check(key, check_id, is_overdue).unwrap_or(false)
    }
}

impl RunningCheck {
    /// Records a check's result, and returns whether it has to be published or saved.
    fn record_result(
        &mut self,
        status: Status,
        output: &str,
        has_changed: bool,
        now_ms: u64,
    ) -> UpdatePersistence {
        let is_critical = status == Status::Critical;
        let was_critical = self.critical_since.borrow().is_some();
        if is_critical != was_critical {
            self.critical_since.send_replace(is_critical.then(Instant::now));
        }
        self.check.heard = Some(now_ms);
        if self.output_throttle.should_publish(status, has_changed, output) {
            UpdatePersistence::SaveAndPublish
        } else if self.check.is_ttl() {
            UpdatePersistence::Save
        } else {
            UpdatePersistence::MemoryOnly
        }
    }
}

impl ConsulApi {
    /// Starts the health checks of all instances that were restored from an earlier run of the agent. The
    /// first runs of the checks are staggered over time.
    pub(super) async fn start_restored_checks(self: &Arc<Self>) {
        let instances = self.registry.consul_instances().await;
        let stagger_step = STARTUP_STAGGER_STEP
            .min(STARTUP_STAGGER_WINDOW / u32::try_from(instances.len()).unwrap_or(u32::MAX).max(1));
        let mut seen_ids = BTreeSet::new();
        for (index, local_instance) in (0..).zip(instances) {
            let Some(instance) = local_instance.consul_instance else { continue };
            let key = (local_instance.service, local_instance.id);
            // A crash while an ID moved to another service leaves both instances. Either is a valid result of
            // that request.
            let is_duplicate = !seen_ids.insert(instance.id().to_owned());
            if !is_duplicate || self.deregister(&key).await.is_err() {
                self.start_checks(&key, &instance, stagger_step * index);
            }
        }
    }

    /// Starts the health checks of an instance, which first run after `initial_delay`. Unchanged checks keep
    /// running. Checks that the instance no longer has are stopped.
    pub(super) fn start_checks(
        self: &Arc<Self>,
        key: &(Label, Label),
        instance: &Instance,
        initial_delay: Duration,
    ) {
        self.running_checks
            .stop_checks_where(key, |check_id| instance.checks().iter().all(|check| check.id != check_id));
        let mut running_checks = self.running_checks.lock();
        for check in instance.checks() {
            let by_instance = running_checks.entry(check.id.clone()).or_default();
            let previous = by_instance.get(key);
            let options = instance.check_options(&check.id);
            let is_unchanged = |running: &RunningCheck| {
                running.check.has_same_definition(check)
                    && running.options == *options
                    && (!check.is_ttl() || running.check.heard == check.heard)
            };
            if previous.is_some_and(is_unchanged) {
                continue;
            }
            let critical_since = if check.status == Status::Critical {
                Some(
                    previous
                        .and_then(|running| *running.critical_since.borrow())
                        .unwrap_or_else(Instant::now),
                )
            } else {
                None
            };
            let critical_since = watch::Sender::new(critical_since);
            self.spawn_deregistration_timer(key, check, critical_since.subscribe());
            let task = if check.is_ttl() {
                self.spawn_ttl_timer(key, &check.id, check.remaining_ttl(unix_time_ms()), "")
            } else {
                let consul = Arc::downgrade(self);
                tokio::spawn(run_check_loop(
                    consul,
                    key.clone(),
                    check.clone(),
                    options.clone(),
                    initial_delay,
                ))
            };
            let output_throttle =
                OutputThrottle::new(if check.awaits_recheck() { "" } else { &check.output });
            by_instance.insert(
                key.clone(),
                RunningCheck {
                    check: check.clone(),
                    options: options.clone(),
                    critical_since,
                    output_throttle,
                    task,
                },
            );
        }
    }

    /// Restarts the timer of a TTL check, so that the next heartbeat has the full TTL to arrive.
    pub(super) fn reset_ttl_timer(self: &Arc<Self>, key: &(Label, Label), check_id: &str, output: &str) {
        self.running_checks.with_running_check(key, check_id, |running| {
            let task = self.spawn_ttl_timer(key, check_id, running.check.every, output);
            std::mem::replace(&mut running.task, task).abort();
        });
    }

    /// Spawns a task that marks a TTL check as critical after `timeout`. Each heartbeat replaces this task.
    fn spawn_ttl_timer(
        self: &Arc<Self>,
        key: &(Label, Label),
        check_id: &str,
        timeout: Duration,
        last_output: &str,
    ) -> JoinHandle<()> {
        let consul = Arc::downgrade(self);
        let key = key.clone();
        let check_id = check_id.to_owned();
        let output = if last_output.is_empty() {
            Check::TTL_EXPIRED.to_owned()
        } else {
            format!("{} (last output before timeout follows): {last_output}", Check::TTL_EXPIRED)
        };
        tokio::spawn(async move {
            sleep_for_unpaused_duration(timeout).await;
            let Some(consul) = consul.upgrade() else { return };
            let _results_guard = consul.running_checks.results_lock.read().await;
            consul.on_check_result(&key, &check_id, Status::Critical, &output).await;
        })
    }

    fn spawn_deregistration_timer(
        self: &Arc<Self>,
        key: &(Label, Label),
        check: &Check,
        critical_since: watch::Receiver<Option<Instant>>,
    ) {
        let Some(limit) = check.remove_after else { return };
        let consul = Arc::downgrade(self);
        let key = key.clone();
        let check_id = check.id.clone();
        tokio::spawn(deregistration_timer::run(critical_since, limit, move || {
            if let Some(consul) = consul.upgrade() {
                tokio::spawn(consul.deregister_if_still_critical(key.clone(), check_id.clone()));
            }
        }));
    }

    /// Records the result of a check, and schedules the instance's deregistration if the check has been
    /// critical for too long. Returns whether the result was saved or published, or `None` if the instance
    /// has no such check. The caller holds [`RunningChecks::results_lock`].
    pub(super) async fn on_check_result(
        self: &Arc<Self>,
        key: &(Label, Label),
        check_id: &str,
        status: Status,
        output: &str,
    ) -> Option<UpdatePersistence> {
        let update = self.registry.update_consul_instance(key, |instance| {
            let now_ms = unix_time_ms();
            let Some(has_changed) = instance.record_check_result(check_id, status, output, now_ms) else {
                return (UpdatePersistence::MemoryOnly, None);
            };
            if has_changed {
                let service = key.0.as_str();
                let id = key.1.as_str();
                let status = status.as_str();
                tracing::info!(
                    service,
                    id,
                    check = check_id,
                    status,
                    output,
                    "a Consul health check changed status"
                );
            }
            // The instance keeps only the beginning of a long output.
            let stored_output = instance.find_check(check_id).map_or("", |check| &check.output);
            let effect = self.running_checks.with_running_check(key, check_id, |running| {
                running.record_result(status, stored_output, has_changed, now_ms)
            });
            let effect = effect.unwrap_or(UpdatePersistence::SaveAndPublish);
            (effect, Some(effect))
        });
        let Some(effect) = update.await.flatten() else {
            // The instance was deregistered through Tidings' own API.
            self.running_checks.stop_check(key, check_id);
            return None;
        };
        if self.running_checks.is_overdue(key, check_id) {
            // Deregistration aborts the check task that may be calling this function, so it needs a task of
            // its own.
            tokio::spawn(Arc::clone(self).deregister_if_still_critical(key.clone(), check_id.to_owned()));
        }
        Some(effect)
    }

    async fn deregister_if_still_critical(self: Arc<Self>, key: (Label, Label), check_id: String) {
        let _change_guard = self.instance_change_lock.lock().await;
        let found_instance = self.registry.find_instance(&key.0, &key.1).await;
        // An instance in maintenance is kept, because the operator expects it back. The check may also have
        // recovered in the meantime.
        let has_check = |instance: &Instance| instance.find_check(&check_id).is_some();
        let should_deregister = |local_instance: &LocalInstance| {
            !local_instance.is_in_maintenance()
                && local_instance.consul_instance.as_deref().is_some_and(has_check)
                && self.running_checks.is_overdue(&key, &check_id)
        };
        if !found_instance.is_some_and(|found| should_deregister(&found.instance)) {
            return;
        }
        let service = key.0.as_str();
        let id = key.1.as_str();
        match self.deregister(&key).await {
            Ok(()) => tracing::warn!(
                service,
                id,
                "deregistered a service instance because its health check was critical for longer \
                 than DeregisterCriticalServiceAfter"
            ),
            Err(error) => tracing::warn!(service, id, %error, "cannot deregister a service instance"),
        }
    }
}

/// The delay between starting the health checks of one restored instance and those of the next. The delay is
/// shortened if necessary, so that all checks start within [`STARTUP_STAGGER_WINDOW`].
const STARTUP_STAGGER_STEP: Duration = Duration::from_millis(5);
const STARTUP_STAGGER_WINDOW: Duration = Duration::from_secs(5);

/// Runs an HTTP, TCP or gRPC health check at its interval.
async fn run_check_loop(
    consul: Weak<ConsulApi>,
    key: (Label, Label),
    check: Check,
    options: CheckOptions,
    initial_delay: Duration,
) {
    let mut thresholds = StatusThresholds::new(&check, &options);
    sleep(initial_delay).await;
    loop {
        let result = run_consul_check(&check, &options, None).await.ok();
        let Some(consul) = consul.upgrade() else { return };
        let result = result.and_then(|(status, output)| Some((thresholds.record(status)?, output)));
        if let Some((status, output)) = result {
            let _results_guard = consul.running_checks.results_lock.read().await;
            if consul.on_check_result(&key, &check.id, status, &output).await.is_none() {
                return;
            }
        }
        drop(consul);
        sleep(check.every).await;
    }
}
