//! Clusters that encrypt: they work as others do, and what is sent again changes nothing.

use std::time::Duration;

use tidings_core::{EventKind, MemberState};
use tidings_encryption::{DATAGRAM_OVERHEAD_BYTES, Key, Keyring};
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation};

use crate::{SECOND, cluster, durable, knows_all, standing, text};

fn keys(bytes: &[u8]) -> Keyring {
    Keyring::new(bytes.iter().map(|&byte| Key::new([byte; Key::LEN]))).expect("keys")
}

/// Nodes with a key, that all know each other.
fn encrypted(seed: u64, nodes: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.set_encryption(Some(keys(&[7])), false);
    sim.enable_capture();
    let places = cluster(&mut sim, nodes, &durable());
    sim.run_until(20 * SECOND, |sim| knows_all(sim, &places)).expect("they meet");
    (sim, places)
}

#[test]
fn nodes_with_a_key_meet_and_learn_and_miss_each_other() {
    for (seed, loss) in [(1, 0), (2, 0), (3, 200), (4, 200)] {
        let (mut sim, places) = encrypted(seed, 12);
        sim.network.loss = PerMille(loss);
        sim.set(places[0], "color", "green");
        let is_known =
            |sim: &Simulation| places.iter().all(|&place| text(sim, place, places[0], "color").is_some());
        sim.run_until(20 * SECOND, is_known).expect("all learn it");
        sim.crash(places[3]);
        let others: Vec<_> = places.iter().copied().filter(|&place| place != places[3]).collect();
        let is_missed = |sim: &Simulation| {
            others.iter().all(|&place| standing(sim, place, places[3]) == Some(MemberState::Unreachable))
        };
        sim.run_until(20 * SECOND, is_missed).expect("all miss it");
        sim.restart(places[3], DiskAfterCrash::Kept);
        sim.run_until(20 * SECOND, |sim| knows_all(sim, &places)).expect("it is back");
        let plain = sim.captured().iter().filter(|captured| captured.bytes.first() != Some(&b'E')).count();
        assert_eq!(plain, 0, "nothing goes without encryption");
    }
}

/// The last word of a crashed node makes it live nowhere, whoever says it again, and also after restarts.
#[test]
fn what_was_captured_changes_nothing_when_it_is_sent_again() {
    for seed in 0..6 {
        let (mut sim, places) = encrypted(seed, 6);
        sim.set(places[5], "color", "green");
        sim.run(10 * SECOND);
        sim.crash(places[5]);
        sim.run(20 * SECOND);
        if seed % 2 == 0 {
            // Others have a new life by then.
            sim.crash(places[1]);
            sim.restart(places[1], DiskAfterCrash::Kept);
            sim.run(10 * SECOND);
        }
        let all = sim.captured().to_vec();
        let since = sim.moment();
        let held = places[..5].iter().map(|&place| sim.core(place).state_hash()).collect::<Vec<_>>();
        for (number, captured) in all.iter().enumerate() {
            let others = [places[number % 5], places[(number + 1) % 5]];
            for to in others.into_iter().chain(Some(captured.to).filter(|to| *to != places[5])) {
                sim.inject(to, captured.from, &captured.bytes);
            }
            if number % 100 == 0 {
                sim.run(Duration::from_millis(10));
            }
        }
        sim.run(5 * SECOND);
        for (&place, held) in places[..5].iter().zip(held) {
            assert_eq!(standing(&sim, place, places[5]), Some(MemberState::Unreachable), "seed {seed}");
            assert_eq!(sim.core(place).state_hash(), held, "seed {seed}");
            let events = sim.events(place).iter().filter(|(at, _)| *at > since).count();
            assert_eq!(events, 0, "seed {seed}");
        }
    }
}

#[test]
fn nodes_with_other_keys_stay_apart() {
    let (mut sim, places) = encrypted(1, 4);
    sim.set_encryption(Some(keys(&[8])), false);
    let stranger = sim.start("stranger", durable(), &places[..1]);
    sim.run(30 * SECOND);
    assert!(places.iter().all(|&place| standing(&sim, place, stranger).is_none()));
    assert!(standing(&sim, stranger, places[0]).is_none());
    sim.set_encryption(Some(keys(&[7, 8])), false);
    sim.crash(stranger);
    sim.restart(stranger, DiskAfterCrash::Kept);
    let all: Vec<_> = places.iter().copied().chain([stranger]).collect();
    sim.run_until(20 * SECOND, |sim| knows_all(sim, &all)).expect("with the key it comes in");
}

/// An exchange of two nodes that hold the same has at most 224 bytes, in both messages together.
#[test]
fn an_idle_exchange_stays_small() {
    let (mut sim, places) = encrypted(1, 2);
    sim.run(60 * SECOND);
    let before = sim.captured().len();
    sim.run(60 * SECOND);
    let idle = &sim.captured()[before..];
    let bytes: usize = idle.iter().map(|captured| captured.bytes.len()).sum();
    let exchanges = idle.len() / 2;
    assert!((100..140).contains(&exchanges), "{exchanges} exchanges of {} nodes", places.len());
    println!(
        "{} bytes an exchange, of which {} for the encryption",
        bytes / exchanges,
        2 * DATAGRAM_OVERHEAD_BYTES
    );
    assert!(bytes / exchanges <= 224, "{}", bytes / exchanges);
}

/// Encryption is switched on and off again in a running cluster, node by node. Nobody is taken for gone meanwhile,
/// beyond the moment of its own restart.
#[test]
fn a_running_cluster_begins_to_encrypt_and_ends_it() {
    for seed in 0..4 {
        let mut sim = Simulation::new(seed);
        let places = cluster(&mut sim, 6, &durable());
        sim.enable_capture();
        // None stands for a node without keys, as those of earlier releases are.
        for mode in [Some(true), Some(false), Some(true), None] {
            sim.set_encryption(mode.map(|_| keys(&[7])), mode.unwrap_or_default());
            for &place in &places {
                let since = sim.moment();
                sim.crash(place);
                sim.restart(place, DiskAfterCrash::Kept);
                sim.set(place, "mode", &format!("{mode:?} {place:?}"));
                let is_known = |sim: &Simulation| {
                    let value = format!("{mode:?} {place:?}");
                    places.iter().all(|&viewer| text(sim, viewer, place, "mode").as_ref() == Some(&value))
                };
                sim.run_until(20 * SECOND, is_known)
                    .unwrap_or_else(|| panic!("seed {seed}, {mode:?}, {place:?}: all learn it"));
                sim.run(5 * SECOND);
                for &viewer in &places {
                    let gone = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
                    let events =
                        sim.events(viewer).iter().filter(|(at, event)| *at > since && gone(&event.kind));
                    assert_eq!(events.count(), 0, "seed {seed}, {mode:?}, {place:?} restarted");
                }
            }
            let before = sim.captured().len();
            sim.run(30 * SECOND);
            let plain = sim.captured()[before..].iter().filter(|captured| captured.bytes[0] == b'T').count();
            assert_eq!(plain == 0, mode.is_some(), "seed {seed}, {mode:?}: {plain} datagrams are plain");
        }
    }
}
