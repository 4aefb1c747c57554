//! The events with which a node notifies the application of changes to members and keys.
//!
//! The core queues events in its outbox, and the driver polls them from there.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::key_value::{Key, Value};
use crate::types::node_name::NodeName;
use crate::types::time::WallClock;
use crate::types::version::{Generation, Version};
use crate::wire::transport::StreamEnd;

/// A change in the local node's view of the cluster.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Event {
    /// When the local node noticed the change, by its own wall clock.
    pub at: WallClock,
    /// The name of the node that the event is about.
    pub node: NodeName,
    /// The generation of the node that the event is about.
    pub generation: Generation,
    /// The kind of change, with its details.
    pub kind: EventKind,
}

impl Event {
    /// The capacity that the event queue shrinks to when it is empty. A joining node queues thousands of
    /// events at once, but never needs that much memory again.
    pub(crate) const IDLE_QUEUE_CAPACITY: usize = 16;
}

/// The kind of change that an [`Event`] reports about a node or one of its keys.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum EventKind {
    /// The local node has learned about this node for the first time.
    Joined,
    /// The node is now considered live, because other nodes have contact with it.
    Live,
    /// The node was marked as unreachable: it has probably crashed, or is cut off by the network.
    Unreachable {
        /// The node's suspicion level when it was marked as unreachable. See [`Member::phi`](crate::Member).
        phi: f64,
        /// Whether missing heartbeats or failed probes caused the node to be marked as unreachable.
        cause: UnreachableCause,
    },
    /// The node announced that it is leaving the cluster.
    Departed,
    /// The node and its keys were dropped from the member list, because the node was gone for too long or an
    /// operator removed it.
    Forgotten {
        /// How much longer the node's death certificate will be kept.
        remembered_for: Duration,
    },
    /// The node has restarted, and is running in a new incarnation.
    Restarted,
    /// Stream connections to the node fail. State that is too large for one datagram is fetched from the node
    /// in datagram-sized pieces instead.
    StreamFailed {
        /// The address that the stream was opened to.
        address: SocketAddr,
        /// How the stream ended.
        end: StreamEnd,
    },
    /// One of the node's keys was created or updated.
    Set {
        /// The key that was set.
        key: Key,
        /// The key's new value.
        value: Value,
        /// The version of the write.
        version: Version,
    },
    /// One of the node's keys was deleted or has expired.
    Deleted {
        /// The key that no longer exists.
        key: Key,
        /// The version of the deletion. If the local node never received the tombstone, this is the version
        /// of the owner's state instead.
        version: Version,
    },
}

/// The reason why a node was marked as unreachable: missing heartbeats or failed probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename = "Cause"))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum UnreachableCause {
    /// No new heartbeat of the node arrived for too long.
    Silence,
    /// The node did not respond to probes from the local node or from other nodes.
    Attempts,
}

impl fmt::Display for UnreachableCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Silence => "silence",
            Self::Attempts => "unanswered attempts",
        })
    }
}
