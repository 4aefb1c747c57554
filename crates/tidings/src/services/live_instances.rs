//! [`LiveService`], the live instances of one service, readable from any thread.
//!
//! A background task follows the service in the node's directory, and publishes the lookup result on a tokio watch channel
//! whenever it changes. Reading therefore needs no call to the driver.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tidings_core::NodeName;
use tidings_services::{ClientKind, Directory, Instance, LookupError, ServiceName};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::node::Node;
use crate::readers::snapshot::SnapshotReader;
use crate::services::directory_reader::DirectoryReader;

/// An always up-to-date list of the live instances of one service. Created by [`Node::live_service`].
///
/// Any thread can read the list without `await`. Clones track changes independently. If no instance is live,
/// the list falls back to the [doubtful](Instance::is_doubtful) ones, whose nodes are unreachable or
/// unresponsive but may still be running. After a sleep of five seconds or more, other nodes' instances are
/// doubtful until the node has checked them.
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
pub struct LiveService(SnapshotReader<CachedLookup>);

/// The instances that a lookup returns, or the reason why there are none.
type LookupResult = Result<Arc<[Instance]>, LookupError>;

/// How often the background task repeats an unchanged lookup.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The age at which a lookup shows that the process has been paused. The default gossip settings distrust peers
/// after a pause of the same length.
const MAX_LOOKUP_AGE: Duration = Duration::from_secs(5);

/// A lookup's result with its time. After a sleep, a reader can run before the background task does.
#[derive(Debug, Clone)]
struct CachedLookup {
    result: LookupResult,
    local_node: NodeName,
    checked_at: Instant,
    /// The same time by the wall clock, which also runs while the machine is suspended.
    checked_at_wall_time: SystemTime,
}

impl CachedLookup {
    fn new(result: LookupResult, local_node: NodeName) -> Self {
        Self { result, local_node, checked_at: Instant::now(), checked_at_wall_time: SystemTime::now() }
    }

    fn age(&self) -> Duration {
        self.checked_at.elapsed().max(self.checked_at_wall_time.elapsed().unwrap_or_default())
    }

    /// Returns the result. If it is too old, the instances of other nodes are doubtful.
    fn current_result(&self) -> LookupResult {
        let instances = self.result.clone()?;
        if self.age() < MAX_LOOKUP_AGE {
            return Ok(instances);
        }
        let mut instances = instances.to_vec();
        for instance in instances.iter_mut().filter(|instance| instance.node != self.local_node) {
            instance.is_live = false;
            instance.is_doubtful = true;
        }
        Ok(instances.into())
    }
}

impl LiveService {
    /// Looks up `service`, and spawns the task that keeps the result up to date.
    pub(crate) async fn new(node: &Node, service: ServiceName) -> Result<Self, Error> {
        let reader = DirectoryReader::new(node).await?;
        let initial = lookup_without_loads(&*reader.directory().await?, &service);
        let (sender, receiver) = watch::channel(CachedLookup::new(initial, node.name().clone()));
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
        self.0.current().map_or(Err(LookupError::Unknown), |lookup| lookup.current_result())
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
        Ok(self.0.changed().await?.current_result().unwrap_or_default())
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
        let mut instances = Arc::default();
        let is_satisfied = |lookup: &CachedLookup| {
            instances = lookup.current_result().unwrap_or_default();
            predicate(&instances)
        };
        self.0.wait_for(is_satisfied).await?;
        Ok(instances)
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
    sender: watch::Sender<CachedLookup>,
) {
    let mut subscription = reader.subscribe(Some(service.label().clone()));
    loop {
        let result = match reader.directory().await {
            Ok(directory) => lookup_without_loads(&directory, &service),
            Err(_) => return,
        };
        sender.send_if_modified(|lookup| {
            // A reader that saw doubtful instances has to be woken. The margin covers one that is reading just now.
            let may_have_expired = lookup.age() > MAX_LOOKUP_AGE.saturating_sub(RECHECK_INTERVAL / 2);
            let has_changed = may_have_expired || result != lookup.result;
            // Readers may compare lists by pointer.
            let result = if has_changed { result } else { lookup.result.clone() };
            *lookup = CachedLookup::new(result, lookup.local_node.clone());
            has_changed
        });
        tokio::select! {
            biased;
            () = sender.closed() => return,
            // If the node has stopped, the next read says so.
            _ = subscription.changed() => {}
            () = sleep(RECHECK_INTERVAL) => {}
        }
    }
}
