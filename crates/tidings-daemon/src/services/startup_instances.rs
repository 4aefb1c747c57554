//! Loads the service instances with which an agent starts: the instances in its configuration file, and the
//! instances that an earlier run saved.
//!
//! This happens before the node starts, so that the first state that the node gossips already contains the
//! instances.

mod heartbeats;
mod published_keys;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use tidings::diagnostics::DiskHealth;
use tidings::internal::builder::StartingNode;
use tidings::services::{Label, Registration};
use tidings_api::timestamps::unix_time_ms;
use tidings_consul::{DefinitionDirectory, Status};
use tidings_services::internal::AgentFields as _;
use tokio::time::timeout;

use crate::services::disk_format::{LoadedInstances, SavedServiceFiles};
use crate::services::instance::InstanceState;
use crate::services::listening_sockets::ListeningSockets;
use crate::services::local_instance::{CheckDefinitions, InstanceKey, LocalInstance, RegistrationSource};
use crate::services::restart_record::RestartRecord;
use crate::services::scheduler::now;
use crate::services::ttl_heartbeat::SUSPENDED_CHECK_OUTPUT;

/// The configured and the saved service instances, merged and ready to start the registry with.
#[derive(Debug)]
pub struct StartupInstances {
    /// The files in which instances are saved. `None` without a data directory.
    pub(super) files: Option<SavedServiceFiles>,
    /// The path of the [`RestartRecord`]. `None` without a data directory.
    pub(super) restart_record_path: Option<PathBuf>,
    pub(super) restart_record: RestartRecord,
    /// The saved instances, and after [`merge`](Self::merge) all instances to register at startup.
    instances: Vec<LocalInstance>,
    /// The instances of the configuration file that have not been merged yet.
    configured: Vec<LocalInstance>,
    is_legacy_format: bool,
    /// Whether the previous run failed to save its last changes to instances.
    pub(super) are_files_outdated: bool,
    /// The saved instances that came from the configuration file and are no longer in it.
    pub(super) removed_from_config: Vec<LocalInstance>,
    /// Whether the files with the saved instances were intact.
    pub(super) disk_health: DiskHealth,
    /// A description of each unreadable part of the files with the saved instances.
    pub(super) damage_reports: Vec<String>,
    /// Whether the saved instances are published one by one after the node has started, instead of as part of
    /// the node's initial gossiped state.
    is_publishing_deferred: bool,
    /// Whether Consul checks do not run, because the Consul API is disabled.
    pub(super) are_consul_checks_suspended: bool,
}

impl StartupInstances {
    /// Returns the instances of an agent that has no services and no data directory.
    pub fn none() -> Self {
        Self::new(None, LoadedInstances::default(), Vec::new())
    }

    /// Loads the instances saved in `data_dir`, and resolves their host names and those of the `configured` ones.
    ///
    /// An instance whose host name does not resolve keeps its saved address, if it has one, and the registry
    /// keeps trying. DNS gets at most `dns_patience` for a name that the previous run has looked up.
    pub(crate) async fn load(
        configured: &[LocalInstance],
        data_dir: Option<&Path>,
        dns_patience: Duration,
    ) -> Self {
        let files = data_dir.map(SavedServiceFiles::in_data_dir);
        let mut loaded = files.as_ref().map(SavedServiceFiles::load).unwrap_or_default();
        let mut configured = configured.to_vec();
        // The merge compares addresses, so it has to come after the lookups.
        let resolved = resolve_hostnames(&mut loaded.instances, &mut configured, dns_patience).await;
        Self {
            restart_record_path: data_dir.map(RestartRecord::path_in),
            restart_record: RestartRecord::default().with_resolved(resolved),
            ..Self::new(files, loaded, configured)
        }
    }

    /// Reads the health that the instances had when the agent last ran. `patience` is how long peers
    /// wait for this node.
    pub(crate) fn load_restart_record(&mut self, patience: Duration) {
        if let Some(path) = &self.restart_record_path {
            let resolved = std::mem::take(&mut self.restart_record.resolved);
            self.restart_record = RestartRecord::load(path).with_patience(patience).with_resolved(resolved);
        }
    }

    fn new(
        files: Option<SavedServiceFiles>,
        loaded: LoadedInstances,
        configured: Vec<LocalInstance>,
    ) -> Self {
        let disk_health = loaded.disk_health();
        let LoadedInstances { instances, damage_reports, is_legacy_format, .. } = loaded;
        Self {
            are_files_outdated: files.as_ref().is_some_and(SavedServiceFiles::is_outdated),
            files,
            restart_record_path: None,
            restart_record: RestartRecord::default(),
            instances,
            configured,
            is_legacy_format,
            removed_from_config: Vec::new(),
            disk_health,
            damage_reports,
            is_publishing_deferred: false,
            are_consul_checks_suspended: false,
        }
    }

    /// Corrects the saved instances from the keys that `node` has restored, and merges them with the configured ones.
    pub(crate) fn merge(&mut self, node: &StartingNode<'_>) {
        let are_keys_newer =
            node.has_intact_state() && (self.are_files_outdated || self.disk_health != DiskHealth::Well);
        let published = |instance: &LocalInstance| node.saved_registration(&instance.service, &instance.id);
        let mut saved = std::mem::take(&mut self.instances);
        saved.retain_mut(|instance| {
            !are_keys_newer || instance.follow_newer_key(published(instance).as_ref())
        });
        let saved_keys: BTreeSet<_> = saved.iter().map(LocalInstance::key).collect();
        let unsaved = self.configured.iter_mut().filter(|instance| !saved_keys.contains(&instance.key()));
        for instance in saved.iter_mut().chain(unsaved) {
            if let Some(published) = published(instance) {
                instance.keep_withdrawal(&published);
                if !are_keys_newer || published.expired_ttls().is_some() {
                    self.restart_record.note_expired_ttls(instance, &published);
                }
            }
        }
        let configured = std::mem::take(&mut self.configured);
        (self.instances, self.removed_from_config) =
            merge_saved_and_configured(saved, &configured, unix_time_ms());
        if let Ok(sockets) = ListeningSockets::read() {
            for instance in &mut self.instances {
                instance.observe_listener(node.address().ip(), |address| sockets.observe(address));
            }
        }
    }

    /// Forgets the health of the instances that use the node's address. Call this if that address has changed.
    pub(crate) fn forget_health_at_node_address(&mut self) {
        self.restart_record.forget_node_address();
        for instance in self.instances.iter_mut().filter(|instance| instance.registration.address.is_none()) {
            instance.forget_heartbeats();
        }
    }

    /// Stops the Consul checks that the settings no longer allow: all of them without the Consul API, and otherwise
    /// perhaps the scripts.
    pub(crate) fn restrict_consul_checks(&mut self, serves_consul: bool, allows_scripts: bool) {
        self.are_consul_checks_suspended = !serves_consul;
        for instance in self.instances.iter_mut().filter(|_| serves_consul && !allows_scripts) {
            if let CheckDefinitions::Consul(consul) = &mut instance.checks {
                consul.disable_scripts();
            }
        }
    }

    /// Returns the instances with their checks as they stand now, after the time for which the agent was down.
    pub(super) fn resumed_instances(&self) -> Vec<LocalInstance> {
        let now_ms = unix_time_ms();
        let mut instances = self.instances.clone();
        for instance in &mut instances {
            instance.extend_ttls(&self.restart_record, now_ms);
            instance.expire_overdue_ttl_checks(now_ms, self.is_legacy_format);
            if let CheckDefinitions::Consul(consul) = &mut instance.checks
                && self.are_consul_checks_suspended
            {
                let check_ids: Vec<_> = consul.checks().iter().map(|check| check.id.clone()).collect();
                for id in check_ids {
                    consul.record_check_result(&id, Status::Critical, SUSPENDED_CHECK_OUTPUT, now_ms);
                }
            }
        }
        instances
    }

    /// Removes the saved instances that came from Consul definition files and are no longer in `directory`.
    ///
    /// Also removes all but the first instance with each Consul ID. A crash while an ID moves to another
    /// service leaves both instances, and either is a valid result of that request.
    pub(crate) fn remove_undefined_consul_instances(&mut self, directory: &DefinitionDirectory) {
        let defined = directory.instances(self.instances.iter().filter_map(LocalInstance::consul_instance));
        let mut seen_ids = BTreeSet::new();
        let is_removed = |instance: &LocalInstance| {
            instance.consul_instance().is_some_and(|saved| {
                saved.is_removed_from_files(&defined) || !seen_ids.insert(saved.id().to_owned())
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
    pub(crate) fn initial_registrations(&self) -> Vec<(Label, Label, Registration)> {
        let mut instances = self.resumed_instances();
        instances
            .retain(|instance| !self.is_publishing_deferred || instance.source == RegistrationSource::File);
        let to_registration = |instance: LocalInstance| {
            let (service, id) = instance.key();
            (
                service,
                id,
                InstanceState::restored(instance, &self.restart_record, false, now()).registration(),
            )
        };
        instances.into_iter().map(to_registration).collect()
    }
}

/// Resolves the host names of the `configured` instances and of the `saved` ones that were registered over HTTP.
/// Returns the instances whose names have resolved.
async fn resolve_hostnames(
    saved: &mut [LocalInstance],
    configured: &mut [LocalInstance],
    dns_patience: Duration,
) -> BTreeSet<InstanceKey> {
    let saved_hosts: BTreeMap<_, _> = saved
        .iter()
        .map(|saved| (saved.key(), (saved.hostname.clone(), saved.registration.address)))
        .collect();
    let registered = saved.iter_mut().filter(|saved| saved.source == RegistrationSource::Api);
    let with_hostname = registered.chain(configured).filter(|instance| instance.hostname.is_some());
    let outcomes = join_all(with_hostname.map(|instance| async {
        let (saved_hostname, saved_address) = saved_hosts.get(&instance.key()).cloned().unwrap_or_default();
        let patience = if saved_hostname == instance.hostname { dns_patience } else { Duration::MAX };
        let has_resolved = timeout(patience, instance.resolve_hostname(saved_address)).await == Ok(true);
        // A drain and a heartbeat are about one process, and an instance at another address is another process.
        if saved_address.is_some() && instance.registration.address != saved_address {
            instance.drain_state = None;
            instance.forget_heartbeats();
        }
        has_resolved.then(|| instance.key())
    }));
    outcomes.await.into_iter().flatten().collect()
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
            let previous = saved.remove(position);
            instance.inherit_state_from(&previous, now_ms);
            instance.inherit_listener(&previous);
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
}

#[cfg(test)]
mod tests {
    use tidings::Node;
    use tidings::services::Health;
    use tidings::testing::Network;

    use super::*;
    use crate::services::ServiceRegistry;
    use crate::services::test_instances::{Api, TestCheck};

    #[tokio::test(start_paused = true)]
    async fn ttl_that_ends_while_the_node_starts_is_published() {
        for api in [Api::Native, Api::Consul] {
            let mut instance = api.instance("10.0.0.7", TestCheck::Ttl(60));
            let mut passing = instance.initial_registration();
            passing.health = Health::Passing;
            let (service, id) = instance.key();
            let builder = Node::builder("ann").network(&Network::new());
            let node =
                tidings::internal::builder::start_with_instances(builder, |_| vec![(service, id, passing)])
                    .await
                    .unwrap();
            instance.forget_heartbeats();
            let startup = StartupInstances { instances: vec![instance], ..StartupInstances::none() };
            let _registry = ServiceRegistry::start(node.clone(), startup).await.unwrap();
            assert_eq!(
                node.own_registration("web", "1").await.unwrap().unwrap().health,
                Health::Failing,
                "{api:?}"
            );
        }
    }
}
