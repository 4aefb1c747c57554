//! The advertised addresses of nodes that answer only at another address for now, as behind NAT with a stale flow.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::state::cluster::Cluster;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;

/// After how many rounds an advertised address is tried again.
const RETRY_AFTER_ROUNDS: u64 = 10;

/// For each such node, the address that it advertises, and the round in which that is tried next.
#[derive(Debug, Default)]
pub(crate) struct DisplacedAddresses(BTreeMap<NodeId, (SocketAddr, u64)>);

impl DisplacedAddresses {
    /// Records that another address replaces `address`, unless an earlier one of `id` was replaced already.
    pub(crate) fn insert(&mut self, id: NodeId, address: SocketAddr, round: u64) {
        self.0.entry(id).or_insert((address, round + RETRY_AFTER_ROUNDS));
    }

    pub(crate) fn remove(&mut self, id: NodeId) {
        self.0.remove(&id);
    }

    /// The address that `id` advertises, if another one has replaced it.
    pub(crate) fn advertised_address(&self, id: NodeId) -> Option<SocketAddr> {
        self.0.get(&id).map(|(address, _)| *address)
    }

    /// The advertised address to try in this round: of those that are due, the one that has waited longest.
    pub(crate) fn next_address_to_retry(&mut self, cluster: &Cluster) -> Option<SocketAddr> {
        self.0.retain(|&id, _| cluster.endpoint(id).is_some());
        let live = self.0.iter_mut().filter(|(id, _)| cluster.member_state(**id) == Some(MemberState::Live));
        let (address, due) = live.map(|(_, entry)| entry).min_by_key(|(_, due)| *due)?;
        if *due > cluster.round() {
            return None;
        }
        *due = cluster.round() + RETRY_AFTER_ROUNDS;
        Some(*address)
    }
}
