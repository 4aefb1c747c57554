//! A hash of all that a node holds: two nodes with equal summaries hold the same.

use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, sha256_prefix_u64};
use crate::types::version::{Generation, Version};

/// A sum of one hash for each known owner, over (id, generation, `max_version`).
///
/// A sum is kept up to date by one subtraction and one addition. Two summaries can be compared owner by owner: all
/// known differences are taken off the difference of the two, and what is left is not explained yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Summary(pub u64);

impl Summary {
    /// The part of one owner in the sum.
    #[must_use]
    pub fn for_owner(id: NodeId, generation: Generation, max: Version) -> Self {
        let words = [id.0, generation.0, max.0].map(u64::to_be_bytes);
        Self(sha256_prefix_u64(&[b"tidings line", words.as_flattened()]))
    }

    /// The part of the owner in a digest entry. `None` if the entry says that the owner is unknown.
    pub(crate) fn from_digest_entry(line: &DigestEntry) -> Option<Self> {
        line.known_revision().map(|(generation, max)| Self::for_owner(line.id, generation, max))
    }

    /// The sum of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    /// This one with `other` taken off.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_forgets_what_is_taken_off_whatever_the_order() {
        let of = |id| Summary::for_owner(NodeId(id), Generation(3), Version(4));
        let all = of(1).plus(of(2)).plus(of(3));
        assert_eq!(all, of(3).plus(of(1)).plus(of(2)));
        assert_eq!(all.minus(of(2)), of(1).plus(of(3)));
        assert_ne!(of(1), Summary::for_owner(NodeId(1), Generation(4), Version(3)));
    }
}
