//! The items from which digests are built.
//!
//! A [`DigestEntry`] says how much of an owner's state a node has, as in Scuttlebutt. Unlike in Cassandra,
//! heartbeats are not versions, and travel separately as [`HeartbeatEntry`] values. A [`SketchCell`]
//! summarises many digest entries.

use std::time::Duration;

use crate::types::node_name::NodeId;
use crate::types::version::{Generation, Heartbeat, Version};

/// One entry of a digest: the generation and highest version that a node has of one owner's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestEntry {
    /// The owner's id.
    pub id: NodeId,
    /// The owner's newest known generation. Zero means that the owner is unknown.
    pub generation: Generation,
    /// The version up to which the owner's state is known.
    pub max: Version,
}

impl DigestEntry {
    /// Creates the entry with which a node says that it has no state for the owner `id`.
    #[must_use]
    pub fn unknown(id: NodeId) -> Self {
        Self { id, generation: Generation(0), max: Version(0) }
    }

    /// Returns the entry's generation and version, or `None` if the entry says that the owner is unknown.
    #[must_use]
    pub fn known_revision(&self) -> Option<(Generation, Version)> {
        (self.generation > Generation(0)).then_some((self.generation, self.max))
    }
}

/// A node's heartbeat, as relayed by another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatEntry {
    /// The id of the node that produced the heartbeat.
    pub id: NodeId,
    /// The generation of the incarnation that produced the heartbeat.
    pub generation: Generation,
    /// The number of the node's newest known gossip round in that incarnation.
    pub heartbeat: Heartbeat,
    /// How long ago that round began, as estimated by the relaying node. Sent in whole milliseconds.
    pub age: Duration,
}

/// One cell of a sketch (an invertible Bloom lookup table). A cell combines the digest entries that hash to
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SketchCell {
    /// The XOR of the node ids of the cell's digest entries.
    pub id: u64,
    /// The XOR of the generations of the cell's digest entries.
    pub generation: u64,
    /// The XOR of the versions of the cell's digest entries.
    pub max: u64,
    /// A checksum: the sum of the low 32 bits of each digest entry's hash. These are the same hashes that add
    /// up to the digest summary.
    pub check: u32,
}
