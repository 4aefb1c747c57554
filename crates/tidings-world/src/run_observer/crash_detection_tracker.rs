//! Measures failure detection: how soon crashes are detected, and which nodes are marked as unreachable while
//! running.
//!
//! The results go into the run's [`Measurements`](super::Measurements).

use std::collections::{BTreeMap, BTreeSet};

use tidings_core::{Event, EventKind, MemberState, NodeId};

use super::CrashDetection;
use crate::{NodeIndex, Simulation};

#[derive(Debug, Default)]
pub(super) struct CrashDetectionTracker {
    /// Each crash, with the nodes that have not detected it yet.
    crashes: Vec<(CrashDetection, BTreeSet<NodeIndex>)>,
    /// For each node that is still down, the index of its entry in `crashes`.
    crash_index_by_node: BTreeMap<NodeId, usize>,
    pub(super) falsely_marked_unreachable: BTreeSet<NodeIndex>,
}

impl CrashDetectionTracker {
    pub(super) fn on_crash(&mut self, sim: &Simulation, node: NodeIndex) {
        let id = sim.id(node);
        let mut unaware_nodes: BTreeSet<_> = sim.running_nodes().into_iter().collect();
        unaware_nodes.retain(|&node_index| {
            sim.id(node_index) != id && sim.core(node_index).member_state(id) == Some(MemberState::Live)
        });
        self.crash_index_by_node.insert(id, self.crashes.len());
        self.crashes
            .push((CrashDetection { node, at: sim.now(), detected_by: 0, took: None }, unaware_nodes));
    }

    pub(super) fn on_node_start(&mut self, id: NodeId) {
        self.crash_index_by_node.remove(&id);
    }

    pub(super) fn on_node_stop(&mut self, node_index: NodeIndex) {
        for &crash_index in self.crash_index_by_node.values() {
            self.crashes[crash_index].1.remove(&node_index);
        }
    }

    pub(super) fn on_event(&mut self, sim: &Simulation, node_index: NodeIndex, event: &Event) {
        if !matches!(event.kind, EventKind::Unreachable { .. }) {
            return;
        }
        let id = event.node.id();
        if let Some(&crash_index) = self.crash_index_by_node.get(&id) {
            let (crash, unaware_nodes) = &mut self.crashes[crash_index];
            if unaware_nodes.remove(&node_index) {
                crash.detected_by += 1;
                crash.took = Some(sim.now() - crash.at);
            }
        }
        let is_convicted_process = |&candidate: &NodeIndex| {
            sim.id(candidate) == id && sim.core(candidate).generation() == event.generation
        };
        self.falsely_marked_unreachable.extend(sim.running_nodes().into_iter().find(is_convicted_process));
    }

    pub(super) fn finish(self) -> Vec<CrashDetection> {
        let to_detection = |(crash, unaware_nodes): (CrashDetection, BTreeSet<NodeIndex>)| CrashDetection {
            took: crash.took.filter(|_| unaware_nodes.is_empty()),
            ..crash
        };
        self.crashes.into_iter().map(to_detection).collect()
    }
}
