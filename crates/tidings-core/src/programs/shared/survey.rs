//! The other participants at one moment, as the rules see them.

use std::collections::BTreeMap;

use super::announcement::{Announcement, Header};
use crate::state::cluster::Cluster;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// Sorted by rank.
    pub live: Vec<Peer>,
    /// The holders that are unreachable or have departed, unless their marks are provisional.
    pub absent_holders: Vec<NodeId>,
}

/// A live participant other than this node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer {
    pub id: NodeId,
    pub header: Header,
    pub is_holder: bool,
    /// Whether this node can expect to reach the peer directly.
    pub is_neighbour: bool,
}

impl Survey {
    pub(super) fn new(cluster: &Cluster, peers: &BTreeMap<NodeId, Announcement>) -> Self {
        let mut survey = Self::default();
        for (&id, &Announcement { header, mark }) in peers {
            if let Some(header) = header.filter(|_| cluster.member_state(id) == Some(MemberState::Live)) {
                survey.live.push(Peer { id, header, is_holder: mark.is_some(), is_neighbour: true });
            } else if mark.is_some_and(|mark| !mark.is_provisional) {
                survey.absent_holders.push(id);
            }
        }
        survey.live.sort_by_key(|peer| peer.header.rank(peer.id));
        survey
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = &Peer> {
        self.live.iter().filter(|peer| peer.is_holder)
    }

    /// Applies this node's list of neighbours, unless none of them takes part.
    pub(super) fn restrict_to_neighbours(&mut self, is_neighbour: impl Fn(NodeId) -> bool) {
        if self.live.iter().any(|peer| is_neighbour(peer.id)) {
            for peer in &mut self.live {
                peer.is_neighbour = is_neighbour(peer.id);
            }
        }
    }

    /// Returns the peers with which to exchange the store.
    pub(super) fn contacts(&self) -> Vec<Peer> {
        self.live.iter().filter(|peer| peer.is_neighbour && peer.header.can_pull).copied().collect()
    }

    /// Returns the nodes that a node which is not ready waits for.
    pub(super) fn awaited_nodes(&self) -> Vec<NodeId> {
        let ready = self.holders().filter(|peer| peer.header.is_ready_holder).map(|peer| peer.id).collect();
        let holders = self.holders().map(|peer| peer.id).collect();
        [ready, holders, self.absent_holders.clone()]
            .into_iter()
            .find(|ids| !ids.is_empty())
            .unwrap_or_default()
    }
}
