//! Reads of a [`SharedScope`], with which the agent answers its clients' blocking queries.

use super::SharedKeys;
use super::scope::{SharedListing, SharedScope};
use crate::error::Error;

/// Like [`list`](SharedKeys::list).
pub async fn list_scope(keys: &SharedKeys, scope: SharedScope) -> Result<SharedListing, Error> {
    Ok(scope.read(&keys.ready_store().await?))
}

/// Returns whatever the node has in `scope`, even if it is not ready.
pub fn peek(keys: &SharedKeys, scope: &SharedScope) -> Result<SharedListing, Error> {
    Ok(scope.read(&keys.snapshot()?.store))
}

/// Returns the index that [`peek`] would return, without copying any key.
pub fn peek_index(keys: &SharedKeys, scope: &SharedScope) -> Result<u64, Error> {
    Ok(scope.index(&keys.snapshot()?.store))
}

/// Like [`changed`](SharedKeys::changed).
pub async fn scope_changed(keys: &SharedKeys, scope: SharedScope, index: u64) -> Result<(), Error> {
    keys.wait_in(&scope, |store| scope.index(store) != index).await
}

/// Returns whether this run of the node can have issued `index`.
pub fn is_own_index(keys: &SharedKeys, index: u64) -> Result<bool, Error> {
    Ok(keys.snapshot()?.store.has_issued(index))
}
