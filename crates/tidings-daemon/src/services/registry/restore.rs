//! Starts the registry from the saved instances, and compares them with the keys that the node restored.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::{DiskHealth, Error, Health, Lifetime, Node, Registration};
use tidings_api::text::some;
use tidings_api::time::wall;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{Entries, Names, Registry};
use crate::services::checks::answer;
use crate::services::detached::DetachedTasks;
use crate::services::saver::Saver;
use crate::services::startup::AtStart;
use crate::services::wanted::{Own, Source};

/// How often to look whether the key of an instance that lost its check still exists.
const LOST_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Registry {
    /// Starts to check the instances that `node` has, and deregisters those that are gone from the agent's file.
    pub async fn start(node: Node, at_start: AtStart) -> Result<Arc<Self>, Error> {
        let AtStart { saved, mut all, gone, disk, damage, is_deferred } = at_start;
        report_damage(&node, disk, &damage).await?;
        // If the node lost keys too, they say nothing about the saved instances.
        if disk != DiskHealth::Well && node.status().await?.disk == DiskHealth::Well {
            all = reconcile(&node, all).await?;
        }
        for own in gone {
            node.deregister(own.service.as_str(), own.id.as_str()).await?;
        }
        let registry = Arc::new(Self {
            saver: saved.map(|saved| Saver::begin(saved, disk == DiskHealth::Damaged, node.clone())),
            node,
            disk,
            entries: Mutex::default(),
            lost_checks: Mutex::default(),
            changes: DetachedTasks::default(),
            has_retired: false.into(),
        });
        let mut entries = registry.entries.lock().await;
        for own in all {
            registry.restore(&mut entries, own, is_deferred).await;
        }
        registry.find_lost_checks(&entries).await?;
        let all = entries.iter().map(|(names, entry)| (names.clone(), Some(entry.own.clone()))).collect();
        let saved = registry.save_all(all);
        registry.report(&entries).await;
        drop(entries);
        saved.await;
        tokio::spawn(answer(registry.node.clone(), Arc::downgrade(&registry)));
        Ok(registry)
    }

    /// The condition of the whole data directory, given that of the node's own files.
    pub(crate) fn disk_health(&self, of_node: DiskHealth) -> DiskHealth {
        let worst_first = [DiskHealth::Failing, DiskHealth::Damaged, DiskHealth::Recovered];
        worst_first.into_iter().find(|health| [of_node, self.disk].contains(health)).unwrap_or(of_node)
    }

    async fn restore(self: &Arc<Self>, entries: &mut Entries, own: Own, needs_publishing: bool) {
        let results = own.restored_results();
        let mut untold = None;
        if needs_publishing {
            untold = self.tell(&own.service, &own.id, &own.told(&results)).await.err();
        }
        let delay = match own.ttl().zip(own.heartbeat.filter(|heartbeat| !heartbeat.is_missed())) {
            Some((ttl, heartbeat)) => heartbeat.remaining(ttl, wall()),
            None => own.delay_after(&results),
        };
        self.install(entries, own, results, Some(delay)).untold = untold.map(|error| error.to_string());
    }

    /// Notes the keys that claim a check although there is no such instance. The node marked them as failing when it started.
    async fn find_lost_checks(self: &Arc<Self>, entries: &Entries) -> Result<(), Error> {
        let state = self.node.state_under(self.node.name().as_str(), Registration::PREFIX).await?;
        let mut lost = BTreeSet::new();
        for (key, shown) in state.into_iter().flat_map(|state| state.entries) {
            let Some(names) = Registration::labels(key.as_str()) else { continue };
            let claims_check = Registration::read(&shown.value).is_some_and(|key| key.checked == Some(true));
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
            tokio::spawn(follow_lost_checks(Arc::downgrade(self)));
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
        some(damage, 3)
    );
    tracing::error!("{warning}");
    node.warn("damaged services", vec![warning]).await
}

/// Corrects the saved instances by their keys, which reflect the changes that were lost from the journal.
async fn reconcile(node: &Node, saved: Vec<Own>) -> Result<Vec<Own>, Error> {
    let mut current = Vec::new();
    for mut own in saved {
        if own.source == Source::Api {
            // Without a key, it was deregistered.
            let Some(key) = published(node, &own.names()).await? else { continue };
            let told = own.first_told();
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
pub(super) async fn published(node: &Node, (service, id): &Names) -> Result<Option<Registration>, Error> {
    let found = node.get(node.name().as_str(), Registration::key(service, id).as_str()).await?;
    Ok(found.and_then(|found| Registration::read(&found.value)))
}

/// Withdraws the warning about a lost check if the key is deleted or overwritten without the registry, as by `tidings delete`.
async fn follow_lost_checks(registry: Weak<Registry>) -> Result<(), Error> {
    loop {
        sleep(LOST_POLL_INTERVAL).await;
        let Some(registry) = registry.upgrade() else { return Ok(()) };
        let lost = registry.lost_checks.lock().await.clone();
        if lost.is_empty() {
            return Ok(());
        }
        for names in lost {
            let key = published(&registry.node, &names).await?;
            if key.is_none_or(|key| key.checked != Some(true) || key.health == Health::Passing) {
                registry.lost_checks.lock().await.remove(&names);
                registry.report(&*registry.entries.lock().await).await;
            }
        }
    }
}
