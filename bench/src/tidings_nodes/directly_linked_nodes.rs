//! A few Tidings nodes that pass messages directly to each other, without latency or loss.
//!
//! The workloads use a group to measure single exchanges, in which only two nodes run but each knows a large
//! cluster.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::{Body, MessageParts};
use tidings_core::{
    Gossiper, Message, MessageCodec, MessageSource, Moment, StreamEnd, StreamId, Time, Transmit,
};

use crate::cpu_time::measure_cpu_time;
use crate::synthetic_data;
use crate::tidings_nodes::member_impersonation::MemberImpersonation;
use crate::tidings_nodes::prebuilt_cluster::{self, PrebuiltCluster};

/// A few nodes on a shared virtual clock, with counters of the traffic between them.
#[derive(Debug)]
pub(crate) struct DirectlyLinkedNodes {
    /// The running nodes, by node number.
    pub(crate) nodes: BTreeMap<usize, Gossiper>,
    now: Time,
    codec: MessageCodec,
    /// Lets two real nodes simulate a large cluster by sending messages under the other members' ids. `None`
    /// if each node uses only its own id.
    impersonation: Option<MemberImpersonation>,
    /// Maps each end of an open stream to the opposite end. An end is a pair of a node number and that node's
    /// id for the stream.
    opposite_stream_ends: BTreeMap<(usize, StreamId), (usize, StreamId)>,
    /// The number of gossip exchanges that the nodes have started so far.
    pub(crate) exchange_count: u64,
    /// The total encoded bytes of all messages so far.
    pub(crate) total_bytes: u64,
}

impl DirectlyLinkedNodes {
    /// Creates a group from numbered `nodes`, with the clock at [`prebuilt_cluster::measurement_start_time`].
    pub(crate) fn new(nodes: impl IntoIterator<Item = (usize, Gossiper)>) -> Self {
        let nodes = nodes.into_iter().collect();
        let now = prebuilt_cluster::measurement_start_time();
        let codec = MessageCodec::new("bench");
        let stream_ends = BTreeMap::new();
        Self {
            nodes,
            now,
            codec,
            impersonation: None,
            opposite_stream_ends: stream_ends,
            exchange_count: 0,
            total_bytes: 0,
        }
    }

    /// Creates a group of nodes 0 and 1 of an idle `cluster`. The two nodes send messages to each other under
    /// the ids of all the other members, so that every member's heartbeat advances.
    pub(crate) fn pair_simulating_cluster(cluster: &PrebuiltCluster) -> Self {
        let impersonation = Some(MemberImpersonation::new(cluster.node_count));
        Self {
            impersonation,
            ..Self::new([(0, cluster.node_with_full_state(0)), (1, cluster.node_with_full_state(1))])
        }
    }

    /// Creates a group like [`Self::pair_simulating_cluster`], but in which node 1 knows no members and
    /// has node 0 as its seed.
    pub(crate) fn pair_with_joining_node(cluster: &PrebuiltCluster) -> Self {
        let mut group = Self::pair_simulating_cluster(cluster);
        let mut new_node = cluster.isolated_node(1);
        new_node.handle_seeds(group.now, vec![synthetic_data::node_address(0)]);
        group.nodes.insert(1, new_node);
        group
    }

    /// Advances the clock to the earliest deadline, fires that node's timers, and delivers all resulting
    /// messages.
    pub(crate) fn fire_next_timer(&mut self) {
        let deadlines = self.nodes.iter().map(|(&number, node)| (node.poll_timeout(), number));
        let Some((moment, number)) = deadlines.min() else { return };
        self.advance_clock(moment);
        let now = self.now;
        self.node_mut(number).handle_timeout(now);
        self.deliver_until_quiet();
    }

    /// Runs the group until `count` more exchanges have started.
    pub(crate) fn run_exchanges(&mut self, count: u64) {
        let target_count = self.exchange_count + count;
        while self.exchange_count < target_count {
            self.fire_next_timer();
        }
    }

    /// Runs the group until `is_done` returns true, and returns the CPU time used, not counting the calls of
    /// `is_done`. Returns `None` if that takes more than `max_exchanges` exchanges.
    pub(crate) fn run_until(
        &mut self,
        max_exchanges: u64,
        is_done: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let exchange_limit = self.exchange_count + max_exchanges;
        let mut cpu_time = Duration::ZERO;
        while !is_done(self) {
            if self.exchange_count > exchange_limit {
                return None;
            }
            cpu_time += measure_cpu_time(|| self.fire_next_timer()).1;
        }
        Some(cpu_time)
    }

    /// Returns whether all nodes have the same state hash.
    pub(crate) fn has_converged(&self) -> bool {
        let mut state_hashes = self.nodes.values().map(Gossiper::state_hash);
        let first_hash = state_hashes.next();
        state_hashes.all(|state_hash| Some(state_hash) == first_hash)
    }

    /// Returns whether any node has marked a member as unreachable.
    pub(crate) fn has_unreachable_member(&self) -> bool {
        self.nodes.values().any(|node| node.member_counts()[1].1 > 0)
    }

    /// Makes node `number` gossip only with node `neighbour`.
    pub(crate) fn set_only_gossip_peer(&mut self, number: usize, neighbour: usize) {
        let now = self.now;
        self.node_mut(number).handle_neighbours(now, vec![synthetic_data::node_address(neighbour)]);
    }

    /// Returns node `number`. Panics if it is not in the group.
    pub(crate) fn node_mut(&mut self, number: usize) -> &mut Gossiper {
        self.nodes.get_mut(&number).expect("the node is in the group")
    }

    fn advance_clock(&mut self, deadline: Moment) {
        let moment = deadline.max(self.now.moment);
        let elapsed = moment.since(self.now.moment);
        self.now = Time { moment, wall: self.now.wall + elapsed };
    }

    /// Delivers all outgoing messages, and the responses to them, until no node has anything left to send.
    fn deliver_until_quiet(&mut self) {
        let mut in_flight = VecDeque::new();
        loop {
            for (&number, node) in &mut self.nodes {
                while node.poll_event().is_some() || node.poll_topic_update().is_some() {}
                while let Some(transmit) = node.poll_transmit() {
                    in_flight.push_back((number, transmit));
                }
            }
            let Some((from, transmit)) = in_flight.pop_front() else { return };
            self.route_transmit(from, transmit);
        }
    }

    fn route_transmit(&mut self, from: usize, transmit: Transmit) {
        let now = self.now;
        match transmit {
            Transmit::Datagram { to, message } => self.send_datagram(from, to, message),
            Transmit::Open { stream, to } => {
                let accepted = self
                    .stream_target_node(from, to)
                    .and_then(|to| Some((to, self.node_mut(to).handle_stream(now)?)));
                match accepted {
                    Some(remote_end) => {
                        self.opposite_stream_ends.insert((from, stream), remote_end);
                        self.opposite_stream_ends.insert(remote_end, (from, stream));
                    }
                    None => self.node_mut(from).handle_stream_closed(now, stream, StreamEnd::Refused),
                }
            }
            Transmit::Frame { stream, message } => {
                let Some(&(to, remote_stream)) = self.opposite_stream_ends.get(&(from, stream)) else {
                    return;
                };
                let bytes = self.codec.encode(&message);
                self.total_bytes += bytes.len() as u64;
                self.deliver(to, &bytes, MessageSource::Stream { stream: remote_stream, len: bytes.len() });
                self.node_mut(from).handle_stream_written(now, stream);
            }
            Transmit::Close { stream } => {
                if let Some((to, remote_stream)) = self.opposite_stream_ends.remove(&(from, stream)) {
                    self.opposite_stream_ends.remove(&(to, remote_stream));
                    self.node_mut(to).handle_stream_closed(now, remote_stream, StreamEnd::Broken);
                }
            }
        }
    }

    fn send_datagram(&mut self, from: usize, to: SocketAddr, mut message: Message) {
        let is_syn = matches!(message.body(), Body::Syn(_));
        let (apparent_sender, to) = match (&mut self.impersonation, synthetic_data::node_index_at(to)) {
            (Some(impersonation), Some(to)) => impersonation.rewrite_sender(from, to, is_syn, &mut message),
            (_, to) => (from, to.unwrap_or(usize::MAX)),
        };
        if !self.nodes.contains_key(&to) {
            return;
        }
        let bytes = self.codec.encode(&message);
        self.exchange_count += u64::from(is_syn);
        self.total_bytes += bytes.len() as u64;
        self.deliver(
            to,
            &bytes,
            MessageSource::Datagram { from: synthetic_data::node_address(apparent_sender), len: bytes.len() },
        );
    }

    fn deliver(&mut self, to: usize, bytes: &[u8], source: MessageSource) {
        let now = self.now;
        let max_len = self.node_mut(to).config().max_stream_message_len();
        let message = self.codec.decode(bytes, max_len).expect("an encoded message decodes");
        // The node counts the messages that it rejects, so the error is not needed here.
        let _ = self.node_mut(to).handle_message(now, source, message);
    }

    /// Returns the number of the node that accepts a stream from node `from` to `address`, or `None` if no
    /// node of the group does.
    fn stream_target_node(&self, from: usize, address: SocketAddr) -> Option<usize> {
        let number = if self.impersonation.is_some() {
            Some(1 - from)
        } else {
            synthetic_data::node_index_at(address)
        };
        number.filter(|number| self.nodes.contains_key(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidings_nodes::prebuilt_cluster::PrebuiltCluster;

    #[test]
    fn converged_pair_stays_converged_with_no_unreachable_members() {
        let cluster = PrebuiltCluster::new(50, 10);
        let mut group = DirectlyLinkedNodes::new([
            (0, cluster.node_gossiping_only_with(0, 1)),
            (1, cluster.node_gossiping_only_with(1, 0)),
        ]);
        group.run_exchanges(10);
        assert!(group.has_converged() && !group.has_unreachable_member());
    }

    #[test]
    fn pair_emulating_a_large_cluster_stays_converged_with_small_exchanges() {
        let mut pair = DirectlyLinkedNodes::pair_simulating_cluster(&PrebuiltCluster::new(50, 10));
        pair.run_exchanges(400);
        assert!(pair.has_converged() && !pair.has_unreachable_member());
        let bytes_before = pair.total_bytes;
        pair.run_exchanges(100);
        assert!(pair.total_bytes - bytes_before <= 100 * 128, "{} bytes", pair.total_bytes - bytes_before);
    }

    #[test]
    fn new_node_learns_the_whole_cluster_state() {
        let cluster = PrebuiltCluster::new(50, 10);
        let mut group = DirectlyLinkedNodes::new([
            (0, cluster.node_gossiping_only_with(0, 50)),
            (50, cluster.isolated_node(50)),
        ]);
        group.set_only_gossip_peer(50, 0);
        assert!(
            group
                .run_until(1_000, |group| group.has_converged()
                    && group.nodes[&50].member_counts()[0].1 == 51)
                .is_some()
        );
    }
}
