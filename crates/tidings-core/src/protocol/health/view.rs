//! The newest known health keys of one owner, whether a delta or a notice has delivered them.
//!
//! A view keeps the replica's promise for its own revision: it has every health key whose newest write is at
//! or below that revision. For each key the highest version wins, so the order of arrival does not matter.

use std::collections::BTreeSet;

use crate::state::replica::Replica;
use crate::types::key_value::{Entry, Key};
use crate::types::state_size::StateSize;
use crate::types::time::Moment;
use crate::types::version::{Revision, Version};

/// The newest known health keys of one owner.
#[derive(Debug)]
pub(crate) struct HealthView {
    /// The entries and their generation. Some may be above `through`.
    store: Replica,
    through: Version,
    /// The version up to which tombstones may be missing. A view keeps its tombstones when the owner collects
    /// them, so that a peer that lags across a collection still needs only the changes.
    gc: Version,
    changed_keys: BTreeSet<Key>,
}

impl HealthView {
    /// Creates a view that claims `revision`, from the health keys among `entries`.
    pub(crate) fn new(entries: &Replica, (generation, through): Revision, gc: Version) -> Self {
        let entries = health_entries(entries).map(|(key, entry)| (key.clone(), entry.clone()));
        let store = Replica::restored(generation, Version(0), Version(0), entries);
        Self { store, through, gc, changed_keys: BTreeSet::new() }
    }

    pub(crate) fn from_replica(replica: &Replica) -> Self {
        Self::new(replica, (replica.generation(), replica.max_version()), replica.gc_version())
    }

    pub(crate) fn store(&self) -> &Replica {
        &self.store
    }

    /// Returns the revision up to which the view is complete.
    pub(crate) fn revision(&self) -> Revision {
        (self.store.generation(), self.through)
    }

    /// Returns the newest revision of which the view has seen anything.
    pub(crate) fn newest_revision(&self) -> Revision {
        (self.store.generation(), self.through.max(self.store.max_version()))
    }

    pub(crate) fn gc_version(&self) -> Version {
        self.gc
    }

    pub(crate) fn is_ahead_of(&self, replica: &Replica) -> bool {
        self.newest_revision() > (replica.generation(), replica.max_version())
    }

    /// Returns the keys that have changed since the last call.
    pub(crate) fn take_changed_keys(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.changed_keys)
    }

    /// Stores an entry of the view's generation, unless the view knows of a later write to that key.
    pub(crate) fn merge(&mut self, key: &Key, entry: &Entry) {
        // An expired value becomes a tombstone of the same version.
        let rank = |entry: &Entry| (entry.version, entry.value.is_none());
        let is_newer = match self.store.entry(key.as_str()) {
            Some(known) => rank(entry) > rank(known),
            None => entry.version > self.gc,
        };
        if is_newer {
            if entry.value.is_some() || self.store.has_value(key) {
                self.changed_keys.insert(key.clone());
            }
            self.store.write(entry.version, [(key.clone(), entry.clone())]);
        }
    }

    /// Records that all changes up to `version` have been merged.
    pub(crate) fn advance_to(&mut self, version: Version) {
        self.through = self.through.max(version);
    }

    /// Merges a view that lists all health keys, and deletes those whose tombstones it has collected.
    pub(crate) fn merge_view(&mut self, other: Self) {
        if other.store.generation() > self.store.generation() {
            self.replace_with(other);
        } else if other.store.generation() == self.store.generation() {
            let own_keys = self.store.entries().map(|(key, _)| key);
            let unlisted: Vec<_> = own_keys.filter(|key| other.store.entry(key).is_none()).cloned().collect();
            for key in unlisted {
                self.merge(&key, &Entry::new(None, other.gc));
            }
            for (key, entry) in other.store.entries() {
                self.merge(key, entry);
            }
            self.gc = self.gc.max(other.gc);
            self.advance_to(other.through);
        }
    }

    /// Takes the contents of `other`, even if they are older.
    pub(crate) fn replace_with(&mut self, other: Self) {
        let is_same_generation = self.store.generation() == other.store.generation();
        for (key, entry) in self.store.entries().chain(other.store.entries()) {
            let [old, new] = [&self.store, &other.store]
                .map(|store| store.entry(key).map(|entry| (entry.version, &entry.value)));
            if entry.value.is_some() && (old != new || !is_same_generation) {
                self.changed_keys.insert(key.clone());
            }
        }
        *self = Self { changed_keys: self.take_changed_keys(), ..other };
    }

    /// Merges an update of the owner's `replica` that wrote `keys`.
    pub(crate) fn follow_replica<'a>(&mut self, replica: &Replica, keys: impl Iterator<Item = &'a Key>) {
        if (replica.generation(), replica.gc_version()) > self.revision() {
            self.merge_view(Self::from_replica(replica));
        } else if replica.generation() == self.store.generation() {
            for key in keys.filter(|key| key.is_health_key()) {
                if let Some(entry) = replica.entry(key) {
                    self.merge(key, entry);
                }
            }
            self.advance_to(replica.max_version());
        }
    }

    pub(crate) fn expire(&mut self, now: Moment) {
        self.changed_keys.extend(self.store.expire(now).into_iter().map(|(key, ..)| key));
    }

    pub(crate) fn drop_ephemeral_values(&mut self) {
        self.changed_keys.extend(self.store.drop_ephemeral_values().into_iter().map(|(key, ..)| key));
    }

    /// Returns whether the view is within `limits`, after collecting its tombstones if necessary.
    pub(crate) fn shrink_to(&mut self, limits: StateSize) -> bool {
        if !self.store.size().is_within(limits) && self.gc < self.through && self.store.tombstone_count() > 0
        {
            self.gc = self.through;
            let kept =
                self.store.entries().filter(|(_, entry)| entry.value.is_some() || entry.version > self.gc);
            let kept = kept.map(|(key, entry)| (key.clone(), entry.clone()));
            self.store = Replica::restored(self.store.generation(), Version(0), Version(0), kept);
        }
        self.store.size().is_within(limits)
    }
}

fn health_entries(replica: &Replica) -> impl Iterator<Item = (&Key, &Entry)> {
    replica.entries_with_prefix(Key::HEALTH_PREFIX).filter(|(key, _)| key.is_health_key())
}
