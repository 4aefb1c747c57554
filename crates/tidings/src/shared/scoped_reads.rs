//! Reads of a [`SharedScope`], with which the agent answers its clients' blocking queries.

use super::SharedKeys;
use super::scope::{SharedListing, SharedScope};
use crate::error::Error;

/// Like [`list`](SharedKeys::list).
pub async fn list_scope(keys: &SharedKeys, scope: SharedScope) -> Result<SharedListing, Error> {
    keys.read(move |core| scope.read(core)).await
}

/// Returns whatever the node has in `scope`, even if it is not ready.
pub async fn peek(keys: &SharedKeys, scope: SharedScope) -> Result<SharedListing, Error> {
    keys.node.inspect_state(move |view| scope.read(view.core)).await
}

/// Returns the index that [`peek`] would return, without copying any key.
pub async fn peek_index(keys: &SharedKeys, scope: SharedScope) -> Result<u64, Error> {
    keys.node.inspect_state(move |view| scope.index(view.core)).await
}

/// Like [`changed`](SharedKeys::changed).
pub async fn scope_changed(keys: &SharedKeys, scope: SharedScope, index: u64) -> Result<(), Error> {
    keys.wait_in(&scope.clone(), move |core| (scope.index(core) != index).then_some(())).await
}

/// Returns whether this run of the node can have issued `index`.
pub async fn is_own_index(keys: &SharedKeys, index: u64) -> Result<bool, Error> {
    keys.node.inspect_state(move |view| view.core.is_own_shared_index(index)).await
}
