//! Shared keys in the simulator: the application's writes, and the part of a node's disk that holds the store.

use std::collections::{BTreeMap, VecDeque};

use tidings_core::{
    Gossiper, NameHash, SharedBatch, SharedEntry, SharedError, SharedRecord, SharedStore, SharedWriteId,
    SharedWriter, Time,
};

use crate::event_queue::SimEvent;
use crate::sim_node::{DiskAfterCrash, NodeIndex, SimNode};
use crate::simulation::Simulation;

/// The number of saves that a stale disk has lost.
const MAX_UNDONE_SAVES: usize = 8;

/// The greatest entry of each name. It has its own order, so that it can check the store's.
#[derive(Debug, Clone, Default)]
pub(crate) struct Records(BTreeMap<NameHash, SharedEntry>);

impl Records {
    pub(crate) fn of(core: &Gossiper) -> Self {
        let entries = core.shared_store().into_iter().flat_map(SharedStore::entries);
        Self(entries.map(|entry| (entry.hash(), entry)).collect())
    }

    pub(crate) fn merge<'a>(&mut self, entries: impl IntoIterator<Item = &'a SharedEntry>) {
        for entry in entries {
            if !self.covers(entry) {
                self.0.insert(entry.hash(), entry.clone());
            }
        }
    }

    pub(crate) fn covers(&self, entry: &SharedEntry) -> bool {
        self.0.get(&entry.hash()).is_some_and(|own| rank(own) >= rank(entry))
    }

    /// Returns an entry of `other` that these records neither contain nor beat.
    pub(crate) fn first_missing<'a>(&self, other: &'a Self) -> Option<&'a SharedEntry> {
        other.iter().find(|entry| !self.covers(entry))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SharedEntry> {
        self.0.values()
    }
}

/// The stamp, whether the entry is a tombstone, and otherwise its record.
pub(crate) type Rank = (u64, bool, Option<SharedRecord>);

/// Orders the entries of one name. Tombstones with equal stamps are equal, whether or not they are compact.
pub(crate) fn rank(entry: &SharedEntry) -> Rank {
    let value = entry.record().filter(|record| !record.is_deleted());
    (entry.stamp(), value.is_none(), value.cloned())
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SharedDisk {
    older_records: Records,
    recent_saves: VecDeque<Vec<SharedEntry>>,
    /// The save that is under way, and whether it replaces all earlier ones.
    running_save: Option<(Vec<SharedEntry>, bool)>,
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

    pub(crate) fn load(&self) -> SharedStore {
        self.older_records.iter().chain(self.recent_saves.iter().flatten()).cloned().collect()
    }

    fn save(&mut self, records: Vec<SharedEntry>, is_whole: bool) {
        if is_whole {
            // An entry that the save omits is gone for good, even from a stale disk.
            let mut kept = Records::default();
            kept.merge(&records);
            self.older_records.0.retain(|_, entry| kept.covers(entry));
            for save in &mut self.recent_saves {
                save.retain(|entry| kept.covers(entry));
            }
        }
        self.recent_saves.push_back(records);
        if self.recent_saves.len() > MAX_UNDONE_SAVES {
            self.older_records.merge(&self.recent_saves.pop_front().unwrap_or_default());
        }
    }
}

impl Simulation {
    /// Makes the nodes that start from now on take part in the shared keys. The
    /// [legacy nodes](Self::set_legacy_nodes) only relay recent writes, unless they have neighbours.
    pub fn enable_shared_keys(&mut self) {
        self.has_shared_keys = true;
    }

    /// Makes a node set several shared keys in one step, and delete those whose value is `None`.
    ///
    /// # Errors
    /// Fails like [`Gossiper::submit_shared`].
    ///
    /// # Panics
    /// If the node is down.
    pub fn write_shared_batch<'a>(
        &mut self,
        node_index: NodeIndex,
        writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>)>,
    ) -> Result<SharedWriteId, SharedError> {
        self.submit_shared(node_index, Gossiper::shared_writer, writes).map(|(id, _)| id)
    }

    /// Like [`write_shared_batch`](Self::write_shared_batch), but as an [import](Gossiper::shared_importer).
    ///
    /// # Errors
    /// Fails like [`Gossiper::submit_shared`].
    ///
    /// # Panics
    /// If the node is down.
    pub fn import_shared<'a>(
        &mut self,
        node_index: NodeIndex,
        writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>)>,
    ) -> Result<SharedWriteId, SharedError> {
        self.submit_shared(node_index, Gossiper::shared_importer, writes).map(|(id, _)| id)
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
        Ok(self
            .submit_shared(node_index, Gossiper::shared_writer, [(name, value)])?
            .1
            .records()
            .next()
            .cloned())
    }

    fn submit_shared<'a>(
        &mut self,
        node_index: NodeIndex,
        new_writer: fn(&Gossiper, Time) -> Result<SharedWriter, SharedError>,
        writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>)>,
    ) -> Result<(SharedWriteId, SharedBatch), SharedError> {
        let node = &mut self.nodes[node_index.0];
        let now = node.local_time(self.now);
        let core = node.core_mut().expect("the node is up");
        let writes = writes.into_iter().map(|(name, value)| (name, value, 0));
        let batch = new_writer(core, now).and_then(|writer| writer.write(writes));
        let result = batch.and_then(|batch| Ok((core.submit_shared(now, &batch)?, batch)));
        let outcome = result.as_ref().map(|(_, batch)| {
            (batch.len(), batch.records().next().map(|record| (record.name(), record.stamp())))
        });
        self.trace.record_event_as_text(self.now, node_index, format_args!("shared write: {outcome:?}"));
        if let (Some(checker), Ok((id, batch))) = (&mut self.checker, &result) {
            checker.on_shared_write(self.now, node_index, &self.nodes, *id, batch);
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
        if let Some(save) = core.poll_shared_save() {
            let changes = save.changes().map(|changes| changes.cloned().collect());
            // A real driver saves the whole store whenever its journal is full.
            let changes = changes.filter(|_| node.shared_disk.recent_saves.len() != MAX_UNDONE_SAVES / 2);
            let is_whole = changes.is_none();
            let records: Vec<_> = changes.unwrap_or_else(|| save.after().entries().collect());
            self.trace.record_in_hash_only(
                self.now,
                node_index,
                format_args!("shared save {}", records.len()),
            );
            node.shared_disk.running_save = Some((records, is_whole));
            let event = SimEvent::SharedSaveCompleted { boot_count: node.boot_count };
            self.schedule_event(self.now + SimNode::SAVE_DURATION, node_index, event);
        }
    }

    pub(crate) fn on_shared_save_completed(&mut self, node_index: NodeIndex, boot_count: u32) {
        let node = &mut self.nodes[node_index.0];
        if node.boot_count != boot_count || node.core.is_none() {
            return;
        }
        if node.disk_hangs || node.pause.is_some() {
            let event = SimEvent::SharedSaveCompleted { boot_count };
            self.schedule_event(self.now + SimNode::OVERDUE_SAVE_REMINDER_INTERVAL, node_index, event);
            return;
        }
        let is_saved = !node.disk_is_broken;
        if let Some((records, is_whole)) = node.shared_disk.running_save.take().filter(|_| is_saved) {
            if let Some(checker) = &mut self.checker {
                checker.on_shared_save(node_index, &records);
            }
            node.shared_disk.save(records, is_whole);
        }
        self.drive_core(node_index, |core, now| core.handle_shared_saved(now, is_saved));
    }
}
