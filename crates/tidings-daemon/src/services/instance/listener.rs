//! Takes an instance without a health check out of service while the TCP listener that it has had is gone.
//!
//! An instance whose listener the agent has never seen stays in service. It may use UDP, run in a container or on
//! another machine, or have no server at all.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::InstanceState;
use super::checks::Checks;
use super::effects::{Effects, Transition};
use super::task::{Now, Task, TaskId, Timer, Work, take_if_finished};
use crate::services::local_instance::{CheckDefinitions, Listener, LocalInstance};

/// The published reason why such an instance is failing.
pub(crate) const NO_LISTENER_REASON: &str = "nothing listens on its port any more";

impl Listener {
    fn after_observing(self, is_listening: bool) -> Self {
        match self {
            _ if is_listening => Self::Present,
            Self::Unseen => Self::Unseen,
            Self::Present | Self::Gone => Self::Gone,
        }
    }
}

impl LocalInstance {
    /// Takes over what is known of the listener of `previous`, the registration that this one replaces.
    pub(in crate::services) fn inherit_listener(&mut self, previous: &Self) {
        if self.checks == CheckDefinitions::None && self.has_same_address(previous) {
            self.listener = previous.listener;
        }
    }

    /// Notes whether `observe` finds a listener at the instance's address, unless it has health checks or is Consul's.
    /// Returns whether there was anything to observe.
    pub(in crate::services) fn observe_listener(
        &mut self,
        node_ip: IpAddr,
        observe: impl FnOnce(SocketAddr) -> Option<bool>,
    ) -> bool {
        let address = SocketAddr::new(self.registration.address.unwrap_or(node_ip), self.registration.port);
        if self.checks != CheckDefinitions::None || self.lacks_address() {
            return false;
        }
        let Some(is_listening) = observe(address) else { return false };
        self.listener = self.listener.after_observing(is_listening);
        true
    }
}

impl InstanceState {
    /// Starts the wait for the listener's next change, unless the instance has health checks or is Consul's.
    pub(super) fn watch_listener(&mut self, now: Now) {
        self.listener_watch = matches!(self.checks, Checks::None).then(|| Timer::after(Duration::ZERO, now));
    }

    pub(super) fn listener_task(&self) -> Option<Task> {
        let is_listening = self.instance.listener != Listener::Present;
        let timer = self.listener_watch.filter(|_| !self.instance.lacks_address())?;
        Some(timer.task(Work::AwaitListener { target: self.target(), is_listening }))
    }

    pub(super) fn on_listener_task_finished(&mut self, id: TaskId, now: Now, effects: &mut Effects) {
        if take_if_finished(&mut self.listener_watch, id) {
            self.record_listener(self.instance.listener != Listener::Present, now, effects);
        }
    }

    pub(super) fn record_listener(&mut self, is_listening: bool, now: Now, effects: &mut Effects) {
        self.watch_listener(now);
        if self.listener_watch.is_none() {
            return;
        }
        let previous = self.instance.listener;
        self.instance.listener = previous.after_observing(is_listening);
        effects.should_save |= previous == Listener::Unseen;
        if (previous == Listener::Gone) != self.has_lost_listener() {
            effects.should_publish = true;
            effects.transitions.push(Transition::Listening(is_listening));
        }
    }

    pub(super) fn has_lost_listener(&self) -> bool {
        self.instance.listener == Listener::Gone
    }
}
