//! What a node begins with: keys, and instances of services.

use std::collections::BTreeSet;

use tidings_core::{Gossiper, Key, KeyError, Lifetime, Time, Value};
use tidings_services::{
    InvalidRegistration, Label, LabelError, NodeDescription, Registration, clear_drained, mark_check_lost,
};

use super::Builder;
use crate::error::Error;

/// Something that a node can't begin with.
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
    fn from(refused: InitialStateError) -> Self {
        match refused {
            InitialStateError::Key(error) => error.into(),
            InitialStateError::Name(error) => error.into(),
            InitialStateError::Registration(error) => error.into(),
        }
    }
}

impl Builder {
    /// Lets the node begin with an instance of a service, as [`Node::register`](crate::Node::register) registers it. It
    /// replaces what was registered before the restart for the same service and ID. If it is not valid,
    /// [`start`](Self::start) says so.
    ///
    /// A saved instance that claims to be [`checked`](Registration::checked) and is not given here fails until it is
    /// registered again, because its saved health may be arbitrarily old.
    ///
    /// ```
    /// use tidings::{Node, Registration};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1")
    ///     .listen(([127, 0, 0, 1], 0))
    ///     .register("web", "1", Registration::new(8080).tagged("version", "2"))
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
            Ok((service, id)) => self.services.push((service, id, registration)),
            Err(refused) => self.record_error(refused),
        }
        self
    }

    /// Lets the node begin with this key, as [`Node::set`](crate::Node::set) writes it. Otherwise it does the same as
    /// [`set_with_lifetime`](Self::set_with_lifetime).
    #[must_use]
    pub fn set(self, key: impl AsRef<str>, value: impl Into<Value>) -> Self {
        self.set_with_lifetime([(key, value)], Lifetime::default())
    }

    /// Lets the node begin with these keys, as [`Node::set_with_lifetime`](crate::Node::set_with_lifetime) writes them. Other nodes see them
    /// from the moment that they see the node. They replace the values from before the restart. If a key is not valid,
    /// [`start`](Self::start) says so.
    #[must_use]
    pub fn set_with_lifetime<K: AsRef<str>, V: Into<Value>>(
        mut self,
        keys: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Self {
        match parse_pairs(keys) {
            Ok(keys) => self.initial_keys.push((keys, lifetime)),
            Err(error) => self.record_error(error.into()),
        }
        self
    }

    /// The first thing that is wrong is told.
    fn record_error(&mut self, refused: InitialStateError) {
        self.first_error.get_or_insert(refused);
    }

    /// Adds an instance of a service that this node has from the start. It replaces what was registered before the
    /// restart for the same service and ID. [`Node::register`](crate::Node::register) does the same while the node runs.
    /// [`register`](Self::register) leaves errors to [`start`](Self::start).
    ///
    /// # Errors
    /// The name or the ID is not valid ([`Error::Service`]), or no client could use the instance
    /// ([`Error::Registration`]).
    pub fn try_register(
        mut self,
        service: &str,
        id: &str,
        registration: Registration,
    ) -> Result<Self, Error> {
        let (service, id) = validate_instance(service, id, &registration)?;
        self.services.push((service, id, registration));
        Ok(self)
    }

    /// Lets the node begin with these keys. It does the same as [`set_with_lifetime`](Self::set_with_lifetime), which leaves errors to
    /// [`start`](Self::start).
    ///
    /// ```
    /// # fn example(builder: tidings::Builder) -> Result<tidings::Builder, tidings::Error> {
    /// use tidings::Lifetime;
    ///
    /// builder.with([("service/api", "10.0.0.7:8080"), ("zone", "a")], Lifetime::ephemeral())
    /// # }
    /// ```
    ///
    /// # Errors
    /// A key is not valid ([`Error::Write`]).
    pub fn try_set_with_lifetime<K: AsRef<str>, V: Into<Value>>(
        mut self,
        keys: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Result<Self, Error> {
        self.initial_keys.push((parse_pairs(keys)?, lifetime));
        Ok(self)
    }
}

/// The names of an instance, if clients can use it.
fn validate_instance(
    service: &str,
    id: &str,
    registration: &Registration,
) -> Result<(Label, Label), InitialStateError> {
    registration.check()?;
    Ok((Label::new(service)?, Label::new(id)?))
}

fn parse_pairs<K: AsRef<str>, V: Into<Value>>(
    keys: impl IntoIterator<Item = (K, V)>,
) -> Result<Vec<(Key, Value)>, KeyError> {
    keys.into_iter().map(|(key, value)| Ok((Key::new(key.as_ref())?, value.into()))).collect()
}

/// Writes what this node says of itself, and its instances, before other nodes hear of it. Returns the former.
pub(super) fn write_initial_state(
    core: &mut Gossiper,
    now: Time,
    about: &NodeDescription,
    services: &[(Label, Label, Registration)],
) -> Result<NodeDescription, Error> {
    let mut about = about.clone();
    let ip = core.address().ip();
    about.api.iter_mut().filter(|api| api.ip().is_unspecified()).for_each(|api| api.set_ip(ip));
    core.describe(now, about.to_value())?;
    let name = core.name().clone();
    let given: Vec<(Key, Value)> = services
        .iter()
        .map(|(service, id, registration)| (Registration::key(service, id), registration.to_value()))
        .collect();
    let keys: BTreeSet<&Key> = given.iter().map(|(key, _)| key).collect();
    // The instances in `services` are as their registrations say. Of the others, those that were drained are back with their
    // node, and those that depend on a check fail.
    for (key, shown) in core.state(&name, now.moment).into_iter().flat_map(|own| own.entries) {
        if Registration::parse_key(key.as_str()).is_none() || keys.contains(&key) {
            continue;
        }
        let back = clear_drained(&shown.value);
        let failed = mark_check_lost(back.as_ref().unwrap_or(&shown.value));
        if let Some(failed) = failed.filter(|_| shown.lifetime == Lifetime::default()) {
            if failed != shown.value {
                announce_failure(core, now, key, failed)?;
            }
        } else if let Some(back) = back {
            // The last millisecond may have begun.
            let ttl = shown.lifetime.ttl.map(|ttl| ttl.max(Lifetime::MIN_TTL));
            core.set_with_lifetime(now, [(key, back)], Lifetime { ttl, ..shown.lifetime })?;
        }
    }
    for (key, value) in given {
        let is_said = core.value(&name, key.as_str()).is_some_and(|(_, shown)| shown.value == value);
        if !is_said {
            core.announce(now, [(key, Some(value))])?;
        }
    }
    Ok(about)
}

/// Publishes the registration of a failing instance. If the node has no room for the explanation, that is left out.
fn announce_failure(core: &mut Gossiper, now: Time, key: Key, value: Value) -> Result<(), Error> {
    let brief = Registration::from_value(&value).map(|mut brief| {
        brief.reason = None;
        brief.to_value()
    });
    if core.announce(now, [(key.clone(), Some(value))]).is_err() {
        core.announce(now, [(key, brief)])?;
    }
    Ok(())
}
