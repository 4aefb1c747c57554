//! Takes instances of this agent's node out of service until they have ended and are back.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::Error;
use tidings::services::{Health, Label};
use tokio::time::{Instant, sleep};

use crate::services::check::CheckError;
use crate::services::definition::LocalInstance;
use crate::services::health_state::HealthState;
use crate::services::heartbeat::TtlHeartbeat;
use crate::services::registry::{InstanceKey, RegistryEntry, ServiceRegistry};
use crate::services::restart_detection::DrainState;

/// How often an agent looks whether a drained instance is back.
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After how long the status names an instance that is still drained.
const LONG_DRAIN_THRESHOLD: Duration = Duration::from_secs(600);
/// The reason of a check that could not connect. Unlike a timeout or an error status, one such result shows that the process is gone.
const CONNECT_FAILED_REASON: &str = "it takes no connection";

impl ServiceRegistry {
    /// Takes an instance out of service until it has ended and is back. Returns which nodes know it once all live ones do, or after
    /// `wait`. `None` if there is no such instance.
    pub(crate) async fn drain(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
        wait: Duration,
    ) -> Result<Option<tidings::services::DrainReport>, Error> {
        let names = (service.clone(), id.clone());
        let mut entries = self.entries.lock().await;
        let Some(old) = entries.get(&names) else { return Ok(None) };
        // An operator who took it out for maintenance wants to end that.
        if !old.instance.is_in_maintenance() {
            // A second drain applies to the process that runs now, which may already be the successor of the first.
            let is_down = old.instance.is_known_down() || old.is_failing_active_check();
            let drained = Some(DrainState::capture(old.instance.socket_address(&self.node), is_down));
            let own = LocalInstance { drain_state: drained, ..old.instance.clone() };
            let results = old.health_state.clone();
            // Probe at once: after a crash, the instance may be back before its next regular check.
            let delay = (!own.has_ttl_check()).then_some(Duration::ZERO);
            self.install_entry(&mut entries, own, results, delay);
        }
        let saved = self.save_instance(&entries, &names);
        self.update_warnings(&entries).await;
        drop(entries);
        // This writes what the entry says now.
        let (drained, ()) = tokio::join!(self.node.drain(service.as_str(), id.as_str(), wait), saved);
        drained.map(Some)
    }

    /// Ends to tell others how the instances are, since the node leaves, and takes them out of service.
    pub(crate) async fn stop_publishing_health(&self) {
        let entries = self.entries.lock().await;
        self.is_leaving.store(true, Ordering::Relaxed);
        entries.values().for_each(RegistryEntry::abort_check_task);
    }

    /// Puts a drained instance back in service if another process listens at its port. Returns whether it is still drained.
    async fn undrain_if_restarted(self: Arc<Self>, names: &InstanceKey) -> bool {
        let own = match self.entries.lock().await.get(names) {
            Some(RegistryEntry { instance: own, .. }) if own.drain_state.is_some() => own.clone(),
            _ => return false,
        };
        let place = own.socket_address(&self.node);
        if own.drain_state.as_ref().is_some_and(|drained| drained.has_restarted(place)) {
            // Replacing the entry aborts the calling task, so another task does it.
            let _ = tokio::spawn(self.return_to_service(own)).await;
        }
        true
    }

    /// Puts an instance back in service that was drained, and that another process serves now.
    async fn return_to_service(self: Arc<Self>, seen: LocalInstance) {
        let first = seen.run_first_check(&self.node).await;
        let mut entries = self.entries.lock().await;
        let names = seen.key();
        // It may have been replaced or drained again meanwhile, or taken out by an operator.
        let is_unchanged = |old: &&RegistryEntry| {
            old.instance.drain_state == seen.drain_state && old.instance.has_same_check_and_address(&seen)
        };
        let Some(old) = entries.get(&names).filter(is_unchanged) else { return };
        let own = LocalInstance { drain_state: None, ..old.instance.clone() };
        let mut results = if own.has_ttl_check() { old.health_state.clone() } else { HealthState::default() };
        if let Some((result, took)) = first {
            results.record_last_check(&result, Some(took));
            results.apply_result_immediately(result);
        }
        let service = own.service.as_str();
        let id = own.id.as_str();
        tracing::info!(service, id, "an instance that was drained has ended, and is back");
        let told = self.publish_registration(service, id, &own.to_registration(&results)).await;
        let delay = (!own.has_ttl_check()).then(|| own.next_check_delay(&results));
        self.install_entry(&mut entries, own, results, delay).publish_error =
            told.err().map(|error| error.to_string());
        let saved = self.save_instance(&entries, &names);
        self.update_warnings(&entries).await;
        drop(entries);
        saved.await;
    }
}

impl LocalInstance {
    /// Whether a missed heartbeat, or a check that came by Consul's API, says that the instance is down.
    pub(super) fn is_known_down(&self) -> bool {
        self.heartbeat.is_some_and(TtlHeartbeat::is_missed) || self.is_failing_consul_check()
    }

    /// Ends the drain if the drained process is known to be gone. Call this when a check passes. Returns whether it ended.
    pub(super) fn end_drain_if_restarted(&mut self) -> bool {
        self.drain_state.take_if(|drained| drained.has_ended).is_some()
    }

    /// Stays out of service if the instance that it replaces was.
    pub(super) fn inherit_drain_and_maintenance(&mut self, old: &Self) {
        // A drain is about one process, and an instance at another address is another process.
        self.drain_state = old.drain_state.clone().filter(|_| self.has_same_address(old));
        if old.is_in_maintenance() {
            self.registration.health = Health::Maintenance;
        }
    }
}

impl RegistryEntry {
    fn is_failing_active_check(&self) -> bool {
        !self.instance.has_ttl_check()
            && !self.health_state.is_passing()
            && self.health_state.last_error().is_some()
    }

    /// Takes the result of a check, or a missing heartbeat, which took no time. Returns whether other nodes are to be told, and
    /// whether the state of a drain has changed.
    pub(super) fn apply_check_result(
        &mut self,
        result: Result<(), CheckError>,
        took: Option<Duration>,
    ) -> (bool, bool) {
        let before = self.instance.drain_state.clone();
        if let (Some(drained), Err(fault)) = (&mut self.instance.drain_state, &result) {
            drained.has_ended |= fault.reason == CONNECT_FAILED_REASON && !fault.is_agent_failure;
        }
        let take = |results: &mut HealthState, result: Result<(), CheckError>| {
            results.record_last_check(&result, took);
            if took.is_some() {
                results.apply_result(result)
            } else {
                results.apply_result_immediately(result)
            }
        };
        // What failed already when it was drained may be well before it ends. An agent that starts knows nothing of that.
        let may_end = self.health_state.is_passing() || self.health_state.last_check().is_none();
        let is_news = take(&mut self.health_state, result.clone());
        let fails = !self.health_state.is_passing() && self.health_state.inconclusive_error().is_none();
        let has_ended = may_end && fails && self.instance.drain_state.take().is_some();
        if has_ended || result.is_ok() && self.instance.end_drain_if_restarted() {
            // It is back with the first check that passes, as after a start.
            self.drained_since = None;
            self.health_state = HealthState::default();
            take(&mut self.health_state, result);
        }
        (is_news, self.instance.drain_state != before)
    }

    /// Whether it has been drained for so long that somebody may have forgotten it.
    pub(super) fn is_drain_overdue(&self) -> bool {
        self.instance.drain_state.is_some()
            && self.drained_since.is_some_and(|since| since.elapsed() >= LONG_DRAIN_THRESHOLD)
    }
}

/// Polls a drained instance until it has restarted and is in service again.
pub(super) async fn watch_for_restart(registry: Weak<ServiceRegistry>, names: InstanceKey) {
    let begun = Instant::now();
    let mut is_reported = false;
    loop {
        sleep(RESTART_POLL_INTERVAL).await;
        let Some(registry) = registry.upgrade() else { return };
        if !is_reported && begun.elapsed() > LONG_DRAIN_THRESHOLD {
            is_reported = true;
            registry.update_warnings(&*registry.entries.lock().await).await;
        }
        if !registry.undrain_if_restarted(&names).await {
            return;
        }
    }
}
