//! The newest record of each shared key, and the limits on their size.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::{SharedError, SharedRecord};
use crate::types::config::Config;
use crate::types::key_value::Key;
use crate::types::state_size::StateSize;
use crate::types::time::WallClock;

/// The number of full maps that fit into a keeper's state. Maps can exceed their limit by merging.
const MAX_PUBLISHED_MAPS: usize = 3;
/// The number of full maps that a node stores at most, which is as much as one replica may hold.
const MAX_STORED_MAPS: usize = 16;
/// The index that readers see for names that have no record. It is the same on every node and in every run.
pub(super) const UNWRITTEN_INDEX: u64 = 1;

#[derive(Debug)]
pub(super) struct SharedMap {
    slots: BTreeMap<Key, Slot>,
    pub size: StateSize,
    /// The size up to which this node's writes may enlarge the map.
    pub limit: StateSize,
    pub checksum: u64,
    /// Whether a record was dropped because even [`MAX_STORED_MAPS`] was not enough.
    pub has_overflowed: bool,
    first_index: u64,
    index: u64,
    /// The highest `content_index` of any slot.
    content_index: u64,
    /// The keys with new records that the driver has not polled, and whether their content has changed.
    pub updates: BTreeMap<Key, bool>,
}

#[derive(Debug)]
struct Slot {
    record: SharedRecord,
    /// The map's index after the last record that changed this key's content. Readers see only this index.
    content_index: u64,
    /// The newest record that a keeper may publish. It lags while `record` is being saved.
    released: Option<SharedRecord>,
}

impl SharedMap {
    pub(super) fn new(config: &Config, now: WallClock) -> Self {
        // Counting from the time in microseconds keeps the index rising across restarts.
        let index = now.0.saturating_mul(1_000).clamp(1, u64::MAX / 2);
        Self {
            slots: BTreeMap::new(),
            size: StateSize { keys: 0, bytes: 0 },
            limit: StateSize { keys: config.max_keys / 8, bytes: config.max_bytes / 8 },
            checksum: 0,
            has_overflowed: false,
            first_index: index,
            index,
            content_index: UNWRITTEN_INDEX,
            updates: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn get(&self, key: &Key) -> Option<&SharedRecord> {
        self.slots.get(key).map(|slot| &slot.record)
    }

    pub(super) fn released(&self, key: &Key) -> Option<&SharedRecord> {
        self.slots.get(key)?.released.as_ref()
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &SharedRecord> {
        self.slots.values().map(|slot| &slot.record)
    }

    /// Returns the records whose names begin with `prefix`, each with the index of its last change.
    pub(super) fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&SharedRecord, u64)> + use<'_> {
        let prefix = [Key::SHARED_RECORD_PREFIX, prefix].concat();
        let slots = self.slots.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        slots
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, slot)| (&slot.record, slot.content_index))
    }

    /// Returns a local number that rises with each new record, and so tracks saving and sealing.
    pub(super) fn index(&self) -> u64 {
        self.index
    }

    pub(super) fn index_of_prefix(&self, prefix: &str) -> u64 {
        if prefix.is_empty() {
            return self.content_index;
        }
        self.with_prefix(prefix).map(|(_, index)| index).fold(UNWRITTEN_INDEX, u64::max)
    }

    pub(super) fn index_of_key(&self, key: &Key) -> Option<u64> {
        self.slots.get(key).map(|slot| slot.content_index)
    }

    /// Returns whether a reader can have got `index` from this map.
    pub(super) fn has_issued(&self, index: u64) -> bool {
        index == UNWRITTEN_INDEX || self.first_index < index && index <= self.content_index
    }

    /// Stores `record` if it beats the key's current one, and returns whether it did (SK2).
    pub(super) fn merge(&mut self, record: &SharedRecord) -> bool {
        let previous = self.get(record.key());
        if previous >= Some(record) {
            return false;
        }
        let size = size_after(self.size, previous, record);
        if !size.is_within(self.limit.times(MAX_STORED_MAPS)) {
            self.has_overflowed = true;
            return false;
        }
        let is_changed = !previous.is_some_and(|previous| previous.has_same_content(record));
        self.checksum = self.checksum - previous.map_or(0, SharedRecord::checksum) + record.checksum();
        self.size = size;
        self.index += 1;
        let content_index = self.index_of_key(record.key()).filter(|_| !is_changed).unwrap_or(self.index);
        self.content_index = self.content_index.max(content_index);
        *self.updates.entry(record.key().clone()).or_default() |= is_changed;
        let released = self.released(record.key()).cloned();
        self.slots.insert(record.key().clone(), Slot { record: record.clone(), content_index, released });
        true
    }

    pub(super) fn release(&mut self, record: &SharedRecord) {
        if let Some(slot) = self.slots.get_mut(record.key()) {
            slot.released = slot.released.take().max(Some(record.clone()));
        }
    }

    /// Fails if `records`, whose names are distinct, would enlarge the map beyond its limit, once the `staged` writes
    /// are saved.
    pub(super) fn check_capacity(
        &self,
        records: &[SharedRecord],
        staged: &BTreeMap<Key, SharedRecord>,
    ) -> Result<(), SharedError> {
        let before =
            staged.iter().fold(self.size, |size, (key, staged)| size_after(size, self.get(key), staged));
        let after = records.iter().fold(before, |size, record| {
            size_after(size, staged.get(record.key()).or(self.get(record.key())), record)
        });
        if after.bytes > self.limit.bytes.max(before.bytes) || after.keys > self.limit.keys.max(before.keys) {
            return Err(SharedError::Full { max_keys: self.limit.keys, max_bytes: self.limit.bytes });
        }
        Ok(())
    }

    /// Returns how much of the map a node may publish.
    pub(super) fn allowance(&self) -> StateSize {
        self.limit.times(MAX_PUBLISHED_MAPS)
    }

    pub(super) fn is_overgrown(&self) -> bool {
        self.has_overflowed || !self.size.is_within(self.allowance())
    }
}

fn size_after(size: StateSize, previous: Option<&SharedRecord>, record: &SharedRecord) -> StateSize {
    StateSize {
        keys: size.keys + usize::from(previous.is_none()),
        bytes: size.bytes + record.published_len() - previous.map_or(0, SharedRecord::published_len),
    }
}
