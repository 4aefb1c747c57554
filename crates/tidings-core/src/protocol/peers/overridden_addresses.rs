//! Remembers the advertised addresses of nodes that currently respond only at a different address, for
//! example behind a NAT with a stale mapping. The advertised addresses are retried periodically, so that this
//! node can switch back.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::state::cluster::Cluster;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;

/// The number of rounds between two attempts to reach a node at its advertised address.
const RETRY_AFTER_ROUNDS: u64 = 10;

/// The nodes that are being contacted at an address other than the advertised one. Each has its advertised
/// address and the round in which to retry that address.
#[derive(Debug, Default)]
pub(crate) struct OverriddenAddresses(BTreeMap<NodeId, (SocketAddr, u64)>);

impl OverriddenAddresses {
    /// Records that the node `id` is no longer contacted at `advertised_address`. Keeps the existing record
    /// if there is one.
    pub(crate) fn insert(&mut self, id: NodeId, advertised_address: SocketAddr, round: u64) {
        self.0.entry(id).or_insert((advertised_address, round + RETRY_AFTER_ROUNDS));
    }

    pub(crate) fn remove(&mut self, id: NodeId) {
        self.0.remove(&id);
    }

    /// Returns the advertised address of the node `id` if the node is currently contacted at a different one.
    pub(crate) fn advertised_address(&self, id: NodeId) -> Option<SocketAddr> {
        self.0.get(&id).map(|(address, _)| *address)
    }

    /// Returns the advertised address of a live node whose retry is the most overdue, and schedules its next
    /// retry. Returns `None` if no retry is due.
    pub(crate) fn next_address_to_retry(&mut self, cluster: &Cluster) -> Option<SocketAddr> {
        self.0.retain(|&id, _| cluster.endpoint(id).is_some());
        let live_entries =
            self.0.iter_mut().filter(|(id, _)| cluster.member_state(**id) == Some(MemberState::Live));
        let (address, retry_round) =
            live_entries.map(|(_, entry)| entry).min_by_key(|(_, retry_round)| *retry_round)?;
        if *retry_round > cluster.round() {
            return None;
        }
        *retry_round = cluster.round() + RETRY_AFTER_ROUNDS;
        Some(*address)
    }
}
