//! Follows each write until it has reached the other nodes.

use std::collections::BTreeMap;

use tidings_core::{Generation, Gossiper, NodeId, Value, Version};

use super::traffic::TrafficMeter;
use super::{Traffic, WriteSpread};
use crate::{NodeIndex, Simulation};

/// A write that its owner has just accepted.
#[derive(Debug)]
pub(crate) struct AcceptedWrite {
    pub(crate) owner: NodeIndex,
    pub(crate) key: String,
    /// `None` for a delete.
    pub(crate) value: Option<Value>,
    pub(crate) version: Version,
}

#[derive(Debug)]
struct TrackedWrite {
    owner: NodeId,
    generation: Generation,
    accepted: AcceptedWrite,
    traffic_before: Traffic,
    spread: WriteSpread,
}

#[derive(Debug, Default)]
pub(super) struct WriteTracker {
    writes: Vec<TrackedWrite>,
    /// The indices of the writes that each node still lacks.
    missing_writes_by_node: BTreeMap<NodeIndex, Vec<usize>>,
}

impl WriteTracker {
    pub(super) fn on_write(&mut self, sim: &Simulation, meter: &TrafficMeter, written: AcceptedWrite) {
        let owner = sim.id(written.owner);
        let mut missing = 0;
        for place in sim.running_nodes().into_iter().filter(|&place| sim.id(place) != owner) {
            self.missing_writes_by_node.entry(place).or_default().push(self.writes.len());
            missing += 1;
        }
        let spread = WriteSpread {
            owner: written.owner,
            key: written.key.clone(),
            at: sim.now(),
            by_rumor: 0,
            by_anti_entropy: 0,
            missing,
            took: None,
            traffic: None,
        };
        let generation = sim.core(written.owner).generation();
        self.writes.push(TrackedWrite {
            owner,
            generation,
            accepted: written,
            traffic_before: meter.total(sim),
            spread,
        });
    }

    /// Records the writes that `place` has just received.
    pub(super) fn on_step(
        &mut self,
        sim: &Simulation,
        meter: &TrafficMeter,
        place: NodeIndex,
        is_rumor: bool,
    ) {
        let Some(lacking) = self.missing_writes_by_node.get_mut(&place) else { return };
        lacking.retain(|&index| {
            let write = &mut self.writes[index];
            if !write.is_held_by(sim.core(place)) {
                return true;
            }
            write.spread.missing -= 1;
            if is_rumor {
                write.spread.by_rumor += 1;
            } else {
                write.spread.by_anti_entropy += 1;
            }
            write.spread.took = Some(sim.now() - write.spread.at);
            write.spread.traffic = Some(meter.total(sim).since(write.traffic_before));
            false
        });
    }

    pub(super) fn on_stop(&mut self, place: NodeIndex) {
        for index in self.missing_writes_by_node.remove(&place).unwrap_or_default() {
            self.writes[index].spread.missing -= 1;
        }
    }

    pub(super) fn finish(self) -> Vec<WriteSpread> {
        let finish = |TrackedWrite { spread, .. }| match spread.missing {
            0 => spread,
            _ => WriteSpread { took: None, traffic: None, ..spread },
        };
        self.writes.into_iter().map(finish).collect()
    }
}

impl TrackedWrite {
    fn is_held_by(&self, core: &Gossiper) -> bool {
        let Some(replica) = core.replica(self.owner) else { return false };
        if replica.generation() == self.generation {
            return replica.max_version() >= self.accepted.version;
        }
        // The owner may have lost the write when it restarted, so versions prove nothing in a later generation.
        let value = replica.entry(&self.accepted.key).and_then(|entry| entry.value.as_ref());
        replica.generation() > self.generation && value == self.accepted.value.as_ref()
    }
}
