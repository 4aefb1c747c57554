//! Builds Tidings nodes that already know a large cluster, without running that cluster.
//!
//! The members are created one by one and preloaded with `Gossiper::warm_start`.

use std::time::Duration;

use tidings_core::internal::{
    Body, Delta, DeltaBatch, DeltaSpan, HeartbeatState, Introduction, MessageParts, PreloadedMembers, Sender,
    SimulatorHooks,
};
use tidings_core::{
    Config, Entry, Generation, Gossiper, Heartbeat, Identity, Key, Message, MessageCodec, Moment, NodeId,
    NodeName, Time, Value, Version, VersionedValue, WallClock,
};

use crate::synthetic_data;

/// The precomputed state of a cluster in which every node owns the same number of keys. A running `Gossiper`
/// can be created from it for any node.
#[derive(Debug)]
pub(crate) struct PrebuiltCluster {
    /// The number of nodes in the cluster.
    pub(crate) node_count: usize,
    keys_per_node: usize,
    config: Config,
    members: PreloadedMembers,
}

impl PrebuiltCluster {
    /// Builds the state of `node_count` nodes that own `keys_per_node` keys each.
    pub(crate) fn new(node_count: usize, keys_per_node: usize) -> Self {
        let config = Config { max_nodes: (2 * node_count).max(65_536), ..Config::new("bench") };
        let nodes: Vec<_> =
            (0..node_count).map(|number| start_isolated_node(&config, number, keys_per_node)).collect();
        let members = Gossiper::warm_start_nodes(&nodes);
        Self { node_count, keys_per_node, config, members }
    }

    /// Returns node `number` with its own keys, but without knowledge of any other member.
    pub(crate) fn isolated_node(&self, number: usize) -> Gossiper {
        start_isolated_node(&self.config, number, self.keys_per_node)
    }

    /// Returns node `number` with the state of all members.
    pub(crate) fn node_with_full_state(&self, number: usize) -> Gossiper {
        let mut node = self.isolated_node(number);
        node.warm_start(measurement_start_time(), &self.members);
        node
    }

    /// Returns node `number` with the state of all members, set to gossip only with node `neighbour`.
    pub(crate) fn node_gossiping_only_with(&self, number: usize, neighbour: usize) -> Gossiper {
        let mut node = self.node_with_full_state(number);
        node.handle_neighbours(measurement_start_time(), vec![synthetic_data::node_address(neighbour)]);
        node
    }

    /// Returns the size in bytes of the whole cluster state when encoded as one message. It includes every
    /// node's introduction (name, address and heartbeat state) and keys.
    pub(crate) fn encoded_state_len(&self) -> usize {
        let deltas = (0..self.node_count).map(|number| full_delta(&self.isolated_node(number))).collect();
        let body = Body::Ack2(DeltaBatch { deltas, ..DeltaBatch::default() });
        let heartbeat_state = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(0) };
        let sender = Sender { id: NodeId(0), heartbeat: heartbeat_state, max: Version(0) };
        MessageCodec::new("bench").encode(&Message::new(sender, 0, body)).len()
    }
}

/// Builds a delta with all keys of `node` and its introduction (name, address and heartbeat state).
fn full_delta(node: &Gossiper) -> Delta {
    let state = node.state(node.name(), measurement_start_time().moment).expect("a node has its own state");
    let mut entries: Vec<_> = state.entries.into_iter().collect();
    entries.sort_by_key(|(_, versioned)| versioned.version);
    let to_entry =
        |(key, versioned): (Key, VersionedValue)| (key, Entry::new(Some(versioned.value), versioned.version));
    let introduction = Introduction {
        name: node.name().clone(),
        address: node.address(),
        heartbeat: node.heartbeat(),
        age: Duration::ZERO,
        is_unreachable: false,
    };
    Delta {
        owner: node.name().id(),
        generation: node.generation(),
        introduction: Some(introduction),
        span: DeltaSpan::After(Version(0)),
        through: node.own_version(),
        gc: Version(0),
        max: node.own_version(),
        entries: entries.into_iter().map(to_entry).collect(),
    }
}

/// Starts node `number` without seeds, runs it through its startup, and writes its keys.
fn start_isolated_node(config: &Config, number: usize, keys_per_node: usize) -> Gossiper {
    let identity =
        Identity { name: node_name(number), address: synthetic_data::node_address(number), saved: None };
    let mut node = Gossiper::new(config.clone(), identity, number as u64 + 1, time_from_micros(0))
        .expect("the configuration works");
    // The node needs this time to check that its name is unused and to start its first round.
    for tick in 1..=STARTUP_TICKS {
        node.handle_timeout(time_from_micros(tick * 100_000));
        while node.poll_event().is_some() || node.poll_transmit().is_some() {}
    }
    assert!(node.has_started(), "a node without seeds starts on its own");
    for key in 0..keys_per_node {
        write_key(&mut node, measurement_start_time(), number, key, 0);
    }
    node
}

/// Writes one generated key-value pair on `node`. `number` is the node's number, `key` is the key's number,
/// and `round` selects the value.
pub(crate) fn write_key(node: &mut Gossiper, now: Time, number: usize, key: usize, round: u64) {
    let value = synthetic_data::generate_value(number, key, round);
    let pair =
        (Key::new(&synthetic_data::key_name(key)).expect("the key is valid"), Value::from(value.as_str()));
    node.set(now, [pair]).expect("the write is accepted");
}

/// Returns the name of node `number`.
pub(crate) fn node_name(number: usize) -> NodeName {
    NodeName::new(&synthetic_data::node_name(number)).expect("the name is valid")
}

/// Returns the time at which measurements begin, when every node has had its first round.
pub(crate) fn measurement_start_time() -> Time {
    time_from_micros(STARTUP_TICKS * 100_000)
}

/// The number of 100 ms ticks in which a node completes its startup.
const STARTUP_TICKS: i64 = 20;

fn time_from_micros(micros: i64) -> Time {
    Time { moment: Moment::from_micros(micros), wall: WallClock(1_800_000_000_000) }
}
