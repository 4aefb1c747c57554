//! The keys of an import in one buffer. An allocation for each would leave the heap full of holes.

use std::ops::Range;

use tidings_core::SharedBatch;

use super::writing::WriteRequest;
use super::{SharedKeys, SharedWrite};
use crate::error::Error;

/// A list of names, values and flags.
#[derive(Debug, Default)]
pub struct PackedKeys {
    names: String,
    values: Vec<u8>,
    keys: Vec<(Range<usize>, Range<usize>, u64)>,
}

impl PackedKeys {
    /// Appends a key.
    pub fn push(&mut self, name: &str, value: &[u8], flags: u64) {
        let (name_start, value_start) = (self.names.len(), self.values.len());
        self.names.push_str(name);
        self.values.extend_from_slice(value);
        self.keys.push((name_start..self.names.len(), value_start..self.values.len(), flags));
    }

    /// Removes the keys outside `prefix`, and returns their number.
    pub fn retain_prefix(&mut self, prefix: &str) -> usize {
        let count = self.keys.len();
        self.keys.retain(|(name, ..)| self.names[name.clone()].starts_with(prefix));
        count - self.keys.len()
    }

    /// Returns whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the keys in the order in which they were appended.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8], u64)> {
        let keys = self.keys.iter().cloned();
        keys.map(|(name, value, flags)| (&self.names[name], &self.values[value], flags))
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = (&str, Option<&[u8]>, u64)> {
        self.iter().map(|(name, value, flags)| (name, Some(value), flags))
    }
}

/// Like [`import`](SharedKeys::import), but also deletes all other keys under `pruned_prefix`. Unless it
/// `is_restore`, it needs a node that is ready.
pub async fn import_packed(
    shared: &SharedKeys,
    keys: PackedKeys,
    pruned_prefix: Option<String>,
    is_restore: bool,
) -> Result<Vec<SharedWrite>, Error> {
    shared.apply(WriteRequest::ImportPacked { keys, pruned_prefix, is_restore }).await
}

/// Returns what [`import_packed`] would write, or fails as it would.
pub async fn preview_import(
    shared: &SharedKeys,
    keys: PackedKeys,
    pruned_prefix: Option<String>,
    is_restore: bool,
) -> Result<SharedBatch, Error> {
    shared.preview(WriteRequest::ImportPacked { keys, pruned_prefix, is_restore }).await
}
