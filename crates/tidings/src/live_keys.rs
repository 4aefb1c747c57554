//! [`LiveKeys`], a view of one key prefix across all live nodes.
//!
//! The view compares successive snapshots of the live nodes. It therefore needs no queue, cannot fall behind,
//! and never splits a batch of writes.

use std::collections::BTreeMap;

use tidings_core::{Key, NodeName, Value};

use crate::live_nodes::{LiveNode, LiveNodes, LiveNodesWatcher};
use crate::reader_as_stream::impl_into_stream;

/// A view of the keys with one prefix on all live nodes, which yields what was added, changed and removed.
/// Created by [`Node::live_keys`](crate::Node::live_keys).
///
/// A node's keys are added when it becomes live, and removed when it becomes unreachable or departs. The view
/// does not keep the node running, so keep a [`Node`](crate::Node) as well.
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
    reported: Option<LiveNodes>,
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
            let nodes = self.watcher.changed().await.ok()?;
            let previous = self.reported.replace(nodes.clone());
            let is_first = previous.is_none();
            let diff = LiveKeysDiff::between(&previous.unwrap_or_default(), &nodes, &self.prefix);
            if is_first || diff != LiveKeysDiff::default() {
                return Some(diff);
            }
        }
    }

    /// Iterates over the keys that the differences so far add up to, sorted by node and key.
    pub fn iter(&self) -> impl Iterator<Item = LiveKey> {
        let nodes = self.reported.iter().flat_map(LiveNodes::iter);
        nodes.flat_map(|node| node.stored_keys(&self.prefix).map(|pair| LiveKey::new(&node.name, pair)))
    }
}

impl_into_stream!(LiveKeys, LiveKeysDiff);

impl LiveKeysDiff {
    fn between(old: &LiveNodes, new: &LiveNodes, prefix: &str) -> Self {
        let mut versions_by_name: BTreeMap<_, [Option<&LiveNode>; 2]> = BTreeMap::new();
        for (index, nodes) in [old, new].into_iter().enumerate() {
            for node in nodes.iter() {
                versions_by_name.entry(&node.name).or_default()[index] = Some(node);
            }
        }
        let mut diff = Self::default();
        for (name, [old_node, new_node]) in versions_by_name {
            // Snapshots share the nodes that have not changed.
            if old_node.map(std::ptr::from_ref) == new_node.map(std::ptr::from_ref) {
                continue;
            }
            let mut old_values: BTreeMap<_, _> =
                old_node.into_iter().flat_map(|node| node.stored_keys(prefix)).collect();
            for (key, value) in new_node.into_iter().flat_map(|node| node.stored_keys(prefix)) {
                match old_values.remove(key) {
                    None => diff.added.push(LiveKey::new(name, (key, value))),
                    Some(old_value) if old_value != value => {
                        diff.changed.push(LiveKey::new(name, (key, value)));
                    }
                    Some(_) => {}
                }
            }
            diff.removed.extend(old_values.into_iter().map(|pair| LiveKey::new(name, pair)));
        }
        diff
    }
}

impl LiveKey {
    fn new(node: &NodeName, (key, value): (&Key, &Value)) -> Self {
        Self { node: node.clone(), key: key.clone(), value: value.clone() }
    }
}
