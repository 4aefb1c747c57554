//! Determines which peers a node could fetch from at this moment.
//!
//! Deadlines during faults apply only to nodes that have such a source. A fault therefore excuses only the
//! nodes and paths that it affects, and only while it lasts.

use std::time::Duration;

use tidings_core::{MemberState, Mode};

use super::membership_events::STARTUP_GRACE_INTERVALS;
use crate::network::PathQuality;
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

/// The bandwidth that gossip itself may use up, in bytes per interval. An exchange has three datagrams.
pub(super) const GOSSIP_BYTES_PER_INTERVAL: usize = 3_600;
/// The largest clock skew with which nodes are sure to accept each other's generations, in milliseconds. It is
/// half of the difference at which they refuse them as implausible.
pub(crate) const MAX_PLAUSIBLE_SKEW_MS: u64 = 12 * 3_600_000;

/// A working peer that a node knows and can reach.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source {
    pub(super) node: NodeIndex,
    pub(super) path: PathQuality,
}

impl Simulation {
    /// Returns the nodes that have run at full speed for `duration`, and that may ask any peer for updates.
    pub(super) fn working_nodes(&self, duration: Duration) -> Vec<NodeIndex> {
        let Some(checker) = &self.checker else { return Vec::new() };
        let mut nodes = self.running_nodes();
        nodes.retain(|&node_index| {
            let node = &self.nodes[node_index.0];
            let core = self.core(node_index);
            let is_undisturbed = checker.owner_history(node.id).is_some_and(|history| {
                history.running_processes.len() == 1
                    && history.last_unavailable_at.is_none_or(|at| self.now.since(at) >= duration)
            });
            // A node cannot announce a generation that it has not saved.
            let can_save = !node.disk_is_broken && !node.disk_hangs;
            is_undisturbed
                && (core.has_started() || can_save)
                && node.pause.is_none()
                && node.clock_skew_ms.unsigned_abs() <= MAX_PLAUSIBLE_SKEW_MS
                && node.config.mode == Mode::PushPull
                && node.neighbours.is_none()
                && node.config.cluster == self.nodes[0].config.cluster
                && !checker.node_observations[node_index.0].is_leaving
        });
        nodes
    }

    /// Returns those of the `working` nodes that `receiver` can fetch from.
    pub(super) fn available_sources(&self, receiver: NodeIndex, working: &[NodeIndex]) -> Vec<Source> {
        let node = &self.nodes[receiver.0];
        let interval = node.config.interval;
        let to_source = |&peer: &NodeIndex| {
            let is_known = match self.core(receiver).member_state(self.id(peer)) {
                // A verdict that no fault explains does not excuse the node from fetching.
                Some(MemberState::Unreachable) => self.checker.as_ref().is_some_and(|checker| {
                    let grace = STARTUP_GRACE_INTERVALS * interval;
                    checker.assumptions.is_close
                        && checker.was_node_pair_fault_free(self.now, receiver, self.id(peer), grace)
                }),
                Some(state) => state == MemberState::Live,
                None => node.seeds.contains(&peer) && self.address(peer) == peer.address(),
            };
            let is_saturated = |from, to| {
                let rate = self.network.gossip_share(from, to, working);
                rate.is_some_and(|rate| send_time(GOSSIP_BYTES_PER_INTERVAL, rate) > interval)
            };
            if peer == receiver || !is_known || is_saturated(peer, receiver) || is_saturated(receiver, peer) {
                return None;
            }
            Some(Source { node: peer, path: self.network.path_quality(peer, receiver)? })
        };
        working.iter().filter_map(to_source).collect()
    }

    /// Returns the bytes per second that `source` can send to `receiver` while `peers` need the same data.
    ///
    /// One copy is enough for a group of nodes that can pass it on faster than `source`, so each group takes one share.
    pub(super) fn bandwidth_share(
        &self,
        source: NodeIndex,
        receiver: NodeIndex,
        peers: &[NodeIndex],
    ) -> usize {
        let Some(full_rate) = self.network.fair_share(source, receiver, &[]) else { return usize::MAX };
        if self.network.fair_share(source, receiver, peers) == Some(full_rate) {
            return full_rate;
        }
        let can_relay = |from, to| {
            self.network.path_quality(from, to).is_some()
                && self.network.fair_share(from, to, &[]).is_none_or(|rate| rate > full_rate)
        };
        let mut waiting: Vec<_> =
            peers.iter().copied().filter(|&peer| peer != source && peer != receiver).collect();
        let mut served = Vec::new();
        waiting.push(receiver);
        while let Some(first) = waiting.pop() {
            served.push(first);
            let mut group = vec![first];
            while let Some(member) = group.pop() {
                group.extend(
                    waiting.extract_if(.., |&mut peer| can_relay(member, peer) || can_relay(peer, member)),
                );
            }
        }
        self.network.fair_share(source, receiver, &served).unwrap_or(full_rate)
    }

    /// Returns the part of `elapsed` that `receiver` spends gossiping with `source_count` of its peers. It picks
    /// its partners blindly, so it hears news later if few of them work.
    pub(super) fn useful_gossip_time(
        &self,
        receiver: NodeIndex,
        source_count: usize,
        elapsed: Duration,
    ) -> Duration {
        let peer_count = self.live_peer_count(receiver).max(source_count).max(1);
        elapsed.mul_f64(source_count as f64 / peer_count as f64)
    }

    pub(super) fn live_peer_count(&self, node: NodeIndex) -> usize {
        let core = self.core(node);
        core.node_ids().iter().filter(|&&id| core.member_state(id) == Some(MemberState::Live)).count()
    }
}

pub(super) fn send_time(bytes: usize, bytes_per_second: usize) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_second.max(1) as u64)
}
