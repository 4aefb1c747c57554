//! Shared keys in the simulator: the application's writes, and the part of a node's disk that holds the map.

use std::collections::{BTreeMap, VecDeque};

use tidings_core::{Gossiper, SharedError, SharedRecord};

use crate::event_queue::SimEvent;
use crate::sim_node::{DiskAfterCrash, NodeIndex, SimNode};
use crate::simulation::Simulation;

/// The number of saves that a stale disk has lost.
const MAX_UNDONE_SAVES: usize = 8;

/// The greatest record of each name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Records(BTreeMap<String, SharedRecord>);

impl Records {
    pub(crate) fn of(core: &Gossiper) -> Self {
        let mut records = Self::default();
        records.merge(core.shared_records(""));
        records
    }

    pub(crate) fn merge<'a>(&mut self, records: impl IntoIterator<Item = &'a SharedRecord>) {
        for record in records {
            if !self.covers(record) {
                self.0.insert(record.name().to_owned(), record.clone());
            }
        }
    }

    pub(crate) fn covers(&self, record: &SharedRecord) -> bool {
        self.0.get(record.name()) >= Some(record)
    }

    /// Returns a record of `other` that these records neither contain nor beat.
    pub(crate) fn first_missing<'a>(&self, other: &'a Self) -> Option<&'a SharedRecord> {
        other.iter().find(|record| !self.covers(record))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SharedRecord> {
        self.0.values()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SharedDisk {
    older_records: Records,
    recent_saves: VecDeque<Vec<SharedRecord>>,
}

impl SharedDisk {
    pub(crate) fn apply_crash(&mut self, outcome: DiskAfterCrash) {
        match outcome {
            DiskAfterCrash::Kept | DiskAfterCrash::Collected => {}
            DiskAfterCrash::Lost => *self = Self::default(),
            DiskAfterCrash::Torn => drop(self.recent_saves.pop_back()),
            DiskAfterCrash::Stale => self.recent_saves.clear(),
        }
    }

    pub(crate) fn load(&self) -> Vec<SharedRecord> {
        self.older_records.iter().chain(self.recent_saves.iter().flatten()).cloned().collect()
    }

    fn save(&mut self, records: Vec<SharedRecord>) {
        self.recent_saves.push_back(records);
        if self.recent_saves.len() > MAX_UNDONE_SAVES {
            self.older_records.merge(&self.recent_saves.pop_front().unwrap_or_default());
        }
    }
}

impl Simulation {
    /// Makes the nodes that start from now on take part in the shared keys. The
    /// [legacy nodes](Self::set_legacy_nodes) only relay them.
    pub fn enable_shared_keys(&mut self) {
        self.has_shared_keys = true;
    }

    /// Makes a node set the shared key `name`, or delete it if `value` is `None`.
    ///
    /// # Errors
    /// Fails like [`Gossiper::write_shared`].
    ///
    /// # Panics
    /// If the node is down.
    pub fn write_shared(
        &mut self,
        node_index: NodeIndex,
        name: &str,
        value: Option<&[u8]>,
    ) -> Result<Option<SharedRecord>, SharedError> {
        let node = &mut self.nodes[node_index.0];
        let now = node.local_time(self.now);
        let result = node.core_mut().expect("the node is up").write_shared(now, name, value, 0);
        let outcome = result.as_ref().map(|record| record.as_ref().map(SharedRecord::stamp));
        self.trace.record_event_as_text(
            self.now,
            node_index,
            format_args!("shared write of {name}: {outcome:?}"),
        );
        if let (Some(checker), Ok(Some(record))) = (&mut self.checker, &result) {
            checker.on_shared_write(self.now, node_index, record);
        }
        self.mark_node_for_recheck(node_index);
        self.drain_core_output(node_index);
        result
    }

    /// Makes a node prepare its shared keys for [leaving](Self::leave). Returns whether it should wait for its peers.
    ///
    /// # Panics
    /// If the node is down.
    pub fn begin_shared_handover(&mut self, node_index: NodeIndex) -> bool {
        self.drive_core(node_index, Gossiper::begin_shared_handover)
    }

    pub(crate) fn drain_shared_output(&mut self, node_index: NodeIndex) {
        let node = &mut self.nodes[node_index.0];
        let Some(core) = &mut node.core else { return };
        if core.poll_shared_change()
            && let Some(checker) = &mut self.checker
        {
            checker.on_shared_change(self.now, node_index, core);
        }
        if let Some(records) = core.poll_shared_save() {
            self.trace.record_in_hash_only(self.now, node_index, format_args!("{records:?}"));
            let event = SimEvent::SharedSaveCompleted { boot_count: node.boot_count, records };
            self.schedule_event(self.now + SimNode::SAVE_DURATION, node_index, event);
        }
    }

    pub(crate) fn on_shared_save_completed(
        &mut self,
        node_index: NodeIndex,
        boot_count: u32,
        records: Vec<SharedRecord>,
    ) {
        let node = &mut self.nodes[node_index.0];
        if node.boot_count != boot_count || node.core.is_none() {
            return;
        }
        if node.disk_hangs || node.pause.is_some() {
            let event = SimEvent::SharedSaveCompleted { boot_count, records };
            self.schedule_event(self.now + SimNode::OVERDUE_SAVE_REMINDER_INTERVAL, node_index, event);
            return;
        }
        let is_saved = !node.disk_is_broken;
        if is_saved {
            if let Some(checker) = &mut self.checker {
                checker.on_shared_save(node_index, &records);
            }
            node.shared_disk.save(records);
        }
        self.drive_core(node_index, |core, now| core.handle_shared_saved(now, is_saved));
    }
}
