//! The versions that a new node must reach in order to join (PROTOCOL.md, "Joining").
//!
//! There are two sets of targets, and reaching either is enough. The first stays fixed, because the node
//! might never reach targets that move with every write. The second follows the latest response, in case the
//! first can no longer be reached.

use super::Needs;
use crate::types::digest_entry::DigestEntry;

impl Needs {
    /// Records all the versions that a peer has and this node lacks.
    pub(crate) fn set_join_targets(&mut self, targets: impl IntoIterator<Item = DigestEntry>) {
        let index = self.join_target_count.min(1);
        self.join_target_count = index + 1;
        self.update_all(|_, need| need.join_targets[index] = None);
        for target in targets {
            self.update_or_insert(target.id, |need| {
                super::raise_target(need.join_targets[index].get_or_insert(target), target);
            });
        }
    }

    pub(crate) fn clear_join_targets(&mut self) {
        if std::mem::take(&mut self.join_target_count) > 0 {
            self.update_all(|_, need| need.join_targets = [None; 2]);
        }
    }

    /// Returns whether this node has reached one set of targets. Owners whose state exceeds this node's
    /// limits do not count.
    pub(crate) fn has_reached_join_targets(&self) -> bool {
        (0..self.join_target_count).any(|index| {
            self.by_owner
                .iter()
                .all(|(&owner, need)| need.join_targets[index].is_none() || self.is_rejected_locally(owner))
        })
    }
}
