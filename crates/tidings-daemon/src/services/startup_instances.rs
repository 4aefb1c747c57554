//! Loads the service instances with which an agent starts: the instances in its configuration file, and the
//! instances that an earlier run saved.
//!
//! This happens before the node starts, so that the first state that the node gossips already contains the
//! instances.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use tidings::diagnostics::DiskHealth;
use tidings::services::Registration;
use tidings_api::timestamps::unix_time_ms;
use tidings_consul::Status;

use crate::services::disk_format::{LoadedInstances, SavedServiceFiles};
use crate::services::instance::{InstanceState, has_failed_check};
use crate::services::local_instance::{CheckDefinitions, LocalInstance, RegistrationSource};
use crate::services::restart_record::RestartRecord;
use crate::services::scheduler::now;

/// The output recorded for a Consul check while the Consul API is disabled.
const SUSPENDED_CHECK_OUTPUT: &str =
    "the agent was restarted without Consul's API, so this check does not run";

/// The configured and the saved service instances, merged and ready to start the registry with.
#[derive(Debug)]
pub struct StartupInstances {
    /// The files in which instances are saved. `None` without a data directory.
    pub(super) files: Option<SavedServiceFiles>,
    /// The path of the [`RestartRecord`]. `None` without a data directory.
    pub(super) restart_record_path: Option<PathBuf>,
    pub(super) restart_record: RestartRecord,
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
    /// Whether Consul checks do not run, because the Consul API is disabled.
    pub(super) are_consul_checks_suspended: bool,
}

impl StartupInstances {
    /// Returns the instances of an agent that has no services and no data directory.
    pub fn none() -> Self {
        Self::merge(None, LoadedInstances::default(), &[])
    }

    /// Loads the instances saved in `data_dir`, and merges them with the `configured` ones.
    ///
    /// An instance whose host name does not resolve keeps its saved address, if it has one, and the registry
    /// keeps trying.
    pub(crate) async fn load(configured: &[LocalInstance], data_dir: Option<&Path>) -> Self {
        let files = data_dir.map(SavedServiceFiles::in_data_dir);
        let mut loaded = files.as_ref().map(SavedServiceFiles::load).unwrap_or_default();
        let mut configured = configured.to_vec();
        // The merge compares addresses, so it has to come after the lookups.
        resolve_hostnames(&mut loaded.instances, &mut configured).await;
        Self {
            restart_record_path: data_dir.map(RestartRecord::path_in),
            ..Self::merge(files, loaded, &configured)
        }
    }

    /// Reads the health that the instances had when the agent last ran. `patience` is how long peers
    /// wait for this node.
    pub(crate) fn load_restart_record(&mut self, patience: Duration) {
        if let Some(path) = &self.restart_record_path {
            self.restart_record = RestartRecord::load(path).with_patience(patience);
        }
    }

    /// Builds the registration to publish for `instance` at startup, before any check has run.
    pub(crate) fn initial_registration(&self, instance: &LocalInstance) -> Registration {
        InstanceState::restored(instance.clone(), &self.restart_record, false, now()).registration()
    }

    fn merge(
        files: Option<SavedServiceFiles>,
        loaded: LoadedInstances,
        configured: &[LocalInstance],
    ) -> Self {
        let disk_health = loaded.disk_health();
        let LoadedInstances { instances, damage_reports, is_legacy_format, .. } = loaded;
        let now_ms = unix_time_ms();
        let (mut merged, removed_from_config) = merge_saved_and_configured(instances, configured, now_ms);
        for instance in &mut merged {
            instance.expire_overdue_ttl_checks(now_ms, is_legacy_format);
        }
        // After damage, a saved instance may be older than its key, which must not be overwritten before they
        // are compared.
        Self {
            files,
            restart_record_path: None,
            restart_record: RestartRecord::default(),
            instances: merged,
            removed_from_config,
            disk_health,
            damage_reports,
            is_publishing_deferred: disk_health != DiskHealth::Well,
            are_consul_checks_suspended: false,
        }
    }

    /// Marks the checks registered through the Consul API as critical. Call this if that API is disabled,
    /// because they will not run.
    pub(crate) fn suspend_consul_checks(&mut self) {
        self.are_consul_checks_suspended = true;
        for instance in &mut self.instances {
            let CheckDefinitions::Consul(consul) = &mut instance.checks else { continue };
            let check_ids: Vec<_> = consul.checks().iter().map(|check| check.id.clone()).collect();
            for id in check_ids {
                consul.record_check_result(&id, Status::Critical, SUSPENDED_CHECK_OUTPUT, unix_time_ms());
            }
        }
    }

    /// Removes the saved instances that came from Consul definition files and are no longer among `defined`.
    ///
    /// Also removes all but the first instance with each Consul ID. A crash while an ID moves to another
    /// service leaves both instances, and either is a valid result of that request.
    pub(crate) fn remove_undefined_consul_instances(&mut self, defined: &[tidings_consul::Instance]) {
        let mut seen_ids = BTreeSet::new();
        let is_removed = |instance: &LocalInstance| {
            instance.consul_instance().is_some_and(|saved| {
                saved.is_removed_from_files(defined) || !seen_ids.insert(saved.id().to_owned())
            })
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

/// Resolves the host names of the `configured` instances and of the `saved` ones that were registered over HTTP.
async fn resolve_hostnames(saved: &mut [LocalInstance], configured: &mut [LocalInstance]) {
    let saved_addresses: BTreeMap<_, _> =
        saved.iter().map(|saved| (saved.key(), saved.registration.address)).collect();
    let registered = saved.iter_mut().filter(|saved| saved.source == RegistrationSource::Api);
    let with_hostname = registered.chain(configured).filter(|instance| instance.hostname.is_some());
    join_all(with_hostname.map(|instance| async {
        let saved_address = saved_addresses.get(&instance.key()).copied().flatten();
        instance.resolve_hostname(saved_address).await;
        // A drain is about one process, and an instance at another address is another process.
        if saved_address.is_some() && instance.registration.address != saved_address {
            instance.drain_state = None;
        }
    }))
    .await;
}

/// Merges the saved instances with those in the configuration file, and returns two lists.
///
/// The first list holds the configured instances and those registered over HTTP. A configured instance keeps
/// its earlier state, such as maintenance mode. The second list holds the instances that have been removed
/// from the file.
fn merge_saved_and_configured(
    mut saved: Vec<LocalInstance>,
    configured: &[LocalInstance],
    now_ms: u64,
) -> (Vec<LocalInstance>, Vec<LocalInstance>) {
    let mut merged = configured.to_vec();
    for instance in &mut merged {
        if let Some(position) = saved.iter().position(|saved| saved.key() == instance.key()) {
            instance.inherit_state_from(&saved.remove(position), now_ms);
        }
    }
    let (removed_from_config, api_instances): (Vec<_>, Vec<_>) =
        saved.into_iter().partition(|saved| saved.source == RegistrationSource::File);
    merged.extend(api_instances);
    (merged, removed_from_config)
}

impl LocalInstance {
    /// Builds the registration of an instance whose checks have no result.
    pub(crate) fn initial_registration(&self) -> Registration {
        InstanceState::new(self.clone(), false, now()).registration()
    }

    /// Expires the TTL checks whose TTL ran out while the agent was down. For a drained instance, an expired
    /// TTL shows that the instance's process has exited.
    ///
    /// `is_legacy_format` means that an earlier release saved Consul checks without the times of their
    /// heartbeats, so all their TTLs start over.
    pub(super) fn expire_overdue_ttl_checks(&mut self, now_ms: u64, is_legacy_format: bool) {
        let was_down = self.is_known_down();
        match &mut self.checks {
            CheckDefinitions::None => {}
            CheckDefinitions::Native { schedule, last_heartbeat } => {
                if let Some((ttl, heartbeat)) = schedule.ttl().zip(last_heartbeat.as_mut()) {
                    *heartbeat = heartbeat.expire_if_overdue(ttl, now_ms);
                }
            }
            CheckDefinitions::Consul(consul) => {
                if is_legacy_format {
                    consul.renew_ttls(now_ms);
                }
                consul.resume_after_restart(now_ms);
            }
        }
        let has_expired = !was_down && self.is_known_down();
        if let Some(drain) = &mut self.drain_state {
            drain.has_ended |= has_expired;
        }
    }

    /// Returns whether a missed TTL heartbeat or a failing Consul check shows that the instance is down.
    fn is_known_down(&self) -> bool {
        self.last_ttl_heartbeat().is_some_and(|(_, heartbeat)| heartbeat.is_missed())
            || self.consul_instance().is_some_and(has_failed_check)
    }
}
