//! Tests how many bytes an anti-entropy exchange takes, depending on the cluster size and on how much the two
//! nodes differ.
//!
//! Only two nodes gossip. The other members are preloaded into them with `Gossiper::warm_start`.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::{
    Body, DeltaBatch, HeartbeatState, Introduction, MessageParts, PreloadedMembers, Sender, SimulatorHooks,
};
use tidings_core::{
    Config, Gossiper, Heartbeat, Identity, Key, Message, MessageCodec, MessageSource, NodeName, Rng,
    RumorSpread, Time, Transmit, Value, Version, WallClock,
};

use crate::network::{TestNetwork, time_at_second};

fn start_backdated_node(name: &str, address: SocketAddr, config: Config) -> Gossiper {
    let identity = Identity { name: NodeName::new(name).unwrap(), address, saved: None };
    // Each node gets a different generation, as if it had started at some time in the last two years.
    let name_hash =
        name.bytes().fold(7, |hash: u64, byte| hash.wrapping_mul(0x0100_0000_01b3) ^ u64::from(byte));
    let started_at =
        Time { wall: WallClock(time_at_second(0).wall.0 - name_hash % (63 << 30)), ..time_at_second(0) };
    Gossiper::new(config, identity, name_hash, started_at).unwrap()
}

fn address(number: usize) -> SocketAddr {
    let [.., a, b, c] = u32::try_from(number).unwrap().to_be_bytes();
    SocketAddr::from(([10, a, b, c], 7_000))
}

/// Starts `count` nodes that own one short key each.
fn owners_with_one_key(count: usize) -> Vec<Gossiper> {
    owners_with_config(count, &Config::new("test"))
}

fn owners_with_config(count: usize, config: &Config) -> Vec<Gossiper> {
    let mut owners: Vec<_> = (0..count)
        .map(|number| start_backdated_node(&format!("node-{number}"), address(number), config.clone()))
        .collect();
    for node in &mut owners {
        write_key(node, "old");
        // Once a node has started, its writes are no longer part of its initial state.
        node.handle_timeout(time_at_second(0));
    }
    owners
}

fn write_key(node: &mut Gossiper, value: &str) {
    node.set(time_at_second(0), [(Key::new("key").unwrap(), Value::from(value))]).unwrap();
}

/// Two nodes that know many members, but gossip only with each other.
struct NodePair {
    network: TestNetwork,
}

const PAIR_ADDRESSES: [([u8; 4], u16); 2] = [([10, 255, 0, 1], 1), ([10, 255, 0, 2], 1)];

impl NodePair {
    /// Connects two nodes, and preloads the first with `first_members` and the second with `second_members`.
    fn new(first_members: &PreloadedMembers, second_members: &PreloadedMembers, config: &Config) -> Self {
        let [first_address, second_address] = PAIR_ADDRESSES.map(SocketAddr::from);
        let mut nodes = [
            start_backdated_node("one", first_address, config.clone()),
            start_backdated_node("other", second_address, config.clone()),
        ];
        for (node, neighbour) in nodes.iter_mut().zip([second_address, first_address]) {
            node.handle_timeout(time_at_second(0));
            while node.poll_transmit().is_some() {}
            node.handle_neighbours(time_at_second(0), vec![neighbour]);
            node.set_founder(true);
        }
        let mut pair = Self { network: TestNetwork::from_nodes(nodes.into()) };
        // The other members are loaded only after the two nodes have met and their updates about each other
        // have settled.
        pair.run_rounds(40);
        let now = pair.network.now();
        for (node, members) in pair.network.nodes.iter_mut().zip([first_members, second_members]) {
            node.warm_start(now, members);
        }
        pair.network.sent_datagrams.clear();
        pair
    }

    /// Runs `count` gossip rounds at each of the two nodes, alternating between them.
    fn run_rounds(&mut self, count: u32) {
        for _ in 0..count {
            self.run_round(0);
            self.run_round(1);
        }
    }

    /// Advances the clock by one second, fires the timers of the node `initiator`, and delivers messages
    /// until both nodes are quiet. The other node only responds.
    fn run_round(&mut self, initiator: usize) {
        self.network.now_millis += 1_000;
        let now = self.network.now();
        self.network.nodes[initiator].handle_timeout(now);
        self.network.deliver_until_quiet(initiator);
        assert_eq!(self.network.rejected_count, 0);
    }

    /// Returns the encoded length of each message so far, in bytes and in the order of sending.
    fn message_sizes(&self) -> Vec<usize> {
        self.network.sent_datagrams.iter().map(|datagram| datagram.bytes.len()).collect()
    }

    /// Sends the node `receiver_index` one delta, which holds the writes of `owner` above `after_version`.
    fn deliver_owner_delta(&mut self, receiver_index: usize, owner: &Gossiper, after_version: u64) {
        let name = owner.name().clone();
        let address = owner.address();
        let heartbeat = Heartbeat(0);
        let id = name.id();
        let introduction =
            Introduction { name, address, heartbeat, age: Duration::ZERO, is_unreachable: false };
        let replica = owner.replica(id).unwrap();
        let known_revision = Some((replica.generation(), Version(after_version)));
        let deltas = vec![
            replica
                .build_delta(id, &introduction, known_revision, self.network.now().moment, 60_000)
                .unwrap(),
        ];
        let heartbeat_state = HeartbeatState { generation: owner.generation(), heartbeat };
        let sender = Sender { id, heartbeat: heartbeat_state, max: replica.max_version() };
        let message = Message::new(sender, 0, Body::Ack2(DeltaBatch { deltas, ..DeltaBatch::default() }));
        let now = self.network.now();
        let source = MessageSource::Datagram { from: address, len: 100 };
        self.network.nodes[receiver_index].handle_message(now, source, message).unwrap();
    }

    fn has_converged(&self) -> bool {
        let [first, second] = &self.network.nodes[..] else { unreachable!("a pair") };
        first.node_ids() == second.node_ids()
            && first.node_ids().iter().all(|&id| {
                first.replica(id).map(|replica| (replica.generation(), replica.max_version()))
                    == second.replica(id).map(|replica| (replica.generation(), replica.max_version()))
            })
    }

    /// Lets the first node start rounds until the pair has converged, and returns the total bytes sent.
    /// Panics if that takes more than `max_rounds`.
    fn bytes_until_converged(&mut self, max_rounds: u32) -> usize {
        for _ in 0..max_rounds {
            self.run_round(0);
            if self.has_converged() {
                return self.message_sizes().iter().sum();
            }
        }
        panic!("not equal after {:?}", self.message_sizes());
    }
}

/// Builds a pair of nodes that know `member_count` other members, of which `changed_count` have rewritten
/// their key. Each of the two nodes has half of these updates.
fn diverged_pair(member_count: usize, changed_count: usize, config: &Config) -> NodePair {
    let mut first_owners = owners_with_one_key(member_count);
    let mut second_owners = owners_with_one_key(member_count);
    let stride = member_count / changed_count.max(1);
    let rewrite_half = |owners: &mut [Gossiper], parity: usize, value: &str| {
        for number in (0..changed_count).filter(|number| number % 2 == parity) {
            write_key(&mut owners[number * stride], value);
        }
    };
    rewrite_half(&mut first_owners, 0, "new");
    let first_members = Gossiper::warm_start_nodes(&first_owners);
    rewrite_half(&mut second_owners, 1, "new");
    let second_members = Gossiper::warm_start_nodes(&second_owners);
    NodePair::new(&first_members, &second_members, config)
}

/// Ten of 10,000 members have changed a key, and each of two gossiping nodes has half of those updates. The
/// updates are too old for either node to list them as recent changes in its digest.
#[test]
fn reconciling_ten_changed_owners_among_ten_thousand_takes_two_kilobytes() {
    let mut pair = diverged_pair(10_000, 10, &Config::new("test"));
    assert!(!pair.has_converged());
    let bytes = pair.bytes_until_converged(6);
    println!("{:?}", pair.message_sizes());
    assert!(bytes <= 2_000, "{bytes}: {:?}", pair.message_sizes());
}

/// Builds a pair that agrees on a thousand members, and then lets each of the first `writer_count` members
/// write `key_count` keys.
///
/// `receives_writes(node_index, owner_index)` decides which node of the pair receives the writes of which
/// owner.
fn pair_after_writes(
    writer_count: usize,
    key_count: usize,
    receives_writes: impl Fn(usize, usize) -> bool,
) -> NodePair {
    // Rumors are off, because they would spread the updates before the exchanges that are measured.
    let config = Config { mongering: RumorSpread::Off, ..Config::new("test") };
    let mut owners = owners_with_config(1_000, &config);
    let members = Gossiper::warm_start_nodes(&owners);
    let mut pair = NodePair::new(&members, &members, &config);
    for (number, owner) in owners[..writer_count].iter_mut().enumerate() {
        for key in 0..key_count {
            let key = Key::new(&format!("key-{key}")).unwrap();
            owner.set(time_at_second(0), [(key, Value::from("x".repeat(32).as_str()))]).unwrap();
        }
        for node_index in 0..2 {
            if receives_writes(node_index, number) {
                pair.deliver_owner_delta(node_index, owner, 1);
            }
        }
    }
    pair
}

/// Builds a pair as [`pair_after_writes`] does, in which only the node `ahead_index` receives the writes.
fn pair_with_one_node_ahead(ahead_index: usize, writer_count: usize, key_count: usize) -> NodePair {
    pair_after_writes(writer_count, key_count, |node, _| node == ahead_index)
}

/// If the responder is ahead, the writes of a hundred owners out of a thousand arrive in one exchange of
/// several datagrams, without a stream. If the initiator is ahead, a second exchange is needed, because not
/// all digest entries fit in the first SYN.
#[test]
fn reconciling_many_owners_takes_few_bytes_in_either_direction() {
    for (ahead_index, writer_count, key_count, max_bytes) in
        [(1, 100, 1, 8_000), (0, 100, 1, 10_500), (1, 10, 10, 6_000), (0, 10, 10, 6_000)]
    {
        let mut pair = pair_with_one_node_ahead(ahead_index, writer_count, key_count);
        let bytes = pair.bytes_until_converged(4);
        assert!(
            bytes <= max_bytes,
            "{ahead_index} knows of {writer_count} owners: {bytes} bytes: {:?}",
            pair.message_sizes()
        );
    }
}

/// Both nodes have more recent changes than a digest can list. The initiator lacks just one of these changes,
/// and the responder must send only that change.
#[test]
fn truncated_digest_does_not_cause_redundant_deltas() {
    let mut pair = pair_after_writes(150, 1, |node, owner| node == 1 || owner != 20);
    pair.bytes_until_converged(1);
    assert!(pair.message_sizes().len() == 2 && pair.message_sizes()[1] < 400, "{:?}", pair.message_sizes());
}

/// A quarter of all datagrams is lost, and the pair must still converge within eight rounds.
#[test]
fn later_exchanges_repair_lost_datagrams() {
    for seed in 0..20 {
        let mut pair = pair_with_one_node_ahead(usize::from(seed % 2 == 0), 100, 1);
        pair.network.rng = Rng::new(seed);
        pair.network.faults.loss_percent = 25;
        let converged_round = (0..8).find(|_| {
            pair.run_rounds(1);
            pair.has_converged()
        });
        assert!(converged_round.is_some(), "not equal after {:?}", pair.message_sizes());
    }
}

/// Returns the message sizes of one exchange between two nodes that agree on all `member_count` members.
fn idle_exchange_sizes(member_count: usize) -> Vec<usize> {
    let mut owners = owners_with_one_key(member_count);
    let codec = MessageCodec::new("test");
    let members = Gossiper::warm_start_nodes(&owners);
    let mut message_sizes = Vec::new();
    // The run is short, because the messages of the other nodes are dropped and they would soon suspect each
    // other.
    for seconds in 1..4 {
        let now = time_at_second(seconds);
        for node in &mut owners {
            node.handle_timeout(now);
        }
        for node in &mut owners[1..] {
            while node.poll_transmit().is_some() {}
        }
        owners[0].warm_start(now, &members);
        message_sizes.clear();
        while let Some(Transmit::Datagram { to, message }) = owners[0].poll_transmit() {
            message_sizes.push(codec.encode(&message).len());
            let partner =
                (0..member_count).find(|&number| address(number) == to).expect("the SYN goes to a member");
            let from = address(0);
            let len = message_sizes[0];
            owners[partner].warm_start(now, &members);
            owners[partner].handle_message(now, MessageSource::Datagram { from, len }, message).unwrap();
            while let Some(Transmit::Datagram { message, .. }) = owners[partner].poll_transmit() {
                let len = codec.encode(&message).len();
                message_sizes.push(len);
                owners[0].handle_message(now, MessageSource::Datagram { from: to, len }, message).unwrap();
            }
        }
    }
    message_sizes
}

/// Two nodes that agree exchange at most 128 bytes, with ten thousand members as with a hundred.
#[test]
fn idle_exchange_size_is_independent_of_the_cluster_size() {
    for member_count in [100, 1_000, 10_000] {
        let message_sizes = idle_exchange_sizes(member_count);
        println!("{member_count}: {message_sizes:?}");
        assert_eq!(message_sizes.len(), 2);
        // The sender's heartbeat grows by two bytes in each of the two messages once it needs a three-byte
        // varint.
        assert!(message_sizes.iter().sum::<usize>() + 2 * 2 <= 128, "{message_sizes:?} among {member_count}");
    }
}

/// One owner has far more updates than fit in a datagram. Half of each response is reserved for the owners
/// with few updates, so these arrive in the first exchanges while the transfer of the large backlog keeps
/// making progress.
#[test]
fn owner_with_a_large_backlog_does_not_starve_small_owners() {
    let mut owners = owners_with_one_key(60);
    let old_members = Gossiper::warm_start_nodes(&owners);
    let key = |number: usize| Key::new(&format!("key-{number}")).unwrap();
    for number in 0..1_000 {
        owners[0].set(time_at_second(0), [(key(number), Value::from("x".repeat(100).as_str()))]).unwrap();
    }
    for node in &mut owners[1..41] {
        write_key(node, "new");
    }
    let new_members = Gossiper::warm_start_nodes(&owners);
    let mut pair = NodePair::new(&old_members, &new_members, &Config::new("test"));
    let replicated_version = |pair: &NodePair, node: &Gossiper| {
        let id = NodeName::new(node.name().as_str()).unwrap().id();
        pair.network.nodes[0].replica(id).unwrap().max_version().0
    };
    let mut exchange_count = 0;
    while owners[1..41].iter().any(|node| replicated_version(&pair, node) < 2) {
        let version_before = replicated_version(&pair, &owners[0]);
        pair.run_round(0);
        exchange_count += 1;
        assert!(exchange_count < 20, "the small owners are starved");
        let has_requested_deltas = pair.message_sizes().len() > 2;
        assert!(
            !has_requested_deltas || replicated_version(&pair, &owners[0]) > version_before,
            "the large owner makes progress"
        );
    }
    println!("{exchange_count}: {:?}", pair.message_sizes());
}

/// The datagram limit holds whether the two nodes differ in a few members or in all of them.
#[test]
fn every_message_fits_a_datagram_with_a_hundred_thousand_members() {
    let mut owners = owners_with_one_key(100_000);
    let old_members = Gossiper::warm_start_nodes(&owners);
    for node in &mut owners[..1_000] {
        write_key(node, "new");
    }
    let new_members = Gossiper::warm_start_nodes(&owners);
    let no_members = Gossiper::warm_start_nodes([]);
    drop(owners);
    for old_members in [&old_members, &no_members] {
        let mut pair = NodePair::new(old_members, &new_members, &Config::new("test"));
        pair.run_rounds(20);
        let largest = pair.message_sizes().into_iter().max().unwrap();
        assert!((1_000..=1_200).contains(&largest), "{largest}");
    }
}
