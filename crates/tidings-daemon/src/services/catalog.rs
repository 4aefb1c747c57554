//! The instances of all nodes, as this agent knows them. HTTP, DNS and clients that wait for a change share them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use tidings::{Balancer, By, Directory, Error, Instance, Label, Node, Services, Within};
use tokio::sync::watch;

/// Which instances of a service to choose among.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Choice {
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) node: Option<String>,
    pub(crate) within: Within,
}

impl Choice {
    pub(crate) fn fits(&self, instance: &Instance) -> bool {
        instance.has_tags(&self.tags)
            && self.node.as_deref().is_none_or(|node| instance.node.as_str() == node)
    }
}

/// Why this agent can't answer for its cluster. That is not "there is none": whoever takes it for that drops
/// what runs.
#[derive(Debug)]
pub enum Unknown {
    /// The node has not joined its cluster.
    NotJoined,
    /// A node is still finding out which instances this service has.
    Pending(Label),
    Failed(Error),
}

impl Unknown {
    /// Why `known` can't say which instances `service` has.
    pub(crate) fn of(known: &Directory, service: Option<&Label>) -> Self {
        service.filter(|service| known.is_pending(service)).cloned().map_or(Self::NotJoined, Self::Pending)
    }
}

/// What this agent knows of services.
#[derive(Debug)]
pub struct Catalog {
    node: Node,
    /// From when on the node counts as ready, although it has not joined.
    ready_alone: OnceLock<Instant>,
    services: tokio::sync::Mutex<Option<Services>>,
    /// Tells those who wait that instances have changed.
    changes: watch::Sender<()>,
    is_followed: Mutex<bool>,
    balancers: tokio::sync::Mutex<BTreeMap<(Label, By, Choice), Balancer>>,
}

/// How many balancers are kept at most. After that, all of them are dropped.
const BALANCERS: usize = 1_000;

impl Catalog {
    pub fn new(node: Node) -> Arc<Self> {
        let services = tokio::sync::Mutex::default();
        let balancers = tokio::sync::Mutex::default();
        let changes = watch::Sender::new(());
        let is_followed = Mutex::new(false);
        let ready_alone = OnceLock::new();
        Arc::new(Self { node, ready_alone, services, changes, is_followed, balancers })
    }

    /// Sets from when on the node counts as ready, although it has not joined.
    pub(crate) fn set_ready_alone(&self, from: Instant) {
        // It is set once, at the start.
        let _ = self.ready_alone.set(from);
    }

    /// What the agent may say of services. It says nothing before the node has joined its cluster, or counts as ready.
    /// It counts as ready alone only while it has not found its cluster.
    pub(crate) async fn directory(&self) -> Result<Arc<Directory>, Unknown> {
        let known = self.all().await?;
        if known.has_joined() {
            return Ok(known);
        }
        let has_waited = self.ready_alone.get().is_some_and(|from| Instant::now() >= *from);
        if !has_waited || self.node.status().await?.joining {
            return Err(Unknown::NotJoined);
        }
        // The node may have joined since the first look.
        Ok(self.all().await?)
    }

    /// Returns an error unless the node has joined its cluster, or counts as ready without that.
    #[cfg(feature = "consul")]
    pub(crate) async fn ready(&self) -> Result<(), Unknown> {
        self.directory().await.map(drop)
    }

    /// Returns an error unless the node has joined its cluster. Before that, it can't say what is not there.
    pub(crate) async fn joined(&self) -> Result<(), Unknown> {
        if self.all().await?.has_joined() { Ok(()) } else { Err(Unknown::NotJoined) }
    }

    /// The instances that the node has heard of, its own among them. There may be more.
    pub(crate) async fn heard_of(&self) -> Result<Arc<[Instance]>, Error> {
        Ok(Arc::clone(self.all().await?.instances()))
    }

    /// What the node has heard of services. There may be more.
    pub(crate) async fn all(&self) -> Result<Arc<Directory>, Error> {
        let mut services = self.services.lock().await;
        let services = match &mut *services {
            Some(services) => services,
            none => none.insert(self.node.services().await?),
        };
        services.directory().await
    }

    /// Returns a receiver that is told whenever instances change. While nobody has such a receiver, no task runs for
    /// it.
    pub(crate) fn follow(self: &Arc<Self>) -> watch::Receiver<()> {
        let changes = self.changes.subscribe();
        let mut is_followed = self.is_followed.lock().unwrap_or_else(PoisonError::into_inner);
        if !std::mem::replace(&mut *is_followed, true) {
            tokio::spawn(Arc::clone(self).watch());
        }
        changes
    }

    async fn watch(self: Arc<Self>) {
        let mut services = self.node.services().await.ok();
        // Something may have changed before this task began to watch.
        self.changes.send_replace(());
        while let Some(known) = &mut services {
            tokio::select! {
                changed = known.changed() => {
                    if changed.is_err() {
                        services = None;
                    }
                    self.changes.send_replace(());
                }
                () = self.changes.closed() => {
                    let mut is_followed = self.is_followed.lock().unwrap_or_else(PoisonError::into_inner);
                    if self.changes.receiver_count() == 0 {
                        *is_followed = false;
                        return;
                    }
                }
            }
        }
        *self.is_followed.lock().unwrap_or_else(PoisonError::into_inner) = false;
    }

    /// The balancer of a service, or of some of its instances. It is kept between requests, since it learns from its earlier choices.
    pub(crate) async fn balancer(&self, service: &Label, by: By, choice: Choice) -> Result<Balancer, Error> {
        let mut balancers = self.balancers.lock().await;
        let which = (service.clone(), by, choice.clone());
        if let Some(balancer) = balancers.get(&which) {
            return Ok(balancer.clone());
        }
        if balancers.len() >= BALANCERS {
            balancers.clear();
        }
        let within = choice.within.clone();
        let fits = move |instance: &Instance| choice.fits(instance);
        let balancer = self.node.balancer_among(service.as_str(), by, fits).await?.within(within);
        balancers.insert(which, balancer.clone());
        Ok(balancer)
    }
}

impl From<Error> for Unknown {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}
