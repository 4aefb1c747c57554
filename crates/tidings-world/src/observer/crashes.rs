//! Measures how soon crashes are detected, and which running nodes are marked as unreachable.

use std::collections::{BTreeMap, BTreeSet};

use tidings_core::{Event, EventKind, MemberState, NodeId};

use super::CrashDetection;
use crate::{Place, Simulation};

#[derive(Debug, Default)]
pub(super) struct CrashTracker {
    /// Each crash, with the nodes that have not detected it.
    crashes: Vec<(CrashDetection, BTreeSet<Place>)>,
    /// The index of the crash of each node that is still down.
    down: BTreeMap<NodeId, usize>,
    pub(super) marked_while_running: BTreeSet<Place>,
}

impl CrashTracker {
    pub(super) fn on_crash(&mut self, sim: &Simulation, node: Place) {
        let id = sim.id(node);
        let mut unaware: BTreeSet<_> = sim.running().into_iter().collect();
        unaware
            .retain(|&place| sim.id(place) != id && sim.core(place).standing(id) == Some(MemberState::Live));
        self.down.insert(id, self.crashes.len());
        self.crashes.push((CrashDetection { node, at: sim.now(), detected_by: 0, took: None }, unaware));
    }

    pub(super) fn on_start(&mut self, id: NodeId) {
        self.down.remove(&id);
    }

    pub(super) fn on_stop(&mut self, place: Place) {
        for &index in self.down.values() {
            self.crashes[index].1.remove(&place);
        }
    }

    pub(super) fn on_event(&mut self, sim: &Simulation, place: Place, event: &Event) {
        if !matches!(event.kind, EventKind::Unreachable { .. }) {
            return;
        }
        let id = event.node.id();
        if let Some(&index) = self.down.get(&id) {
            let (crash, unaware) = &mut self.crashes[index];
            if unaware.remove(&place) {
                crash.detected_by += 1;
                crash.took = Some(sim.now() - crash.at);
            }
        }
        let is_marked =
            |&other: &Place| sim.id(other) == id && sim.core(other).generation() == event.generation;
        self.marked_while_running.extend(sim.running().into_iter().find(is_marked));
    }

    pub(super) fn finish(self) -> Vec<CrashDetection> {
        let finish = |(crash, unaware): (CrashDetection, BTreeSet<Place>)| CrashDetection {
            took: crash.took.filter(|_| unaware.is_empty()),
            ..crash
        };
        self.crashes.into_iter().map(finish).collect()
    }
}
