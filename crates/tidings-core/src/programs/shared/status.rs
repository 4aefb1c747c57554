//! What a participant reports about the store and about its writes.

use crate::types::node_name::NodeName;
use crate::types::shared::error::SharedError;
use crate::types::shared::record::SharedRecord;
use crate::types::state_size::StateSize;

/// The state of the shared keys, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedStatus {
    /// The reason why this node cannot serve reads yet, or `None` if it is ready.
    pub not_ready: Option<SharedError>,
    /// Whether this node has a store that is, or was at its last run, complete and not empty.
    pub is_holder: bool,
    /// A number that rises whenever a key changes. Each node counts for itself.
    pub index: u64,
    /// Up to three nodes that have the whole store and can save it, sorted by name. Writers ask these first to
    /// confirm their writes.
    pub keepers: Vec<NodeName>,
    /// How many more such nodes the live nodes should provide.
    pub missing_copies: usize,
    /// Whether another node that has not departed takes part. If none does, no write can be confirmed.
    pub has_peers: bool,
    /// Whether a live node could confirm a write. Unlike `has_peers`, this does not count crashed nodes, nor those on
    /// this node's machine if another machine takes part.
    pub has_live_peers: bool,
    /// The number of this node's writes that are not confirmed, but at most one for each name.
    pub unconfirmed_writes: usize,
    /// The number of keys that exist, and the length of their names and values.
    pub size: StateSize,
    /// The size beyond which writes cannot enlarge the store.
    pub limit: StateSize,
    /// The number of names that the store has ever had, including deleted ones.
    pub names: usize,
    /// The number of names beyond which the store takes no new one.
    pub max_names: usize,
    /// Whether this node lacks the writes of a live peer, because they would take its store to four times the limits.
    pub is_overgrown: bool,
    /// Whether saving the store fails or hangs.
    pub is_disk_failing: bool,
}

/// A record that has entered this node's store.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedUpdate {
    /// The key's newest record.
    pub record: SharedRecord,
    /// Whether the key's value, flags or existence have changed, and not only its stamp.
    pub is_content_changed: bool,
}

/// Identifies a batch of writes within one run of a node. Later batches have greater IDs, and the default counts as
/// confirmed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedWriteId(pub(super) u64);

/// How far a write of a shared key has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SharedWriteState {
    /// The write waits for the disk, and is not visible yet.
    Saving,
    /// The write was dropped, because it could not be saved.
    Failed,
    /// The write is visible, but may exist only on this node.
    Unconfirmed,
    /// Another node keeps the write, or one that replaces it.
    Confirmed,
}
