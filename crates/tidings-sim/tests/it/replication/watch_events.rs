//! The events that a node emits to watchers: they come in order, without duplicates, and add up to the node's
//! current state.

use std::collections::BTreeMap;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Event, EventKind, MemberState, Version};
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation};

use crate::{MINUTE, SECOND, config, durable_config, member_state, start_cluster};

/// Returns a simulation that checks the protocol's invariants at every step.
fn simulation_with_invariant_checks(seed: u64) -> Simulation {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    sim
}

/// Returns the events that `viewer` emitted about `subject`, in order.
fn events_about(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex) -> impl Iterator<Item = &Event> {
    let is_about_subject = move |event: &&Event| event.node == *sim.name(subject);
    sim.events(viewer).iter().map(|(_, event)| event).filter(is_about_subject)
}

/// Returns the member states that `viewer` reported for `subject`, in order.
fn state_transitions(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex) -> Vec<MemberState> {
    let to_member_state = |event: &Event| match event.kind {
        EventKind::Live => Some(MemberState::Live),
        EventKind::Unreachable { .. } => Some(MemberState::Unreachable),
        EventKind::Departed => Some(MemberState::Departed),
        EventKind::Joined | EventKind::Restarted | EventKind::Forgotten { .. } => None,
        EventKind::StreamFailed { .. } => None,
        EventKind::Set { .. } | EventKind::Deleted { .. } => None,
    };
    events_about(sim, viewer, subject).filter_map(to_member_state).collect()
}

/// No node emits an older value of a key after a newer one, despite delayed, duplicated and lost datagrams
/// and restarts of the owner and of other nodes.
#[test]
fn key_events_are_emitted_in_version_order() {
    for (seed, disk) in [DiskAfterCrash::Kept, DiskAfterCrash::Lost].into_iter().enumerate() {
        let mut sim = simulation_with_invariant_checks(1_700 + seed as u64);
        let nodes = start_cluster(&mut sim, 5, &durable_config());
        sim.network.latency = (SECOND / 100, 2 * SECOND);
        sim.network.loss = PerMille(150);
        sim.network.duplicates = PerMille(150);
        for turn in 0..300 {
            sim.set(nodes[1], &format!("key-{}", turn % 3), &format!("{turn:03}"));
            sim.run(SECOND / 3);
            if turn % 60 == 40 {
                let restarted = nodes[1 + turn / 60 % 2];
                sim.crash(restarted);
                sim.run(SECOND);
                sim.restart(restarted, if restarted == nodes[1] { DiskAfterCrash::Kept } else { disk });
            }
        }
        sim.network.latency = (SECOND / 1_000, SECOND / 100);
        sim.network.loss = PerMille(0);
        sim.run_until(MINUTE, Simulation::has_converged).expect("the cluster converges");
        assert_eq!(sim.first_violation(), None);
        // These two nodes never restarted.
        for viewer in [nodes[0], nodes[4]] {
            let mut latest_values: BTreeMap<&str, &str> = BTreeMap::new();
            for event in events_about(&sim, viewer, nodes[1]) {
                let EventKind::Set { key, value, .. } = &event.kind else { continue };
                let value = value.as_str().unwrap();
                let previous = latest_values.insert(key.as_str(), value);
                assert!(previous <= Some(value), "{key}: {value} after {previous:?}");
            }
            assert_eq!(latest_values.values().copied().collect::<Vec<_>>(), ["297", "298", "299"]);
        }
    }
}

/// With a data directory, the owner's versions continue after a restart, both on the owner and in the events
/// of all other nodes.
#[test]
fn versions_do_not_decrease_after_a_restart() {
    let mut sim = simulation_with_invariant_checks(18);
    let nodes = start_cluster(&mut sim, 4, &durable_config());
    let mut previous_version = Version(0);
    for turn in 0..20 {
        sim.set(nodes[2], "key", &turn.to_string());
        // Some of these writes have not reached the disk when the node crashes.
        sim.run(SECOND * (turn % 3));
        let current_version = sim.core(nodes[2]).own_version();
        assert!(current_version >= previous_version, "turn {turn}");
        previous_version = current_version;
        sim.crash(nodes[2]);
        sim.run(SECOND / 2);
        sim.restart(nodes[2], DiskAfterCrash::Kept);
        assert!(sim.core(nodes[2]).own_version() >= previous_version, "turn {turn}");
    }
    sim.set(nodes[2], "key", "last");
    sim.run_until(MINUTE, Simulation::has_converged).expect("the cluster converges");
    assert_eq!(sim.first_violation(), None);
    for &viewer in [&nodes[..2], &nodes[3..]].concat().iter() {
        let versions = events_about(&sim, viewer, nodes[2]).filter_map(|event| {
            if let EventKind::Set { version, .. } = &event.kind { Some(*version) } else { None }
        });
        assert!(versions.is_sorted());
    }
}

/// A node missed a tombstone that has since been garbage collected, so it must refetch the owner's whole
/// state (a replica reset). This happens long after the owner has died, and must not make the owner appear
/// live.
#[test]
fn replica_reset_does_not_mark_a_dead_owner_live() {
    let grace = 10 * SECOND;
    let mut sim = simulation_with_invariant_checks(27);
    let nodes = start_cluster(&mut sim, 3, &tidings_core::Config { grace, ..config() });
    let [owner, peer, isolated] = nodes[..] else { unreachable!("there are three") };
    let gc_version = |sim: &Simulation, viewer: NodeIndex| {
        sim.core(viewer).replica(sim.name(owner).id()).map(|replica| replica.gc_version())
    };
    for key in ["deleted", "kept"] {
        sim.set(owner, key, "v");
    }
    sim.run_until(MINUTE, Simulation::has_converged).expect("all nodes have the write");
    sim.network.partition(&[isolated], &[owner, peer]);
    sim.delete(owner, "deleted");
    sim.run_until(MINUTE, |sim| gc_version(sim, peer) > Some(Version(0)))
        .expect("the tombstone is collected");
    sim.crash(owner);
    let is_dead =
        |sim: &Simulation, viewer| member_state(sim, viewer, owner) == Some(MemberState::Unreachable);
    sim.run_until(5 * MINUTE, |sim| is_dead(sim, peer) && is_dead(sim, isolated))
        .expect("both nodes mark the owner as unreachable");
    // Wait, so that the owner's last heartbeat is old when the partition heals.
    sim.run(MINUTE);
    let transitions_before = [peer, isolated].map(|viewer| state_transitions(&sim, viewer, owner));
    sim.network.heal();
    sim.run_until(MINUTE, |sim| gc_version(sim, isolated) == gc_version(sim, peer))
        .expect("the replica is reset");
    sim.run(5 * MINUTE);
    assert_eq!([peer, isolated].map(|viewer| state_transitions(&sim, viewer, owner)), transitions_before);
    assert_eq!(sim.value(isolated, owner, "deleted"), None);
    assert_eq!(sim.first_violation(), None);
}

/// Links fail, and nodes pause, crash, leave and return. No two consecutive membership events about a node
/// report the same state, and the last one matches the member list.
#[test]
fn membership_events_alternate_without_duplicates() {
    for seed in 0..6 {
        let mut sim = simulation_with_invariant_checks(5_000 + seed);
        let nodes = start_cluster(&mut sim, 6, &config());
        for turn in 0..12_usize {
            let faulty = nodes[turn % 5];
            let link_target = nodes[(turn + 2) % 5];
            match (turn + usize::try_from(seed).unwrap()) % 4 {
                0 => sim.network.partition(&[faulty], &[&nodes[..turn % 5], &nodes[turn % 5 + 1..]].concat()),
                1 => sim.network.cut(faulty, link_target),
                2 => sim.pause(faulty, tidings_sim::PausedDelivery::Wait),
                _ => {
                    sim.leave(faulty);
                    sim.run(2 * SECOND);
                    sim.crash(faulty);
                }
            }
            sim.run(15 * SECOND);
            sim.network.heal();
            if sim.is_up(faulty) {
                sim.resume(faulty);
            } else {
                sim.restart(faulty, DiskAfterCrash::Lost);
            }
            sim.run(SECOND * u32::try_from(turn % 3).unwrap());
        }
        sim.run_until(2 * MINUTE, |sim| crate::are_mutually_live(sim, &nodes)).expect("all are back");
        assert_eq!(sim.first_violation(), None, "seed {seed}");
        // The last node was never faulty, so its events are complete.
        for &subject in &nodes[..5] {
            let transitions = state_transitions(&sim, nodes[5], subject);
            assert!(transitions.windows(2).all(|pair| pair[0] != pair[1]), "{transitions:?}");
            assert_eq!(transitions.last().copied(), member_state(&sim, nodes[5], subject));
            assert!(transitions.len() > 2, "{transitions:?}");
        }
    }
}
