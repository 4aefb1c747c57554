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
//! | Keep all of them out of service, also across restarts | [`Node::set_maintenance`] |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Member, NodeName, NodeState, UnresponsiveNodes, Value};
use tidings_services::{Isolation, NodeDescription};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::Error;
use crate::node::{Node, NodeKeepAliveGuard, WeakNode};
use crate::service_change_log::{ServiceChangeLog, ServiceChanges};
use crate::status_builder::DriverStateView;

pub use tidings_services::{
    BalancingStrategy, ClientKind, Directory, Health, Instance, InvalidRegistration, Label, LabelError, Load,
    LookupError, LookupState, MemberStatus, Membership, ParseStrategyError, Registration, TrafficShare,
    ZonePreference,
};

pub use crate::balancer::{Balancer, PickedInstance};
pub use crate::live_service::LiveService;
pub use crate::maintenance_mask::{NODE_MAINTENANCE_KEY, NODE_MAINTENANCE_REASON};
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
/// All async methods are cancel safe: no change is lost if a future is dropped.
#[derive(Debug)]
pub struct Services {
    node: WeakNode,
    _keep_alive: Option<NodeKeepAliveGuard>,
    change_log: watch::Receiver<ServiceChangeLog>,
    cached_directory: Arc<Directory>,
    /// The position in `change_log` up to which `cached_directory` is current.
    log_position: u64,
    /// When `cached_directory` was last fetched from the node.
    refreshed_at: Instant,
    /// The directory whose instances `next` or `changed` last returned, or the initial one. `changed`
    /// compares the current instances with these.
    last_returned_directory: Arc<Directory>,
    /// Whether `next` or `changed` has returned a list of instances at least once.
    has_returned_instances: bool,
}

/// The maximum age of the cached service directory (the list of all instances). Events usually invalidate it
/// sooner, but no event reports that a live node has stopped responding.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// A directory that was built from the node's state.
struct FetchedDirectory {
    directory: Directory,
    /// The changes to which `directory` is limited, or `None` if it has all instances.
    changes: Option<ServiceChanges>,
    log_position: u64,
}

impl Node {
    /// Builds a directory from the node's current state. If the change log reaches back to the position
    /// `since`, the directory only covers the later changes. Otherwise it has all instances.
    ///
    /// `had_joined` is true if the node had already joined its cluster when an earlier directory was built.
    /// The node then still counts as joined, even if its seeds have changed since.
    async fn fetch_directory(&self, since: Option<u64>, had_joined: bool) -> Result<FetchedDirectory, Error> {
        let (nodes, inputs, changes, log_position) = self
            .inspect_state(move |view| {
                let log = view.stats.service_change_log.borrow();
                let changes = since.and_then(|position| log.changes_since(position));
                let nodes = match &changes {
                    Some(changes) => read_changed_services(view, changes),
                    None => view.core.lookup_snapshot(Registration::PREFIX, view.now.moment).nodes,
                };
                let mut inputs = MembershipInputs::read(view, nodes.iter().map(|state| &state.member));
                inputs.has_joined |= had_joined;
                (nodes, inputs, changes, log.position())
            })
            .await?;
        let membership = inputs.build(nodes.iter().map(|state| &state.member));
        let directory = Directory::with_membership(&nodes, &inputs.unresponsive, membership);
        Ok(FetchedDirectory { directory, changes, log_position })
    }
}

/// What a [`Membership`] needs besides the members. The driver only copies it, and the caller's task builds
/// the snapshot.
pub(crate) struct MembershipInputs {
    unresponsive: UnresponsiveNodes,
    encoded_descriptions: BTreeMap<NodeName, Value>,
    has_joined: bool,
    isolation: Isolation,
}

impl MembershipInputs {
    pub(crate) fn read<'a>(view: &DriverStateView<'_>, members: impl Iterator<Item = &'a Member>) -> Self {
        let now = view.now.moment;
        let unresponsive = view.core.unresponsive_nodes(now);
        let interval = view.core.config().interval;
        Self {
            isolation: view.stats.contact_history.isolation(members, &unresponsive, now, interval),
            unresponsive,
            encoded_descriptions: view.core.descriptions(),
            has_joined: view.has_joined(),
        }
    }

    pub(crate) fn build<'a>(&self, members: impl Iterator<Item = &'a Member> + Clone) -> Membership {
        let encoded = self.encoded_descriptions.iter();
        let descriptions =
            encoded.map(|(name, value)| (name.clone(), NodeDescription::from_value(value))).collect();
        Membership::new(members, &self.unresponsive, &descriptions, self.has_joined, &self.isolation)
    }
}

/// Returns all nodes, each with only the keys of the services that it has changed.
fn read_changed_services(view: &DriverStateView<'_>, changes: &ServiceChanges) -> Vec<NodeState> {
    let now = view.now.moment;
    let mut entries_by_node = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (service, owners) in changes {
        let prefix = format!("{}{service}/", Registration::PREFIX);
        for state in owners.iter().filter_map(|owner| view.core.lookup_state(owner, &prefix, now)) {
            entries_by_node.entry(state.member.name).or_default().extend(state.entries);
        }
    }
    view.core
        .members(now)
        .into_iter()
        .map(|member| {
            let entries = entries_by_node.remove(&member.name).unwrap_or_default();
            NodeState { member, entries, suspected: None }
        })
        .collect()
}

impl Services {
    pub(crate) async fn new(node: &Node) -> Result<Self, Error> {
        // Subscribe before reading the state, so that no change is missed in between.
        let change_log = node.inspect_state(|view| view.stats.service_change_log.subscribe()).await?;
        let fetched = node.fetch_directory(None, false).await?;
        let directory = Arc::new(fetched.directory);
        Ok(Self {
            node: node.downgrade(),
            _keep_alive: Some(node.keep_alive()),
            change_log,
            cached_directory: Arc::clone(&directory),
            log_position: fetched.log_position,
            refreshed_at: Instant::now(),
            last_returned_directory: directory,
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
        if self.has_unread_changes()
            || self.refreshed_at.elapsed() > CACHE_TTL
            || !self.cached_directory.has_joined()
        {
            self.refresh_directory().await?;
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
        self.last_returned_directory = Arc::clone(&self.cached_directory);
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
        let previous = Arc::clone(&self.last_returned_directory);
        let instances = self
            .wait_for_directory(|directory| {
                (!directory.has_same_instances(&previous)).then(|| Arc::clone(directory.instances()))
            })
            .await?;
        self.last_returned_directory = Arc::clone(&self.cached_directory);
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
            tokio::select! {
                biased;
                result = self.change_log.changed() => result.map_err(|_| Error::Stopped)?,
                result = self.node.runtime().sleep(CACHE_TTL) => result?,
            }
            self.refresh_directory().await?;
        }
    }

    /// Brings the cached directory up to date. Only the changed services are fetched, unless a node's state
    /// has changed too.
    async fn refresh_directory(&mut self) -> Result<(), Error> {
        let node = self.node.upgrade().ok_or(Error::Stopped)?;
        let had_joined = self.cached_directory.has_joined();
        let mut fetched = node.fetch_directory(Some(self.log_position), had_joined).await?;
        if let Some(changes) = &fetched.changes
            && !self.cached_directory.try_update(changes, &fetched.directory)
        {
            fetched = node.fetch_directory(None, had_joined).await?;
        }
        // Keep the old `Arc` if nothing changed, because readers detect changes by comparing pointers.
        if fetched.changes.is_none() && fetched.directory != *self.cached_directory {
            self.cached_directory = Arc::new(fetched.directory);
        }
        self.log_position = fetched.log_position;
        self.refreshed_at = Instant::now();
        Ok(())
    }

    /// Returns whether an event since the last refresh may have changed the instances.
    fn has_unread_changes(&mut self) -> bool {
        // If the node has stopped, the cache is invalid, and the refresh reports the error.
        self.change_log.has_changed().is_err()
            || self.change_log.borrow_and_update().position() != self.log_position
    }
}
