//! Deleted and expired keys never reappear.
//!
//! Covers tombstones, their garbage collection after the grace period, TTLs and ephemeral keys.

use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Config, EventKind, Lifetime, MemberState, Moment, NodeName};
use tidings_sim::{DiskAfterCrash, NodeIndex, PausedDelivery, Simulation};

use crate::{MINUTE, SECOND, durable_config, member_state, start_cluster, value_text};

const TOMBSTONE_GRACE: Duration = MINUTE;
const YEAR_MILLIS: i64 = 365 * 24 * 3_600 * 1_000;

fn short_tombstone_grace_config() -> Config {
    Config { grace: TOMBSTONE_GRACE, ..crate::config() }
}

/// Returns a simulation that checks the protocol's invariants at every step.
fn simulation_with_invariant_checks(seed: u64) -> Simulation {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    sim.network.latency = (SECOND / 1_000, SECOND / 50);
    sim
}

fn assert_no_violation(sim: &Simulation) {
    assert_eq!(sim.first_violation(), None);
}

/// Returns the events that `viewer` emitted for `owner`'s `key`, as `(time, is_set)` pairs. `is_set` is
/// `false` for a delete.
fn key_event_history(
    sim: &Simulation,
    viewer: NodeIndex,
    owner: NodeIndex,
    key: &str,
) -> Vec<(Moment, bool)> {
    let owner_events = sim.events(viewer).iter().filter(|(_, event)| event.node == *sim.name(owner));
    let is_set_event = |kind: &EventKind| {
        if let EventKind::Set { key: set_key, .. } = kind {
            (set_key.as_str() == key).then_some(true)
        } else if let EventKind::Deleted { key: deleted_key, .. } = kind {
            (deleted_key.as_str() == key).then_some(false)
        } else {
            None
        }
    };
    owner_events.filter_map(|(event_at, event)| Some((*event_at, is_set_event(&event.kind)?))).collect()
}

/// Returns whether `viewer` emitted exactly one set of `owner`'s `key`, followed by one delete.
fn was_set_then_deleted(sim: &Simulation, viewer: NodeIndex, owner: NodeIndex, key: &str) -> bool {
    matches!(key_event_history(sim, viewer, owner, key)[..], [(_, true), (_, false)])
}

/// Returns two numbers about `viewer`'s replica of `owner`: the version up to which tombstones have been
/// garbage collected, and how many tombstones remain.
fn gc_version_and_tombstone_count(sim: &Simulation, viewer: NodeIndex, owner: NodeIndex) -> (u64, usize) {
    let replica = sim.core(viewer).replica(sim.name(owner).id()).expect("it is known");
    let tombstones = replica.entries().filter(|(_, entry)| entry.value.is_none());
    (replica.gc_version().0, tombstones.count())
}

/// A node is partitioned away while an owner deletes a key and garbage-collects the tombstone.
///
/// That node can then learn of the delete only through a reset, a delta that replaces its whole replica. It
/// gets the reset from a third node, which must not truncate it, although the owner's state has 200 KB and a
/// datagram holds 1,200 bytes. Afterwards the owner becomes reachable again.
#[test]
fn resync_of_a_large_replica_does_not_resurrect_a_deleted_key() {
    for (seed, fault) in
        [tidings_sim::StreamFault::None, tidings_sim::StreamFault::Refused].into_iter().enumerate()
    {
        let mut sim = simulation_with_invariant_checks(21 + seed as u64);
        let nodes = start_cluster(&mut sim, 3, &short_tombstone_grace_config());
        let [owner, peer, isolated] = nodes[..] else { unreachable!("there are three") };
        for key in 0..100 {
            sim.set(owner, &format!("key-{key}"), &"v".repeat(2_000));
            sim.run(SECOND / 2);
        }
        sim.run_until(2 * MINUTE, Simulation::has_converged).expect("all nodes have the write");
        sim.network.partition(&[isolated], &[owner, peer]);
        sim.delete(owner, "key-7");
        sim.run(2 * TOMBSTONE_GRACE);
        assert_eq!(gc_version_and_tombstone_count(&sim, peer, owner), (101, 0));
        assert!(value_text(&sim, isolated, owner, "key-7").is_some());
        sim.network.heal();
        sim.network.streams = fault;
        sim.network.partition(&[isolated], &[owner]);
        sim.run_until(5 * MINUTE, |sim| value_text(sim, isolated, owner, "key-7").is_none())
            .expect("the update arrives");
        sim.network.heal();
        sim.set(owner, "last", "v");
        sim.run_until(MINUTE, |sim| value_text(sim, isolated, owner, "last").is_some())
            .expect("later writes arrive");
        sim.run(MINUTE);
        assert_no_violation(&sim);
        assert!(sim.has_converged());
        for &viewer in &nodes {
            assert!(was_set_then_deleted(&sim, viewer, owner, "key-7"), "{fault:?}");
            assert!(
                (0..100)
                    .all(|key| key == 7 || value_text(&sim, viewer, owner, &format!("key-{key}")).is_some())
            );
        }
    }
}

/// Fifty nodes restart one after another, and fetch tombstones and values with a TTL from each other. This
/// does not extend the lifetime of the tombstones or the values.
#[test]
fn rolling_restart_does_not_extend_ttls_or_tombstones() {
    let mut sim = simulation_with_invariant_checks(22);
    let nodes = start_cluster(&mut sim, 50, &short_tombstone_grace_config());
    let owner = nodes[0];
    let others = &nodes[1..];
    sim.set(owner, "deleted", "v");
    sim.set_for(owner, "expired", "v", Lifetime::ttl(40 * SECOND));
    sim.delete(owner, "deleted");
    let expires_at = sim.moment() + 40 * SECOND;
    for &node in others {
        sim.crash(node);
        sim.run(SECOND / 2);
        sim.restart(node, DiskAfterCrash::Lost);
        sim.run(SECOND / 2);
    }
    for &viewer in others {
        let is_too_late = |(event_at, is_set): &(Moment, bool)| {
            *is_set && *event_at > expires_at || event_at.since(expires_at) > SECOND
        };
        assert!(
            !key_event_history(&sim, viewer, owner, "expired").iter().any(is_too_late),
            "{:?}",
            key_event_history(&sim, viewer, owner, "expired")
        );
        assert_eq!(value_text(&sim, viewer, owner, "expired"), None);
    }
    sim.run(3 * TOMBSTONE_GRACE);
    assert_no_violation(&sim);
    for &viewer in &nodes {
        assert_eq!(gc_version_and_tombstone_count(&sim, viewer, owner).1, 0);
        assert!(gc_version_and_tombstone_count(&sim, viewer, owner).0 > 0);
    }
}

/// A node is paused for ten times the tombstone grace period while a key is deleted. The key's tombstone is
/// garbage collected before the node can receive it, but the node still drops the key after resuming.
#[test]
fn node_drops_a_deleted_key_despite_missing_the_tombstone() {
    for paused_delivery in [PausedDelivery::Wait, PausedDelivery::AreLost] {
        let mut sim = simulation_with_invariant_checks(23);
        let nodes = start_cluster(&mut sim, 4, &short_tombstone_grace_config());
        sim.set_many(nodes[0], &[("a", "1"), ("b", "2")]);
        sim.run_until(MINUTE, Simulation::has_converged).expect("all nodes have the write");
        sim.pause(nodes[3], paused_delivery);
        sim.delete(nodes[0], "a");
        sim.run(10 * TOMBSTONE_GRACE);
        sim.resume(nodes[3]);
        sim.run_until(MINUTE, Simulation::has_converged).expect("the resumed node catches up");
        sim.run(MINUTE);
        assert_no_violation(&sim);
        assert!(nodes.iter().all(|&viewer| was_set_then_deleted(&sim, viewer, nodes[0], "a")));
        assert_eq!(value_text(&sim, nodes[3], nodes[0], "b").as_deref(), Some("2"));
    }
}

/// When an owner leaves, each node drops the owner's ephemeral keys locally, without creating a new version.
/// If the owner restarts and writes the same key again, even within the same round, other nodes therefore
/// still accept the new value.
#[test]
fn ephemeral_key_cleanup_spares_the_next_incarnation() {
    for (seed, disk) in [DiskAfterCrash::Kept, DiskAfterCrash::Lost].into_iter().enumerate() {
        let mut sim = simulation_with_invariant_checks(24 + seed as u64);
        let nodes = start_cluster(&mut sim, 8, &durable_config());
        let owner = nodes[3];
        let others = [&nodes[..3], &nodes[4..]].concat();
        sim.set_for(owner, "session", "old", Lifetime::ephemeral());
        sim.set(owner, "lasting", "v");
        sim.run(5 * SECOND);
        assert!(others.iter().all(|&viewer| value_text(&sim, viewer, owner, "session").is_some()));
        sim.leave(owner);
        sim.run(SECOND / 4);
        sim.crash(owner);
        sim.restart(owner, disk);
        sim.run(SECOND / 4);
        sim.set_for(owner, "session", "new", Lifetime::ephemeral());
        let has_new_session = |sim: &Simulation, &viewer: &NodeIndex| {
            value_text(sim, viewer, owner, "session").as_deref() == Some("new")
        };
        sim.run_until(MINUTE, |sim| nodes.iter().all(|viewer| has_new_session(sim, viewer)))
            .expect("all nodes have the write");
        sim.run(MINUTE);
        assert_no_violation(&sim);
        assert!(nodes.iter().all(|viewer| has_new_session(&sim, viewer)));
        for &viewer in &others {
            assert_eq!(value_text(&sim, viewer, owner, "lasting").is_some(), disk == DiskAfterCrash::Kept);
        }
    }
}

/// The wall clock of each node jumps ten years forward or back while a TTL is running and a tombstone awaits
/// garbage collection. The value still expires on time, and the tombstone is still kept for its grace period.
#[test]
fn wall_clock_jumps_do_not_affect_ttls_or_tombstones() {
    let mut sim = simulation_with_invariant_checks(51);
    let nodes = start_cluster(&mut sim, 5, &short_tombstone_grace_config());
    sim.set(nodes[0], "deleted", "v");
    sim.set_for(nodes[0], "expired", "v", Lifetime::ttl(30 * SECOND));
    sim.set_for(nodes[0], "lasting", "v", Lifetime::ttl(1_000_000 * SECOND));
    let expires_at = sim.moment() + 30 * SECOND;
    sim.delete(nodes[0], "deleted");
    sim.run_until(10 * SECOND, Simulation::has_converged).expect("all nodes have the write");
    for (index, &node) in nodes.iter().enumerate() {
        sim.set_clock_skew(node, if index % 2 == 0 { 10 * YEAR_MILLIS } else { -10 * YEAR_MILLIS });
    }
    sim.run(TOMBSTONE_GRACE - 11 * SECOND);
    assert_eq!(gc_version_and_tombstone_count(&sim, nodes[0], nodes[0]).0, 0, "the grace is not over");
    for &viewer in &nodes {
        let [(_, true), (expired_at, false)] = key_event_history(&sim, viewer, nodes[0], "expired")[..]
        else {
            panic!("{:?}", key_event_history(&sim, viewer, nodes[0], "expired"))
        };
        assert!(
            expired_at.since(expires_at) < SECOND && expires_at.since(expired_at) < SECOND,
            "{expired_at:?} {expires_at:?}"
        );
    }
    sim.run(TOMBSTONE_GRACE);
    assert_eq!(gc_version_and_tombstone_count(&sim, nodes[0], nodes[0]).1, 0);
    assert!(nodes.iter().all(|&viewer| value_text(&sim, viewer, nodes[0], "lasting").is_some()));
    assert_no_violation(&sim);
}

/// A key is deleted and its tombstone collected on all nodes except one, which is partitioned for ten times
/// the grace period. The key reappears nowhere after the partition heals.
#[test]
fn long_partition_does_not_resurrect_deleted_keys() {
    let mut sim = simulation_with_invariant_checks(8);
    let nodes = start_cluster(&mut sim, 12, &short_tombstone_grace_config());
    let isolated = nodes[11];
    for owner in [nodes[0], nodes[1], isolated] {
        sim.set_many(owner, &[("deleted", "v"), ("kept", "v")]);
    }
    sim.run_until(MINUTE, Simulation::has_converged).expect("all nodes have the write");
    sim.network.partition(&[isolated], &nodes[..11]);
    for owner in [nodes[0], nodes[1], isolated] {
        sim.delete(owner, "deleted");
    }
    sim.run(10 * TOMBSTONE_GRACE);
    assert!(
        nodes[..11].iter().all(|&viewer| gc_version_and_tombstone_count(&sim, viewer, nodes[0]) == (2, 0))
    );
    assert!(value_text(&sim, isolated, nodes[0], "deleted").is_some());
    sim.network.heal();
    sim.run_until(MINUTE, Simulation::has_converged).expect("the cluster converges again");
    sim.run(10 * TOMBSTONE_GRACE);
    assert_no_violation(&sim);
    for owner in [nodes[0], nodes[1], isolated] {
        for &viewer in &nodes {
            assert!(was_set_then_deleted(&sim, viewer, owner, "deleted"));
            assert!(value_text(&sim, viewer, owner, "kept").is_some());
        }
    }
}

/// Deltas carry the remaining TTL, so a value expires on all nodes within one round. This includes a node
/// that joins late, and nodes that receive the value indirectly.
#[test]
fn a_value_expires_everywhere_within_a_round() {
    let mut sim = simulation_with_invariant_checks(30);
    let nodes = start_cluster(&mut sim, 32, &crate::config());
    sim.set_for(nodes[5], "key", "v", Lifetime::ttl(30 * SECOND));
    sim.run(20 * SECOND);
    let late_joiner = sim.start("late", crate::config(), &[nodes[0]]);
    sim.run_until(8 * SECOND, |sim| sim.value(late_joiner, nodes[5], "key").is_some())
        .expect("the update arrives");
    let remaining_ttl = sim.value(late_joiner, nodes[5], "key").and_then(|versioned| versioned.lifetime.ttl);
    // The TTL may be too long by the time that the value spent in transit over several hops.
    assert!(
        remaining_ttl.is_some_and(|remaining_ttl| remaining_ttl <= 10 * SECOND + SECOND / 10),
        "{remaining_ttl:?}"
    );
    sim.run(MINUTE);
    assert_no_violation(&sim);
    let expiry_times = nodes.iter().chain([&late_joiner]).map(|&viewer| {
        let [(_, true), (event_at, false)] = key_event_history(&sim, viewer, nodes[5], "key")[..] else {
            panic!("{viewer:?}")
        };
        event_at
    });
    let expiry_times: Vec<_> = expiry_times.collect();
    let earliest = *expiry_times.iter().min().expect("some");
    let latest = *expiry_times.iter().max().expect("some");
    assert!(latest.since(earliest) < SECOND, "{earliest:?} {latest:?}");
}

/// An ephemeral key stays visible while its owner is unreachable. It is dropped when the owner leaves or
/// restarts.
#[test]
fn ephemeral_key_lasts_for_one_owner_incarnation() {
    let mut sim = simulation_with_invariant_checks(31);
    let nodes = start_cluster(&mut sim, 6, &durable_config());
    for owner in [nodes[4], nodes[5]] {
        sim.set_for(owner, "session", "v", Lifetime::ephemeral());
        sim.set(owner, "lasting", "v");
    }
    sim.run(5 * SECOND);
    assert!(sim.has_converged(), "all nodes have the write");
    sim.crash(nodes[4]);
    sim.leave(nodes[5]);
    let has_state = |sim: &Simulation, owner, expected| member_state(sim, nodes[0], owner) == Some(expected);
    sim.run_until(MINUTE, |sim| {
        has_state(sim, nodes[4], MemberState::Unreachable) && has_state(sim, nodes[5], MemberState::Departed)
    })
    .expect("the crash and the leave are detected");
    sim.run(5 * SECOND);
    for &viewer in &nodes[..4] {
        assert!(value_text(&sim, viewer, nodes[4], "session").is_some(), "it may come back");
        assert!(value_text(&sim, viewer, nodes[5], "session").is_none(), "it will not");
        assert!(value_text(&sim, viewer, nodes[5], "lasting").is_some());
        assert!(was_set_then_deleted(&sim, viewer, nodes[5], "session"));
    }
    sim.restart(nodes[4], DiskAfterCrash::Kept);
    sim.run_until(MINUTE, |sim| value_text(sim, nodes[0], nodes[4], "session").is_none())
        .expect("the next incarnation is known");
    sim.run(MINUTE);
    assert_no_violation(&sim);
    assert!(nodes[..5].iter().all(|&viewer| value_text(&sim, viewer, nodes[4], "lasting").is_some()));
}

/// A durable value whose TTL runs out while its owner is down is gone after the restart. A value with a
/// longer TTL expires at its original deadline.
#[test]
fn ttl_keeps_running_while_the_owner_is_down() {
    let mut sim = simulation_with_invariant_checks(32);
    let nodes = start_cluster(&mut sim, 3, &durable_config());
    sim.set_for(nodes[1], "short", "v", Lifetime::ttl(20 * SECOND));
    sim.set_for(nodes[1], "long", "v", Lifetime::ttl(100 * SECOND));
    let expires_at = sim.moment() + 100 * SECOND;
    sim.run(10 * SECOND);
    sim.crash(nodes[1]);
    sim.run(30 * SECOND);
    sim.restart(nodes[1], DiskAfterCrash::Kept);
    assert_eq!(value_text(&sim, nodes[1], nodes[1], "short"), None);
    assert!(value_text(&sim, nodes[1], nodes[1], "long").is_some());
    sim.run(90 * SECOND);
    assert_no_violation(&sim);
    for &viewer in &nodes {
        assert!(was_set_then_deleted(&sim, viewer, nodes[1], "short") || viewer == nodes[1]);
        let (event_at, is_set) =
            *key_event_history(&sim, viewer, nodes[1], "long").last().expect("the key has events");
        assert!(
            !is_set && event_at.since(expires_at) < SECOND && expires_at.since(event_at) < SECOND,
            "{viewer:?} {event_at:?}"
        );
    }
    let name = NodeName::new("node-1").expect("a valid name");
    assert!(sim.core(nodes[0]).value(&name, "short").is_none());
}
