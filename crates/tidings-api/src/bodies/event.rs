//! The JSON form of cluster events, as streamed by `/v1/events` and printed by `tidings watch`.
//!
//! A stream starts with a snapshot of the current state, which ends with a `synced` event. Changes follow.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::topics::WallClock;
use tidings::{Event, EventKind};

use crate::bodies::ValueBody;
use crate::timestamps::format_timestamp;

/// An event in the stream: either a change, or an item of the initial snapshot. `type` determines which of
/// the optional fields are present.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventBody {
    /// The sequence number of the change. Items of a snapshot have the number of the last change that the
    /// snapshot includes.
    pub seq: u64,
    /// When the agent noticed the change, or took the snapshot.
    pub at: String,
    /// The type of the event. It is a string rather than an enumeration, because later releases may add
    /// types.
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
    /// `false` if the key was set to the value that it already had, for example to renew its TTL.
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
    /// In a `forgotten` event (a node was dropped from the member list), how long the node's death
    /// certificate is kept, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remembered_for_ms: Option<u64>,
    /// In a `gap` event, the number of changes that the client missed, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
    /// In a `synced` event, the members from before the agent's restart whose keys are unknown rather than absent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

impl EventBody {
    /// Builds the body for `event`, with the sequence number `seq`.
    pub fn new(seq: u64, event: &Event) -> Self {
        let base_event =
            |kind| Self::with_common_fields(seq, event.at, kind, event.node.as_str(), event.generation.0);
        match &event.kind {
            EventKind::Joined => base_event("joined"),
            EventKind::Live => base_event("live"),
            EventKind::Departed => base_event("departed"),
            EventKind::Restarted => base_event("restarted"),
            EventKind::Forgotten { remembered_for } => Self {
                remembered_for_ms: Some(crate::timestamps::saturating_millis(*remembered_for)),
                ..base_event("forgotten")
            },
            EventKind::Unreachable { phi, cause } => Self {
                phi: Some(crate::bodies::round_phi(*phi)),
                cause: Some(cause.to_string()),
                ..base_event("unreachable")
            },
            EventKind::StreamFailed { address, end } => {
                Self { address: Some(*address), end: Some(end.to_string()), ..base_event("stream_failed") }
            }
            EventKind::Set { key, value, version } => Self {
                key: Some(key.to_string()),
                value: Some(value.into()),
                version: Some(version.0),
                ..base_event("set")
            },
            EventKind::Deleted { key, version } => {
                Self { key: Some(key.to_string()), version: Some(version.0), ..base_event("deleted") }
            }
        }
    }

    /// Builds a `gap` event, which reports that the client missed changes up to the sequence number `seq`.
    /// `node` is the agent's own node.
    pub fn gap(seq: u64, at: WallClock, node: &str, generation: u64, missed: Option<u64>) -> Self {
        Self { missed, ..Self::with_common_fields(seq, at, "gap", node, generation) }
    }

    /// Builds a `synced` event, which marks the end of a snapshot that includes all changes up to the
    /// sequence number `seq`.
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
            missing: Vec::new(),
        }
    }
}
