//! What users see of a cluster: all that a node knows at one moment.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::entry::{Entry, Key, Lifetime, Value};
use crate::types::name::NodeName;
use crate::types::time::Moment;
use crate::types::version::{Generation, Heartbeat, Version};

/// All that a node knows of its cluster at one moment.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Snapshot {
    /// All nodes, including the one that answers, sorted by name.
    pub nodes: Vec<NodeState>,
}

/// A node as it is seen by another node, or by itself.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Member {
    /// Its name.
    pub name: NodeName,
    /// The address at which it gossips.
    pub address: SocketAddr,
    /// Its present incarnation.
    pub generation: Generation,
    /// Its newest known heartbeat.
    pub heartbeat: Heartbeat,
    /// What is believed of it.
    pub standing: MemberState,
    /// The suspicion against it: -log10 of the probability that a running node looks like this. At the threshold, 8 by
    /// default, it is marked as unreachable.
    pub phi: f64,
    /// How many keys it has, tombstones not counted.
    pub keys: usize,
    /// The version up to which its state is known.
    pub max_version: Version,
    /// Whether this is the node that answers.
    pub is_self: bool,
    /// How long until it is forgotten, if it stays away. `None` for a live node.
    pub forgotten_in: Option<Duration>,
}

/// A forgotten node. All that is left of it is its death certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename = "Forgotten"))]
pub struct ForgottenNode {
    /// Its name.
    pub name: NodeName,
    /// The incarnation in which it was forgotten.
    pub generation: Generation,
    /// Its newest known heartbeat. `None` if it had departed.
    pub heartbeat: Option<Heartbeat>,
    /// How long ago it was forgotten.
    pub forgotten_for: Duration,
    /// How long its death certificate is kept from now on.
    pub remembered_for: Duration,
}

/// A node and its keys.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct NodeState {
    /// The node.
    pub member: Member,
    /// Its keys and what they show. Deleted keys are absent.
    pub entries: BTreeMap<Key, VersionedValue>,
    /// What its phi is made of. `None` for the node that answers and for a departed node, since these are never
    /// suspected.
    pub suspected: Option<PhiBreakdown>,
}

/// The parts of phi: it is the larger one of `silence` and `attempts`.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename = "Suspected"))]
pub struct PhiBreakdown {
    /// The phi that its silence gives.
    pub silence: f64,
    /// The phi that failed probes give. It is zero until they are spread over the patience.
    pub attempts: f64,
    /// The phi at which the node is marked as unreachable, as configured.
    pub threshold: f64,
    /// How long ago the last contact with it was.
    pub quiet: Duration,
    /// The nodes whose probes it did not answer, each with the number of failed probes. A node is listed by name, or by
    /// its id in hex where its name is unknown.
    pub accusers: BTreeMap<String, u32>,
}

/// The value that a key shows.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename = "Shown"))]
pub struct VersionedValue {
    /// The value.
    pub value: Value,
    /// The version of the write.
    pub version: Version,
    /// How long the value stays from now on.
    pub lifetime: Lifetime,
}

impl VersionedValue {
    /// What `entry` shows at `now`. `None` for a tombstone.
    pub(crate) fn from_entry(entry: &Entry, now: Moment) -> Option<Self> {
        let value = entry.value.clone()?;
        Some(Self { value, version: entry.version, lifetime: entry.remaining_lifetime(now) })
    }
}

/// What is believed of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum MemberState {
    /// It runs.
    Live,
    /// It crashed, or is cut off. Its keys are still known.
    Unreachable,
    /// It announced that it leaves. It stays departed until it is back in a new incarnation.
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
