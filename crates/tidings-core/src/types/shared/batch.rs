//! Turns a request into records. That takes time for a large request, so it needs no access to the node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::entry::SharedEntry;
use super::error::SharedError;
use super::record::{NameHash, SharedRecord};
use super::store::{SharedStore, StoreUsage};
use crate::types::node_name::NodeName;
use crate::types::time::WallClock;

/// The records of one request, which a node saves and applies in one step. Cloning a batch copies no data.
#[derive(Debug, Clone, Default)]
pub struct SharedBatch {
    /// Records with distinct names, sorted by name.
    pub(crate) entries: Arc<Vec<SharedEntry>>,
    pub(crate) growth: StoreUsage,
    pub(crate) encoded_len: usize,
    pub(crate) max_value_len: usize,
    /// Whether the batch restores a backup, which also works on some nodes that are not ready.
    pub(crate) is_import: bool,
}

impl SharedBatch {
    /// Returns the records, sorted by name.
    pub fn records(&self) -> impl Iterator<Item = &SharedRecord> {
        self.entries.iter().filter_map(SharedEntry::record)
    }

    /// Returns the number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the request wrote nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&SharedRecord> {
        let name_of = |entry: &SharedEntry| entry.record().map_or("", SharedRecord::name).cmp(name);
        self.entries[self.entries.binary_search_by(name_of).ok()?].record()
    }
}

/// Builds batches that beat all that a node had seen when it [created](crate::Gossiper::shared_writer) the writer.
#[derive(Debug, Clone)]
pub struct SharedWriter {
    pub(crate) store: SharedStore,
    /// The node's earlier batches that have not taken effect yet.
    pub(crate) pending: Vec<SharedBatch>,
    pub(crate) name: NodeName,
    pub(crate) now: WallClock,
    pub(crate) is_import: bool,
}

impl SharedWriter {
    /// Builds a batch from names, values and flags, where a value of `None` deletes its key. If a name occurs twice,
    /// its last write counts. Deleting a name that was never set writes nothing.
    ///
    /// # Errors
    /// Fails if a name or a value is [invalid](SharedRecord::validate).
    pub fn write<'a>(
        &self,
        writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>, u64)>,
    ) -> Result<SharedBatch, SharedError> {
        let mut by_name = BTreeMap::new();
        for (name, value, flags) in writes {
            SharedRecord::validate(name, value.unwrap_or_default())?;
            by_name.insert(name, (value, flags));
        }
        Ok(self.build(by_name))
    }

    /// Builds a batch that deletes the keys under `prefix`, including those that are still being saved.
    #[must_use]
    pub fn delete_prefix(&self, prefix: &str) -> SharedBatch {
        let pending = self.pending.iter().flat_map(SharedBatch::records);
        let pending = pending.filter(|record| record.name().starts_with(prefix));
        let existing = self.store.records(prefix).filter(|record| !record.is_deleted());
        let names: BTreeSet<_> = existing.chain(pending).map(SharedRecord::name).collect();
        self.build(names.into_iter().map(|name| (name, (None, 0))))
    }

    fn build<'a>(&self, sorted: impl IntoIterator<Item = (&'a str, (Option<&'a [u8]>, u64))>) -> SharedBatch {
        let mut batch = SharedBatch { is_import: self.is_import, ..SharedBatch::default() };
        let mut entries = Vec::new();
        for (name, (value, flags)) in sorted {
            let previous = self.newest(name);
            if previous.is_some() || value.is_some() {
                let previous_stamp = previous.as_ref().map(SharedEntry::stamp);
                let entry =
                    SharedRecord::new(name, value, flags, &self.name, previous_stamp, self.now).into();
                batch.growth = batch.growth.plus(StoreUsage::growth(previous.as_ref(), &entry));
                batch.encoded_len += entry.encoded_len();
                batch.max_value_len = batch.max_value_len.max(value.map_or(0, <[u8]>::len));
                entries.push(entry);
            }
        }
        SharedBatch { entries: entries.into(), ..batch }
    }

    fn newest(&self, name: &str) -> Option<SharedEntry> {
        let pending = self.pending.iter().filter_map(|batch| batch.get(name)).cloned().map(SharedEntry::from);
        let candidates = self.store.entry(NameHash::of(name)).into_iter().chain(pending);
        candidates.reduce(|newest, entry| if entry.beats(&newest) { entry } else { newest })
    }
}
