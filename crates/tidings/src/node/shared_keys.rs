//! The methods of [`Node`] for shared keys.

use tidings_core::SharedError;

use super::Node;
use crate::error::Error;
use crate::shared::SharedKeys;
use crate::shared::link::SharedLink;
use crate::shared::store::SavedMap;

/// # Shared keys
impl Node {
    /// Returns a handle to the [keys that belong to the cluster](crate::shared).
    ///
    /// # Errors
    /// Fails with [`SharedError::Disabled`] unless the node was started with
    /// [`Builder::shared_keys`](crate::Builder::shared_keys).
    pub fn shared(&self) -> Result<SharedKeys, Error> {
        self.shared_link().map(|_| SharedKeys::new(self.clone()))
    }

    pub(crate) fn shared_link(&self) -> Result<&SharedLink, Error> {
        Ok(self.shared.shared_link.as_deref().ok_or(SharedError::Disabled)?)
    }
}

/// Returns which shared keys the node found in its data directory when it started.
pub fn saved_map(node: &Node) -> Result<SavedMap, Error> {
    Ok(node.shared_link()?.saved_map)
}
