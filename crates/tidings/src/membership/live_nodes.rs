//! A snapshot of all nodes and their keys that any thread can read without calling the driver.
//!
//! The driver applies each batch of events to a [`LiveSnapshot`], and publishes it on a tokio watch channel.
//! The snapshot consists of persistent trees, which share their unchanged parts, so an update copies only a path
//! of each tree and a reader's copy is a pointer. [`LiveNodesWatcher`] exposes the live nodes, and
//! `Node::get` reads the keys of all nodes.

pub(crate) mod change_log;

use std::borrow::Borrow;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync as Map;
use tidings_core::{
    Event, EventKind, Generation, Gossiper, Key, Lifetime, MemberState, NodeName, NodeState, Time, Value,
    Version, VersionedValue,
};
use tokio::time::Instant;

use crate::error::Error;
use crate::readers::key_record::KeyRecord;
use crate::readers::snapshot::SnapshotReader;
use crate::readers::watch_queues::matches_prefix;
use change_log::{Change, ChangeLog};

/// An always up-to-date view of the live nodes and their keys. Created by
/// [`Node::live_nodes`](crate::Node::live_nodes).
///
/// Any thread can read it in a fraction of a microsecond, without `await`. Clones track changes
/// independently. The watcher does not keep the node running, so keep a [`Node`](crate::Node) as well.
///
/// # Examples
/// ```
/// use tidings::testing::Network;
/// use tidings::Node;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// let network = Network::new();
/// let ann = Node::builder("ann").network(&network).start().await?;
/// let mut watcher = ann.live_nodes().await?;
/// assert_eq!(watcher.nodes().len(), 1);
///
/// let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await?;
/// let nodes = watcher.wait_for(|nodes| nodes.len() == 2).await?;
/// assert_eq!(nodes.get("bob").map(|node| node.address), Some(bob.address()));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Once the node has stopped, [`nodes`](Self::nodes) is empty, and waiting for a change returns
/// [`Error::Stopped`].
///
/// # Cancel safety
/// [`changed`](Self::changed) and [`wait_for`](Self::wait_for) are cancel safe.
#[derive(Debug, Clone)]
pub struct LiveNodesWatcher {
    pub(crate) reader: SnapshotReader<LiveSnapshot>,
    /// The [revision](LiveSnapshot::revision) that was last returned.
    seen_revision: Option<u64>,
}

/// A snapshot of the live nodes, indexed by name. It includes the local node.
#[derive(Clone, Default)]
pub struct LiveNodes(Map<NodeName, Arc<LiveNode>>);

/// A live node with its keys, as part of a [`LiveNodes`] snapshot.
#[derive(Clone)]
#[non_exhaustive]
pub struct LiveNode {
    /// The node's name.
    pub name: NodeName,
    /// The node's gossip address.
    pub address: SocketAddr,
    /// The node's current generation, which increases with every restart.
    pub generation: Generation,
    keys: Map<Key, CachedValue>,
}

/// A key's value in the snapshot, with its version and expiry.
#[derive(Debug, Clone)]
struct CachedValue {
    value: Value,
    version: Version,
    /// When the value expires, or `None` if it has no time to live.
    expires_at: Option<Instant>,
    is_ephemeral: bool,
}

/// The snapshot that the driver publishes to readers: all known nodes with their keys, and separately the
/// nodes that are live.
#[derive(Debug, Clone, Default)]
pub(crate) struct LiveSnapshot {
    all_nodes: Map<NodeName, Arc<LiveNode>>,
    pub(crate) live_nodes: LiveNodes,
    pub(crate) changes: ChangeLog,
    /// The number of changes to the live nodes, apart from those to the counters' pages.
    revision: u64,
}

impl LiveNodesWatcher {
    pub(crate) fn new(reader: SnapshotReader<LiveSnapshot>) -> Self {
        Self { reader, seen_revision: None }
    }

    /// Returns a snapshot of the current live nodes. No keys or values are copied.
    #[must_use]
    pub fn nodes(&self) -> LiveNodes {
        self.reader.current().map(|snapshot| snapshot.live_nodes).unwrap_or_default()
    }

    /// Returns the live nodes: at once on the first call, and afterwards when a node becomes or ceases to be
    /// live, or a live node's keys change.
    ///
    /// A change between two calls is not missed, but several changes may be reported as one.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the next call returns the change.
    pub async fn changed(&mut self) -> Result<LiveNodes, Error> {
        loop {
            let snapshot = self.reader.changed().await?;
            if self.seen_revision.replace(snapshot.revision) != Some(snapshot.revision) {
                return Ok(snapshot.live_nodes);
            }
        }
    }

    /// Waits until `predicate` is true for the live nodes, and returns them. It tests the current nodes
    /// first.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] if the node stops before the predicate is true.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Snapshots that the predicate has rejected count as seen for
    /// [`changed`](Self::changed).
    pub async fn wait_for(
        &mut self,
        mut predicate: impl FnMut(&LiveNodes) -> bool,
    ) -> Result<LiveNodes, Error> {
        self.seen_revision = None;
        let is_wanted = |snapshot: &LiveSnapshot| {
            self.seen_revision.replace(snapshot.revision) != Some(snapshot.revision)
                && predicate(&snapshot.live_nodes)
        };
        Ok(self.reader.wait_for(is_wanted).await?.live_nodes)
    }
}

impl LiveNodes {
    /// Returns the number of live nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Returns whether there are no live nodes, which is the case after the local node has left or stopped.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the node called `name`, if it is live.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&LiveNode> {
        self.0.get(name).map(AsRef::as_ref)
    }

    /// Iterates over the live nodes, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &LiveNode> {
        self.0.values().map(AsRef::as_ref)
    }
}

impl<'a> IntoIterator for &'a LiveNodes {
    type Item = &'a LiveNode;
    type IntoIter = Box<dyn Iterator<Item = &'a LiveNode> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl LiveNode {
    /// Returns the value of `key`, or `None` if the key does not exist or has expired.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.keys.get(key).filter(|cached| cached.is_unexpired()).map(|cached| &cached.value)
    }

    /// Iterates over the keys that start with `prefix` and their values, sorted by key.
    pub fn keys_with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&Key, &Value)> {
        let unexpired = self.cached_values(prefix).filter(|(_, cached)| cached.is_unexpired());
        unexpired.map(|(key, cached)| (key, &cached.value))
    }

    /// Iterates over all keys and their values, sorted by key.
    pub fn keys(&self) -> impl Iterator<Item = (&Key, &Value)> {
        self.keys_with_prefix("")
    }

    /// Iterates like [`keys_with_prefix`](Self::keys_with_prefix), but includes expired values that the node has
    /// not removed yet. The result therefore does not depend on when the snapshot is read.
    pub(crate) fn stored_keys(&self, prefix: &str) -> impl Iterator<Item = (&Key, &Value)> {
        self.cached_values(prefix).map(|(key, cached)| (key, &cached.value))
    }

    /// Returns one of the [`stored_keys`](Self::stored_keys).
    pub(crate) fn stored_value(&self, key: &Key) -> Option<&Value> {
        self.keys.get(key).map(|cached| &cached.value)
    }

    fn cached_values(&self, prefix: &str) -> impl Iterator<Item = (&Key, &CachedValue)> {
        entries_with_prefix(&self.keys, prefix).filter(move |(key, _)| Key::is_selected(key, prefix))
    }
}

/// Iterates over the entries of `map` whose keys start with `prefix`, without visiting the others.
fn entries_with_prefix<'a, K: Borrow<str> + Ord, V>(
    map: &'a Map<K, V>,
    prefix: &str,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    let from_prefix = map.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    from_prefix.take_while(move |(key, _)| (*key).borrow().starts_with(prefix))
}

/// Two snapshots are equal if they have the same nodes, with the same addresses, generations and values.
impl PartialEq for LiveNodes {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len()
            && self
                .0
                .values()
                .zip(other.0.values())
                .all(|(left, right)| Arc::ptr_eq(left, right) || left == right)
    }
}

impl PartialEq for LiveNode {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, self.address, self.generation) == (&other.name, other.address, other.generation)
            && self.keys().eq(other.keys())
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for LiveNodes {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for LiveNode {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct as _;

        let mut fields = serializer.serialize_struct("LiveNode", 4)?;
        fields.serialize_field("name", &self.name)?;
        fields.serialize_field("address", &self.address)?;
        fields.serialize_field("generation", &self.generation)?;
        fields.serialize_field("keys", &self.keys().collect::<std::collections::BTreeMap<_, _>>())?;
        fields.end()
    }
}

impl fmt::Debug for LiveNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl fmt::Debug for LiveNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, address, generation, .. } = self;
        let mut debug = f.debug_struct("LiveNode");
        debug.field("name", name).field("address", address).field("generation", generation);
        debug.field("keys", &self.keys().collect::<std::collections::BTreeMap<_, _>>()).finish()
    }
}

impl CachedValue {
    fn new(current: VersionedValue) -> Self {
        let VersionedValue { value, version, lifetime: Lifetime { ttl, is_ephemeral } } = current;
        // A time to live that overflows `Instant` outlasts this process, so it counts as no expiry.
        let expires_at = ttl.and_then(|ttl| Instant::now().checked_add(ttl));
        Self { value, version, expires_at, is_ephemeral }
    }

    fn is_unexpired(&self) -> bool {
        self.expires_at.is_none_or(|expires_at| expires_at > Instant::now())
    }
}

impl LiveSnapshot {
    /// Builds a snapshot of all nodes that `core` knows.
    pub(crate) fn from_core(core: &Gossiper, now: Time) -> Self {
        let mut snapshot = Self::default();
        for NodeState { member, mut entries, .. } in core.snapshot(now.moment).nodes {
            let pages = core.state_with_prefix(&member.name, Key::COUNTERS_PREFIX, now.moment);
            entries.extend(pages.into_iter().flat_map(|state| state.entries));
            let keys = entries.into_iter().map(|(key, current)| (key, CachedValue::new(current))).collect();
            let name = member.name;
            let address = member.address;
            let generation = member.generation;
            let node = Arc::new(LiveNode { name: name.clone(), address, generation, keys });
            if member.standing == MemberState::Live {
                snapshot.live_nodes.0.insert_mut(name.clone(), Arc::clone(&node));
            }
            snapshot.all_nodes.insert_mut(name, node);
        }
        snapshot
    }

    /// Updates the snapshot with `event`, and returns whether the live nodes changed.
    pub(crate) fn apply_event(&mut self, core: &Gossiper, event: &Event) -> bool {
        let has_changed = self.update_nodes(core, event);
        self.revision += u64::from(has_changed && matches_prefix(event, ""));
        has_changed
    }

    fn update_nodes(&mut self, core: &Gossiper, event: &Event) -> bool {
        let key = if let EventKind::Set { key, .. } | EventKind::Deleted { key, .. } = &event.kind {
            Some(key.clone())
        } else {
            None
        };
        self.changes.push(Change { node: event.node.clone(), key });
        let was_live = self.live_nodes.0.contains_key(&event.node);
        match &event.kind {
            EventKind::Forgotten { .. } => {
                self.all_nodes.remove_mut(&event.node);
                return self.live_nodes.0.remove_mut(&event.node);
            }
            EventKind::Set { key, version, .. } => {
                let current = core.value(&event.node, key.as_str()).map(|(_, current)| current);
                // If the key has been overwritten since, a later event delivers the new value.
                let current = current.filter(|current| current.version == *version);
                self.update_node(core, &event.node, |keys| {
                    if let Some(current) = current {
                        keys.insert_mut(key.clone(), CachedValue::new(current));
                    }
                });
            }
            EventKind::Deleted { key, .. } => {
                self.update_node(core, &event.node, |keys| {
                    keys.remove_mut(key);
                });
            }
            EventKind::Joined => self.update_node(core, &event.node, |_| {}),
            // A program that starts the same way writes the same versions again. That causes no event, although
            // the lifetimes are new.
            EventKind::Restarted => self.update_node(core, &event.node, |keys| {
                for key in keys.clone().keys() {
                    if let Some((_, current)) = core.value(&event.node, key) {
                        keys.insert_mut(key.clone(), CachedValue::new(current));
                    }
                }
            }),
            EventKind::Live | EventKind::Unreachable { .. } | EventKind::Departed => {
                self.update_node(core, &event.node, |_| {});
                if event.kind == EventKind::Live {
                    if let Some(node) = self.all_nodes.get(&event.node) {
                        self.live_nodes.0.insert_mut(event.node.clone(), Arc::clone(node));
                    }
                    return true;
                }
                return self.live_nodes.0.remove_mut(&event.node);
            }
            EventKind::StreamFailed { .. } => return false,
        }
        was_live
    }

    /// Refreshes the address of the node `name` from `core`, and returns whether that node is live.
    pub(crate) fn update_address(&mut self, core: &Gossiper, name: &NodeName) -> bool {
        self.update_node(core, name, |_| {});
        let is_live = self.live_nodes.0.contains_key(name);
        self.revision += u64::from(is_live);
        is_live
    }

    /// Applies `change` to the keys of the node `name`, and refreshes its address and generation from `core`.
    fn update_node(
        &mut self,
        core: &Gossiper,
        name: &NodeName,
        change: impl FnOnce(&mut Map<Key, CachedValue>),
    ) {
        let Some((address, generation)) = core.address_and_generation(name) else { return };
        let mut keys = self.all_nodes.get(name).map(|node| node.keys.clone()).unwrap_or_default();
        change(&mut keys);
        let node = Arc::new(LiveNode { name: name.clone(), address, generation, keys });
        if self.live_nodes.0.contains_key(name) {
            self.live_nodes.0.insert_mut(name.clone(), Arc::clone(&node));
        }
        self.all_nodes.insert_mut(name.clone(), node);
    }

    /// Returns the unexpired value of `key` at the node `owner`, whether or not that node is live.
    pub(crate) fn get(&self, owner: &str, key: &str) -> Option<KeyRecord> {
        let node = self.all_nodes.get(owner)?;
        let CachedValue { value, version, expires_at, is_ephemeral } = node.keys.get(key)?.clone();
        let now = Instant::now();
        let ttl = match expires_at {
            Some(expires_at) => {
                Some(expires_at.checked_duration_since(now).filter(|remaining| !remaining.is_zero())?)
            }
            None => None,
        };
        let lifetime = Lifetime { ttl, is_ephemeral };
        Some(KeyRecord { generation: node.generation, version, value, lifetime })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        static KEYS_READ: Cell<usize> = const { Cell::new(0) };
    }

    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    struct CountingKey(String);

    impl Borrow<str> for CountingKey {
        fn borrow(&self) -> &str {
            KEYS_READ.set(KEYS_READ.get() + 1);
            &self.0
        }
    }

    #[test]
    fn a_prefix_lookup_does_not_read_unrelated_keys() {
        let keys = [("a", 5_000), ("b", 10), ("c", 5_000)]
            .into_iter()
            .flat_map(|(prefix, count)| (0..count).map(move |index| format!("{prefix}/{index}")));
        let map: Map<_, _> = keys.map(|key| (CountingKey(key), ())).collect();
        assert_eq!(entries_with_prefix(&map, "b/").count(), 10);
        assert!(KEYS_READ.get() < 100, "{} keys were read", KEYS_READ.get());
    }
}
