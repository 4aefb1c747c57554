//! Checks that a pause never makes a node forget another one early (promise F3).

use tidings_core::{Event, Gossiper, Moment, NodeId};

use super::{Checker, Promise};
use crate::sim_node::NodeIndex;

/// By how many gossip intervals the newest known heartbeat of a node can precede its last one without any fault.
const HEARTBEAT_LAG_INTERVALS: u32 = 10;

impl Checker {
    pub(crate) fn on_removal(&mut self, id: NodeId) {
        self.removed_nodes.insert(id);
    }

    /// Checks the `event` in which a node forgets another after a pause, unless an operator asked for that.
    pub(super) fn check_forgetting_time(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
        event: &Event,
    ) {
        let id = event.node.id();
        let forget_after = core.config().effective_forget_after();
        let was_paused = self.node_observations[node_index.0].pause_grace_until.is_some();
        if self.removed_nodes.contains(&id) || !was_paused || !self.assumptions.is_close {
            return;
        }
        let incarnation =
            self.owner_history(id).and_then(|history| history.incarnations.get(&event.generation));
        let Some(absence) = incarnation.map(|incarnation| now.since(incarnation.last_heartbeat_at)) else {
            return;
        };
        // Rule X4 lets a partition shorten the time by its own length. A clock may also be 1% fast.
        let tolerance = self.total_link_fault_time(now)
            + HEARTBEAT_LAG_INTERVALS * core.config().interval
            + forget_after / 100;
        if absence + tolerance < forget_after {
            let name = &event.node;
            let description =
                format_args!("after a pause, the node forgot {name}, which still ran {absence:?} ago");
            self.record_violation(Promise::F3, now, node_index, description);
        }
    }
}
