//! The summary: a 64-bit hash of all of a node's digest entries.
//!
//! Two nodes with equal summaries have the same state. Unlike in Scuttlebutt, they can find that out without
//! exchanging a full digest.

use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::{NodeId, sha256_prefix_u64};
use crate::types::version::{Generation, Version};

/// A hash of a node's whole view of the cluster: the wrapping sum of one hash of (id, generation,
/// `max_version`) per known owner.
///
/// Because the summary is a sum, updating it takes one subtraction and one addition. A node can also subtract
/// all the differences it knows about from the difference of two summaries. Any remainder shows that there
/// are more differences to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Summary(pub u64);

impl Summary {
    /// Returns the hash that one owner contributes to the summary.
    #[must_use]
    pub fn for_owner(id: NodeId, generation: Generation, max_version: Version) -> Self {
        let words = [id.0, generation.0, max_version.0].map(u64::to_be_bytes);
        Self(sha256_prefix_u64(&[b"tidings line", words.as_flattened()]))
    }

    /// Returns the hash that `digest_entry` contributes to the summary, or `None` if the entry says that the
    /// owner is unknown.
    pub(crate) fn from_digest_entry(digest_entry: &DigestEntry) -> Option<Self> {
        digest_entry
            .known_revision()
            .map(|(generation, max_version)| Self::for_owner(digest_entry.id, generation, max_version))
    }

    /// Returns the wrapping sum of this summary and `other`.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    /// Returns this summary with `other` subtracted, wrapping on overflow.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_is_order_independent_and_subtraction_undoes_addition() {
        let owner_hash = |id| Summary::for_owner(NodeId(id), Generation(3), Version(4));
        let total = owner_hash(1).plus(owner_hash(2)).plus(owner_hash(3));
        assert_eq!(total, owner_hash(3).plus(owner_hash(1)).plus(owner_hash(2)));
        assert_eq!(total.minus(owner_hash(2)), owner_hash(1).plus(owner_hash(3)));
        assert_ne!(owner_hash(1), Summary::for_owner(NodeId(1), Generation(4), Version(3)));
    }
}
