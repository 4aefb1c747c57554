//! The instances of this agent's node: registers them, checks them, and tells all nodes of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::{Error, Health, Label, Node, Registration, WriteError};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::body::millis;
use crate::machine::has_address;
use crate::services::AtStart;
use crate::services::check::{Check, Checked, Fault, watch_for};
use crate::services::checks::{ANSWERED, CheckBody, answer};
use crate::services::counter::Results;
use crate::services::draining::look_out;
use crate::services::saver::Saver;
use crate::services::store::Changes;
use crate::services::troubles;
use crate::services::wanted::{Own, Source};

#[cfg(feature = "consul")]
mod of_consul;

/// The instances of this agent's node.
#[derive(Debug)]
pub(crate) struct Registry {
    pub(super) node: Node,
    /// `None` without a data directory. Then the instances that were registered over HTTP are lost at a restart.
    saver: Option<Saver>,
    pub(super) entries: Mutex<Entries>,
    /// Whether the node leaves. Others are no longer told how its instances are then.
    pub(super) has_retired: AtomicBool,
}

pub(super) type Entries = BTreeMap<(Label, Label), Entry>;

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) own: Own,
    pub(super) results: Results,
    /// Why other nodes could not be told of the instance the last time.
    pub(super) untold: Option<String>,
    /// Since when it is drained, as far as this agent has seen it.
    pub(super) drained_since: Option<Instant>,
    task: Option<Task>,
    /// Looks whether the instance is back, while it is drained.
    _lookout: Option<Task>,
}

/// A task for an instance. It ends when this is dropped.
#[derive(Debug)]
struct Task(JoinHandle<()>);

/// An instance of this node, and why its last check failed.
#[derive(Debug, Clone)]
pub(crate) struct Known {
    pub(crate) own: Own,
    pub(crate) error: Option<String>,
}

/// The result of a check, and how long it took.
type Outcome = (Result<(), Fault>, Duration);

/// How long a registration waits for the first check, so that its answer says whether the instance passes.
pub(super) const FIRST_CHECK: Duration = Duration::from_secs(1);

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
        (told.health, told.reason) = (health, reason.map(|reason| reason.take(REASON).collect()));
        told.checked = Some(self.checked.is_some());
        told
    }

    /// The registration that all nodes are told before the first check.
    pub(crate) fn first_told(&self) -> Registration {
        self.told(&Results::default())
    }

    /// Whether it has the same check as `other`, and the same address.
    fn is_checked_as(&self, other: &Self) -> bool {
        let asked = |own: &Self| own.checked.as_ref().map(|checked| checked.check.clone());
        let place = |own: &Self| (own.registration.address, own.registration.port);
        asked(self) == asked(other) && place(self) == place(other)
    }

    /// What a heartbeat says of the instance.
    fn word(&self) -> Result<(), Fault> {
        let is_failing = self.registration.health == Health::Failing;
        if is_failing { Err(Fault::new("reported as failing", "")) } else { Ok(()) }
    }

    pub(super) fn has_heartbeat(&self) -> bool {
        self.checked.as_ref().is_some_and(|checked| matches!(checked.check, Check::Heartbeat(_)))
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
            own.stay_out_as(old);
        }
    }
    let others: Vec<_> =
        saved.into_iter().filter(|old| !configured.iter().any(|own| is_same(old, own))).collect();
    let (gone, kept): (Vec<_>, Vec<_>) = others.into_iter().partition(|old| old.source == Source::File);
    all.extend(kept);
    (all, gone)
}

impl Registry {
    /// Starts to check the instances that `node` has, and deregisters those that are gone from the agent's file.
    pub(crate) async fn start(node: Node, at_start: AtStart) -> Result<Arc<Self>, Error> {
        let AtStart { saved, all, gone } = at_start;
        let saver = saved.map(|saved| Saver::begin(saved, node.clone()));
        let registry = Arc::new(Self { node, saver, entries: Mutex::default(), has_retired: false.into() });
        for own in gone {
            registry.node.deregister(own.service.as_str(), own.id.as_str()).await?;
        }
        let mut entries = registry.entries.lock().await;
        for own in all {
            let entry = registry.entry(own, Results::default());
            entries.insert(entry.own.names(), entry);
        }
        let all = entries.iter().map(|(names, entry)| (names.clone(), Some(entry.own.clone()))).collect();
        let saved = registry.save_all(all);
        registry.report(&entries).await;
        drop(entries);
        saved.await;
        tokio::spawn(answer(registry.node.clone(), Arc::downgrade(&registry)));
        Ok(registry)
    }

    /// Registers an instance. It replaces the one with the same service and ID. This counts as a heartbeat, too.
    pub(crate) async fn register(self: &Arc<Self>, own: Own) -> Result<Known, Error> {
        Ok(self.put(own, true).await?.0)
    }

    /// Registers an instance. Returns it, and whether it was not registered so before.
    async fn put(self: &Arc<Self>, mut own: Own, is_heartbeat: bool) -> Result<(Known, bool), Error> {
        let first = if is_heartbeat { self.first_check(&own).await } else { None };
        let mut entries = self.entries.lock().await;
        let (names, word) = (own.names(), own.word());
        let old = entries.get(&names);
        if let Some(old) = old {
            if old.own.drained.is_some() && own.source == Source::Api && own.is_in_maintenance() {
                // Answers show it so, and a client can send them back.
                own.registration.health = old.own.registration.health;
            }
            own.stay_out_as(&old.own);
        }
        let is_beating = is_heartbeat && own.has_heartbeat();
        let (service, id) = (names.0.as_str(), names.1.as_str());
        if let Some(old) = old.filter(|old| old.own == own && !is_beating) {
            // This writes nothing, unless somebody has changed the key of the instance.
            self.tell(service, id, &old.own.told(&old.results)).await?;
            return Ok((old.known(), false));
        }
        let is_new = old.is_none_or(|old| old.own != own);
        let old = old.filter(|old| old.own.is_checked_as(&own));
        let mut results = old.map_or_else(Results::default, |old| old.results.clone());
        if is_beating {
            results.record(&word, None);
            results.take_word(word);
        } else if let Some((first, took)) = first {
            results.record(&first, Some(took));
            results.take_word(first);
        }
        self.tell(service, id, &own.told(&results)).await?;
        let entry = self.entry(own, results);
        let known = entry.known();
        entries.insert(names.clone(), entry);
        if is_new {
            let saved = self.save(&entries, &names);
            self.report(&entries).await;
            drop(entries);
            saved.await;
        } else {
            self.report(&entries).await;
        }
        Ok((known, is_new))
    }

    /// Tells all nodes of an instance. If there is no room for the reason why it fails, they are told without it.
    pub(super) async fn tell(&self, service: &str, id: &str, told: &Registration) -> Result<(), Error> {
        if self.has_retired.load(Ordering::Relaxed) {
            return Err(WriteError::Leaving.into());
        }
        let is_full = |error: &Error| {
            matches!(error, Error::Write(WriteError::TooManyBytes { .. } | WriteError::ValueTooLong { .. }))
        };
        match self.node.register(service, id, told).await {
            Err(error) if is_full(&error) && told.reason.is_some() => {
                let mut short = told.clone();
                short.reason = None;
                self.node.register(service, id, &short).await
            }
            told => told,
        }
    }

    /// The result of the first check of an instance, if it comes soon. `None` also if the instance has no such check,
    /// or had it before.
    async fn first_check(&self, own: &Own) -> Option<Outcome> {
        let checked = own.checked.as_ref().filter(|_| !own.has_heartbeat())?;
        let is_known =
            self.entries.lock().await.get(&own.names()).is_some_and(|old| old.own.is_checked_as(own));
        if is_known {
            return None;
        }
        let begun = Instant::now();
        let result = timeout(FIRST_CHECK, checked.run(own.place_of(&self.node))).await.ok()?;
        Some((result, begun.elapsed()))
    }

    /// Deregisters an instance. Returns whether there was one.
    pub(crate) async fn deregister(&self, service: &Label, id: &Label) -> Result<bool, Error> {
        let mut entries = self.entries.lock().await;
        let was_there = self.node.deregister(service.as_str(), id.as_str()).await?;
        let names = (service.clone(), id.clone());
        if entries.remove(&names).is_some() {
            let saved = self.save(&entries, &names);
            self.report(&entries).await;
            drop(entries);
            saved.await;
        }
        Ok(was_there)
    }

    /// Deregisters an instance, if it has failed for as long as it may.
    async fn forget(self: Arc<Self>, (service, id): (Label, Label)) {
        let mut entries = self.entries.lock().await;
        let names = (service, id);
        if !entries.get(&names).is_some_and(Entry::is_over) {
            return;
        }
        let (service, id) = (names.0.as_str(), names.1.as_str());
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
        let mut entries = self.entries.lock().await;
        let names = (service.clone(), id.clone());
        let Some(entry) = entries.get_mut(&names) else { return Ok(None) };
        let health = if is_on { Health::Maintenance } else { Health::Passing };
        (entry.own.drained, entry.drained_since) = (None, None);
        if entry.own.is_in_maintenance() != is_on {
            entry.own.registration.health = health;
        }
        let (told, known) = (entry.own.told(&entry.results), entry.known());
        self.tell(service.as_str(), id.as_str(), &told).await?;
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
            has_changed |= self.put(own.clone(), false).await?.1;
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

    pub(super) fn entry(self: &Arc<Self>, own: Own, results: Results) -> Entry {
        let task = own.checked.clone().map(|checked| {
            let is_checked = results.fault().is_some() || results.is_passing();
            let registry = Arc::downgrade(self);
            let first = is_checked.then(|| checked.pause(results.is_settled() && own.drained.is_none()));
            let task = check(registry, own.clone(), checked, first);
            Task(tokio::spawn(task))
        });
        let drained_since = own.drained.is_some().then(Instant::now);
        let lookout = drained_since.map(|_| Task(tokio::spawn(look_out(Arc::downgrade(self), own.names()))));
        Entry { own, results, untold: None, drained_since, task, _lookout: lookout }
    }

    /// Takes the result of a check. Returns how long to wait for the next one. `None` if the instance is gone.
    async fn heard(self: &Arc<Self>, names: &(Label, Label), (result, took): Outcome) -> Option<Duration> {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(names)?;
        let checked = entry.own.checked.clone()?;
        let is_word = matches!(checked.check, Check::Heartbeat(_));
        let was_blind = entry.results.blind().is_some();
        let (is_news, has_ended) = entry.take(result, (!is_word).then_some(took));
        let pause = checked.pause(entry.results.is_settled() && entry.own.drained.is_none());
        let (service, id) = (names.0.as_str(), names.1.as_str());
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
        if has_ended {
            // Whoever waits for this check does not wait for the disk.
            drop(self.save(&entries, names));
        } else if entry.is_over() {
            // The task that checks the instance ends with it. So another one removes it.
            tokio::spawn(Arc::clone(self).forget(names.clone()));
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
        // A node that has stopped has no status.
        let _ = self.node.warn("services", troubles::of(entries)).await;
    }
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

/// Checks an instance as long as it is registered. `first` is the pause before the first check, if there were checks
/// before.
async fn check(registry: Weak<Registry>, own: Own, checked: Checked, first: Option<Duration>) {
    let (names, mut pause) = (own.names(), first.unwrap_or_default());
    let is_at_node = own.registration.address.is_none() && checked.check.is_at_instance();
    let mut had = None;
    loop {
        let outcome = if let Check::Heartbeat(span) = checked.check {
            // Each heartbeat replaces this task by a new one.
            watch_for(span).await;
            let text = humantime::format_duration(span);
            (Err(Fault::new(format!("it was not registered again within {text}"), "")), span)
        } else {
            sleep(pause).await;
            let begun = Instant::now();
            // The node may have another address by now.
            let Some(place) = registry.upgrade().map(|registry| own.place_of(&registry.node)) else { return };
            had = Some(place.ip()).filter(|_| is_at_node && has_address(place) == Some(true)).or(had);
            let result = checked.run(place).await;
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
