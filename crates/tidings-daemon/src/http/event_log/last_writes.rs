//! The last value of each key. It shows which writes are renewals: those that set a key to the value that it had. It also
//! shows when this agent learned of the last write.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use tidings::{Event, EventKind, Key, NodeName, Value, Version, WallClock};

/// The last write of each key, by owner. That is 24 bytes for a key, beside the key itself.
#[derive(Debug, Default)]
pub(super) struct LastWrites(BTreeMap<NodeName, HashMap<Key, LastWrite>>);

/// A write, as far as it has to be known here.
#[derive(Debug, Clone, Copy)]
struct LastWrite {
    /// The hash of the value.
    value_hash: u64,
    version: Version,
    /// When this agent learned of it. Zero if it was there before.
    received_at: WallClock,
}

impl LastWrites {
    /// The values in `state`.
    pub(super) fn from_state(state: &[Event]) -> Self {
        let mut values = Self::default();
        for event in state {
            values.apply_event(event);
        }
        let writes = values.0.values_mut().flat_map(HashMap::values_mut);
        writes.for_each(|write| write.received_at = WallClock::default());
        values
    }

    /// Takes over what `event` changes. Returns whether it sets a key to the value that the key had.
    pub(super) fn apply_event(&mut self, event: &Event) -> bool {
        let Event { at, node, kind, .. } = event;
        if let EventKind::Set { key, value, version } = kind {
            let write = LastWrite { value_hash: hash_value(value), version: *version, received_at: *at };
            let keys = self.0.entry(node.clone()).or_default();
            return keys.insert(key.clone(), write).is_some_and(|old| old.value_hash == write.value_hash);
        }
        if let EventKind::Deleted { key, .. } = kind {
            self.0.get_mut(node).map(|keys| keys.remove(key));
        }
        if matches!(kind, EventKind::Forgotten { .. }) {
            self.0.remove(node);
        }
        false
    }

    /// When this agent learned of the write of this version, if that is known.
    pub(super) fn received_at(&self, owner: &str, key: &str, version: u64) -> Option<WallClock> {
        let write = self.0.get(owner)?.get(key)?;
        Some(write.received_at).filter(|at| write.version.0 == version && *at != WallClock::default())
    }
}

fn hash_value(value: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.as_bytes().hash(&mut hasher);
    hasher.finish()
}
