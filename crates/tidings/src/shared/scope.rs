//! Reads of one key or of a prefix. The public methods build on these, and the agent serves them over HTTP.

use tidings_core::{Gossiper, SharedRecord};

use super::{SharedKeys, SharedListing};
use crate::error::Error;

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

    pub(super) fn read(&self, core: &Gossiper) -> SharedListing {
        let exists = |record: &&SharedRecord| !record.is_deleted();
        let records = match self {
            Self::Key(name) => core.shared_record(name).into_iter().filter(exists).cloned().collect(),
            Self::Prefix(prefix) => core.shared_records(prefix).filter(exists).cloned().collect(),
        };
        let is_never_written = core.shared_records("").next().is_none();
        SharedListing { records, index: self.index(core), is_never_written }
    }

    fn index(&self, core: &Gossiper) -> u64 {
        match self {
            Self::Key(name) => core.shared_key_index(name),
            Self::Prefix(prefix) => core.shared_index(prefix),
        }
    }
}

#[doc(hidden)]
impl SharedKeys {
    /// Like [`list`](Self::list).
    pub async fn list_scope(&self, scope: SharedScope) -> Result<SharedListing, Error> {
        self.read(move |core| scope.read(core)).await
    }

    /// Returns whatever the node has in `scope`, even if it is not ready.
    pub async fn peek(&self, scope: SharedScope) -> Result<SharedListing, Error> {
        self.node.inspect_state(move |view| scope.read(view.core)).await
    }

    /// Like [`changed`](Self::changed).
    pub async fn scope_changed(&self, scope: SharedScope, index: u64) -> Result<(), Error> {
        self.wait_in(&scope.clone(), move |core| (scope.index(core) != index).then_some(())).await
    }

    /// Returns whether this run of the node can have issued `index`.
    pub async fn is_own_index(&self, index: u64) -> Result<bool, Error> {
        self.node.inspect_state(move |view| view.core.is_own_shared_index(index)).await
    }
}
