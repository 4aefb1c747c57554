//! The node that the datagram and stream targets feed their input to.
//!
//! The harness starts a node with some keys and members, and checks that everything the node sends is
//! decodable and within the size limits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::{
    Ack, Body, DeathCertificate, Delta, DeltaSpan, DigestEntry, HeartbeatState, Introduction, MessageParts,
    NameHolder, Sender, SimulatorHooks, Summary, TransferSection,
};
use tidings_core::{
    Config, Generation, Gossiper, Heartbeat, Identity, Key, Lifetime, Message, MessageCodec, MessageSource,
    Mode, Moment, NodeName, Request, RequestPolicy, StreamId, Time, Transmit, Value, Version, WallClock,
};

/// The cluster name used in the golden messages (reference encodings of the wire format), which form the
/// fuzzer's seed corpus.
pub(crate) const CLUSTER_NAME: &str = "golden";
/// The node's wall clock at the start. It is close to the generation timestamps in the seed corpus, so that
/// the node accepts them as plausible.
const START_WALL_CLOCK: WallClock = WallClock(1_799_999_100_000);
/// The generation of every node except the one under test.
const PEER_GENERATION: Generation = Generation(1_799_999_000_000);

const SECOND: Duration = Duration::from_secs(1);
/// The lifetime of the values that are written with a TTL.
const SHORT_KEY_LIFETIME: Lifetime = Lifetime { ttl: Some(Duration::from_secs(30)), is_ephemeral: false };

/// The address of the node under test.
pub(crate) const LOCAL_ADDRESS: SocketAddr = ipv4_address(1);
/// The address of the peer "carl", which is the node's seed and responds to its exchanges.
pub(crate) const PEER_ADDRESS: SocketAddr = ipv4_address(3);
/// An address that the node has never had contact with.
pub(crate) const UNKNOWN_ADDRESS: SocketAddr = ipv4_address(99);

pub(crate) const fn ipv4_address(last_octet: u8) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, last_octet)), 8_434)
}

/// The node under test, with its virtual clock and the exchanges and streams that it has started.
pub(crate) struct NodeHarness {
    pub(crate) node: Gossiper,
    pub(crate) now: Time,
    codec: MessageCodec,
    /// The ID of the latest gossip exchange that the node started with each address.
    latest_exchange_ids: BTreeMap<SocketAddr, u32>,
    /// The token that a health notice from the peer must echo to count as a response.
    pub(crate) peer_token: u32,
    /// The latest stream that the node opened. `None` if it has opened none.
    pub(crate) opened_stream: Option<StreamId>,
    /// The encoding of the last datagram that the node sent about the shared keys.
    pub(crate) last_store_message: Vec<u8>,
}

/// A summary of what the node under test has sent since the harness last drained its output.
#[derive(Debug, Default)]
pub(crate) struct NodeOutput {
    /// The total bytes of datagrams sent to each address.
    pub(crate) datagram_bytes: BTreeMap<SocketAddr, usize>,
    /// The streams on which the node under test has sent a frame, and waits for the harness to report that
    /// the frame was written. A stream is listed once for each such frame.
    pub(crate) streams_with_unconfirmed_frames: Vec<StreamId>,
}

impl NodeHarness {
    /// Starts a node that gossips in `mode`, and gives it state for fuzz input to interact with.
    ///
    /// The node owns some keys, one of them with a TTL. It knows three members, and has a death certificate
    /// for a fourth. The harness simulates one member, "carl", as the node's gossip peer. The node has
    /// validated the peer's address, and has a pending request to write one of the peer's keys.
    pub(crate) fn new(mode: Mode) -> Self {
        let now = Time { moment: Moment::from_micros(5_000_000), wall: START_WALL_CLOCK };
        let identity = Identity { name: node_name("me"), address: LOCAL_ADDRESS, saved: None };
        let config =
            Config { mode, max_keys: 64, max_bytes: 1 << 16, max_nodes: 64, ..Config::new(CLUSTER_NAME) };
        let config = Config { requests: RequestPolicy::Keys(vec!["asked/*".to_owned()]), ..config };
        let node = Gossiper::new(config, identity, 1, now).expect("this configuration works");
        let mut harness = Self {
            node,
            now,
            codec: MessageCodec::new(CLUSTER_NAME),
            latest_exchange_ids: BTreeMap::new(),
            peer_token: 0,
            opened_stream: None,
            last_store_message: Vec::new(),
        };
        harness.node.set(now, [(key("own"), Value::from("mine"))]).expect("one small key");
        // Many small keys let a response fill a datagram up to its limit.
        for number in 0..40 {
            let pair = (key(&format!("some/{number}")), Value::from("twenty bytes of news"));
            harness.node.set(now, [pair]).expect("some small keys");
        }
        harness
            .node
            .set_with_lifetime(now, [(key("brief"), Value::from("30 s"))], SHORT_KEY_LIFETIME)
            .expect("one small key");
        let instances = [("service/web/1", 1_500), ("service/web/2", 20)];
        let instances = instances.map(|(name, len)| (key(name), Value::from(vec![b'x'; len])));
        harness.node.set(now, instances).expect("two instances");
        harness.node.handle_seeds(now, vec![PEER_ADDRESS]);
        harness.fire_next_timer();
        harness.respond_as_peer(Body::NameQueryResponse(NameHolder::Nobody));
        assert!(harness.node.has_started());
        harness.join_cluster();
        assert_eq!(harness.node.forgotten_nodes(harness.now.moment).len(), 1);
        assert_eq!(harness.node.bookkeeping_stats(harness.now.moment).requests, 1);
        harness
    }

    /// Makes the simulated peer at [`PEER_ADDRESS`] tell the node under test about the other members, and
    /// respond to a few gossip rounds. The node then asks the peer to write a key.
    fn join_cluster(&mut self) {
        let deltas: Vec<Delta> = [("carl", PEER_ADDRESS), ("ann", ipv4_address(7)), ("bob", ipv4_address(8))]
            .map(new_member_delta)
            .into();
        let deltas = [deltas, vec![death_certificate_delta("dora")]].concat();
        let batch =
            tidings_core::internal::DeltaBatch { deltas, ..tidings_core::internal::DeltaBatch::default() };
        self.deliver_datagram(PEER_ADDRESS, 1_200, message_from_peer(0, Body::Ack2(batch)));
        for _ in 0..8 {
            self.fire_next_timer();
            self.respond_with_ack(false, &[]);
        }
        let request =
            Request { lifetime: SHORT_KEY_LIFETIME, ..Request::new(key("asked"), Some(Value::from("1"))) };
        self.node.request(self.now, &node_name("carl"), request, 60 * SECOND).expect("the peer is a member");
        self.node.request_health_receipts(self.now, &[node_name("carl")]);
        self.drain_output();
    }

    /// Makes the simulated peer respond to the node's latest gossip exchange with an ACK that carries no
    /// updates. `has_much` sets the ACK's flag that the peer has too many updates to send in datagrams.
    /// `large` lists the members for which the peer has an update that is too large for a datagram.
    pub(crate) fn respond_with_ack(&mut self, has_much: bool, large: &[DigestEntry]) {
        self.respond_as_peer(Body::Ack(Ack {
            summary: Summary(7),
            heartbeats: Vec::new(),
            short_heartbeats: None,
            evidence: Vec::new(),
            digest_entries: Vec::new(),
            missing: Vec::new(),
            deltas: Vec::new(),
            oversized: large.to_vec(),
            is_far_behind: has_much,
            cookie: None,
            write_quota: None,
            newcomer: None,
            outdated: Vec::new(),
            accepts_watch: false,
            health_notice: None,
        }));
    }

    fn respond_as_peer(&mut self, body: Body) {
        if let Some(&exchange) = self.latest_exchange_ids.get(&PEER_ADDRESS) {
            self.deliver_datagram(PEER_ADDRESS, 1_200, message_from_peer(exchange, body));
        }
    }

    /// Returns the ID of the latest gossip exchange that the node under test started with [`PEER_ADDRESS`],
    /// or zero if there is none.
    pub(crate) fn latest_peer_exchange_id(&self) -> u32 {
        self.latest_exchange_ids.get(&PEER_ADDRESS).copied().unwrap_or_default()
    }

    /// Delivers `message` as a datagram of `len` bytes from the address `from`, and returns what the node
    /// sent in response.
    pub(crate) fn deliver_datagram(&mut self, from: SocketAddr, len: usize, message: Message) -> NodeOutput {
        let _ = self.node.handle_message(self.now, MessageSource::Datagram { from, len }, message);
        self.drain_output()
    }

    /// Delivers `message` as a frame of `len` bytes on `stream`, and lets the node write its whole response.
    pub(crate) fn deliver_on_stream(&mut self, stream: StreamId, len: usize, message: Message) {
        let _ = self.node.handle_message(self.now, MessageSource::Stream { stream, len }, message);
        let mut output = self.drain_output();
        // The bound detects a response that never ends.
        for _ in 0..1_000 {
            let Some(stream) = output.streams_with_unconfirmed_frames.pop() else { return };
            self.node.handle_stream_written(self.now, stream);
            output
                .streams_with_unconfirmed_frames
                .extend(self.drain_output().streams_with_unconfirmed_frames);
        }
        panic!("the response on a stream never ends");
    }

    /// Advances the clock to the node's next deadline and fires its timers. Does nothing if the node has no
    /// deadline.
    pub(crate) fn fire_next_timer(&mut self) {
        let deadline = self.node.poll_timeout();
        if deadline == Moment::NEVER {
            return;
        }
        let delay = deadline.since(self.now.moment);
        self.now = Time { moment: self.now.moment + delay, wall: self.now.wall + delay };
        self.node.handle_timeout(self.now);
        self.drain_output();
    }

    /// Fires the node's timers `count` times, and asserts that the clock advanced, unless the node has
    /// stopped.
    pub(crate) fn run_timers(&mut self, count: usize) {
        let started_at = self.now.moment;
        for _ in 0..count {
            self.fire_next_timer();
        }
        let has_stopped = self.node.poll_timeout() == Moment::NEVER;
        assert!(
            has_stopped || self.now.moment.since(started_at) > Duration::ZERO,
            "the node's timers fire without time advancing"
        );
    }

    /// Drains the node's outgoing messages, events and requests to save state. Asserts that each message is
    /// decodable and within its size limit.
    fn drain_output(&mut self) -> NodeOutput {
        let mut output = NodeOutput::default();
        while let Some(action) = self.node.poll_transmit() {
            match action {
                Transmit::Datagram { to, message } => {
                    let len = self.checked_encoded_len(&message, self.node.config().datagram);
                    *output.datagram_bytes.entry(to).or_default() += len;
                    if matches!(message.body(), Body::Syn(_) | Body::NameQuery(_)) {
                        self.latest_exchange_ids.insert(to, message.exchange());
                    } else if to == PEER_ADDRESS && message.body().health_notice().is_some() {
                        self.peer_token = message.exchange();
                    } else if let Body::Transfer(TransferSection::Store(message)) = message.body() {
                        self.last_store_message = message.encode();
                    }
                }
                Transmit::Open { stream, .. } => self.opened_stream = Some(stream),
                Transmit::Frame { stream, message } => {
                    self.checked_encoded_len(&message, self.node.config().max_stream_message_len());
                    output.streams_with_unconfirmed_frames.push(stream);
                }
                Transmit::Close { stream } => {
                    output.streams_with_unconfirmed_frames.retain(|written| *written != stream);
                }
            }
        }
        while self.node.poll_event().is_some() {}
        while self.node.poll_lookup_change().is_some() {}
        while let Some(persist) = self.node.poll_save(0) {
            self.node.handle_persisted(self.now, persist.mark);
        }
        output
    }

    /// Returns the encoded length of `message`. Panics if it exceeds `max_bytes`, or if the message does not
    /// round-trip.
    fn checked_encoded_len(&self, message: &Message, max_bytes: usize) -> usize {
        let bytes = self.codec.encode(message);
        assert!(bytes.len() <= max_bytes, "{} bytes, and {max_bytes} are allowed: {message:?}", bytes.len());
        // The bytes are compared instead of the messages, because encoding rounds ages to milliseconds.
        let reencoded = self.codec.decode(&bytes, max_bytes).map(|message| self.codec.encode(&message));
        assert_eq!(
            reencoded.as_ref(),
            Ok(&bytes),
            "the node sent a message that does not round-trip: {message:?}"
        );
        bytes.len()
    }

    /// Asserts that the key `own`, which the node under test wrote during setup, is unchanged. Also asserts
    /// that a snapshot can be taken, and lists no more than `max_nodes` members.
    pub(crate) fn assert_state_intact(&self) {
        let own_value = self.node.value(&node_name("me"), "own").map(|(_, visible)| visible.value);
        assert_eq!(own_value, Some(Value::from("mine")), "the input changed the node's own key");
        let own_state = self.node.state(self.node.name(), self.now.moment).map(|state| state.entries);
        let own_lookups =
            self.node.lookup_state(self.node.name(), "", self.now.moment).map(|state| state.entries);
        assert_eq!(own_lookups, own_state, "the input changed the node's own instances");
        let node_count = self.node.lookup_snapshot("", self.now.moment).nodes.len();
        assert!(node_count <= self.node.config().max_nodes, "the node tracks {node_count} members");
    }
}

/// Builds a message from the simulated peer at [`PEER_ADDRESS`].
pub(crate) fn message_from_peer(exchange: u32, body: Body) -> Message {
    let heartbeat_state = HeartbeatState { generation: PEER_GENERATION, heartbeat: Heartbeat(100) };
    Message::new(
        Sender { id: node_name("carl").id(), heartbeat: heartbeat_state, max: Version(1) },
        exchange,
        body,
    )
}

/// Builds a digest entry for `owner` with a version far above the one that the node under test has.
pub(crate) fn far_ahead_digest_entry(owner: &str) -> DigestEntry {
    DigestEntry { id: node_name(owner).id(), generation: PEER_GENERATION, max: Version(900) }
}

pub(crate) fn new_member_delta((owner, address): (&str, SocketAddr)) -> Delta {
    let owner = node_name(owner);
    let version = Version(1);
    let entry = tidings_core::Entry::new(Some(Value::from("1")), version);
    Delta {
        owner: owner.id(),
        generation: PEER_GENERATION,
        introduction: Some(Introduction {
            name: owner,
            address,
            heartbeat: Heartbeat(100),
            age: Duration::from_millis(10),
            is_unreachable: false,
        }),
        span: DeltaSpan::Reset,
        through: version,
        gc: Version(0),
        max: version,
        entries: vec![(key("a"), entry)],
    }
}

fn death_certificate_delta(owner: &str) -> Delta {
    let name = node_name(owner);
    let forgotten_at = Moment::default() - SECOND;
    let heartbeat_state = HeartbeatState { generation: PEER_GENERATION, heartbeat: Heartbeat(100) };
    Delta::forgotten(
        name.id(),
        DeathCertificate {
            name,
            heartbeat: heartbeat_state,
            entered: forgotten_at,
            until: forgotten_at + 600 * SECOND,
        },
    )
}

fn node_name(name: &str) -> NodeName {
    NodeName::new(name).expect("the name is valid")
}

fn key(key: &str) -> Key {
    Key::new(key).expect("the key is valid")
}
