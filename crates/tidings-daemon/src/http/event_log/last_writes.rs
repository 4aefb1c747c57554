//! Tracks the last write of each key.
//!
//! The event log uses this to detect renewals, which are writes that set a key to the value that it already
//! has, and to report when this agent received a write.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use tidings::topics::WallClock;
use tidings::{Event, EventKind, Key, NodeName, Value, Version};

/// The last write of each key, grouped by the node that owns the key. Each entry takes 24 bytes in addition
/// to the key itself.
#[derive(Debug, Default)]
pub(super) struct LastWrites(BTreeMap<NodeName, HashMap<Key, LastWrite>>);

/// The metadata of a key's last write.
#[derive(Debug, Clone, Copy)]
struct LastWrite {
    /// A hash of the value, which is enough to detect a later write of the same value.
    value_hash: u64,
    version: Version,
    /// The time at which this agent received the write, or zero if the write was part of a snapshot.
    received_at: WallClock,
}

impl LastWrites {
    /// Records the last write of each key in a snapshot of the cluster state. The receive times of the
    /// snapshot's writes are unknown.
    pub(super) fn from_state(state: &[Event]) -> Self {
        let mut last_writes = Self::default();
        for event in state {
            last_writes.apply_event(event);
        }
        for write in last_writes.0.values_mut().flat_map(HashMap::values_mut) {
            write.received_at = WallClock::default();
        }
        last_writes
    }

    /// Updates the recorded last writes from `event`. Returns `true` if the event is a renewal, which sets a
    /// key to its existing value.
    pub(super) fn apply_event(&mut self, event: &Event) -> bool {
        let Event { at, node, kind, .. } = event;
        if let EventKind::Set { key, value, version } = kind {
            let write = LastWrite { value_hash: hash_value(value), version: *version, received_at: *at };
            let keys = self.0.entry(node.clone()).or_default();
            return keys
                .insert(key.clone(), write)
                .is_some_and(|previous| previous.value_hash == write.value_hash);
        }
        if let EventKind::Deleted { key, .. } = kind
            && let Some(keys) = self.0.get_mut(node)
        {
            keys.remove(key);
        }
        if matches!(kind, EventKind::Forgotten { .. }) {
            self.0.remove(node);
        }
        false
    }

    /// Returns when this agent received the given version of a key, or `None` if that is not known.
    pub(super) fn received_at(&self, owner: &str, key: &str, version: u64) -> Option<WallClock> {
        let write = self.0.get(owner)?.get(key)?;
        let is_known = write.version.0 == version && write.received_at != WallClock::default();
        is_known.then_some(write.received_at)
    }
}

fn hash_value(value: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.as_bytes().hash(&mut hasher);
    hasher.finish()
}
