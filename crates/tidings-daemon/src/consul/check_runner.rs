//! Runs the checks of instances that came by Consul's API, and deregisters those that are critical for too long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidings::Label;
use tidings_api::time::unix_time_ms;
use tidings_consul::{Check, Instance, Status};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::consul::{ConsulApi, probe};
use crate::services::{DetachedTasks, LocalInstance, UpdateEffect, sleep_restarting_on_pause};
use output_throttle::OutputThrottle;

mod output_throttle;

/// The names under which Tidings has an instance.
type ConsulInstanceKey = (Label, Label);

/// The checks that are kept, and the changes to them that are under way.
#[derive(Default)]
pub(super) struct RunningChecks {
    /// By check ID and instance, because clients may use one ID for several instances.
    checks: Mutex<BTreeMap<String, BTreeMap<ConsulInstanceKey, RunningCheck>>>,
    pub(super) detached_tasks: DetachedTasks,
}

struct RunningCheck {
    check: Check,
    /// Since when it is critical.
    critical_since: Option<Instant>,
    output_throttle: OutputThrottle,
    spawn_check_task: JoinHandle<()>,
}

impl Drop for RunningCheck {
    fn drop(&mut self) {
        self.spawn_check_task.abort();
    }
}

impl RunningChecks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeMap<ConsulInstanceKey, RunningCheck>>> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_check<T>(
        &self,
        names: &ConsulInstanceKey,
        id: &str,
        action: impl FnOnce(&mut RunningCheck) -> T,
    ) -> Option<T> {
        self.lock().get_mut(id)?.get_mut(names).map(action)
    }

    /// The instances that have a check with this ID, each with whether that is a TTL check.
    pub(super) fn instances_with_check(&self, id: &str) -> Vec<(ConsulInstanceKey, bool)> {
        let all = self.lock();
        all.get(id).into_iter().flatten().map(|(names, kept)| (names.clone(), kept.check.is_ttl())).collect()
    }

    pub(super) fn stop_check(&self, names: &ConsulInstanceKey, id: &str) {
        self.stop_checks_where(names, |other| other == id);
    }

    pub(super) fn stop_instance_checks(&self, names: &ConsulInstanceKey) {
        self.stop_checks_where(names, |_| true);
    }

    fn stop_checks_where(&self, names: &ConsulInstanceKey, is_dropped: impl Fn(&str) -> bool) {
        self.lock().retain(|id, holders| {
            if is_dropped(id) {
                holders.remove(names);
            }
            !holders.is_empty()
        });
    }

    /// For how much longer a check may stay critical. `None` if it is not critical, or may be so forever.
    fn time_until_removal(&self, names: &ConsulInstanceKey, id: &str) -> Option<Duration> {
        self.with_check(names, id, |kept| {
            Some(kept.check.remove_after?.saturating_sub(kept.critical_since?.elapsed()))
        })?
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
    ) -> UpdateEffect {
        self.critical_since =
            (status == Status::Critical).then(|| self.critical_since.unwrap_or_else(Instant::now));
        self.check.heard = Some(now_ms);
        if self.output_throttle.should_publish(status, has_changed, output) {
            UpdateEffect::SaveAndPublish
        } else if self.check.is_ttl() {
            UpdateEffect::Save
        } else {
            UpdateEffect::MemoryOnly
        }
    }
}

impl ConsulApi {
    /// Begins to check all instances that were there before this agent started, spread over time.
    pub(super) async fn start_restored_checks(self: &Arc<Self>) {
        let all = self.registry.consul_instances().await;
        let step = STARTUP_STAGGER_STEP
            .min(STARTUP_STAGGER_WINDOW / u32::try_from(all.len()).unwrap_or(u32::MAX).max(1));
        let mut ids = BTreeSet::new();
        for (place, own) in (0..).zip(all) {
            let Some(instance) = own.consul_instance else { continue };
            let names = (own.service, own.id);
            // A crash while an ID moved to another service leaves both instances. Either is a valid result of that request.
            let is_duplicate = !ids.insert(instance.id().to_owned());
            if !is_duplicate || self.deregister(&names).await.is_err() {
                self.start_checks(&names, &instance, step * place);
            }
        }
    }

    /// Begins to check an instance, `after` a pause. A check that stays as it was goes on.
    pub(super) fn start_checks(
        self: &Arc<Self>,
        names: &ConsulInstanceKey,
        instance: &Instance,
        after: Duration,
    ) {
        self.running_checks
            .stop_checks_where(names, |id| instance.checks().iter().all(|check| check.id != id));
        let mut all = self.running_checks.lock();
        for check in instance.checks() {
            let holders = all.entry(check.id.clone()).or_default();
            let former = holders.get(names);
            let is_unchanged = |kept: &RunningCheck| {
                kept.check.has_same_definition(check) && (!check.is_ttl() || kept.check.heard == check.heard)
            };
            if former.is_some_and(is_unchanged) {
                continue;
            }
            let since = former.and_then(|kept| kept.critical_since).or_else(|| Some(Instant::now()));
            let since = since.filter(|_| check.status == Status::Critical);
            let delay = if check.is_ttl() { check.remaining_ttl(unix_time_ms()) } else { after };
            let task = self.spawn_check_task(names, check, delay);
            let outputs = OutputThrottle::new(if check.awaits_recheck() { "" } else { &check.output });
            holders.insert(
                names.clone(),
                RunningCheck {
                    check: check.clone(),
                    critical_since: since,
                    output_throttle: outputs,
                    spawn_check_task: task,
                },
            );
        }
    }

    /// Begins to wait for the next heartbeat.
    pub(super) fn reset_ttl_timer(self: &Arc<Self>, names: &ConsulInstanceKey, check: &str) {
        self.running_checks.with_check(names, check, |kept| {
            let task = self.spawn_check_task(names, &kept.check, kept.check.every);
            std::mem::replace(&mut kept.spawn_check_task, task).abort();
        });
    }

    /// Spawns the task of a check. Its first probe or heartbeat is due after `delay`.
    fn spawn_check_task(
        self: &Arc<Self>,
        names: &ConsulInstanceKey,
        check: &Check,
        delay: Duration,
    ) -> JoinHandle<()> {
        let consul = Arc::downgrade(self);
        let names = names.clone();
        let check = check.clone();
        if check.is_ttl() {
            tokio::spawn(run_ttl_timer(consul, names, check, delay))
        } else {
            tokio::spawn(run_check_loop(consul, names, check, delay))
        }
    }

    /// Takes the result of a check. Returns what followed from it, or `None` if the instance has no such check.
    pub(super) async fn on_check_result(
        self: &Arc<Self>,
        names: &ConsulInstanceKey,
        check: &str,
        status: Status,
        output: &str,
    ) -> Option<UpdateEffect> {
        let heard = self.registry.update_consul_instance(names, |instance| {
            let now_ms = unix_time_ms();
            let Some(has_changed) = instance.record_check_result(check, status, output, now_ms) else {
                return (UpdateEffect::MemoryOnly, None);
            };
            if has_changed {
                let service = names.0.as_str();
                let id = names.1.as_str();
                let status = status.as_str();
                tracing::info!(
                    service,
                    id,
                    check,
                    status,
                    output,
                    "a check of an instance has another status"
                );
            }
            // The instance keeps only the beginning of a long output.
            let stored = instance.checks().iter().find(|one| one.id == check).map_or("", |one| &one.output);
            let effect = self
                .running_checks
                .with_check(names, check, |kept| kept.record_result(status, stored, has_changed, now_ms));
            let effect = effect.unwrap_or(UpdateEffect::SaveAndPublish);
            (effect, Some(effect))
        });
        let Some(effect) = heard.await.flatten() else {
            // Somebody has deregistered it by Tidings' own API.
            self.running_checks.stop_check(names, check);
            return None;
        };
        if self.running_checks.time_until_removal(names, check) == Some(Duration::ZERO) {
            // The task that checks the instance ends with it.
            tokio::spawn(Arc::clone(self).deregister_if_still_critical(names.clone()));
        }
        Some(effect)
    }

    async fn deregister_if_still_critical(self: Arc<Self>, names: ConsulInstanceKey) {
        let _turn = self.change_lock.lock().await;
        let known = self.registry.find_instance(&names.0, &names.1).await;
        // An operator who took it out of service wants it back. And it may be well again by now.
        let is_critical =
            |instance: &Instance| instance.checks().iter().any(|check| check.status == Status::Critical);
        let is_over = |own: &LocalInstance| {
            !own.is_in_maintenance() && own.consul_instance.as_deref().is_some_and(is_critical)
        };
        if !known.is_some_and(|known| is_over(&known.instance)) {
            return;
        }
        let service = names.0.as_str();
        let id = names.1.as_str();
        match self.deregister(&names).await {
            Ok(()) => tracing::warn!(
                service,
                id,
                "an instance is deregistered, since it was critical for as long as it may"
            ),
            Err(error) => tracing::warn!(service, id, %error, "an instance can't be deregistered"),
        }
    }
}

/// After a start, the first checks of instances are this far apart, and are all made within [`STARTUP_STAGGER_WINDOW`].
const STARTUP_STAGGER_STEP: Duration = Duration::from_millis(5);
const STARTUP_STAGGER_WINDOW: Duration = Duration::from_secs(5);
/// How long to wait before an instance in maintenance is looked at again.
const REMOVAL_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Waits for a heartbeat that does not come. Each heartbeat replaces this task by a new one.
async fn run_ttl_timer(consul: Weak<ConsulApi>, names: ConsulInstanceKey, check: Check, mut span: Duration) {
    loop {
        sleep_restarting_on_pause(span).await;
        let Some(consul) = consul.upgrade() else { return };
        if consul.on_check_result(&names, &check.id, Status::Critical, Check::TTL_EXPIRED).await.is_none() {
            return;
        }
        let Some(rest) = consul.running_checks.time_until_removal(&names, &check.id) else { return };
        span = if rest.is_zero() { REMOVAL_RETRY_INTERVAL } else { rest };
    }
}

/// Asks the instance again and again.
async fn run_check_loop(consul: Weak<ConsulApi>, names: ConsulInstanceKey, check: Check, after: Duration) {
    let mut row = (check.status, u16::MAX);
    // A check that passed before the agent restarted does not have to reach its threshold again.
    let mut is_recheck = check.awaits_recheck();
    sleep(after).await;
    loop {
        let result = probe::run_check(&check).await;
        let Some(consul) = consul.upgrade() else { return };
        if let Some((status, output)) = result {
            row = if row.0 == status { (status, row.1.saturating_add(1)) } else { (status, 1) };
            let needed = match status {
                Status::Passing => check.needed.0,
                Status::Warning => 1,
                Status::Critical => check.needed.1,
            };
            let counts = std::mem::take(&mut is_recheck) || row.1 >= needed;
            if counts && consul.on_check_result(&names, &check.id, status, &output).await.is_none() {
                return;
            }
        }
        drop(consul);
        sleep(check.every).await;
    }
}
