//! How entries of a replica come to their end: they are overwritten, expire, or are collected.

use super::{Change, Replica};
use crate::types::entry::{Entry, Key, Value};
use crate::types::limits::weight;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

impl Replica {
    /// How many tombstones there are.
    pub(crate) fn tombstones(&self) -> usize {
        self.entries.tombstone_count()
    }

    /// When the first value expires. [`Moment::NEVER`] if none does.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.entries.first_expiry().0
    }

    /// Turns all values that have expired by `now` into tombstones, which keep their versions. Returns the changes.
    pub fn expire(&mut self, now: Moment) -> Vec<(Key, Option<Value>, Version)> {
        let mut gone = Vec::new();
        while let (at, Some(key)) = self.entries.first_expiry()
            && at <= now
        {
            gone.push(self.bury(key.clone()));
        }
        self.drop_tombstones();
        gone
    }

    /// Whether a value ends with its owner's life.
    pub(crate) fn has_ephemeral(&self) -> bool {
        self.entries.iter().any(|(_, entry)| entry.is_ephemeral)
    }

    /// Turns all ephemeral values into tombstones, which keep their versions, since the owner's life is over. Returns
    /// the changes.
    pub(crate) fn end_ephemeral(&mut self) -> Vec<Change> {
        let mortal = self.entries.iter().filter(|(_, entry)| entry.is_ephemeral);
        let keys: Vec<Key> = mortal.map(|(key, _)| key.clone()).collect();
        let gone = keys.into_iter().map(|key| self.bury(key)).collect();
        self.drop_tombstones();
        gone
    }

    /// Collects all tombstones, which takes `version`. Only the owner itself does this. All that it told before is at
    /// or below the new `gc_version`. So a node that has not heard of a tombstone gets the whole state anew.
    pub(crate) fn collect(&mut self, version: Version) {
        self.gc = self.max;
        self.max = version;
        self.drop_tombstones();
    }

    /// `entry` of the life `generation`, as it is to be held. If the same write of `key` is known already, the earlier
    /// end counts.
    pub(super) fn sooner(&self, key: &Key, entry: Entry, generation: Generation) -> Entry {
        let known = self.entries.get(key.as_str()).filter(|known| {
            (self.generation, known.version) == (generation, entry.version) && entry.value.is_some()
        });
        match known {
            Some(known) if known.value.is_none() || known.expires < entry.expires => known.clone(),
            Some(_) | None => entry,
        }
    }

    /// Replaces a value by a tombstone of the same version.
    fn bury(&mut self, key: Key) -> Change {
        let tombstone = self.entries.get(key.as_str()).expect("it is shown").buried();
        let version = tombstone.version;
        self.put(key.clone(), tombstone);
        (key, None, version)
    }

    /// Puts `entry` under `key`. Returns whether the key had a value.
    pub(super) fn put(&mut self, key: Key, entry: Entry) -> bool {
        let len = key.as_str().len();
        let added = weight(&key, entry.value.as_ref());
        self.bytes += added;
        let Some(old) = self.entries.insert(key, entry) else { return false };
        self.bytes -= len + old.value.as_ref().map_or(0, |value| value.as_bytes().len());
        old.value.is_some()
    }

    /// Drops the tombstones that are collected. It looks at no other entry.
    pub(super) fn drop_tombstones(&mut self) {
        let through = if flaw!(DroppedEarly) && self.gc > Version(0) { self.max } else { self.gc };
        if through == Version(0) {
            return; // As mostly.
        }
        let collected = self.entries.tombstones().take_while(|(_, entry)| entry.version <= through);
        for key in collected.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.entries.remove(&key);
            self.bytes -= weight(&key, None);
        }
    }
}
