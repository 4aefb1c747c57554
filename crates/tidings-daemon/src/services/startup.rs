//! The instances with which an agent starts: those in its configuration file, and those that it saved before.

use std::path::Path;

use tidings::diagnostics::DiskHealth;
use tidings_api::time::unix_time_ms;

use crate::services::definition::{LocalInstance, RegistrationSource};
use crate::services::registry::merge_saved_and_configured;
use crate::services::saved_files::{LoadedInstances, ServiceFiles};

/// The instances of a node when its agent starts.
#[derive(Debug)]
pub struct StartupInstances {
    /// Where instances are saved. `None` without a data directory.
    pub(super) files: Option<ServiceFiles>,
    /// The instances that the node has.
    pub(super) instances: Vec<LocalInstance>,
    /// Those that were in the agent's file before, and are not in it now.
    pub(super) removed_from_config: Vec<LocalInstance>,
    /// The condition in which the saved instances were found, and what was damaged.
    pub(super) disk_health: DiskHealth,
    pub(super) damage_reports: Vec<String>,
    /// Whether the saved instances are published one by one after the node has started, instead of with its first state.
    pub(super) is_publishing_deferred: bool,
}

impl StartupInstances {
    /// The instances of the agent's file, and those that were registered before.
    pub fn new(configured: &[LocalInstance], data_dir: Option<&Path>) -> Self {
        let saved = data_dir.map(ServiceFiles::in_data_dir);
        let loaded = saved.as_ref().map(ServiceFiles::load).unwrap_or_default();
        let disk = loaded.disk_health();
        let LoadedInstances { instances, damage_reports: damage, is_legacy_format: is_legacy, .. } = loaded;
        let (mut all, gone) = merge_saved_and_configured(instances, configured);
        let now_ms = unix_time_ms();
        for own in &mut all {
            own.account_for_downtime(now_ms, is_legacy);
        }
        // After damage, a saved instance may be older than its key, which must not be overwritten before they are compared.
        Self {
            files: saved,
            instances: all,
            removed_from_config: gone,
            disk_health: disk,
            damage_reports: damage,
            is_publishing_deferred: disk != DiskHealth::Well,
        }
    }

    /// Fails the checks that Consul's clients registered. They only run while the agent serves Consul's API.
    pub(crate) fn suspend_consul_checks(&mut self) {
        self.instances.iter_mut().for_each(LocalInstance::suspend_consul_checks);
    }

    /// Leaves the saved instances out of the node's first state, so that one that does not fit cannot prevent the start.
    pub(crate) fn defer_publishing(&mut self) {
        self.is_publishing_deferred = true;
    }

    /// The instances that belong in the node's first state.
    pub(crate) fn initially_published(&self) -> impl Iterator<Item = &LocalInstance> {
        self.instances
            .iter()
            .filter(|own| !self.is_publishing_deferred || own.source == RegistrationSource::File)
    }
}

impl LocalInstance {
    /// Accounts for the time during which the agent was down.
    fn account_for_downtime(&mut self, now_ms: u64, is_legacy: bool) {
        let was_down = self.is_known_down();
        if let Some(ttl) = self.ttl() {
            self.heartbeat = self.heartbeat.map(|heartbeat| heartbeat.expire_if_overdue(ttl, now_ms));
        }
        self.resume_consul_checks(now_ms, is_legacy);
        let has_expired = !was_down && self.is_known_down();
        if let Some(drained) = &mut self.drain_state {
            drained.has_ended |= has_expired;
        }
    }
}
