//! The read-only view of the cluster that applications get: members, their states and their keys.
//!
//! These types are copies taken at one moment, and do not change when the cluster does.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::key_value::{Entry, Key, Lifetime, Value};
use crate::types::node_name::NodeName;
use crate::types::time::Moment;
use crate::types::version::{Generation, Heartbeat, Version};

/// A copy of one node's view of the whole cluster at one moment.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Snapshot {
    /// All known nodes, including the local node, sorted by name.
    pub nodes: Vec<NodeState>,
}

/// A member of the cluster, as seen by the local node.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Member {
    /// The member's name.
    pub name: NodeName,
    /// The member's gossip address.
    pub address: SocketAddr,
    /// The generation of the member's current incarnation. It increases each time the member restarts.
    pub generation: Generation,
    /// The member's newest known heartbeat.
    pub heartbeat: Heartbeat,
    /// The member's state in the local node's view: live, unreachable or departed.
    pub standing: MemberState,
    /// The member's suspicion level in the phi accrual failure detector: -log10 of the probability that a
    /// running node would look this suspicious. The member is marked as unreachable when this reaches the
    /// threshold, which is 8 by default.
    pub phi: f64,
    /// The number of keys that the member has, excluding tombstones.
    pub keys: usize,
    /// The version up to which the local node has the member's state.
    pub max_version: Version,
    /// Whether this member is the local node.
    pub is_self: bool,
    /// The time until the member is forgotten, unless it comes back first. `None` for a live member.
    pub forgotten_in: Option<Duration>,
}

/// A node that was removed from the member list, and of which only a death certificate remains.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename = "Forgotten"))]
pub struct ForgottenNode {
    /// The forgotten node's name.
    pub name: NodeName,
    /// The generation of the incarnation in which the node was forgotten.
    pub generation: Generation,
    /// The node's newest known heartbeat, or `None` if the node had left voluntarily.
    pub heartbeat: Option<Heartbeat>,
    /// The time since the node was removed from the member list.
    pub forgotten_for: Duration,
    /// How much longer the node's death certificate will be kept.
    pub remembered_for: Duration,
}

/// A member of the cluster together with its keys, as part of a [`Snapshot`].
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct NodeState {
    /// The node's name, address and membership state.
    pub member: Member,
    /// The node's keys and their current values. Deleted keys are omitted.
    pub entries: BTreeMap<Key, VersionedValue>,
    /// The failure detector's details for this node. This is `Some` even if the node is healthy. It is `None`
    /// only for the local node and for departed nodes, which are never suspected.
    pub suspected: Option<PhiBreakdown>,
}

/// The components of a node's suspicion level (phi), which is the larger of `silence` and `attempts`.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename = "Suspected"))]
pub struct PhiBreakdown {
    /// The phi computed from how long the node has been silent.
    pub silence: f64,
    /// The phi computed from failed probes. This is zero until probes have been failing for the configured
    /// `patience`. After a verdict of the crash watch, it is at least the threshold.
    pub attempts: f64,
    /// The phi at which the node is marked as unreachable, as configured.
    pub threshold: f64,
    /// The time since the last contact with the node.
    pub quiet: Duration,
    /// The number of failed probes of the node, for each node that has reported any. Reporting nodes are
    /// listed by name, or by hexadecimal id if the name is unknown.
    pub accusers: BTreeMap<String, u32>,
}

/// The current value of a key, with its version and remaining lifetime.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename = "Shown"))]
pub struct VersionedValue {
    /// The key's value.
    pub value: Value,
    /// The version of the write that set the value.
    pub version: Version,
    /// The value's remaining time to live, and whether the value is ephemeral.
    pub lifetime: Lifetime,
}

impl VersionedValue {
    /// Returns the value of `entry` with its lifetime counted from `now`, or `None` if the entry is a
    /// tombstone.
    pub(crate) fn from_entry(entry: &Entry, now: Moment) -> Option<Self> {
        let value = entry.value.clone()?;
        Some(Self { value, version: entry.version, lifetime: entry.remaining_lifetime(now) })
    }
}

/// The membership state of a node, in the local node's view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum MemberState {
    /// The node is believed to be running.
    Live,
    /// The node has crashed or is cut off by the network. Its keys are still readable.
    Unreachable,
    /// The node announced that it was leaving. It stays departed until it returns in a new incarnation.
    Departed,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Live => "live",
            Self::Unreachable => "unreachable",
            Self::Departed => "departed",
        })
    }
}
