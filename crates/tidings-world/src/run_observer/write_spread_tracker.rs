//! Measures write propagation by tracking each write until it has reached all other running nodes.
//!
//! For each receiver, it records whether the write arrived by rumor or by anti-entropy.

use std::collections::BTreeMap;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Generation, Gossiper, NodeId, Value, Version};

use super::traffic_meter::TrafficMeter;
use super::{Traffic, WriteSpread};
use crate::{NodeIndex, Simulation};

/// A write that its owner has just accepted.
#[derive(Debug)]
pub(crate) struct AcceptedWrite {
    pub(crate) owner: NodeIndex,
    pub(crate) key: String,
    /// The written value, or `None` for a delete.
    pub(crate) value: Option<Value>,
    pub(crate) version: Version,
}

#[derive(Debug)]
struct TrackedWrite {
    owner: NodeId,
    generation: Generation,
    accepted_write: AcceptedWrite,
    traffic_before_write: Traffic,
    spread: WriteSpread,
}

#[derive(Debug, Default)]
pub(super) struct WriteSpreadTracker {
    writes: Vec<TrackedWrite>,
    /// For each node, the indices in `writes` of the writes that it has not received yet.
    missing_writes_by_node: BTreeMap<NodeIndex, Vec<usize>>,
}

impl WriteSpreadTracker {
    pub(super) fn on_write(&mut self, sim: &Simulation, meter: &TrafficMeter, write: AcceptedWrite) {
        let owner = sim.id(write.owner);
        let mut missing = 0;
        for node_index in sim.running_nodes().into_iter().filter(|&node_index| sim.id(node_index) != owner) {
            self.missing_writes_by_node.entry(node_index).or_default().push(self.writes.len());
            missing += 1;
        }
        let spread = WriteSpread {
            owner: write.owner,
            key: write.key.clone(),
            at: sim.now(),
            by_rumor: 0,
            by_anti_entropy: 0,
            missing,
            took: None,
            traffic: None,
        };
        let generation = sim.core(write.owner).generation();
        self.writes.push(TrackedWrite {
            owner,
            generation,
            accepted_write: write,
            traffic_before_write: meter.total(sim),
            spread,
        });
    }

    /// Records which of the tracked writes the node at `node_index` received in its last step.
    pub(super) fn on_step(
        &mut self,
        sim: &Simulation,
        meter: &TrafficMeter,
        node_index: NodeIndex,
        is_rumor: bool,
    ) {
        let Some(missing_writes) = self.missing_writes_by_node.get_mut(&node_index) else { return };
        missing_writes.retain(|&write_index| {
            let write = &mut self.writes[write_index];
            if !write.has_reached_node(sim.core(node_index)) {
                return true;
            }
            write.spread.missing -= 1;
            if is_rumor {
                write.spread.by_rumor += 1;
            } else {
                write.spread.by_anti_entropy += 1;
            }
            write.spread.took = Some(sim.now() - write.spread.at);
            write.spread.traffic = Some(meter.total(sim).since(write.traffic_before_write));
            false
        });
    }

    pub(super) fn on_node_stop(&mut self, node_index: NodeIndex) {
        for write_index in self.missing_writes_by_node.remove(&node_index).unwrap_or_default() {
            self.writes[write_index].spread.missing -= 1;
        }
    }

    pub(super) fn finish(self) -> Vec<WriteSpread> {
        let to_spread = |TrackedWrite { spread, .. }| match spread.missing {
            0 => spread,
            _ => WriteSpread { took: None, traffic: None, ..spread },
        };
        self.writes.into_iter().map(to_spread).collect()
    }
}

impl TrackedWrite {
    fn has_reached_node(&self, core: &Gossiper) -> bool {
        let Some(replica) = core.replica(self.owner) else { return false };
        if replica.generation() == self.generation {
            return replica.max_version() >= self.accepted_write.version;
        }
        // The owner may have lost the write when it restarted, so versions prove nothing in a later
        // generation.
        let value = replica.entry(&self.accepted_write.key).and_then(|entry| entry.value.as_ref());
        replica.generation() > self.generation && value == self.accepted_write.value.as_ref()
    }
}
