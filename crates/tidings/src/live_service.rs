//! [`LiveService`], the live instances of one service, readable from any thread.
//!
//! A background task follows the service in the node's directory, and publishes the lookup result on a tokio watch channel
//! whenever it changes. Reading therefore needs no call to the driver.

use std::sync::Arc;

use tidings_services::{ClientKind, Directory, Instance, LookupError, ServiceName};
use tokio::sync::watch;

use crate::directory_reader::DirectoryReader;
use crate::error::Error;
use crate::node::Node;
use crate::snapshot_reader::SnapshotReader;

/// An always up-to-date list of the live instances of one service. Created by [`Node::live_service`].
///
/// Any thread can read the list without `await`. Clones track changes independently. If no instance is live,
/// the list falls back to the [doubtful](Instance::is_doubtful) ones, whose nodes are unreachable or
/// unresponsive but may still be running.
///
/// A `LiveService` does not keep the node running, so keep a [`Node`] as well.
///
/// # Examples
/// ```
/// use tidings::services::Registration;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// let mut web = node.live_service("web").await?;
/// assert!(web.instances().is_empty());
///
/// node.register("web", "1", &Registration::new(8080)).await?;
/// let instances = web.wait_for(|instances| !instances.is_empty()).await?;
/// assert_eq!(instances[0].address.port(), 8080);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Once the node has stopped, [`instances`](Self::instances) is empty, and waiting for a change returns
/// [`Error::Stopped`].
///
/// # Cancel safety
/// [`changed`](Self::changed) and [`wait_for`](Self::wait_for) are cancel safe.
#[derive(Debug, Clone)]
pub struct LiveService(SnapshotReader<LookupResult>);

/// The instances that a lookup returns, or the reason why there are none.
type LookupResult = Result<Arc<[Instance]>, LookupError>;

impl LiveService {
    /// Looks up `service`, and spawns the task that keeps the result up to date.
    pub(crate) async fn new(node: &Node, service: ServiceName) -> Result<Self, Error> {
        let reader = DirectoryReader::new(node).await?;
        let initial = lookup_without_loads(&*reader.directory().await?, &service);
        let (sender, receiver) = watch::channel(initial);
        node.runtime().spawn(publish_lookup_changes(reader, service, sender));
        Ok(Self(SnapshotReader::new(receiver, node.runtime().clone())))
    }

    /// Returns the current live instances, sorted by ID and node. If the list is empty,
    /// [`try_instances`](Self::try_instances) gives the reason.
    ///
    /// The instances do not include their reported load (requests in flight). Use a
    /// [`Balancer`](crate::services::Balancer) to choose by load.
    #[must_use]
    pub fn instances(&self) -> Arc<[Instance]> {
        self.try_instances().unwrap_or_default()
    }

    /// Returns the current live instances like [`instances`](Self::instances), but never an empty list.
    ///
    /// # Errors
    /// Returns a [`LookupError`] with the reason if there is no instance. After the node has stopped, that is
    /// [`LookupError::Unknown`].
    pub fn try_instances(&self) -> Result<Arc<[Instance]>, LookupError> {
        self.0.current().unwrap_or(Err(LookupError::Unknown))
    }

    /// Returns the live instances: at once on the first call, and afterwards when an instance is added,
    /// removed or updated. A change between two calls is not missed.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the next call returns the change.
    pub async fn changed(&mut self) -> Result<Arc<[Instance]>, Error> {
        Ok(self.0.changed().await?.unwrap_or_default())
    }

    /// Waits until `predicate` is true for the live instances, and returns them. It tests the current
    /// instances first.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node stops before the predicate is true.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Lists that the predicate has rejected count as seen for
    /// [`changed`](Self::changed).
    pub async fn wait_for(
        &mut self,
        mut predicate: impl FnMut(&[Instance]) -> bool,
    ) -> Result<Arc<[Instance]>, Error> {
        let is_satisfied = |result: &LookupResult| predicate(result.as_deref().unwrap_or_default());
        Ok(self.0.wait_for(is_satisfied).await?.unwrap_or_default())
    }
}

/// Looks up the instances of `service`, and clears the load that each instance reports. A change in load
/// alone then does not wake the watchers.
fn lookup_without_loads(directory: &Directory, service: &ServiceName) -> LookupResult {
    let instances = directory.lookup_named(ClientKind::Caller, Some(service), |_| true)?;
    let without_load = |instance: &Instance| {
        let mut instance = instance.clone();
        instance.load = None;
        instance
    };
    Ok(instances.into_iter().map(without_load).collect())
}

/// Publishes each new lookup result for `service` on `sender`, until all receivers are dropped or the node
/// stops.
async fn publish_lookup_changes(
    reader: DirectoryReader,
    service: ServiceName,
    sender: watch::Sender<LookupResult>,
) {
    let mut subscription = reader.subscribe(Some(service.label().clone()));
    loop {
        let result = match reader.directory().await {
            Ok(directory) => lookup_without_loads(&directory, &service),
            Err(_) => return,
        };
        if result != *sender.borrow() {
            let _ = sender.send_replace(result);
        }
        tokio::select! {
            // If the node has stopped, the next read says so.
            _ = subscription.changed() => {}
            () = sender.closed() => return,
        }
    }
}
