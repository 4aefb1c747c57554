//! Starts the registry from the service instances that were saved on disk.
//!
//! The node restores its gossiped keys, including the published registrations, from its own files. If the
//! saved instances are damaged, they are corrected from those registrations. A warning reports each published
//! instance whose health check definition was lost.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::diagnostics::DiskHealth;
use tidings::services::{Health, Registration};
use tidings::{Error, Lifetime, Node};
use tidings_api::text_format::format_truncated_list;
use tidings_api::timestamps::unix_time_ms;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{InstanceKey, RegistryEntries, ServiceRegistry};
use crate::services::background_saver::BackgroundSaver;
use crate::services::definition::{LocalInstance, RegistrationSource};
use crate::services::detached_tasks::DetachedTasks;
use crate::services::remote_check_results::serve_check_queries;
use crate::services::startup_instances::StartupInstances;

/// How often to poll the gossiped registration of an instance whose health check definition was lost from
/// disk. The status warning about the loss is withdrawn once that registration is deleted or replaced.
const LOST_CHECK_DEFINITION_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl ServiceRegistry {
    /// Creates the registry, starts the health checks of the instances in `startup`, and deregisters the
    /// instances that were removed from the configuration file.
    pub async fn start(node: Node, startup: StartupInstances) -> Result<Arc<Self>, Error> {
        let StartupInstances {
            files,
            mut instances,
            removed_from_config,
            disk_health,
            damage_reports,
            is_publishing_deferred,
        } = startup;
        report_damaged_files(&node, disk_health, &damage_reports).await?;
        // If the node's own files are damaged too, its keys can't be used to correct the saved instances.
        if disk_health != DiskHealth::Well && node.status().await?.disk == DiskHealth::Well {
            instances = reconcile_with_published_registrations(&node, instances).await?;
        }
        for instance in removed_from_config {
            node.deregister(instance.service.as_str(), instance.id.as_str()).await?;
        }
        let registry = Arc::new(Self {
            saver: files
                .map(|files| BackgroundSaver::spawn(files, disk_health == DiskHealth::Damaged, node.clone())),
            node,
            disk_health_at_start: disk_health,
            entries: Mutex::default(),
            instances_missing_check_definition: Mutex::default(),
            detached_tasks: DetachedTasks::default(),
            is_leaving: false.into(),
        });
        let mut entries = registry.entries.lock().await;
        for instance in instances {
            registry.restore_instance(&mut entries, instance, is_publishing_deferred).await;
        }
        registry.record_missing_check_definitions(&entries).await?;
        let changes = entries
            .iter()
            .map(|(instance_key, entry)| (instance_key.clone(), Some(entry.instance.clone())))
            .collect();
        let pending_save = registry.save_changes(changes);
        registry.update_warnings(&entries).await;
        drop(entries);
        pending_save.await;
        tokio::spawn(serve_check_queries(registry.node.clone(), Arc::downgrade(&registry)));
        Ok(registry)
    }

    /// Returns the health of the whole data directory: the worse of `node_disk_health` and the state of the
    /// saved services at startup.
    pub(crate) fn disk_health(&self, node_disk_health: DiskHealth) -> DiskHealth {
        let worst_first = [DiskHealth::Failing, DiskHealth::Damaged, DiskHealth::Recovered];
        worst_first
            .into_iter()
            .find(|health| [node_disk_health, self.disk_health_at_start].contains(health))
            .unwrap_or(node_disk_health)
    }

    async fn restore_instance(
        self: &Arc<Self>,
        entries: &mut RegistryEntries,
        instance: LocalInstance,
        needs_publishing: bool,
    ) {
        let health_state = instance.restored_health_state();
        let publish_error = if needs_publishing {
            let registration = instance.to_registration(&health_state);
            self.publish_registration(&instance.service, &instance.id, &registration).await.err()
        } else {
            None
        };
        let delay = match instance
            .ttl()
            .zip(instance.last_ttl_heartbeat.filter(|heartbeat| !heartbeat.is_missed()))
        {
            Some((ttl, heartbeat)) => heartbeat.remaining_ttl(ttl, unix_time_ms()),
            None => instance.next_check_delay(&health_state),
        };
        self.insert_and_start_entry(entries, instance, health_state, Some(delay)).publish_error =
            publish_error.map(|error| error.to_string());
    }

    /// Records the instances whose health check definition was lost. Such an instance is published as having
    /// a health check, but has no entry in the registry. The node already marked these instances as failing
    /// when it started.
    async fn record_missing_check_definitions(
        self: &Arc<Self>,
        entries: &RegistryEntries,
    ) -> Result<(), Error> {
        let state = self.node.state_with_prefix(self.node.name().as_str(), Registration::PREFIX).await?;
        let mut lost_checks = BTreeSet::new();
        for (key, stored) in state.into_iter().flat_map(|state| state.entries) {
            let Some(instance_key) = Registration::parse_key(key.as_str()) else { continue };
            let claims_check = Registration::from_value(&stored.value)
                .is_some_and(|registration| registration.checked == Some(true));
            if claims_check && stored.lifetime == Lifetime::default() && !entries.contains_key(&instance_key)
            {
                let service = instance_key.0.as_str();
                let id = instance_key.1.as_str();
                tracing::error!(
                    service,
                    id,
                    "a service instance's saved health check was lost, so the instance is failing \
                     until it is registered again"
                );
                lost_checks.insert(instance_key);
            }
        }
        if !lost_checks.is_empty() {
            *self.instances_missing_check_definition.lock().await = lost_checks;
            tokio::spawn(poll_instances_missing_checks(Arc::downgrade(self)));
        }
        Ok(())
    }
}

async fn report_damaged_files(
    node: &Node,
    disk_health: DiskHealth,
    damage_reports: &[String],
) -> Result<(), Error> {
    if disk_health == DiskHealth::Recovered {
        tracing::warn!(
            "the last change in the file `services.journal` is incomplete. This is normal after a \
             power cut; otherwise, check the disk"
        );
    }
    if damage_reports.is_empty() {
        return Ok(());
    }
    let warning = format!(
        "the saved service registrations are damaged ({}), and the damaged files are kept in the \
         data directory as `services*.damaged-*`: check the disk, and register any missing \
         instances again",
        format_truncated_list(damage_reports, 3)
    );
    tracing::error!("{warning}");
    node.set_warnings("damaged services", vec![warning]).await
}

/// Corrects `saved_instances` against the node's gossiped registrations, which still reflect any changes that
/// were lost from the on-disk journal of instances.
///
/// Drops the instances that were deregistered or replaced, and restores the maintenance mode of the rest.
/// Instances from the configuration file are left unchanged.
async fn reconcile_with_published_registrations(
    node: &Node,
    saved_instances: Vec<LocalInstance>,
) -> Result<Vec<LocalInstance>, Error> {
    let mut reconciled = Vec::new();
    for mut instance in saved_instances {
        if instance.source == RegistrationSource::Api {
            // An instance without a key was deregistered.
            let Some(published) = published_registration(node, &instance.key()).await? else { continue };
            let expected_registration = instance.initial_registration();
            let has_same_check =
                published.checked.is_none() || published.checked == expected_registration.checked;
            if !has_same_check
                || (published.address, published.port)
                    != (expected_registration.address, expected_registration.port)
            {
                // The instance was replaced, and only the key of the replacement survived.
                continue;
            }
            instance.set_maintenance(published.health == Health::Maintenance);
        }
        reconciled.push(instance);
    }
    Ok(reconciled)
}

/// Returns the registration that the node currently publishes for an instance, disregarding node maintenance,
/// or `None` if the instance is not published.
pub(super) async fn published_registration(
    node: &Node,
    (service, id): &InstanceKey,
) -> Result<Option<Registration>, Error> {
    node.own_registration(service.as_str(), id.as_str()).await
}

/// Polls the instances whose health check definition was lost. Withdraws the warning about an instance once
/// its gossiped key is deleted or overwritten outside the registry, for example by `tidings delete`. Ends
/// when no such instances remain.
async fn poll_instances_missing_checks(registry: Weak<ServiceRegistry>) -> Result<(), Error> {
    loop {
        sleep(LOST_CHECK_DEFINITION_POLL_INTERVAL).await;
        let Some(registry) = registry.upgrade() else { return Ok(()) };
        let lost_checks = registry.instances_missing_check_definition.lock().await.clone();
        if lost_checks.is_empty() {
            return Ok(());
        }
        for instance_key in lost_checks {
            let published = published_registration(&registry.node, &instance_key).await?;
            if published.is_none_or(|published| {
                published.checked != Some(true) || published.health == Health::Passing
            }) {
                registry.instances_missing_check_definition.lock().await.remove(&instance_key);
                registry.update_warnings(&*registry.entries.lock().await).await;
            }
        }
    }
}
