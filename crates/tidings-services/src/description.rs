//! What a node publishes about itself.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidings_core::Value;

/// What a node publishes about itself when it starts. It is the value of a key that belongs to the protocol, as JSON.
/// Nodes of earlier releases do not have that key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeDescription {
    /// The release of Tidings that the node runs.
    #[serde(default)]
    pub release: String,
    /// What the node answers: it rises with each release whose nodes answer a new kind of question. From 1 on, they
    /// answer queries, and say how they see the others.
    #[serde(default, skip_serializing_if = "is_none")]
    pub level: u16,
    /// The node's failure domain: a rack, a site, or a zone of a cloud.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The node's weight in a [`Ring`](crate::Ring): how many keys it owns, in proportion to the weights of the others.
    /// `None` stands for 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u16>,
    /// The address at which the node serves HTTP, if other machines can reach it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<SocketAddr>,
    /// The address at which the node gossips, if that has changed since the node started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<SocketAddr>,
    /// The fingerprints of the keys with which the node opens what others encrypt. It encrypts with the first one. A
    /// node without encryption has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// The keys that the cluster uses, sealed with one of them, since they were last changed by command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyring: Option<String>,
    /// Since when the node's keys are as they are, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub keys_since: u64,
    /// Whether the node has not saved its keys yet, or could not. After a restart, it has the ones that it had before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keys_unsaved: bool,
    /// Whether the node tried to save its keys and could not. Earlier releases do not say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keys_save_failed: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes it so.
fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes it so.
fn is_none(level: &u16) -> bool {
    *level == 0
}

impl NodeDescription {
    /// The value to publish under the key.
    #[must_use]
    pub fn to_value(&self) -> Value {
        Value::from(serde_json::to_vec(self).expect("text and numbers are JSON"))
    }

    /// Reads the value of the key. If it is not valid, all fields of the result are empty.
    #[must_use]
    pub fn from_value(value: &Value) -> Self {
        serde_json::from_slice(value.as_bytes()).unwrap_or_default()
    }
}
