//! Updates keep flowing (L1) while slow links, narrow paths or unequal limits last.

use super::Promise;
use crate::node::NodeIndex;
use crate::simulation::Simulation;

impl Simulation {
    /// Checks that each running node has joined, and holds the state of each other one or reports that it rejects it.
    pub(crate) fn check_replication_progress(&mut self) {
        let running: Vec<NodeIndex> =
            self.node_indices().into_iter().filter(|&place| self.is_up(place)).collect();
        let stuck = running.iter().find_map(|&place| Some((place, self.stall_reason(place, &running)?)));
        if let (Some((place, why)), Some(checker)) = (stuck, &mut self.checker) {
            checker.record_violation(
                Promise::L1,
                self.now,
                place,
                format_args!("{why} at the end of the chaos"),
            );
        }
    }

    fn stall_reason(&self, place: NodeIndex, running: &[NodeIndex]) -> Option<String> {
        let core = self.core(place);
        for &owner in running {
            let version =
                |at: NodeIndex| self.core(at).replica(self.id(owner)).map(|replica| replica.max_version());
            let is_reported =
                core.rejected_owners().iter().any(|rejected| rejected.name == *self.name(owner));
            let is_current = version(place) == version(owner);
            if is_current && is_reported {
                return Some(format!("reports that it rejects {}, whose updates it has", self.name(owner)));
            } else if !is_current && !is_reported {
                return Some(format!("lacks updates of {}, and does not report it", self.name(owner)));
            }
        }
        (running.len() > 1 && !core.has_joined()).then(|| "has not joined".to_owned())
    }
}
