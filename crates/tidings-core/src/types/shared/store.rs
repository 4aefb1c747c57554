//! The newest entry of each shared key, with the indexes by which readers follow changes.

#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::Bound;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::entry::{CompactTombstone, SharedEntry};
use super::record::{NameHash, SharedRecord};
use super::tree::{Bucket, HashTree};
use crate::types::time::WallClock;

/// The index that readers see for names that have no entry. It is the same on every node and in every run.
const UNWRITTEN_INDEX: u64 = 1;

/// The shared keys at one moment: a last-writer-wins map in which a deletion leaves a permanent tombstone.
///
/// Cloning a store copies no data, so any thread can read a snapshot of it.
#[derive(Clone, Default)]
pub struct SharedStore {
    tree: HashTree,
    /// The records, each with the number of the last change of its key's content.
    by_name: RedBlackTreeMapSync<ByName, u64>,
    /// The stamps and hashes of the tombstones that have names.
    named_tombstones: RedBlackTreeSetSync<(u64, NameHash)>,
    usage: StoreUsage,
    change_count: u64,
    /// The number of the last change that a compact tombstone stands for. It may concern any prefix.
    compact_change: u64,
    /// What readers' indexes add to the number of a change.
    index_base: u64,
}

/// How much of its limits a store uses, or how much a batch adds to that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StoreUsage {
    pub keys: isize,
    /// The length of the names and values of the keys that exist.
    pub bytes: isize,
    /// The number of names, including deleted ones.
    pub names: isize,
}

/// What merging an entry did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeOutcome {
    Lost,
    /// The entry would have taken the store beyond the limit.
    NoRoom,
    /// The entry has won, but gives its key the same content.
    Restamped,
    Changed,
}

impl StoreUsage {
    pub(crate) const LIMIT: Self = Self { keys: 1 << 17, bytes: 64 << 20, names: 1 << 22 };

    /// Returns how the usage changes if `entry` replaces `previous`.
    pub(crate) fn growth(previous: Option<&SharedEntry>, entry: &SharedEntry) -> Self {
        let of = |entry: &SharedEntry| {
            let len = entry.live_record().map(|record| record.name_bytes().len() + record.value().len());
            Self { keys: len.is_some().into(), bytes: len.unwrap_or(0).cast_signed(), names: 1 }
        };
        of(entry).plus(previous.map(of).unwrap_or_default().times(-1))
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            names: self.names + other.names,
        }
    }

    pub(crate) const fn times(self, factor: isize) -> Self {
        Self { keys: self.keys * factor, bytes: self.bytes * factor, names: self.names * factor }
    }

    /// Returns whether `growth` leaves each total within `limit`, or at least does not raise it.
    pub(crate) fn has_room_for(self, growth: Self, limit: Self) -> bool {
        let after = self.plus(growth);
        after.keys <= limit.keys.max(self.keys)
            && after.bytes <= limit.bytes.max(self.bytes)
            && after.names <= limit.names.max(self.names)
    }
}

impl SharedStore {
    /// Returns whether no key was ever written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.usage.names == 0
    }

    /// Returns the newest record of the key `name`, which may be a recent tombstone.
    #[must_use]
    pub fn record(&self, name: &str) -> Option<&SharedRecord> {
        self.by_name.get_key_value(name.as_bytes()).map(|(record, _)| &record.0)
    }

    /// Returns the records whose names begin with `prefix`, sorted by name and including recent tombstones.
    pub fn records<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a SharedRecord> {
        self.with_prefix(prefix).map(|(record, _)| &record.0)
    }

    /// Returns the [stamp](SharedRecord::stamp) of the last write or deletion of the key `name`.
    #[must_use]
    pub fn stamp(&self, name: &str) -> Option<u64> {
        self.entry(NameHash::of(name)).map(|entry| entry.stamp())
    }

    /// Returns all entries, in no particular order.
    pub fn entries(&self) -> impl Iterator<Item = SharedEntry> {
        self.tree.entries(Bucket::ROOT)
    }

    /// Returns the length of all entries in a file.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.tree.summary(Bucket::ROOT).encoded_len
    }

    /// Returns whether the store has `entry`, or one that beats it.
    #[must_use]
    pub fn covers(&self, entry: &SharedEntry) -> bool {
        self.entry(entry.hash()).is_some_and(|own| !entry.beats(&own))
    }

    /// Returns a number that rises whenever a key under `prefix` is created or deleted, or gets another value or
    /// other flags. It is 1 while no such key can have been written. Each node counts for itself.
    ///
    /// Old tombstones lose their names, so the number also rises when that happens under any prefix.
    #[must_use]
    pub fn prefix_index(&self, prefix: &str) -> u64 {
        if prefix.is_empty() {
            return self.index_of(self.change_count);
        }
        self.index_of(self.with_prefix(prefix).map(|(_, &change)| change).fold(self.compact_change, u64::max))
    }

    /// Returns the [index](Self::prefix_index) of the single key `name`.
    #[must_use]
    pub fn key_index(&self, name: &str) -> u64 {
        let change = self.by_name.get(name.as_bytes()).copied();
        self.index_of(change.or_else(|| self.stamp(name).map(|_| self.compact_change)).unwrap_or(0))
    }

    /// Returns whether this run of the node can have issued the [index](Self::prefix_index) `index`.
    #[must_use]
    pub fn has_issued(&self, index: u64) -> bool {
        index == UNWRITTEN_INDEX || self.index_base < index && index <= self.index_base + self.change_count
    }

    /// Counts indexes from `now` in microseconds, which keeps them rising across restarts.
    pub(crate) fn count_indexes_from(&mut self, now: WallClock) {
        self.index_base = now.0.saturating_mul(1_000).clamp(1, u64::MAX / 2);
    }

    pub(crate) fn tree(&self) -> &HashTree {
        &self.tree
    }

    pub(crate) fn entry(&self, hash: NameHash) -> Option<SharedEntry> {
        self.tree.get(hash)
    }

    pub(crate) fn digest(&self) -> u64 {
        self.tree.summary(Bucket::ROOT).digest
    }

    pub(crate) fn usage(&self) -> StoreUsage {
        self.usage
    }

    pub(crate) fn named_tombstone_count(&self) -> usize {
        self.named_tombstones.size()
    }

    pub(crate) fn has_compact_tombstones(&self) -> bool {
        self.by_name.size() < self.usage.names.cast_unsigned()
    }

    /// Stores `entry` if it beats the current one of its name (SK2).
    pub(crate) fn merge(&mut self, entry: &SharedEntry, limit: Option<StoreUsage>) -> MergeOutcome {
        let previous = self.entry(entry.hash());
        if previous.as_ref().is_some_and(|previous| !entry.beats(previous)) {
            return MergeOutcome::Lost;
        }
        if limit.is_some_and(|limit| {
            !self.usage.has_room_for(StoreUsage::growth(previous.as_ref(), entry), limit)
        }) {
            return MergeOutcome::NoRoom;
        }
        self.replace(previous.as_ref(), entry)
    }

    /// Takes the name from the oldest tombstone that has one (SK1).
    pub(crate) fn compact_oldest_tombstone(&mut self) {
        let Some(&(stamp, hash)) = self.named_tombstones.first() else { return };
        let stamp = if planted!(CompactionLosesStamp) { 0 } else { stamp };
        self.replace(self.entry(hash).as_ref(), &SharedEntry::Compact(CompactTombstone::new(hash, stamp)));
    }

    fn replace(&mut self, previous: Option<&SharedEntry>, entry: &SharedEntry) -> MergeOutcome {
        let hash = entry.hash();
        self.usage = self.usage.plus(StoreUsage::growth(previous, entry));
        self.tree.replace(previous, entry.clone());
        let old = previous.and_then(SharedEntry::record);
        if let Some(tombstone) = old.filter(|old| old.is_deleted()) {
            self.named_tombstones.remove_mut(&(tombstone.stamp(), hash));
        }
        let is_changed = match (old, entry.record()) {
            (Some(old), Some(new)) => !old.has_same_content(new),
            (Some(old), None) => !old.is_deleted(),
            (None, Some(_)) => true,
            // From the first compact tombstone on, no prefix can be known to be unwritten.
            (None, None) => self.compact_change == 0,
        };
        self.change_count += u64::from(is_changed);
        let change = if is_changed {
            self.change_count
        } else {
            old.and_then(|old| self.by_name.get(old.name_bytes())).copied().unwrap_or(0)
        };
        if let Some(record) = entry.record() {
            self.by_name.insert_mut(ByName(record.clone()), change);
            if record.is_deleted() {
                self.named_tombstones.insert_mut((record.stamp(), hash));
            }
        } else {
            self.compact_change = self.compact_change.max(change);
            if let Some(old) = old {
                self.by_name.remove_mut(old.name_bytes());
            }
        }
        if is_changed { MergeOutcome::Changed } else { MergeOutcome::Restamped }
    }

    fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a ByName, &'a u64)> {
        let records = self.by_name.range::<[u8], _>((Bound::Included(prefix.as_bytes()), Bound::Unbounded));
        records.take_while(move |(record, _)| record.0.name_bytes().starts_with(prefix.as_bytes()))
    }

    fn index_of(&self, change: u64) -> u64 {
        if change == 0 { UNWRITTEN_INDEX } else { self.index_base + change }
    }
}

/// Merges entries without regard to the store's limits, as loading a saved store requires.
impl Extend<SharedEntry> for SharedStore {
    fn extend<I: IntoIterator<Item = SharedEntry>>(&mut self, entries: I) {
        for entry in entries {
            self.merge(&entry, None);
        }
    }
}

impl FromIterator<SharedEntry> for SharedStore {
    fn from_iter<I: IntoIterator<Item = SharedEntry>>(entries: I) -> Self {
        let mut store = Self::default();
        store.extend(entries);
        store
    }
}

impl fmt::Debug for SharedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedStore").field("digest", &self.digest()).field("usage", &self.usage).finish()
    }
}

/// A record that compares by its name alone.
#[derive(Clone)]
struct ByName(SharedRecord);

impl Borrow<[u8]> for ByName {
    fn borrow(&self) -> &[u8] {
        self.0.name_bytes()
    }
}

impl Ord for ByName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.name_bytes().cmp(other.0.name_bytes())
    }
}

impl PartialOrd for ByName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByName {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByName {}
