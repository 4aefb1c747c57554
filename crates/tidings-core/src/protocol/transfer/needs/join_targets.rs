//! The versions that a new node must reach in order to join (docs/protocol/incomplete-state.md, "Joining").
//!
//! There are two sets of targets, and reaching either is enough. The first stays fixed, because the node
//! might never reach targets that move with every write. The second follows the latest response, in case the
//! first can no longer be reached. In addition, the node must complete every [`PartialState`].

use super::{Need, Needs, raise_target};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// How often the target for one owner moves on to the writes that were made meanwhile.
const MAX_EXTRA_PASSES: u8 = 2;

/// An owner of which a joining node has applied a truncated delta. That is rare, because it asks for whole ones.
///
/// Such a delta omits the keys that its sender has seen overwritten (promise P1), and a peer that is less up
/// to date will not send them either. The node therefore has to catch up with that sender. The deltas that
/// take it there can omit keys too, but the number of passes is limited, or a busy owner could prevent the join.
#[derive(Debug)]
pub(super) struct PartialState {
    /// `None` while the node need not wait.
    target: Option<DigestEntry>,
    /// The newest version that the sender of any truncated delta had.
    newest: DigestEntry,
    extra_passes: u8,
    progress_at: Moment,
}

impl PartialState {
    pub(super) fn advance(&mut self, is_reached: impl Fn(&DigestEntry) -> bool) {
        self.target.take_if(|target| is_reached(target));
        if self.target.is_none() && !is_reached(&self.newest) && self.extra_passes < MAX_EXTRA_PASSES {
            self.target = Some(self.newest);
            self.extra_passes += 1;
        }
    }
}

impl Needs {
    /// Records that this joining node has applied a truncated delta from a peer that has `held`. Call it before
    /// [`on_update`](Self::on_update).
    pub(crate) fn on_partial_state(&mut self, held: DigestEntry, now: Moment) {
        self.update_or_insert(held.id, |need| {
            let first_pass =
                PartialState { target: Some(held), newest: held, extra_passes: 0, progress_at: now };
            let partial = need.partial_state.get_or_insert(first_pass);
            partial.progress_at = now;
            raise_target(&mut partial.newest, held);
        });
    }

    /// Stops waiting for the partial states that have not grown since `cutoff`, unless a peer offers the rest
    /// for a fetch. Every node that had the rest may have crashed.
    pub(crate) fn abandon_partial_states(&mut self, cutoff: Moment) {
        self.update_all(|_, need| {
            need.partial_state.take_if(|partial| partial.progress_at < cutoff && need.fetch.is_none());
        });
    }

    pub(crate) fn has_partial_state(&self, owner: NodeId) -> bool {
        self.get(owner).is_some_and(|need| need.partial_state.is_some())
    }

    pub(crate) fn clear_partial_states(&mut self) {
        self.update_all(|_, need| need.partial_state = None);
    }

    /// Records all the versions that a peer has and this node lacks.
    pub(crate) fn set_join_targets(&mut self, targets: impl IntoIterator<Item = DigestEntry>) {
        let index = self.join_target_count.min(1);
        self.join_target_count = index + 1;
        self.update_all(|_, need| need.join_targets[index] = None);
        for target in targets {
            self.update_or_insert(target.id, |need| {
                raise_target(need.join_targets[index].get_or_insert(target), target);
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
            let is_reached = |need: &Need| {
                need.join_targets[index].is_none()
                    && need.partial_state.as_ref().is_none_or(|partial| partial.target.is_none())
            };
            self.by_owner.iter().all(|(&owner, need)| is_reached(need) || self.is_rejected_locally(owner))
        })
    }
}
