//! The builder's methods for the state that a node starts with: its data directory, keys, service instances
//! and metadata.
//!
//! This state is written before the node first gossips, so other nodes never see the node without it.
//! Instances that were restored from the data directory are also corrected here, because their saved health
//! may be stale.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use tidings_core::{Gossiper, Key, KeyError, Lifetime, Time, Value};
use tidings_services::{
    InvalidRegistration, Label, LabelError, NodeDescription, Registration, clear_drained, mark_check_lost,
    mark_unregistered,
};

use super::Builder;
use crate::error::Error;
use crate::services::maintenance_mask::{MaintenanceMask, unmask};

/// An invalid initial key or service instance. Unlike [`Error`], it can be cloned along with the builder.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum InitialStateError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Name(#[from] LabelError),
    #[error(transparent)]
    Registration(#[from] InvalidRegistration),
}

impl From<InitialStateError> for Error {
    fn from(error: InitialStateError) -> Self {
        match error {
            InitialStateError::Key(error) => error.into(),
            InitialStateError::Name(error) => error.into(),
            InitialStateError::Registration(error) => error.into(),
        }
    }
}

/// # Storage and initial state
///
/// Choose what survives a restart, and which keys, instances and metadata the node starts with.
impl Builder {
    /// Sets the directory in which the node saves its generation, its keys, and the names and addresses of
    /// other nodes. Each node needs its own directory. Without one, nothing survives a restart.
    ///
    /// The node writes to the directory until [`Node::leave`](crate::Node::leave) or
    /// [`Node::stop`](crate::Node::stop) returns. If its last handle is dropped instead, a write in progress
    /// still completes, so wait for [`Node::ended`](crate::Node::ended) before you remove the directory.
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(dir.into());
        self.node_description.disk = self.remembers_peers;
        self
    }

    /// Lets a node with [shared keys](Self::shared_keys) start without a [data directory](Self::data_dir). Even
    /// confirmed writes are then lost if all nodes that have them stop. This has no effect on a node with a directory.
    #[must_use]
    pub fn in_memory(mut self) -> Self {
        self.is_memory_chosen = true;
        self
    }

    /// Sets whether the node looks for the peers that its data directory lists, and reports those that are missing.
    /// It does by default. Turn this off if the program always knows the current peers, and passes them as seeds.
    #[must_use]
    pub fn remember_peers(mut self, is_enabled: bool) -> Self {
        self.remembers_peers = is_enabled;
        self.node_description.disk = is_enabled && self.data_dir.is_some();
        self
    }

    /// Sets this node's previous name, so that it takes over a data directory that was written under that
    /// name.
    ///
    /// No node may still be running under the old name. Other nodes keep the old name as a member until they
    /// [remove](crate::Node::remove) or forget it.
    #[must_use]
    pub fn renamed_from(mut self, name: impl Into<String>) -> Self {
        self.renamed_from = Some(name.into());
        self
    }

    /// Sets a key at startup. This is [`set_with_lifetime`](Self::set_with_lifetime) for one key that never
    /// expires.
    #[must_use]
    pub fn set(self, key: impl AsRef<str>, value: impl Into<Value>) -> Self {
        self.set_with_lifetime([(key, value)], Lifetime::default())
    }

    /// Sets keys at startup, like [`Node::set_with_lifetime`](crate::Node::set_with_lifetime).
    ///
    /// Other nodes see these keys as soon as they see the node. The values replace any that were saved before
    /// a restart. If a key is invalid, [`start`](Self::start) fails.
    #[must_use]
    pub fn set_with_lifetime<K: AsRef<str>, V: Into<Value>>(
        mut self,
        keys: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Self {
        match parse_key_value_pairs(keys) {
            Ok(keys) => self.initial_key_batches.push((keys, lifetime)),
            Err(error) => self.record_first_initial_state_error(error.into()),
        }
        self
    }

    /// Sets keys at startup, like [`set_with_lifetime`](Self::set_with_lifetime), but reports an invalid key
    /// at once instead of from [`start`](Self::start).
    ///
    /// # Examples
    /// ```
    /// # fn example(builder: tidings::Builder) -> Result<tidings::Builder, tidings::Error> {
    /// use tidings::Lifetime;
    ///
    /// let keys = [("role", "indexer"), ("zone", "a")];
    /// builder.try_set_with_lifetime(keys, Lifetime::ephemeral())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Write`] if a key is invalid.
    pub fn try_set_with_lifetime<K: AsRef<str>, V: Into<Value>>(
        mut self,
        keys: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Result<Self, Error> {
        self.initial_key_batches.push((parse_key_value_pairs(keys)?, lifetime));
        Ok(self)
    }

    /// Registers a service instance at startup, like [`Node::register`](crate::Node::register). It replaces a
    /// saved registration with the same service and ID. If the instance is invalid, [`start`](Self::start)
    /// fails.
    ///
    /// A saved instance that is not registered here counts as failing until it is registered again, because the
    /// program may not serve it yet. Only [`stop_for_restart`](crate::Node::stop_for_restart) keeps instances in service,
    /// unless they are marked as [`checked`](Registration::checked).
    ///
    /// # Examples
    /// ```
    /// use tidings::services::Registration;
    /// use tidings::testing::Network;
    /// use tidings::Node;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1")
    ///     .network(&Network::new())
    ///     .register("web", "1", Registration::new(8080).with_tag("version", "2"))
    ///     .set("color", "green")
    ///     .start()
    ///     .await?;
    /// # assert_eq!(node.live_service("web").await?.instances()[0].tags["version"], "2");
    /// # assert_eq!(node.get("api-1", "color").await?.unwrap().value, "green");
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn register(mut self, service: &str, id: &str, registration: Registration) -> Self {
        match validate_instance(service, id, &registration) {
            Ok((service, id)) => self.initial_instances.push((service, id, registration)),
            Err(error) => self.record_first_initial_state_error(error),
        }
        self
    }

    /// Registers a service instance at startup, like [`register`](Self::register), but reports an invalid
    /// instance at once instead of from [`start`](Self::start).
    ///
    /// # Errors
    /// Returns [`Error::Service`] if the service name or the ID is invalid, and [`Error::Registration`] if no
    /// client could use the instance.
    pub fn try_register(
        mut self,
        service: &str,
        id: &str,
        registration: Registration,
    ) -> Result<Self, Error> {
        let (service, id) = validate_instance(service, id, &registration)?;
        self.initial_instances.push((service, id, registration));
        Ok(self)
    }

    /// Sets this node's failure domain, such as a rack, a site or a cloud availability zone.
    ///
    /// [`Node::ring`](crate::Node::ring) assigns a key to nodes in different zones if there are enough zones,
    /// and [`Node::balancer`](crate::Node::balancer) keeps requests within the zone while the zone has
    /// capacity.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.node_description.zone = Some(zone.into());
        self
    }

    /// Sets this node's weight in the [ring](crate::Node::ring), which assigns keys to nodes in proportion to
    /// their weights. The default is 1. A node with weight 0 is assigned no keys.
    #[must_use]
    pub fn weight(mut self, weight: u16) -> Self {
        self.node_description.weight = Some(weight);
        self
    }

    /// Publishes the address at which this process serves HTTP, including metrics. Other nodes find it with
    /// [`Node::descriptions`](crate::Node::descriptions).
    ///
    /// An unspecified IP address, such as `0.0.0.0`, is replaced by the node's advertised IP address.
    #[must_use]
    pub fn api_address(mut self, address: impl Into<SocketAddr>) -> Self {
        self.node_description.api = Some(address.into());
        self
    }

    /// Stores `error` for `start` to return, unless an earlier error is already stored.
    fn record_first_initial_state_error(&mut self, error: InitialStateError) {
        self.initial_state_error.get_or_insert(error);
    }
}

/// Validates a service instance, and returns its service name and ID as labels.
fn validate_instance(
    service: &str,
    id: &str,
    registration: &Registration,
) -> Result<(Label, Label), InitialStateError> {
    registration.check()?;
    Ok((Label::new(service)?, Label::new(id)?))
}

fn parse_key_value_pairs<K: AsRef<str>, V: Into<Value>>(
    keys: impl IntoIterator<Item = (K, V)>,
) -> Result<Vec<(Key, Value)>, KeyError> {
    keys.into_iter().map(|(key, value)| Ok((Key::new(key.as_ref())?, value.into()))).collect()
}

/// Writes the node's description (metadata such as its zone and API address) and its service instances,
/// before the node first gossips. `have_instances_ended` says whether the saved instances ended with the previous run.
///
/// Returns the published description, in which a wildcard API address has been replaced by the node's IP
/// address.
pub(super) fn write_initial_state(
    core: &mut Gossiper,
    now: Time,
    description: &NodeDescription,
    services: &[(Label, Label, Registration)],
    have_instances_ended: bool,
) -> Result<NodeDescription, Error> {
    let mut description = description.clone();
    let ip = core.address().ip();
    if let Some(api) = &mut description.api
        && api.ip().is_unspecified()
    {
        api.set_ip(ip);
    }
    core.describe(now, description.to_value())?;
    let name = core.name().clone();
    let mask = MaintenanceMask::current(core);
    let configured_instances: Vec<(Key, Value)> = services
        .iter()
        .map(|(service, id, registration)| (Registration::key(service, id), registration.to_value()))
        .collect();
    let configured_keys: BTreeSet<&Key> = configured_instances.iter().map(|(key, _)| key).collect();
    // Correct the saved instances that `services` does not replace. Those that have ended, or that depend on a health
    // check, fail until they are registered again. Other drained ones return to service with their node.
    for (key, saved) in core.state(&name, now.moment).into_iter().flat_map(|own_state| own_state.entries) {
        if Registration::parse_key(key.as_str()).is_none() || configured_keys.contains(&key) {
            continue;
        }
        let own_value = unmask(&saved.value);
        let undrained_value = clear_drained(&own_value);
        let current_value = undrained_value.as_ref().unwrap_or(&own_value);
        let is_permanent = saved.lifetime == Lifetime::default();
        let failing_value = mark_check_lost(current_value)
            .filter(|_| is_permanent)
            .or_else(|| mark_unregistered(current_value).filter(|_| have_instances_ended));
        if let Some(failed) = failing_value.as_ref().filter(|_| is_permanent) {
            if mask.apply(&key, failed) != saved.value {
                publish_unhealthy_instance(core, now, key, failed)?;
            }
        } else if let Some(corrected) = failing_value.or(undrained_value) {
            // The remaining time to live may have dropped below the minimum that a write accepts.
            let ttl = saved.lifetime.ttl.map(|ttl| ttl.max(Lifetime::MIN_TTL));
            let corrected = mask.apply(&key, &corrected);
            core.set_with_lifetime(now, [(key, corrected)], Lifetime { ttl, ..saved.lifetime })?;
        }
    }
    for (key, value) in configured_instances {
        let value = mask.apply(&key, &value);
        let is_unchanged = core.value(&name, key.as_str()).is_some_and(|(_, saved)| saved.value == value);
        if !is_unchanged {
            core.announce(now, [(key, Some(value))])?;
        }
    }
    Ok(description)
}

/// Writes keys that were set on the builder. Registrations among them follow the saved maintenance mode.
pub(super) fn write_initial_keys(
    core: &mut Gossiper,
    now: Time,
    mut keys: Vec<(Key, Value)>,
    lifetime: Lifetime,
) -> Result<(), Error> {
    let mask = MaintenanceMask::current(core);
    for (key, value) in &mut keys {
        *value = mask.apply(key, value);
    }
    core.set_with_lifetime(now, keys, lifetime)?;
    Ok(())
}

/// Publishes the registration of a service instance that is failing its health check. The failure reason is
/// left out if it would exceed the size limit of the node's state.
fn publish_unhealthy_instance(core: &mut Gossiper, now: Time, key: Key, value: &Value) -> Result<(), Error> {
    let mask = MaintenanceMask::current(core);
    let without_reason = Registration::from_value(value).map(|mut without_reason| {
        without_reason.reason = None;
        mask.apply(&key, &without_reason.to_value())
    });
    if core.announce(now, [(key.clone(), Some(mask.apply(&key, value)))]).is_err() {
        core.announce(now, [(key, without_reason)])?;
    }
    Ok(())
}

/// Tells peers that this node runs in the Python package.
#[must_use]
pub fn in_python(mut builder: Builder) -> Builder {
    builder.node_description.python = true;
    builder
}
