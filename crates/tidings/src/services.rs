//! Service discovery and client-side load balancing.
//!
//! A node offers an instance of a service by passing a [`Registration`] to [`Node::register`]. The instance
//! is a key under `service/` in that node's state, so gossip carries it to all nodes and a lookup needs no
//! network traffic. A [`Directory`] combines these keys with the failure detector's verdicts.
//!
//! | To | Use |
//! |---|---|
//! | Choose an instance for each request | [`Balancer`], from [`Node::balancer`] |
//! | Read the live instances of one service from any thread | [`LiveService`], from [`Node::live_service`] |
//! | List or follow the instances of all services | [`Services`], from [`Node::services`] |
//! | Take this node's instances out of service before a shutdown | [`Node::drain`] |

use std::sync::Arc;
use std::time::Duration;

use tidings_core::EventKind;
use tidings_services::NodeDescription;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::error::Error;
use crate::node::{Node, NodeKeepAliveGuard, WeakNode};

pub use tidings_services::{
    BalancingStrategy, ClientKind, Directory, Health, Instance, InvalidRegistration, Label, LabelError, Load,
    LookupError, ParseStrategyError, Registration, TrafficShare, ZonePreference,
};

pub use crate::balancer::{Balancer, PickedInstance};
pub use crate::live_service::LiveService;
pub use crate::service_drain::DrainReport;

/// A reader of the instances of all services in the cluster. Created by [`Node::services`].
///
/// Reading is cheap, because the reader caches the instances and asks the node again only if they may have
/// changed. To follow a single service from any thread, use [`LiveService`] instead.
///
/// The reader keeps the node running, unless it is [detached](Self::detached).
///
/// # Examples
/// ```
/// use tidings::services::Registration;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// let mut services = node.services().await?;
/// assert!(services.current().await?.is_empty());
///
/// node.register("web", "1", &Registration::new(8080)).await?;
/// let instances = services.changed().await?;
/// assert_eq!(instances[0].address.port(), 8080);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// The async methods return [`Error::Stopped`] once the node has stopped.
///
/// # Cancel safety
/// All async methods are cancel safe: no change is lost if a future is dropped. After a cancelled call, the
/// reader may return the previous instances for up to half a second.
#[derive(Debug)]
pub struct Services {
    node: WeakNode,
    _keep_alive: Option<NodeKeepAliveGuard>,
    /// Signals that an event may have affected services.
    ///
    /// The signal carries no data, because subscribing to the events themselves would keep their key values
    /// in memory for as long as this reader is idle.
    change_signal: watch::Receiver<()>,
    cached_directory: Arc<Directory>,
    /// When `cached_directory` was last fetched from the node.
    refreshed_at: Instant,
    /// The instances that `next` or `changed` last returned, or the initial ones. `changed` compares the
    /// current instances with this list.
    last_returned_instances: Arc<[Instance]>,
    /// Whether `next` or `changed` has returned a list of instances at least once.
    has_returned_instances: bool,
}

/// The maximum age of the cached service directory (the list of all instances). Events usually invalidate it
/// sooner, but no event reports that a live node has stopped responding.
const CACHE_TTL: Duration = Duration::from_millis(500);

impl Node {
    /// Builds a directory of all service instances from the node's current state.
    ///
    /// `had_joined` is true if the node had already joined its cluster when an earlier directory was built.
    /// The node then still counts as joined, even if its seeds have changed since.
    async fn build_directory(&self, had_joined: bool) -> Result<Arc<Directory>, Error> {
        let (snapshot, unresponsive, descriptions, has_joined) = self
            .inspect_state(|view| {
                let now = view.now.moment;
                let nodes = view.core.snapshot_with_prefix(Registration::PREFIX, now);
                (nodes, view.core.unresponsive_nodes(now), view.core.descriptions(), view.has_joined())
            })
            .await?;
        let descriptions = descriptions
            .into_iter()
            .map(|(name, value)| (name, NodeDescription::from_value(&value)))
            .collect();
        Ok(Directory::new(&snapshot.nodes, &unresponsive, &descriptions, had_joined || has_joined).into())
    }
}

impl Services {
    pub(crate) async fn new(node: &Node) -> Result<Self, Error> {
        // Subscribe before reading the state, so that no change is missed in between.
        let changes = node.inspect_state(|view| view.stats.service_change_signal.subscribe()).await?;
        let directory = node.build_directory(false).await?;
        let instances = Arc::clone(directory.instances());
        Ok(Self {
            node: node.downgrade(),
            _keep_alive: Some(node.keep_alive()),
            change_signal: changes,
            cached_directory: directory,
            refreshed_at: Instant::now(),
            last_returned_instances: instances,
            has_returned_instances: false,
        })
    }

    /// Returns all current instances, live or not, sorted by service, ID and node.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is [cancel safe](Self#cancel-safety).
    pub async fn current(&mut self) -> Result<Arc<[Instance]>, Error> {
        Ok(Arc::clone(self.directory().await?.instances()))
    }

    /// Returns the current [`Directory`]: all service instances with their loads and traffic shares, from
    /// which `lookup` selects those that a client should use. While nothing changes, every call returns the
    /// same `Arc`.
    ///
    /// # Examples
    /// ```
    /// use tidings::services::{ClientKind, Label};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// let mut services = node.services().await?;
    /// let web = Label::new("web")?;
    /// match services.directory().await?.lookup(ClientKind::Caller, Some(&web), |_| true) {
    ///     Ok(instances) => println!("{} instances can take requests", instances.len()),
    ///     Err(error) => println!("{error}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is [cancel safe](Self#cancel-safety).
    pub async fn directory(&mut self) -> Result<Arc<Directory>, Error> {
        // No event reports that the node has joined, so the cache is bypassed until then.
        if self.take_instances_changed_flag()
            || self.refreshed_at.elapsed() > CACHE_TTL
            || !self.cached_directory.has_joined()
        {
            self.cached_directory = self.refresh_directory().await?;
        }
        Ok(Arc::clone(&self.cached_directory))
    }

    /// Converts this reader into one that does not keep the node running.
    #[must_use]
    pub fn detached(self) -> Self {
        Self { _keep_alive: None, ..self }
    }

    /// Returns all instances: at once on the first call, and afterwards when they differ from those that this
    /// method or [`changed`](Self::changed) last returned. A change of load alone does not count.
    ///
    /// # Examples
    /// ```
    /// # use tidings::{Error, Node};
    /// # async fn example(node: Node) -> Result<(), Error> {
    /// let mut services = node.services().await?;
    /// loop {
    ///     let instances = services.next().await?;
    ///     println!("{} instances are live", instances.iter().filter(|instance| instance.is_live).count());
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is [cancel safe](Self#cancel-safety).
    pub async fn next(&mut self) -> Result<Arc<[Instance]>, Error> {
        if self.has_returned_instances {
            return self.changed().await;
        }
        let instances = self.current().await?;
        self.last_returned_instances = Arc::clone(&instances);
        self.has_returned_instances = true;
        Ok(instances)
    }

    /// Waits until the instances differ from those last returned, and returns all of them. A change of load
    /// alone does not count.
    ///
    /// The first call compares against the instances at the time when this reader was created, so it waits
    /// for a change. In contrast, [`next`](Self::next) and
    /// [`LiveNodesWatcher::changed`](crate::membership::LiveNodesWatcher::changed) return at once on their
    /// first call.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is [cancel safe](Self#cancel-safety).
    pub async fn changed(&mut self) -> Result<Arc<[Instance]>, Error> {
        let previous = Arc::clone(&self.last_returned_instances);
        let instances = self
            .wait_for_directory(|directory| {
                let instances = directory.instances();
                if eq_ignoring_loads(instances, &previous) { None } else { Some(Arc::clone(instances)) }
            })
            .await?;
        self.last_returned_instances = Arc::clone(&instances);
        self.has_returned_instances = true;
        Ok(instances)
    }

    /// Calls `extract` on the service directory (the list of all instances) now and after every refresh,
    /// until it returns a value.
    pub(crate) async fn wait_for_directory<T>(
        &mut self,
        extract: impl Fn(&Directory) -> Option<T>,
    ) -> Result<T, Error> {
        loop {
            if let Some(extracted) = extract(&*self.directory().await?) {
                return Ok(extracted);
            }
            if let Ok(Err(_)) = timeout(CACHE_TTL, self.change_signal.changed()).await {
                return Err(Error::Stopped);
            }
            self.cached_directory = self.refresh_directory().await?;
        }
    }

    /// Fetches the current service directory (the list of all instances) from the node. The caller stores it
    /// in the cache.
    async fn refresh_directory(&mut self) -> Result<Arc<Directory>, Error> {
        let node = self.node.upgrade().ok_or(Error::Stopped)?;
        let directory = node.build_directory(self.cached_directory.has_joined()).await?;
        self.refreshed_at = Instant::now();
        // Keep the old `Arc` if nothing changed, because readers detect changes by comparing pointers.
        Ok(if directory == self.cached_directory { Arc::clone(&self.cached_directory) } else { directory })
    }

    /// Returns whether an event since the last call may have changed the instances, and clears that flag.
    fn take_instances_changed_flag(&mut self) -> bool {
        // If the node has stopped, the cache is invalid, and the refresh reports the error.
        self.change_signal.has_changed().is_err() || self.change_signal.borrow_and_update().has_changed()
    }
}

/// Returns whether two lists of instances are equal apart from their loads.
pub(crate) fn eq_ignoring_loads(left: &[Instance], right: &[Instance]) -> bool {
    left.len() == right.len() && left.iter().zip(right).all(|(left, right)| left.eq_ignoring_load(right))
}

/// Returns whether an event of this kind may change the service instances.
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
