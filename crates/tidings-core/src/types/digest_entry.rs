//! The entries of a digest: how far a node knows an owner, and how far the owner's life has come.

use std::time::Duration;

use crate::types::name::NodeId;
use crate::types::version::{Generation, Heartbeat, Version};

/// How far a node knows an owner. A node that knows the owner so far is *at* this entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestEntry {
    /// The owner's id.
    pub id: NodeId,
    /// The owner's incarnation that is known. Zero says that the owner is unknown.
    pub generation: Generation,
    /// The version up to which the owner is known.
    pub max: Version,
}

impl DigestEntry {
    /// The entry of a node that doesn't know `id`.
    #[must_use]
    pub fn unknown(id: NodeId) -> Self {
        Self { id, generation: Generation(0), max: Version(0) }
    }

    /// The known generation and version. `None` if the owner is unknown.
    #[must_use]
    pub fn known_revision(&self) -> Option<(Generation, Version)> {
        (self.generation > Generation(0)).then_some((self.generation, self.max))
    }
}

/// A heartbeat that a node relays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatEntry {
    /// The node that the heartbeat is of.
    pub id: NodeId,
    /// The node's incarnation.
    pub generation: Generation,
    /// The node's newest known round in that incarnation.
    pub heartbeat: Heartbeat,
    /// How long ago that round began, as far as the relay knows. In milliseconds on the wire.
    pub age: Duration,
}

/// One sum of a sketch, over some of the digest entries that a node holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SketchCell {
    /// The exclusive or of their ids.
    pub id: u64,
    /// The exclusive or of their generations.
    pub generation: u64,
    /// The exclusive or of their versions.
    pub max: u64,
    /// The sum of the lower halves of their hashes, which are those of the summary.
    pub check: u32,
}
