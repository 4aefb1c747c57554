//! The state of one local service instance, as a state machine without I/O or a clock.
//!
//! Each event is a method that takes the time and returns [`Effects`]. After an event,
//! [`tasks`](InstanceState::tasks) lists the background work that the instance expects. The registry starts
//! the new tasks, cancels those that are no longer listed, and reports each one's output by its ID. An output
//! with any other ID is late, and is ignored.

use std::time::Duration;

use tidings::services::{Health, Registration};
use tidings_api::bodies::health_check::HealthCheckResultBody;
use tidings_services::internal::AgentFields as _;
use tokio::time::Instant;

use crate::services::health_check::{CheckError, CheckErrorKind, truncate_to_bytes};
use crate::services::local_instance::{
    CheckDefinitions, InstanceKey, Listener, LocalInstance, RegistrationSource, host_not_found_reason,
};
use crate::services::restart_record::{PassingCheck, RestartRecord};
use crate::services::ttl_heartbeat::{NATIVE_CHECK_ID, TtlHeartbeat, TtlHeartbeatState};
use checks::Checks;
use drain::Drain;
use hostname::HostnameState;
use task::{Timer, take_if_finished};
use unheard_ttls::UnheardTtls;

mod checks;
mod consul;
mod drain;
mod effects;
mod health_state;
mod hostname;
mod listener;
mod native;
mod probe_runs;
mod task;
#[cfg(all(test, feature = "consul"))]
mod tests;
mod unheard_ttls;
mod warnings;

pub(super) use effects::{Effects, Transition};
pub(crate) use listener::NO_LISTENER_REASON;
pub(super) use task::{Now, Probe, ProbeOutcome, Target, Task, TaskId, TaskOutput, Work};

/// The maximum length of a published reason, in bytes.
const MAX_REASON_BYTES: usize = 128;
/// How long an instance's first check may run before the node's status warns about it.
const FIRST_CHECK_OVERDUE_AFTER: Duration = Duration::from_secs(5);
/// How long to wait before publishing an instance again after the node refused it.
const PUBLISH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A local instance, with everything that its health depends on.
#[derive(Debug, Clone)]
pub(super) struct InstanceState {
    /// The instance without its checks and its drain, which are in `checks` and `drain`.
    instance: LocalInstance,
    checks: Checks,
    drain: Option<Drain>,
    /// The wait for the listener to appear or to go. `None` if the instance has checks.
    listener_watch: Option<Timer>,
    unheard_ttls: UnheardTtls,
    /// `None` unless the instance was registered with a host name.
    hostname: Option<HostnameState>,
    is_node_in_maintenance: bool,
    /// The earliest time from which a failure counts towards automatic removal. Time in maintenance does not
    /// count, because the operator intends to bring the instance back.
    failures_count_from: Instant,
    removal: Option<Timer>,
    /// The timer for [`FIRST_CHECK_OVERDUE_AFTER`]. `None` once that time has passed.
    first_check_reminder: Option<Timer>,
    /// Why the node refused the last update. `None` if the published state is up to date.
    publish_error: Option<String>,
    publish_retry: Option<Timer>,
}

impl InstanceState {
    /// Creates the state of a new or restored instance. Its probes are due at once.
    pub(super) fn new(mut instance: LocalInstance, is_node_in_maintenance: bool, now: Now) -> Self {
        let checks = Checks::new(std::mem::replace(&mut instance.checks, CheckDefinitions::None), now);
        let has_native_probe = matches!(checks, Checks::Native(_)) && checks.has_probe();
        let mut state = Self {
            drain: instance.drain_state.take().map(|process| Drain::new(process, now)),
            hostname: instance.hostname.as_ref().map(|_| HostnameState::new(instance.lacks_address(), now)),
            instance,
            checks,
            listener_watch: None,
            unheard_ttls: UnheardTtls::default(),
            is_node_in_maintenance,
            failures_count_from: now.instant,
            removal: None,
            first_check_reminder: has_native_probe.then(|| Timer::after(FIRST_CHECK_OVERDUE_AFTER, now)),
            publish_error: None,
            publish_retry: None,
        };
        state.watch_listener(now);
        state.schedule_removal();
        state
    }

    /// Creates the state of a restored instance, with the health that `record` carries over a restart.
    pub(super) fn restored(
        instance: LocalInstance,
        record: &RestartRecord,
        is_node_in_maintenance: bool,
        now: Now,
    ) -> Self {
        let carried = record.health_of(&instance);
        let mut state = Self::new(instance, is_node_in_maintenance, now);
        state.checks.carry_over(carried, now);
        state.unheard_ttls = UnheardTtls::new(&state.checks, now);
        for check_id in record.expired.get(&state.key()).into_iter().flatten() {
            state.unheard_ttls.remove(check_id);
        }
        if let Some(hostname) = &mut state.hostname
            && !record.resolved.contains(&state.instance.key())
        {
            hostname.on_restored(now);
        }
        state
    }

    /// Forgets what the checks have found, if the instance uses its node's address, and runs them again.
    pub(super) fn forget_health_at_node_address(&mut self, now: Now) -> Effects {
        self.handle(now, |state, effects| {
            if state.target().ip.is_none() {
                state.forget_health(now, effects);
            }
        })
    }

    /// Forgets what the checks have found, because that was about another address, and runs them again.
    fn forget_health(&mut self, now: Now, effects: &mut Effects) {
        // Checks without tasks are suspended or expired, and stay so.
        if self.checks.tasks(&self.target(), true).is_empty() {
            return;
        }
        let mut saved = self.to_saved();
        saved.forget_heartbeats();
        if let CheckDefinitions::Consul(consul) = &mut saved.checks {
            consul.resume_after_restart(now.unix_ms);
        }
        self.checks = Checks::new(saved.checks, now);
        effects.publish_and_save();
    }

    /// Returns whether a restart after a crash would carry over something else than for `previous`.
    pub(super) fn changes_restart_record(&self, previous: &Self) -> bool {
        let summary = |state: &Self| {
            let registration = &state.instance.registration;
            let check_ids: Vec<_> = state.checks.passing_checks().into_iter().map(|check| check.id).collect();
            (registration.address, registration.port, check_ids)
        };
        summary(self) != summary(previous)
    }

    /// Returns the instance with the results that a restart carries over.
    pub(super) fn to_restart_entry(&self) -> (LocalInstance, Vec<PassingCheck>) {
        (self.instance.clone(), self.checks.passing_checks())
    }

    /// Returns the state after the instance is registered again as `replacement`.
    ///
    /// If the address is unchanged, the instance keeps its health until the new checks have a result.
    pub(super) fn replaced_by(&self, mut replacement: LocalInstance, now: Now) -> Self {
        let previous = self.to_saved();
        let has_same_hostname = replacement.has_same_hostname(&previous);
        // A host name that has moved is handled as if a background lookup had found that out.
        let resolved_ip = replacement.registration.address.take_if(|_| has_same_hostname);
        replacement.inherit_state_from(&previous, now.unix_ms);
        let has_same_address = replacement.has_same_address(&previous);
        let mut state = Self::new(replacement, self.is_node_in_maintenance, now);
        state.checks.inherit_from(&self.checks, previous.registration.health, has_same_address, now);
        if has_same_address {
            state.drain.clone_from(&self.drain);
            state.unheard_ttls.clone_from(&self.unheard_ttls);
        }
        if has_same_hostname {
            state.hostname.clone_from(&self.hostname);
        } else if state.target().pinned != self.target().pinned {
            // A probe that was kept would not connect to the address that the host name now stands for.
            state.checks.probe_at_once(false, now);
        }
        if !previous.is_in_maintenance() {
            state.failures_count_from = self.failures_count_from;
            state.removal = self.removal;
        }
        // A registration is always published and saved, so its effects add nothing.
        state.handle(now, |state, effects| {
            if let Some(ip) = resolved_ip {
                state.check_resolved_address(ip, now, effects);
            }
        });
        state
    }

    /// Runs `event`, and then the rules that follow from any change.
    fn handle(&mut self, now: Now, event: impl FnOnce(&mut Self, &mut Effects)) -> Effects {
        let mut effects = Effects::default();
        let was_protected = self.is_protected_from_removal();
        let expiries = self.unheard_ttls.observed_expiries(&self.checks);
        let previous_ip = self.instance.registration.address;
        event(self, &mut effects);
        effects.should_publish |= expiries != self.unheard_ttls.observed_expiries(&self.checks);
        self.adopt_checked_address(&mut effects);
        if self.instance.registration.address != previous_ip {
            self.instance.listener = Listener::Unseen;
            self.watch_listener(now);
        }
        self.end_drain_after_restart(now, &mut effects);
        self.checks.schedule_probes(self.drain.is_some(), now);
        if was_protected {
            self.failures_count_from = now.instant;
        }
        self.schedule_removal();
        effects
    }

    /// Handles the output of the task `id`. Does nothing if that task was cancelled.
    pub(super) fn on_task_finished(&mut self, id: TaskId, output: TaskOutput, now: Now) -> Effects {
        self.handle(now, |state, effects| match output {
            TaskOutput::Probed(outcome) => state.on_check_task_finished(id, Some(outcome), now, effects),
            TaskOutput::Resolved(result) => state.on_lookup_finished(id, result, now, effects),
            TaskOutput::Done => {
                state.on_check_task_finished(id, None, now, effects);
                state.on_drain_task_finished(id, now, effects);
                state.on_listener_task_finished(id, now, effects);
                take_if_finished(&mut state.first_check_reminder, id);
                effects.should_publish |= take_if_finished(&mut state.publish_retry, id);
                if take_if_finished(&mut state.removal, id) {
                    effects.should_remove = true;
                    // If the registry cannot remove the instance, the wait starts over.
                    state.failures_count_from = now.instant;
                }
            }
        })
    }

    fn on_check_task_finished(
        &mut self,
        id: TaskId,
        outcome: Option<ProbeOutcome>,
        now: Now,
        effects: &mut Effects,
    ) {
        let was_down = self.is_known_down();
        let is_probe = outcome.is_some();
        let error_kind = outcome.as_ref().and_then(|outcome| Some(outcome.result.as_ref().err()?.kind));
        if !self.checks.on_task_finished(id, outcome, now, effects) {
            return;
        }
        if let Some(hostname) = self.hostname.as_mut().filter(|_| is_probe && !self.checks.have_passed()) {
            hostname.look_up_soon(now);
        }
        match error_kind {
            Some(CheckErrorKind::Inconclusive) => return,
            Some(CheckErrorKind::ConnectFailed) => self.record_process_exit(effects),
            Some(CheckErrorKind::Unhealthy) | None => {}
        }
        self.end_drain_after_result(was_down, now, effects);
    }

    /// Records a heartbeat, if the instance has a native TTL check. The heartbeat reports the health with
    /// which the instance was registered.
    pub(super) fn renew(&mut self, now: Now) -> Effects {
        self.handle(now, |state, effects| {
            let was_down = state.is_known_down();
            if let Checks::Native(check) = &mut state.checks
                && check.schedule.ttl().is_some()
            {
                let reported = TtlHeartbeatState::reporting(state.instance.registration.health);
                check.record_heartbeat(TtlHeartbeat { at_ms: now.unix_ms, state: reported }, now, effects);
                state.unheard_ttls.remove(NATIVE_CHECK_ID);
                state.end_drain_after_result(was_down, now, effects);
            }
            // This repairs a key that was changed outside the registry.
            effects.should_publish = true;
        })
    }

    /// Turns maintenance mode on or off, and ends any drain.
    pub(super) fn set_maintenance(&mut self, enabled: bool, now: Now) -> Effects {
        self.handle(now, |state, effects| {
            state.drain = None;
            state.instance.set_maintenance(enabled);
            effects.publish_and_save();
        })
    }

    /// Records whether the whole node is in maintenance. The node itself shows that in its registrations.
    pub(super) fn set_node_maintenance(&mut self, enabled: bool, now: Now) -> Effects {
        self.handle(now, |state, _| state.is_node_in_maintenance = enabled)
    }

    /// Records whether the node has accepted the [registration](Self::registration), and times another
    /// attempt if not.
    pub(super) fn record_publish_result(&mut self, error: Option<String>, now: Now) {
        self.publish_retry = error.is_some().then(|| Timer::after(PUBLISH_RETRY_DELAY, now));
        self.publish_error = error;
    }

    /// Postpones the first run of any Consul probes by `delay`. With `None`, no Consul check runs at all.
    pub(super) fn start_consul_checks_after(&mut self, delay: Option<Duration>, now: Now) {
        let Checks::Consul(checks) = &mut self.checks else { return };
        match delay {
            Some(delay) => checks.delay_probes(delay, now),
            None => checks.suspend(),
        }
        self.schedule_removal();
    }

    fn is_protected_from_removal(&self) -> bool {
        self.instance.is_in_maintenance() || self.is_node_in_maintenance
    }

    fn schedule_removal(&mut self) {
        let due =
            self.checks.removal_due(self.failures_count_from).filter(|_| !self.is_protected_from_removal());
        if due != self.removal.map(|timer| timer.due) {
            self.removal = due.map(Timer::at);
        }
    }

    /// Returns all the background work that the instance expects.
    pub(super) fn tasks(&self) -> Vec<Task> {
        let target = self.target();
        let has_address = self.hostname.is_none() || target.ip.is_some();
        let mut tasks = self.checks.tasks(&target, has_address);
        tasks.extend(self.drain.iter().flat_map(|drain| drain.tasks(&target)));
        tasks.extend(self.listener_task());
        tasks.extend(self.unheard_ttls.tasks());
        tasks.extend(self.lookup_task());
        tasks.extend(self.removal.map(|timer| timer.task(Work::Expire)));
        let wake_timers = [self.first_check_reminder, self.publish_retry];
        tasks.extend(wake_timers.into_iter().flatten().map(|timer| timer.task(Work::Wake)));
        tasks
    }

    /// Returns the task of a native probe that has had no result yet.
    pub(super) fn first_native_probe(&self) -> Option<Task> {
        let is_awaited = matches!(self.checks, Checks::Native(_)) && self.checks.awaits_result();
        self.tasks().into_iter().find(|task| is_awaited && matches!(task.work, Work::Probe(..)))
    }

    /// Builds the registration that is gossiped to all nodes.
    pub(super) fn registration(&self) -> Registration {
        let mut registration = self.instance.registration.clone();
        if self.instance.is_in_maintenance() {
            // Only an operator decides about an instance in maintenance.
        } else if let Some(drain) = &self.drain {
            registration = registration.drained();
            registration.set_drained_process(serde_json::to_value(&drain.process).ok());
        } else if let Some(hostname) = self.missing_hostname() {
            registration = registration.failing(host_not_found_reason(hostname));
        } else if self.has_lost_listener() && registration.health == Health::Passing {
            registration = registration.failing(NO_LISTENER_REASON);
        } else {
            self.checks.apply_health_to(&mut registration);
        }
        registration.reason = registration.reason.map(|reason| {
            truncate_to_bytes(&reason.replace(char::is_control, " "), MAX_REASON_BYTES).to_owned()
        });
        self.checks.describe_in(&mut registration);
        registration.set_expired_ttls(self.unheard_ttls.observed_expiries(&self.checks));
        registration
    }

    /// Returns the instance's host name, if that name does not resolve.
    fn missing_hostname(&self) -> Option<&str> {
        self.instance
            .hostname
            .as_deref()
            .filter(|_| self.hostname.as_ref().is_some_and(|state| state.is_missing))
    }

    /// Returns the part of the state that survives a restart of the agent.
    pub(super) fn to_saved(&self) -> LocalInstance {
        LocalInstance {
            checks: self.checks.to_definitions(),
            drain_state: self.drain.as_ref().map(|drain| drain.process.clone()),
            ..self.instance.clone()
        }
    }

    pub(super) fn key(&self) -> InstanceKey {
        self.instance.key()
    }

    pub(super) fn source(&self) -> RegistrationSource {
        self.instance.source
    }

    pub(super) fn health(&self) -> Health {
        self.registration().health
    }

    pub(super) fn has_publish_error(&self) -> bool {
        self.publish_error.is_some()
    }

    /// Returns the Consul registration, if a Consul client registered the instance.
    pub(super) fn consul_instance(&self) -> Option<&tidings_consul::Instance> {
        if let Checks::Consul(checks) = &self.checks { Some(checks.instance()) } else { None }
    }

    /// Returns why the instance's host name does not resolve, or why its last native check failed or was
    /// inconclusive.
    pub(super) fn error(&self) -> Option<String> {
        let lookup_error = || self.hostname.as_ref()?.lookup_error.as_ref().map(CheckError::describe);
        if let Some(hostname) = self.missing_hostname() {
            return lookup_error().or_else(|| Some(format!("cannot resolve the host name {hostname}")));
        }
        let Checks::Native(check) = &self.checks else {
            return self.has_lost_listener().then(|| NO_LISTENER_REASON.to_owned());
        };
        self.checks.inconclusive_error().or(check.health.last_error()).map(CheckError::describe)
    }

    /// Describes the check that determines the instance's health, and its latest result.
    pub(super) fn to_result_body(&self) -> HealthCheckResultBody {
        self.checks.to_result_body()
    }
}

#[cfg(feature = "consul")]
impl InstanceState {
    /// Records a heartbeat of the Consul TTL check `check_id`.
    pub(super) fn on_consul_heartbeat(
        &mut self,
        check_id: &str,
        status: tidings_consul::Status,
        output: &str,
        now: Now,
    ) -> Effects {
        self.handle(now, |state, effects| {
            let was_down = state.is_known_down();
            let Checks::Consul(checks) = &mut state.checks else { return };
            checks.on_heartbeat(check_id, status, output, now, effects);
            state.unheard_ttls.remove(check_id);
            state.end_drain_after_result(was_down, now, effects);
        })
    }

    pub(super) fn remove_consul_check(&mut self, check_id: &str, now: Now) -> Effects {
        self.handle(now, |state, effects| {
            let Checks::Consul(checks) = &mut state.checks else { return };
            checks.remove_check(check_id);
            effects.publish_and_save();
        })
    }

    /// Turns maintenance mode on with a reason for Consul clients, or off with `None`. As in Consul, an
    /// instance that is already in maintenance keeps its first reason.
    pub(super) fn set_consul_maintenance(&mut self, reason: Option<&str>, now: Now) -> Effects {
        if let Checks::Consul(checks) = &mut self.checks
            && (reason.is_none() || !self.instance.is_in_maintenance())
        {
            checks.set_maintenance_reason(reason.unwrap_or_default());
        }
        self.set_maintenance(reason.is_some(), now)
    }

    /// Returns a registration that would leave the instance as it is. Like any other, it lacks the address of
    /// a host name.
    pub(super) fn to_replacement(&self) -> LocalInstance {
        let mut instance = self.to_saved();
        instance.registration.address = instance.registration.address.filter(|_| instance.hostname.is_none());
        instance
    }

    pub(super) fn is_in_maintenance(&self) -> bool {
        self.instance.is_in_maintenance()
    }

    /// Returns the instance with its checks as Consul clients see them, if a Consul client registered it.
    pub(super) fn to_visible_consul_instance(&self) -> Option<LocalInstance> {
        let Checks::Consul(checks) = &self.checks else { return None };
        let checks = CheckDefinitions::Consul(Box::new(checks.to_visible_instance()));
        Some(LocalInstance { checks, ..self.instance.clone() })
    }
}
