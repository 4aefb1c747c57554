//! Checks that replication makes progress (promise L1) while slow links, small path MTUs or unequal size
//! limits are still in effect.
//!
//! This check runs at the end of a scenario's fault phase, before those faults are lifted.

use super::Promise;
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

impl Simulation {
    /// Checks that every running node has joined and holds the state of every running owner. A node may
    /// instead report that it rejects an owner's state as too large.
    pub(crate) fn check_replication_progress(&mut self) {
        let running: Vec<NodeIndex> =
            self.node_indices().into_iter().filter(|&node_index| self.is_up(node_index)).collect();
        let stalled_node = running
            .iter()
            .find_map(|&node_index| Some((node_index, self.replication_stall_reason(node_index, &running)?)));
        if let (Some((node_index, reason)), Some(checker)) = (stalled_node, &mut self.checker) {
            checker.record_violation(
                Promise::L1,
                self.now,
                node_index,
                format_args!("{reason} at the end of the fault phase"),
            );
        }
    }

    fn replication_stall_reason(&self, node_index: NodeIndex, running: &[NodeIndex]) -> Option<String> {
        let core = self.core(node_index);
        for &owner in running {
            let version_at = |holder: NodeIndex| {
                self.core(holder).replica(self.id(owner)).map(|replica| replica.max_version())
            };
            let is_reported =
                core.rejected_owners().iter().any(|rejected| rejected.name == *self.name(owner));
            let is_current = version_at(node_index) == version_at(owner);
            if is_current && is_reported {
                return Some(format!(
                    "the node reports that it rejects the state of {}, although it has all of that state",
                    self.name(owner)
                ));
            } else if !is_current && !is_reported {
                return Some(format!(
                    "the node lacks updates from {} without reporting that it rejects them",
                    self.name(owner)
                ));
            }
        }
        (running.len() > 1 && !core.has_joined()).then(|| "the node has not joined the cluster".to_owned())
    }
}
