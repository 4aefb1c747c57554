//! Loads the service instances with which an agent starts: the instances in its configuration file, and the
//! instances that an earlier run saved.
//!
//! This happens before the node starts, so that the first state that the node gossips already contains the
//! instances.

use std::path::Path;

use tidings::diagnostics::DiskHealth;
use tidings_api::timestamps::unix_time_ms;

use crate::services::definition::{LocalInstance, RegistrationSource};
use crate::services::disk_format::{LoadedInstances, SavedServiceFiles};
use crate::services::registry::merge_saved_and_configured;

/// The configured and the saved service instances, merged and ready to start the registry with.
#[derive(Debug)]
pub struct StartupInstances {
    /// The files in which instances are saved. `None` without a data directory.
    pub(super) files: Option<SavedServiceFiles>,
    /// The instances to register at startup.
    pub(super) instances: Vec<LocalInstance>,
    /// The saved instances that came from the configuration file and are no longer in it.
    pub(super) removed_from_config: Vec<LocalInstance>,
    /// Whether the files with the saved instances were intact.
    pub(super) disk_health: DiskHealth,
    /// A description of each unreadable part of the files with the saved instances.
    pub(super) damage_reports: Vec<String>,
    /// Whether the saved instances are published one by one after the node has started, instead of as part of
    /// the node's initial gossiped state.
    pub(super) is_publishing_deferred: bool,
}

impl StartupInstances {
    /// Loads the instances saved in `data_dir`, and merges them with the `configured` ones.
    pub fn new(configured: &[LocalInstance], data_dir: Option<&Path>) -> Self {
        let files = data_dir.map(SavedServiceFiles::in_data_dir);
        let loaded = files.as_ref().map(SavedServiceFiles::load).unwrap_or_default();
        let disk_health = loaded.disk_health();
        let LoadedInstances { instances, damage_reports, is_legacy_format, .. } = loaded;
        let (mut merged, removed_from_config) = merge_saved_and_configured(instances, configured);
        let now_ms = unix_time_ms();
        for instance in &mut merged {
            instance.expire_overdue_ttl_checks(now_ms, is_legacy_format);
        }
        // After damage, a saved instance may be older than its key, which must not be overwritten before they
        // are compared.
        Self {
            files,
            instances: merged,
            removed_from_config,
            disk_health,
            damage_reports,
            is_publishing_deferred: disk_health != DiskHealth::Well,
        }
    }

    /// Marks the checks registered through the Consul API as critical. Call this if that API is disabled,
    /// because they will not run.
    pub(crate) fn suspend_consul_checks(&mut self) {
        for instance in &mut self.instances {
            instance.suspend_consul_checks();
        }
    }

    /// Removes the saved instances that came from Consul definition files and are no longer among `defined`.
    pub(crate) fn remove_undefined_consul_instances(&mut self, defined: &[tidings_consul::Instance]) {
        let is_removed = |instance: &LocalInstance| {
            instance.consul_instance.as_ref().is_some_and(|saved| saved.is_removed_from_files(defined))
        };
        let (removed, kept): (Vec<_>, Vec<_>) = self.instances.drain(..).partition(is_removed);
        self.instances = kept;
        self.removed_from_config.extend(removed);
    }

    /// Leaves the saved instances out of the node's initial gossiped state. A saved instance that exceeds the
    /// state's size limits then cannot prevent the node from starting.
    pub(crate) fn defer_publishing(&mut self) {
        self.is_publishing_deferred = true;
    }

    /// Returns the instances to include in the node's initial gossiped state. After
    /// [`defer_publishing`](Self::defer_publishing), only the instances from the configuration file are
    /// included.
    pub(crate) fn initially_published_instances(&self) -> impl Iterator<Item = &LocalInstance> {
        self.instances
            .iter()
            .filter(|instance| !self.is_publishing_deferred || instance.source == RegistrationSource::File)
    }
}

impl LocalInstance {
    /// Expires the TTL checks whose TTL ran out while the agent was down. For a drained instance, an expired
    /// TTL shows that the instance's process has exited.
    fn expire_overdue_ttl_checks(&mut self, now_ms: u64, is_legacy_format: bool) {
        let was_down = self.is_known_down();
        if let Some(ttl) = self.ttl() {
            self.last_ttl_heartbeat =
                self.last_ttl_heartbeat.map(|heartbeat| heartbeat.expire_if_overdue(ttl, now_ms));
        }
        self.resume_consul_checks(now_ms, is_legacy_format);
        let has_expired = !was_down && self.is_known_down();
        if let Some(drain) = &mut self.drain_state {
            drain.has_ended |= has_expired;
        }
    }
}
