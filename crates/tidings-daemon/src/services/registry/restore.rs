//! Starts the registry from the saved instances, and compares them with the keys that the node restored.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::diagnostics::DiskHealth;
use tidings::services::{Health, Registration};
use tidings::{Error, Lifetime, Node};
use tidings_api::text::format_truncated_list;
use tidings_api::time::unix_time_ms;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{InstanceKey, RegistryEntries, ServiceRegistry};
use crate::services::definition::{LocalInstance, RegistrationSource};
use crate::services::detached::DetachedTasks;
use crate::services::remote_checks::serve_check_queries;
use crate::services::saver::BackgroundSaver;
use crate::services::startup::StartupInstances;

/// How often to look whether the key of an instance that lost its check still exists.
const LOST_CHECK_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl ServiceRegistry {
    /// Starts to check the instances that `node` has, and deregisters those that are gone from the agent's file.
    pub async fn start(node: Node, at_start: StartupInstances) -> Result<Arc<Self>, Error> {
        let StartupInstances {
            files: saved,
            instances: mut all,
            removed_from_config: gone,
            disk_health: disk,
            damage_reports: damage,
            is_publishing_deferred: is_deferred,
        } = at_start;
        report_damage(&node, disk, &damage).await?;
        // If the node lost keys too, they say nothing about the saved instances.
        if disk != DiskHealth::Well && node.status().await?.disk == DiskHealth::Well {
            all = reconcile_with_published_keys(&node, all).await?;
        }
        for own in gone {
            node.deregister(own.service.as_str(), own.id.as_str()).await?;
        }
        let registry = Arc::new(Self {
            saver: saved
                .map(|saved| BackgroundSaver::spawn(saved, disk == DiskHealth::Damaged, node.clone())),
            node,
            disk_health_at_start: disk,
            entries: Mutex::default(),
            lost_checks: Mutex::default(),
            detached_tasks: DetachedTasks::default(),
            is_leaving: false.into(),
        });
        let mut entries = registry.entries.lock().await;
        for own in all {
            registry.restore_instance(&mut entries, own, is_deferred).await;
        }
        registry.find_lost_checks(&entries).await?;
        let all =
            entries.iter().map(|(names, entry)| (names.clone(), Some(entry.instance.clone()))).collect();
        let saved = registry.save_changes(all);
        registry.update_warnings(&entries).await;
        drop(entries);
        saved.await;
        tokio::spawn(serve_check_queries(registry.node.clone(), Arc::downgrade(&registry)));
        Ok(registry)
    }

    /// The condition of the whole data directory, given that of the node's own files.
    pub(crate) fn disk_health(&self, of_node: DiskHealth) -> DiskHealth {
        let worst_first = [DiskHealth::Failing, DiskHealth::Damaged, DiskHealth::Recovered];
        worst_first
            .into_iter()
            .find(|health| [of_node, self.disk_health_at_start].contains(health))
            .unwrap_or(of_node)
    }

    async fn restore_instance(
        self: &Arc<Self>,
        entries: &mut RegistryEntries,
        own: LocalInstance,
        needs_publishing: bool,
    ) {
        let results = own.restored_health_state();
        let mut untold = None;
        if needs_publishing {
            untold =
                self.publish_registration(&own.service, &own.id, &own.to_registration(&results)).await.err();
        }
        let delay = match own.ttl().zip(own.heartbeat.filter(|heartbeat| !heartbeat.is_missed())) {
            Some((ttl, heartbeat)) => heartbeat.remaining_ttl(ttl, unix_time_ms()),
            None => own.next_check_delay(&results),
        };
        self.install_entry(entries, own, results, Some(delay)).publish_error =
            untold.map(|error| error.to_string());
    }

    /// Notes the keys that claim a check although there is no such instance. The node marked them as failing when it started.
    async fn find_lost_checks(self: &Arc<Self>, entries: &RegistryEntries) -> Result<(), Error> {
        let state = self.node.state_with_prefix(self.node.name().as_str(), Registration::PREFIX).await?;
        let mut lost = BTreeSet::new();
        for (key, shown) in state.into_iter().flat_map(|state| state.entries) {
            let Some(names) = Registration::parse_key(key.as_str()) else { continue };
            let claims_check =
                Registration::from_value(&shown.value).is_some_and(|key| key.checked == Some(true));
            if claims_check && shown.lifetime == Lifetime::default() && !entries.contains_key(&names) {
                let service = names.0.as_str();
                let id = names.1.as_str();
                tracing::error!(
                    service,
                    id,
                    "the check of an instance is lost: it fails until it is registered again"
                );
                lost.insert(names);
            }
        }
        if !lost.is_empty() {
            *self.lost_checks.lock().await = lost;
            tokio::spawn(poll_lost_checks(Arc::downgrade(self)));
        }
        Ok(())
    }
}

async fn report_damage(node: &Node, disk: DiskHealth, damage: &[String]) -> Result<(), Error> {
    if disk == DiskHealth::Recovered {
        tracing::warn!(
            "`services.journal` ends in the middle of a change. That is normal after a power cut; otherwise check the disk"
        );
    }
    if damage.is_empty() {
        return Ok(());
    }
    let warning = format!(
        "the saved services are damaged ({}), and the files are set aside as `services*.damaged-*`: check the disk, and \
         repeat the registrations that are missing",
        format_truncated_list(damage, 3)
    );
    tracing::error!("{warning}");
    node.set_warnings("damaged services", vec![warning]).await
}

/// Corrects the saved instances by their keys, which reflect the changes that were lost from the journal.
async fn reconcile_with_published_keys(
    node: &Node,
    saved: Vec<LocalInstance>,
) -> Result<Vec<LocalInstance>, Error> {
    let mut current = Vec::new();
    for mut own in saved {
        if own.source == RegistrationSource::Api {
            // Without a key, it was deregistered.
            let Some(key) = published_registration(node, &own.key()).await? else { continue };
            let told = own.initial_registration();
            let has_same_check = key.checked.is_none() || key.checked == told.checked;
            if !has_same_check || (key.address, key.port) != (told.address, told.port) {
                // It was replaced, and only the key of the replacement is left.
                continue;
            }
            own.set_maintenance(key.health == Health::Maintenance);
        }
        current.push(own);
    }
    Ok(current)
}

/// The registration in the node's key for an instance.
pub(super) async fn published_registration(
    node: &Node,
    (service, id): &InstanceKey,
) -> Result<Option<Registration>, Error> {
    let found = node.get(node.name().as_str(), Registration::key(service, id).as_str()).await?;
    Ok(found.and_then(|found| Registration::from_value(&found.value)))
}

/// Withdraws the warning about a lost check if the key is deleted or overwritten without the registry, as by `tidings delete`.
async fn poll_lost_checks(registry: Weak<ServiceRegistry>) -> Result<(), Error> {
    loop {
        sleep(LOST_CHECK_POLL_INTERVAL).await;
        let Some(registry) = registry.upgrade() else { return Ok(()) };
        let lost = registry.lost_checks.lock().await.clone();
        if lost.is_empty() {
            return Ok(());
        }
        for names in lost {
            let key = published_registration(&registry.node, &names).await?;
            if key.is_none_or(|key| key.checked != Some(true) || key.health == Health::Passing) {
                registry.lost_checks.lock().await.remove(&names);
                registry.update_warnings(&*registry.entries.lock().await).await;
            }
        }
    }
}
