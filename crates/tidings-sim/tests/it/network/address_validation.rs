//! Address validation, as in QUIC. Until an address has echoed a cookie, a node sends that address at most
//! three times as many bytes as the node received from it.
//!
//! This keeps a node from amplifying traffic towards a spoofed source address. The module also covers rate
//! limits for each source, and corrupt datagrams.

use tidings_core::internal::{
    Body, DeltaBatch, DigestEntry, DigestWindow, HeartbeatState, MessageParts, Push, Sender, Summary, Syn,
    Writer,
};
use tidings_core::{Config, EventKind, Generation, Heartbeat, Message, MessageCodec, NodeId, Version};
use tidings_sim::{Simulation, StreamFault};

use crate::network::forged_messages::empty_syn;
use crate::{MINUTE, SECOND, config, offset_seed, start_cluster};

/// Returns an encoded SYN from an unknown node. Its digest is empty, which asks the receiver for all of its
/// state.
fn encode_unknown_node_syn() -> Vec<u8> {
    let heartbeat_state =
        HeartbeatState { generation: Generation(1_799_999_999_000), heartbeat: Heartbeat(1) };
    let sender = Sender { id: NodeId(99), heartbeat: heartbeat_state, max: Version(0) };
    let window = Some(DigestWindow { first: NodeId(0), last: NodeId(u64::MAX), digest_entries: Vec::new() });
    let syn = Syn { window, ..empty_syn() };
    MessageCodec::new("test").encode(&Message::new(sender, 7, Body::Syn(syn)))
}

/// A spoofed source address that never responds receives at most three times the bytes of the requests that
/// claimed to come from it, regardless of how much state there is and how many requests arrive.
#[test]
fn replies_to_unvalidated_addresses_respect_the_amplification_limit() {
    let mut sim = Simulation::new(1);
    let nodes = start_cluster(&mut sim, 30, &config());
    for &node in &nodes {
        sim.set(node, "large", &"x".repeat(900));
    }
    sim.run_until(MINUTE, Simulation::has_converged).expect("all nodes have the write");
    let victim = sim.start("victim", Config::new("another"), &[]);
    let request = encode_unknown_node_syn();
    let mut bytes_sent = 0;
    for _ in 0..200 {
        for &node in &nodes[..3] {
            sim.inject(node, victim.address(), &request);
            bytes_sent += request.len() as u64;
        }
    }
    sim.run(SECOND / 100);
    let bytes_received = sim.received_bytes(victim);
    assert!(
        bytes_received > bytes_sent / 4,
        "it is answered, within the budget of a source: {bytes_received} for {bytes_sent}"
    );
    assert!(bytes_received <= 3 * bytes_sent, "{bytes_received} for {bytes_sent}");
    sim.run(5 * MINUTE);
    assert!(sim.received_bytes(victim) <= 3 * bytes_sent, "{} for {bytes_sent}", sim.received_bytes(victim));
}

/// A source that floods a node gets a bounded number of replies, while gossip with other nodes continues.
#[test]
fn replies_to_a_flooding_source_are_rate_limited() {
    let mut sim = Simulation::new(offset_seed(2));
    let nodes = start_cluster(&mut sim, 3, &config());
    let flooder = sim.start("flooder", Config::new("another"), &[]);
    sim.enable_capture();
    for _ in 0..1_000 {
        sim.inject(nodes[0], flooder.address(), &encode_unknown_node_syn());
    }
    sim.run(SECOND / 100);
    let reply_count = sim.captured().iter().filter(|datagram| datagram.to == flooder).count();
    assert!((1..=64).contains(&reply_count), "{reply_count}");
    assert!(sim.core(nodes[0]).drop_counts()["flood"] >= 900);
    sim.set(nodes[1], "color", "green");
    let has_arrived = |sim: &Simulation| sim.value(nodes[0], nodes[1], "color").is_some();
    sim.run_until(10 * SECOND, has_arrived).expect("gossip with other nodes continues");
}

/// A new node at an unknown address validates that address by echoing a cookie, and then receives the
/// remaining state immediately.
#[test]
fn new_node_receives_the_full_state_after_echoing_the_cookie() {
    let mut sim = Simulation::new(3);
    let ann = sim.start("ann", config(), &[]);
    sim.set(ann, "one", &"x".repeat(900));
    let bob = sim.start("bob", config(), &[ann]);
    let elapsed = sim.run_until(10 * SECOND, |sim| sim.is_up(bob) && sim.value(bob, ann, "one").is_some());
    assert!(elapsed.expect("the new node has the key") < 2 * SECOND);
    assert_eq!(sim.counts().syns, 3, "two SYNs from bob, one with the cookie, and one from ann");
}

/// When an outdated incarnation of a node sends a PUSH message, the reply is at most three times as large as
/// that message.
#[test]
fn reply_to_an_outdated_push_respects_the_amplification_limit() {
    let mut sim = Simulation::new(4);
    let nodes = start_cluster(&mut sim, 30, &config());
    for &node in &nodes {
        sim.set(node, "large", &"x".repeat(900));
    }
    let outsider = sim.start("stranger", Config::new("another"), &[]);
    let heartbeat_state = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(1) };
    let sender = Sender { id: sim.name(nodes[7]).id(), heartbeat: heartbeat_state, max: Version(0) };
    let heartbeats = Vec::new();
    let evidence = Vec::new();
    let digest_entries = Vec::new();
    let deltas = Vec::new();
    let large_entries = Vec::new();
    let summary = Summary(1);
    let push = Push {
        summary,
        heartbeats,
        evidence,
        digest_entries,
        window: None,
        deltas,
        oversized: large_entries,
    };
    let bytes = MessageCodec::new("test").encode(&Message::new(sender, 0, Body::Push(push)));
    let counts_before = sim.counts();
    sim.inject(nodes[0], outsider.address(), &bytes);
    assert_eq!((sim.counts() - counts_before).pushes, 1, "the sender is notified of the later incarnation");
    sim.run(SECOND / 100);
    assert!((1..=3 * bytes.len() as u64).contains(&sim.received_bytes(outsider)));
}

/// SYNs that carry the receiver's own id and an implausible generation are subject to the usual rate limit
/// and amplification limit.
#[test]
fn syns_impersonating_the_receiver_are_rate_limited() {
    let mut sim = Simulation::new(5);
    let nodes = start_cluster(&mut sim, 5, &config());
    let outsider = sim.start("stranger", Config::new("another"), &[]);
    let heartbeat_state =
        HeartbeatState { generation: Generation(3_000_000_000_000), heartbeat: Heartbeat(1) };
    let sender = Sender { id: sim.name(nodes[0]).id(), heartbeat: heartbeat_state, max: Version(0) };
    let heartbeats = Vec::new();
    let evidence = Vec::new();
    let digest_entries = Vec::new();
    let window = None;
    let cookie = None;
    let summary = Summary(1);
    let syn = Syn {
        is_pull: false,
        summary,
        heartbeats,
        evidence,
        digest_entries,
        fingerprints: None,
        sketch: Vec::new(),
        window,
        cookie,
        write_quota: None,
        unreachable: Vec::new(),
        rejected: Vec::new(),
    };
    let bytes = MessageCodec::new("test").encode(&Message::new(sender, 7, Body::Syn(syn)));
    let refusals_before = sim.counts().refusals;
    for _ in 0..200 {
        sim.inject(nodes[0], outsider.address(), &bytes);
    }
    assert!((1..=64).contains(&(sim.counts().refusals - refusals_before)));
    sim.run(SECOND / 100);
    assert!(sim.received_bytes(outsider) <= 3 * 200 * bytes.len() as u64);
}

/// Random bytes, and valid messages with one bit flipped, are all rejected and leave the state unchanged.
#[test]
fn corrupt_datagrams_are_rejected() {
    let mut sim = Simulation::new(4);
    let nodes = start_cluster(&mut sim, 3, &config());
    let valid_datagram = encode_unknown_node_syn();
    let state_hash = sim.core(nodes[0]).state_hash();
    let counts_before = sim.counts();
    for bit in 0..8 * valid_datagram.len() {
        let mut bytes = valid_datagram.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        sim.inject(nodes[0], nodes[1].address(), &bytes);
        let mut noise = Writer::default();
        noise.write_u64((bit as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        sim.inject(nodes[0], nodes[1].address(), &noise.into_bytes());
    }
    assert_eq!((sim.counts() - counts_before).refused, 16 * valid_datagram.len() as u64);
    assert_eq!(sim.core(nodes[0]).state_hash(), state_hash);
}

/// A node fetches large state only from validated addresses. A forged message that advertises large state
/// therefore cannot direct streams or extra traffic at a victim.
#[test]
fn forged_advertisement_of_large_state_triggers_no_fetch() {
    let mut sim = Simulation::new(5);
    let nodes = start_cluster(&mut sim, 3, &config());
    let victim = sim.start("victim", Config::new("another"), &[]);
    sim.network.streams = StreamFault::Refused;
    let heartbeat_state =
        HeartbeatState { generation: Generation(1_799_999_999_000), heartbeat: Heartbeat(1) };
    let sender = Sender { id: NodeId(99), heartbeat: heartbeat_state, max: Version(0) };
    let mut bytes_sent = 0;
    for turn in 0..60 {
        let digest_entry = |offset: u64| DigestEntry {
            id: NodeId(1_000 + 10 * turn + offset),
            generation: Generation(5),
            max: Version(5),
        };
        let batch = DeltaBatch { oversized: (0..4).map(digest_entry).collect(), ..DeltaBatch::default() };
        let bytes = MessageCodec::new("test").encode(&Message::new(sender, 7, Body::Ack2(batch)));
        sim.inject(nodes[0], victim.address(), &bytes);
        bytes_sent += bytes.len() as u64;
        sim.run(SECOND);
    }
    assert!(sim.received_bytes(victim) <= 3 * bytes_sent, "{} for {bytes_sent}", sim.received_bytes(victim));
    assert_eq!(sim.counts().streams, 0);
}

/// Thousands of datagrams are spoofed from a healthy node's address. They do not use up the rate limit that
/// the node's real messages need, so the node is never marked as unreachable.
#[test]
fn spoofed_flood_does_not_make_the_impersonated_member_unreachable() {
    let mut sim = Simulation::new(6);
    let nodes = start_cluster(&mut sim, 5, &config());
    for _ in 0..1_000 {
        for &node in nodes.iter().filter(|node| **node != nodes[1]) {
            for _ in 0..10 {
                sim.inject(node, nodes[1].address(), &encode_unknown_node_syn());
            }
        }
        sim.run(SECOND / 50);
    }
    for &node in &nodes {
        assert_eq!(crate::member_state(&sim, node, nodes[1]), Some(tidings_core::MemberState::Live));
        let is_conviction = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
        assert!(!sim.events(node).iter().any(|(_, event)| is_conviction(&event.kind)));
    }
}
