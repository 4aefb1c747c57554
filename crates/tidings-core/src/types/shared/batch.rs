//! Turns a request into records. That takes time for a large request, so it needs no access to the node.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::entry::SharedEntry;
use super::error::SharedError;
use super::record::{NameHash, SharedRecord};
use super::store::{SharedStore, StoreUsage};
use crate::types::node_name::NodeName;
use crate::types::time::WallClock;

/// The maximum size of the records in one offer.
pub(crate) const MAX_OFFER_BYTES: usize = 64 << 10;
/// The longest value whose record fits into an owned key.
const MAX_OFFERED_VALUE_LEN: usize = 63 << 10;

/// The records of one request, which a node saves and applies in one step. Cloning a batch copies no data.
#[derive(Debug, Clone, Default)]
pub struct SharedBatch {
    /// The records to write, which have distinct names and are sorted by name. A small batch also repeats the earlier
    /// records that it relies on, because its offer can overtake them.
    pub(crate) entries: Arc<Vec<SharedEntry>>,
    /// The records of the keys in the request, with their effects.
    effects: Arc<[(SharedRecord, SharedEffect)]>,
    pub(crate) growth: StoreUsage,
    pub(crate) encoded_len: usize,
    /// Whether the request is too large for an offer, counting the earlier records that it relies on.
    pub(crate) is_large: bool,
    pub(crate) kind: WriteKind,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum WriteKind {
    #[default]
    Plain,
    /// Leaves unchanged keys alone.
    Import,
    /// An import that also works on some nodes that are not ready.
    Restore,
}

/// What a write does to its key, as far as the writer knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedEffect {
    /// The key is created.
    Added,
    /// The key gets another value or other flags.
    Changed,
    /// The key is deleted.
    Deleted,
    /// The key gets at most a new stamp.
    Unchanged,
}

/// The values and flags to write, by name. A value of `None` deletes its key.
type Writes<'a> = BTreeMap<&'a str, (Option<&'a [u8]>, u64)>;

impl SharedBatch {
    /// Returns the records to write, sorted by name.
    pub fn records(&self) -> impl Iterator<Item = &SharedRecord> {
        self.entries.iter().filter_map(SharedEntry::record)
    }

    /// Returns the records of all keys in the request with their effects, sorted by name.
    pub fn effects(&self) -> impl Iterator<Item = (&SharedRecord, SharedEffect)> {
        self.effects.iter().map(|(record, effect)| (record, *effect))
    }

    /// Returns the number of [effects](Self::effects).
    #[must_use]
    pub fn len(&self) -> usize {
        self.effects.len()
    }

    /// Returns whether the request has no effect that another node could confirm.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.effects.is_empty()
    }

    pub(crate) fn only_deletes(&self) -> bool {
        let has = |wanted| self.effects().any(|(_, effect)| effect == wanted);
        has(SharedEffect::Deleted) && !has(SharedEffect::Added) && !has(SharedEffect::Changed)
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
    pub(crate) kind: WriteKind,
    /// Whether the node has no reason to think that it lacks a write, which an unchanged key would have to beat.
    pub(crate) is_current: bool,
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
        Ok(self.build(validate(writes)?, None))
    }

    /// Builds a batch that deletes the keys under `prefix`, including those that are still being saved.
    #[must_use]
    pub fn delete_prefix(&self, prefix: &str) -> SharedBatch {
        self.build(self.deletions(prefix).collect(), Some(prefix))
    }

    /// Builds a batch like [`write`](Self::write), which also deletes all other keys under `prefix`.
    ///
    /// # Errors
    /// Fails if a name or a value is [invalid](SharedRecord::validate).
    pub fn replace_prefix<'a>(
        &'a self,
        prefix: &'a str,
        writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>, u64)>,
    ) -> Result<SharedBatch, SharedError> {
        let mut writes = validate(writes)?;
        for (name, deletion) in self.deletions(prefix) {
            writes.entry(name).or_insert(deletion);
        }
        Ok(self.build(writes, Some(prefix)))
    }

    fn deletions<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, (Option<&'a [u8]>, u64))> {
        let pending = self.pending.iter().flat_map(SharedBatch::records);
        let pending = pending.filter(move |record| record.name().starts_with(prefix));
        let existing = self.store.records(prefix).filter(|record| !record.is_deleted());
        existing.chain(pending).map(|record| (record.name(), (None, 0)))
    }

    fn build(&self, writes: Writes<'_>, pruned_prefix: Option<&str>) -> SharedBatch {
        let mut batch = SharedBatch { kind: self.kind, ..SharedBatch::default() };
        let mut entries = Vec::new();
        let mut effects = Vec::new();
        // The request leaves these alone, but is whole only together with them. They begin with the earlier deletions.
        let pruned = pruned_prefix.into_iter().flat_map(|prefix| self.store.records(prefix));
        let mut kept: Vec<_> = pruned
            .filter(|record| !writes.contains_key(record.name()))
            .cloned()
            .map(SharedEntry::from)
            .collect();
        for (name, (value, flags)) in writes {
            let previous = self.newest(name);
            if previous.is_none() && value.is_none() {
                continue;
            }
            let existing = previous.as_ref().and_then(SharedEntry::live_record);
            let effect = match (existing, value) {
                (None, None) => SharedEffect::Unchanged,
                (None, Some(_)) => SharedEffect::Added,
                (Some(_), None) => SharedEffect::Deleted,
                (Some(old), Some(value)) if (old.value(), old.flags()) == (value, flags) => {
                    SharedEffect::Unchanged
                }
                (Some(_), Some(_)) => SharedEffect::Changed,
            };
            let record = match existing
                .filter(|_| self.kind != WriteKind::Plain && effect == SharedEffect::Unchanged)
            {
                // A pending record may still be dropped.
                Some(record) if self.is_current && self.store.record(name) == Some(record) => {
                    effects.push((record.clone(), effect));
                    kept.push(record.clone().into());
                    continue;
                }
                Some(record) => record.restamped(self.now),
                None => {
                    let previous_stamp = previous.as_ref().map(SharedEntry::stamp);
                    SharedRecord::new(name, value, flags, &self.name, previous_stamp, self.now)
                }
            };
            effects.push((record.clone(), effect));
            let entry = SharedEntry::from(record);
            batch.growth = batch.growth.plus(StoreUsage::growth(previous.as_ref(), &entry));
            entries.push(entry);
        }
        // A compact tombstone has no name, so it may be one of those deletions, and only a snapshot can carry it.
        let may_rely_on_compact = pruned_prefix.is_some() && self.store.has_compact_tombstones();
        batch.is_large = may_rely_on_compact || !fits_into_offer(entries.iter().chain(&kept));
        if !batch.is_large && !effects.is_empty() {
            entries.append(&mut kept);
            entries.sort_by(|one, other| one.record().cmp(&other.record()));
        }
        batch.encoded_len = entries.iter().map(SharedEntry::encoded_len).sum();
        SharedBatch { entries: entries.into(), effects: effects.into(), ..batch }
    }

    fn newest(&self, name: &str) -> Option<SharedEntry> {
        let pending = self.pending.iter().filter_map(|batch| batch.get(name)).cloned().map(SharedEntry::from);
        let candidates = self.store.entry(NameHash::of(name)).into_iter().chain(pending);
        candidates.reduce(|newest, entry| if entry.beats(&newest) { entry } else { newest })
    }
}

fn fits_into_offer<'a>(mut entries: impl Iterator<Item = &'a SharedEntry>) -> bool {
    let mut len = 0;
    entries.all(|entry| {
        len += entry.encoded_len();
        len <= MAX_OFFER_BYTES
            && entry.record().is_none_or(|record| record.value().len() <= MAX_OFFERED_VALUE_LEN)
    })
}

fn validate<'a>(
    writes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>, u64)>,
) -> Result<Writes<'a>, SharedError> {
    let mut by_name = Writes::new();
    for (name, value, flags) in writes {
        SharedRecord::validate(name, value.unwrap_or_default())?;
        by_name.insert(name, (value, flags));
    }
    Ok(by_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_at_a_lagging_node_keeps_its_writer_and_beats_an_older_concurrent_write() {
        let writer = |name, store: &SharedStore, now, kind| SharedWriter {
            store: store.clone(),
            pending: Vec::new(),
            name: NodeName::new(name).unwrap(),
            now: WallClock(now),
            kind,
            is_current: false,
        };
        let write = |writer: SharedWriter, value: &[u8]| writer.write([("color", Some(value), 0)]).unwrap();
        let mut store = SharedStore::default();
        store.extend(write(writer("ann", &store, 10, WriteKind::Plain), b"red").entries.to_vec());
        let concurrent = write(writer("bob", &store, 20, WriteKind::Plain), b"tan");
        let import = write(writer("carl", &store, 30, WriteKind::Import), b"red");
        store.extend([&import, &concurrent].map(|batch| batch.entries[0].clone()));
        let record = store.record("color").unwrap();
        assert_eq!((record.value(), record.writer(), record.written_at().0), (&b"red"[..], "ann", 10));
    }

    #[test]
    fn deletion_by_prefix_does_not_overtake_tombstones_without_names() {
        let mut writer = SharedWriter {
            store: SharedStore::default(),
            pending: Vec::new(),
            name: NodeName::new("ann").unwrap(),
            now: WallClock(10),
            kind: WriteKind::Plain,
            is_current: true,
        };
        let key = |name| (name, Some(&b"1"[..]), 0);
        writer.store.extend(writer.write([key("app/a"), key("app/b")]).unwrap().entries.to_vec());
        writer.store.extend(writer.replace_prefix("app/", [key("app/b")]).unwrap().entries.to_vec());
        writer.store.compact_oldest_tombstone();
        assert!(writer.delete_prefix("app/").is_large);
        assert!(!writer.write([key("app/c")]).unwrap().is_large);
    }

    #[test]
    fn request_carries_what_it_relies_on_unless_that_makes_it_large() {
        for (count, is_large) in [(2, false), (2_000, true)] {
            let mut writer = SharedWriter {
                store: SharedStore::default(),
                pending: Vec::new(),
                name: NodeName::new("ann").unwrap(),
                now: WallClock(10),
                kind: WriteKind::Import,
                is_current: true,
            };
            let names = Vec::from_iter((0..count).map(|index| format!("app/{index}")));
            let keys = || names.iter().map(|name| (name.as_str(), Some(&b"1"[..]), 0));
            writer.store.extend(writer.write(keys()).unwrap().entries.to_vec());
            let repeated = writer.write(keys()).unwrap();
            writer.store.extend(writer.replace_prefix("app/", keys().take(1)).unwrap().entries.to_vec());
            let deletion = writer.delete_prefix("app/");
            for (batch, effect_count, new_count) in [(repeated, count, 0), (deletion, 1, 1)] {
                assert_eq!((batch.is_large, batch.len()), (is_large, effect_count));
                assert_eq!(batch.records().count(), if is_large { new_count } else { count });
            }
        }
    }
}
