//! Keeps the address of an instance in step with the host name that it was registered with.
//!
//! Lookups return an IP address, and checks of the host name connect to that same address. If the name moves,
//! the new address is checked before it is published. If the resolver is unavailable, the last address stays.

use std::net::IpAddr;
use std::time::Duration;

use super::InstanceState;
use super::checks::Checks;
use super::effects::{Effects, Transition};
use super::task::{Now, Target, Task, TaskId, Timer, Work};
use crate::services::health_check::{CheckError, PinnedHost};
use crate::services::hostname_lookup::HostnameLookup;

/// The time between lookups while the name resolves and the instance passes its checks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The first delay after a failed lookup or probe. It doubles with each lookup, up to [`REFRESH_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The progress of resolving an instance's host name.
#[derive(Debug, Clone)]
pub(super) struct HostnameState {
    /// Whether the name has never resolved, or the resolver has said since that it does not exist.
    pub(super) is_missing: bool,
    /// The error of the last lookup, if that lookup failed.
    pub(super) lookup_error: Option<CheckError>,
    /// The address that is being checked, and that is published as soon as the checks have a result.
    pending_address: Option<IpAddr>,
    /// Whether the instance's address was restored, and no lookup has answered since.
    is_address_restored: bool,
    next_lookup: Timer,
    retry_delay: Duration,
}

impl HostnameState {
    /// Creates the state of a name that was just looked up, and has no address if `is_missing`.
    pub(super) fn new(is_missing: bool, now: Now) -> Self {
        Self {
            is_missing,
            lookup_error: None,
            pending_address: None,
            is_address_restored: false,
            next_lookup: Timer::after(if is_missing { FIRST_RETRY_DELAY } else { REFRESH_INTERVAL }, now),
            retry_delay: FIRST_RETRY_DELAY,
        }
    }

    /// Records that the address is the saved one, because a start does not wait long for DNS.
    pub(super) fn on_restored(&mut self, now: Now) {
        self.is_address_restored = true;
        self.look_up_soon(now);
    }

    /// Looks the name up soon, because it may have moved.
    pub(super) fn look_up_soon(&mut self, now: Now) {
        if self.next_lookup.due > now.instant + self.retry_delay {
            self.next_lookup = Timer::after(self.retry_delay, now);
        }
    }

    fn schedule_lookup(&mut self, is_settled: bool, now: Now) {
        self.next_lookup = Timer::after(if is_settled { REFRESH_INTERVAL } else { self.retry_delay }, now);
        self.retry_delay =
            if is_settled { FIRST_RETRY_DELAY } else { (self.retry_delay * 2).min(REFRESH_INTERVAL) };
    }
}

impl InstanceState {
    /// Returns the address that the instance's probes connect to.
    pub(in crate::services) fn target(&self) -> Target {
        let hostname = self.hostname.as_ref();
        let pending_address = hostname.and_then(|hostname| hostname.pending_address);
        let ip = pending_address.or(self.instance.registration.address);
        // The last address of a name that no longer exists may belong to another machine by now.
        let is_resolved = pending_address.is_some() || hostname.is_some_and(|hostname| !hostname.is_missing);
        let pinned = self.instance.hostname.clone().zip(ip).filter(|_| is_resolved);
        Target {
            ip,
            port: self.instance.registration.port,
            pinned: pinned.map(|(name, ip)| PinnedHost { name, ip }),
        }
    }

    pub(super) fn lookup_task(&self) -> Option<Task> {
        let is_probe_failing = self.checks.has_probe() && !self.checks.have_passed();
        let lookup = HostnameLookup {
            hostname: self.instance.hostname.clone()?,
            current_address: self.target().ip,
            port_to_try: is_probe_failing.then_some(self.instance.registration.port),
        };
        Some(self.hostname.as_ref()?.next_lookup.task(Work::ResolveHostname(lookup)))
    }

    pub(super) fn on_lookup_finished(
        &mut self,
        id: TaskId,
        result: Result<IpAddr, CheckError>,
        now: Now,
        effects: &mut Effects,
    ) {
        let checked_address = self.target().pinned.map(|pinned| pinned.ip);
        let is_probe_failing = self.checks.has_probe() && !self.checks.have_passed();
        let Some(hostname) = self.hostname.as_mut().filter(|hostname| hostname.next_lookup.id == id) else {
            return;
        };
        hostname.schedule_lookup(result.is_ok() && !is_probe_failing, now);
        let had_failed = std::mem::replace(&mut hostname.lookup_error, result.clone().err()).is_some();
        match result {
            Ok(ip) => self.check_resolved_address(ip, now, effects),
            Err(error) => {
                if !had_failed {
                    effects.transitions.push(Transition::LookupFailed { error: error.describe() });
                }
                if !error.is_inconclusive() && checked_address.is_some() {
                    hostname.is_missing = true;
                    hostname.pending_address = None;
                    self.checks.probe_at_once(false, now);
                    effects.should_publish = true;
                }
            }
        }
    }

    /// Starts checking `ip`, which the host name has just resolved to, unless it is being checked already.
    pub(super) fn check_resolved_address(&mut self, ip: IpAddr, now: Now, effects: &mut Effects) {
        let was_restored =
            self.hostname.as_mut().is_some_and(|hostname| std::mem::take(&mut hostname.is_address_restored));
        if was_restored && self.instance.registration.address.is_some_and(|saved_ip| saved_ip != ip) {
            // The outcome is the same as if the answer had come in time for the start.
            self.forget_health(now, effects);
        }
        let is_checked = self.target().pinned.is_some_and(|pinned| pinned.ip == ip);
        if let Some(hostname) = self.hostname.as_mut().filter(|_| !is_checked) {
            hostname.pending_address = Some(ip);
            // A lookup that is still running may return an older answer.
            hostname.next_lookup = Timer::at(hostname.next_lookup.due);
            self.checks.probe_at_once(true, now);
        }
    }

    /// Publishes the address that the host name has moved to, once the checks have a result for it.
    pub(super) fn adopt_checked_address(&mut self, effects: &mut Effects) {
        let Some(hostname) = self.hostname.as_mut().filter(|_| !self.checks.awaits_result()) else { return };
        let Some(ip) = hostname.pending_address.take() else { return };
        hostname.is_missing = false;
        if self.instance.registration.address.replace(ip).is_some_and(|previous_ip| previous_ip != ip) {
            // A drain is about one process, and an instance at another address is another process.
            self.drain = None;
        }
        if let Checks::Consul(checks) = &mut self.checks {
            checks.set_resolved_address(ip);
        }
        effects.publish_and_save();
        effects.transitions.push(Transition::AddressResolved(ip));
    }
}
