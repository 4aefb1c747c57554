//! The public result types of [`Node::join`](crate::Node::join).

use std::net::SocketAddr;

use tidings_core::NodeName;

/// The result of contacting one address with [`Node::join`](crate::Node::join).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinAttempt {
    /// The IP address or hostname with its port, or the name of the SRV records.
    pub target: String,
    /// The address that `target` resolved to. `None` if the target is unresolved or was skipped.
    pub address: Option<SocketAddr>,
    /// Whether the join succeeded, or why it did not.
    pub outcome: JoinOutcome,
}

/// Whether a node joined a cluster through an address, or why it did not.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinOutcome {
    /// The named node answered, and is a live member of this node's cluster.
    Joined(NodeName),
    /// A node answered, but did not become a live member in time. The clusters may still merge.
    Incomplete,
    /// The address leads back to this node.
    OwnAddress,
    /// The other cluster has a live node with this node's name, at the given address.
    NameTaken(SocketAddr),
    /// The other node uses an encryption key that this node lacks. The value is the key's fingerprint.
    UnknownKey(String),
    /// The address accepts TCP connections, but does not answer gossip. A node with another cluster name
    /// behaves like this, but so does another program, or a node behind a firewall that blocks UDP.
    Ignored,
    /// Nothing answered at the address.
    NoAnswer,
    /// The DNS lookup failed with the given error.
    Unresolved(String),
    /// This node does not listen on the IP version of the address.
    OtherFamily,
    /// The address is on another machine, but this node has a loopback address.
    LoopbackOnly,
    /// This node gossips only with its [neighbours](crate::Builder::neighbours).
    FixedNeighbours,
    /// The target's remaining addresses exceed [the limit](crate::Node::MAX_JOIN_ADDRESSES).
    Skipped,
}
