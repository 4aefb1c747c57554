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

use tidings::net::has_address;
use tidings::{DiskHealth, Error, Health, Label, Node, Registration, WriteError};
use tidings_api::check::CheckBody;
use tidings_api::time::{millis, wall};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::services::check::{Check, Checked, Fault, watch_for};
use crate::services::checks::ANSWERED;
use crate::services::counter::Results;
use crate::services::detached::DetachedTasks;
use crate::services::draining::watch_for_restart;
use crate::services::heartbeat::{Heartbeat, HeartbeatState};
use crate::services::saver::Saver;
use crate::services::store::Changes;
use crate::services::troubles;
use crate::services::wanted::{Own, Source};

mod of_consul;
mod restore;
#[cfg(feature = "consul")]
mod revise;

#[cfg(feature = "consul")]
pub(crate) use revise::Effect;

/// The instances of this agent's node.
#[derive(Debug)]
pub struct Registry {
    pub(super) node: Node,
    /// `None` without a data directory. Then the instances that were registered over HTTP are lost at a restart.
    saver: Option<Saver>,
    /// The condition in which the saved instances were found at the start.
    disk: DiskHealth,
    pub(super) entries: Mutex<Entries>,
    /// Instances whose key survived a restart without their check. Never lock `entries` while holding this.
    lost_checks: Mutex<BTreeSet<Names>>,
    changes: DetachedTasks,
    /// Whether the node leaves. Others are no longer told how its instances are then.
    pub(super) has_retired: AtomicBool,
}

/// The service and the ID of an instance.
pub(super) type Names = (Label, Label);
pub(super) type Entries = BTreeMap<Names, Entry>;

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) own: Own,
    pub(super) results: Results,
    /// Why other nodes could not be told of the instance the last time.
    pub(super) untold: Option<String>,
    /// Since when it is drained, as far as this agent has seen it.
    pub(super) drained_since: Option<Instant>,
    task: Option<Task>,
    /// When `task` was started.
    checking_since: Instant,
    /// Looks whether the instance is back, while it is drained.
    _lookout: Option<Task>,
}

/// A task for an instance. It ends when this is dropped.
#[derive(Debug)]
struct Task(JoinHandle<()>);

/// An instance of this node, and why its last check failed.
#[derive(Debug, Clone)]
pub struct Known {
    pub(crate) own: Own,
    pub(crate) error: Option<String>,
}

/// The result of a check, and how long it took.
type Outcome = (Result<(), Fault>, Duration);

/// How long a registration waits for the first check, so that its answer says whether the instance passes.
const FIRST_CHECK: Duration = Duration::from_secs(1);
/// After how long the status names an instance whose first check has no result.
const FIRST_CHECK_OVERDUE: Duration = Duration::from_secs(5);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Own {
    /// The registration that all nodes are told.
    pub(super) fn told(&self, results: &Results) -> Registration {
        let told = match &self.consul {
            Some(consul) => self.told_of_consul(consul),
            None => self.told_of_check(results),
        };
        if self.drained.is_some() && told.health != Health::Maintenance { told.drained() } else { told }
    }

    fn told_of_check(&self, results: &Results) -> Registration {
        let health = match (&self.checked, self.registration.health) {
            (_, Health::Maintenance) => Health::Maintenance,
            (Some(_), _) if results.is_passing() => Health::Passing,
            (Some(_), _) => Health::Failing,
            (None, health) => health,
        };
        let is_checked_to_fail = self.checked.is_some() && health == Health::Failing;
        let reason = is_checked_to_fail.then(|| results.reason().chars().filter(|c| !c.is_control()));
        let mut told = self.registration.clone();
        told.health = health;
        told.reason = reason.map(|reason| reason.take(REASON).collect());
        told.checked = Some(self.checked.is_some());
        told
    }

    /// The registration that all nodes are told when the agent starts.
    pub(crate) fn first_told(&self) -> Registration {
        self.told(&self.restored_results())
    }

    /// What is known of its health when the agent starts. Only a heartbeat outlasts a restart.
    fn restored_results(&self) -> Results {
        let mut results = Results::default();
        if let Some((heartbeat, ttl)) = self.heartbeat.zip(self.ttl()) {
            results.take_heartbeat(heartbeat, ttl);
        }
        results
    }

    pub(super) fn has_place_of(&self, other: &Self) -> bool {
        let place = |own: &Self| (own.registration.address, own.registration.port);
        place(self) == place(other)
    }

    /// Whether it has the same check as `other`, and the same address.
    pub(super) fn is_checked_as(&self, other: &Self) -> bool {
        let asked = |own: &Self| own.checked.as_ref().map(|checked| checked.check.clone());
        asked(self) == asked(other) && self.has_place_of(other)
    }

    /// Takes over what outlasts a new registration from the instance that this one replaces.
    fn inherit(&mut self, old: &Self) {
        self.stay_out_as(old);
        self.heartbeat = old.heartbeat.filter(|_| self.is_checked_as(old));
    }

    /// This registration as a heartbeat that arrives now.
    fn as_heartbeat(&self) -> Heartbeat {
        let is_failing = self.registration.health == Health::Failing;
        let state = if is_failing { HeartbeatState::Failing } else { HeartbeatState::Passing };
        Heartbeat { at_ms: wall(), state }
    }

    pub(super) fn has_heartbeat(&self) -> bool {
        self.ttl().is_some()
    }

    /// How long after these results the next check or heartbeat is due.
    pub(super) fn delay_after(&self, results: &Results) -> Duration {
        match (self.ttl(), &self.checked) {
            (Some(ttl), _) => ttl,
            (None, Some(checked)) if results.last().is_some() => {
                checked.pause(results.is_settled() && self.drained.is_none())
            }
            (None, _) => Duration::ZERO,
        }
    }

    /// Runs its check once. `None` if it has none to run, or if the result does not come soon.
    pub(super) async fn probe_briefly(&self, node: &Node) -> Option<Outcome> {
        let checked = self.checked.as_ref().filter(|_| !self.has_heartbeat())?;
        let begun = Instant::now();
        let result = timeout(FIRST_CHECK, checked.run(self.place_of(node))).await.ok()?;
        Some((result, begun.elapsed()))
    }
}

/// How many characters of a reason are told. Reasons are ASCII, so a character is a byte.
const REASON: usize = 128;

/// Joins the instances that were known before with those in the agent's file. The first list has the instances in the
/// file, and those that were registered over HTTP. An instance that was in maintenance still is. The second list has
/// the instances that were in the file before, and are not in it now.
pub(super) fn joined(saved: Vec<Own>, configured: &[Own]) -> (Vec<Own>, Vec<Own>) {
    let is_same = |one: &Own, other: &Own| (&one.service, &one.id) == (&other.service, &other.id);
    let mut all = configured.to_vec();
    for own in &mut all {
        if let Some(old) = saved.iter().find(|old| is_same(old, own)) {
            own.inherit(old);
        }
    }
    let others: Vec<_> =
        saved.into_iter().filter(|old| !configured.iter().any(|own| is_same(old, own))).collect();
    let (gone, kept): (Vec<_>, Vec<_>) = others.into_iter().partition(|old| old.source == Source::File);
    all.extend(kept);
    (all, gone)
}

impl Registry {
    /// Registers an instance. It replaces the one with the same service and ID. This counts as a heartbeat, too.
    pub(crate) async fn register(self: &Arc<Self>, own: Own) -> Result<Known, Error> {
        let is_known =
            self.entries.lock().await.get(&own.names()).is_some_and(|old| old.own.is_checked_as(&own));
        let first = if is_known { None } else { own.probe_briefly(&self.node).await };
        Ok(self.changes.run(Arc::clone(self).put(own, true, first)).await?.0)
    }

    /// Registers an instance, with the result of its `first` check if there is one. Returns it, and whether it was not
    /// registered so before.
    async fn put(
        self: Arc<Self>,
        mut own: Own,
        is_heartbeat: bool,
        first: Option<Outcome>,
    ) -> Result<(Known, bool), Error> {
        let mut entries = self.entries.lock().await;
        let names = own.names();
        let beat = own.ttl().filter(|_| is_heartbeat).map(|ttl| (own.as_heartbeat(), ttl));
        let old = entries.get(&names);
        self.carry_over(&mut own, old).await?;
        if let Some(old) = old.filter(|old| old.own == own && beat.is_none()) {
            // This writes nothing, unless somebody has changed the key of the instance.
            self.tell(&names.0, &names.1, &old.own.told(&old.results)).await?;
            return Ok((old.known(), false));
        }
        let is_new = old.is_none();
        let has_changed = old.is_none_or(|old| old.own != own);
        let old = old.filter(|old| old.own.is_checked_as(&own));
        let mut results = old.map_or_else(Results::default, |old| old.results.clone());
        if let Some((heartbeat, ttl)) = beat {
            own.heartbeat = Some(heartbeat);
            results.take_heartbeat(heartbeat, ttl);
            if results.is_passing() {
                own.return_if_restarted();
            }
        } else if let Some((first, took)) = first {
            results.record(&first, Some(took));
            results.take_word(first);
        }
        // Restarting an unchanged check would let frequent registrations postpone it forever.
        let keeps_check = beat.is_none() && old.is_some_and(|old| old.own.checked == own.checked);
        let delay = (!keeps_check).then(|| own.delay_after(&results));
        if is_new {
            self.create(&own, &results).await?;
        } else {
            self.tell(&names.0, &names.1, &own.told(&results)).await?;
        }
        let known = self.install(&mut entries, own, results, delay).known();
        let saved = (!is_new).then(|| self.save(&entries, &names));
        self.lost_checks.lock().await.remove(&names);
        self.report(&entries).await;
        drop(entries);
        if let Some(saved) = saved {
            saved.await;
        }
        Ok((known, has_changed))
    }

    /// Gives a new registration the state that a registration does not reset.
    async fn carry_over(&self, own: &mut Own, old: Option<&Entry>) -> Result<(), Error> {
        if let Some(old) = old {
            if old.own.drained.is_some() && own.source == Source::Api && own.is_in_maintenance() {
                // Answers show it so, and a client can send them back.
                own.registration.health = old.own.registration.health;
            }
            own.inherit(&old.own);
        } else if let Some(key) = restore::published(&self.node, &own.names()).await? {
            // An agent wrote this key, and the saved instance was lost. Maintenance still ends only by command.
            if key.checked.is_some() && key.health == Health::Maintenance && !key.is_drained() {
                own.set_maintenance(true);
            }
        }
        Ok(())
    }

    /// Saves a new instance, and then writes its key. If the node refuses the key, nothing remains.
    async fn create(&self, own: &Own, results: &Results) -> Result<(), Error> {
        self.save_all(BTreeMap::from([(own.names(), Some(own.clone()))])).await;
        let told = self.tell(&own.service, &own.id, &own.told(results)).await;
        if told.is_err() {
            self.save_all(BTreeMap::from([(own.names(), None)])).await;
        }
        told
    }

    /// Tells all nodes of an instance. If there is no room to explain its health, they are told without the explanation.
    pub(super) async fn tell(&self, service: &str, id: &str, told: &Registration) -> Result<(), Error> {
        if self.has_retired.load(Ordering::Relaxed) {
            return Err(WriteError::Leaving.into());
        }
        let is_full = |error: &Error| {
            matches!(error, Error::Write(WriteError::TooManyBytes { .. } | WriteError::ValueTooLong { .. }))
        };
        match self.node.register(service, id, told).await {
            Err(error) if is_full(&error) => self.node.register(service, id, &unexplained(told)).await,
            told => told,
        }
    }

    /// Deregisters an instance. Returns whether there was one.
    pub(crate) async fn deregister(self: &Arc<Self>, service: &Label, id: &Label) -> Result<bool, Error> {
        self.changes.run(Arc::clone(self).remove((service.clone(), id.clone()))).await
    }

    async fn remove(self: Arc<Self>, names: Names) -> Result<bool, Error> {
        let mut entries = self.entries.lock().await;
        let had_key = self.node.deregister(&names.0, &names.1).await?;
        let saved = entries.remove(&names).map(|_| self.save(&entries, &names));
        self.lost_checks.lock().await.remove(&names);
        self.report(&entries).await;
        drop(entries);
        let Some(saved) = saved else { return Ok(had_key) };
        saved.await;
        Ok(true)
    }

    /// Deregisters an instance, if it has failed for as long as it may.
    async fn forget(self: Arc<Self>, (service, id): (Label, Label)) {
        let mut entries = self.entries.lock().await;
        let names = (service, id);
        if !entries.get(&names).is_some_and(Entry::is_over) {
            return;
        }
        let service = names.0.as_str();
        let id = names.1.as_str();
        // If the node can't say it now, the next check is followed by another attempt.
        if self.node.deregister(service, id).await.is_ok() {
            tracing::warn!(service, id, "an instance is deregistered, since it failed for as long as it may");
            entries.remove(&names);
            let saved = self.save(&entries, &names);
            self.report(&entries).await;
            drop(entries);
            saved.await;
        }
    }

    /// Takes an instance out of service, or puts it back. `None` if there is none.
    pub(crate) async fn maintain(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
        is_on: bool,
    ) -> Result<Option<Known>, Error> {
        self.changes.run(Arc::clone(self).set_maintenance((service.clone(), id.clone()), is_on)).await
    }

    async fn set_maintenance(self: Arc<Self>, names: Names, is_on: bool) -> Result<Option<Known>, Error> {
        let mut entries = self.entries.lock().await;
        let Some(entry) = entries.get_mut(&names) else { return Ok(None) };
        let mut own = Own { drained: None, ..entry.own.clone() };
        own.set_maintenance(is_on);
        self.tell(&names.0, &names.1, &own.told(&entry.results)).await?;
        entry.own = own;
        entry.drained_since = None;
        entry.untold = None;
        let known = entry.known();
        let saved = self.save(&entries, &names);
        self.report(&entries).await;
        drop(entries);
        saved.await;
        Ok(Some(known))
    }

    /// An instance of this node. `None` if there is none with these names.
    pub(crate) async fn find(&self, service: &Label, id: &Label) -> Option<Known> {
        self.entries.lock().await.get(&(service.clone(), id.clone())).map(Entry::known)
    }

    /// Takes over the instances in the agent's file, after the file was read again. As after a restart, each is there
    /// as the file has it. Returns whether something has changed.
    pub(crate) async fn configure(self: &Arc<Self>, configured: &[Own]) -> Result<bool, Error> {
        let known: Vec<_> = self.entries.lock().await.values().map(|entry| entry.own.clone()).collect();
        let (_, gone) = joined(known, configured);
        let mut has_changed = !gone.is_empty();
        for own in gone {
            self.deregister(&own.service, &own.id).await?;
        }
        for own in configured {
            has_changed |= Arc::clone(self).put(own.clone(), false, None).await?.1;
        }
        Ok(has_changed)
    }

    /// Ends all checks, and the commands that run for them.
    pub(crate) async fn stop(&self) {
        let entries = std::mem::take(&mut *self.entries.lock().await);
        for mut task in entries.into_values().filter_map(|entry| entry.task) {
            task.0.abort();
            // This returns an error, since the task was aborted.
            let _ = (&mut task.0).await;
        }
        if let Some(saver) = &self.saver {
            saver.close().await;
        }
    }

    /// The last check of each instance of a service, by its ID.
    pub(crate) async fn checks(&self, service: &str) -> BTreeMap<String, CheckBody> {
        let entries = self.entries.lock().await;
        let of_service = entries.iter().filter(|((name, _), _)| name.as_str() == service);
        of_service.map(|((_, id), entry)| (id.to_string(), entry.check())).collect()
    }

    /// The health of each instance of this node.
    pub(crate) async fn healths(&self) -> Vec<(Label, Label, Health)> {
        let entries = self.entries.lock().await;
        let health = |entry: &Entry| entry.own.told(&entry.results).health;
        entries.iter().map(|((name, id), entry)| (name.clone(), id.clone(), health(entry))).collect()
    }

    /// Inserts or replaces the entry of an instance. Its next check or heartbeat is due after `delay`. Without one, the check
    /// of the replaced entry keeps running.
    pub(super) fn install<'a>(
        self: &Arc<Self>,
        entries: &'a mut Entries,
        own: Own,
        results: Results,
        delay: Option<Duration>,
    ) -> &'a mut Entry {
        let names = own.names();
        let (task, checking_since) = match (entries.remove(&names), delay) {
            (Some(old), None) => (old.task, old.checking_since),
            (_, delay) => {
                let run =
                    |checked| check(Arc::downgrade(self), own.clone(), checked, delay.unwrap_or_default());
                let checking_since = Instant::now();
                (own.checked.clone().map(|checked| Task(tokio::spawn(run(checked)))), checking_since)
            }
        };
        let drained_since = own.drained.is_some().then(Instant::now);
        let lookout =
            drained_since.map(|_| Task(tokio::spawn(watch_for_restart(Arc::downgrade(self), own.names()))));
        let entry =
            Entry { own, results, untold: None, drained_since, task, checking_since, _lookout: lookout };
        entries.entry(names).or_insert(entry)
    }

    /// Takes the result of a check. Returns how long to wait for the next one. `None` if the instance is gone.
    async fn heard(self: &Arc<Self>, names: &(Label, Label), (result, took): Outcome) -> Option<Duration> {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(names)?;
        let is_missed_heartbeat = entry.own.has_heartbeat();
        let has_expired = is_missed_heartbeat && !entry.own.heartbeat.is_some_and(Heartbeat::is_missed);
        if has_expired {
            entry.own.heartbeat = Some(Heartbeat { at_ms: wall(), state: HeartbeatState::Missed });
        }
        let was_blind = entry.results.blind().is_some();
        let (is_news, has_drain_changed) = entry.take(result, (!is_missed_heartbeat).then_some(took));
        let pause = entry.own.delay_after(&entry.results);
        let service = names.0.as_str();
        let id = names.1.as_str();
        if is_news {
            match entry.results.fault() {
                None => tracing::info!(service, id, "an instance passes its check"),
                Some(error) => tracing::warn!(service, id, %error, "an instance fails its check"),
            }
        }
        if let Some(error) = entry.results.blind().filter(|_| !was_blind) {
            tracing::warn!(service, id, %error, "an instance can't be checked, and its health stays as it was");
        }
        // This also repeats what could not be told before. If all nodes were told already, it writes nothing.
        let told = self.tell(service, id, &entry.own.told(&entry.results)).await;
        let was_told = entry.untold.is_none();
        entry.untold = told.err().map(|error| error.to_string());
        if let Some(error) = entry.untold.as_ref().filter(|_| was_told) {
            tracing::warn!(service, id, %error, "the health of an instance can't be sent to other nodes");
        }
        if entry.is_over() && !has_drain_changed {
            // The task that checks the instance ends with it. So another one removes it.
            tokio::spawn(Arc::clone(self).forget(names.clone()));
        }
        if has_drain_changed || has_expired {
            // Whoever waits for this check does not wait for the disk.
            drop(self.save(&entries, names));
        }
        self.report(&entries).await;
        Some(pause)
    }

    /// Has an instance saved as it is now. The answer is there once it is, or the disk is in trouble: wait for it without
    /// the lock.
    pub(super) fn save(
        &self,
        entries: &Entries,
        names: &(Label, Label),
    ) -> impl Future<Output = ()> + Send + use<> {
        let now = entries.get(names).map(|entry| entry.own.clone());
        self.save_all(BTreeMap::from([(names.clone(), now)]))
    }

    fn save_all(&self, changes: Changes) -> impl Future<Output = ()> + Send + use<> {
        let saved = self.saver.as_ref().map(|saver| saver.save(changes));
        async move {
            if let Some(saved) = saved {
                saved.await;
            }
        }
    }

    /// Says in the status of the node what is wrong with its instances.
    pub(super) async fn report(&self, entries: &Entries) {
        let troubles = troubles::of(entries, &*self.lost_checks.lock().await);
        // A node that has stopped has no status.
        let _ = self.node.warn("services", troubles).await;
    }
}

/// The registration without its reason, and without the outputs of the checks that came by Consul's API.
fn unexplained(told: &Registration) -> Registration {
    let mut short = told.clone();
    short.reason = None;
    let checks = short.consul.as_mut().and_then(|consul| consul.get_mut("Checks")?.as_array_mut());
    // Each check is `[id, name, status, output]`.
    for output in checks.into_iter().flatten().filter_map(|check| check.get_mut(3)) {
        *output = "".into();
    }
    short
}

impl Own {
    pub(super) fn names(&self) -> (Label, Label) {
        (self.service.clone(), self.id.clone())
    }

    pub(super) fn place_of(&self, node: &Node) -> SocketAddr {
        let ip = self.registration.address.unwrap_or_else(|| node.address().ip());
        SocketAddr::new(ip, self.registration.port)
    }
}

impl Entry {
    /// Whether the instance has failed for as long as it may. An operator who took it out of service wants it back.
    fn is_over(&self) -> bool {
        let most = self.own.checked.as_ref().and_then(|checked| checked.remove_after);
        !self.own.is_in_maintenance() && most.is_some_and(|most| self.results.failing_for() >= most)
    }

    pub(super) fn is_first_check_overdue(&self) -> bool {
        self.results.last().is_none() && self.checking_since.elapsed() >= FIRST_CHECK_OVERDUE
    }

    /// Ends its checks.
    pub(super) fn end_checks(&self) {
        self.task.iter().for_each(|task| task.0.abort());
    }

    /// Its check, and how that went the last time.
    fn check(&self) -> CheckBody {
        let Some(Checked { check, every, .. }) = &self.own.checked else { return self.own.check_of_consul() };
        let last = self.results.last();
        let every = if let Check::Heartbeat(span) = check { span } else { every };
        CheckBody {
            at: last.map(|last| last.at.clone()),
            passed: last.and_then(|last| last.has_passed),
            took_ms: last.and_then(|last| last.took).map(millis),
            failures: last.map(|last| last.failures),
            output: last.map(|last| last.output.clone()).filter(|output| !output.is_empty()),
            what: Some(check.to_string()),
            every_ms: Some(millis(*every)),
            ..CheckBody::of_state(ANSWERED)
        }
    }

    fn known(&self) -> Known {
        let fault = self.results.blind().or(self.results.fault());
        Known { own: self.own.clone(), error: fault.map(ToString::to_string) }
    }
}

/// Checks an instance as long as it is registered. The first check or heartbeat is due after `pause`.
async fn check(registry: Weak<Registry>, own: Own, checked: Checked, mut pause: Duration) {
    let names = own.names();
    let is_at_node = own.registration.address.is_none() && checked.check.is_at_instance();
    let mut had = None;
    loop {
        let outcome = if let Check::Heartbeat(ttl) = checked.check {
            // Each heartbeat replaces this task by a new one.
            watch_for(pause).await;
            (HeartbeatState::Missed.result(ttl), ttl)
        } else {
            sleep(pause).await;
            let begun = Instant::now();
            // The node may have another address by now.
            let Some(place) = registry.upgrade().map(|registry| own.place_of(&registry.node)) else { return };
            had = Some(place.ip()).filter(|_| is_at_node && has_address(place) == Some(true)).or(had);
            let result = tokio::select! {
                result = checked.run(place) => result,
                never = report_if_overdue(&registry) => match never {},
            };
            // What a machine does not answer at an address that it has lost says nothing of the instance.
            let is_lost = had == Some(place.ip()) && has_address(place) == Some(false);
            let lost = || Fault::new("the machine has lost the address of its node", place.ip()).of_agent();
            let result = result.map_err(|fault| if is_lost { lost() } else { fault });
            (result, begun.elapsed())
        };
        let Some(registry) = registry.upgrade() else { return };
        let Some(next) = registry.heard(&names, outcome).await else { return };
        pause = next;
    }
}

/// Updates the status while a check takes long, because it may be the first one of its instance.
async fn report_if_overdue(registry: &Weak<Registry>) -> Infallible {
    sleep(FIRST_CHECK_OVERDUE).await;
    if let Some(registry) = registry.upgrade() {
        registry.report(&*registry.entries.lock().await).await;
    }
    std::future::pending().await
}
