//! The types that pass between the driver and the handles of shared keys.

use std::sync::Weak;

use tokio::sync::{Mutex, watch};

use super::reader::SharedSnapshot;
use super::store::SavedMap;
use super::watchers::SharedWatchers;

/// What the handles get from the driver when the node starts.
#[derive(Debug)]
pub(crate) struct SharedLink {
    /// Changes whenever the store, the node's readiness or the state of some write may have changed.
    pub(crate) snapshots: watch::Receiver<SharedSnapshot>,
    pub(crate) watchers: Weak<SharedWatchers>,
    pub(crate) saved_map: SavedMap,
    /// Held from the snapshot of a request for several keys until its submission, so that the next one sees its writes.
    pub(crate) batch_turn: Mutex<()>,
}
