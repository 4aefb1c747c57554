//! [`Balancer`], a client-side load balancer for one service.
//!
//! The strategies and the zone logic are in `tidings-services`. This module feeds them the node's current
//! instances, and counts the requests in flight through the guard [`PickedInstance`].

use std::fmt;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidings_core::Moment;
use tidings_services::{
    BalancingStrategy, Directory, Instance, LookupError, ServiceName, ZoneAwarePicker, ZonePreference,
};
use tokio::time::Instant;

use crate::error::Error;
use crate::node::{Node, NodeKeepAliveGuard};
use crate::services::directory_reader::DirectoryReader;

/// How long a filter's verdicts are reused. It may depend on more than the instance, as a circuit breaker does.
const FILTER_INTERVAL: Duration = Duration::from_millis(500);

/// A client-side load balancer, which picks an instance of one service for each request. Created by
/// [`Node::balancer`].
///
/// The balancer counts this process's requests in flight, and clones share those counts. It keeps the node
/// running unless it is [detached](Self::detached), and so does each [`PickedInstance`].
///
/// # Examples
/// ```
/// use tidings::services::{BalancingStrategy, Registration};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// node.register("web", "1", &Registration::new(8080)).await?;
/// node.register("web", "2", &Registration::new(8081)).await?;
/// let balancer = node.balancer("web", BalancingStrategy::RoundRobin).await?;
///
/// // Each request counts as in flight until its instance is dropped.
/// let first = balancer.choose().await?;
/// let second = balancer.choose().await?;
/// assert_ne!(first.address, second.address);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// If no instance is available, [`pick`](Self::pick) returns `None`, and [`choose`](Self::choose) returns
/// [`Error::NoInstance`] with the reason. Both return [`Error::Stopped`] once the node has stopped.
///
/// # Cancel safety
/// `pick` and `choose` are cancel safe: a dropped future counts no request.
#[derive(Debug, Clone)]
pub struct Balancer {
    inner: Arc<SharedBalancer>,
    _keep_alive: Option<NodeKeepAliveGuard>,
}

/// The data that all clones of a [`Balancer`] share.
#[derive(Debug)]
struct SharedBalancer {
    service: ServiceName,
    filter: InstanceFilter,
    reader: DirectoryReader,
    state: Mutex<BalancerState>,
    created_at: Instant,
}

/// The user's predicate that selects which instances may be picked. Asserting unwind safety is sound, because
/// the predicate only reads an instance.
struct InstanceFilter(AssertUnwindSafe<Box<FilterFn>>);

type FilterFn = dyn Fn(&Instance) -> bool + Send + Sync;

impl fmt::Debug for InstanceFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fits(..)")
    }
}

/// The mutable part of a [`Balancer`], which is never locked across an `await`.
#[derive(Debug)]
struct BalancerState {
    zone_preference: ZonePreference,
    picker: ZoneAwarePicker,
    /// The directory from which the balancer last took its candidates. The pointer is weak, so that an idle
    /// balancer keeps no outdated directory in memory. An empty one forces an update at the next pick.
    last_service_directory: Weak<Directory>,
    filtered_at: Moment,
    /// The reason why the last lookup of the service returned no instances, or `None` if it returned some.
    lookup_error: Option<LookupError>,
}

/// The instance that a [`Balancer`] picked for a request. The request counts as in flight until this guard is
/// dropped.
///
/// The guard dereferences to [`Instance`]. It keeps the node running, unless the balancer is
/// [detached](Balancer::detached).
#[derive(Debug)]
pub struct PickedInstance {
    instance: Arc<Instance>,
    balancer: Balancer,
}

impl Balancer {
    pub(crate) async fn new(
        node: &Node,
        service: ServiceName,
        strategy: BalancingStrategy,
        filter: Box<FilterFn>,
    ) -> Result<Self, Error> {
        let reader = DirectoryReader::new(node).await?;
        // Balancers with the same seed would all pick the same instances.
        let rng_seed = node.next_rng_seed();
        let state = Mutex::new(BalancerState {
            zone_preference: ZonePreference::default(),
            picker: ZoneAwarePicker::new(strategy, rng_seed),
            last_service_directory: Weak::new(),
            filtered_at: Moment::default(),
            lookup_error: None,
        });
        let filter = InstanceFilter(AssertUnwindSafe(filter));
        let inner = Arc::new(SharedBalancer { service, filter, reader, state, created_at: Instant::now() });
        Ok(Self { inner, _keep_alive: Some(node.keep_alive()) })
    }

    /// Converts this balancer into one that does not keep the node running. Clones that were made before this
    /// call still keep the node running.
    #[must_use]
    pub fn detached(self) -> Self {
        Self { _keep_alive: None, ..self }
    }

    /// Sets which zones the balancer picks instances from. This also affects all of its clones.
    ///
    /// # Examples
    /// ```
    /// use tidings::services::{BalancingStrategy, ZonePreference};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// let balancer = node.balancer("web", BalancingStrategy::default()).await?;
    /// let balancer = balancer.with_zone_preference(ZonePreference::Any);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_zone_preference(self, preference: ZonePreference) -> Self {
        {
            let mut state = self.lock_state();
            state.zone_preference = preference;
            state.last_service_directory = Weak::new();
        }
        self
    }

    /// Picks the instance for the next request, or returns `None` if no instance is available. Use
    /// [`choose`](Self::choose) to get the reason.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is [cancel safe](Self#cancel-safety).
    pub async fn pick(&self) -> Result<Option<PickedInstance>, Error> {
        match self.choose().await {
            Ok(picked) => Ok(Some(picked)),
            Err(Error::NoInstance(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Picks the instance for the next request like [`pick`](Self::pick), but treats the lack of an instance
    /// as an error.
    ///
    /// # Errors
    /// Returns [`Error::NoInstance`] if no instance is available, and [`Error::Stopped`] if the node has
    /// stopped.
    ///
    /// # Cancel safety
    /// This method is [cancel safe](Self#cancel-safety).
    pub async fn choose(&self) -> Result<PickedInstance, Error> {
        let directory = self.inner.reader.directory().await?;
        let now = Moment::default() + self.inner.created_at.elapsed();
        let mut state = self.lock_updated_state(&directory, now);
        let picked = state.picker.pick(now);
        let picked = picked.ok_or(Error::NoInstance(state.lookup_error.unwrap_or(LookupError::NoneLive)))?;
        Ok(PickedInstance { instance: picked, balancer: self.clone() })
    }

    /// Locks the state, after bringing its candidate instances in line with `directory`.
    fn lock_updated_state(&self, directory: &Arc<Directory>, now: Moment) -> MutexGuard<'_, BalancerState> {
        let SharedBalancer { service, filter, .. } = &*self.inner;
        let state = self.lock_state();
        if state.last_service_directory.as_ptr() == Arc::as_ptr(directory)
            && now.since(state.filtered_at) < FILTER_INTERVAL
        {
            return state;
        }
        let zone_preference = state.zone_preference.clone();
        // The filter is user code, which may use this balancer, for example by dropping a picked instance.
        drop(state);
        let shares =
            directory.traffic_shares_named(service, &zone_preference, |instance| (filter.0)(instance));
        let mut state = self.lock_state();
        state.filtered_at = now;
        state.lookup_error = shares.as_ref().err().copied();
        state.picker.update(&shares.unwrap_or_default(), now);
        state.last_service_directory =
            if state.zone_preference == zone_preference { Arc::downgrade(directory) } else { Weak::new() };
        state
    }

    fn lock_state(&self) -> MutexGuard<'_, BalancerState> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Deref for PickedInstance {
    type Target = Instance;

    fn deref(&self) -> &Instance {
        &self.instance
    }
}

impl Drop for PickedInstance {
    fn drop(&mut self) {
        self.balancer.lock_state().picker.release(&self.instance);
    }
}
