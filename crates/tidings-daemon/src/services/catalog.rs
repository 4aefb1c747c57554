//! The agent's view of the service instances of all nodes.
//!
//! The HTTP API, the DNS server and the Consul API share one catalog. It wraps the library's [`Directory`]
//! and [`Membership`], whose [`LookupState`] says whether the node is cut off. The catalog alone decides when
//! the agent refuses lookups, because it is starting or stopping. It also notifies blocking queries of
//! changes, and caches load balancers.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use tidings::internal::{
    DirectoryReader, DirectorySubscription, LifeCycleStatus, life_cycle, status_without_digest,
};
use tidings::services::{
    Balancer, BalancingStrategy, Directory, Instance, Label, LookupState, Membership, ServiceName,
    ZonePreference,
};
use tidings::{Error, Node};
use tokio::sync::{Mutex, OnceCell, watch};

use crate::services::balancer_cache::BalancerCache;

/// The tags, node and zone that restrict which instances of a service a lookup may return.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct InstanceFilter {
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) node: Option<String>,
    pub(crate) zone_preference: ZonePreference,
    /// Whether the client is on another machine, where a loopback address would lead to itself.
    pub(crate) excludes_loopback: bool,
}

impl InstanceFilter {
    pub(crate) fn matches(&self, instance: &Instance) -> bool {
        instance.has_tags(&self.tags)
            && !(self.excludes_loopback && instance.address.ip().to_canonical().is_loopback())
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

/// How long a node that is in contact and misses nobody is assumed to stay so. A busy client then rarely waits for it.
const LIFE_CYCLE_CACHE_TIME: Duration = Duration::from_millis(250);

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
    /// The time is that of the wall clock, because an `Instant` stands still while the machine is suspended.
    cached_life_cycle: Mutex<Option<(SystemTime, LifeCycleStatus)>>,
    reader: OnceCell<DirectoryReader>,
    balancers: Mutex<BalancerCache<(ServiceName, BalancingStrategy, InstanceFilter), Balancer>>,
}

impl ServiceCatalog {
    pub fn new(node: Node) -> Arc<Self> {
        Arc::new(Self {
            node,
            ready_without_join_at: OnceLock::new(),
            is_leaving: watch::Sender::new(false),
            cached_life_cycle: Mutex::new(None),
            reader: OnceCell::new(),
            balancers: Mutex::new(BalancerCache::new()),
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
        let status = status_without_digest(&self.node).await?;
        Ok(status.joined || has_waited && !status.joining)
    }

    pub(crate) async fn life_cycle(&self) -> Result<LifeCycleStatus, Error> {
        let mut cached = self.cached_life_cycle.lock().await;
        if let Some((at, status)) = &*cached
            && at.elapsed().is_ok_and(|age| age < LIFE_CYCLE_CACHE_TIME)
        {
            return Ok(status.clone());
        }
        let status = life_cycle(&self.node).await?;
        *cached =
            (status.is_complete() && status.is_in_contact()).then(|| (SystemTime::now(), status.clone()));
        Ok(status)
    }

    /// Returns whether the node was cut off in its latest gossip round. Only the first call waits for the driver.
    pub(crate) async fn was_cut_off(&self) -> Result<bool, Error> {
        Ok(self.reader().await?.was_cut_off())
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

    async fn reader(&self) -> Result<&DirectoryReader, Error> {
        self.reader.get_or_try_init(|| DirectoryReader::new(&self.node)).await
    }

    /// Returns the current service directory whatever the agent's state, so it is not fit for lookups.
    pub(crate) async fn current_directory(&self) -> Result<Arc<Directory>, Error> {
        self.reader().await?.directory().await
    }

    /// Subscribes to the changes of `service`, or of all services if it is `None`.
    pub(crate) async fn subscribe(&self, service: Option<&Label>) -> Result<DirectorySubscription, Error> {
        Ok(self.reader().await?.subscribe(service.cloned()))
    }

    /// Returns the load balancer for a service, strategy and filter, and creates it if necessary.
    ///
    /// Balancers are cached between requests, because each choice of an instance depends on the earlier
    /// choices.
    pub(crate) async fn cached_balancer(
        &self,
        directory: &Directory,
        service: &ServiceName,
        strategy: BalancingStrategy,
        filter: InstanceFilter,
    ) -> Result<Balancer, Error> {
        let mut balancers = self.balancers.lock().await;
        let cache_key = (service.clone(), strategy, filter.clone());
        let instance_count = directory.instances_named(service).map_or(0, <[_]>::len);
        if let Some(balancer) = balancers.remove(&cache_key) {
            balancers.insert(cache_key, balancer.clone(), instance_count);
            return Ok(balancer);
        }
        let zone_preference = filter.zone_preference.clone();
        let matches_filter = move |instance: &Instance| filter.matches(instance);
        let balancer = self
            .node
            .balancer_with_filter(service.as_str(), strategy, matches_filter)
            .await?
            .with_zone_preference(zone_preference);
        balancers.insert(cache_key, balancer.clone(), instance_count);
        Ok(balancer)
    }
}

impl From<Error> for NotReadyError {
    fn from(error: Error) -> Self {
        Self::NodeFailed(error)
    }
}
