//! Starts clusters whose nodes already know each other, as if they had been running for a while.
//!
//! Large experiments use this to skip the joining phase.

use std::time::Duration;

use tidings_core::internal::{
    Body, Delta, DeltaBatch, DeltaSpan, HeartbeatState, Introduction, MessageParts, Sender, SimulatorHooks,
};
use tidings_core::{Config, Generation, Gossiper, Heartbeat, Message, MessageCodec, NodeId, Version};

use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

/// The number of new members that each injected message tells a node about.
const INTRODUCTIONS_PER_MESSAGE: usize = 20;

impl Simulation {
    /// Starts `count` nodes that know each other, named `node-0` and so on, with the first one as the seed of
    /// all. Runs the simulation for two more intervals, so that the nodes' rounds start at random times.
    ///
    /// The nodes are introduced by injected messages, which are encoded and decoded like any others. For more
    /// than a thousand nodes, use [`start_with_known_members`](Self::start_with_known_members).
    pub fn start_warm(&mut self, count: usize, config: &Config) -> Vec<NodeIndex> {
        let first_index = self.nodes.len();
        let node_indices: Vec<_> = (0..count)
            .map(|offset| {
                self.start(
                    &format!("node-{}", first_index + offset),
                    config.clone(),
                    &[NodeIndex(first_index)],
                )
            })
            .collect();
        // Each node checks its name with the first node before it starts to gossip.
        let start_times = self.run_until_each(&node_indices, 3 * config.interval, Gossiper::has_started);
        assert_eq!(start_times.len(), node_indices.len(), "all nodes must finish starting");
        let introductions: Vec<Delta> =
            node_indices.iter().map(|&node_index| self.delta_introducing_node(node_index)).collect();
        let codec = MessageCodec::new(&config.cluster);
        for (batch_index, batch) in introductions.chunks(INTRODUCTIONS_PER_MESSAGE).enumerate() {
            let bytes = codec.encode(&self.ack2_from_unknown_sender(batch));
            for &node_index in &node_indices {
                self.inject(node_index, NodeIndex(first_index + batch_index).address(), &bytes);
                self.nodes[node_index.0].emitted_events = Vec::new();
            }
        }
        self.run(2 * config.interval);
        node_indices
    }

    /// Starts `count` nodes like [`start_warm`](Self::start_warm), but scales to thousands of nodes. The
    /// member list is installed directly in each core, without messages, so no node has recent updates to
    /// spread.
    pub fn start_with_known_members(&mut self, count: usize, config: &Config) -> Vec<NodeIndex> {
        let first_index = self.nodes.len();
        // Nodes without seeds skip the name check and start at once.
        let node_indices: Vec<_> = (0..count)
            .map(|offset| self.start(&format!("node-{}", first_index + offset), config.clone(), &[]))
            .collect();
        let start_times = self.run_until_each(&node_indices, config.interval, Gossiper::has_started);
        assert_eq!(start_times.len(), node_indices.len(), "all nodes must finish starting");
        let members =
            Gossiper::warm_start_nodes(node_indices.iter().map(|&node_index| self.core(node_index)));
        let seeds = [NodeIndex(first_index)];
        for &node_index in &node_indices {
            self.drive_core(node_index, |core, now| core.warm_start(now, &members));
            self.nodes[node_index.0].seeds = seeds.to_vec();
            let addresses = seeds.map(NodeIndex::address).to_vec();
            self.drive_core(node_index, |core, now| core.handle_seeds(now, addresses));
        }
        self.run(2 * config.interval);
        node_indices
    }

    /// Builds an ACK2 that carries `deltas` and comes from a sender that no node knows.
    fn ack2_from_unknown_sender(&self, deltas: &[Delta]) -> Message {
        let heartbeat = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(0) };
        let sender = Sender { id: NodeId(0), heartbeat, max: Version(0) };
        Message::new(sender, 0, Body::Ack2(DeltaBatch { deltas: deltas.to_vec(), ..DeltaBatch::default() }))
    }

    fn delta_introducing_node(&self, node_index: NodeIndex) -> Delta {
        let core = self.core(node_index);
        let introduction = Introduction {
            name: core.name().clone(),
            address: node_index.address(),
            heartbeat: core.heartbeat(),
            age: Duration::ZERO,
            is_unreachable: false,
        };
        Delta {
            owner: core.name().id(),
            generation: core.generation(),
            introduction: Some(introduction),
            span: DeltaSpan::After(Version(0)),
            through: Version(0),
            gc: Version(0),
            max: Version(0),
            entries: Vec::new(),
        }
    }
}
