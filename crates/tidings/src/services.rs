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

// Rustdoc lists the groups of methods in this order. The blank lines keep rustfmt from sorting them.
pub(crate) mod node_methods;

pub(crate) mod balancer;
pub(crate) mod directory_reader;
pub(crate) mod drain;
pub(crate) mod instance_load_reports;
pub(crate) mod live_instances;
pub(crate) mod lookup_changes;
mod maintenance;
pub(crate) mod maintenance_mask;
mod maintenance_sync;
pub(crate) mod restart_marker;
pub(crate) mod shared_directory;

use std::sync::Arc;

use self::directory_reader::DirectoryReader;
use crate::driver::ResumableRead;
use crate::error::Error;
use crate::node::{Node, NodeKeepAliveGuard};

pub use tidings_services::{
    BalancingStrategy, ClientKind, Directory, Health, Instance, InvalidRegistration, Label, LabelError, Load,
    LookupError, LookupState, MemberStatus, Membership, ParseStrategyError, Registration, ServiceName,
    TrafficShare, ZonePreference,
};

pub use balancer::{Balancer, PickedInstance};
pub use drain::DrainReport;
pub use live_instances::LiveService;
pub use maintenance_mask::{NODE_MAINTENANCE_KEY, NODE_MAINTENANCE_REASON};

/// A reader of the instances of all services in the cluster. Created by [`Node::services`].
///
/// Reading is cheap, because all readers of a node share one cached directory, in which a change replaces only
/// the affected services. To follow a single service from any thread, use [`LiveService`] instead.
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
    reader: DirectoryReader,
    refresh: ResumableRead<Arc<Directory>>,
    _keep_alive: Option<NodeKeepAliveGuard>,
    /// The directory whose instances `next` or `changed` last returned, or the initial one. `changed`
    /// compares the current instances with these.
    last_returned_directory: Arc<Directory>,
    /// Whether `next` or `changed` has returned a list of instances at least once.
    has_returned_instances: bool,
}

impl Services {
    pub(crate) async fn new(node: &Node) -> Result<Self, Error> {
        let reader = DirectoryReader::new(node).await?;
        Ok(Self {
            last_returned_directory: reader.directory().await?,
            reader,
            refresh: node.resumable_read(),
            _keep_alive: Some(node.keep_alive()),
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
        // A later call must not return an older directory than this one.
        self.refresh.abandon();
        self.reader.directory().await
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
        let directory = self.next_directory().await?;
        Ok(self.return_instances(directory))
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
        let mut subscription = self.reader.subscribe(None);
        loop {
            let is_resumed = self.refresh.is_pending();
            let directory = self.next_directory().await?;
            if !directory.has_same_instances(&self.last_returned_directory) {
                return Ok(self.return_instances(directory));
            }
            // The answer to a cancelled call may be older than the subscription.
            if !is_resumed {
                subscription.changed().await?;
            }
        }
    }

    async fn next_directory(&mut self) -> Result<Arc<Directory>, Error> {
        if let Some(directory) = self.reader.cached() {
            self.refresh.abandon();
            return Ok(directory);
        }
        self.refresh.read(|view| view.current_directory()).await
    }

    fn return_instances(&mut self, directory: Arc<Directory>) -> Arc<[Instance]> {
        self.last_returned_directory = directory;
        self.has_returned_instances = true;
        Arc::clone(self.last_returned_directory.instances())
    }
}
