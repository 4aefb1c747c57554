//! [`LiveKeys`], a view of one key prefix across all live nodes.
//!
//! The view compares successive snapshots of the live nodes. It therefore needs no queue, cannot fall behind,
//! and never splits a batch of writes.

use std::collections::BTreeSet;

use tidings_core::{Key, NodeName, Value};

use crate::membership::live_nodes::change_log::Change;
use crate::membership::live_nodes::{LiveNodesWatcher, LiveSnapshot};
use crate::runtime::reader_as_stream::impl_into_stream;

/// A view of the keys with one prefix on all live nodes, which yields what was added, changed and removed.
/// Created by [`Node::live_keys`](crate::Node::live_keys).
///
/// A node's keys are added when it becomes live, and removed when it becomes unreachable or departs. The view
/// does not keep the node running, so keep a [`Node`](crate::Node) as well.
///
/// A suspected node still counts as live. That usually lasts a few seconds, but can exceed a minute if the node has
/// just recovered from another outage. [`Node::unresponsive_nodes`](crate::Node::unresponsive_nodes) lists such nodes.
///
/// # Examples
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// node.set("task/1", "queued").await?;
/// let mut tasks = node.live_keys("task/").await?;
/// let initial = tasks.next().await.expect("the node is running");
/// assert_eq!(initial.added[0].key, "task/1");
///
/// node.set("task/1", "running").await?;
/// let diff = tasks.next().await.expect("the node is running");
/// assert_eq!(diff.changed[0].value, "running");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Reading never returns an error. The view ends when the node stops.
///
/// # Cancel safety
/// [`next`](Self::next) is cancel safe.
#[derive(Debug, Clone)]
pub struct LiveKeys {
    prefix: String,
    watcher: LiveNodesWatcher,
    /// The snapshot that the differences so far add up to. `None` before the first one.
    reported: Option<LiveSnapshot>,
}

/// The difference between two states of a [`LiveKeys`] view. Each list is sorted by node and key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct LiveKeysDiff {
    /// The keys that have entered the view.
    pub added: Vec<LiveKey>,
    /// The keys that have a different value, with their new values.
    pub changed: Vec<LiveKey>,
    /// The keys that have left the view, with their last values.
    pub removed: Vec<LiveKey>,
}

/// One key of one node in a [`LiveKeys`] view.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct LiveKey {
    /// The node that owns the key.
    pub node: NodeName,
    /// The whole key, including the prefix.
    pub key: Key,
    /// The key's value.
    pub value: Value,
}

impl LiveKeys {
    pub(crate) fn new(watcher: LiveNodesWatcher, prefix: String) -> Self {
        Self { prefix, watcher, reported: None }
    }

    /// Waits until the view differs from what this method has reported so far, and returns the difference.
    /// Returns `None` once the node has stopped.
    ///
    /// The first call returns at once, with all current keys as added, even if there are none. Changes between
    /// two calls are combined, and a write that repeats a key's value is not a change.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the next call returns the difference.
    pub async fn next(&mut self) -> Option<LiveKeysDiff> {
        loop {
            let snapshot = self.watcher.reader.changed().await.ok()?;
            let diff = LiveKeysDiff::between(self.reported.as_ref(), &snapshot, &self.prefix);
            let is_first = self.reported.replace(snapshot).is_none();
            if is_first || diff != LiveKeysDiff::default() {
                return Some(diff);
            }
        }
    }

    /// Iterates over the keys that the differences so far add up to, sorted by node and key.
    pub fn iter(&self) -> impl Iterator<Item = LiveKey> {
        let nodes = self.reported.iter().flat_map(|snapshot| snapshot.live_nodes.iter());
        nodes.flat_map(|node| node.stored_keys(&self.prefix).map(|pair| LiveKey::new(&node.name, pair)))
    }
}

impl_into_stream!(LiveKeys, LiveKeysDiff);

impl LiveKeysDiff {
    fn between(old: Option<&LiveSnapshot>, new: &LiveSnapshot, prefix: &str) -> Self {
        let versions_of =
            |name: &NodeName| [old, Some(new)].map(|snapshot| snapshot?.live_nodes.get(name.as_str()));
        let mut whole_nodes = BTreeSet::new();
        let mut keys = BTreeSet::new();
        if let Some(changes) = old.and_then(|old| new.changes.since(&old.changes)) {
            for Change { node, key } in changes {
                match key {
                    Some(key) => keys.extend(Key::is_selected(key, prefix).then_some((node, key))),
                    None => _ = whole_nodes.insert(node),
                }
            }
        } else {
            let nodes = old.into_iter().chain([new]).flat_map(|snapshot| snapshot.live_nodes.iter());
            whole_nodes.extend(nodes.map(|node| &node.name));
        }
        for name in whole_nodes {
            let versions @ [old_node, new_node] = versions_of(name);
            // Snapshots share the nodes that have not changed.
            if old_node.map(std::ptr::from_ref) != new_node.map(std::ptr::from_ref) {
                let stored = versions.into_iter().flatten().flat_map(|node| node.stored_keys(prefix));
                keys.extend(stored.map(|(key, _)| (name, key)));
            }
        }
        let mut diff = Self::default();
        for (name, key) in keys {
            let (list, value) = match versions_of(name).map(|node| node?.stored_value(key)) {
                [None, Some(value)] => (&mut diff.added, value),
                [Some(old_value), Some(value)] if old_value != value => (&mut diff.changed, value),
                [Some(value), None] => (&mut diff.removed, value),
                _ => continue,
            };
            list.push(LiveKey::new(name, (key, value)));
        }
        diff
    }
}

impl LiveKey {
    fn new(node: &NodeName, (key, value): (&Key, &Value)) -> Self {
        Self { node: node.clone(), key: key.clone(), value: value.clone() }
    }
}
