//! The agent's view of the service instances of all nodes.
//!
//! The HTTP API, the DNS server and the Consul API share one catalog. It wraps the library's [`Directory`]
//! and [`Membership`], whose [`LookupState`] says whether the node is cut off. The catalog alone decides when
//! the agent refuses lookups, because it is starting or stopping. It also notifies blocking queries of
//! changes, and caches load balancers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tidings::services::{
    Balancer, BalancingStrategy, Directory, Instance, Label, LookupState, Membership, Services,
    ZonePreference,
};
use tidings::{Error, Node};
use tokio::sync::watch;
use tokio::time::sleep;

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

    /// Like [`matches`](Self::matches), but also requires the zone, which `directory` knows.
    pub(crate) fn matches_in(&self, directory: &Directory, instance: &Instance) -> bool {
        self.matches(instance) && directory.matches_zone(instance, &self.zone_preference)
    }
}

/// The reason why this agent can't answer a lookup.
///
/// This must not be reported as an empty result, because clients would then drop instances that are running.
#[derive(Debug)]
pub enum NotReadyError {
    /// The node has not joined its cluster.
    NotJoined,
    /// Some node has marked this service as pending, because it is still discovering the instances.
    ServiceDiscoveryPending(Label),
    /// The node has been asked to leave its cluster.
    Leaving,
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
    /// Whether the node has been asked to leave. This is set before the node drains its instances, and so
    /// before the [`LookupState`] shows it.
    is_leaving: watch::Sender<bool>,
    services: tokio::sync::Mutex<Option<Services>>,
    /// Notifies subscribers whenever instances change.
    instance_change_sender: watch::Sender<()>,
    is_change_notifier_running: Mutex<bool>,
    balancers: tokio::sync::Mutex<BTreeMap<(Label, BalancingStrategy, InstanceFilter), Balancer>>,
}

/// The maximum number of cached balancers. When the cache is full, it is cleared.
const MAX_CACHED_BALANCERS: usize = 1_000;
/// How often blocking queries look for changes that no event reports, such as a node that falls silent.
const SILENT_CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(250);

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
            is_leaving: watch::Sender::new(false),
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

    /// Makes all later lookups fail. Returns whether that was the case already.
    pub(crate) fn begin_leaving(&self) -> bool {
        self.is_leaving.send_replace(true)
    }

    pub(crate) fn is_leaving(&self) -> bool {
        *self.is_leaving.borrow()
    }

    pub(crate) async fn wait_until_leaving(&self) {
        // The wait cannot fail, because `self` holds the sender.
        let _ = self.is_leaving.subscribe().wait_for(|is_leaving| *is_leaving).await;
    }

    /// Returns whether the node has finished starting. That is so once it has joined its cluster, and also
    /// after `ready_without_join_at`, unless it has found its cluster and is still joining.
    pub(crate) async fn is_ready(&self) -> Result<bool, Error> {
        let has_waited = self.ready_without_join_at.get().is_some_and(|ready_at| Instant::now() >= *ready_at);
        let status = self.node.status().await?;
        Ok(status.joined || has_waited && !status.joining)
    }

    /// Returns the service directory, unless the agent is starting or stopping. The directory of an agent
    /// that became [ready](Self::is_ready) without joining is incomplete.
    pub(crate) async fn directory_if_ready(&self) -> Result<Arc<Directory>, NotReadyError> {
        let directory = self.directory_unless_stopping().await?;
        if directory.has_joined() {
            return Ok(directory);
        }
        if !self.is_ready().await? {
            return Err(NotReadyError::NotJoined);
        }
        // Read the directory again, because the node may have joined in the meantime.
        self.directory_unless_stopping().await
    }

    /// Returns the service directory if it covers the whole cluster. Until the node has joined, it can't tell
    /// whether something does not exist or is merely unknown.
    pub(crate) async fn directory_if_joined(&self) -> Result<Arc<Directory>, NotReadyError> {
        let directory = self.directory_unless_stopping().await?;
        if directory.has_joined() { Ok(directory) } else { Err(NotReadyError::NotJoined) }
    }

    /// Returns the service directory even while the agent is starting, when it has at least the node's own
    /// instances.
    pub(crate) async fn directory_unless_stopping(&self) -> Result<Arc<Directory>, NotReadyError> {
        let directory = self.current_directory().await?;
        self.refuse_if_stopping(directory.membership())?;
        Ok(directory)
    }

    /// Returns the nodes, unless the agent is starting or stopping. Unlike the directory's copy, they are not
    /// cached, and so have their latest weights and zones.
    pub(crate) async fn membership_if_ready(&self) -> Result<Membership, NotReadyError> {
        self.directory_if_ready().await?;
        let membership = self.node.membership().await?;
        self.refuse_if_stopping(&membership)?;
        Ok(membership)
    }

    /// Must be called after the data for a response has been read, because leaving may empty that data at any
    /// time.
    fn refuse_if_stopping(&self, membership: &Membership) -> Result<(), NotReadyError> {
        if self.is_leaving() || membership.state() == LookupState::Stopping {
            return Err(NotReadyError::Leaving);
        }
        Ok(())
    }

    /// Returns the instances that the node knows, including its own. The list may be incomplete until the
    /// node has joined.
    pub(crate) async fn known_instances(&self) -> Result<Arc<[Instance]>, Error> {
        Ok(Arc::clone(self.current_directory().await?.instances()))
    }

    /// Returns the current service directory whatever the agent's state, so it is not fit for lookups.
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
        let mut announced: Option<Arc<Directory>> = None;
        while let Some(subscription) = &mut services {
            // Subscribers read the shared directory, so that is the one whose changes they must hear of. The
            // first notification covers changes from before this task began.
            let directory = self.current_directory().await.ok();
            let is_unchanged = directory.as_ref().zip(announced.as_ref()).is_some_and(|(new, old)| {
                Arc::ptr_eq(new, old) || new.membership() == old.membership() && new.has_same_instances(old)
            });
            if !is_unchanged {
                self.instance_change_sender.send_replace(());
            }
            announced = directory;
            tokio::select! {
                changed = subscription.changed() => {
                    if changed.is_err() {
                        services = None;
                    }
                }
                () = sleep(SILENT_CHANGE_POLL_INTERVAL) => {}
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
        self.instance_change_sender.send_replace(());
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
