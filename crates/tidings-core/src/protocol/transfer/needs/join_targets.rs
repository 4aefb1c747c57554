//! The versions that a new node must reach in order to join (PROTOCOL.md, "Joining").
//!
//! There are two sets of targets, and reaching either is enough. The first stays fixed, because the node
//! might never reach targets that move with every write. The second follows the latest response, in case the
//! first can no longer be reached. In addition, the node must complete every [`PartialState`].

use super::{Need, Needs, raise_target};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The maximum number of peers whose truncated deltas raise the target for one owner.
const MAX_RAISING_PEERS: usize = 8;

/// An owner of which a joining node has applied a truncated delta.
///
/// Such a delta omits the keys that its sender has seen overwritten (promise P1), and a peer that is less up
/// to date will not send them either. The node therefore has to catch up with that sender. Each sender raises
/// the target only once, so that a busy owner cannot prevent the join.
#[derive(Debug, Default)]
pub(super) struct PartialState {
    /// `None` while the replica has caught up with all `senders`.
    pub(super) target: Option<DigestEntry>,
    senders: Vec<NodeId>,
    progress_at: Moment,
}

impl Needs {
    /// Records that this joining node has applied a truncated delta from a `sender` that has `held`.
    pub(crate) fn on_partial_state(&mut self, sender: NodeId, held: DigestEntry, now: Moment) {
        self.update_or_insert(held.id, |need| {
            let partial = need.partial_state.get_or_insert_default();
            partial.progress_at = now;
            if partial.senders.len() < MAX_RAISING_PEERS && !partial.senders.contains(&sender) {
                partial.senders.push(sender);
                raise_target(partial.target.get_or_insert(held), held);
            }
        });
    }

    /// Stops waiting for the partial states that have not grown since `cutoff`. Every node that had the rest
    /// may have crashed.
    pub(crate) fn abandon_partial_states(&mut self, cutoff: Moment) {
        self.update_all(|_, need| {
            need.partial_state.take_if(|partial| partial.progress_at < cutoff);
        });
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
