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
pub(super) enum Entries {
    /// Sorted by key.
    Few(Vec<(Key, Entry)>),
    /// Once there have been more than [`FEW`](Self::FEW) entries.
    Many(Box<Many>),
}

/// Many entries, with the other orders of them.
///
/// Invariants: `history` has each entry once, `tombstones` each tombstone, and `deadlines` each entry that expires.
#[derive(Debug, Clone, Default)]
pub(super) struct Many {
    by_key: BTreeMap<Key, Entry>,
    history: BTreeSet<(Version, Key)>,
    tombstones: BTreeSet<(Version, Key)>,
    deadlines: BTreeSet<(Moment, Key)>,
}

/// All entries, by key.
enum Iter<'a> {
    Few(slice::Iter<'a, (Key, Entry)>),
    Many(btree_map::Iter<'a, Key, Entry>),
}

impl Entries {
    const FEW: usize = 16;

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Few(list) => list.len(),
            Self::Many(many) => many.by_key.len(),
        }
    }

    /// Makes room for this many more entries, and for no others.
    pub(super) fn reserve(&mut self, more: usize) {
        if let Self::Few(list) = self
            && list.len() + more <= Self::FEW
        {
            list.reserve_exact(more);
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        match self {
            Self::Few(list) => Some(&list[place(list, key).ok()?].1),
            Self::Many(many) => many.by_key.get(key),
        }
    }

    /// All entries, by key.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&Key, &Entry)> {
        match self {
            Self::Few(list) => Iter::Few(list.iter()),
            Self::Many(many) => Iter::Many(many.by_key.iter()),
        }
    }

    /// The entries whose keys begin with `prefix`.
    pub(super) fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
        let (few, many) = match self {
            Self::Few(list) => (&list[place(list, prefix).unwrap_or_else(|place| place)..], None),
            Self::Many(many) => (&[][..], Some(&many.by_key)),
        };
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let many = many.into_iter().flat_map(move |by_key| by_key.range::<str, _>(from));
        let all = few.iter().map(|(key, entry)| (key, entry)).chain(many);
        all.take_while(move |(key, _)| key.as_str().starts_with(prefix))
    }

    /// Puts `entry` under `key`. Returns the entry that was there.
    pub(super) fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        match self {
            Self::Few(list) => match place(list, &key) {
                Ok(place) => return Some(std::mem::replace(&mut list[place].1, entry)),
                Err(place) if list.len() < Self::FEW => {
                    list.reserve_exact(1);
                    list.insert(place, (key, entry));
                }
                Err(_) => {
                    let mut many = Box::<Many>::default();
                    for (key, entry) in list.drain(..).chain([(key, entry)]) {
                        many.insert(key, entry);
                    }
                    *self = Self::Many(many);
                }
            },
            Self::Many(many) => return many.insert(key, entry),
        }
        None
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<Entry> {
        match self {
            Self::Few(list) => place(list, key).ok().map(|place| list.remove(place).1),
            Self::Many(many) => many.remove(key),
        }
    }

    /// The entries above `version`, by version, and by key within one version.
    pub(super) fn after(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        let from = (Version(version.0.saturating_add(1)), Key::least());
        let kept = self.many().map(|many| many.history.range(from..).map(|(_, key)| many.named(key)));
        kept.into_iter().flatten().chain(self.look_for(move |entry| entry.version > version))
    }

    /// The same in any order, which takes less.
    pub(super) fn any_after(&self, version: Version) -> impl Iterator<Item = (&Key, &Entry)> {
        let from = (Version(version.0.saturating_add(1)), Key::least());
        let many = self.many().map(|many| many.history.range(from..).map(|(_, key)| many.named(key)));
        let few = if let Self::Few(list) = self { &list[..] } else { &[] };
        let few = few.iter().filter(move |(_, entry)| entry.version > version);
        few.map(|(key, entry)| (key, entry)).chain(many.into_iter().flatten())
    }

    /// The tombstones, by version.
    pub(super) fn tombstones(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        let kept = self.many().map(|many| many.tombstones.iter().map(|(_, key)| many.named(key)));
        kept.into_iter().flatten().chain(self.look_for(|entry| entry.value.is_none()))
    }

    /// How many tombstones there are.
    pub(super) fn tombstone_count(&self) -> usize {
        match self {
            Self::Few(list) => list.iter().filter(|(_, entry)| entry.value.is_none()).count(),
            Self::Many(many) => many.tombstones.len(),
        }
    }

    /// When the first entry expires, and its key. [`Moment::NEVER`] if none does.
    pub(super) fn first_expiry(&self) -> (Moment, Option<&Key>) {
        let first = match self {
            // Of several, this is the first by key, as below.
            Self::Few(list) => list.iter().map(|(key, entry)| (entry.expires, key)).min_by_key(|(at, _)| *at),
            Self::Many(many) => many.deadlines.first().map(|(at, key)| (*at, key)),
        };
        first
            .filter(|(at, _)| *at != Moment::NEVER)
            .map_or((Moment::NEVER, None), |(at, key)| (at, Some(key)))
    }

    fn many(&self) -> Option<&Many> {
        match self {
            Self::Few(_) => None,
            Self::Many(many) => Some(many),
        }
    }

    /// Of few entries, those that `is_wanted` accepts, by version.
    fn look_for(&self, is_wanted: impl Fn(&Entry) -> bool) -> impl Iterator<Item = (&Key, &Entry)> {
        let list = if let Self::Few(list) = self { &list[..] } else { &[] };
        let mut wanted = Vec::with_capacity(list.len());
        wanted.extend(list.iter().filter(|(_, entry)| is_wanted(entry)));
        wanted.sort_by_key(|(_, entry)| entry.version);
        wanted.into_iter().map(|(key, entry)| (key, entry))
    }
}

/// Where `key` is in a list that is sorted by key, or would be. The last key is compared first: many keys come in order,
/// and the protocol's own keys are behind most others.
fn place(list: &[(Key, Entry)], key: &str) -> Result<usize, usize> {
    let Some(((last, _), others)) = list.split_last() else { return Err(0) };
    match last.as_str().cmp(key) {
        Ordering::Less => Err(list.len()),
        Ordering::Equal => Ok(others.len()),
        Ordering::Greater => others.binary_search_by(|(other, _)| other.as_str().cmp(key)),
    }
}

impl Many {
    fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let old = self.remove(&key);
        if entry.value.is_none() {
            self.tombstones.insert((entry.version, key.clone()));
        }
        if entry.expires != Moment::NEVER {
            self.deadlines.insert((entry.expires, key.clone()));
        }
        self.history.insert((entry.version, key.clone()));
        self.by_key.insert(key, entry);
        old
    }

    fn remove(&mut self, key: &Key) -> Option<Entry> {
        let old = self.by_key.remove(key)?;
        if old.value.is_none() {
            self.tombstones.remove(&(old.version, key.clone()));
        }
        if old.expires != Moment::NEVER {
            self.deadlines.remove(&(old.expires, key.clone()));
        }
        self.history.remove(&(old.version, key.clone()));
        Some(old)
    }

    fn named<'a>(&'a self, key: &'a Key) -> (&'a Key, &'a Entry) {
        (key, self.by_key.get(key).expect("the orders name entries"))
    }
}

impl Default for Entries {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a Key, &'a Entry);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(list) => list.next().map(|(key, entry)| (key, entry)),
            Self::Many(tree) => tree.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Few(list) => list.size_hint(),
            Self::Many(tree) => tree.size_hint(),
        }
    }
}

impl ExactSizeIterator for Iter<'_> {}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Eq for Entries {}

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
        let mut entries = Entries::default();
        let mut model = BTreeMap::new();
        let version = |rng: &mut Rng| Version(rng.below(1_000) as u64);
        for step in 1..4_000 {
            let key = Key::new(&format!("k{}", rng.below(1 + step / 100))).unwrap();
            if rng.below(3) == 0 {
                assert_eq!(entries.remove(&key), model.remove(&key));
            } else {
                let value = (rng.below(3) > 0).then(|| Value::from("x"));
                let expires =
                    if rng.below(4) == 0 { Moment::from_micros(rng.below(50) as i64) } else { Moment::NEVER };
                let entry = Entry { expires, ..Entry::new(value, version(&mut rng)) };
                assert_eq!(entries.insert(key.clone(), entry.clone()), model.insert(key, entry));
            }
            is_as(&entries, &model, version(&mut rng));
        }
        assert!(entries.many().is_some() && entries.len() > Entries::FEW);
    }

    fn is_as(entries: &Entries, model: &BTreeMap<Key, Entry>, after: Version) {
        let mut by_version: Vec<_> = model.iter().collect();
        by_version.sort_by_key(|(key, entry)| (entry.version, *key));
        let later = by_version.iter().copied().filter(|(_, entry)| entry.version > after);
        assert!(entries.iter().eq(model.iter()) && entries.after(after).eq(later));
        let tombstones = by_version.iter().copied().filter(|(_, entry)| entry.value.is_none());
        assert!(entries.tombstones().eq(tombstones.clone()));
        assert_eq!(entries.tombstone_count(), tombstones.count());
        let first = model.values().map(|entry| entry.expires).min().unwrap_or(Moment::NEVER);
        let (at, which) = entries.first_expiry();
        assert_eq!((at, which.is_some()), (first, first != Moment::NEVER));
        assert!(which.is_none_or(|key| model[key].expires == first));
    }
}
