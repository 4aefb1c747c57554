//! A mock Cassandra node and sample gossip states, for tests.
//!
//! The mock listens on loopback, answers polls and echo requests, and records the messages that it receives.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidings_cassandra::{Body, Identity, JavaString, Message, Observer, State, value};

use crate::cassandra::transport::{Transport, TransportEvent};
use crate::config::cassandra::CassandraConfig;
use crate::config::cassandra::seeds::CassandraSeed;

const GENERATION: i32 = 1_795_410_657;

/// The settings of a mock Cassandra node that is the only member of its cluster.
pub struct MockNodeConfig {
    pub(super) cluster_name: &'static str,
    pub(super) partitioner: &'static str,
}

/// A mock node that is listening. It stops with the test's runtime.
pub struct RunningMockNode {
    pub address: SocketAddr,
    received_messages: Arc<Mutex<Vec<Body>>>,
}

impl Default for MockNodeConfig {
    fn default() -> Self {
        Self { cluster_name: "shop", partitioner: "Murmur3Partitioner" }
    }
}

impl MockNodeConfig {
    pub fn start(self) -> RunningMockNode {
        let ip = Ipv4Addr::LOCALHOST.into();
        let mut transport = Transport::bind(SocketAddr::new(ip, 0), ip, None).expect("a free port");
        let address = transport.reply_address();
        let received = Arc::new(Mutex::new(Vec::new()));
        let task_received = Arc::clone(&received);
        tokio::spawn(async move {
            loop {
                let TransportEvent::Message(from, message) = transport.recv().await else { continue };
                task_received.lock().expect("no panic").push(message.body.clone());
                if let Some(reply) = self.build_reply(address, message.body) {
                    transport.send(from, Message::new(message.id, reply));
                }
            }
        });
        RunningMockNode { address, received_messages: received }
    }

    fn build_reply(&self, address: SocketAddr, request: Body) -> Option<Body> {
        if request == Body::EchoRequest {
            return Some(Body::EchoResponse);
        }
        let Body::Syn { cluster, partitioner, digests } = request else { return None };
        if cluster.to_string() != self.cluster_name || !partitioner.to_string().ends_with(self.partitioner) {
            return None;
        }
        let is_listed = digests.is_empty() || digests.iter().any(|digest| digest.node == address);
        let states = if is_listed { vec![(address, running_node_state("a"))] } else { Vec::new() };
        let requests = digests.into_iter().filter(|digest| digest.node != address).collect();
        Some(Body::Ack { requests, states })
    }
}

impl RunningMockNode {
    /// Returns the observer settings for the cluster `shop`, with this mock node as the only seed.
    pub fn observer_config(&self) -> CassandraConfig {
        config_with_seed(self.address)
    }

    /// Returns the messages that the mock node has received so far.
    pub fn received_messages(&self) -> Vec<Body> {
        self.received_messages.lock().expect("no panic").clone()
    }
}

pub(super) fn seed_from_address(address: SocketAddr) -> CassandraSeed {
    CassandraSeed::parse(&address.to_string()).expect("an address")
}

/// Returns the observer settings for the cluster `shop`, with `address` as the only seed.
pub(super) fn config_with_seed(address: SocketAddr) -> CassandraConfig {
    CassandraConfig {
        seeds: vec![seed_from_address(address)],
        name: "shop".to_owned(),
        ..CassandraConfig::default()
    }
}

/// Returns an observer that has received `states` at time zero, in an ACK from the first node in the list.
pub fn observer_with_states(states: Vec<(SocketAddr, State)>) -> Observer {
    let responder = states[0].0;
    let identity = Identity::new(([10, 0, 0, 9], 7400).into(), "shop".to_owned(), String::new(), GENERATION);
    let mut observer = Observer::new(identity, vec![responder], Duration::ZERO);
    observer.handle_message(
        Duration::ZERO,
        responder,
        Message::new(1, Body::Ack { requests: Vec::new(), states }),
    );
    observer
}

/// Returns the gossip state of a running Cassandra node that owns the one-byte `token`.
pub fn running_node_state(token: &str) -> State {
    let mut state = State { generation: GENERATION, heartbeat: 100, ..placeholder_peer_state(token) };
    for (value_id, text) in [
        (value::STATUS_WITH_PORT, "NORMAL,-17"),
        (value::DC, "south"),
        (value::RACK, "r1"),
        (value::NATIVE_ADDRESS, "10.0.0.7:9142"),
        (value::RPC_READY, "true"),
    ] {
        state.values.push((value_id, JavaString::from(text), 1));
    }
    state
}

/// Returns the placeholder gossip state that a Cassandra node reports for a peer that has been down ever
/// since the reporting node started.
pub fn placeholder_peer_state(token: &str) -> State {
    let tokens = JavaString::from(format!("\0\0\0\u{1}{token}\0\0\0\0").as_str());
    State { generation: 0, heartbeat: -1, values: vec![(value::TOKENS, tokens, 1)] }
}
