//! What is known of one node: its record, its newest heartbeat, and what is believed of it.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::state::phi::HeartbeatHistory;
use crate::state::replica::Replica;
use crate::types::delta::Introduction;
use crate::types::digest_entry::{DigestEntry, HeartbeatEntry};
use crate::types::entry::Key;
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::summary::Summary;
use crate::types::time::Moment;
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

/// One node, as this one knows it.
///
/// Ten thousand nodes that know each other have a hundred million of these. So what is the same for all nodes that know
/// the node is in its record, and what few nodes have is elsewhere.
#[derive(Debug, Clone)]
pub(crate) struct EndpointState {
    /// What all nodes that know it hold alike.
    pub record: Arc<NodeRecord>,
    /// The newest known heartbeat, in the life that the record is of.
    pub heartbeat: Heartbeat,
    /// When that heartbeat was authored. That is earlier than it arrived, by the age it came with.
    pub heartbeat_authored_at: Moment,
    /// How its heartbeats have been coming in.
    pub heartbeat_history: HeartbeatHistory,
    /// What is believed of it.
    pub list_position: ListPosition,
}

impl EndpointState {
    /// A node with this record, whose heartbeat was authored at `authored`.
    pub(crate) fn new(
        record: NodeRecord,
        heartbeat: Heartbeat,
        authored: Moment,
        pulse: HeartbeatHistory,
    ) -> Self {
        let record = Arc::new(record);
        let seat = ListPosition::default();
        Self {
            record,
            heartbeat,
            heartbeat_authored_at: authored,
            heartbeat_history: pulse,
            list_position: seat,
        }
    }

    /// Its newest heartbeat, for a death certificate. For a departed node, it is one beyond all of that life.
    pub(crate) fn certificate_heartbeat(&self) -> HeartbeatState {
        let head = self.heartbeat_state();
        if self.has_departed() {
            HeartbeatState { heartbeat: DigestEntry::DEPARTED_HEARTBEAT, ..head }
        } else {
            head
        }
    }

    /// Its name.
    pub(crate) fn name(&self) -> &NodeName {
        &self.record.name
    }

    /// Where it gossips in this life.
    pub(crate) fn address(&self) -> SocketAddr {
        self.record.address
    }

    /// Its state.
    pub(crate) fn replica(&self) -> &Replica {
        &self.record.replica
    }

    /// Its known life.
    pub(crate) fn generation(&self) -> Generation {
        self.record.replica.generation()
    }

    /// The version up to which its state is known.
    pub(crate) fn max_version(&self) -> Version {
        self.record.replica.max_version()
    }

    /// Its life and its newest heartbeat.
    pub(crate) fn heartbeat_state(&self) -> HeartbeatState {
        HeartbeatState { generation: self.generation(), heartbeat: self.heartbeat }
    }

    /// Its digest entry.
    pub(crate) fn digest_entry(&self, id: NodeId) -> DigestEntry {
        DigestEntry { id, generation: self.generation(), max: self.max_version() }
    }

    /// Its newest heartbeat, as this node relays it at `now`.
    pub(crate) fn heartbeat_entry(&self, id: NodeId, now: Moment) -> HeartbeatEntry {
        let HeartbeatState { generation, heartbeat } = self.heartbeat_state();
        HeartbeatEntry { id, generation, heartbeat, age: now.since(self.heartbeat_authored_at) }
    }

    /// Its part of the summary.
    pub(crate) fn summary_term(&self, id: NodeId) -> Summary {
        Summary::for_owner(id, self.generation(), self.max_version())
    }

    /// Its introduction, for a node that does not know it.
    pub(crate) fn introduction(&self, now: Moment) -> Introduction {
        let name = self.name().clone();
        let address = self.address();
        let heartbeat = self.heartbeat;
        let is_unreachable = match self.list_position.member_state() {
            Some(MemberState::Unreachable) => true,
            // The verdict can be pending for a minute (D7), and the receiver has none of the evidence.
            Some(MemberState::Live) => self
                .heartbeat_history
                .suspicion
                .as_ref()
                .is_some_and(|known| known.is_verdict_deferred || known.is_persistent),
            Some(MemberState::Departed) | None => false,
        };
        Introduction { name, address, heartbeat, age: now.since(self.heartbeat_authored_at), is_unreachable }
    }

    /// Whether it announced its departure in this life.
    pub(crate) fn has_departed(&self) -> bool {
        self.replica().entry(Key::DEPARTED_KEY).is_some_and(|entry| entry.value.is_some())
    }
}

/// Where a node is entered: on which list, if any, and at which place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ListPosition {
    pub(crate) member_state: Option<MemberState>,
    pub(crate) index: u32,
}

impl ListPosition {
    /// What is believed of the node; `None` if nothing was ever entered.
    pub(crate) fn member_state(self) -> Option<MemberState> {
        self.member_state
    }
}

/// What is known of a node, apart from its heartbeats.
///
/// It rarely changes, and most nodes that know a node have the same record of it. So it is kept behind an
/// [`Arc`](std::sync::Arc), and is copied when it changes. Many cores in one process can have one record in common: see
/// [`Interner`](crate::Interner).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeRecord {
    /// Its state. It is the first field, so that a comparison tells records of different versions apart at once.
    pub replica: Replica,
    /// Where it gossips in this life.
    pub address: SocketAddr,
    /// Its name.
    pub name: NodeName,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten thousand nodes that know each other fit a machine. They have a hundred million of these.
    #[test]
    fn what_is_known_of_a_node_takes_tens_of_bytes() {
        assert!(size_of::<EndpointState>() <= 80, "{} bytes", size_of::<EndpointState>());
    }
}
