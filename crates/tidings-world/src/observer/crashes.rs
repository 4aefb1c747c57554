//! Measures how soon crashes are detected, and which running nodes are marked as unreachable.

use std::collections::{BTreeMap, BTreeSet};

use tidings_core::{Event, EventKind, MemberState, NodeId};

use super::CrashDetection;
use crate::{NodeIndex, Simulation};

#[derive(Debug, Default)]
pub(super) struct CrashTracker {
    /// Each crash, with the nodes that have not detected it.
    crashes: Vec<(CrashDetection, BTreeSet<NodeIndex>)>,
    /// The index of the crash of each node that is still down.
    crash_index_by_node: BTreeMap<NodeId, usize>,
    pub(super) falsely_convicted: BTreeSet<NodeIndex>,
}

impl CrashTracker {
    pub(super) fn on_crash(&mut self, sim: &Simulation, node: NodeIndex) {
        let id = sim.id(node);
        let mut unaware: BTreeSet<_> = sim.running_nodes().into_iter().collect();
        unaware.retain(|&place| {
            sim.id(place) != id && sim.core(place).member_state(id) == Some(MemberState::Live)
        });
        self.crash_index_by_node.insert(id, self.crashes.len());
        self.crashes.push((CrashDetection { node, at: sim.now(), detected_by: 0, took: None }, unaware));
    }

    pub(super) fn on_start(&mut self, id: NodeId) {
        self.crash_index_by_node.remove(&id);
    }

    pub(super) fn on_stop(&mut self, place: NodeIndex) {
        for &index in self.crash_index_by_node.values() {
            self.crashes[index].1.remove(&place);
        }
    }

    pub(super) fn on_event(&mut self, sim: &Simulation, place: NodeIndex, event: &Event) {
        if !matches!(event.kind, EventKind::Unreachable { .. }) {
            return;
        }
        let id = event.node.id();
        if let Some(&index) = self.crash_index_by_node.get(&id) {
            let (crash, unaware) = &mut self.crashes[index];
            if unaware.remove(&place) {
                crash.detected_by += 1;
                crash.took = Some(sim.now() - crash.at);
            }
        }
        let is_marked =
            |&other: &NodeIndex| sim.id(other) == id && sim.core(other).generation() == event.generation;
        self.falsely_convicted.extend(sim.running_nodes().into_iter().find(is_marked));
    }

    pub(super) fn finish(self) -> Vec<CrashDetection> {
        let finish = |(crash, unaware): (CrashDetection, BTreeSet<NodeIndex>)| CrashDetection {
            took: crash.took.filter(|_| unaware.is_empty()),
            ..crash
        };
        self.crashes.into_iter().map(finish).collect()
    }
}
