//! What a participant reports about the shared map and about its writes.

use super::SharedRecord;
use crate::types::node_name::NodeName;
use crate::types::state_size::StateSize;

/// The number of nodes that an error names.
const MAX_NAMED_NODES: usize = 5;

/// The state of the shared keys, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedStatus {
    /// The reason why this node cannot serve reads yet, or `None` if it is ready.
    pub not_ready: Option<SharedError>,
    /// Whether this node has a map that is, or was at its last run, complete and not empty.
    pub is_holder: bool,
    /// A number that rises whenever a key changes. Each node counts for itself.
    pub index: u64,
    /// The nodes that publish a complete copy of the map, sorted by name.
    pub keepers: Vec<NodeName>,
    /// How many more keepers the live nodes should provide.
    pub missing_copies: usize,
    /// Whether another node that has not departed takes part. If none does, no write can be confirmed.
    pub has_peers: bool,
    /// Whether a live node other than this one takes part. Unlike `has_peers`, this does not count crashed nodes.
    pub has_live_peers: bool,
    /// The number of keys whose last write at this node is not confirmed.
    pub unconfirmed_writes: usize,
    /// The size of the map, including deleted keys.
    pub size: StateSize,
    /// The size beyond which writes cannot enlarge the map.
    pub limit: StateSize,
    /// Whether the map has grown too large for this node to be a keeper.
    pub is_overgrown: bool,
    /// Whether saving the map fails or hangs.
    pub is_disk_failing: bool,
}

/// A record that has entered this node's map.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedUpdate {
    /// The key's newest record.
    pub record: SharedRecord,
    /// Whether the key's value, flags or existence have changed, and not only its stamp.
    pub is_content_changed: bool,
}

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

/// The reason why a shared key cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SharedError {
    /// The node only relays shared keys.
    #[error("shared keys are not enabled on this node")]
    Disabled,
    /// The name is empty or too long, begins with a slash, or contains a control character.
    #[error("the name of a shared key must have 1 to 240 bytes, no leading slash and no control characters")]
    Name,
    /// The value exceeds [`SharedRecord::MAX_VALUE_LEN`](crate::SharedRecord::MAX_VALUE_LEN).
    #[error("the value has {len} bytes, but a shared key holds at most 64512 (63 KiB)")]
    ValueTooLong {
        /// The length of the value, in bytes.
        len: usize,
    },
    /// The write would enlarge a full map.
    #[error(
        "the shared keys would exceed their limit of {max_bytes} bytes or {max_keys} names, deleted ones included"
    )]
    Full {
        /// The limit on names, which is an eighth of the node's `max_keys`.
        max_keys: usize,
        /// The limit on bytes, which is an eighth of the node's `max_bytes`.
        max_bytes: usize,
    },
    /// The node has not joined its cluster.
    #[error("the shared keys are not known yet, because this node has not joined its cluster")]
    NotJoined,
    /// The node has no seeds, and gives an existing cluster up to five seconds from its start to contact it.
    #[error("the shared keys are not known yet, because this node has only just started")]
    Founding,
    /// The node has joined, but may lack shared keys.
    #[error(
        "the shared keys are not known yet, because this node is waiting for them from {}",
        list_nodes(awaited)
    )]
    NotReady {
        /// The nodes that have the keys, or may have them.
        awaited: Vec<NodeName>,
    },
    /// The node cannot save shared keys.
    #[error("cannot save the shared keys to the data directory")]
    Disk,
    /// The node is stopping.
    #[error("the node is stopping and no longer accepts writes")]
    Leaving,
    /// The node is not ready, and its limits are too low for it to become a keeper.
    #[error("the shared keys are unavailable, because they are too large for this node's limits")]
    Overgrown,
    /// No known node has a shared key, but not every seed has answered, so the cluster may not be new.
    #[error(
        "the shared keys are not known yet, because they may be at a seed that has not answered{}",
        list_seeds(seeds)
    )]
    SilentSeeds {
        /// The silent seeds of this node, or else those of a peer, as in `10.0.0.9:8434, which is a seed of web-1`.
        seeds: Vec<String>,
    },
}

fn list_seeds(seeds: &[String]) -> String {
    if seeds.is_empty() { String::new() } else { format!(" ({})", seeds.join(", ")) }
}

fn list_nodes(nodes: &[NodeName]) -> String {
    let names: Vec<_> = nodes.iter().take(MAX_NAMED_NODES).map(NodeName::as_str).collect();
    match nodes.len() - names.len() {
        0 if names.is_empty() => "another node".to_owned(),
        0 => names.join(", "),
        others => format!("{} and {others} more", names.join(", ")),
    }
}
