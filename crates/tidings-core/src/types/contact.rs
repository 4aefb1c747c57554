//! What the core and its driver tell each other about the node's contact with its cluster.

use std::net::IpAddr;

use crate::types::node_name::NodeId;

/// The driver's conclusions about its node's contact. The default describes a node that is in contact.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ContactState {
    /// Whether no expected member answers.
    pub is_cut_off: bool,
    /// Whether the node remembers a member on another machine, of which it has not heard since its restart.
    pub misses_other_machine: bool,
}

/// A known node that has not left.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedPeer {
    /// The peer's ID.
    pub id: NodeId,
    /// The IP address that the peer advertises.
    pub ip: IpAddr,
    /// Whether the peer is live, and not unreachable.
    pub is_live: bool,
    /// Whether this node gossips with the peer directly.
    pub is_neighbour: bool,
}
