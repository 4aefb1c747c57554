//! The size of one node's key-value state, in keys and bytes.
//!
//! The same type holds both measured sizes and the limits that they are checked against.

use crate::types::key_value::{Entry, Key, Value};

/// The size of one node's key-value state, or a limit on that size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateSize {
    /// The number of keys, including tombstones.
    pub keys: usize,
    /// The total length of all keys and values, in bytes.
    pub bytes: usize,
}

impl StateSize {
    /// Returns the size that the state would have after `writes`. `existing_entry` looks up the entry that a
    /// write would replace.
    pub(crate) fn after_writes<'a, 'b>(
        mut self,
        writes: impl Iterator<Item = (&'a Key, Option<&'a Value>)>,
        existing_entry: impl Fn(&Key) -> Option<&'b Entry>,
    ) -> Self {
        for (key, value) in writes {
            match existing_entry(key) {
                Some(old_entry) => self.bytes -= key_value_bytes(key, old_entry.value.as_ref()),
                None => self.keys += 1,
            }
            self.bytes += key_value_bytes(key, value);
        }
        self
    }

    pub(crate) fn times(self, factor: usize) -> Self {
        Self { keys: self.keys.saturating_mul(factor), bytes: self.bytes.saturating_mul(factor) }
    }

    /// Returns whether both the number of keys and the number of bytes are within `limits`.
    pub(crate) fn is_within(self, limits: Self) -> bool {
        self.keys <= limits.keys && self.bytes <= limits.bytes
    }
}

/// Returns the number of bytes that a key and its value add to their owner's state size.
pub(crate) fn key_value_bytes(key: &Key, value: Option<&Value>) -> usize {
    key.as_str().len() + value.map_or(0, |value| value.as_bytes().len())
}
