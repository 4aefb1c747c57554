//! The probes that this node owes outside its regular rounds, such as retries and checks of other nodes' reports.
//!
//! They share one budget per round, and the one that has been due longest is sent first.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// A queue with at most one probe for each peer.
#[derive(Debug, Default)]
pub(crate) struct ProbeQueue {
    due_times: BTreeMap<NodeId, Moment>,
    by_due_time: BTreeSet<(Moment, NodeId)>,
    /// The number of probes that may still be sent in the current round.
    budget: u32,
}

impl ProbeQueue {
    pub(super) fn set_budget(&mut self, budget: u32) {
        self.budget = budget;
    }

    /// Charges one probe to the budget, or returns `false` if it is used up.
    pub(super) fn try_charge(&mut self) -> bool {
        let has_budget = self.budget > 0;
        self.budget -= u32::from(has_budget && !planted!(SkipsProbeBackoff));
        has_budget
    }

    /// Schedules a probe of the node `id` for `due_at`, unless one is due sooner.
    pub(crate) fn schedule(&mut self, id: NodeId, due_at: Moment) {
        let due_at = self.cancel(id).map_or(due_at, |scheduled_at| scheduled_at.min(due_at));
        self.due_times.insert(id, due_at);
        self.by_due_time.insert((due_at, id));
    }

    /// Removes the probe of the node `id`, and returns when it was due.
    pub(super) fn cancel(&mut self, id: NodeId) -> Option<Moment> {
        let due_at = self.due_times.remove(&id)?;
        self.by_due_time.remove(&(due_at, id));
        Some(due_at)
    }

    /// Returns when the next probe is due, or `None` if there is none or the budget is used up.
    pub(crate) fn next_due_at(&self) -> Option<Moment> {
        self.by_due_time.first().map(|(due_at, _)| *due_at).filter(|_| self.budget > 0)
    }

    /// Returns the next node to probe at `now`, and charges that probe to the budget.
    pub(crate) fn pop_due(&mut self, now: Moment) -> Option<NodeId> {
        let &(_, id) = self.by_due_time.first().filter(|(due_at, _)| *due_at <= now)?;
        self.try_charge().then(|| self.cancel(id)).map(|_| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_probes_are_sent_first_and_the_rest_wait_for_a_new_budget() {
        let mut queue = ProbeQueue::default();
        for (id, due_at) in [(1, 30), (2, 20), (3, 40), (3, 10), (2, 50), (4, 90)] {
            queue.schedule(NodeId(id), Moment::from_micros(due_at));
        }
        let mut send_round = || {
            queue.set_budget(2);
            std::iter::from_fn(|| queue.pop_due(Moment::from_micros(60))).collect::<Vec<_>>()
        };
        assert_eq!(send_round(), [NodeId(3), NodeId(2)]);
        assert_eq!(send_round(), [NodeId(1)]);
        assert_eq!(queue.next_due_at(), Some(Moment::from_micros(90)));
    }
}
