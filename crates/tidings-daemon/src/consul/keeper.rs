//! Runs the checks of instances that came by Consul's API, and deregisters those that are critical for too long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidings::Label;
use tidings_api::time::wall;
use tidings_consul::{Check, Instance, Status};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::consul::{Consul, probe};
use crate::services::{DetachedTasks, Effect, Own, watch_for};
use output::OutputThrottle;

mod output;

/// The names under which Tidings has an instance.
type Names = (Label, Label);

/// The checks that are kept, and the changes to them that are under way.
#[derive(Default)]
pub(super) struct Book {
    /// By check ID and instance, because clients may use one ID for several instances.
    checks: Mutex<BTreeMap<String, BTreeMap<Names, Kept>>>,
    pub(super) changes: DetachedTasks,
}

struct Kept {
    check: Check,
    /// Since when it is critical.
    since: Option<Instant>,
    outputs: OutputThrottle,
    task: JoinHandle<()>,
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Book {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeMap<Names, Kept>>> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(&self, names: &Names, id: &str, action: impl FnOnce(&mut Kept) -> T) -> Option<T> {
        self.lock().get_mut(id)?.get_mut(names).map(action)
    }

    /// The instances that have a check with this ID, each with whether that is a TTL check.
    pub(super) fn holders(&self, id: &str) -> Vec<(Names, bool)> {
        let all = self.lock();
        all.get(id).into_iter().flatten().map(|(names, kept)| (names.clone(), kept.check.is_ttl())).collect()
    }

    pub(super) fn drop_check(&self, names: &Names, id: &str) {
        self.drop_checks(names, |other| other == id);
    }

    pub(super) fn drop_instance(&self, names: &Names) {
        self.drop_checks(names, |_| true);
    }

    fn drop_checks(&self, names: &Names, is_dropped: impl Fn(&str) -> bool) {
        self.lock().retain(|id, holders| {
            if is_dropped(id) {
                holders.remove(names);
            }
            !holders.is_empty()
        });
    }

    /// For how much longer a check may stay critical. `None` if it is not critical, or may be so forever.
    fn time_until_removal(&self, names: &Names, id: &str) -> Option<Duration> {
        self.with(names, id, |kept| Some(kept.check.remove_after?.saturating_sub(kept.since?.elapsed())))?
    }
}

impl Kept {
    /// Records a check's result, and returns whether it has to be published or saved.
    fn record_result(&mut self, status: Status, output: &str, has_changed: bool, now_ms: u64) -> Effect {
        self.since = (status == Status::Critical).then(|| self.since.unwrap_or_else(Instant::now));
        self.check.heard = Some(now_ms);
        if self.outputs.should_publish(status, has_changed, output) {
            Effect::Publish
        } else if self.check.is_ttl() {
            Effect::Save
        } else {
            Effect::Local
        }
    }
}

impl Consul {
    /// Begins to check all instances that were there before this agent started, spread over time.
    pub(super) async fn keep_all(self: &Arc<Self>) {
        let all = self.registry.all_of_consul().await;
        let step = SPREAD_STEP.min(SPREAD / u32::try_from(all.len()).unwrap_or(u32::MAX).max(1));
        let mut ids = BTreeSet::new();
        for (place, own) in (0..).zip(all) {
            let Some(instance) = own.consul else { continue };
            let names = (own.service, own.id);
            // A crash while an ID moved to another service leaves both instances. Either is a valid result of that request.
            let is_duplicate = !ids.insert(instance.id().to_owned());
            if !is_duplicate || self.deregister(&names).await.is_err() {
                self.keep(&names, &instance, step * place);
            }
        }
    }

    /// Begins to check an instance, `after` a pause. A check that stays as it was goes on.
    pub(super) fn keep(self: &Arc<Self>, names: &Names, instance: &Instance, after: Duration) {
        self.book.drop_checks(names, |id| instance.checks().iter().all(|check| check.id != id));
        let mut all = self.book.lock();
        for check in instance.checks() {
            let holders = all.entry(check.id.clone()).or_default();
            let former = holders.get(names);
            let is_unchanged = |kept: &Kept| {
                kept.check.is_like(check) && (!check.is_ttl() || kept.check.heard == check.heard)
            };
            if former.is_some_and(is_unchanged) {
                continue;
            }
            let since = former.and_then(|kept| kept.since).or_else(|| Some(Instant::now()));
            let since = since.filter(|_| check.status == Status::Critical);
            let delay = if check.is_ttl() { check.remaining_ttl(wall()) } else { after };
            let task = self.task(names, check, delay);
            let outputs = OutputThrottle::new(if check.awaits_recheck() { "" } else { &check.output });
            holders.insert(names.clone(), Kept { check: check.clone(), since, outputs, task });
        }
    }

    /// Begins to wait for the next heartbeat.
    pub(super) fn keep_again(self: &Arc<Self>, names: &Names, check: &str) {
        self.book.with(names, check, |kept| {
            let task = self.task(names, &kept.check, kept.check.every);
            std::mem::replace(&mut kept.task, task).abort();
        });
    }

    /// Spawns the task of a check. Its first probe or heartbeat is due after `delay`.
    fn task(self: &Arc<Self>, names: &Names, check: &Check, delay: Duration) -> JoinHandle<()> {
        let consul = Arc::downgrade(self);
        let names = names.clone();
        let check = check.clone();
        if check.is_ttl() {
            tokio::spawn(expect(consul, names, check, delay))
        } else {
            tokio::spawn(ask(consul, names, check, delay))
        }
    }

    /// Takes the result of a check. Returns what followed from it, or `None` if the instance has no such check.
    pub(super) async fn hear(
        self: &Arc<Self>,
        names: &Names,
        check: &str,
        status: Status,
        output: &str,
    ) -> Option<Effect> {
        let heard = self.registry.revise(names, |instance| {
            let now_ms = wall();
            let Some(has_changed) = instance.hear(check, status, output, now_ms) else {
                return (Effect::Local, None);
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
            let effect =
                self.book.with(names, check, |kept| kept.record_result(status, stored, has_changed, now_ms));
            let effect = effect.unwrap_or(Effect::Publish);
            (effect, Some(effect))
        });
        let Some(effect) = heard.await.flatten() else {
            // Somebody has deregistered it by Tidings' own API.
            self.book.drop_check(names, check);
            return None;
        };
        if self.book.time_until_removal(names, check) == Some(Duration::ZERO) {
            // The task that checks the instance ends with it.
            tokio::spawn(Arc::clone(self).remove(names.clone()));
        }
        Some(effect)
    }

    async fn remove(self: Arc<Self>, names: Names) {
        let _turn = self.turn.lock().await;
        let known = self.registry.find(&names.0, &names.1).await;
        // An operator who took it out of service wants it back. And it may be well again by now.
        let is_critical =
            |instance: &Instance| instance.checks().iter().any(|check| check.status == Status::Critical);
        let is_over = |own: &Own| !own.is_in_maintenance() && own.consul.as_deref().is_some_and(is_critical);
        if !known.is_some_and(|known| is_over(&known.own)) {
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

/// After a start, the first checks of instances are this far apart, and are all made within [`SPREAD`].
const SPREAD_STEP: Duration = Duration::from_millis(5);
const SPREAD: Duration = Duration::from_secs(5);
/// How long to wait before an instance in maintenance is looked at again.
const LATER: Duration = Duration::from_secs(60);

/// Waits for a heartbeat that does not come. Each heartbeat replaces this task by a new one.
async fn expect(consul: Weak<Consul>, names: Names, check: Check, mut span: Duration) {
    loop {
        watch_for(span).await;
        let Some(consul) = consul.upgrade() else { return };
        if consul.hear(&names, &check.id, Status::Critical, Check::TTL_EXPIRED).await.is_none() {
            return;
        }
        let Some(rest) = consul.book.time_until_removal(&names, &check.id) else { return };
        span = if rest.is_zero() { LATER } else { rest };
    }
}

/// Asks the instance again and again.
async fn ask(consul: Weak<Consul>, names: Names, check: Check, after: Duration) {
    let mut row = (check.status, u16::MAX);
    // A check that passed before the agent restarted does not have to reach its threshold again.
    let mut is_recheck = check.awaits_recheck();
    sleep(after).await;
    loop {
        let result = probe::run(&check).await;
        let Some(consul) = consul.upgrade() else { return };
        if let Some((status, output)) = result {
            row = if row.0 == status { (status, row.1.saturating_add(1)) } else { (status, 1) };
            let needed = match status {
                Status::Passing => check.needed.0,
                Status::Warning => 1,
                Status::Critical => check.needed.1,
            };
            let counts = std::mem::take(&mut is_recheck) || row.1 >= needed;
            if counts && consul.hear(&names, &check.id, status, &output).await.is_none() {
                return;
            }
        }
        drop(consul);
        sleep(check.every).await;
    }
}
