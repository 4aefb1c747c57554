//! What a node knows, at hand for any thread: the live nodes with their keys, and all values.
//!
//! The driver keeps it current from the events that it tells. It is made of trees that share what did not change, so a
//! change costs the same at any number of nodes and keys, and readers never wait for the node.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync as Map;
use tidings_core::{
    Event, EventKind, Generation, Gossiper, Key, Lifetime, MemberState, NodeName, NodeState, Time, Value,
    Version, VersionedValue,
};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::Error;
use crate::node::KeyRecord;

/// The live nodes, always current. [`Node::live_nodes`](crate::Node::live_nodes) returns it.
///
/// Reading it costs a fraction of a microsecond, on any thread, and asks nobody. The first [`changed`](Self::changed)
/// returns at once. Its clones are independent readers.
///
/// It does not keep the node running: keep a [`Node`](crate::Node). Once the node has ended, no node is live here.
#[derive(Debug, Clone)]
pub struct LiveNodesWatcher(watch::Receiver<LiveSnapshot>);

/// The live nodes at one moment, by name. The node that returned them is among them.
#[derive(Clone, Default)]
pub struct LiveNodes(Map<NodeName, Arc<LiveNode>>);

/// A live node and its keys.
#[derive(Clone)]
#[non_exhaustive]
pub struct LiveNode {
    /// Its name.
    pub name: NodeName,
    /// The address at which it gossips.
    pub address: SocketAddr,
    /// Its present generation.
    pub generation: Generation,
    keys: Map<Key, CachedValue>,
}

/// What a key shows.
#[derive(Debug, Clone)]
struct CachedValue {
    value: Value,
    version: Version,
    /// When it expires.
    expires_at: Option<Instant>,
    is_ephemeral: bool,
}

/// All that is at hand.
#[derive(Debug, Clone, Default)]
pub(crate) struct LiveSnapshot {
    all_nodes: Map<NodeName, Arc<LiveNode>>,
    live_nodes: LiveNodes,
}

impl LiveNodesWatcher {
    pub(crate) fn new(mut picture: watch::Receiver<LiveSnapshot>) -> Self {
        // What there is now is news to a new reader.
        picture.mark_changed();
        Self(picture)
    }

    /// The live nodes now. This copies nothing.
    #[must_use]
    pub fn nodes(&self) -> LiveNodes {
        // Whoever only reads would use the last picture of a node that has ended for ever.
        if self.0.has_changed().is_err() {
            return LiveNodes::default();
        }
        self.0.borrow().live_nodes.clone()
    }

    /// Returns the live nodes: at once when it is called first, and then whenever a node comes or goes, or a key of a live
    /// node is written. A change since the last call counts, so none is missed. Several changes at once are one.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn changed(&mut self) -> Result<LiveNodes, Error> {
        self.0.changed().await.map_err(|_| Error::Stopped)?;
        Ok(self.0.borrow_and_update().live_nodes.clone())
    }

    /// Waits until `holds` is true of the live nodes, and returns them. If it is true now, this returns at once.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn wait_for(&mut self, mut holds: impl FnMut(&LiveNodes) -> bool) -> Result<LiveNodes, Error> {
        let found =
            self.0.wait_for(|picture| holds(&picture.live_nodes)).await.map_err(|_| Error::Stopped)?;
        Ok(found.live_nodes.clone())
    }
}

impl LiveNodes {
    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Whether there is none. That is so after the node has left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The node with this name, if it is live.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&LiveNode> {
        self.0.get(name).map(AsRef::as_ref)
    }

    /// All of them, sorted by name.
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
    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.keys.get(key).filter(|kept| kept.is_unexpired()).map(|kept| &kept.value)
    }

    /// The keys that begin with `prefix`, and their values, sorted by key.
    pub fn keys_with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&Key, &Value)> {
        self.keys().filter(move |(key, _)| key.as_str().starts_with(prefix))
    }

    /// All keys and their values, sorted by key.
    pub fn keys(&self) -> impl Iterator<Item = (&Key, &Value)> {
        self.keys.iter().filter(|(_, kept)| kept.is_unexpired()).map(|(key, kept)| (key, &kept.value))
    }
}

/// Two readings are the same if they show the same nodes, in the same generations, with the same values.
impl PartialEq for LiveNodes {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len()
            && self
                .0
                .values()
                .zip(other.0.values())
                .all(|(one, other)| Arc::ptr_eq(one, other) || one == other)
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
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter())
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for LiveNode {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct as _;

        let mut all = to.serialize_struct("LiveNode", 4)?;
        all.serialize_field("name", &self.name)?;
        all.serialize_field("address", &self.address)?;
        all.serialize_field("generation", &self.generation)?;
        all.serialize_field("keys", &self.keys().collect::<std::collections::BTreeMap<_, _>>())?;
        all.end()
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
        let mut all = f.debug_struct("LiveNode");
        all.field("name", name).field("address", address).field("generation", generation);
        all.field("keys", &self.keys().collect::<std::collections::BTreeMap<_, _>>()).finish()
    }
}

impl CachedValue {
    fn new(shown: VersionedValue) -> Self {
        let VersionedValue { value, version, lifetime: Lifetime { ttl, is_ephemeral } } = shown;
        // What expires after more than a lifetime of this process does not expire for it.
        let until = ttl.and_then(|ttl| Instant::now().checked_add(ttl));
        Self { value, version, expires_at: until, is_ephemeral }
    }

    fn is_unexpired(&self) -> bool {
        self.expires_at.is_none_or(|until| until > Instant::now())
    }
}

impl LiveSnapshot {
    /// What `core` knows.
    pub(crate) fn from_core(core: &Gossiper, now: Time) -> Self {
        let mut picture = Self::default();
        for NodeState { member, entries, .. } in core.snapshot(now.moment).nodes {
            let keys = entries.into_iter().map(|(key, shown)| (key, CachedValue::new(shown))).collect();
            let name = member.name;
            let address = member.address;
            let generation = member.generation;
            let node = Arc::new(LiveNode { name: name.clone(), address, generation, keys });
            if member.standing == MemberState::Live {
                picture.live_nodes.0.insert_mut(name.clone(), Arc::clone(&node));
            }
            picture.all_nodes.insert_mut(name, node);
        }
        picture
    }

    /// Takes what `event` tells. Returns whether that changes the live nodes.
    pub(crate) fn apply_event(&mut self, core: &Gossiper, event: &Event) -> bool {
        let was_live = self.live_nodes.0.contains_key(&event.node);
        match &event.kind {
            EventKind::Forgotten { .. } => {
                self.all_nodes.remove_mut(&event.node);
                return self.live_nodes.0.remove_mut(&event.node);
            }
            EventKind::Set { key, version, .. } => {
                let shown = core.value(&event.node, key.as_str()).map(|(_, shown)| shown);
                // If it shows something else by now, another event tells that.
                let shown = shown.filter(|shown| shown.version == *version);
                self.update_node(core, &event.node, |keys| {
                    shown.into_iter().for_each(|shown| keys.insert_mut(key.clone(), CachedValue::new(shown)));
                });
            }
            EventKind::Deleted { key, .. } => {
                self.update_node(core, &event.node, |keys| {
                    keys.remove_mut(key);
                });
            }
            EventKind::Joined | EventKind::Restarted => self.update_node(core, &event.node, |_| {}),
            EventKind::Live | EventKind::Unreachable { .. } | EventKind::Departed => {
                self.update_node(core, &event.node, |_| {});
                if event.kind == EventKind::Live {
                    let node = self.all_nodes.get(&event.node).cloned();
                    node.into_iter().for_each(|node| self.live_nodes.0.insert_mut(event.node.clone(), node));
                    return true;
                }
                return self.live_nodes.0.remove_mut(&event.node);
            }
            EventKind::StreamFailed { .. } => return false,
        }
        was_live
    }

    /// Another address of a node is known. Returns whether it is live.
    pub(crate) fn update_address(&mut self, core: &Gossiper, name: &NodeName) -> bool {
        self.update_node(core, name, |_| {});
        self.live_nodes.0.contains_key(name)
    }

    /// Changes the keys of a node, and takes its present address and life.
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

    /// What a key of any known node shows.
    pub(crate) fn get(&self, owner: &str, key: &str) -> Option<KeyRecord> {
        let node = self.all_nodes.get(owner)?;
        let CachedValue { value, version, expires_at: until, is_ephemeral } = node.keys.get(key)?.clone();
        let now = Instant::now();
        let ttl = match until {
            Some(until) => Some(until.checked_duration_since(now).filter(|left| !left.is_zero())?),
            None => None,
        };
        let lifetime = Lifetime { ttl, is_ephemeral };
        Some(KeyRecord { generation: node.generation, version, value, lifetime })
    }
}
