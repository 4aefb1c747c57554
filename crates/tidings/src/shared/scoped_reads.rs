//! Snapshots of the store and waits for a [`SharedScope`], with which the agent answers its clients.

use tidings_core::{SharedHistory, SharedStore};

use super::scope::SharedScope;
use super::{SharedKeys, SharedWatch};
use crate::error::Error;

/// Returns the store, or fails like [`list`](SharedKeys::list).
pub async fn ready_store(keys: &SharedKeys) -> Result<SharedStore, Error> {
    keys.ready_store().await
}

/// Returns whatever the node has, even if it is not ready.
pub fn peek(keys: &SharedKeys) -> Result<SharedStore, Error> {
    Ok(keys.snapshot()?.store)
}

/// Like [`changed`](SharedKeys::changed).
pub async fn scope_changed(keys: &SharedKeys, scope: SharedScope, index: u64) -> Result<(), Error> {
    keys.wait_in(&scope, |store| scope.index(store) != index).await
}

/// Like [`SharedWatch::next`], but returns the whole store, and so copies nothing.
pub async fn next_store(watch: &mut SharedWatch) -> Option<SharedStore> {
    watch.keys.changed(&watch.prefix, watch.index).await.ok()?;
    let mut snapshots = watch.keys.snapshots().ok()?;
    let store = snapshots.wait_for(|snapshot| snapshot.readiness.is_ok()).await.ok()?.store;
    watch.index = store.prefix_index(&watch.prefix);
    Some(store)
}

/// Returns the latest changes that the node has seen.
pub async fn history(keys: &SharedKeys) -> Result<SharedHistory, Error> {
    keys.node.inspect_state(|view| view.core.shared_history()).await
}

/// Returns whether the node lacks the writes of a live peer, for which its store has no room.
pub fn is_overgrown(keys: &SharedKeys) -> Result<bool, Error> {
    Ok(keys.node.shared_link()?.snapshots.borrow().is_overgrown)
}

/// Returns whether the node has a store that is whole, or was when it was saved, even if that store is empty.
pub async fn has_whole_store(shared: &SharedKeys) -> Result<bool, Error> {
    let is_known_empty = shared.node.inspect_state(|view| view.core.is_shared_store_known_empty()).await?;
    Ok(is_known_empty || shared.status().await?.is_holder)
}
