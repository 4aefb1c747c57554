//! A simulated Cassandra ring with an observer, in virtual time.
//!
//! Gossip between the nodes is instant, so all nodes have the same gossip state unless a test overrides it.
//! Replies follow Cassandra's `examineGossiper` and `examineShadowState`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tidings_cassandra::{
    Body, Change, Digest, Identity, JavaString, Member, Message, Observer, SILENCE_TIMEOUT, State,
    encode_frame, value,
};

/// The wall clock time at the start of a test, in seconds since 1970. It is shortly after the test traffic
/// was captured from real Cassandra nodes.
pub(crate) const START_UNIX_SECS: i32 = 1_795_420_000;
const TIME_STEP: Duration = Duration::from_millis(250);

pub(crate) fn node_address(node_number: u16) -> SocketAddr {
    (Ipv4Addr::from_bits(0x7f00_0000 + u32::from(node_number)), 7000).into()
}

pub(crate) fn observer_identity() -> Identity {
    let partitioner = "org.apache.cassandra.dht.Murmur3Partitioner".to_owned();
    Identity::new(([127, 1, 0, 9], 7400).into(), "Test Cluster".to_owned(), partitioner, START_UNIX_SECS)
}

/// A SYN that the observer sent.
#[derive(Debug)]
pub(crate) struct SentSyn {
    pub(crate) to: SocketAddr,
    pub(crate) is_full_fetch: bool,
    pub(crate) syn_bytes: usize,
    pub(crate) reply_bytes: usize,
}

/// A simulated Cassandra cluster, and the observer under test.
pub(crate) struct SimulatedRing {
    pub(crate) observer: Observer,
    pub(crate) now: Duration,
    /// The endpoint state of each member, which all nodes share.
    pub(crate) gossip_states: BTreeMap<SocketAddr, State>,
    /// Per-node exceptions to the shared `gossip_states`. The key `(node, member)` maps to the state that
    /// `node` holds for `member`, or to `None` if `node` does not know `member`.
    pub(crate) per_node_state_overrides: BTreeMap<(SocketAddr, SocketAddr), Option<State>>,
    pub(crate) running_nodes: BTreeSet<SocketAddr>,
    /// The nodes that the observer cannot reach.
    pub(crate) unreachable_nodes: BTreeSet<SocketAddr>,
    /// The number of upcoming full fetches (requests for the state of all members) that get no reply.
    pub(crate) full_fetches_to_drop: usize,
    pub(crate) sent_syns: Vec<SentSyn>,
    tokens_per_node: u16,
}

impl SimulatedRing {
    /// Creates a ring of the nodes 1 to `node_count`, which started an hour ago. Node 1 is the seed. The
    /// observer has not run yet.
    pub(crate) fn new(node_count: u16, tokens_per_node: u16) -> Self {
        let mut ring = Self {
            observer: Observer::new(observer_identity(), vec![node_address(1)], Duration::ZERO),
            now: Duration::ZERO,
            gossip_states: BTreeMap::new(),
            per_node_state_overrides: BTreeMap::new(),
            running_nodes: BTreeSet::new(),
            unreachable_nodes: BTreeSet::new(),
            full_fetches_to_drop: 0,
            sent_syns: Vec::new(),
            tokens_per_node,
        };
        for node_number in 1..=node_count {
            ring.start_node(node_number, node_number, "NORMAL,1");
            let state = ring.state_mut(node_number);
            state.generation -= 3_600;
            state.heartbeat += 3_600;
        }
        ring
    }

    /// Creates a ring that the observer has already followed for a few seconds, and discards the events of
    /// that time.
    pub(crate) fn with_connected_observer(node_count: u16) -> Self {
        let mut ring = Self::new(node_count, 1);
        ring.run_for_secs(5);
        ring
    }

    pub(crate) fn state_mut(&mut self, node_number: u16) -> &mut State {
        self.gossip_states.get_mut(&node_address(node_number)).expect("the node is in gossip")
    }

    pub(crate) fn member(&self, node_number: u16) -> &Member {
        &self.observer.members()[&node_address(node_number)]
    }

    pub(crate) fn is_up(&self, node_number: u16) -> Option<bool> {
        self.member(node_number).is_up(self.now, SILENCE_TIMEOUT)
    }

    /// Starts a new generation of a node, before the node has gossiped a status or tokens.
    pub(crate) fn start_node_without_status(&mut self, node_number: u16) {
        let generation = START_UNIX_SECS + i32::try_from(self.now.as_secs()).expect("a short test");
        self.gossip_states
            .insert(node_address(node_number), State { generation, heartbeat: 1, values: Vec::new() });
        self.running_nodes.insert(node_address(node_number));
    }

    /// Starts a new generation of a node with the given status, and with the tokens of the node numbered
    /// `token_owner`.
    pub(crate) fn start_node(&mut self, node_number: u16, token_owner: u16, status: &str) {
        self.start_node_without_status(node_number);
        let tokens = self.encode_tokens(token_owner);
        self.set_application_state(node_number, value::TOKENS, &tokens);
        self.set_status(node_number, status);
    }

    pub(crate) fn set_status(&mut self, node_number: u16, status: &str) {
        self.set_application_state(node_number, value::STATUS_WITH_PORT, status);
    }

    fn set_application_state(&mut self, node_number: u16, state_id: i32, text: &str) {
        let state = self.state_mut(node_number);
        state.heartbeat += 1;
        state.values.retain(|(stored_id, ..)| *stored_id != state_id);
        state.values.push((state_id, JavaString::from(text), state.heartbeat));
    }

    /// Returns a node's `TOKENS` application state: eight-byte tokens, each prefixed with its length.
    fn encode_tokens(&self, node_number: u16) -> String {
        let tokens = (0..self.tokens_per_node).map(|index| format!("\0\0\0\u{8}{node_number:04}{index:04}"));
        tokens.collect::<String>() + "\0\0\0\0"
    }

    pub(crate) fn kill_node(&mut self, node_number: u16) {
        self.running_nodes.remove(&node_address(node_number));
    }

    /// Shuts a node down gracefully. As in Cassandra's messaging version 12, the peers assign the version
    /// number of the node's shutdown status themselves.
    pub(crate) fn shut_down_node(&mut self, node_number: u16) {
        self.kill_node(node_number);
        let state = self.state_mut(node_number);
        state.heartbeat = i32::MAX;
        state.values.retain(|(state_id, ..)| *state_id != value::STATUS_WITH_PORT);
        state.values.push((value::STATUS_WITH_PORT, JavaString::from("shutdown,true"), 1));
    }

    /// Stops a node and replaces its state with a placeholder. Cassandra nodes gossip such a stub for a peer
    /// that has been down since before they restarted.
    pub(crate) fn stop_node_with_placeholder_state(&mut self, node_number: u16) {
        self.kill_node(node_number);
        *self.state_mut(node_number) = self.placeholder_state(node_number);
    }

    pub(crate) fn placeholder_state(&self, node_number: u16) -> State {
        let tokens = (value::TOKENS, JavaString::from(self.encode_tokens(node_number).as_str()), 500);
        State { generation: 0, heartbeat: -1, values: vec![tokens] }
    }

    /// Runs the simulation for `seconds` of virtual time, and returns the observer's events.
    pub(crate) fn run_for_secs(&mut self, seconds: u64) -> Vec<(SocketAddr, Change)> {
        let deadline = self.now + Duration::from_secs(seconds);
        while self.now < deadline {
            if self.now.subsec_nanos() == 0 {
                for node in &self.running_nodes {
                    self.gossip_states.get_mut(node).expect("a running node is in gossip").heartbeat += 1;
                }
            }
            self.observer.handle_timeout(self.now);
            while let Some((target, message)) = self.observer.poll_send() {
                self.deliver_syn_and_reply(target, &message);
            }
            self.now += TIME_STEP;
        }
        std::iter::from_fn(|| self.observer.poll_event()).map(|event| (event.node, event.change)).collect()
    }

    fn deliver_syn_and_reply(&mut self, target: SocketAddr, message: &Message) {
        // Every test checks this: only a state, which a SYN cannot carry, could make the observer a member.
        let Body::Syn { digests, .. } = &message.body else { panic!("the observer sent {message:?}") };
        assert!(digests.iter().all(|digest| digest.node != observer_identity().address), "it lists itself");

        let is_full_fetch = digests.is_empty();
        let mut syn = SentSyn {
            to: target,
            is_full_fetch,
            syn_bytes: encode_frame(&message.encode(13)).len(),
            reply_bytes: 0,
        };
        if is_full_fetch && self.full_fetches_to_drop > 0 {
            self.full_fetches_to_drop -= 1;
        } else if self.running_nodes.contains(&target) && !self.unreachable_nodes.contains(&target) {
            let reply = Message::new(1, self.build_ack(target, digests));
            syn.reply_bytes = reply.encode(13).len();
            self.observer.handle_message(self.now, target, reply);
        }
        self.sent_syns.push(syn);
    }

    fn state_known_to(&self, responder: SocketAddr, subject: SocketAddr) -> Option<&State> {
        self.per_node_state_overrides
            .get(&(responder, subject))
            .map_or(self.gossip_states.get(&subject), Option::as_ref)
    }

    fn build_ack(&self, responder: SocketAddr, digests: &[Digest]) -> Body {
        let mut requests = Vec::new();
        let mut states = Vec::new();
        if digests.is_empty() {
            let known_entry =
                |node: &SocketAddr| Some((*node, self.state_known_to(responder, *node)?.clone()));
            states.extend(self.gossip_states.keys().filter_map(known_entry));
        }
        for digest in digests {
            let known_state = self.state_known_to(responder, digest.node);
            let Some(state) = known_state.filter(|state| state.generation >= digest.generation) else {
                requests.push(Digest { version: 0, ..*digest });
                continue;
            };
            let version = if state.generation == 0 { -1 } else { state.version() };
            let digest_version = if state.generation == digest.generation { digest.version } else { -1 };
            if digest_version > version {
                requests.push(Digest { version, ..*digest });
            } else if digest_version < version {
                let values =
                    state.values.iter().filter(|(.., version)| *version > digest_version).cloned().collect();
                states.push((digest.node, State { values, ..*state }));
            }
        }
        Body::Ack { requests, states }
    }
}
