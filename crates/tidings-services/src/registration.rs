//! The registration of an instance: the value of a key, as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use tidings_core::{Key, Value};

use crate::label::Label;

/// An ID has no underscore, so no release mistakes a key with this suffix for an instance.
const PENDING_SUFFIX: &str = "/_pending";

/// What a node publishes of one of its instances. It is the value of the node's key `service/NAME/ID`, as JSON:
///
/// ```
/// use tidings_services::Registration;
///
/// let value = br#"{"port": 8080, "tags": {"version": "2"}, "weight": 3, "zone": "a", "health": "passing"}"#;
/// let registration = Registration::read(&value.into()).expect("it is a registration");
/// assert_eq!((registration.port, registration.weight), (8080, 3));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Registration {
    /// The IP address of the instance. `None` stands for that of its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Its port.
    pub port: u16,
    /// Tags that say more about it: at most 32, each a key and a value of at most 128 bytes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Its weight, from 1 to 65,535: how much of the load it takes, in proportion to the weights of the others.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub weight: u16,
    /// Its failure domain: a rack, a site, or a zone of a cloud. It has at most 63 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Whether it can serve.
    #[serde(default)]
    pub health: Health,
    /// Whether `health` is only the last known value, because the node can no longer observe the instance. A passing
    /// instance is then [doubtful](crate::Instance::is_doubtful) instead of live.
    ///
    /// This is a separate field rather than a kind of [`Health`] because version 0.1.0 ignores unknown fields, but drops a
    /// registration whose health it does not know.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub doubtful: bool,
    /// Why it cannot serve or is doubtful, in at most 128 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether something checks its health, as an agent does. `None` if its node does not say, as those of earlier
    /// releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked: Option<bool>,
    /// What only Consul's clients know of it. An agent writes this, and it is left out where a registration is read, since all
    /// others can do without it.
    #[doc(hidden)]
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub consul: Option<serde_json::Value>,
}

/// Whether an instance can serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// The instance can serve.
    #[default]
    Passing,
    /// Its check fails, or has not passed yet.
    Failing,
    /// An operator took it out of service.
    Maintenance,
}

/// Why a registration is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRegistration {
    /// The port is 0, which stands for no port.
    #[error("port 0 is no port that others can ask: give the one that the service listens on")]
    NoPort,
    /// The address is unspecified or multicast, so no client can reach it.
    #[error("no client can reach {0}: give the instance's own address, or none for its node's")]
    Nowhere(IpAddr),
    /// The weight is 0, so the instance would get no requests.
    #[error("the weight is 0: give 1 to 65535, and use maintenance to take an instance out of service")]
    NoWeight,
    /// There are too many tags.
    #[error("there are {0} tags: 32 are possible")]
    TooManyTags(usize),
    /// A tag, a zone or a reason is too long, is empty, or has a control character.
    #[error(
        "{0:?} can't be a tag or a zone: give text without control characters, 128 bytes at most, or 63 for a zone"
    )]
    Text(String),
}

impl Registration {
    /// The prefix of the keys of all instances.
    pub const PREFIX: &'static str = "service/";
    /// How many tags an instance has at most.
    pub const MAX_TAGS: usize = 32;

    /// An instance of weight 1 at `port` of its node.
    #[must_use]
    pub fn new(port: u16) -> Self {
        Self {
            address: None,
            port,
            tags: BTreeMap::new(),
            weight: 1,
            zone: None,
            health: Health::default(),
            doubtful: false,
            reason: None,
            checked: None,
            consul: None,
        }
    }

    /// Sets the IP address of the instance, if it is not that of its node.
    #[must_use]
    pub fn with_address(self, address: impl Into<IpAddr>) -> Self {
        Self { address: Some(address.into()), ..self }
    }

    /// Adds a tag.
    ///
    /// ```
    /// use tidings_services::Registration;
    ///
    /// let web = Registration::new(8080).tagged("version", "2").weighing(3).within("a");
    /// assert_eq!((web.tags["version"].as_str(), web.weight), ("2", 3));
    /// ```
    #[must_use]
    pub fn with_tag(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.tags.insert(key.into(), value.into());
        self
    }

    /// Sets the weight.
    #[must_use]
    pub fn with_weight(self, weight: u16) -> Self {
        Self { weight, ..self }
    }

    /// Sets the failure domain.
    #[must_use]
    pub fn with_zone(self, zone: impl Into<String>) -> Self {
        Self { zone: Some(zone.into()), ..self }
    }

    /// Says that the instance can't serve, and why.
    #[must_use]
    pub fn failing(self, reason: impl Into<String>) -> Self {
        Self { health: Health::Failing, reason: Some(reason.into()), ..self }
    }

    /// Marks the health as unconfirmed, and says why. An instance that is not passing keeps its health and its reason.
    #[must_use]
    pub fn doubtful(self, reason: impl Into<String>) -> Self {
        if self.health != Health::Passing {
            return self;
        }
        Self { doubtful: true, reason: Some(reason.into()), ..self }
    }

    /// Checks whether clients could use the instance.
    ///
    /// # Errors
    /// They could not: see [`InvalidRegistration`].
    pub fn check(&self) -> Result<(), InvalidRegistration> {
        let is_text = |text: &str, most| text.len() <= most && !text.contains(char::is_control);
        let is_name = |text: &str, most| !text.is_empty() && is_text(text, most);
        let keys = self.tags.keys().filter(|text| !is_name(text, 128));
        let values = self.tags.values().chain(&self.reason).filter(|text| !is_text(text, 128));
        let zone = self.zone.iter().filter(|text| !is_name(text, 63));
        let wrong = keys.chain(values).chain(zone).next();
        if self.port == 0 {
            Err(InvalidRegistration::NoPort)
        } else if let Some(ip) = self.address.filter(|ip| ip.is_unspecified() || ip.is_multicast()) {
            Err(InvalidRegistration::Nowhere(ip))
        } else if self.weight == 0 {
            Err(InvalidRegistration::NoWeight)
        } else if self.tags.len() > Self::MAX_TAGS {
            Err(InvalidRegistration::TooManyTags(self.tags.len()))
        } else if let Some(text) = wrong {
            Err(InvalidRegistration::Text(text.chars().take(64).collect()))
        } else {
            Ok(())
        }
    }

    /// The key of the instance `id` of `service`.
    #[must_use]
    pub fn key(service: &Label, id: &Label) -> Key {
        Key::new(&format!("{}{service}/{id}", Self::PREFIX)).expect("two labels are a short text")
    }

    /// The service and the ID in `key`. `None` if it is not the key of an instance. A key has its labels in lower case.
    #[must_use]
    pub fn parse_key(key: &str) -> Option<(Label, Label)> {
        let (service, id) = key.strip_prefix(Self::PREFIX)?.split_once('/')?;
        let label = |text: &str| Label::new(text).ok().filter(|label| label.as_str() == text);
        Some((label(service)?, label(id)?))
    }

    /// The key by which a node says that it is still finding out which instances `service` has. Its value does not matter.
    /// See [`Directory::is_pending`](crate::Directory::is_pending).
    #[must_use]
    pub fn pending_key(service: &Label) -> Key {
        Key::new(&format!("{}{service}{PENDING_SUFFIX}", Self::PREFIX)).expect("a label is a short text")
    }

    /// The service in `key`, if that is a [`pending_key`](Self::pending_key).
    pub(crate) fn parse_pending_key(key: &str) -> Option<Label> {
        Label::new(key.strip_prefix(Self::PREFIX)?.strip_suffix(PENDING_SUFFIX)?).ok()
    }

    /// The registration as the value of its key.
    #[must_use]
    pub fn to_value(&self) -> Value {
        Value::from(serde_json::to_vec(self).expect("text and numbers are JSON"))
    }

    /// Reads the value of a key. `None` if it is not a valid registration. Fields that only later releases know are
    /// ignored.
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        let read: Self = serde_json::from_slice(value.as_bytes()).ok()?;
        read.check().is_ok().then_some(read)
    }
}

/// The key under which a node publishes the load of an instance.
#[must_use]
pub fn load_key(service: &Label, id: &Label) -> Key {
    Key::new(&format!("{}/load", Registration::key(service, id))).expect("two labels are a short text")
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Passing => "passing",
            Self::Failing => "failing",
            Self::Maintenance => "maintenance",
        })
    }
}

fn one() -> u16 {
    1
}

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes a reference.
fn is_one(weight: &u16) -> bool {
    *weight == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(text: &str) -> Label {
        text.parse().expect("a label")
    }

    #[test]
    fn a_registration_is_the_json_of_its_key() {
        let registration = Registration {
            address: Some([10, 0, 0, 7].into()),
            tags: [("version".to_owned(), "2".to_owned())].into(),
            zone: Some("a".to_owned()),
            ..Registration::new(8080)
        };
        let text =
            r#"{"address":"10.0.0.7","port":8080,"tags":{"version":"2"},"zone":"a","health":"passing"}"#;
        assert_eq!(registration.to_value().as_str(), Some(text));
        assert_eq!(Registration::from_value(&registration.to_value()), Some(registration));
        let checked = Registration { checked: Some(false), ..Registration::new(80) };
        assert_eq!(checked.to_value().as_str(), Some(r#"{"port":80,"health":"passing","checked":false}"#));
        let of_later = Value::from(br#"{"port": 80, "of_a_later_release": [1]}"#);
        assert_eq!(Registration::from_value(&of_later), Some(Registration::new(80)));
        for other in ["10.0.0.7:8080", "{}", r#"{"port": 0}"#, r#"{"port": 70000}"#, "[]", ""] {
            assert_eq!(Registration::from_value(&Value::from(other)), None, "{other}");
        }
    }

    #[test]
    fn a_doubtful_registration_has_a_health_that_older_releases_read() {
        let doubtful = Registration::new(80).doubtful("no answer");
        let text = r#"{"port":80,"health":"passing","doubtful":true,"reason":"no answer"}"#;
        assert_eq!(doubtful.to_value().as_str(), Some(text));
        assert_eq!(Registration::from_value(&doubtful.to_value()), Some(doubtful));
        let failing = Registration::new(80).failing("stopped");
        assert_eq!(failing.clone().doubtful("no answer"), failing);
    }

    #[test]
    fn other_keys_are_left_alone() {
        let key = Registration::key(&label("Web"), &label("8080"));
        assert_eq!(key.as_str(), "service/web/8080");
        assert_eq!(Registration::parse_key(key.as_str()), Some((label("web"), label("8080"))));
        assert_eq!(load_key(&label("web"), &label("1")).as_str(), "service/web/1/load");
        for other in
            ["service/web", "service/web/", "service/Web/1", "service/web/1/load", "services/web/1", ""]
        {
            assert_eq!(Registration::parse_key(other), None, "{other}");
        }
    }

    #[test]
    fn what_no_client_could_use_is_refused() {
        let good = Registration::new(80);
        let tags = |number: usize| (0..number).map(|tag| (tag.to_string(), String::new())).collect();
        assert_eq!(Registration { tags: tags(32), ..good.clone() }.check(), Ok(()));
        for (wrong, why) in [
            (Registration { port: 0, ..good.clone() }, InvalidRegistration::NoPort),
            (Registration { weight: 0, ..good.clone() }, InvalidRegistration::NoWeight),
            (Registration { tags: tags(33), ..good.clone() }, InvalidRegistration::TooManyTags(33)),
            (
                Registration { address: Some([0, 0, 0, 0].into()), ..good.clone() },
                InvalidRegistration::Nowhere([0, 0, 0, 0].into()),
            ),
            (
                Registration { zone: Some("a\n".to_owned()), ..good.clone() },
                InvalidRegistration::Text("a\n".to_owned()),
            ),
        ] {
            assert_eq!(wrong.check(), Err(why));
        }
    }
}
