//! Tests that replayed messages are harmless.
//!
//! The test records every datagram of a small cluster and later delivers them all again, in random order and
//! to every node. No replica may change, and no event may be emitted.

use std::time::Duration;

use tidings_core::internal::{Replica, SimulatorHooks};
use tidings_core::{Config, Gossiper, Key, Lifetime, Rng, Value};

use crate::network::{Datagram, TestNetwork, address, start_node, time_at_millis};

const SECOND: Duration = Duration::from_secs(1);
const NODE_NAMES: [&str; 4] = ["ann", "bob", "cid", "dan"];

fn start_seeded_node(name: &str, now_millis: u64) -> Gossiper {
    let mut node = start_node(name, Config { grace: 5 * SECOND, ..Config::new("test") }, now_millis);
    node.handle_seeds(time_at_millis(now_millis), vec![address("ann"), address("bob")]);
    node
}

/// Advances the clock by one second, fires each node's timers and delivers the resulting datagrams.
fn advance_one_second(network: &mut TestNetwork) {
    network.now_millis += 1_000;
    let now = network.now();
    for index in 0..network.nodes.len() {
        network.nodes[index].handle_timeout(now);
        network.deliver_until_quiet(index);
    }
}

/// Returns, for each node, its replicas of all the nodes that it knows.
fn replicas_by_node(network: &TestNetwork) -> Vec<Vec<Replica>> {
    let replicas_at =
        |node: &Gossiper| node.node_ids().iter().filter_map(|&id| node.replica(id).cloned()).collect();
    network.nodes.iter().map(replicas_at).collect()
}

fn drain_events(network: &mut TestNetwork) -> Vec<String> {
    let drain_node_events =
        |node: &mut Gossiper| std::iter::from_fn(|| node.poll_event()).collect::<Vec<_>>();
    network
        .nodes
        .iter_mut()
        .flat_map(drain_node_events)
        .map(|event| format!("{} {:?}", event.node, event.kind))
        .collect()
}

#[test]
fn replaying_all_recorded_messages_changes_nothing() {
    let mut network = TestNetwork::from_nodes(NODE_NAMES.map(|name| start_seeded_node(name, 0)).into());
    let key = |number: u32| Key::new(&format!("key-{}", number % 5)).unwrap();
    for turn in 0..60 {
        let now = network.now();
        let writer = &mut network.nodes[turn as usize % NODE_NAMES.len()];
        let lifetime = if turn % 7 == 0 { Lifetime::ttl(3 * SECOND) } else { Lifetime::default() };
        writer.set_with_lifetime(now, [(key(turn), Value::from(turn.to_string()))], lifetime).unwrap();
        // The writer may not have this key, so the result is ignored.
        let _ = writer.delete(now, key(turn * 3));
        advance_one_second(&mut network);
        if turn == 30 {
            // The new incarnation starts without any saved state.
            network.nodes[2] = start_seeded_node(NODE_NAMES[2], network.now_millis);
        }
    }
    for _ in 0..40 {
        advance_one_second(&mut network);
    }
    let converged_replicas = replicas_by_node(&network);
    assert!(
        converged_replicas.iter().all(|replicas| *replicas == converged_replicas[0]),
        "the nodes have converged"
    );
    assert!(!drain_events(&mut network).is_empty());
    let mut rng = Rng::new(3);
    let mut recorded = std::mem::take(&mut network.sent_datagrams);
    assert!(recorded.len() > 1_000, "{}", recorded.len());
    for _ in 0..3 {
        rng.shuffle(&mut recorded);
        for (turn, Datagram { from, bytes }) in recorded.iter().enumerate() {
            // Incoming requests are rate-limited per interval, so time must pass for the replayed ones to be
            // handled.
            if turn % 20 == 0 {
                network.now_millis += 1_000;
            }
            for to in NODE_NAMES.map(address).into_iter().filter(|to| to != from) {
                // A replayed response may be rejected, because its exchange is over.
                network.deliver(*from, to, bytes);
            }
            for node in &mut network.nodes {
                while node.poll_transmit().is_some() {}
            }
        }
        assert_eq!(replicas_by_node(&network), converged_replicas);
        assert_eq!(drain_events(&mut network), [""; 0]);
    }
}
