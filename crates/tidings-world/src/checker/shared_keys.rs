//! Checks the promises of shared keys, under the names of the closest promises of owned keys.
//!
//! - S1: Every record was written by some node.
//! - S2: A running node's records only grow, so no deleted key returns. A write beats all that its node had seen.
//! - S7: A node becomes ready only with all that a ready holder had while the node was running, or with all that the
//!   live holders had loaded. It never serves an empty store while it knows of a holder.
//! - S9: A confirmed write has been stored by two nodes, on their disks if they have any.
//! - L1: In the end, all nodes are ready, have the same store, know three nodes with a copy, and have no unconfirmed
//!   write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{
    Generation, Gossiper, MemberState, Moment, NameHash, NodeId, SharedBatch, SharedEntry, SharedWriteId,
    SharedWriteState,
};

use super::write_order::WriteOracle;
use super::{Checker, Promise, max_convergence_rounds};
use crate::shared_keys::{Rank, Records, rank};
use crate::sim_node::{NodeIndex, SimNode};
use crate::simulation::Simulation;

const HOLDER_KEY: &str = "tidings/map/held";
const WATERMARK_PREFIX: &str = "tidings/writer/";
/// The changes that may have to spread one after another: a holder's mark, the stores of unready nodes and their
/// digests, readiness, and what a node brings back from its disk. Periodic digests are slower than gossip.
const MAX_SUCCESSIVE_CHANGES: u32 = 7;

#[derive(Debug, Default)]
pub(super) struct SharedOracle {
    written: BTreeSet<(NameHash, Rank)>,
    processes: BTreeMap<NodeIndex, Process>,
    /// All that each node has ever had on its disk or, if it has none, in its memory.
    stored: BTreeMap<NodeIndex, Records>,
    loaded: BTreeMap<(NodeId, Generation), Records>,
    pub order: WriteOracle,
}

#[derive(Debug, Default)]
struct Process {
    map: Arc<Records>,
    is_ready_holder: bool,
    /// Until then, what each ready holder had when this process started, or when that holder became ready.
    ready_maps: Vec<Arc<Records>>,
    unconfirmed: Vec<(SharedWriteId, SharedEntry)>,
}

impl Checker {
    pub(crate) fn on_shared_boot(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
        nodes: &[SimNode],
    ) {
        let map = Records::of(core);
        if let Some(record) = self.shared.order.find_partial_write(&Records::default(), &map).cloned() {
            let description = format_args!("the node has saved a write without {}", record.name());
            self.record_violation(Promise::S15, now, node_index, description);
        }
        self.shared.loaded.insert((core.name().id(), core.generation()), map.clone());
        self.shared.stored.entry(node_index).or_default().merge(map.iter());
        self.shared.processes.retain(|other, _| nodes[other.0].core.is_some());
        let ready_holders = self.shared.processes.values().filter(|process| process.is_ready_holder);
        let ready_maps = ready_holders.map(|process| Arc::clone(&process.map)).collect();
        self.shared
            .processes
            .insert(node_index, Process { map: map.into(), ready_maps, ..Process::default() });
    }

    pub(crate) fn on_shared_write(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        nodes: &[SimNode],
        id: SharedWriteId,
        batch: &SharedBatch,
    ) {
        self.shared.order.on_write(node_index, nodes, id, batch);
        for entry in batch.records().cloned().map(SharedEntry::from) {
            self.shared.written.insert((entry.hash(), rank(&entry)));
            let process = self.shared.processes.entry(node_index).or_default();
            process.unconfirmed.push((id, entry.clone()));
            if process.map.covers(&entry) {
                let description = format_args!("the node's write {entry:?} loses to one that it had seen");
                self.record_violation(Promise::S2, now, node_index, description);
            }
        }
    }

    pub(crate) fn on_shared_save(&mut self, node_index: NodeIndex, records: &[SharedEntry]) {
        self.shared.stored.entry(node_index).or_default().merge(records);
    }

    pub(crate) fn on_shared_change(&mut self, now: Moment, node_index: NodeIndex, core: &Gossiper) {
        let mut process = self.shared.processes.remove(&node_index).unwrap_or_default();
        let result = self.shared.check_process(node_index, core, &mut process);
        self.shared.processes.insert(node_index, process);
        if let Err((promise, description)) = result {
            self.record_violation(promise, now, node_index, format_args!("{description}"));
        }
    }
}

impl SharedOracle {
    fn check_process(
        &mut self,
        node_index: NodeIndex,
        core: &Gossiper,
        process: &mut Process,
    ) -> Result<(), (Promise, String)> {
        let previous = std::mem::replace(&mut process.map, Records::of(core).into());
        let map = &process.map;
        if let Some(record) = map.first_missing(&previous) {
            return Err((Promise::S2, format!("the node has lost {record:?}")));
        }
        let is_watermark = |entry: &SharedEntry| {
            entry
                .record()
                .is_some_and(|record| record.is_deleted() && record.name().starts_with(WATERMARK_PREFIX))
        };
        let is_invented = |entry: &&SharedEntry| {
            !self.written.contains(&(entry.hash(), rank(entry))) && !is_watermark(entry)
        };
        if let Some(record) = map.iter().find(is_invented) {
            return Err((Promise::S1, format!("the node has {record:?}, which nobody wrote")));
        }
        if let Some(record) = self.order.find_partial_write(&previous, map) {
            return Err((Promise::S15, format!("the node has a write without {}", record.name())));
        }
        if !core.config().durable {
            self.stored.entry(node_index).or_default().merge(map.iter());
        }
        process.unconfirmed.retain(|(id, _)| core.shared_batch_state(*id) != SharedWriteState::Failed);
        let is_confirmed = |(id, _): &mut (_, _)| core.shared_batch_state(*id) == SharedWriteState::Confirmed;
        for (_, record) in process.unconfirmed.extract_if(.., is_confirmed) {
            if self.stored.values().filter(|stored| stored.covers(&record)).count() < 2 {
                return Err((
                    Promise::S9,
                    format!("{record:?} is confirmed before two nodes have stored it"),
                ));
            }
        }
        if !process.is_ready_holder && core.check_shared_ready().is_ok() {
            self.check_readiness(core, process).map_err(|description| (Promise::S7, description))?;
            process.is_ready_holder = map.iter().next().is_some();
            if process.is_ready_holder {
                process.ready_maps.clear();
                for other in self.processes.values_mut().filter(|other| !other.is_ready_holder) {
                    other.ready_maps.push(Arc::clone(map));
                }
            }
        }
        Ok(())
    }

    fn check_readiness(&self, core: &Gossiper, process: &Process) -> Result<(), String> {
        let map = &process.map;
        if process.ready_maps.iter().any(|ready_map| map.first_missing(ready_map).is_none()) {
            return Ok(());
        }
        for (id, generation) in known_holders(core) {
            if map.iter().next().is_none() {
                return Err("the node serves no shared keys, although it knows of a holder".to_owned());
            }
            let loaded = self
                .loaded
                .get(&(id, generation))
                .filter(|_| core.member_state(id) == Some(MemberState::Live));
            if let Some(record) = loaded.and_then(|loaded| map.first_missing(loaded)) {
                return Err(format!("the node is ready without {record:?}, which a live holder has loaded"));
            }
        }
        Ok(())
    }
}

fn known_holders(core: &Gossiper) -> impl Iterator<Item = (NodeId, Generation)> {
    core.node_ids().iter().filter_map(|&id| {
        let replica = core.replica(id)?;
        // Unconfirmed first writes may be lost with their node (guarantee 9).
        let flags = replica.entry(HOLDER_KEY)?.value.as_ref().and_then(|mark| mark.first()).unwrap_or(&0);
        let (is_provisional, lacks_disk) = (flags & 1 != 0, flags & 2 != 0);
        let is_awaited = match core.member_state(id) {
            None | Some(MemberState::Live) => true,
            Some(MemberState::Unreachable) => !is_provisional,
            Some(MemberState::Departed) => !is_provisional && !lacks_disk,
        };
        is_awaited.then(|| (id, replica.generation()))
    })
}

impl Simulation {
    /// Runs without faults until the shared keys have converged, and records a violation if they do not.
    pub(super) fn run_until_shared_keys_converge(&mut self, interval: Duration, slowdown_factor: u32) {
        let max_intervals =
            MAX_SUCCESSIVE_CHANGES * max_convergence_rounds(self.nodes.len()) * slowdown_factor;
        for elapsed_intervals in 0..=max_intervals {
            let groups = self.groups_required_to_converge();
            let Some((node_index, problem)) = groups.iter().find_map(|group| self.find_shared_problem(group))
            else {
                return;
            };
            if elapsed_intervals == max_intervals {
                let description =
                    format_args!("{problem} after {max_intervals} gossip intervals without faults");
                self.record_violation(Promise::L1, node_index, description);
            }
            self.run_fault_free_interval(interval);
        }
    }

    pub(super) fn find_shared_problem(&self, group: &[NodeIndex]) -> Option<(NodeIndex, String)> {
        let statuses: Vec<_> =
            group.iter().filter_map(|&node| Some((node, self.core(node).shared_status()?))).collect();
        let has_holder = statuses.iter().any(|(_, status)| status.is_holder);
        let keeper_count = if has_holder { statuses.len().min(3) } else { 0 };
        let mut all_records = Records::default();
        for &node in group {
            all_records.merge(Records::of(self.core(node)).iter());
        }
        let has_partial_store = group.iter().any(|&node| self.core(node).has_partial_shared_store());
        statuses.iter().find_map(|(node, status)| {
            let core = self.core(*node);
            // Nodes are right to wait for holders that are gone, and for the rest of a store whose holders were forgotten.
            let must_be_ready = core.has_joined()
                && (has_holder || known_holders(core).next().is_none() && !has_partial_store);
            let problem = if let Some(error) = &status.not_ready {
                must_be_ready.then(|| error.to_string())?
            } else if let Some(record) = Records::of(core).first_missing(&all_records).filter(|_| has_holder)
            {
                format!("the node lacks {record:?}")
            } else if statuses.len() > 1
                && (status.keepers.len(), status.unconfirmed_writes) != (keeper_count, 0)
            {
                format!(
                    "the node sees the keepers {:?} and {} unconfirmed writes",
                    status.keepers, status.unconfirmed_writes
                )
            } else {
                return None;
            };
            Some((*node, problem))
        })
    }
}
