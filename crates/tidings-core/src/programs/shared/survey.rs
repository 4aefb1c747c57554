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
}

impl Survey {
    pub(super) fn new(cluster: &Cluster, peers: &BTreeMap<NodeId, Announcement>) -> Self {
        let mut survey = Self::default();
        for (&id, &Announcement { header, mark }) in peers {
            if let Some(header) = header.filter(|_| cluster.member_state(id) == Some(MemberState::Live)) {
                survey.live.push(Peer { id, header, is_holder: mark.is_some() });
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

    /// Returns the peers with which to exchange the store: this node's neighbours, if it has any that take part.
    pub(super) fn contacts(&self, is_neighbour: impl Fn(NodeId) -> bool) -> Vec<Peer> {
        let all = self.live.iter().filter(|peer| peer.header.can_pull).copied();
        let neighbours: Vec<_> = all.clone().filter(|peer| is_neighbour(peer.id)).collect();
        if neighbours.is_empty() { all.collect() } else { neighbours }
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
