//! [`KeyRecord`], the result of reading one key.

use tidings_core::{Generation, Lifetime, Revision, Value, Version};

/// A key's value with its version and remaining lifetime. Returned by [`Node::get`](crate::Node::get).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRecord {
    /// The latest generation of the key's owner that this node knows.
    pub generation: Generation,
    /// The version of the write that set the value.
    pub version: Version,
    /// The key's value.
    pub value: Value,
    /// The value's remaining time to live, and whether it is ephemeral.
    pub lifetime: Lifetime,
}

impl KeyRecord {
    /// Returns the revision (generation and version) of the write. Pass it to
    /// [`Request::expecting`](crate::requests::Request::expecting) for a compare-and-swap.
    #[must_use]
    pub fn revision(&self) -> Revision {
        (self.generation, self.version)
    }
}
