//! Registers instances of services, and lists those of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{EventKind, Key, NodeName, UnresponsiveNodes, Value, WriteError};
use tidings_services::{
    Directory, Instance, Label, NodeDescription, Registration, Ring, collect_instances, load_key,
};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::driver::Command;
use crate::error::Error;
use crate::node::{KeepAlive, Node, WRITE_RETRY_TIMEOUT, WeakNode};

/// The instances of all services, as a node knows them. [`Node::services`] makes one.
///
/// Reading it is cheap, since it keeps the last answer of the node and asks again only if that may have changed. The first
/// [`next`](Self::next) returns at once, and the first [`changed`](Self::changed) waits for a change.
/// [`LiveService`](crate::LiveService) has the live instances of one service for any thread.
///
/// It contains a handle to the node, and so keeps the node running, unless it is [detached](Self::detached).
#[derive(Debug)]
pub struct Services {
    node: WeakNode,
    _keep_alive: Option<KeepAlive>,
    /// Signals events that may concern services. A receiver of the events themselves would keep their values alive for
    /// as long as nobody reads this.
    changes: watch::Receiver<()>,
    cached_directory: Arc<Directory>,
    /// When the node was last asked.
    refreshed_at: Instant,
    /// The instances that were returned last as a change, and whether there were any.
    last_returned: Arc<[Instance]>,
    has_returned: bool,
}

/// How long an answer of the node is used at most. Events mostly show earlier that it is old, but no event tells that a
/// live node no longer answers.
const CACHE_TTL: Duration = Duration::from_millis(500);

impl Node {
    /// Registers an instance of a service at this node, or changes its registration. All nodes then see it. The `id`
    /// distinguishes the instances of one service at one node. With a data directory, the registration survives a
    /// restart. A registration that is the same as before writes nothing.
    ///
    /// ```
    /// use tidings::{Node, Registration};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// node.register("web", "1", &Registration::new(8080)).await?;
    /// let mut services = node.services().await?;
    /// for instance in services.current().await?.iter().filter(|one| "web" == one.service && one.is_live) {
    ///     println!("{} at {}", instance.service, instance.address);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The name or the ID is not valid ([`Error::Service`]), or no client could use the instance
    /// ([`Error::Registration`]). Otherwise as for [`set`](Self::set).
    pub async fn register(&self, service: &str, id: &str, registration: &Registration) -> Result<(), Error> {
        let service = Label::new(service)?;
        let id = Label::new(id)?;
        registration.check()?;
        let key = Registration::key(&service, &id);
        let value = registration.to_value();
        let found = self.get(self.name().as_str(), key.as_str()).await?;
        if found
            .is_some_and(|found| found.value == value && found.lifetime == tidings_core::Lifetime::default())
        {
            return Ok(());
        }
        self.announce(vec![(key, Some(value))]).await
    }

    /// Says something of this node's present, which all nodes learn whatever the disk does. Returns once that is saved, or
    /// the disk is in trouble.
    async fn announce(&self, pairs: Vec<(Key, Option<Value>)>) -> Result<(), Error> {
        self.retry_while_busy(WRITE_RETRY_TIMEOUT, |reply| Command::Announce(pairs.clone(), reply)).await?;
        self.call_driver(Command::WaitUntilSaved).await
    }

    /// Removes an instance of a service from this node. All nodes then see that. Returns whether there was such an
    /// instance.
    ///
    /// # Errors
    /// The name or the ID is not valid ([`Error::Service`]). Otherwise as for [`set`](Self::set).
    pub async fn deregister(&self, service: &str, id: &str) -> Result<bool, Error> {
        let service = Label::new(service)?;
        let id = Label::new(id)?;
        let load = load_key(&service, &id);
        let key = Registration::key(&service, &id);
        self.load_reports().remove(&load);
        let was_there = self.get(self.name().as_str(), key.as_str()).await?.is_some();
        match self.announce(vec![(load, None), (key, None)]).await {
            Ok(()) => Ok(was_there),
            Err(Error::Write(WriteError::Absent { .. })) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// An instance of this node, as all nodes know it. `None` if there is none. This takes as long however many instances
    /// there are.
    ///
    /// # Errors
    /// The name or the ID is not valid ([`Error::Service`]), or the node has stopped.
    pub async fn own_instance(&self, service: &str, id: &str) -> Result<Option<Instance>, Error> {
        let service = Label::new(service)?;
        let id = Label::new(id)?;
        // Its load stands below it.
        let name = self.name().clone();
        let key = Registration::key(&service, &id);
        let state = self
            .inspect(move |view| view.core.state_with_prefix(&name, key.as_str(), view.now.moment))
            .await?;
        let own = collect_instances(state.as_slice(), &UnresponsiveNodes::default());
        Ok(own.into_iter().find(|one| (&one.service, &one.id) == (&service, &id)))
    }

    /// A reader of the instances of all services. Keep it, since reading it again is cheap.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn services(&self) -> Result<Services, Error> {
        // This comes first, so that no event is missed between the two.
        let changes = self.inspect(|view| view.stats.service_changes.subscribe()).await?;
        let known = self.build_directory(false).await?;
        let told = Arc::clone(known.instances());
        let node = self.downgrade();
        let hold = Some(self.keep_alive());
        let looked = Instant::now();
        Ok(Services {
            node,
            _keep_alive: hold,
            changes,
            cached_directory: known,
            refreshed_at: looked,
            last_returned: told,
            has_returned: false,
        })
    }

    /// What each node publishes about itself: its release, its zone, its weight, and where it serves HTTP. Nodes of
    /// earlier releases publish nothing, and are left out.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn descriptions(&self) -> Result<BTreeMap<NodeName, NodeDescription>, Error> {
        let all = self.inspect(|view| view.core.descriptions()).await?;
        Ok(all.into_iter().map(|(name, about)| (name, NodeDescription::from_value(&about))).collect())
    }

    /// A ring of the nodes that are live now, which says which of them own a key. Each node has the weight and the zone
    /// that it was started with: see [`Builder::weight`](crate::Builder::weight) and
    /// [`Builder::zone`](crate::Builder::zone).
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn ring(&self) -> Result<Ring<NodeName>, Error> {
        let about = self.descriptions().await?;
        let (members, silence) = self
            .inspect(|view| {
                (view.core.members(view.now.moment), view.core.unresponsive_nodes(view.now.moment))
            })
            .await?;
        Ok(Ring::from_nodes(&members, &about, &silence))
    }

    /// What this node knows of services. Once it has joined, it knows its cluster, whatever becomes of its seeds.
    async fn build_directory(&self, had_joined: bool) -> Result<Arc<Directory>, Error> {
        let (snapshot, silence, about, has_joined) = self
            .inspect(|view| {
                let now = view.now.moment;
                let nodes = view.core.snapshot_with_prefix(Registration::PREFIX, now);
                (nodes, view.core.unresponsive_nodes(now), view.core.descriptions(), view.has_joined())
            })
            .await?;
        let about =
            about.into_iter().map(|(name, about)| (name, NodeDescription::from_value(&about))).collect();
        Ok(Directory::new(&snapshot.nodes, &silence, &about, had_joined || has_joined).into())
    }
}

impl Services {
    /// The instances as the node knows them now, live or not, sorted by service, ID and node.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn current(&mut self) -> Result<Arc<[Instance]>, Error> {
        Ok(Arc::clone(self.directory().await?.instances()))
    }

    /// What the node knows now of all services: which instances may be named to whom, and to which of them requests go.
    /// Loads are in it. As long as nothing has changed, this returns the same one.
    ///
    /// ```
    /// # use tidings::{Asker, Error, Label, Node};
    /// # async fn example(node: Node) -> Result<(), Error> {
    /// let (mut services, web) = (node.services().await?, Label::new("web")?);
    /// match services.directory().await?.named(Asker::Caller, Some(&web), |_| true) {
    ///     Ok(instances) => println!("ask one of {}", instances.len()),
    ///     Err(why) => println!("{why}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn directory(&mut self) -> Result<Arc<Directory>, Error> {
        // No event says that the node has joined.
        if self.take_change_flag()
            || self.refreshed_at.elapsed() > CACHE_TTL
            || !self.cached_directory.has_joined()
        {
            self.cached_directory = self.refresh_directory().await?;
        }
        Ok(Arc::clone(&self.cached_directory))
    }

    /// The same reader, which no longer keeps the node running.
    #[must_use]
    pub fn detached(self) -> Self {
        Self { _keep_alive: None, ..self }
    }

    /// Returns all instances: at once when it is called first, and then whenever they differ from those that this or
    /// [`changed`](Self::changed) returned last. Changes of their loads alone do not count. No change is lost if this
    /// future is dropped.
    ///
    /// ```
    /// # use tidings::{Error, Node};
    /// # async fn example(node: Node) -> Result<(), Error> {
    /// let mut services = node.services().await?;
    /// loop {
    ///     let all = services.next().await?;
    ///     println!("{} instances are live", all.iter().filter(|one| one.is_live).count());
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn next(&mut self) -> Result<Arc<[Instance]>, Error> {
        if self.has_returned {
            return self.changed().await;
        }
        let now = self.current().await?;
        self.last_returned = Arc::clone(&now);
        self.has_returned = true;
        Ok(now)
    }

    /// Waits until the instances differ from those that the last call returned. The first call compares them with those
    /// at the time when this reader was made, and so waits for a change. [`next`](Self::next) first returns what there
    /// is, as [`Live::changed`](crate::Live::changed) does. Returns all instances. Changes of their loads alone do not
    /// count. No change is lost if this future is dropped.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn changed(&mut self) -> Result<Arc<[Instance]>, Error> {
        let told = Arc::clone(&self.last_returned);
        let now = self
            .wait_for(|known| Some(known.instances()).filter(|now| !eq_ignoring_loads(now, &told)).cloned())
            .await?;
        self.last_returned = Arc::clone(&now);
        self.has_returned = true;
        Ok(now)
    }

    /// Waits until `look` finds something in what the node knows.
    pub(crate) async fn wait_for<T>(&mut self, look: impl Fn(&Directory) -> Option<T>) -> Result<T, Error> {
        loop {
            if let Some(found) = look(&*self.directory().await?) {
                return Ok(found);
            }
            if let Ok(Err(_)) = timeout(CACHE_TTL, self.changes.changed()).await {
                return Err(Error::Stopped);
            }
            self.cached_directory = self.refresh_directory().await?;
        }
    }

    async fn refresh_directory(&mut self) -> Result<Arc<Directory>, Error> {
        let node = self.node.upgrade().ok_or(Error::Stopped)?;
        let known = node.build_directory(self.cached_directory.has_joined()).await?;
        self.refreshed_at = Instant::now();
        // The same one keeps its pointer, by which readers see that nothing has changed.
        Ok(if known == self.cached_directory { Arc::clone(&self.cached_directory) } else { known })
    }

    /// Whether an event since the last call may have changed the instances.
    fn take_change_flag(&mut self) -> bool {
        // If the node has ended, no list of it holds any more.
        self.changes.has_changed().is_err() || self.changes.borrow_and_update().has_changed()
    }
}

/// Whether these differ in nothing but their loads.
pub(crate) fn eq_ignoring_loads(some: &[Instance], others: &[Instance]) -> bool {
    some.len() == others.len() && some.iter().zip(others).all(|(one, other)| one.eq_ignoring_load(other))
}

/// Whether an event may change the instances of services.
pub(crate) fn affects_services(kind: &EventKind) -> bool {
    match kind {
        EventKind::Set { key, .. } | EventKind::Deleted { key, .. } => {
            key.as_str().starts_with(Registration::PREFIX)
        }
        EventKind::StreamFailed { .. } => false,
        EventKind::Joined
        | EventKind::Live
        | EventKind::Unreachable { .. }
        | EventKind::Departed
        | EventKind::Forgotten { .. }
        | EventKind::Restarted => true,
    }
}
