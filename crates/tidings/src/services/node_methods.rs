//! The methods of [`Node`] for service discovery and load balancing.
//!
//! An instance is a key under `service/` in its node's state, so registering is a write and a lookup is a
//! local read. The readers that these methods return have their own modules.

use std::time::Duration;

use tidings_core::{Key, Lifetime, NodeName, UnresponsiveNodes, Value, WriteError};
use tidings_services::{
    BalancingStrategy, Instance, Label, Registration, Ring, collect_instances, load_key, mark_drained,
};

use crate::driver::Command;
use crate::error::Error;
use crate::node::{Node, WRITE_RETRY_TIMEOUT};
use crate::services::balancer::Balancer;
use crate::services::directory_reader::MembershipInputs;
use crate::services::drain::{DrainReport, wait_for_write_propagation};
use crate::services::live_instances::LiveService;
use crate::services::maintenance_mask::{MaintenanceMask, unmask};
use crate::services::shared_directory::{WAKE_POLL_INTERVAL, WAKE_SETTLING_TIME};
use crate::services::{Membership, ServiceName, Services};

/// # Services
///
/// Register and discover service instances, and balance requests over them.
impl Node {
    /// Registers a service instance on this node, or updates its registration. Gossip carries it to all
    /// nodes.
    ///
    /// `id` distinguishes several instances of one service on the same node. With a data directory, the
    /// registration survives a restart. Repeating an unchanged registration writes nothing.
    ///
    /// # Examples
    /// ```
    /// use tidings::services::Registration;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.register("web", "1", &Registration::new(8080)).await?;
    /// let mut services = node.services().await?;
    /// for instance in services.current().await?.iter().filter(|instance| instance.is_live) {
    ///     println!("{} at {}", instance.service, instance.address);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Service`] if the service name or the ID is invalid, and [`Error::Registration`] if no
    /// client could use the instance. Otherwise fails like [`set`](Self::set).
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn register(&self, service: &str, id: &str, registration: &Registration) -> Result<(), Error> {
        let service = Label::new(service)?;
        let id = Label::new(id)?;
        registration.check()?;
        let key = Registration::key(&service, &id);
        let value = registration.to_value();
        let own_key = key.clone();
        let (existing, mask) = self
            .inspect_state(move |view| {
                (view.core.value(view.core.name(), own_key.as_str()), MaintenanceMask::current(view.core))
            })
            .await?;
        let is_unchanged = existing.is_some_and(|(_, entry)| {
            entry.value == mask.apply(&key, &value) && entry.lifetime == Lifetime::default()
        });
        if is_unchanged {
            return Ok(());
        }
        self.write_and_gossip_before_saving(vec![(key, Some(value))]).await
    }

    /// Removes a service instance from this node, and returns whether it was registered. Gossip carries the
    /// removal to all nodes.
    ///
    /// # Errors
    /// Returns [`Error::Service`] if the service name or the ID is invalid. Otherwise fails like
    /// [`set`](Self::set).
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn deregister(&self, service: &str, id: &str) -> Result<bool, Error> {
        let service = Label::new(service)?;
        let id = Label::new(id)?;
        let load_report_key = load_key(&service, &id);
        let key = Registration::key(&service, &id);
        self.load_reports().remove(&load_report_key);
        let was_registered = self.get(self.name().as_str(), key.as_str()).await?.is_some();
        match self.write_and_gossip_before_saving(vec![(load_report_key, None), (key, None)]).await {
            Ok(()) => Ok(was_registered),
            Err(Error::Write(WriteError::Absent { .. })) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Takes one of this node's instances out of service, and waits until all live nodes have confirmed that,
    /// or until `timeout`.
    ///
    /// Lookups on the nodes in [`known_by`](DrainReport::known_by) then return other instances, so this one
    /// can shut down without failing requests. It returns to service when it is [registered](Self::register)
    /// again or, with a data directory, when this node restarts.
    ///
    /// A client may have chosen the instance just before the drain, so keep accepting connections for a
    /// moment after this method returns.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use tidings::services::Registration;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.register("web", "1", &Registration::new(8080)).await?;
    /// let report = node.drain("web", "1", Duration::from_secs(10)).await?;
    /// if !report.silent.is_empty() {
    ///     println!("these nodes may still use the instance: {:?}", report.silent);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Write`] if the instance is not registered. Otherwise fails like
    /// [`register`](Self::register) and [`query`](Self::query).
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance may stay out of service without any confirmation. Call this
    /// method again to wait for one.
    pub async fn drain(&self, service: &str, id: &str, timeout: Duration) -> Result<DrainReport, Error> {
        let key = Registration::key(&Label::new(service)?, &Label::new(id)?);
        let record = self.get(self.name().as_str(), key.as_str()).await?;
        let instance = record.and_then(|record| {
            let value = unmask(&record.value);
            Some((Registration::from_value(&value)?, mark_drained(&value)?, record.lifetime))
        });
        let (registration, drained_value, lifetime) =
            instance.ok_or_else(|| WriteError::Absent { key: key.clone() })?;
        if !registration.is_drained() {
            self.write_drained_registrations(vec![(key, drained_value, lifetime)]).await?;
        }
        let report = wait_for_write_propagation(self, timeout).await?;
        // Wait for the disk last, so that a slow disk does not delay the gossip.
        self.call_driver(Command::WaitUntilSaved).await?;
        Ok(report)
    }

    /// Returns one of this node's instances as it is published to the cluster, or `None` if it is not
    /// registered. Unlike [`services`](Self::services), this does not build a list of all instances.
    ///
    /// # Errors
    /// Returns [`Error::Service`] if the service name or the ID is invalid, and [`Error::Stopped`] if the
    /// node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn own_instance(&self, service: &str, id: &str) -> Result<Option<Instance>, Error> {
        let service = Label::new(service)?;
        let id = Label::new(id)?;
        let name = self.name().clone();
        let key = Registration::key(&service, &id);
        // The registration's key is a prefix of the instance's load key, so this reads both.
        let state = self
            .inspect_state(move |view| view.core.state_with_prefix(&name, key.as_str(), view.now.moment))
            .await?;
        let own_instances = collect_instances(state.as_slice(), &UnresponsiveNodes::default());
        Ok(own_instances.into_iter().find(|instance| (&instance.service, &instance.id) == (&service, &id)))
    }

    /// Returns an always up-to-date list of the live instances of `service`. Create one per service and keep
    /// it, because each has a background task.
    ///
    /// # Examples
    /// ```
    /// use tidings::services::Registration;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.register("web", "1", &Registration::new(8080)).await?;
    /// let web = node.live_service("web").await?;
    /// for instance in &*web.instances() {
    ///     println!("web runs at {}", instance.address);
    /// }
    /// # assert_eq!(web.instances().len(), 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Service`] if the [service name](ServiceName) is blank, and [`Error::Stopped`] if the
    /// node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn live_service(&self, service: &str) -> Result<LiveService, Error> {
        LiveService::new(self, ServiceName::new(service)?).await
    }

    /// Returns a reader of the instances of all services. See [`Services`] for an example.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn services(&self) -> Result<Services, Error> {
        Services::new(self).await
    }

    /// Returns a load balancer over the live instances of `service`. Create one per service and keep it,
    /// because it adapts to the requests that it has seen. See [`Balancer`] for more.
    ///
    /// If nodes and instances have zones, requests stay in this node's zone as long as that zone's instances
    /// get no more than their share of the service's total traffic. [`Balancer::with_zone_preference`]
    /// changes that. If no instance is live, the balancer falls back to a [doubtful](Instance::is_doubtful)
    /// one, whose node is unreachable.
    ///
    /// # Examples
    /// ```
    /// use tidings::services::{BalancingStrategy, Registration};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.register("web", "1", &Registration::new(8080)).await?;
    /// let balancer = node.balancer("web", BalancingStrategy::default()).await?;
    /// if let Some(instance) = balancer.pick().await? {
    ///     println!("sending the request to {}", instance.address);
    ///     // The request counts as finished when `instance` is dropped.
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Service`] if the [service name](ServiceName) is blank, and [`Error::Stopped`] if the
    /// node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn balancer(&self, service: &str, strategy: BalancingStrategy) -> Result<Balancer, Error> {
        self.balancer_with_filter(service, strategy, |_| true).await
    }

    /// Returns a [`balancer`](Self::balancer) over only those live instances of `service` that `filter`
    /// accepts, for example those with a certain tag. The balancer reuses the filter's verdicts for up to half a
    /// second.
    ///
    /// # Examples
    /// ```
    /// use tidings::services::{BalancingStrategy, Instance};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// let is_version_2 = |web: &Instance| web.tags.get("version").is_some_and(|version| version == "2");
    /// let balancer = node.balancer_with_filter("web", BalancingStrategy::default(), is_version_2).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails like [`balancer`](Self::balancer).
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn balancer_with_filter(
        &self,
        service: &str,
        strategy: BalancingStrategy,
        filter: impl Fn(&Instance) -> bool + Send + Sync + 'static,
    ) -> Result<Balancer, Error> {
        Balancer::new(self, ServiceName::new(service)?, strategy, Box::new(filter)).await
    }

    /// Reports the number of requests that one of this node's instances is handling, for the
    /// [balancers](crate::services::Balancer) on all nodes.
    ///
    /// Call this as often as you like, but at least once a minute, because a load is deleted after a minute
    /// without a report. The load is published at most once a second, and only when it has changed by at
    /// least a quarter and by at least one request.
    ///
    /// # Errors
    /// Returns [`Error::Service`] if the service name or the instance ID is invalid. Otherwise fails like
    /// [`set`](Self::set).
    pub async fn report_load(&self, service: &str, instance_id: &str, requests: u32) -> Result<(), Error> {
        self.record_load(load_key(&Label::new(service)?, &Label::new(instance_id)?), requests).await
    }

    /// Returns the cluster's nodes as lookups see them, and whether this node is starting, stopping or cut
    /// off.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn membership(&self) -> Result<Membership, Error> {
        let (members, inputs) = self.inspect_state(MembershipInputs::read_with_members).await?;
        Ok(inputs.build(members.iter()))
    }

    /// Returns a rendezvous hashing ring of the currently live nodes, which assigns any key to one or more of
    /// them. A node that is [cut off](crate::services::LookupState::CutOff) keeps its last ring. To find out
    /// whether that is the case, take the ring from [`membership`](Self::membership).
    ///
    /// The ring uses each node's [`Builder::weight`](crate::Builder::weight) and
    /// [`Builder::zone`](crate::Builder::zone). It is a snapshot, and does not follow later membership
    /// changes.
    ///
    /// A node that has not joined its cluster knows few or no other nodes, and so would own most keys. Wait for
    /// [`joined`](Self::joined) first, or check [`Ring::is_complete`].
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn ring(&self) -> Result<Ring<NodeName>, Error> {
        Ok(self.membership().await?.ring())
    }

    /// Sets or deletes keys, and gossips the change before it is saved. A failing disk therefore cannot hide
    /// a change in an instance's health.
    ///
    /// Returns once the write is saved, or once the disk turns out to be failing or slow.
    async fn write_and_gossip_before_saving(&self, pairs: Vec<(Key, Option<Value>)>) -> Result<(), Error> {
        self.retry_write_while_throttled(WRITE_RETRY_TIMEOUT, |reply| {
            Command::Announce(pairs.clone(), reply)
        })
        .await?;
        self.call_driver(Command::WaitUntilSaved).await
    }
}

/// Returns the [membership](Node::membership), but first gives the peers of a node that has just woken up to a
/// second to answer.
pub async fn settled_membership(node: &Node) -> Result<Membership, Error> {
    loop {
        let read = node.inspect_state(|view| {
            let is_settling = view.core.doubts_peer_after_waking(WAKE_SETTLING_TIME, view.now.moment);
            (!is_settling).then(|| MembershipInputs::read_with_members(view))
        });
        if let Some((members, inputs)) = read.await? {
            return Ok(inputs.build(members.iter()));
        }
        node.runtime().sleep(WAKE_POLL_INTERVAL).await?;
    }
}
