//! The metadata that each node gossips about itself: release, zone, weight, addresses and encryption keys.
//!
//! It is stored as JSON under a reserved key, so that later releases can add fields.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use tidings_core::Value;

/// The metadata that a node publishes about itself, such as its release and zone.
///
/// It is stored as JSON under a key that is reserved for the protocol. Nodes of earlier releases do not have
/// that key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeDescription {
    /// The release of Tidings that the node runs.
    #[serde(default)]
    pub release: String,
    /// The node's feature level, which increases with each release that answers a new kind of request. From
    /// level 1, a node answers two kinds: queries sent to a topic, and requests for its own view of the
    /// cluster.
    #[serde(default, skip_serializing_if = "is_level_zero")]
    pub level: u16,
    /// The node's failure domain, such as a rack, a site or a cloud availability zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The node's weight in a [`Ring`](crate::Ring). A node owns keys in proportion to its weight. `None`
    /// means 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u16>,
    /// The address of the node's HTTP API, or `None` if other machines cannot reach one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<SocketAddr>,
    /// The node's current gossip address, or `None` if the address has not changed since the node started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<SocketAddr>,
    /// The fingerprints of the node's encryption keys. The node decrypts with any of them and encrypts with
    /// the first. Empty if the node does not use encryption.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// The cluster's keyring, encrypted with one of the keys in it, for distribution to the other nodes.
    /// `None` unless an operator has changed the encryption keys at run time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyring: Option<String>,
    /// When the node's encryption keys last changed, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub keys_since: u64,
    /// Whether the node's current encryption keys are missing from its key file, because saving is pending or
    /// has failed. A restart would then bring back the previous keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keys_unsaved: bool,
    /// Whether the node tried to save its encryption keys and failed. Nodes of earlier releases do not report
    /// this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keys_save_failed: bool,
    /// Whether the node cannot save its state, and therefore cannot answer change requests. Nodes of earlier
    /// releases do not report this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_failing: bool,
    /// Whether the node saves its keys and its peers, so that it can be expected back after a shutdown.
    /// Releases before 0.1.4 do not report this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk: bool,
    /// Some of the members that the node remembers from before its restart, and has not heard of since.
    /// Releases before 0.1.4 do not report this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The node's seeds that have never answered, separated by `, `, while the node knows of no shared key.
    /// Releases before 0.1.5 do not report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unheard_seed: Option<String>,
    /// The machine's other IP addresses that a seed's name lists beside the node's own, so that peers do not wait for
    /// a further seed there. Releases before 0.2.0 do not report this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seed_aliases: Vec<IpAddr>,
    /// Whether the node runs in the Python package. Its name is then `HOST-SLOT`, and the nodes of one host share their
    /// saved encryption keys. Releases before 0.2.0 do not report this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub python: bool,
    /// Whether the application has declared the node the first of its cluster. Releases before 0.3.0 do not report this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub founder: bool,
    /// Whether the node is still publishing counts that it takes over from other nodes. Releases before 0.3.0 do not
    /// report this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takeover: bool,
    /// `true` if the node remembers another machine, and has met none since its start. `false` tells the Python workers
    /// of its machine that no other machine is left. Releases before 0.3.0 do not report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub misses_machine: Option<bool>,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes a reference.
fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes a reference.
fn is_level_zero(level: &u16) -> bool {
    *level == 0
}

impl NodeDescription {
    /// Serialises the description as the JSON value that the node publishes.
    #[must_use]
    pub fn to_value(&self) -> Value {
        Value::from(serde_json::to_vec(self).expect("text and numbers are JSON"))
    }

    /// Parses a published description. An invalid value yields the default description, in which all fields
    /// are empty.
    #[must_use]
    pub fn from_value(value: &Value) -> Self {
        serde_json::from_slice(value.as_bytes()).unwrap_or_default()
    }
}
