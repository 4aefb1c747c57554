//! The newest entry of each shared key, with the indexes by which readers follow changes.

#[cfg(test)]
mod tests;

use std::{fmt, iter};

use rpds::RedBlackTreeSetSync;

use super::entry::{CompactTombstone, SharedEntry};
use super::name_tree::{NameTree, end_of};
use super::record::{NameHash, SharedRecord};
use super::tree::{Bucket, HashTree};
use crate::types::node_name::NodeId;
use crate::types::time::WallClock;

/// The index that readers see for names that have no entry. It is the same on every node and in every run.
const UNWRITTEN_INDEX: u64 = 1;
/// The number of tombstones with names beyond which a node compacts the older half.
pub(crate) const MAX_NAMED_TOMBSTONES: usize = 8_192;

/// The shared keys at one moment: a last-writer-wins map in which a deletion leaves a permanent tombstone.
///
/// Cloning a store copies no data, so any thread can read a snapshot of it.
#[derive(Clone, Default)]
pub struct SharedStore {
    tree: HashTree,
    /// The records other than watermarks, each with the number of the last change of its key's content.
    by_name: NameTree,
    /// The stamps and hashes of the tombstones that have names.
    named_tombstones: RedBlackTreeSetSync<(u64, NameHash)>,
    usage: StoreUsage,
    /// Watermarks are tombstones, but neither listed nor compacted.
    watermark_count: usize,
    change_count: u64,
    /// The number of the last change that a compact tombstone stands for. It may concern any prefix.
    compact_change: u64,
    /// What readers' indexes add to the number of a change.
    index_base: u64,
}

/// An item of a [listing](SharedStore::list).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedItem<'a> {
    /// A key that exists.
    Key(&'a SharedRecord),
    /// The keys under a prefix that ends with the listing's separator.
    Folder {
        /// The prefix.
        name: &'a str,
        /// The number of keys under it, at any depth.
        key_count: usize,
    },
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
    /// The entry has won, but gives its key the same content.
    Restamped,
    Changed,
}

impl<'a> SharedItem<'a> {
    /// Returns the name of the key or the folder.
    #[must_use]
    pub fn name(self) -> &'a str {
        match self {
            Self::Key(record) => record.name(),
            Self::Folder { name, .. } => name,
        }
    }

    /// Returns the record, unless this is a folder.
    #[must_use]
    pub fn record(self) -> Option<&'a SharedRecord> {
        if let Self::Key(record) = self { Some(record) } else { None }
    }
}

impl StoreUsage {
    pub(crate) const LIMIT: Self = Self {
        keys: SharedStore::MAX_KEYS.cast_signed(),
        bytes: SharedStore::MAX_BYTES.cast_signed(),
        names: 1 << 22,
    };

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
    /// The number of keys beyond which writes cannot enlarge a store.
    pub const MAX_KEYS: usize = 1 << 17;
    /// The same for the length of all names and values.
    pub const MAX_BYTES: usize = 64 << 20;

    /// Returns whether no key was ever written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.usage.names == 0
    }

    /// Returns the newest record of the key `name`, which may be a recent tombstone.
    #[must_use]
    pub fn record(&self, name: &str) -> Option<&SharedRecord> {
        self.by_name.get(name.as_bytes()).map(|(record, _)| record)
    }

    /// Returns the records whose names begin with `prefix`, sorted by name and including recent tombstones.
    pub fn records<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a SharedRecord> {
        let records = self.by_name.iter_from(prefix.as_bytes());
        records.take_while(|record| record.name_bytes().starts_with(prefix.as_bytes()))
    }

    /// Returns the keys under `prefix` from the name `start` on, sorted by name. Those that have a `separator` after the
    /// prefix are rolled up into folders, unless the separator is empty. The cost follows the number of items.
    pub fn list<'a>(
        &'a self,
        prefix: &'a str,
        separator: &'a str,
        start: &str,
    ) -> impl Iterator<Item = SharedItem<'a>> + use<'a> {
        let mut records = self.by_name.iter_from(prefix.max(start).as_bytes());
        iter::from_fn(move || {
            let is_under_prefix = |record: &&SharedRecord| record.name_bytes().starts_with(prefix.as_bytes());
            let record = records.by_ref().take_while(is_under_prefix).find(|record| !record.is_deleted())?;
            let find_separator = || record.name()[prefix.len()..].find(separator);
            let Some(position) = (!separator.is_empty()).then(find_separator).flatten() else {
                return Some(SharedItem::Key(record));
            };
            let name = &record.name()[..prefix.len() + position + separator.len()];
            records = self.by_name.iter_from(&end_of(name));
            Some(SharedItem::Folder { name, key_count: self.key_count(name) })
        })
    }

    /// Returns the number of keys whose names begin with `prefix`.
    #[must_use]
    pub fn key_count(&self, prefix: &str) -> usize {
        self.by_name.summary(prefix).key_count
    }

    /// Returns a number that is the same in all stores that have the same writes of the keys under `prefix`.
    #[must_use]
    pub fn prefix_digest(&self, prefix: &str) -> u64 {
        let keys = self.records(prefix).filter(|record| !record.is_deleted());
        keys.map(SharedRecord::content_checksum).fold(0, u64::wrapping_add)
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
        self.index_of(self.by_name.summary(prefix).last_change.max(self.compact_change))
    }

    /// Returns the records under `prefix`, including tombstones, that have changed since its
    /// [index](Self::prefix_index) was `index`. Returns `None` if the store cannot tell. The cost follows their number.
    #[must_use]
    pub fn changes_since(&self, prefix: &str, index: u64) -> Option<Vec<&SharedRecord>> {
        let change = index.saturating_sub(self.index_base);
        (self.has_issued(index) && self.compact_change <= change)
            .then(|| self.by_name.changed_after(prefix, change))
    }

    /// Returns the [index](Self::prefix_index) of the single key `name`.
    #[must_use]
    pub fn key_index(&self, name: &str) -> u64 {
        let change = self.by_name.get(name.as_bytes()).map(|(_, change)| change);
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

    /// Returns the stamp of the watermark of `writer`, or 0 if there is none.
    pub(crate) fn watermark(&self, writer: NodeId) -> u64 {
        self.entry(NameHash::of_watermark(writer)).map_or(0, |entry| entry.stamp())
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
        self.named_tombstones.size() + self.watermark_count
            < (self.usage.names - self.usage.keys).cast_unsigned()
    }

    /// Stores `entry` if it beats the current one of its name (SK2).
    pub(crate) fn merge(&mut self, entry: &SharedEntry) -> MergeOutcome {
        let previous = self.entry(entry.hash());
        if previous.as_ref().is_some_and(|previous| !entry.beats(previous)) {
            return MergeOutcome::Lost;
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
        let is_watermark = entry.record().is_some_and(SharedRecord::is_watermark);
        self.watermark_count += usize::from(is_watermark);
        self.watermark_count -= usize::from(old.is_some_and(SharedRecord::is_watermark));
        let new = entry.record().filter(|_| !is_watermark);
        let is_changed = match (old, new) {
            (Some(old), Some(new)) => !old.has_same_content(new),
            (Some(old), None) => !old.is_deleted(),
            (None, Some(_)) => true,
            // From the first compact tombstone on, no prefix can be known to be unwritten.
            (None, None) => self.compact_change == 0 && !is_watermark,
        };
        self.change_count += u64::from(is_changed);
        let change = if is_changed {
            self.change_count
        } else {
            old.and_then(|old| self.by_name.get(old.name_bytes())).map_or(0, |(_, change)| change)
        };
        if let Some(record) = new {
            self.by_name.insert(record.clone(), change);
            if record.is_deleted() {
                self.named_tombstones.insert_mut((record.stamp(), hash));
            }
        } else {
            self.compact_change = self.compact_change.max(change);
            if let Some(old) = old {
                self.by_name.remove(old.name_bytes());
            }
        }
        if is_changed { MergeOutcome::Changed } else { MergeOutcome::Restamped }
    }

    fn index_of(&self, change: u64) -> u64 {
        if change == 0 { UNWRITTEN_INDEX } else { self.index_base + change }
    }
}

/// Merges entries without regard to the store's limits, as loading a saved store requires.
impl Extend<SharedEntry> for SharedStore {
    fn extend<I: IntoIterator<Item = SharedEntry>>(&mut self, entries: I) {
        for entry in entries {
            self.merge(&entry);
            // A journal can have far more tombstones with names than its node ever held at once.
            if self.named_tombstone_count() > MAX_NAMED_TOMBSTONES && self.has_compact_tombstones() {
                self.compact_oldest_tombstone();
            }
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
