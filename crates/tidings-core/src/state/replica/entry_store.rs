//! The storage for one replica's entries, with access by key, by version and by expiry time.
//!
//! Small replicas use a sorted vector to save memory, and larger ones switch to B-tree indexes.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound;
use std::slice;

use crate::types::key_value::{Entry, Key};
use crate::types::time::Moment;
use crate::types::version::Version;

/// The entries of one replica.
///
/// Most owners have few keys, and each node holds many replicas. Small replicas are therefore a vector
/// without spare capacity, which is scanned when an order other than key order is needed.
#[derive(Debug, Clone)]
pub(super) enum EntryStore {
    /// The representation for few entries: a vector sorted by key.
    SortedList(Vec<(Key, Entry)>),
    /// The representation once there have been more than [`MAX_LIST_LEN`](Self::MAX_LIST_LEN) entries.
    Indexed(Box<IndexedEntries>),
}

/// The entries of a large replica, with secondary indexes.
///
/// Invariants: `by_version` lists every entry once, `tombstones` lists every tombstone, and `by_expiry` lists
/// every entry that has a time to live.
#[derive(Debug, Clone, Default)]
pub(super) struct IndexedEntries {
    by_key: BTreeMap<Key, Entry>,
    by_version: BTreeSet<(Version, Key)>,
    tombstones: BTreeSet<(Version, Key)>,
    by_expiry: BTreeSet<(Moment, Key)>,
    /// The number of entries for which [`is_user_value`] holds.
    user_value_count: usize,
}

/// An iterator over the entries of an [`EntryStore`], in key order.
enum EntryIter<'a> {
    SortedList(slice::Iter<'a, (Key, Entry)>),
    Indexed(btree_map::Iter<'a, Key, Entry>),
}

impl EntryStore {
    const MAX_LIST_LEN: usize = 16;

    pub(super) fn len(&self) -> usize {
        match self {
            Self::SortedList(list) => list.len(),
            Self::Indexed(indexed) => indexed.by_key.len(),
        }
    }

    /// Reserves capacity for exactly `additional` more entries, if the store will remain a vector.
    pub(super) fn reserve(&mut self, additional: usize) {
        if let Self::SortedList(list) = self
            && list.len() + additional <= Self::MAX_LIST_LEN
        {
            list.reserve_exact(additional);
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        match self {
            Self::SortedList(list) => Some(&list[search_key(list, key).ok()?].1),
            Self::Indexed(indexed) => indexed.by_key.get(key),
        }
    }

    /// Iterates over all entries in key order.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&Key, &Entry)> {
        match self {
            Self::SortedList(list) => EntryIter::SortedList(list.iter()),
            Self::Indexed(indexed) => EntryIter::Indexed(indexed.by_key.iter()),
        }
    }

    /// Iterates over the entries whose keys start with `prefix`, in key order.
    pub(super) fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
        self.starting_at_key(prefix).take_while(move |(key, _)| key.as_str().starts_with(prefix))
    }

    /// Iterates over the entries from `first_key` on, in key order.
    pub(super) fn starting_at_key<'a>(
        &'a self,
        first_key: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
        let (list_entries, indexed_by_key) = match self {
            Self::SortedList(list) => {
                (&list[search_key(list, first_key).unwrap_or_else(|index| index)..], None)
            }
            Self::Indexed(indexed) => (&[][..], Some(&indexed.by_key)),
        };
        let key_range = (Bound::Included(first_key), Bound::Unbounded);
        let indexed_entries =
            indexed_by_key.into_iter().flat_map(move |by_key| by_key.range::<str, _>(key_range));
        list_entries.iter().map(|(key, entry)| (key, entry)).chain(indexed_entries)
    }

    /// Stores `entry` under `key`, and returns the entry that it replaces, if any.
    pub(super) fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        match self {
            Self::SortedList(list) => match search_key(list, &key) {
                Ok(index) => return Some(std::mem::replace(&mut list[index].1, entry)),
                Err(index) if list.len() < Self::MAX_LIST_LEN => {
                    list.reserve_exact(1);
                    list.insert(index, (key, entry));
                }
                Err(_) => {
                    let mut indexed = Box::<IndexedEntries>::default();
                    for (key, entry) in list.drain(..).chain([(key, entry)]) {
                        indexed.insert(key, entry);
                    }
                    *self = Self::Indexed(indexed);
                }
            },
            Self::Indexed(indexed) => return indexed.insert(key, entry),
        }
        None
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<Entry> {
        match self {
            Self::SortedList(list) => search_key(list, key).ok().map(|index| list.remove(index).1),
            Self::Indexed(indexed) => indexed.remove(key),
        }
    }

    /// Iterates over the entries with a version above `version`, ordered by version and then by key.
    pub(super) fn after_version(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        let range_start = (Version(version.0.saturating_add(1)), Key::lower_bound());
        let indexed_entries = self.as_indexed().map(|indexed| {
            indexed.by_version.range(range_start..).map(|(_, key)| indexed.key_and_entry(key))
        });
        indexed_entries
            .into_iter()
            .flatten()
            .chain(self.filter_list_in_version_order(move |entry| entry.version > version))
    }

    /// Iterates over the entries from the version and key `first` on, ordered by version and then by key.
    pub(super) fn starting_at(
        &self,
        first: (Version, Key),
    ) -> impl DoubleEndedIterator<Item = (&Key, &Entry)> {
        let indexed_entries = self.as_indexed().map(|indexed| {
            indexed.by_version.range(first.clone()..).map(|(_, key)| indexed.key_and_entry(key))
        });
        let list_entries = self
            .filter_list_in_version_order(|_| true)
            .filter(move |(key, entry)| (entry.version, *key) >= (first.0, &first.1));
        indexed_entries.into_iter().flatten().chain(list_entries)
    }

    /// Iterates over the entries with a version above `version`, in unspecified order. This is cheaper than
    /// `after_version`, because it does not sort.
    pub(super) fn unordered_after_version(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        let range_start = (Version(version.0.saturating_add(1)), Key::lower_bound());
        let indexed_entries = self.as_indexed().map(|indexed| {
            indexed.by_version.range(range_start..).map(|(_, key)| indexed.key_and_entry(key))
        });
        let list_entries = if let Self::SortedList(list) = self { &list[..] } else { &[] };
        let list_entries = list_entries.iter().filter(move |(_, entry)| entry.version > version);
        list_entries.map(|(key, entry)| (key, entry)).chain(indexed_entries.into_iter().flatten())
    }

    /// Iterates over the tombstones in version order.
    pub(super) fn tombstones(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        let indexed_entries = self
            .as_indexed()
            .map(|indexed| indexed.tombstones.iter().map(|(_, key)| indexed.key_and_entry(key)));
        indexed_entries
            .into_iter()
            .flatten()
            .chain(self.filter_list_in_version_order(|entry| entry.value.is_none()))
    }

    /// Returns the number of non-reserved keys that have a value.
    pub(super) fn user_value_count(&self) -> usize {
        match self {
            Self::SortedList(list) => list.iter().filter(|(key, entry)| is_user_value(key, entry)).count(),
            Self::Indexed(indexed) => indexed.user_value_count,
        }
    }

    /// Returns the number of tombstones.
    pub(super) fn tombstone_count(&self) -> usize {
        match self {
            Self::SortedList(list) => list.iter().filter(|(_, entry)| entry.value.is_none()).count(),
            Self::Indexed(indexed) => indexed.tombstones.len(),
        }
    }

    /// Returns the earliest expiry time and the key that has it, or [`Moment::NEVER`] and `None` if no entry
    /// expires.
    pub(super) fn first_expiry(&self) -> (Moment, Option<&Key>) {
        let earliest = match self {
            // Ties go to the smallest key, as they do in the indexed representation.
            Self::SortedList(list) => {
                list.iter().map(|(key, entry)| (entry.expires, key)).min_by_key(|(expires_at, _)| *expires_at)
            }
            Self::Indexed(indexed) => indexed.by_expiry.first().map(|(expires_at, key)| (*expires_at, key)),
        };
        match earliest {
            Some((expires_at, key)) if expires_at != Moment::NEVER => (expires_at, Some(key)),
            _ => (Moment::NEVER, None),
        }
    }

    fn as_indexed(&self) -> Option<&IndexedEntries> {
        match self {
            Self::SortedList(_) => None,
            Self::Indexed(indexed) => Some(indexed),
        }
    }

    /// Iterates in version order over the entries of the vector that match `predicate`. Yields nothing if the
    /// store is indexed.
    fn filter_list_in_version_order(
        &self,
        predicate: impl Fn(&Entry) -> bool,
    ) -> impl DoubleEndedIterator<Item = (&Key, &Entry)> {
        let list = if let Self::SortedList(list) = self { &list[..] } else { &[] };
        let mut matching = Vec::with_capacity(list.len());
        matching.extend(list.iter().filter(|(_, entry)| predicate(entry)));
        matching.sort_by_key(|(_, entry)| entry.version);
        matching.into_iter().map(|(key, entry)| (key, entry))
    }
}

fn is_user_value(key: &Key, entry: &Entry) -> bool {
    entry.value.is_some() && !key.is_reserved()
}

/// Searches a sorted list for `key`, like `binary_search`. The last key is compared first, because keys often
/// arrive in order and reserved keys sort after most others.
fn search_key(list: &[(Key, Entry)], key: &str) -> Result<usize, usize> {
    let Some(((last_key, _), earlier_entries)) = list.split_last() else { return Err(0) };
    match last_key.as_str().cmp(key) {
        Ordering::Less => Err(list.len()),
        Ordering::Equal => Ok(earlier_entries.len()),
        Ordering::Greater => earlier_entries.binary_search_by(|(candidate, _)| candidate.as_str().cmp(key)),
    }
}

impl IndexedEntries {
    fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let Entry { version, expires, .. } = entry;
        let is_tombstone = entry.value.is_none();
        self.user_value_count += usize::from(is_user_value(&key, &entry));
        // The indexes share the stored key, so that an overwritten entry does not hold two copies of it.
        let (key, old_entry) = match self.by_key.entry(key) {
            btree_map::Entry::Occupied(mut slot) => (slot.key().clone(), Some(slot.insert(entry))),
            btree_map::Entry::Vacant(slot) => {
                let key = slot.key().clone();
                slot.insert(entry);
                (key, None)
            }
        };
        if let Some(old_entry) = &old_entry {
            self.remove_from_indexes(&key, old_entry);
        }
        if is_tombstone {
            self.tombstones.insert((version, key.clone()));
        }
        if expires != Moment::NEVER {
            self.by_expiry.insert((expires, key.clone()));
        }
        self.by_version.insert((version, key));
        old_entry
    }

    fn remove(&mut self, key: &Key) -> Option<Entry> {
        let old_entry = self.by_key.remove(key)?;
        self.remove_from_indexes(key, &old_entry);
        Some(old_entry)
    }

    fn remove_from_indexes(&mut self, key: &Key, old_entry: &Entry) {
        self.user_value_count -= usize::from(is_user_value(key, old_entry));
        if old_entry.value.is_none() {
            self.tombstones.remove(&(old_entry.version, key.clone()));
        }
        if old_entry.expires != Moment::NEVER {
            self.by_expiry.remove(&(old_entry.expires, key.clone()));
        }
        self.by_version.remove(&(old_entry.version, key.clone()));
    }

    fn key_and_entry<'a>(&'a self, key: &'a Key) -> (&'a Key, &'a Entry) {
        (key, self.by_key.get(key).expect("every indexed key has an entry"))
    }
}

impl Default for EntryStore {
    fn default() -> Self {
        Self::SortedList(Vec::new())
    }
}

impl<'a> Iterator for EntryIter<'a> {
    type Item = (&'a Key, &'a Entry);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::SortedList(list) => list.next().map(|(key, entry)| (key, entry)),
            Self::Indexed(tree) => tree.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::SortedList(list) => list.size_hint(),
            Self::Indexed(tree) => tree.size_hint(),
        }
    }
}

impl ExactSizeIterator for EntryIter<'_> {}

impl PartialEq for EntryStore {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Eq for EntryStore {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::key_value::Value;
    use crate::types::rng::Rng;

    /// Runs random inserts, overwrites, deletions and removals while the store grows past the switch to
    /// indexes, and compares every query with a `BTreeMap`.
    #[test]
    fn list_and_indexed_storage_both_match_a_reference_map() {
        let mut rng = Rng::new(7);
        let mut entries = EntryStore::default();
        let mut model = BTreeMap::new();
        let random_version = |rng: &mut Rng| Version(rng.random_below(1_000) as u64);
        for step in 1..4_000 {
            let key = Key::new(&format!("k{}", rng.random_below(1 + step / 100))).unwrap();
            if rng.random_below(3) == 0 {
                assert_eq!(entries.remove(&key), model.remove(&key));
            } else {
                let value = (rng.random_below(3) > 0).then(|| Value::from("x"));
                let expires = if rng.random_below(4) == 0 {
                    Moment::from_micros(rng.random_below(50) as i64)
                } else {
                    Moment::NEVER
                };
                let entry = Entry { expires, ..Entry::new(value, random_version(&mut rng)) };
                assert_eq!(entries.insert(key.clone(), entry.clone()), model.insert(key, entry));
            }
            assert_matches_model(&entries, &model, random_version(&mut rng));
        }
        assert!(entries.as_indexed().is_some() && entries.len() > EntryStore::MAX_LIST_LEN);
    }

    fn assert_matches_model(entries: &EntryStore, model: &BTreeMap<Key, Entry>, base_version: Version) {
        let mut by_version: Vec<_> = model.iter().collect();
        by_version.sort_by_key(|(key, entry)| (entry.version, *key));
        let later_entries = by_version.iter().copied().filter(|(_, entry)| entry.version > base_version);
        assert!(entries.iter().eq(model.iter()) && entries.after_version(base_version).eq(later_entries));
        let tombstones = by_version.iter().copied().filter(|(_, entry)| entry.value.is_none());
        assert!(entries.tombstones().eq(tombstones.clone()));
        assert_eq!(entries.tombstone_count(), tombstones.count());
        let earliest_expiry = model.values().map(|entry| entry.expires).min().unwrap_or(Moment::NEVER);
        let (expires_at, expiring_key) = entries.first_expiry();
        assert_eq!((expires_at, expiring_key.is_some()), (earliest_expiry, earliest_expiry != Moment::NEVER));
        assert!(expiring_key.is_none_or(|key| model[key].expires == earliest_expiry));
    }
}
