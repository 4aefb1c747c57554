//! The instances of all nodes, as this agent knows them. HTTP, DNS and clients that wait for a change share them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use tidings::services::{Balancer, BalancingStrategy, Directory, Instance, Label, Services, ZonePreference};
use tidings::{Error, Node};
use tokio::sync::watch;

/// Which instances of a service to choose among.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct InstanceFilter {
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) node: Option<String>,
    pub(crate) zone_scope: ZonePreference,
}

impl InstanceFilter {
    pub(crate) fn matches(&self, instance: &Instance) -> bool {
        instance.has_tags(&self.tags)
            && self.node.as_deref().is_none_or(|node| instance.node.as_str() == node)
    }
}

/// Why this agent can't answer for its cluster. That is not "there is none": whoever takes it for that drops
/// what runs.
#[derive(Debug)]
pub enum NotReadyError {
    /// The node has not joined its cluster.
    NotJoined,
    /// A node is still finding out which instances this service has.
    ServicePending(Label),
    NodeFailed(Error),
}

impl NotReadyError {
    /// Why `known` can't say which instances `service` has.
    pub(crate) fn from_directory(known: &Directory, service: Option<&Label>) -> Self {
        service
            .filter(|service| known.is_pending(service))
            .cloned()
            .map_or(Self::NotJoined, Self::ServicePending)
    }
}

/// What this agent knows of services.
#[derive(Debug)]
pub struct ServiceCatalog {
    node: Node,
    /// From when on the node counts as ready, although it has not joined.
    ready_alone_at: OnceLock<Instant>,
    services: tokio::sync::Mutex<Option<Services>>,
    /// Tells those who wait that instances have changed.
    change_sender: watch::Sender<()>,
    is_watcher_running: Mutex<bool>,
    balancers: tokio::sync::Mutex<BTreeMap<(Label, BalancingStrategy, InstanceFilter), Balancer>>,
}

/// How many balancers are kept at most. After that, all of them are dropped.
const MAX_CACHED_BALANCERS: usize = 1_000;

impl ServiceCatalog {
    pub fn new(node: Node) -> Arc<Self> {
        let services = tokio::sync::Mutex::default();
        let balancers = tokio::sync::Mutex::default();
        let changes = watch::Sender::new(());
        let is_followed = Mutex::new(false);
        let ready_alone = OnceLock::new();
        Arc::new(Self {
            node,
            ready_alone_at: ready_alone,
            services,
            change_sender: changes,
            is_watcher_running: is_followed,
            balancers,
        })
    }

    /// Sets from when on the node counts as ready, although it has not joined.
    pub(crate) fn set_ready_alone_at(&self, from: Instant) {
        // It is set once, at the start.
        let _ = self.ready_alone_at.set(from);
    }

    /// What the agent may say of services. It says nothing before the node has joined its cluster, or counts as ready.
    /// It counts as ready alone only while it has not found its cluster.
    pub(crate) async fn ready_directory(&self) -> Result<Arc<Directory>, NotReadyError> {
        let known = self.current_directory().await?;
        if known.has_joined() {
            return Ok(known);
        }
        let has_waited = self.ready_alone_at.get().is_some_and(|from| Instant::now() >= *from);
        if !has_waited || self.node.status().await?.joining {
            return Err(NotReadyError::NotJoined);
        }
        // The node may have joined since the first look.
        Ok(self.current_directory().await?)
    }

    /// Returns an error unless the node has joined its cluster, or counts as ready without that.
    #[cfg(feature = "consul")]
    pub(crate) async fn ensure_ready(&self) -> Result<(), NotReadyError> {
        self.ready_directory().await.map(drop)
    }

    /// Returns an error unless the node has joined its cluster. Before that, it can't say what is not there.
    pub(crate) async fn ensure_joined(&self) -> Result<(), NotReadyError> {
        if self.current_directory().await?.has_joined() { Ok(()) } else { Err(NotReadyError::NotJoined) }
    }

    /// The instances that the node has heard of, its own among them. There may be more.
    pub(crate) async fn known_instances(&self) -> Result<Arc<[Instance]>, Error> {
        Ok(Arc::clone(self.current_directory().await?.instances()))
    }

    /// What the node has heard of services. There may be more.
    pub(crate) async fn current_directory(&self) -> Result<Arc<Directory>, Error> {
        let mut services = self.services.lock().await;
        let services = match &mut *services {
            Some(services) => services,
            none => none.insert(self.node.services().await?),
        };
        services.directory().await
    }

    /// Returns a receiver that is told whenever instances change. While nobody has such a receiver, no task runs for
    /// it.
    pub(crate) fn subscribe_to_changes(self: &Arc<Self>) -> watch::Receiver<()> {
        let changes = self.change_sender.subscribe();
        let mut is_followed = self.is_watcher_running.lock().unwrap_or_else(PoisonError::into_inner);
        if !std::mem::replace(&mut *is_followed, true) {
            tokio::spawn(Arc::clone(self).forward_changes());
        }
        changes
    }

    async fn forward_changes(self: Arc<Self>) {
        let mut services = self.node.services().await.ok();
        // Something may have changed before this task began to watch.
        self.change_sender.send_replace(());
        while let Some(known) = &mut services {
            tokio::select! {
                changed = known.changed() => {
                    if changed.is_err() {
                        services = None;
                    }
                    self.change_sender.send_replace(());
                }
                () = self.change_sender.closed() => {
                    let mut is_followed = self.is_watcher_running.lock().unwrap_or_else(PoisonError::into_inner);
                    if self.change_sender.receiver_count() == 0 {
                        *is_followed = false;
                        return;
                    }
                }
            }
        }
        *self.is_watcher_running.lock().unwrap_or_else(PoisonError::into_inner) = false;
    }

    /// The balancer of a service, or of some of its instances. It is kept between requests, since it learns from its earlier choices.
    pub(crate) async fn cached_balancer(
        &self,
        service: &Label,
        by: BalancingStrategy,
        choice: InstanceFilter,
    ) -> Result<Balancer, Error> {
        let mut balancers = self.balancers.lock().await;
        let which = (service.clone(), by, choice.clone());
        if let Some(balancer) = balancers.get(&which) {
            return Ok(balancer.clone());
        }
        if balancers.len() >= MAX_CACHED_BALANCERS {
            balancers.clear();
        }
        let within = choice.zone_scope.clone();
        let fits = move |instance: &Instance| choice.matches(instance);
        let balancer =
            self.node.balancer_with_filter(service.as_str(), by, fits).await?.with_zone_preference(within);
        balancers.insert(which, balancer.clone());
        Ok(balancer)
    }
}

impl From<Error> for NotReadyError {
    fn from(error: Error) -> Self {
        Self::NodeFailed(error)
    }
}
