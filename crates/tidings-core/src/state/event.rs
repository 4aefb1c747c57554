//! Events: what a node tells its user, with the cause.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::entry::{Key, Value};
use crate::types::name::NodeName;
use crate::types::time::WallClock;
use crate::types::version::{Generation, Version};
use crate::wire::transport::StreamEnd;

/// Something that changed in this node's view of the cluster.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Event {
    /// When this node noticed, by its own wall clock.
    pub at: WallClock,
    /// The node that it is about.
    pub node: NodeName,
    /// The incarnation of that node.
    pub generation: Generation,
    /// What happened.
    pub kind: EventKind,
}

impl Event {
    /// Events that the queue keeps room for while it is empty. A newcomer has thousands of events at once, and never
    /// again.
    pub(crate) const IDLE_QUEUE_CAPACITY: usize = 16;
}

/// What happened to a node, or to one of its keys.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum EventKind {
    /// A node that was not known before.
    Joined,
    /// Other nodes have contact with the node.
    Live,
    /// The node is believed to have crashed, or to be cut off.
    Unreachable {
        /// The suspicion when the node was marked as unreachable: see [`Member::phi`](crate::Member).
        phi: f64,
        /// The evidence that decided it.
        cause: UnreachableCause,
    },
    /// The node announced that it leaves.
    Departed,
    /// The node was gone for long, or was removed. Nothing of it is shown any more.
    Forgotten {
        /// How long its death certificate is kept from now on.
        remembered_for: Duration,
    },
    /// The node runs in a new incarnation.
    Restarted,
    /// No stream to the node works. State that is too large for a datagram comes from it in pieces.
    StreamFailed {
        /// The address that was tried.
        address: SocketAddr,
        /// How the stream ended.
        end: StreamEnd,
    },
    /// The key shows a value, new or changed.
    Set {
        /// The key.
        key: Key,
        /// Its value.
        value: Value,
        /// The version of the write.
        version: Version,
    },
    /// The key is no longer there.
    Deleted {
        /// The key.
        key: Key,
        /// The version of the delete. If this node did not see the delete itself, the version of the owner's state.
        version: Version,
    },
}

/// Which evidence declared a node unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename = "Cause"))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum UnreachableCause {
    /// No newer heartbeat of it came for too long.
    Silence,
    /// It did not answer probes of this node or of others.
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
