//! Tests that replayed messages are harmless.
//!
//! The test records every datagram of a small cluster and later delivers them all again, in random order and
//! to every node. No replica may change, and no event may be emitted.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{
    Config, Gossiper, Identity, Key, Lifetime, MessageCodec, MessageSource, Moment, NodeName, Replica, Rng,
    SavedState, Time, Transmit, Value, WallClock,
};

const SECOND: Duration = Duration::from_secs(1);
const NODE_COUNT: usize = 4;

fn time_at_second(seconds: u32) -> Time {
    let moment = Moment::default() + seconds * SECOND;
    Time { moment, wall: WallClock(1_800_000_000_000 + 1_000 * u64::from(seconds)) }
}

fn address(number: usize) -> SocketAddr {
    let [.., last_byte] = number.to_be_bytes();
    SocketAddr::from(([10, 0, 0, last_byte], 7_000))
}

fn start_node(number: usize, saved: Option<SavedState>, seconds: u32) -> Gossiper {
    let name = NodeName::new(&format!("node-{number}")).unwrap();
    let identity = Identity { name, address: address(number), saved };
    let config = Config { grace: 5 * SECOND, ..Config::new("test") };
    let mut node = Gossiper::new(config, identity, number as u64, time_at_second(seconds)).unwrap();
    node.handle_seeds(time_at_second(seconds), vec![address(0), address(1)]);
    node
}

/// A cluster on a lossless network that records every datagram.
struct RecordingNetwork {
    nodes: Vec<Gossiper>,
    codec: MessageCodec,
    elapsed_seconds: u32,
    /// The sender's index, the receiver's index and the bytes of each datagram delivered so far.
    recorded_datagrams: Vec<(usize, usize, Vec<u8>)>,
}

impl RecordingNetwork {
    /// Advances the clock by one second, fires each node's timers and delivers the resulting datagrams.
    fn advance_one_second(&mut self) {
        self.elapsed_seconds += 1;
        let now = time_at_second(self.elapsed_seconds);
        for number in 0..NODE_COUNT {
            self.nodes[number].handle_timeout(now);
            self.deliver_all(now);
        }
    }

    fn deliver_all(&mut self, now: Time) {
        let mut in_flight: VecDeque<_> = self.drain_datagrams();
        while let Some((from, to, bytes)) = in_flight.pop_front() {
            self.deliver(now, from, to, &bytes);
            self.recorded_datagrams.push((from, to, bytes));
            in_flight.extend(self.drain_datagrams());
        }
    }

    fn deliver(&mut self, now: Time, from: usize, to: usize, bytes: &[u8]) {
        let source = MessageSource::Datagram { from: address(from), len: bytes.len() };
        // A replayed response may be rejected, because its exchange is over.
        let _ = self.nodes[to].handle_message(now, source, self.codec.decode(bytes).unwrap());
    }

    /// Drains the outgoing datagrams of all nodes, each with the indices of its sender and its receiver.
    fn drain_datagrams(&mut self) -> VecDeque<(usize, usize, Vec<u8>)> {
        let mut datagrams = VecDeque::new();
        for from in 0..NODE_COUNT {
            while let Some(transmit) = self.nodes[from].poll_transmit() {
                let Transmit::Datagram { to, message } = transmit else { continue };
                let receiver = (0..NODE_COUNT).find(|number| address(*number) == to);
                if let Some(receiver) = receiver
                    && receiver != from
                {
                    datagrams.push_back((from, receiver, self.codec.encode(&message)));
                }
            }
        }
        datagrams
    }

    /// Returns, for each node, its replicas of all the nodes that it knows.
    fn replicas_by_node(&self) -> Vec<Vec<Replica>> {
        let replicas_at =
            |node: &Gossiper| node.node_ids().iter().filter_map(|&id| node.replica(id).cloned()).collect();
        self.nodes.iter().map(replicas_at).collect()
    }

    fn drain_events(&mut self) -> Vec<String> {
        let drain_node_events =
            |node: &mut Gossiper| std::iter::from_fn(|| node.poll_event()).collect::<Vec<_>>();
        self.nodes
            .iter_mut()
            .flat_map(drain_node_events)
            .map(|event| format!("{} {:?}", event.node, event.kind))
            .collect()
    }
}

#[test]
fn replaying_all_recorded_messages_changes_nothing() {
    let nodes = (0..NODE_COUNT).map(|number| start_node(number, None, 0)).collect();
    let mut network = RecordingNetwork {
        nodes,
        codec: MessageCodec::new("test"),
        elapsed_seconds: 0,
        recorded_datagrams: Vec::new(),
    };
    let key = |number: u32| Key::new(&format!("key-{}", number % 5)).unwrap();
    for turn in 0..60 {
        let writer = &mut network.nodes[turn as usize % NODE_COUNT];
        let lifetime = if turn % 7 == 0 { Lifetime::ttl(3 * SECOND) } else { Lifetime::default() };
        let now = time_at_second(network.elapsed_seconds);
        writer.set_with_lifetime(now, [(key(turn), Value::from(turn.to_string()))], lifetime).unwrap();
        // The writer may not have this key, so the result is ignored.
        let _ = writer.delete(now, key(turn * 3));
        network.advance_one_second();
        if turn == 30 {
            // The new incarnation starts without any saved state.
            network.nodes[2] = start_node(2, None, network.elapsed_seconds);
        }
    }
    for _ in 0..40 {
        network.advance_one_second();
    }
    let converged_replicas = network.replicas_by_node();
    assert!(
        converged_replicas.iter().all(|replicas| *replicas == converged_replicas[0]),
        "the nodes have converged"
    );
    assert!(!network.drain_events().is_empty());
    let mut rng = Rng::new(3);
    let mut recorded = std::mem::take(&mut network.recorded_datagrams);
    assert!(recorded.len() > 1_000, "{}", recorded.len());
    for _ in 0..3 {
        rng.shuffle(&mut recorded);
        for (turn, (from, _, bytes)) in recorded.iter().enumerate() {
            // Incoming requests are rate-limited per interval, so time must pass for the replayed ones to be
            // handled.
            if turn % 20 == 0 {
                network.elapsed_seconds += 1;
            }
            for to in (0..NODE_COUNT).filter(|to| to != from) {
                network.deliver(time_at_second(network.elapsed_seconds), *from, to, bytes);
            }
            network.drain_datagrams();
        }
        assert_eq!(network.replicas_by_node(), converged_replicas);
        assert_eq!(network.drain_events(), [""; 0]);
    }
}
