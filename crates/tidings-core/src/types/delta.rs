//! Deltas: the unit in which one node sends another the keys of an owner.
//!
//! As in Scuttlebutt, a delta normally carries the entries above a version that the receiver already has. It
//! can also replace the receiver's whole replica, or announce that the owner was forgotten.

use std::net::SocketAddr;
use std::time::Duration;

use crate::types::death_certificate::DeathCertificate;
use crate::types::digest_entry::DigestEntry;
use crate::types::key_value::{Entry, Key};
use crate::types::node_name::{NodeId, NodeName};
use crate::types::version::{Generation, Heartbeat, Version};

/// A batch of updates to one owner's keys, as sent from node to node.
/// [`Replica::build_delta`](crate::state::replica::Replica::build_delta) creates it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delta {
    /// The id of the node that owns the keys.
    pub owner: NodeId,
    /// The generation of the owner's incarnation that the entries belong to.
    pub generation: Generation,
    /// The owner's name, address and heartbeat. Present if and only if the delta carries the owner's state
    /// from the beginning.
    pub introduction: Option<Introduction>,
    /// The range of versions that the entries cover.
    pub span: DeltaSpan,
    /// The version up to which the receiver knows the owner's state after applying this delta.
    pub through: Version,
    /// The `gc_version` of the sender's replica: tombstones up to this version may have been
    /// garbage-collected.
    pub gc: Version,
    /// The `max_version` of the sender's replica. If this is greater than `through`, the delta was truncated
    /// and the sender has more entries.
    pub max: Version,
    /// The entries, in ascending order of version. Entries that share a version are never split across
    /// deltas.
    pub entries: Vec<(Key, Entry)>,
}

/// The range of versions that the entries of a [`Delta`] cover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeltaSpan {
    /// The entries cover the versions above this one.
    After(Version),
    /// The entries start from the first version, and replace the receiver's whole replica of the owner.
    Reset,
    /// The delta has no entries, and announces with this death certificate that the owner was forgotten. The
    /// delta's versions are taken from the certificate's digest entry.
    Forgotten(DeathCertificate),
}

/// The details that a node needs to add an owner to its member list when it first learns about that owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduction {
    /// The owner's name.
    pub name: NodeName,
    /// The owner's gossip address in this incarnation.
    pub address: SocketAddr,
    /// The owner's newest heartbeat that the sender knows.
    pub heartbeat: Heartbeat,
    /// How long ago the owner produced that heartbeat.
    pub age: Duration,
    /// Whether the sender has marked the owner as unreachable. Always false in deltas that were
    /// split over several datagrams.
    pub is_unreachable: bool,
}

impl DeltaSpan {
    /// Returns the version that the receiver must already have to apply the entries, or zero if there is
    /// none.
    pub(crate) fn base_version(&self) -> Version {
        match self {
            Self::After(version) => *version,
            Self::Reset | Self::Forgotten(_) => Version(0),
        }
    }
}

impl Delta {
    /// Returns the version that the receiver must already have to apply this delta, or zero if there is none.
    #[must_use]
    pub fn base_version(&self) -> Version {
        self.span.base_version()
    }

    /// Creates a delta that announces that `owner` was forgotten.
    #[must_use]
    pub fn forgotten(owner: NodeId, certificate: DeathCertificate) -> Self {
        let DigestEntry { generation, max, .. } = DigestEntry::for_certificate(owner, certificate.heartbeat);
        let introduction = None;
        let span = DeltaSpan::Forgotten(certificate);
        let gc = Version(0);
        Self { owner, generation, introduction, span, through: max, gc, max, entries: Vec::new() }
    }

    /// Returns the digest entry that a node has for the owner after applying this delta.
    #[must_use]
    pub fn digest_entry(&self) -> DigestEntry {
        DigestEntry { id: self.owner, generation: self.generation, max: self.through }
    }
}
