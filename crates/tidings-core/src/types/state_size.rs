//! How large the state of one owner is, or may grow.

use crate::types::entry::{Entry, Key, Value};

/// How large one owner is, or may grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateSize {
    /// Keys, tombstones included.
    pub keys: usize,
    /// Bytes of keys and values.
    pub bytes: usize,
}

impl StateSize {
    /// This size, with `news` in the place of what was `there`.
    pub(crate) fn after_writes<'a, 'b>(
        mut self,
        news: impl Iterator<Item = (&'a Key, Option<&'a Value>)>,
        there: impl Fn(&Key) -> Option<&'b Entry>,
    ) -> Self {
        for (key, value) in news {
            match there(key) {
                Some(old) => self.bytes -= key_value_bytes(key, old.value.as_ref()),
                None => self.keys += 1,
            }
            self.bytes += key_value_bytes(key, value);
        }
        self
    }

    /// Whether this size is allowed.
    pub(crate) fn is_within(self, most: Self) -> bool {
        self.keys <= most.keys && self.bytes <= most.bytes
    }
}

/// How many bytes a key and its value count for their owner's size.
pub(crate) fn key_value_bytes(key: &Key, value: Option<&Value>) -> usize {
    key.as_str().len() + value.map_or(0, |value| value.as_bytes().len())
}
