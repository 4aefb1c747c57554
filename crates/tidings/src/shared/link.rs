//! The types that pass between the driver and the handles of shared keys.

use std::sync::{Arc, Weak};

use tidings_core::{Gossiper, SharedError, SharedRecord, Time};
use tokio::sync::watch;

use super::reader::SharedSnapshot;
use super::store::SavedMap;
use super::watchers::SharedWatchers;

/// A write that the driver runs on its core. It runs again if the node was not ready at first.
pub(crate) type WriteFn = Arc<dyn Fn(&mut Gossiper, Time) -> WriteResult + Send + Sync>;
pub(crate) type WriteResult = Result<Vec<SharedRecord>, SharedError>;

/// What the handles get from the driver when the node starts.
#[derive(Debug)]
pub(crate) struct SharedLink {
    /// Signals that the node's readiness, or the state of some write, may have changed.
    pub(crate) progress: watch::Receiver<()>,
    pub(crate) snapshots: watch::Receiver<SharedSnapshot>,
    pub(crate) watchers: Weak<SharedWatchers>,
    pub(crate) saved_map: SavedMap,
}
