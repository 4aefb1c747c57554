//! What the driver remembers for the [life cycle](super::life_cycle).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks as _;
use tidings_core::{Gossiper, Heartbeat, MemberState, Moment, NodeId};
use tidings_services::{ContactHistory, NodeDescription};

/// How long after a node has joined its peers have returned the counts that it has lost, or have announced that.
pub(crate) const MAX_TAKEOVER_DELAY: Duration = Duration::from_secs(3);

/// What a node knows about its own start and its contact.
#[derive(Debug, Default)]
pub(crate) struct LifeCycle {
    /// The order of contacts and verdicts.
    pub(crate) contact_history: ContactHistory,
    /// Whether the data directory had the intact state of a run that had finished its start.
    pub(crate) has_run_before: bool,
    /// Whether a node without saved state still expects to be contacted by a cluster that it has forgotten.
    pub(crate) is_searching: bool,
    /// The addresses of the peers in the previous run, unless this run has met their machines.
    pub(crate) remembered_addresses: Vec<SocketAddr>,
    /// Whether the Python package remembers another machine for this node.
    pub(super) is_told_of_other_machine: bool,
    /// The peers that have announced that they miss another machine.
    pub(super) peers_missing_a_machine: BTreeSet<NodeId>,
    pub(super) has_met_other_machine: bool,
    pub(super) has_met_worker: bool,
    /// Whether a datagram has come from another machine in this run.
    pub(crate) has_heard_other_machine: bool,
    pub(crate) joined_at: Option<Moment>,
    /// Whether a former member has searched for its cluster in vain.
    pub(super) has_restarted_alone: bool,
    pub(super) misses_other_machine: bool,
    pub(super) reviewed_round: Option<Heartbeat>,
    pub(super) reviewed_counts: Option<[(MemberState, usize); 3]>,
}

impl LifeCycle {
    /// A node without saved state that `is_reachable` from other machines may have lost its disk.
    pub(crate) fn new(
        has_run_before: bool,
        is_reachable: bool,
        remembered_addresses: Vec<SocketAddr>,
    ) -> Self {
        Self {
            has_run_before,
            is_searching: !has_run_before && is_reachable,
            remembered_addresses,
            ..Self::default()
        }
    }

    pub(crate) fn on_description(&mut self, peer: NodeId, description: &NodeDescription) {
        self.has_met_worker |= description.python;
        let misses_machine = description.misses_machine == Some(true);
        let peers = &mut self.peers_missing_a_machine;
        let has_changed = if misses_machine { peers.insert(peer) } else { peers.remove(&peer) };
        if has_changed {
            self.reviewed_round = None;
        }
    }

    /// Returns whether the cluster has had time to return all that a node without saved state has lost.
    pub(crate) fn has_finished_start(&self, has_peers: bool, now: Moment) -> bool {
        self.joined_at.is_some_and(|joined_at| !has_peers || now >= joined_at + MAX_TAKEOVER_DELAY)
    }
}

/// Every node writes its description first, so an empty replica is one that has not arrived.
pub(crate) fn has_state_of(core: &Gossiper, node: NodeId) -> bool {
    core.replica(node).is_some_and(|replica| replica.max_version().0 > 0)
}
