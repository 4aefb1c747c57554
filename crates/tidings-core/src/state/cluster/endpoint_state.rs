//! The state that this node keeps about one node: its replica, its newest heartbeat and its member state.
//!
//! [`EndpointState`] corresponds to the class of the same name in Cassandra's Gossiper.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::state::phi_accrual::HeartbeatHistory;
use crate::state::replica::Replica;
use crate::types::delta::Introduction;
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry};
use crate::types::digest_summary::Summary;
use crate::types::key_value::Key;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

/// Everything that the local node knows about one node.
///
/// This struct must stay small, because a simulation of ten thousand nodes holds a hundred million of them.
/// Data that is the same for every observer is therefore in the shared [`NodeRecord`], and rarely needed data
/// is stored elsewhere.
#[derive(Debug, Clone)]
pub(crate) struct EndpointState {
    /// The node's name, address and keys, which are usually the same for every observer.
    pub record: Arc<NodeRecord>,
    /// The node's newest known heartbeat, in the incarnation that `record` describes.
    pub heartbeat: Heartbeat,
    /// When the node produced `heartbeat`: the arrival time minus the age that came with the heartbeat.
    pub heartbeat_authored_at: Moment,
    /// The failure detector's statistics on the arrival of the node's heartbeats.
    pub heartbeat_history: HeartbeatHistory,
    /// The node's member state, and its index in the list of nodes with that state.
    pub member_list_position: MemberListPosition,
}

impl EndpointState {
    /// Creates the state of a node that is not yet in any member list.
    pub(crate) fn new(
        record: NodeRecord,
        heartbeat: Heartbeat,
        heartbeat_authored_at: Moment,
        heartbeat_history: HeartbeatHistory,
    ) -> Self {
        let record = Arc::new(record);
        let list_position = MemberListPosition::default();
        Self {
            record,
            heartbeat,
            heartbeat_authored_at,
            heartbeat_history,
            member_list_position: list_position,
        }
    }

    /// Returns the heartbeat to put in a death certificate for the node. This is the newest known heartbeat.
    /// For a departed node, it is a value that no heartbeat of the same incarnation can exceed.
    pub(crate) fn heartbeat_for_death_certificate(&self) -> HeartbeatState {
        let heartbeat_state = self.heartbeat_state();
        if self.has_departed() {
            HeartbeatState { heartbeat: DigestEntry::DEPARTED_HEARTBEAT, ..heartbeat_state }
        } else {
            heartbeat_state
        }
    }

    /// Returns the node's name.
    pub(crate) fn name(&self) -> &NodeName {
        &self.record.name
    }

    /// Returns the node's gossip address in its current incarnation.
    pub(crate) fn address(&self) -> SocketAddr {
        self.record.address
    }

    /// Returns the replica of the node's keys.
    pub(crate) fn replica(&self) -> &Replica {
        &self.record.replica
    }

    /// Returns the node's newest known generation.
    pub(crate) fn generation(&self) -> Generation {
        self.record.replica.generation()
    }

    /// Returns the version up to which the node's keys are known.
    pub(crate) fn max_version(&self) -> Version {
        self.record.replica.max_version()
    }

    /// Returns the node's generation together with its newest known heartbeat.
    pub(crate) fn heartbeat_state(&self) -> HeartbeatState {
        HeartbeatState { generation: self.generation(), heartbeat: self.heartbeat }
    }

    /// Returns the digest entry for this node, whose id is `id`.
    pub(crate) fn digest_entry(&self, id: NodeId) -> DigestEntry {
        DigestEntry { id, generation: self.generation(), max: self.max_version() }
    }

    /// Returns the node's newest heartbeat in the form in which it is relayed, with its age at `now`.
    pub(crate) fn heartbeat_entry(&self, id: NodeId, now: Moment) -> HeartbeatEntry {
        let HeartbeatState { generation, heartbeat } = self.heartbeat_state();
        HeartbeatEntry { id, generation, heartbeat, age: now.since(self.heartbeat_authored_at) }
    }

    /// Returns the hash of the node's digest entry. The digest summary is the sum of these hashes over all
    /// nodes.
    pub(crate) fn digest_entry_hash(&self, id: NodeId) -> Summary {
        Summary::for_owner(id, self.generation(), self.max_version())
    }

    /// Returns the node's name, address and heartbeat, in the form in which they are sent to a peer that does
    /// not know the node yet.
    pub(crate) fn introduction(&self, now: Moment) -> Introduction {
        let name = self.name().clone();
        let address = self.address();
        let heartbeat = self.heartbeat;
        let is_unreachable = self.heartbeat_history.outage().is_some();
        Introduction { name, address, heartbeat, age: now.since(self.heartbeat_authored_at), is_unreachable }
    }

    /// Returns whether the node has announced in its current incarnation that it is leaving.
    pub(crate) fn has_departed(&self) -> bool {
        self.replica().entry(Key::DEPARTED_KEY).is_some_and(|entry| entry.value.is_some())
    }
}

/// A node's position in the member lists: which list it is in, if any, and at which index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct MemberListPosition {
    pub(crate) member_state: Option<MemberState>,
    pub(crate) index: u32,
}

impl MemberListPosition {
    /// Returns the node's member state, or `None` if the node is not in any member list.
    pub(crate) fn member_state(self) -> Option<MemberState> {
        self.member_state
    }
}

/// A node's name, address and keys: the part of its state that heartbeats do not change.
///
/// A record rarely changes, and is the same for most observers. It is therefore kept in an
/// [`Arc`](std::sync::Arc) and copied on write, so that many simulated nodes in one process can share it. See
/// [`Interner`](crate::internal::Interner).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeRecord {
    /// The node's keys. This is the first field, so that the derived comparison finds a difference in
    /// versions early.
    pub replica: Replica,
    /// The node's gossip address in this incarnation.
    pub address: SocketAddr,
    /// The node's name.
    pub name: NodeName,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A simulation of ten thousand nodes holds a hundred million endpoint states, and has to fit on one
    /// machine.
    #[test]
    fn endpoint_state_takes_at_most_80_bytes() {
        assert!(size_of::<EndpointState>() <= 80, "{} bytes", size_of::<EndpointState>());
    }
}
