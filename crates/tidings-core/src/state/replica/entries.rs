//! The entries of one owner: by key, by version, and by when they expire.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound;
use std::slice;

use crate::types::entry::{Entry, Key};
use crate::types::time::Moment;
use crate::types::version::Version;

/// Entries by key. Most owners have few of them, and most nodes know many owners. So few entries are a list without
/// room to spare, which is looked through where another order is asked for.
#[derive(Debug, Clone)]
pub(super) enum EntryStore {
    /// Sorted by key.
    SortedList(Vec<(Key, Entry)>),
    /// Once there have been more than [`MAX_LIST_LEN`](Self::MAX_LIST_LEN) entries.
    Indexed(Box<IndexedEntries>),
}

/// Many entries, with the other orders of them.
///
/// Invariants: `history` has each entry once, `tombstones` each tombstone, and `deadlines` each entry that expires.
#[derive(Debug, Clone, Default)]
pub(super) struct IndexedEntries {
    by_key: BTreeMap<Key, Entry>,
    by_version: BTreeSet<(Version, Key)>,
    tombstones: BTreeSet<(Version, Key)>,
    by_expiry: BTreeSet<(Moment, Key)>,
}

/// All entries, by key.
enum EntryIter<'a> {
    SortedList(slice::Iter<'a, (Key, Entry)>),
    Indexed(btree_map::Iter<'a, Key, Entry>),
}

impl EntryStore {
    const MAX_LIST_LEN: usize = 16;

    pub(super) fn len(&self) -> usize {
        match self {
            Self::SortedList(list) => list.len(),
            Self::Indexed(many) => many.by_key.len(),
        }
    }

    /// Makes room for this many more entries, and for no others.
    pub(super) fn reserve(&mut self, more: usize) {
        if let Self::SortedList(list) = self
            && list.len() + more <= Self::MAX_LIST_LEN
        {
            list.reserve_exact(more);
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        match self {
            Self::SortedList(list) => Some(&list[search_key(list, key).ok()?].1),
            Self::Indexed(many) => many.by_key.get(key),
        }
    }

    /// All entries, by key.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&Key, &Entry)> {
        match self {
            Self::SortedList(list) => EntryIter::SortedList(list.iter()),
            Self::Indexed(many) => EntryIter::Indexed(many.by_key.iter()),
        }
    }

    /// The entries whose keys begin with `prefix`.
    pub(super) fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
        let (few, many) = match self {
            Self::SortedList(list) => (&list[search_key(list, prefix).unwrap_or_else(|place| place)..], None),
            Self::Indexed(many) => (&[][..], Some(&many.by_key)),
        };
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let many = many.into_iter().flat_map(move |by_key| by_key.range::<str, _>(from));
        let all = few.iter().map(|(key, entry)| (key, entry)).chain(many);
        all.take_while(move |(key, _)| key.as_str().starts_with(prefix))
    }

    /// Puts `entry` under `key`. Returns the entry that was there.
    pub(super) fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        match self {
            Self::SortedList(list) => match search_key(list, &key) {
                Ok(place) => return Some(std::mem::replace(&mut list[place].1, entry)),
                Err(place) if list.len() < Self::MAX_LIST_LEN => {
                    list.reserve_exact(1);
                    list.insert(place, (key, entry));
                }
                Err(_) => {
                    let mut many = Box::<IndexedEntries>::default();
                    for (key, entry) in list.drain(..).chain([(key, entry)]) {
                        many.insert(key, entry);
                    }
                    *self = Self::Indexed(many);
                }
            },
            Self::Indexed(many) => return many.insert(key, entry),
        }
        None
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<Entry> {
        match self {
            Self::SortedList(list) => search_key(list, key).ok().map(|place| list.remove(place).1),
            Self::Indexed(many) => many.remove(key),
        }
    }

    /// The entries above `version`, by version, and by key within one version.
    pub(super) fn after_version(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        let from = (Version(version.0.saturating_add(1)), Key::lower_bound());
        let kept = self
            .as_indexed()
            .map(|many| many.by_version.range(from..).map(|(_, key)| many.key_and_entry(key)));
        kept.into_iter()
            .flatten()
            .chain(self.filter_list_in_version_order(move |entry| entry.version > version))
    }

    /// The same in any order, which takes less.
    pub(super) fn unordered_after_version(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        let from = (Version(version.0.saturating_add(1)), Key::lower_bound());
        let many = self
            .as_indexed()
            .map(|many| many.by_version.range(from..).map(|(_, key)| many.key_and_entry(key)));
        let few = if let Self::SortedList(list) = self { &list[..] } else { &[] };
        let few = few.iter().filter(move |(_, entry)| entry.version > version);
        few.map(|(key, entry)| (key, entry)).chain(many.into_iter().flatten())
    }

    /// The tombstones, by version.
    pub(super) fn tombstones(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        let kept =
            self.as_indexed().map(|many| many.tombstones.iter().map(|(_, key)| many.key_and_entry(key)));
        kept.into_iter().flatten().chain(self.filter_list_in_version_order(|entry| entry.value.is_none()))
    }

    /// How many tombstones there are.
    pub(super) fn tombstone_count(&self) -> usize {
        match self {
            Self::SortedList(list) => list.iter().filter(|(_, entry)| entry.value.is_none()).count(),
            Self::Indexed(many) => many.tombstones.len(),
        }
    }

    /// When the first entry expires, and its key. [`Moment::NEVER`] if none does.
    pub(super) fn first_expiry(&self) -> (Moment, Option<&Key>) {
        let first = match self {
            // Of several, this is the first by key, as below.
            Self::SortedList(list) => {
                list.iter().map(|(key, entry)| (entry.expires, key)).min_by_key(|(at, _)| *at)
            }
            Self::Indexed(many) => many.by_expiry.first().map(|(at, key)| (*at, key)),
        };
        first
            .filter(|(at, _)| *at != Moment::NEVER)
            .map_or((Moment::NEVER, None), |(at, key)| (at, Some(key)))
    }

    fn as_indexed(&self) -> Option<&IndexedEntries> {
        match self {
            Self::SortedList(_) => None,
            Self::Indexed(many) => Some(many),
        }
    }

    /// Of few entries, those that `is_wanted` accepts, by version.
    fn filter_list_in_version_order(
        &self,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> impl Iterator<Item = (&Key, &Entry)> {
        let list = if let Self::SortedList(list) = self { &list[..] } else { &[] };
        let mut wanted = Vec::with_capacity(list.len());
        wanted.extend(list.iter().filter(|(_, entry)| is_wanted(entry)));
        wanted.sort_by_key(|(_, entry)| entry.version);
        wanted.into_iter().map(|(key, entry)| (key, entry))
    }
}

/// Where `key` is in a list that is sorted by key, or would be. The last key is compared first: many keys come in order,
/// and the protocol's own keys are behind most others.
fn search_key(list: &[(Key, Entry)], key: &str) -> Result<usize, usize> {
    let Some(((last, _), others)) = list.split_last() else { return Err(0) };
    match last.as_str().cmp(key) {
        Ordering::Less => Err(list.len()),
        Ordering::Equal => Ok(others.len()),
        Ordering::Greater => others.binary_search_by(|(other, _)| other.as_str().cmp(key)),
    }
}

impl IndexedEntries {
    fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let old = self.remove(&key);
        if entry.value.is_none() {
            self.tombstones.insert((entry.version, key.clone()));
        }
        if entry.expires != Moment::NEVER {
            self.by_expiry.insert((entry.expires, key.clone()));
        }
        self.by_version.insert((entry.version, key.clone()));
        self.by_key.insert(key, entry);
        old
    }

    fn remove(&mut self, key: &Key) -> Option<Entry> {
        let old = self.by_key.remove(key)?;
        if old.value.is_none() {
            self.tombstones.remove(&(old.version, key.clone()));
        }
        if old.expires != Moment::NEVER {
            self.by_expiry.remove(&(old.expires, key.clone()));
        }
        self.by_version.remove(&(old.version, key.clone()));
        Some(old)
    }

    fn key_and_entry<'a>(&'a self, key: &'a Key) -> (&'a Key, &'a Entry) {
        (key, self.by_key.get(key).expect("the orders name entries"))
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
    use crate::types::entry::Value;
    use crate::types::rng::Rng;

    /// Looking through all entries gives the same answers as orders that are kept. That holds at each size, whatever is
    /// put, put again, deleted and taken out.
    #[test]
    fn few_and_many_answer_alike() {
        let mut rng = Rng::new(7);
        let mut entries = EntryStore::default();
        let mut model = BTreeMap::new();
        let version = |rng: &mut Rng| Version(rng.random_below(1_000) as u64);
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
                let entry = Entry { expires, ..Entry::new(value, version(&mut rng)) };
                assert_eq!(entries.insert(key.clone(), entry.clone()), model.insert(key, entry));
            }
            is_as(&entries, &model, version(&mut rng));
        }
        assert!(entries.as_indexed().is_some() && entries.len() > EntryStore::MAX_LIST_LEN);
    }

    fn is_as(entries: &EntryStore, model: &BTreeMap<Key, Entry>, after: Version) {
        let mut by_version: Vec<_> = model.iter().collect();
        by_version.sort_by_key(|(key, entry)| (entry.version, *key));
        let later = by_version.iter().copied().filter(|(_, entry)| entry.version > after);
        assert!(entries.iter().eq(model.iter()) && entries.after_version(after).eq(later));
        let tombstones = by_version.iter().copied().filter(|(_, entry)| entry.value.is_none());
        assert!(entries.tombstones().eq(tombstones.clone()));
        assert_eq!(entries.tombstone_count(), tombstones.count());
        let first = model.values().map(|entry| entry.expires).min().unwrap_or(Moment::NEVER);
        let (at, which) = entries.first_expiry();
        assert_eq!((at, which.is_some()), (first, first != Moment::NEVER));
        assert!(which.is_none_or(|key| model[key].expires == first));
    }
}
