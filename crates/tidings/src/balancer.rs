//! Chooses the instance that takes the next request of this process.

use std::fmt;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidings_core::Moment;
use tidings_services::{
    BalancingStrategy, Directory, Instance, Label, LookupError, ZoneAwarePicker, ZonePreference,
};
use tokio::time::Instant;

use crate::error::Error;
use crate::node::{KeepAlive, Node};
use crate::services::Services;

/// Chooses an instance of a service for each request of this process, and counts the requests under way.
/// [`Node::balancer`] makes one.
///
/// Clones share their counts. A balancer contains a handle to the node, and so keeps the node running, unless it is
/// [detached](Self::detached). So does a [`PickedInstance`] instance.
#[derive(Debug, Clone)]
pub struct Balancer {
    inner: Arc<SharedBalancer>,
    _keep_alive: Option<KeepAlive>,
}

#[derive(Debug)]
struct SharedBalancer {
    service: Label,
    filter: InstanceFilter,
    services: tokio::sync::Mutex<Services>,
    state: Mutex<BalancerState>,
    created_at: Instant,
}

/// Which instances to choose among. It only looks at them, so a panic in it leaves nothing half done.
struct InstanceFilter(AssertUnwindSafe<Box<FilterFn>>);

type FilterFn = dyn Fn(&Instance) -> bool + Send + Sync;

impl fmt::Debug for InstanceFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fits(..)")
    }
}

#[derive(Debug)]
struct BalancerState {
    zone_preference: ZonePreference,
    picker: ZoneAwarePicker,
    /// What the chooser was last told, and why it has no instances, if it has none.
    last_directory: Option<Arc<Directory>>,
    lookup_error: Option<LookupError>,
}

/// The instance that takes a request. The request counts as under way until this is dropped.
///
/// It keeps the node running, unless its [`Balancer`] is [detached](Balancer::detached).
#[derive(Debug)]
pub struct PickedInstance {
    instance: Arc<Instance>,
    balancer: Balancer,
}

impl Node {
    /// A balancer among the live instances of `service`. Make one for each service, and keep it, since it adapts to the
    /// requests that it has seen.
    ///
    /// Where nodes and instances have zones, requests stay in the zone of this node as long as its instances get no more
    /// than their share. [`Balancer::with_zone_preference`] changes that. If no instance is live, one whose node is unreachable is
    /// chosen. It is [doubtful](Instance::is_doubtful).
    ///
    /// ```
    /// use tidings::{By, Node, Registration};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// node.register("web", "1", &Registration::new(8080)).await?;
    /// let balancer = node.balancer("web", By::default()).await?;
    /// if let Some(instance) = balancer.pick().await? {
    ///     println!("ask {}", instance.address);
    ///     // The request is over when `instance` is dropped.
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The name of the service is not valid ([`Error::Service`]), or the node has stopped.
    pub async fn balancer(&self, service: &str, by: BalancingStrategy) -> Result<Balancer, Error> {
        self.balancer_with_filter(service, by, |_| true).await
    }

    /// A balancer among those live instances of `service` that `fits` takes, such as those with a tag. Otherwise as
    /// [`balancer`](Self::balancer).
    ///
    /// ```
    /// # use tidings::{By, Error, Node};
    /// # async fn example(node: Node) -> Result<(), Error> {
    /// let of_version_2 =
    ///     |web: &tidings::Instance| web.tags.get("version").is_some_and(|version| version == "2");
    /// let balancer = node.balancer_among("web", By::default(), of_version_2).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`balancer`](Self::balancer).
    pub async fn balancer_with_filter(
        &self,
        service: &str,
        by: BalancingStrategy,
        fits: impl Fn(&Instance) -> bool + Send + Sync + 'static,
    ) -> Result<Balancer, Error> {
        let service = Label::new(service)?;
        let services = tokio::sync::Mutex::new(self.services().await?.detached());
        // Callers with the same seed would choose the same instances.
        let seed = getrandom::u64().unwrap_or_else(|_| self.name().id().0);
        let within = ZonePreference::default();
        let chooser = ZoneAwarePicker::new(by, seed);
        let state = Mutex::new(BalancerState {
            zone_preference: within,
            picker: chooser,
            last_directory: None,
            lookup_error: None,
        });
        let fits = InstanceFilter(AssertUnwindSafe(Box::new(fits)));
        let inner =
            Arc::new(SharedBalancer { service, filter: fits, services, state, created_at: Instant::now() });
        Ok(Balancer { inner, _keep_alive: Some(self.keep_alive()) })
    }
}

impl Balancer {
    /// The same balancer, which no longer keeps the node running. Clones of before still do.
    #[must_use]
    pub fn detached(self) -> Self {
        Self { _keep_alive: None, ..self }
    }

    /// The same balancer, which chooses in these zones. So do its clones.
    ///
    /// ```
    /// # use tidings::{By, Error, Node, Within};
    /// # async fn example(node: Node) -> Result<(), Error> {
    /// let balancer = node.balancer("web", By::default()).await?.within(Within::Any);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_zone_preference(self, zones: ZonePreference) -> Self {
        {
            let mut state = self.lock_state();
            state.zone_preference = zones;
            state.last_directory = None;
        }
        self
    }

    /// The instance that takes the next request. `None` if there is none: [`choose`](Self::choose) says why.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn pick(&self) -> Result<Option<PickedInstance>, Error> {
        match self.choose().await {
            Ok(picked) => Ok(Some(picked)),
            Err(Error::NoInstance(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The instance that takes the next request.
    ///
    /// # Errors
    /// There is none ([`Error::NoInstance`]), or the node has stopped.
    pub async fn choose(&self) -> Result<PickedInstance, Error> {
        let SharedBalancer { service, filter: fits, services, created_at: begun, .. } = &*self.inner;
        let known = services.lock().await.directory().await?;
        let now = Moment::default() + begun.elapsed();
        let mut state = self.lock_state();
        if state.last_directory.as_ref().is_none_or(|last| !Arc::ptr_eq(last, &known)) {
            let portions = known.traffic_shares(service, &state.zone_preference, |one| (fits.0)(one));
            state.lookup_error = portions.as_ref().err().copied();
            state.picker.update(&portions.unwrap_or_default(), now);
            state.last_directory = Some(Arc::clone(&known));
        }
        let picked = state.picker.pick(now);
        let picked = picked.ok_or(Error::NoInstance(state.lookup_error.unwrap_or(LookupError::NoneLive)))?;
        Ok(PickedInstance { instance: picked, balancer: self.clone() })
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
