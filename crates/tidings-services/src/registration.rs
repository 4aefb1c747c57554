//! The record by which a node registers an instance of a service.
//!
//! There is no central catalogue. A node writes each registration as JSON under its own key
//! `service/NAME/ID`, and gossip spreads it like any other key.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use tidings_core::{Key, Value};

use crate::dns_label::Label;

/// The suffix of the key by which a node marks a service as pending (its instances are still being
/// discovered). Instance IDs cannot contain an underscore, so no release mistakes this key for an instance.
const PENDING_SERVICE_KEY_SUFFIX: &str = "/_pending";

/// The definition of a service instance, as published by the node that runs it.
///
/// It is stored as JSON under the node's key `service/NAME/ID`. Other nodes read it as an
/// [`Instance`](crate::Instance).
///
/// # Examples
///
/// ```
/// use tidings_services::Registration;
///
/// let web = Registration::new(8080).with_tag("version", "2").with_weight(3).with_zone("a");
/// assert_eq!(web.check(), Ok(()));
///
/// // The same registration, as it is stored under its key.
/// let json = br#"{"port": 8080, "tags": {"version": "2"}, "weight": 3, "zone": "a", "health": "passing"}"#;
/// assert_eq!(Registration::from_value(&json.into()), Some(web));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Registration {
    /// The IP address of the instance. `None` means the address of its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The port on which the instance listens. It must not be 0.
    pub port: u16,
    /// Key-value tags by which lookups can filter. There may be up to 32, and each key and value may have up
    /// to 128 bytes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// The load balancing weight, from 1 to 65,535. An instance receives requests in proportion to its
    /// weight.
    #[serde(default = "default_weight", skip_serializing_if = "is_default_weight")]
    pub weight: u16,
    /// The instance's failure domain, such as a rack, a site or a cloud availability zone, in up to 63 bytes.
    /// `None` means the zone of its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Whether the instance can serve requests.
    #[serde(default)]
    pub health: Health,
    /// Whether `health` is only the last known value, because the node can no longer observe the instance. A
    /// passing instance is then [doubtful](crate::Instance::is_doubtful) instead of live.
    ///
    /// This is a separate field rather than a variant of [`Health`] for compatibility. Release 0.1.0 ignores
    /// unknown fields, but drops a registration with an unknown health.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub doubtful: bool,
    /// Whether the instance is `doubtful` because its own health check cannot run. The Consul-compatible API
    /// reports such an instance as critical, as Consul would.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inconclusive: bool,
    /// The reason why the instance cannot serve requests, or why its health is unconfirmed, in up to 128
    /// bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether a health check, such as one that an agent runs, monitors the instance. `None` if the node does
    /// not report this, as in earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked: Option<bool>,
    /// Extra data for clients of the Consul-compatible API. The agent writes this field. Parsing a
    /// registration skips it, because only that API needs it.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub(crate) consul: Option<serde_json::Value>,
    /// How an agent recognises the process that it has drained, so that the key alone can restore the drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) drained_process: Option<serde_json::Value>,
    /// The IDs of the TTL checks that expired although an agent was waiting for heartbeats all the time. `None`
    /// if no check lacks a heartbeat, and before release 0.1.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expired_ttls: Option<Vec<String>>,
}

/// The health of a service instance, as reported by its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// The instance can serve requests.
    #[default]
    Passing,
    /// The instance's health check is failing, or has not passed yet.
    Failing,
    /// The instance was deliberately taken out of service, by an operator or by a drain.
    Maintenance,
}

/// The reason why a [`Registration`] is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRegistration {
    /// The port is 0, to which no client can connect.
    #[error("cannot register an instance on port 0: use the port that the service listens on")]
    NoPort,
    /// The address is unspecified or multicast, so no client can reach it.
    #[error(
        "clients cannot connect to {0}: use the instance's own IP address, or omit the address to use the \
         node's"
    )]
    Nowhere(IpAddr),
    /// The weight is 0, so the instance would get no requests.
    #[error(
        "an instance's weight cannot be 0: use 1 to 65535, or put the instance in maintenance to stop \
         traffic to it"
    )]
    NoWeight,
    /// The registration has this many tags, which is more than [`Registration::MAX_TAGS`].
    #[error("the instance has {0} tags, but the limit is 32")]
    TooManyTags(usize),
    /// A text field is invalid. Either a tag, the zone or the reason is too long or contains a control
    /// character, or a tag key or the zone is empty. The variant holds the first 64 characters of the invalid
    /// text.
    #[error(
        "invalid tag, zone or reason {0:?}: use text without control characters, of at most 128 bytes (63 \
         for a zone)"
    )]
    Text(String),
}

impl Registration {
    /// The prefix of all keys that hold registrations.
    pub const PREFIX: &'static str = "service/";
    /// The maximum number of tags of an instance.
    pub const MAX_TAGS: usize = 32;

    /// Creates a registration for a passing instance that listens on `port` at its node's address, with
    /// weight 1.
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
            inconclusive: false,
            reason: None,
            checked: None,
            consul: None,
            drained_process: None,
            expired_ttls: None,
        }
    }

    /// Sets the IP address of the instance. The default is the address of its node.
    #[must_use]
    pub fn with_address(self, address: impl Into<IpAddr>) -> Self {
        Self { address: Some(address.into()), ..self }
    }

    /// Adds a tag, replacing any earlier tag with the same key.
    ///
    /// # Examples
    ///
    /// ```
    /// use tidings_services::Registration;
    ///
    /// let web = Registration::new(8080).with_tag("version", "2");
    /// assert_eq!(web.tags["version"], "2");
    /// ```
    #[must_use]
    pub fn with_tag(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.tags.insert(key.into(), value.into());
        self
    }

    /// Sets the load balancing weight. The default is 1.
    #[must_use]
    pub fn with_weight(self, weight: u16) -> Self {
        Self { weight, ..self }
    }

    /// Sets the zone (failure domain) of the instance. The default is the zone of its node.
    #[must_use]
    pub fn with_zone(self, zone: impl Into<String>) -> Self {
        Self { zone: Some(zone.into()), ..self }
    }

    /// Marks the instance as failing, with a `reason` that lookups show.
    #[must_use]
    pub fn failing(self, reason: impl Into<String>) -> Self {
        Self { health: Health::Failing, reason: Some(reason.into()), ..self }
    }

    /// Marks the health as unconfirmed, with a `reason` that lookups show. Has no effect unless the instance
    /// is passing.
    #[must_use]
    pub fn doubtful(self, reason: impl Into<String>) -> Self {
        if self.health != Health::Passing {
            return self;
        }
        Self { doubtful: true, reason: Some(reason.into()), ..self }
    }

    /// Validates the registration. Nodes ignore registrations that fail this check.
    ///
    /// # Errors
    /// Returns [`InvalidRegistration`] if the port or the weight is 0, the address is unspecified or
    /// multicast, there are too many tags, or a tag, the zone or the reason is not valid text.
    pub fn check(&self) -> Result<(), InvalidRegistration> {
        let is_valid_text = |text: &str, max_len| text.len() <= max_len && !text.contains(char::is_control);
        let is_valid_name = |text: &str, max_len| !text.is_empty() && is_valid_text(text, max_len);
        let invalid_keys = self.tags.keys().filter(|text| !is_valid_name(text, 128));
        let invalid_values = self.tags.values().chain(&self.reason).filter(|text| !is_valid_text(text, 128));
        let invalid_zone = self.zone.iter().filter(|text| !is_valid_name(text, 63));
        let first_invalid_text = invalid_keys.chain(invalid_values).chain(invalid_zone).next();
        if self.port == 0 {
            Err(InvalidRegistration::NoPort)
        } else if let Some(ip) = self.address.filter(|ip| ip.is_unspecified() || ip.is_multicast()) {
            Err(InvalidRegistration::Nowhere(ip))
        } else if self.weight == 0 {
            Err(InvalidRegistration::NoWeight)
        } else if self.tags.len() > Self::MAX_TAGS {
            Err(InvalidRegistration::TooManyTags(self.tags.len()))
        } else if let Some(text) = first_invalid_text {
            Err(InvalidRegistration::Text(text.chars().take(64).collect()))
        } else {
            Ok(())
        }
    }

    /// Returns the key `service/NAME/ID` under which the instance `id` of `service` is registered.
    #[must_use]
    pub fn key(service: &Label, id: &Label) -> Key {
        Key::new(&format!("{}{service}/{id}", Self::PREFIX)).expect("two labels are a short text")
    }

    /// Extracts the service name and the instance ID from a registration's `key`. Returns `None` for any
    /// other key, including one whose labels are not in lower case.
    #[must_use]
    pub fn parse_key(key: &str) -> Option<(Label, Label)> {
        let (service, id) = key.strip_prefix(Self::PREFIX)?.split_once('/')?;
        let parse_label =
            |text: &str| Label::new(text).ok().filter(|parse_label| parse_label.as_str() == text);
        Some((parse_label(service)?, parse_label(id)?))
    }

    /// Returns the key by which a node announces that it is still discovering the instances of `service`. The
    /// key's value is ignored. See [`Directory::is_pending`](crate::Directory::is_pending).
    #[must_use]
    pub fn pending_key(service: &Label) -> Key {
        Key::new(&format!("{}{service}{PENDING_SERVICE_KEY_SUFFIX}", Self::PREFIX))
            .expect("a label is a short text")
    }

    /// Returns whether `key` has the form of a [`pending_key`](Self::pending_key).
    pub(crate) fn is_pending_key(key: &Key) -> bool {
        let service =
            key.strip_prefix(Self::PREFIX).and_then(|rest| rest.strip_suffix(PENDING_SERVICE_KEY_SUFFIX));
        service.is_some_and(|service| !service.contains('/'))
    }

    /// Serialises the registration as the JSON value of its key.
    #[must_use]
    pub fn to_value(&self) -> Value {
        Value::from(serde_json::to_vec(self).expect("text and numbers are JSON"))
    }

    /// Parses the value of a registration's key, ignoring unknown fields from later releases. Returns `None`
    /// if the value is malformed or fails [`check`](Self::check).
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        let registration: Self = serde_json::from_slice(value.as_bytes()).ok()?;
        registration.check().is_ok().then_some(registration)
    }

    /// Returns the [original name](crate::Instance::original_name) in `value`, the value of a registration's
    /// key under `service`.
    #[must_use]
    pub fn original_name(service: &Label, value: &Value) -> Option<String> {
        #[derive(Deserialize)]
        struct Fields {
            consul: ConsulFields,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct ConsulFields {
            service: String,
        }
        // Most registrations have no such field, and need not be parsed again.
        let json = value.as_str().filter(|json| json.contains("\"consul\""))?;
        let name = serde_json::from_str::<Fields>(json).ok()?.consul.service.trim().to_lowercase();
        (!name.is_empty() && name != service.as_str()).then_some(name)
    }
}

/// Returns the key `service/NAME/ID/load`, under which a node publishes the load of an instance.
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

fn default_weight() -> u16 {
    1
}

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes a reference.
fn is_default_weight(weight: &u16) -> bool {
    *weight == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(text: &str) -> Label {
        text.parse().expect("a label")
    }

    #[test]
    fn registrations_round_trip_through_json() {
        let registration = Registration {
            address: Some([10, 0, 0, 7].into()),
            tags: [("version".to_owned(), "2".to_owned())].into(),
            zone: Some("a".to_owned()),
            ..Registration::new(8080)
        };
        let json =
            r#"{"address":"10.0.0.7","port":8080,"tags":{"version":"2"},"zone":"a","health":"passing"}"#;
        assert_eq!(registration.to_value().as_str(), Some(json));
        assert_eq!(Registration::from_value(&registration.to_value()), Some(registration));
        let without_health_check = Registration { checked: Some(false), ..Registration::new(80) };
        assert_eq!(
            without_health_check.to_value().as_str(),
            Some(r#"{"port":80,"health":"passing","checked":false}"#)
        );
        let with_unknown_field = Value::from(br#"{"port": 80, "of_a_later_release": [1]}"#);
        assert_eq!(Registration::from_value(&with_unknown_field), Some(Registration::new(80)));
        for invalid in ["10.0.0.7:8080", "{}", r#"{"port": 0}"#, r#"{"port": 70000}"#, "[]", ""] {
            assert_eq!(Registration::from_value(&Value::from(invalid)), None, "{invalid}");
        }
    }

    #[test]
    fn older_releases_can_parse_a_registration_with_unconfirmed_health() {
        let doubtful = Registration::new(80).doubtful("no answer");
        let json = r#"{"port":80,"health":"passing","doubtful":true,"reason":"no answer"}"#;
        assert_eq!(doubtful.to_value().as_str(), Some(json));
        assert_eq!(Registration::from_value(&doubtful.to_value()), Some(doubtful));
        let failing = Registration::new(80).failing("stopped");
        assert_eq!(failing.clone().doubtful("no answer"), failing);
    }

    #[test]
    fn parse_key_accepts_only_instance_registration_keys() {
        let key = Registration::key(&label("Web"), &label("8080"));
        assert_eq!(key.as_str(), "service/web/8080");
        assert_eq!(Registration::parse_key(key.as_str()), Some((label("web"), label("8080"))));
        assert_eq!(load_key(&label("web"), &label("1")).as_str(), "service/web/1/load");
        for other_key in
            ["service/web", "service/web/", "service/Web/1", "service/web/1/load", "services/web/1", ""]
        {
            assert_eq!(Registration::parse_key(other_key), None, "{other_key}");
        }
    }

    #[test]
    fn validation_rejects_unusable_registrations() {
        let valid = Registration::new(80);
        let numbered_tags = |count: usize| (0..count).map(|tag| (tag.to_string(), String::new())).collect();
        assert_eq!(Registration { tags: numbered_tags(32), ..valid.clone() }.check(), Ok(()));
        for (invalid, expected_error) in [
            (Registration { port: 0, ..valid.clone() }, InvalidRegistration::NoPort),
            (Registration { weight: 0, ..valid.clone() }, InvalidRegistration::NoWeight),
            (Registration { tags: numbered_tags(33), ..valid.clone() }, InvalidRegistration::TooManyTags(33)),
            (
                Registration { address: Some([0, 0, 0, 0].into()), ..valid.clone() },
                InvalidRegistration::Nowhere([0, 0, 0, 0].into()),
            ),
            (
                Registration { zone: Some("a\n".to_owned()), ..valid.clone() },
                InvalidRegistration::Text("a\n".to_owned()),
            ),
        ] {
            assert_eq!(invalid.check(), Err(expected_error));
        }
    }
}
