//! The other participants at one moment, as the rules see them.

use std::collections::BTreeMap;

use super::announcement::{Announcement, Header, Mark};
use crate::state::cluster::Cluster;
use crate::types::machine::is_same_machine;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::version::Generation;

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// Sorted by rank.
    pub live: Vec<Peer>,
    /// The holders that are unreachable or have departed, unless their marks are provisional, or they have departed
    /// without a disk.
    pub absent_holders: Vec<NodeId>,
    /// Whether a holder is known whose mark is not provisional.
    pub knows_settled_holder: bool,
    /// Whether only a node on another machine counts as a second copy.
    pub needs_other_machine: bool,
}

/// A live participant other than this node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer {
    pub id: NodeId,
    pub header: Header,
    pub is_holder: bool,
    /// Whether this node can expect to reach the peer directly.
    pub is_neighbour: bool,
    pub is_on_own_machine: bool,
    pub generation: Generation,
}

impl Survey {
    pub(super) fn new(cluster: &Cluster, peers: &BTreeMap<NodeId, Announcement>) -> Self {
        let mut survey = Self::default();
        let own_ip = cluster.own_endpoint().address().ip();
        for (&id, &Announcement { header, mark }) in peers {
            let state = cluster.member_state(id);
            let is_gone = |mark: Mark| mark.lacks_disk && state == Some(MemberState::Departed);
            let is_settled_holder = mark.is_some_and(|mark| !mark.is_provisional && !is_gone(mark));
            survey.knows_settled_holder |= is_settled_holder;
            if let Some(header) = header.filter(|_| state == Some(MemberState::Live))
                && let Some(endpoint) = cluster.endpoint(id)
            {
                survey.live.push(Peer {
                    id,
                    header,
                    is_holder: mark.is_some(),
                    is_neighbour: true,
                    is_on_own_machine: is_same_machine(endpoint.address().ip(), own_ip),
                    generation: endpoint.generation(),
                });
            } else if is_settled_holder {
                survey.absent_holders.push(id);
            }
        }
        survey.live.sort_by_key(|peer| peer.header.rank(peer.id));
        survey
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = &Peer> {
        self.live.iter().filter(|peer| peer.is_holder)
    }

    /// Returns whether the store of `peer` would be a second copy.
    pub(super) fn is_second_copy(&self, peer: &Peer) -> bool {
        !(self.needs_other_machine && peer.is_on_own_machine)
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
