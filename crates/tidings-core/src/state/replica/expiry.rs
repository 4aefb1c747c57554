//! How entries of a replica come to their end: they are overwritten, expire, or are collected.

use super::{KeyChange, Replica};
use crate::types::entry::{Entry, Key, Value};
use crate::types::state_size::key_value_bytes;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

impl Replica {
    /// How many tombstones there are.
    pub(crate) fn tombstone_count(&self) -> usize {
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
            gone.push(self.replace_with_tombstone(key.clone()));
        }
        self.drop_collected_tombstones();
        gone
    }

    /// Whether a value ends with its owner's life.
    pub(crate) fn has_ephemeral_values(&self) -> bool {
        self.entries.iter().any(|(_, entry)| entry.is_ephemeral)
    }

    /// Turns all ephemeral values into tombstones, which keep their versions, since the owner's life is over. Returns
    /// the changes.
    pub(crate) fn drop_ephemeral_values(&mut self) -> Vec<KeyChange> {
        let mortal = self.entries.iter().filter(|(_, entry)| entry.is_ephemeral);
        let keys: Vec<Key> = mortal.map(|(key, _)| key.clone()).collect();
        let gone = keys.into_iter().map(|key| self.replace_with_tombstone(key)).collect();
        self.drop_collected_tombstones();
        gone
    }

    /// Collects all tombstones, which takes `version`. Only the owner itself does this. All that it told before is at
    /// or below the new `gc_version`. So a node that has not heard of a tombstone gets the whole state anew.
    pub(crate) fn collect_tombstones(&mut self, version: Version) {
        self.gc_version = self.max_version;
        self.max_version = version;
        self.drop_collected_tombstones();
    }

    /// `entry` of the life `generation`, as it is to be held. If the same write of `key` is known already, the earlier
    /// end counts.
    pub(super) fn with_earliest_expiry(&self, key: &Key, entry: Entry, generation: Generation) -> Entry {
        let known = self.entries.get(key.as_str()).filter(|known| {
            (self.generation, known.version) == (generation, entry.version) && entry.value.is_some()
        });
        match known {
            Some(known) if known.value.is_none() || known.expires < entry.expires => known.clone(),
            Some(_) | None => entry,
        }
    }

    /// Replaces a value by a tombstone of the same version.
    fn replace_with_tombstone(&mut self, key: Key) -> KeyChange {
        let tombstone = self.entries.get(key.as_str()).expect("it is shown").to_tombstone();
        let version = tombstone.version;
        self.insert_entry(key.clone(), tombstone);
        (key, None, version)
    }

    /// Puts `entry` under `key`. Returns whether the key had a value.
    pub(super) fn insert_entry(&mut self, key: Key, entry: Entry) -> bool {
        let len = key.as_str().len();
        let added = key_value_bytes(&key, entry.value.as_ref());
        self.bytes += added;
        let Some(old) = self.entries.insert(key, entry) else { return false };
        self.bytes -= len + old.value.as_ref().map_or(0, |value| value.as_bytes().len());
        old.value.is_some()
    }

    /// Drops the tombstones that are collected. It looks at no other entry.
    pub(super) fn drop_collected_tombstones(&mut self) {
        let through = if planted!(CollectsTombstonesEarly) && self.gc_version > Version(0) {
            self.max_version
        } else {
            self.gc_version
        };
        if through == Version(0) {
            return; // As mostly.
        }
        let collected = self.entries.tombstones().take_while(|(_, entry)| entry.version <= through);
        for key in collected.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.entries.remove(&key);
            self.bytes -= key_value_bytes(&key, None);
        }
    }
}
