//! The public methods that read keys from the local replicas, and this node's own identity.
//!
//! They hide reserved keys, which belong to the protocol and its programs.

use std::net::SocketAddr;

use crate::gossiper::Gossiper;
use crate::types::key_value::Key;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::{NodeState, Snapshot, VersionedValue};
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};

/// # Reading state
///
/// Every node holds a replica of all keys, so reads are local and send nothing. A replica is eventually
/// consistent: it may lag behind its owner. To follow changes, use [`poll_event`](Self::poll_event).
impl Gossiper {
    /// Returns the value of `owner`'s `key`, together with the owner's generation. Returns `None` if the
    /// owner is unknown, or if the key is absent or reserved.
    ///
    /// The value's remaining time to live is measured from the latest time passed to this node.
    #[must_use]
    pub fn value(&self, owner: &NodeName, key: &str) -> Option<(Generation, VersionedValue)> {
        let replica = self.cluster.endpoint(owner.id())?.replica();
        let entry = replica.entry(key).filter(|_| !key.starts_with(Key::RESERVED_PREFIX))?;
        let value = VersionedValue::from_entry(entry, self.rounds.now)?;
        Some((replica.generation(), value))
    }

    /// Returns the membership details and keys of the node `name`, or `None` if it is unknown.
    #[must_use]
    pub fn state(&self, name: &NodeName, now: Moment) -> Option<NodeState> {
        self.state_with_prefix(name, "", now)
    }

    /// Returns the node `name` like [`state`](Self::state), but only with the keys that start with `prefix`.
    #[must_use]
    pub fn state_with_prefix(&self, name: &NodeName, prefix: &str, now: Moment) -> Option<NodeState> {
        self.node_state(name.id(), prefix, now)
    }

    /// Returns a copy of all known nodes and their keys, sorted by node name.
    #[must_use]
    pub fn snapshot(&self, now: Moment) -> Snapshot {
        self.snapshot_with_prefix("", now)
    }

    /// Returns all nodes like [`snapshot`](Self::snapshot), but only with the keys that start with `prefix`.
    #[must_use]
    pub fn snapshot_with_prefix(&self, prefix: &str, now: Moment) -> Snapshot {
        let ids = self.cluster.endpoints().ids().iter();
        let mut nodes: Vec<_> = ids.filter_map(|&id| self.node_state(id, prefix, now)).collect();
        nodes.sort_by(|left, right| left.member.name.cmp(&right.member.name));
        Snapshot { nodes }
    }

    /// Returns this node's name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        self.cluster.own_endpoint().name()
    }

    /// Returns the address at which other nodes reach this node.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.cluster.own_endpoint().address()
    }

    /// Returns this node's generation, the number of its current incarnation.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.cluster.own_endpoint().generation()
    }

    /// Returns the version of this node's newest visible write. A write that still waits for the disk is not
    /// visible yet.
    #[must_use]
    pub fn own_version(&self) -> Version {
        self.cluster.own_endpoint().max_version()
    }

    /// Returns whether any key of this node currently holds the write with this `version`.
    #[must_use]
    pub fn is_write_visible(&self, version: Version) -> bool {
        let previous_version = Version(version.0.saturating_sub(1));
        let first_later_entry = self.cluster.own_endpoint().replica().entries_after(previous_version).next();
        first_later_entry.is_some_and(|(_, entry)| entry.version == version)
    }

    fn node_state(&self, id: NodeId, prefix: &str, now: Moment) -> Option<NodeState> {
        let member = self.member(id, now)?;
        let entries = self.cluster.endpoint(id)?.replica().entries_with_prefix(prefix);
        let user_values = entries
            .filter(|(key, _)| !key.is_reserved() && Key::is_selected(key, prefix))
            .filter_map(|(key, entry)| Some((key.clone(), VersionedValue::from_entry(entry, now)?)));
        Some(NodeState {
            member,
            entries: user_values.collect(),
            suspected: self.detection_rules(now).phi_breakdown(id),
        })
    }
}
