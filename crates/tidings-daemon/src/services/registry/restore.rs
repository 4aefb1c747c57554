//! Starts the registry from the service instances that were saved on disk.
//!
//! The node restores its gossiped keys, including the published registrations, from its own files. A warning
//! reports each published instance whose health check definition was lost.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidings::diagnostics::DiskHealth;
use tidings::services::{Health, Registration};
use tidings::{Error, Lifetime, Node};
use tidings_api::text_format::format_truncated_list;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::ServiceRegistry;
use super::change::{Change, IfRefused};
use super::record_keeper::RecordKeeper;
use crate::services::background_saver::BackgroundSaver;
use crate::services::detached_tasks::DetachedTasks;
use crate::services::instance::{Effects, InstanceState};
use crate::services::local_instance::{InstanceKey, LocalInstance};
use crate::services::remote_check_results::serve_check_queries;
use crate::services::restart_record::RestartRecord;
use crate::services::scheduler::{Scheduler, now};
use crate::services::startup_instances::StartupInstances;

/// How often to poll the gossiped registration of an instance whose health check definition was lost from
/// disk. The status warning about the loss is withdrawn once that registration is deleted or replaced.
const LOST_CHECK_DEFINITION_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between starting the Consul checks of one restored instance and those of the next. The delay is
/// shortened if necessary, so that all checks start within [`STARTUP_STAGGER_WINDOW`].
const STARTUP_STAGGER_STEP: Duration = Duration::from_millis(5);
const STARTUP_STAGGER_WINDOW: Duration = Duration::from_secs(5);

impl ServiceRegistry {
    /// Creates the registry, starts the health checks of the instances in `startup`, and deregisters the
    /// instances that were removed from the configuration file.
    pub fn start(node: Node, startup: StartupInstances) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        Box::pin(async move {
            let instances = startup.resumed_instances();
            let StartupInstances {
                files,
                restart_record_path,
                restart_record,
                are_files_outdated,
                removed_from_config,
                disk_health,
                damage_reports,
                are_consul_checks_suspended,
                ..
            } = startup;
            report_damaged_files(&node, disk_health, &damage_reports).await?;
            if are_files_outdated {
                tracing::warn!(
                    "the previous run could not save its last changes to services, so they were restored from the \
                 node's keys: repeat any recent changes to health checks"
                );
            }
            for instance in removed_from_config {
                node.deregister(instance.service.as_str(), instance.id.as_str()).await?;
            }
            let registry = Arc::new(Self {
                saver: files.map(|files| {
                    BackgroundSaver::spawn(files, disk_health == DiskHealth::Damaged, node.clone())
                }),
                scheduler: Scheduler::new(node.clone()),
                node,
                record_keeper: restart_record_path.map(RecordKeeper::new),
                disk_health_at_start: disk_health,
                entries: Mutex::default(),
                detached_tasks: DetachedTasks::default(),
            });
            registry.follow_node_maintenance().await?;
            let mut change = registry.begin_change().await;
            change.restore_instances(instances, &restart_record, are_consul_checks_suspended).await?;
            if change.record_missing_check_definitions(&registry.node).await? {
                tokio::spawn(poll_instances_missing_checks(Arc::downgrade(&registry)));
            }
            change.finish().await;
            registry.keep_restart_record();
            tokio::spawn(serve_check_queries(registry.node.clone(), Arc::downgrade(&registry)));
            Ok(registry)
        })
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
}

impl Change<'_> {
    async fn restore_instances(
        &mut self,
        instances: Vec<LocalInstance>,
        restart_record: &RestartRecord,
        are_consul_checks_suspended: bool,
    ) -> Result<(), Error> {
        self.save(instances.iter().map(|instance| (instance.key(), Some(instance.clone()))).collect());
        let consul_count = instances.iter().filter_map(LocalInstance::consul_instance).count();
        let stagger_step = STARTUP_STAGGER_STEP
            .min(STARTUP_STAGGER_WINDOW / u32::try_from(consul_count).unwrap_or(u32::MAX).max(1));
        let mut consul_delay = Duration::ZERO;
        for instance in instances {
            let mut state =
                InstanceState::restored(instance, restart_record, self.entries.is_node_in_maintenance, now());
            if state.consul_instance().is_some() {
                state
                    .start_consul_checks_after((!are_consul_checks_suspended).then_some(consul_delay), now());
                consul_delay += stagger_step;
            }
            // A TTL may have run out since the node started with this instance. An unchanged key is not written.
            self.commit(state, Effects { should_publish: true, ..Effects::default() }, IfRefused::Retry)
                .await?;
        }
        Ok(())
    }

    /// Records the instances whose health check definition was lost. Such an instance is published as having
    /// a health check, but has no entry in the registry. The node already marked these instances as failing
    /// when it started. Returns whether there are any.
    async fn record_missing_check_definitions(&mut self, node: &Node) -> Result<bool, Error> {
        let state = node.state_with_prefix(node.name().as_str(), Registration::PREFIX).await?;
        for (key, stored) in state.into_iter().flat_map(|state| state.entries) {
            let Some(instance_key) = Registration::parse_key(key.as_str()) else { continue };
            let claims_check = Registration::from_value(&stored.value)
                .is_some_and(|registration| registration.checked == Some(true));
            if claims_check
                && stored.lifetime == Lifetime::default()
                && self.entries.get(&instance_key).is_none()
            {
                let service = instance_key.0.as_str();
                let id = instance_key.1.as_str();
                tracing::error!(
                    service,
                    id,
                    "a service instance's saved health check was lost, so the instance is failing \
                     until it is registered again"
                );
                self.entries.record_lost_check(instance_key);
            }
        }
        self.update_warnings().await;
        Ok(!self.entries.lost_checks().is_empty())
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

/// Returns the registration that the node currently publishes for an instance, disregarding node maintenance,
/// or `None` if the instance is not published.
async fn published_registration(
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
        let lost_checks = registry.entries.lock().await.lost_checks().clone();
        if lost_checks.is_empty() {
            return Ok(());
        }
        for instance_key in lost_checks {
            let published = published_registration(&registry.node, &instance_key).await?;
            if published.is_none_or(|published| {
                published.checked != Some(true) || published.health == Health::Passing
            }) {
                let mut change = registry.begin_change().await;
                change.entries.forget_lost_check(&instance_key);
                change.update_warnings().await;
            }
        }
    }
}
