//! Draining: takes an instance of this node out of service until its process has been restarted.
//!
//! A drain ends automatically in two cases: the instance's health check shows that the process stopped and
//! came back, or `restart_detection` sees a new socket listening on the instance's port. Maintenance, in
//! contrast, ends only on an operator's command.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::Error;
use tidings::services::{Health, Label};
use tokio::time::{Instant, sleep};

use crate::services::definition::LocalInstance;
use crate::services::health_check::{CheckError, CheckErrorKind};
use crate::services::health_state::HealthState;
use crate::services::registry::{InstanceKey, RegistryEntry, ServiceRegistry};
use crate::services::restart_detection::DrainedProcessState;
use crate::services::ttl_heartbeat::TtlHeartbeat;

/// How often the agent checks whether a drained instance has restarted.
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long an instance may stay drained before the node's status warns about it.
const LONG_DRAIN_THRESHOLD: Duration = Duration::from_secs(600);

impl ServiceRegistry {
    /// Takes an instance out of service until its process has restarted.
    ///
    /// Waits until all live nodes know of the drain, or for `timeout`, and returns a report of which nodes
    /// know. Returns `None` if there is no such instance.
    pub(crate) async fn drain(
        self: &Arc<Self>,
        service: &Label,
        id: &Label,
        timeout: Duration,
    ) -> Result<Option<tidings::services::DrainReport>, Error> {
        let instance_key = (service.clone(), id.clone());
        let mut entries = self.entries.lock().await;
        let Some(old_entry) = entries.get(&instance_key) else { return Ok(None) };
        // An instance in maintenance stays there, because only an operator may end maintenance.
        if !old_entry.instance.is_in_maintenance() {
            // A second drain applies to the process that is running now, which may already have replaced the
            // one that was drained first.
            let is_down = old_entry.instance.is_known_down() || old_entry.is_failing_polled_check();
            let drain_state =
                Some(DrainedProcessState::capture(old_entry.instance.socket_address(&self.node), is_down));
            let instance = LocalInstance { drain_state, ..old_entry.instance.clone() };
            let health_state = old_entry.health_state.clone();
            // Probe at once: after a crash, the instance may be back before its next regular check.
            let delay = (!instance.has_ttl_check()).then_some(Duration::ZERO);
            self.insert_and_start_entry(&mut entries, instance, health_state, delay);
        }
        let pending_save = self.save_instance(&entries, &instance_key);
        self.update_warnings(&entries).await;
        drop(entries);
        // `Node::drain` marks the key as drained, so that it matches the entry.
        let (drain_result, ()) =
            tokio::join!(self.node.drain(service.as_str(), id.as_str(), timeout), pending_save);
        drain_result.map(Some)
    }

    /// Stops all health checks and blocks further health updates. Called when the node begins to leave,
    /// because leaving takes its instances out of service.
    pub(crate) async fn freeze_instance_health(&self) {
        let entries = self.entries.lock().await;
        self.is_leaving.store(true, Ordering::Relaxed);
        for entry in entries.values() {
            entry.abort_check_task();
        }
    }

    /// Returns a drained instance to service if a new process listens on its port.
    ///
    /// Returns `false` if the instance was already gone or no longer drained, in which case the caller can
    /// stop polling.
    async fn undrain_if_restarted(self: Arc<Self>, instance_key: &InstanceKey) -> bool {
        let instance = match self.entries.lock().await.get(instance_key) {
            Some(RegistryEntry { instance, .. }) if instance.drain_state.is_some() => instance.clone(),
            _ => return false,
        };
        let address = instance.socket_address(&self.node);
        if instance.drain_state.as_ref().is_some_and(|drain| drain.has_restarted(address)) {
            // Replacing the entry aborts the calling task, so another task does it.
            let _ = tokio::spawn(self.return_to_service(instance)).await;
        }
        true
    }

    /// Ends the drain of an instance whose process has restarted. `observed` is the instance as the caller
    /// last saw it. Does nothing if the registered instance no longer matches `observed`.
    async fn return_to_service(self: Arc<Self>, observed: LocalInstance) {
        let first_check = observed.run_first_check(&self.node).await;
        let mut entries = self.entries.lock().await;
        let instance_key = observed.key();
        // While the check ran, the instance may have been replaced, drained again or put into maintenance.
        let is_unchanged = |old_entry: &&RegistryEntry| {
            old_entry.instance.drain_state == observed.drain_state
                && old_entry.instance.has_same_check_and_address(&observed)
        };
        let Some(old_entry) = entries.get(&instance_key).filter(is_unchanged) else { return };
        let instance = LocalInstance { drain_state: None, ..old_entry.instance.clone() };
        let mut health_state =
            if instance.has_ttl_check() { old_entry.health_state.clone() } else { HealthState::default() };
        if let Some((result, duration)) = first_check {
            health_state.record_last_check(&result, Some(duration));
            health_state.apply_result_ignoring_thresholds(result);
        }
        let service = instance.service.as_str();
        let id = instance.id.as_str();
        tracing::info!(service, id, "a drained service instance has restarted and is back in service");
        let publish_result =
            self.publish_registration(service, id, &instance.to_registration(&health_state)).await;
        let delay = (!instance.has_ttl_check()).then(|| instance.next_check_delay(&health_state));
        self.insert_and_start_entry(&mut entries, instance, health_state, delay).publish_error =
            publish_result.err().map(|error| error.to_string());
        let pending_save = self.save_instance(&entries, &instance_key);
        self.update_warnings(&entries).await;
        drop(entries);
        pending_save.await;
    }
}

impl LocalInstance {
    /// Returns whether a missed TTL heartbeat or a failing Consul check shows that the instance is down.
    pub(super) fn is_known_down(&self) -> bool {
        self.last_ttl_heartbeat.is_some_and(TtlHeartbeat::is_missed) || self.is_failing_consul_check()
    }

    /// Ends the instance's drain if the process that was running when the drain began is known to have
    /// exited. Returns whether the drain ended.
    ///
    /// Call this when a health check passes: after that exit, a passing check shows that a new process is
    /// running.
    pub(super) fn end_drain_if_restarted(&mut self) -> bool {
        self.drain_state.take_if(|drain| drain.has_ended).is_some()
    }

    /// Copies the drain and the maintenance mode from `previous`, the registration that this one replaces.
    pub(super) fn inherit_drain_and_maintenance(&mut self, previous: &Self) {
        // A drain is about one process, and an instance at another address is another process.
        self.drain_state = previous.drain_state.clone().filter(|_| self.has_same_address(previous));
        if previous.is_in_maintenance() {
            self.registration.health = Health::Maintenance;
        }
    }
}

impl RegistryEntry {
    fn is_failing_polled_check(&self) -> bool {
        !self.instance.has_ttl_check()
            && !self.health_state.is_passing()
            && self.health_state.last_error().is_some()
    }

    /// Records the result of a health check, and ends the drain if the result shows that the drained process
    /// has exited or restarted. `duration` is `None` for a missed TTL heartbeat.
    ///
    /// Returns two flags: whether the health changed and must be published, and whether the drain state
    /// changed.
    pub(super) fn apply_check_result(
        &mut self,
        result: Result<(), CheckError>,
        duration: Option<Duration>,
    ) -> (bool, bool) {
        let drain_before = self.instance.drain_state.clone();
        if let (Some(drain), Err(error)) = (&mut self.instance.drain_state, &result) {
            drain.has_ended |= error.kind == CheckErrorKind::ConnectFailed;
        }
        let apply_to = |health_state: &mut HealthState, result: Result<(), CheckError>| {
            health_state.record_last_check(&result, duration);
            if duration.is_some() {
                health_state.apply_result(result)
            } else {
                health_state.apply_result_ignoring_thresholds(result)
            }
        };
        // A failure shows that the process has exited only if the instance was passing, because one that was
        // already failing may recover without a restart. An agent that has just started has no earlier result
        // to go by.
        let was_passing_or_unchecked =
            self.health_state.is_passing() || self.health_state.last_check().is_none();
        let should_publish = apply_to(&mut self.health_state, result.clone());
        let is_failing = !self.health_state.is_passing() && self.health_state.inconclusive_error().is_none();
        let has_ended = was_passing_or_unchecked && is_failing && self.instance.drain_state.take().is_some();
        if has_ended || (result.is_ok() && self.instance.end_drain_if_restarted()) {
            // Reset the health, so that the first passing check returns the instance to service, as it does
            // after startup.
            self.drained_since = None;
            self.health_state = HealthState::default();
            apply_to(&mut self.health_state, result);
        }
        (should_publish, self.instance.drain_state != drain_before)
    }

    /// Returns whether the instance has been drained for so long that the operator may have forgotten it.
    pub(super) fn has_been_drained_too_long(&self) -> bool {
        self.instance.drain_state.is_some()
            && self.drained_since.is_some_and(|since| since.elapsed() >= LONG_DRAIN_THRESHOLD)
    }
}

/// Polls a drained instance until it has restarted and is in service again.
pub(super) async fn watch_for_restart(registry: Weak<ServiceRegistry>, instance_key: InstanceKey) {
    let started_at = Instant::now();
    let mut has_warned = false;
    loop {
        sleep(RESTART_POLL_INTERVAL).await;
        let Some(registry) = registry.upgrade() else { return };
        if !has_warned && started_at.elapsed() > LONG_DRAIN_THRESHOLD {
            has_warned = true;
            registry.update_warnings(&*registry.entries.lock().await).await;
        }
        if !registry.undrain_if_restarted(&instance_key).await {
            return;
        }
    }
}
