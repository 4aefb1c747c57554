//! Clusters whose nodes know each other from the start, as if they had run for a while. Large experiments begin with
//! them.

use std::time::Duration;

use tidings_core::{
    Body, Config, Delta, DeltaBatch, DeltaSpan, Generation, Gossiper, Heartbeat, HeartbeatState,
    Introduction, Message, MessageCodec, NodeId, Sender, Version,
};

use crate::node::NodeIndex;
use crate::simulation::Simulation;

/// How many introductions go into a message.
const INTRODUCTIONS_PER_MESSAGE: usize = 20;

impl Simulation {
    /// Starts `count` nodes that know each other, named `node-0` and so on. The first one is the seed of all. Two
    /// intervals pass, so that their rounds begin at random moments.
    ///
    /// Messages introduce the nodes, encoded and decoded as any others. For more than a thousand nodes, use
    /// [`start_with_known_members`](Self::start_with_known_members).
    pub fn start_warm(&mut self, count: usize, config: &Config) -> Vec<NodeIndex> {
        let first = self.nodes.len();
        let places: Vec<_> = (0..count)
            .map(|number| {
                self.start(&format!("node-{}", first + number), config.clone(), &[NodeIndex(first)])
            })
            .collect();
        // Each node asks the first one about its name before it takes part.
        let begun = self.run_until_each(&places, 3 * config.interval, Gossiper::has_started);
        assert_eq!(begun.len(), places.len(), "all begin");
        let introductions: Vec<Delta> = places.iter().map(|&place| self.introduction_delta(place)).collect();
        let seal = MessageCodec::new(&config.cluster);
        for (number, batch) in introductions.chunks(INTRODUCTIONS_PER_MESSAGE).enumerate() {
            let bytes = seal.encode(&self.anonymous_ack2(batch));
            for &place in &places {
                self.inject(place, NodeIndex(first + number).address(), &bytes);
                self.nodes[place.0].events = Vec::new();
            }
        }
        self.run(2 * config.interval);
        places
    }

    /// Starts `count` nodes as [`start_warm`](Self::start_warm) does, for thousands of them. No message introduces
    /// them: each node knows all others from the start, as if it had for long, and has no updates of them.
    pub fn start_with_known_members(&mut self, count: usize, config: &Config) -> Vec<NodeIndex> {
        let first = self.nodes.len();
        // Nodes without seeds begin at once.
        let places: Vec<_> = (0..count)
            .map(|number| self.start(&format!("node-{}", first + number), config.clone(), &[]))
            .collect();
        let begun = self.run_until_each(&places, config.interval, Gossiper::has_started);
        assert_eq!(begun.len(), places.len(), "all begin");
        let all = Gossiper::warm_start_nodes(places.iter().map(|&place| self.core(place)));
        let seeds = [NodeIndex(first)];
        for &place in &places {
            self.drive_core(place, |core, now| core.warm_start(now, &all));
            self.nodes[place.0].seeds = seeds.to_vec();
            let addresses = seeds.map(NodeIndex::address).to_vec();
            self.drive_core(place, |core, now| core.handle_seeds(now, addresses));
        }
        self.run(2 * config.interval);
        places
    }

    /// An ACK2 with `deltas`, from a sender that no node knows.
    fn anonymous_ack2(&self, deltas: &[Delta]) -> Message {
        let head = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(0) };
        let sender = Sender { id: NodeId(0), head, max: Version(0) };
        Message {
            sender,
            exchange: 0,
            body: Body::Ack2(DeltaBatch { deltas: deltas.to_vec(), ..DeltaBatch::default() }),
        }
    }

    fn introduction_delta(&self, place: NodeIndex) -> Delta {
        let core = self.core(place);
        let who = Introduction {
            name: core.name().clone(),
            address: place.address(),
            heartbeat: core.heartbeat(),
            age: Duration::ZERO,
            is_unreachable: false,
        };
        Delta {
            owner: core.name().id(),
            generation: core.generation(),
            introduction: Some(who),
            span: DeltaSpan::After(Version(0)),
            through: Version(0),
            gc: Version(0),
            max: Version(0),
            entries: Vec::new(),
        }
    }
}
