//! Takes instances of this agent's node out of service until they have ended and are back.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::{Error, Health, Label};
use tokio::time::{Instant, sleep};

use crate::services::check::Fault;
use crate::services::counter::Results;
use crate::services::drained::Drained;
use crate::services::heartbeat::Heartbeat;
use crate::services::registry::{Entry, Names, Registry};
use crate::services::wanted::Own;

/// How often an agent looks whether a drained instance is back.
const LOOK: Duration = Duration::from_millis(200);
/// After how long the status names an instance that is still drained.
const LONG: Duration = Duration::from_secs(600);
/// The reason of a check that could not connect. Unlike a timeout or an error status, one such result shows that the process is gone.
const NO_CONNECTION: &str = "it takes no connection";

impl Registry {
    /// Takes an instance out of service until it has ended and is back. Returns which nodes know it once all live ones do, or after
    /// `wait`. `None` if there is no such instance.
    pub(crate) async fn drain(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
        wait: Duration,
    ) -> Result<Option<tidings::Drained>, Error> {
        let names = (service.clone(), id.clone());
        let mut entries = self.entries.lock().await;
        let Some(old) = entries.get(&names) else { return Ok(None) };
        // An operator who took it out for maintenance wants to end that.
        if !old.own.is_in_maintenance() {
            // A second drain applies to the process that runs now, which may already be the successor of the first.
            let is_down = old.own.is_known_down() || old.fails_its_probe();
            let drained = Some(Drained::now(old.own.place_of(&self.node), is_down));
            let own = Own { drained, ..old.own.clone() };
            let results = old.results.clone();
            // Probe at once: after a crash, the instance may be back before its next regular check.
            let delay = (!own.has_heartbeat()).then_some(Duration::ZERO);
            self.install(&mut entries, own, results, delay);
        }
        let saved = self.save(&entries, &names);
        self.report(&entries).await;
        drop(entries);
        // This writes what the entry says now.
        let (drained, ()) = tokio::join!(self.node.drain(service.as_str(), id.as_str(), wait), saved);
        drained.map(Some)
    }

    /// Ends to tell others how the instances are, since the node leaves, and takes them out of service.
    pub(crate) async fn retire(&self) {
        let entries = self.entries.lock().await;
        self.has_retired.store(true, Ordering::Relaxed);
        entries.values().for_each(Entry::end_checks);
    }

    /// Puts a drained instance back in service if another process listens at its port. Returns whether it is still drained.
    async fn undrain_if_restarted(self: Arc<Self>, names: &Names) -> bool {
        let own = match self.entries.lock().await.get(names) {
            Some(Entry { own, .. }) if own.drained.is_some() => own.clone(),
            _ => return false,
        };
        let place = own.place_of(&self.node);
        if own.drained.as_ref().is_some_and(|drained| drained.is_back(place)) {
            // Replacing the entry aborts the calling task, so another task does it.
            let _ = tokio::spawn(self.take_back(own)).await;
        }
        true
    }

    /// Puts an instance back in service that was drained, and that another process serves now.
    async fn take_back(self: Arc<Self>, seen: Own) {
        let first = seen.probe_briefly(&self.node).await;
        let mut entries = self.entries.lock().await;
        let names = seen.names();
        // It may have been replaced or drained again meanwhile, or taken out by an operator.
        let is_unchanged = |old: &&Entry| old.own.drained == seen.drained && old.own.is_checked_as(&seen);
        let Some(old) = entries.get(&names).filter(is_unchanged) else { return };
        let own = Own { drained: None, ..old.own.clone() };
        let mut results = if own.has_heartbeat() { old.results.clone() } else { Results::default() };
        if let Some((result, took)) = first {
            results.record(&result, Some(took));
            results.take_word(result);
        }
        let service = own.service.as_str();
        let id = own.id.as_str();
        tracing::info!(service, id, "an instance that was drained has ended, and is back");
        let told = self.tell(service, id, &own.told(&results)).await;
        let delay = (!own.has_heartbeat()).then(|| own.delay_after(&results));
        self.install(&mut entries, own, results, delay).untold = told.err().map(|error| error.to_string());
        let saved = self.save(&entries, &names);
        self.report(&entries).await;
        drop(entries);
        saved.await;
    }
}

impl Own {
    /// Whether a missed heartbeat, or a check that came by Consul's API, says that the instance is down.
    pub(super) fn is_known_down(&self) -> bool {
        self.heartbeat.is_some_and(Heartbeat::is_missed) || self.fails_consul_check()
    }

    /// Ends the drain if the drained process is known to be gone. Call this when a check passes. Returns whether it ended.
    pub(super) fn return_if_restarted(&mut self) -> bool {
        self.drained.take_if(|drained| drained.has_ended).is_some()
    }

    /// Stays out of service if the instance that it replaces was.
    pub(super) fn stay_out_as(&mut self, old: &Self) {
        // A drain is about one process, and an instance at another address is another process.
        self.drained = old.drained.clone().filter(|_| self.has_place_of(old));
        if old.is_in_maintenance() {
            self.registration.health = Health::Maintenance;
        }
    }
}

impl Entry {
    fn fails_its_probe(&self) -> bool {
        !self.own.has_heartbeat() && !self.results.is_passing() && self.results.fault().is_some()
    }

    /// Takes the result of a check, or a missing heartbeat, which took no time. Returns whether other nodes are to be told, and
    /// whether the state of a drain has changed.
    pub(super) fn take(&mut self, result: Result<(), Fault>, took: Option<Duration>) -> (bool, bool) {
        let before = self.own.drained.clone();
        if let (Some(drained), Err(fault)) = (&mut self.own.drained, &result) {
            drained.has_ended |= fault.reason == NO_CONNECTION && !fault.is_of_agent;
        }
        let take = |results: &mut Results, result: Result<(), Fault>| {
            results.record(&result, took);
            if took.is_some() { results.take(result) } else { results.take_word(result) }
        };
        // What failed already when it was drained may be well before it ends. An agent that starts knows nothing of that.
        let may_end = self.results.is_passing() || self.results.last().is_none();
        let is_news = take(&mut self.results, result.clone());
        let fails = !self.results.is_passing() && self.results.blind().is_none();
        let has_ended = may_end && fails && self.own.drained.take().is_some();
        if has_ended || result.is_ok() && self.own.return_if_restarted() {
            // It is back with the first check that passes, as after a start.
            self.drained_since = None;
            self.results = Results::default();
            take(&mut self.results, result);
        }
        (is_news, self.own.drained != before)
    }

    /// Whether it has been drained for so long that somebody may have forgotten it.
    pub(super) fn is_drained_for_long(&self) -> bool {
        self.own.drained.is_some() && self.drained_since.is_some_and(|since| since.elapsed() >= LONG)
    }
}

/// Polls a drained instance until it has restarted and is in service again.
pub(super) async fn watch_for_restart(registry: Weak<Registry>, names: Names) {
    let begun = Instant::now();
    let mut is_reported = false;
    loop {
        sleep(LOOK).await;
        let Some(registry) = registry.upgrade() else { return };
        if !is_reported && begun.elapsed() > LONG {
            is_reported = true;
            registry.report(&*registry.entries.lock().await).await;
        }
        if !registry.undrain_if_restarted(&names).await {
            return;
        }
    }
}
