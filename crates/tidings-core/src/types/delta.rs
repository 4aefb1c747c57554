//! What one node tells another one of an owner: the entries above a version, or all entries.

use std::net::SocketAddr;
use std::time::Duration;

use crate::types::death_certificate::DeathCertificate;
use crate::types::digest_entry::DigestEntry;
use crate::types::entry::{Entry, Key};
use crate::types::name::{NodeId, NodeName};
use crate::types::version::{Generation, Heartbeat, Version};

/// Updates of one owner, made by [`Replica::build_delta`](crate::state::replica::Replica::build_delta).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delta {
    /// The owner.
    pub owner: NodeId,
    /// The incarnation that wrote them.
    pub generation: Generation,
    /// Who the owner is. It is there if, and only if, the delta has the owner's state from its beginning.
    pub introduction: Option<Introduction>,
    /// Which versions the entries cover.
    pub span: DeltaSpan,
    /// The version up to which the owner is known once this delta was applied.
    pub through: Version,
    /// The sender's `gc_version` of this owner.
    pub gc: Version,
    /// The sender's `max_version` of this owner. If it is above `through`, there is more to come.
    pub max: Version,
    /// The entries, by rising version. No version is split.
    pub entries: Vec<(Key, Entry)>,
}

/// Which versions the entries of a delta cover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeltaSpan {
    /// All versions above this one.
    After(Version),
    /// All versions. The entries replace all that the receiver has of this owner.
    Reset,
    /// No entries: the owner was forgotten, up to the heartbeat in this certificate. The delta's versions are those of
    /// the certificate's digest entry.
    Forgotten(DeathCertificate),
}

/// Who an owner is, for a node that meets it for the first time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduction {
    /// Its name.
    pub name: NodeName,
    /// Where it gossips in this incarnation.
    pub address: SocketAddr,
    /// The newest heartbeat that the sender knows of it.
    pub heartbeat: Heartbeat,
    /// How long ago that heartbeat was authored.
    pub age: Duration,
    /// Whether the sender has marked it as unreachable. Releases before 0.1.1 never say so, and neither does a delta that
    /// arrives in pieces.
    pub is_unreachable: bool,
}

impl DeltaSpan {
    /// The version that the entries build upon.
    pub(crate) fn base_version(&self) -> Version {
        match self {
            Self::After(version) => *version,
            Self::Reset | Self::Forgotten(_) => Version(0),
        }
    }
}

impl Delta {
    /// The version that this delta builds upon. Zero if it builds upon nothing.
    #[must_use]
    pub fn base_version(&self) -> Version {
        self.span.base_version()
    }

    /// A delta which says that `owner` was forgotten.
    #[must_use]
    pub fn forgotten(owner: NodeId, certificate: DeathCertificate) -> Self {
        let DigestEntry { generation, max, .. } = DigestEntry::for_certificate(owner, certificate.head);
        let introduction = None;
        let span = DeltaSpan::Forgotten(certificate);
        let gc = Version(0);
        Self { owner, generation, introduction, span, through: max, gc, max, entries: Vec::new() }
    }

    /// The digest entry of a node to which this delta was applied.
    #[must_use]
    pub fn digest_entry(&self) -> DigestEntry {
        DigestEntry { id: self.owner, generation: self.generation, max: self.through }
    }
}
