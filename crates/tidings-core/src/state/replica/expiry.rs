//! The ways in which entries leave a replica: by being overwritten, by expiring, or by tombstone collection.
//!
//! An expired value becomes a tombstone with the same version, so every node can expire it independently.

use super::{KeyChange, Replica};
use crate::types::key_value::{Entry, Key, Value};
use crate::types::state_size::key_value_bytes;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

impl Replica {
    /// Returns the number of tombstones in the replica.
    pub(crate) fn tombstone_count(&self) -> usize {
        self.entries.tombstone_count()
    }

    /// Returns the earliest expiry time of any value, or [`Moment::NEVER`] if no value has a time to live.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.entries.first_expiry().0
    }

    /// Replaces each value that has expired by `now` with a tombstone of the same version. Returns each
    /// expired key with `None` as its new value, and its version.
    pub fn expire(&mut self, now: Moment) -> Vec<(Key, Option<Value>, Version)> {
        let mut expired = Vec::new();
        while let (expires_at, Some(key)) = self.entries.first_expiry()
            && expires_at <= now
        {
            expired.push(self.replace_with_tombstone(key.clone()));
        }
        self.drop_collected_tombstones();
        expired
    }

    /// Returns whether the replica has any ephemeral value.
    pub(crate) fn has_ephemeral_values(&self) -> bool {
        self.entries.iter().any(|(_, entry)| entry.is_ephemeral)
    }

    /// Replaces each ephemeral value with a tombstone of the same version, because the owner's incarnation
    /// has ended. Returns the changed keys.
    pub(crate) fn drop_ephemeral_values(&mut self) -> Vec<KeyChange> {
        let ephemeral_entries = self.entries.iter().filter(|(_, entry)| entry.is_ephemeral);
        let keys: Vec<Key> = ephemeral_entries.map(|(key, _)| key.clone()).collect();
        let dropped = keys.into_iter().map(|key| self.replace_with_tombstone(key)).collect();
        self.drop_collected_tombstones();
        dropped
    }

    /// Garbage-collects all tombstones, as a change with its own `version`. Only the owner calls this.
    ///
    /// Every earlier write is at or below the new `gc_version`, so a peer that missed a tombstone receives
    /// the whole state again.
    pub(crate) fn collect_tombstones(&mut self, version: Version) {
        self.gc_version = self.max_version;
        self.max_version = version;
        self.drop_collected_tombstones();
    }

    /// Returns the entry to store for `key`, given the received `entry` from the incarnation `generation`. If
    /// the replica already has the same write, the result has the earlier of the two expiry times. Receiving
    /// a value again therefore never extends its time to live.
    pub(super) fn with_earliest_expiry(&self, key: &Key, entry: Entry, generation: Generation) -> Entry {
        let existing = self.entries.get(key.as_str()).filter(|existing| {
            (self.generation, existing.version) == (generation, entry.version) && entry.value.is_some()
        });
        match existing {
            Some(existing) if existing.value.is_none() || existing.expires < entry.expires => {
                existing.clone()
            }
            Some(_) | None => entry,
        }
    }

    /// Replaces the value of `key` with a tombstone of the same version, and returns that change.
    fn replace_with_tombstone(&mut self, key: Key) -> KeyChange {
        let tombstone = self.entries.get(key.as_str()).expect("the key has a value").to_tombstone();
        let version = tombstone.version;
        self.insert_entry(key.clone(), tombstone);
        (key, None, version)
    }

    /// Stores `entry` under `key`, and updates the byte count. Returns whether the key had a value before.
    pub(super) fn insert_entry(&mut self, key: Key, entry: Entry) -> bool {
        let key_len = key.as_str().len();
        let added_bytes = key_value_bytes(&key, entry.value.as_ref());
        self.total_bytes += added_bytes;
        let Some(old_entry) = self.entries.insert(key, entry) else { return false };
        self.total_bytes -= key_len + old_entry.value.as_ref().map_or(0, |value| value.as_bytes().len());
        old_entry.value.is_some()
    }

    /// Removes the tombstones at or below `gc_version`, without scanning the values of a large replica.
    pub(super) fn drop_collected_tombstones(&mut self) {
        let collected_through = if planted!(CollectsTombstonesEarly) && self.gc_version > Version(0) {
            self.max_version
        } else {
            self.gc_version
        };
        if collected_through == Version(0) {
            return; // Fast path for the common case.
        }
        let collected = self.entries.tombstones().take_while(|(_, entry)| entry.version <= collected_through);
        for key in collected.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.entries.remove(&key);
            self.total_bytes -= key_value_bytes(&key, None);
        }
    }
}
