//! The errors of reading and writing shared keys.

use crate::types::node_name::NodeName;

/// The number of nodes that an error names.
const MAX_NAMED_NODES: usize = 5;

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
    #[error("the value has {len} bytes, but a shared key holds at most 524288 (512 KiB)")]
    ValueTooLong {
        /// The length of the value, in bytes.
        len: usize,
    },
    /// The write would enlarge a full store.
    #[error("the shared keys would exceed their limit of {max_keys} keys or {max_bytes} bytes")]
    Full {
        /// The limit on the number of keys.
        max_keys: usize,
        /// The limit on the length of all names and values.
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
    /// The node has no copy yet, and the cluster's is too far beyond the limits for it to hold.
    #[error("the shared keys are unavailable, because they have grown to four times their limits")]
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
    /// The write has a new name, but the store has had as many names as it can in its life.
    #[error("the shared keys take no new name, because they have had {max_names}, deleted ones included")]
    NoNewNames {
        /// The limit on the number of names.
        max_names: usize,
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
