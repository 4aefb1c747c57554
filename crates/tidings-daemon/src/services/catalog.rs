//! The agent's view of the service instances of all nodes.
//!
//! The HTTP API and the DNS server share one catalog. It wraps the library's [`Directory`], refuses to answer
//! until the node is ready, notifies blocking queries of changes, and caches load balancers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use tidings::services::{Balancer, BalancingStrategy, Directory, Instance, Label, Services, ZonePreference};
use tidings::{Error, Node};
use tokio::sync::watch;

/// The tags, node and zone that restrict which instances of a service a lookup may return.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct InstanceFilter {
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) node: Option<String>,
    pub(crate) zone_preference: ZonePreference,
}

impl InstanceFilter {
    pub(crate) fn matches(&self, instance: &Instance) -> bool {
        instance.has_tags(&self.tags)
            && self.node.as_deref().is_none_or(|node| instance.node.as_str() == node)
    }
}

/// The reason why this agent can't answer a lookup yet.
///
/// This must not be reported as an empty result, because clients would then drop instances that are running.
#[derive(Debug)]
pub enum NotReadyError {
    /// The node has not joined its cluster.
    NotJoined,
    /// Some node has marked this service as pending, because it is still discovering the instances.
    ServiceDiscoveryPending(Label),
    NodeFailed(Error),
}

impl NotReadyError {
    /// Returns the reason why `directory` can't list the instances of `service`.
    pub(crate) fn from_directory(directory: &Directory, service: Option<&Label>) -> Self {
        match service {
            Some(service) if directory.is_pending(service) => Self::ServiceDiscoveryPending(service.clone()),
            _ => Self::NotJoined,
        }
    }
}

/// The service instances of all nodes, as far as this agent knows them.
#[derive(Debug)]
pub struct ServiceCatalog {
    node: Node,
    /// The time from which the node counts as ready even if it has not joined a cluster. If this is unset,
    /// the node is only ready once it has joined.
    ready_without_join_at: OnceLock<Instant>,
    services: tokio::sync::Mutex<Option<Services>>,
    /// Notifies subscribers whenever instances change.
    instance_change_sender: watch::Sender<()>,
    is_change_notifier_running: Mutex<bool>,
    balancers: tokio::sync::Mutex<BTreeMap<(Label, BalancingStrategy, InstanceFilter), Balancer>>,
}

/// The maximum number of cached balancers. When the cache is full, it is cleared.
const MAX_CACHED_BALANCERS: usize = 1_000;

impl ServiceCatalog {
    pub fn new(node: Node) -> Arc<Self> {
        let services = tokio::sync::Mutex::default();
        let balancers = tokio::sync::Mutex::default();
        let change_sender = watch::Sender::new(());
        let is_watcher_running = Mutex::new(false);
        let ready_alone_at = OnceLock::new();
        Arc::new(Self {
            node,
            ready_without_join_at: ready_alone_at,
            services,
            instance_change_sender: change_sender,
            is_change_notifier_running: is_watcher_running,
            balancers,
        })
    }

    /// Sets the time from which the node counts as ready even if it has not joined a cluster.
    pub(crate) fn set_ready_without_join_at(&self, ready_at: Instant) {
        // This is called once at startup, so the value can't be set already.
        let _ = self.ready_without_join_at.set(ready_at);
    }

    /// Returns the service directory, provided that the node is ready to answer lookups.
    ///
    /// The node is ready once it has joined its cluster. It is also ready after `ready_without_join_at`,
    /// unless it has found its cluster and is still joining.
    pub(crate) async fn directory_if_ready(&self) -> Result<Arc<Directory>, NotReadyError> {
        let directory = self.current_directory().await?;
        if directory.has_joined() {
            return Ok(directory);
        }
        let has_waited = self.ready_without_join_at.get().is_some_and(|ready_at| Instant::now() >= *ready_at);
        if !has_waited || self.node.status().await?.joining {
            return Err(NotReadyError::NotJoined);
        }
        // Read the directory again, because the node may have joined in the meantime.
        Ok(self.current_directory().await?)
    }

    /// Returns an error unless the node is ready: it has joined its cluster, or has passed
    /// `ready_without_join_at` without finding the cluster.
    #[cfg(feature = "consul")]
    pub(crate) async fn ensure_ready(&self) -> Result<(), NotReadyError> {
        self.directory_if_ready().await.map(drop)
    }

    /// Returns an error unless the node has joined its cluster. Until then, the node can't tell whether
    /// something does not exist or is merely unknown.
    pub(crate) async fn ensure_joined(&self) -> Result<(), NotReadyError> {
        if self.current_directory().await?.has_joined() { Ok(()) } else { Err(NotReadyError::NotJoined) }
    }

    /// Returns the instances that the node knows, including its own. The list may be incomplete until the
    /// node has joined.
    pub(crate) async fn known_instances(&self) -> Result<Arc<[Instance]>, Error> {
        Ok(Arc::clone(self.current_directory().await?.instances()))
    }

    /// Returns the current service directory without checking readiness, so it may be incomplete.
    pub(crate) async fn current_directory(&self) -> Result<Arc<Directory>, Error> {
        let mut services = self.services.lock().await;
        let services = match &mut *services {
            Some(services) => services,
            none => none.insert(self.node.services().await?),
        };
        services.directory().await
    }

    /// Returns a receiver that is notified whenever instances change. The task that watches for changes runs
    /// only while there are receivers.
    pub(crate) fn subscribe_to_changes(self: &Arc<Self>) -> watch::Receiver<()> {
        let receiver = self.instance_change_sender.subscribe();
        let mut is_watcher_running =
            self.is_change_notifier_running.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_watcher_running {
            *is_watcher_running = true;
            tokio::spawn(Arc::clone(self).notify_subscribers_of_changes());
        }
        receiver
    }

    async fn notify_subscribers_of_changes(self: Arc<Self>) {
        let mut services = self.node.services().await.ok();
        // Something may have changed before this task began to watch.
        self.instance_change_sender.send_replace(());
        while let Some(subscription) = &mut services {
            tokio::select! {
                changed = subscription.changed() => {
                    if changed.is_err() {
                        services = None;
                    }
                    self.instance_change_sender.send_replace(());
                }
                () = self.instance_change_sender.closed() => {
                    let mut is_watcher_running = self.is_change_notifier_running.lock().unwrap_or_else(PoisonError::into_inner);
                    if self.instance_change_sender.receiver_count() == 0 {
                        *is_watcher_running = false;
                        return;
                    }
                }
            }
        }
        *self.is_change_notifier_running.lock().unwrap_or_else(PoisonError::into_inner) = false;
    }

    /// Returns the load balancer for a service, strategy and filter, and creates it if necessary.
    ///
    /// Balancers are cached between requests, because each choice of an instance depends on the earlier
    /// choices.
    pub(crate) async fn cached_balancer(
        &self,
        service: &Label,
        strategy: BalancingStrategy,
        filter: InstanceFilter,
    ) -> Result<Balancer, Error> {
        let mut balancers = self.balancers.lock().await;
        let cache_key = (service.clone(), strategy, filter.clone());
        if let Some(balancer) = balancers.get(&cache_key) {
            return Ok(balancer.clone());
        }
        if balancers.len() >= MAX_CACHED_BALANCERS {
            balancers.clear();
        }
        let zone_preference = filter.zone_preference.clone();
        let matches_filter = move |instance: &Instance| filter.matches(instance);
        let balancer = self
            .node
            .balancer_with_filter(service.as_str(), strategy, matches_filter)
            .await?
            .with_zone_preference(zone_preference);
        balancers.insert(cache_key, balancer.clone());
        Ok(balancer)
    }
}

impl From<Error> for NotReadyError {
    fn from(error: Error) -> Self {
        Self::NodeFailed(error)
    }
}
