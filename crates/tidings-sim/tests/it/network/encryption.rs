//! Encrypted clusters behave like unencrypted ones, reject replayed datagrams, and can turn encryption on or
//! off while running.

use std::time::Duration;

use tidings_core::{EventKind, MemberState};
use tidings_encryption::{DATAGRAM_OVERHEAD_BYTES, Key, Keyring};
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation};

use crate::{SECOND, are_mutually_live, durable_config, member_state, start_cluster, value_text};

fn keyring_from_repeated_bytes(key_bytes: &[u8]) -> Keyring {
    Keyring::new(key_bytes.iter().map(|&byte| Key::new([byte; Key::LEN]))).expect("keys")
}

/// Returns a simulation with `node_count` nodes that share an encryption key and see each other as live.
fn encrypted_cluster(seed: u64, node_count: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.set_encryption(Some(keyring_from_repeated_bytes(&[7])), false);
    sim.enable_capture();
    let nodes = start_cluster(&mut sim, node_count, &durable_config());
    sim.run_until(20 * SECOND, |sim| are_mutually_live(sim, &nodes)).expect("the cluster forms");
    (sim, nodes)
}

#[test]
fn encrypted_cluster_spreads_writes_and_detects_a_crash() {
    for (seed, loss) in [(1, 0), (2, 0), (3, 200), (4, 200)] {
        let (mut sim, nodes) = encrypted_cluster(seed, 12);
        sim.network.loss = PerMille(loss);
        sim.set(nodes[0], "color", "green");
        let has_spread =
            |sim: &Simulation| nodes.iter().all(|&node| value_text(sim, node, nodes[0], "color").is_some());
        sim.run_until(20 * SECOND, has_spread).expect("all nodes have the write");
        sim.crash(nodes[3]);
        let others: Vec<_> = nodes.iter().copied().filter(|&node| node != nodes[3]).collect();
        let is_crash_detected = |sim: &Simulation| {
            others.iter().all(|&node| member_state(sim, node, nodes[3]) == Some(MemberState::Unreachable))
        };
        sim.run_until(20 * SECOND, is_crash_detected).expect("all nodes detect the crash");
        sim.restart(nodes[3], DiskAfterCrash::Kept);
        sim.run_until(20 * SECOND, |sim| are_mutually_live(sim, &nodes)).expect("the node is live again");
        let plaintext_count =
            sim.captured().iter().filter(|captured| captured.bytes.first() != Some(&b'E')).count();
        assert_eq!(plaintext_count, 0, "every datagram is encrypted");
    }
}

/// Replaying a crashed node's datagrams does not make it live on any node, even on a node that has restarted
/// since.
#[test]
fn replayed_datagrams_do_not_revive_a_crashed_node() {
    for seed in 0..6 {
        let (mut sim, nodes) = encrypted_cluster(seed, 6);
        sim.set(nodes[5], "color", "green");
        sim.run(10 * SECOND);
        sim.crash(nodes[5]);
        sim.run(20 * SECOND);
        if seed % 2 == 0 {
            // On even seeds, one receiver has a new incarnation by the time of the replay.
            sim.crash(nodes[1]);
            sim.restart(nodes[1], DiskAfterCrash::Kept);
            sim.run(10 * SECOND);
        }
        let recorded = sim.captured().to_vec();
        let started_at = sim.moment();
        let state_hashes = nodes[..5].iter().map(|&node| sim.core(node).state_hash()).collect::<Vec<_>>();
        for (index, captured) in recorded.iter().enumerate() {
            let others = [nodes[index % 5], nodes[(index + 1) % 5]];
            for receiver in
                others.into_iter().chain(Some(captured.to).filter(|receiver| *receiver != nodes[5]))
            {
                sim.inject(receiver, captured.from, &captured.bytes);
            }
            if index % 100 == 0 {
                sim.run(Duration::from_millis(10));
            }
        }
        sim.run(5 * SECOND);
        for (&node, state_hash) in nodes[..5].iter().zip(state_hashes) {
            assert_eq!(member_state(&sim, node, nodes[5]), Some(MemberState::Unreachable), "seed {seed}");
            assert_eq!(sim.core(node).state_hash(), state_hash, "seed {seed}");
            let event_count = sim.events(node).iter().filter(|(event_at, _)| *event_at > started_at).count();
            assert_eq!(event_count, 0, "seed {seed}");
        }
    }
}

#[test]
fn node_with_a_different_key_cannot_join() {
    let (mut sim, nodes) = encrypted_cluster(1, 4);
    sim.set_encryption(Some(keyring_from_repeated_bytes(&[8])), false);
    let outsider = sim.start("stranger", durable_config(), &nodes[..1]);
    sim.run(30 * SECOND);
    assert!(nodes.iter().all(|&node| member_state(&sim, node, outsider).is_none()));
    assert!(member_state(&sim, outsider, nodes[0]).is_none());
    sim.set_encryption(Some(keyring_from_repeated_bytes(&[7, 8])), false);
    sim.crash(outsider);
    sim.restart(outsider, DiskAfterCrash::Kept);
    let all_nodes: Vec<_> = nodes.iter().copied().chain([outsider]).collect();
    sim.run_until(20 * SECOND, |sim| are_mutually_live(sim, &all_nodes))
        .expect("the node joins once it has the key");
}

/// A gossip exchange between two nodes with identical state takes at most 224 bytes, counting both messages.
#[test]
fn encrypted_idle_gossip_exchange_stays_small() {
    let (mut sim, nodes) = encrypted_cluster(1, 2);
    sim.run(60 * SECOND);
    let captured_before = sim.captured().len();
    sim.run(60 * SECOND);
    let idle_datagrams = &sim.captured()[captured_before..];
    let bytes: usize = idle_datagrams.iter().map(|captured| captured.bytes.len()).sum();
    let exchanges = idle_datagrams.len() / 2;
    assert!((100..140).contains(&exchanges), "{exchanges} exchanges of {} nodes", nodes.len());
    println!(
        "{} bytes an exchange, of which {} for the encryption",
        bytes / exchanges,
        2 * DATAGRAM_OVERHEAD_BYTES
    );
    assert!(bytes / exchanges <= 224, "{}", bytes / exchanges);
}

/// Encryption is enabled and then disabled in a running cluster, one node at a time. No node is marked as
/// unreachable in the process.
#[test]
fn encryption_can_be_enabled_and_disabled_by_rolling_restarts() {
    for seed in 0..4 {
        let mut sim = Simulation::new(seed);
        let nodes = start_cluster(&mut sim, 6, &durable_config());
        sim.enable_capture();
        // `None` stands for a node without keys, such as a node of an earlier release.
        for accepts_plain in [Some(true), Some(false), Some(true), None] {
            sim.set_encryption(
                accepts_plain.map(|_| keyring_from_repeated_bytes(&[7])),
                accepts_plain.unwrap_or_default(),
            );
            for &node in &nodes {
                let started_at = sim.moment();
                sim.crash(node);
                sim.restart(node, DiskAfterCrash::Kept);
                sim.set(node, "mode", &format!("{accepts_plain:?} {node:?}"));
                let has_spread = |sim: &Simulation| {
                    let value = format!("{accepts_plain:?} {node:?}");
                    nodes.iter().all(|&viewer| value_text(sim, viewer, node, "mode").as_ref() == Some(&value))
                };
                sim.run_until(20 * SECOND, has_spread)
                    .unwrap_or_else(|| panic!("seed {seed}, {accepts_plain:?}, {node:?}: all learn it"));
                sim.run(5 * SECOND);
                for &viewer in &nodes {
                    let is_unreachable = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
                    let events = sim
                        .events(viewer)
                        .iter()
                        .filter(|(event_at, event)| *event_at > started_at && is_unreachable(&event.kind));
                    assert_eq!(events.count(), 0, "seed {seed}, {accepts_plain:?}, {node:?} restarted");
                }
            }
            let captured_before = sim.captured().len();
            sim.run(30 * SECOND);
            let plaintext_count =
                sim.captured()[captured_before..].iter().filter(|captured| captured.bytes[0] == b'T').count();
            assert_eq!(
                plaintext_count == 0,
                accepts_plain.is_some(),
                "seed {seed}, {accepts_plain:?}: {plaintext_count} datagrams are plain"
            );
        }
    }
}
