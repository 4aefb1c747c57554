//! The JSON of an event: a line of `tidings watch`, and of `/v1/events`.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::topics::WallClock;
use tidings::{Event, EventKind};

use crate::body::ValueBody;
use crate::time::format_timestamp;

/// A change, or a part of the state that a reader gets first. The type says which of the fields below `generation` are
/// there.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventBody {
    /// The number of the change. For a part of the state, it is the number of the last change in the state.
    pub seq: u64,
    /// When the agent noticed the change, or read the state.
    pub at: String,
    /// The type. It is a text, since a later agent may have more types.
    #[serde(rename = "type")]
    pub kind: String,
    pub node: String,
    pub generation: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(flatten)]
    pub value: Option<ValueBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// `false` if a key was set to the value that it had. Perhaps its time to live began anew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phi: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// For how long it is remembered that the node was forgotten.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remembered_for_ms: Option<u64>,
    /// How many changes were missed, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
}

impl EventBody {
    /// The body for `event`, the change number `seq`.
    pub fn new(seq: u64, event: &Event) -> Self {
        let body =
            |kind| Self::with_common_fields(seq, event.at, kind, event.node.as_str(), event.generation.0);
        match &event.kind {
            EventKind::Joined => body("joined"),
            EventKind::Live => body("live"),
            EventKind::Departed => body("departed"),
            EventKind::Restarted => body("restarted"),
            EventKind::Forgotten { remembered_for } => Self {
                remembered_for_ms: Some(crate::time::saturating_millis(*remembered_for)),
                ..body("forgotten")
            },
            EventKind::Unreachable { phi, cause } => Self {
                phi: Some(crate::body::round_phi(*phi)),
                cause: Some(cause.to_string()),
                ..body("unreachable")
            },
            EventKind::StreamFailed { address, end } => {
                Self { address: Some(*address), end: Some(end.to_string()), ..body("stream_failed") }
            }
            EventKind::Set { key, value, version } => Self {
                key: Some(key.to_string()),
                value: Some(value.into()),
                version: Some(version.0),
                ..body("set")
            },
            EventKind::Deleted { key, version } => {
                Self { key: Some(key.to_string()), version: Some(version.0), ..body("deleted") }
            }
        }
    }

    /// The event that says that changes up to the number `seq` were missed. `node` is the node of the agent.
    pub fn gap(seq: u64, at: WallClock, node: &str, generation: u64, missed: Option<u64>) -> Self {
        Self { missed, ..Self::with_common_fields(seq, at, "gap", node, generation) }
    }

    /// The event that ends the state. The state includes all changes up to the number `seq`.
    pub fn synced(seq: u64, at: WallClock, node: &str, generation: u64) -> Self {
        Self::with_common_fields(seq, at, "synced", node, generation)
    }

    fn with_common_fields(seq: u64, at: WallClock, kind: &str, node: &str, generation: u64) -> Self {
        Self {
            seq,
            at: format_timestamp(at),
            kind: kind.to_owned(),
            node: node.to_owned(),
            generation,
            key: None,
            value: None,
            version: None,
            changed: None,
            phi: None,
            cause: None,
            address: None,
            end: None,
            remembered_for_ms: None,
            missed: None,
        }
    }
}
