//! Reads of one key or of a prefix.

use tidings_core::{SharedRecord, SharedStore};

/// The shared keys that a read concerns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SharedScope {
    /// The key with exactly this name.
    Key(String),
    /// The keys whose names begin with this text.
    Prefix(String),
}

impl SharedScope {
    pub(super) fn as_str(&self) -> &str {
        let (Self::Key(text) | Self::Prefix(text)) = self;
        text
    }

    /// Returns whether no key of this scope exists in `store`.
    #[must_use]
    pub fn is_empty(&self, store: &SharedStore) -> bool {
        match self {
            Self::Key(name) => store.record(name).is_none_or(SharedRecord::is_deleted),
            Self::Prefix(prefix) => store.key_count(prefix) == 0,
        }
    }

    /// Returns the [index](SharedListing::index) of this scope in `store`.
    #[must_use]
    pub fn index(&self, store: &SharedStore) -> u64 {
        match self {
            Self::Key(name) => store.key_index(name),
            Self::Prefix(prefix) => store.prefix_index(prefix),
        }
    }
}

/// The shared keys under a prefix, at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedListing {
    /// The keys, sorted by name. Deleted ones are left out.
    pub records: Vec<SharedRecord>,
    /// A number that rises whenever one of these keys changes. Each node counts for itself. Writing the same value and
    /// flags again is no change. In a store with thousands of deletions, it can also rise without a change.
    pub index: u64,
    /// Whether the node has never seen any shared key, under any prefix. The cluster is then either new or has lost
    /// its keys, so do not replace a configuration or a backup with this listing.
    pub is_never_written: bool,
}

impl SharedListing {
    pub(super) fn of(store: &SharedStore, prefix: &str) -> Self {
        let records = store.records(prefix).filter(|record| !record.is_deleted()).cloned().collect();
        Self { records, index: store.prefix_index(prefix), is_never_written: store.is_empty() }
    }
}
