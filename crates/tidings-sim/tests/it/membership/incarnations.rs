//! Incarnations and their generation numbers: restarts with and without the data directory, wrong clocks,
//! failing disks, and restarts in the middle of a gossip exchange.

use std::time::Duration;

use tidings_core::{Config, Event, EventKind, Generation, MemberState};
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation};

use crate::{
    MINUTE, SECOND, are_mutually_live, config, durable_config, member_state, start_cluster, value_text,
};

const HOUR_MILLIS: i64 = 3_600_000;
const YEAR_MILLIS: i64 = 365 * 24 * HOUR_MILLIS;

/// Crashes the last of `nodes`, restarts it with its clock skewed by `skew_millis`, and runs until the
/// cluster converges. Returns the node's generation before and after.
fn restart_last_node(
    sim: &mut Simulation,
    nodes: &[NodeIndex],
    disk: DiskAfterCrash,
    skew_millis: i64,
) -> (Generation, Generation) {
    let last_node = *nodes.last().unwrap();
    let old_generation = sim.core(last_node).generation();
    sim.crash(last_node);
    sim.run(30 * SECOND);
    sim.set_clock_skew(last_node, skew_millis);
    sim.restart(last_node, disk);
    sim.run(SECOND);
    sim.set(last_node, "life", "second");
    let has_converged = |sim: &Simulation| {
        are_mutually_live(sim, nodes)
            && sim.has_converged()
            && value_text(sim, nodes[0], last_node, "life").is_some()
    };
    sim.run_until(2 * MINUTE, has_converged).expect("all converge");
    (old_generation, sim.core(last_node).generation())
}

#[test]
fn cluster_converges_after_a_restart_a_lost_disk_and_a_join() {
    let mut sim = Simulation::new(1);
    let mut nodes = start_cluster(&mut sim, 6, &durable_config());
    let last_node = nodes[5];
    sim.set(last_node, "kept", "yes");
    sim.run(10 * SECOND);
    let (old_generation, new_generation) = restart_last_node(&mut sim, &nodes, DiskAfterCrash::Kept, 0);
    assert!(new_generation > old_generation);
    assert_eq!(
        value_text(&sim, nodes[0], last_node, "kept").as_deref(),
        Some("yes"),
        "what was on disk is there again"
    );
    let (old_generation, new_generation) = restart_last_node(&mut sim, &nodes, DiskAfterCrash::Lost, 0);
    assert!(new_generation > old_generation);
    assert_eq!(value_text(&sim, nodes[0], last_node, "kept"), None, "what was lost is gone everywhere");
    nodes.push(sim.start("newcomer", durable_config(), &[nodes[0]]));
    sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes) && sim.has_converged())
        .expect("the new node learns all");
}

/// A node that restarts after running for 400 days is accepted. Peers refuse generations that are implausibly
/// far in the future, so that limit must advance with time.
#[test]
fn a_restart_after_more_than_a_year_is_accepted() {
    let mut sim = Simulation::new(2);
    let config = Config { interval: Duration::from_secs(3_600), ..config() };
    let nodes: Vec<_> =
        (0..3).map(|index| sim.start(&format!("node-{index}"), config.clone(), &[NodeIndex(0)])).collect();
    sim.run(400 * 24 * 60 * MINUTE);
    assert!(are_mutually_live(&sim, &nodes));
    let old_generation = sim.core(nodes[2]).generation();
    sim.crash(nodes[2]);
    sim.restart(nodes[2], DiskAfterCrash::Lost);
    sim.run(24 * 60 * MINUTE);
    assert!(are_mutually_live(&sim, &nodes));
    assert!(sim.member(nodes[0], nodes[2]).unwrap().generation > old_generation);
}

/// A node restarts with its clock set back by an hour, once with its data directory and once without. In both
/// cases, it ends up with a higher generation, which its peers accept.
#[test]
fn peers_accept_a_restart_after_a_clock_rollback() {
    for (seed, disk) in [DiskAfterCrash::Kept, DiskAfterCrash::Lost].into_iter().enumerate() {
        let mut sim = Simulation::new(30 + seed as u64);
        let nodes = start_cluster(&mut sim, 5, &durable_config());
        let (old_generation, new_generation) = restart_last_node(&mut sim, &nodes, disk, -HOUR_MILLIS);
        assert!(new_generation > old_generation, "{disk:?}");
        sim.run(2 * MINUTE);
        let is_own_restart =
            |event: &Event| event.kind == EventKind::Restarted && event.node == *sim.name(nodes[4]);
        let generation_bumps = sim.events(nodes[4]).iter().filter(|(_, event)| is_own_restart(event)).count();
        assert_eq!(
            generation_bumps,
            usize::from(disk == DiskAfterCrash::Lost),
            "the generation is raised once after a lost disk, and never otherwise"
        );
    }
}

/// A node starts with its clock ten years ahead. Two peers refuse its generation, which is derived from that
/// clock, so it falls back to a plausible one.
#[test]
fn node_rejoins_after_starting_with_a_clock_ten_years_ahead() {
    for disk in [DiskAfterCrash::Kept, DiskAfterCrash::Lost] {
        let mut sim = Simulation::new(10);
        let nodes = start_cluster(&mut sim, 5, &durable_config());
        let (old_generation, new_generation) = restart_last_node(&mut sim, &nodes, disk, 10 * YEAR_MILLIS);
        assert!(
            new_generation > old_generation && new_generation.0 < old_generation.0 + 600_000,
            "{old_generation} {new_generation}"
        );
        assert!(sim.counts().refusals >= 2);
        sim.run(2 * MINUTE);
        restart_last_node(&mut sim, &nodes, DiskAfterCrash::Kept, 0);
    }
}

/// A node starts with its clock ten years ahead, and only one of its two peers is running. After that peer
/// has refused the node's generation eight times, the node falls back to a plausible generation.
#[test]
fn clock_skewed_node_rejoins_through_a_single_peer() {
    let mut sim = Simulation::new(11);
    let nodes = start_cluster(&mut sim, 3, &durable_config());
    let old_generation = sim.core(nodes[2]).generation();
    for &node in &nodes[1..] {
        sim.crash(node);
    }
    sim.set_clock_skew(nodes[2], 10 * YEAR_MILLIS);
    sim.restart(nodes[2], DiskAfterCrash::Lost);
    sim.run_until(30 * SECOND, |sim| are_mutually_live(sim, &[nodes[0], nodes[2]]))
        .expect("the node falls back to a plausible generation");
    assert!(sim.core(nodes[2]).generation().0 < old_generation.0 + 600_000);
}

/// A node leaves, restarts 50 milliseconds later, and rejoins through peers that may or may not know that it
/// left.
#[test]
fn rejoining_right_after_a_leave_starts_a_new_incarnation() {
    for seed in 0..20 {
        let mut sim = Simulation::new(800 + seed);
        sim.network.latency = (SECOND / 1_000, SECOND / 5);
        let nodes = start_cluster(&mut sim, 6, &durable_config());
        let last_node = nodes[5];
        let old_generation = sim.core(last_node).generation();
        sim.leave(last_node);
        sim.run_until(10 * SECOND, |sim| sim.core(last_node).has_left()).expect("the leave completes");
        sim.crash(last_node);
        sim.run(Duration::from_millis(50));
        sim.restart(last_node, if seed % 2 == 0 { DiskAfterCrash::Kept } else { DiskAfterCrash::Lost });
        sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes) && sim.has_converged())
            .expect("the node is live again");
        sim.run(MINUTE);
        assert!(are_mutually_live(&sim, &nodes), "the node stays live");
        assert!(sim.member(nodes[0], last_node).unwrap().generation > old_generation);
    }
}

/// A write is not gossiped before it is on disk, so no peer has the write if its owner crashes while saving
/// it.
#[test]
fn write_is_persisted_before_being_gossiped() {
    let mut sim = Simulation::new(6);
    let nodes = start_cluster(&mut sim, 3, &durable_config());
    for (turn, crash_after_micros) in [500, 1_500, 2_500].into_iter().enumerate() {
        let key = format!("key-{turn}");
        sim.set(nodes[2], &key, "value");
        let visible_after = sim.run_until(Duration::from_micros(crash_after_micros), |sim| {
            nodes.iter().any(|&node| value_text(sim, node, nodes[2], &key).is_some())
        });
        sim.crash(nodes[2]);
        sim.run(10 * SECOND);
        let has_reached_a_peer =
            nodes[..2].iter().any(|&node| value_text(&sim, node, nodes[2], &key).is_some());
        assert!(crash_after_micros > 2_000 || !has_reached_a_peer, "no peer has an unsaved write");
        sim.restart(nodes[2], DiskAfterCrash::Kept);
        sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes) && sim.has_converged())
            .expect("the node is live again");
        assert_eq!(visible_after.is_some(), crash_after_micros > 2_000, "saving takes two milliseconds");
        assert_eq!(
            value_text(&sim, nodes[0], nodes[2], &key).is_some(),
            visible_after.is_some(),
            "a write survives exactly if it was visible"
        );
    }
}

/// A failing disk makes writes fail. Gossip, failure detection and leaving gracefully keep working.
#[test]
fn disk_failure_fails_writes_but_does_not_stop_gossip() {
    let mut sim = Simulation::new(7);
    let nodes = start_cluster(&mut sim, 4, &durable_config());
    sim.set(nodes[3], "color", "green");
    sim.run(5 * SECOND);
    sim.break_disk(nodes[3], true);
    sim.set(nodes[3], "color", "red");
    sim.set(nodes[0], "shape", "round");
    sim.run(MINUTE);
    assert_eq!(value_text(&sim, nodes[3], nodes[3], "color").as_deref(), Some("green"));
    assert_eq!(value_text(&sim, nodes[3], nodes[0], "shape").as_deref(), Some("round"));
    sim.break_disk(nodes[3], false);
    sim.run(5 * SECOND);
    sim.set(nodes[3], "color", "blue");
    sim.run_until(MINUTE, |sim| value_text(sim, nodes[0], nodes[3], "color").as_deref() == Some("blue"))
        .expect("writes succeed again");
    sim.break_disk(nodes[3], true);
    sim.set(nodes[3], "color", "grey");
    sim.leave(nodes[3]);
    sim.run_until(20 * SECOND, |sim| sim.core(nodes[3]).has_left()).expect("the leave completes");
    sim.crash(nodes[3]);
    sim.run_until(MINUTE, |sim| member_state(sim, nodes[1], nodes[3]) == Some(MemberState::Departed))
        .expect("it is known");
    assert_eq!(value_text(&sim, nodes[0], nodes[3], "color").as_deref(), Some("blue"));
}

/// An owner deletes and adds keys while its state is at the size limit. Nodes whose replicas lag behind never
/// reject that state as too large. The owner can also still announce that it is leaving.
#[test]
fn replication_continues_at_the_state_size_limit() {
    let mut sim = Simulation::new(8);
    let limited_config = Config { max_bytes: 4_000, max_keys: 8, ..config() };
    let nodes = start_cluster(&mut sim, 3, &limited_config);
    let large_value = "x".repeat(900);
    let write_four_keys = |sim: &mut Simulation, prefix: &str, value: &str| {
        for index in 0..4 {
            sim.set(nodes[2], &format!("{prefix}{index}"), value);
        }
    };
    write_four_keys(&mut sim, "a", &large_value);
    sim.run(10 * SECOND);
    sim.network.partition(&nodes[..2], &nodes[2..]);
    write_four_keys(&mut sim, "a", "small");
    write_four_keys(&mut sim, "b", &large_value);
    write_four_keys(&mut sim, "a", "little");
    sim.network.heal();
    sim.run_until(MINUTE, Simulation::has_converged).expect("the replicas catch up");
    assert_eq!(sim.member(nodes[2], nodes[2]).unwrap().keys, 8, "the owner is at its limit of keys");
    sim.leave(nodes[2]);
    sim.run_until(MINUTE, |sim| member_state(sim, nodes[0], nodes[2]) == Some(MemberState::Departed))
        .expect("the leave is noticed");
}

/// An owner restarts between a SYN and its ACK2, and each incarnation writes keys with low versions. No
/// replica ends up with keys from several incarnations.
#[test]
fn restart_during_an_exchange_does_not_mix_incarnations() {
    for seed in 0..20_u64 {
        let mut sim = Simulation::new(1_400 + seed);
        let nodes = start_cluster(&mut sim, 5, &config());
        sim.network.latency = (SECOND / 10, 3 * SECOND);
        sim.network.loss = PerMille(100);
        sim.network.duplicates = PerMille(100);
        for incarnation in 0..6 {
            for key in 0..3 {
                sim.set(nodes[2], &format!("{incarnation}-{key}"), "x");
            }
            sim.run(SECOND * 2);
            sim.crash(nodes[2]);
            sim.restart(nodes[2], DiskAfterCrash::Lost);
            sim.run(SECOND);
        }
        let final_keys = ["one", "two", "three"];
        for key in final_keys {
            sim.set(nodes[2], key, "last");
        }
        let all_hold_only_final_keys = |sim: &Simulation| {
            nodes.iter().all(|&node| {
                let state = sim.core(node).state(sim.name(nodes[2]), sim.moment());
                let keys: Vec<_> = state.iter().flat_map(|state| state.entries.keys()).collect();
                keys.len() == 3
                    && final_keys.iter().all(|key| keys.iter().any(|held_key| held_key.as_str() == *key))
            })
        };
        sim.run_until(5 * MINUTE, all_hold_only_final_keys).unwrap_or_else(|| panic!("seed {seed}"));
    }
}

/// Owners write during every phase of every gossip exchange. If a replica's `max_version` is at or above the
/// latest write of a key, the replica must hold that write. A delta must therefore never raise `max_version`
/// past entries that it leaves out.
#[test]
fn replica_holds_every_write_up_to_max_version() {
    let mut sim = Simulation::new(15);
    let nodes = start_cluster(&mut sim, 4, &config());
    sim.network.latency = (SECOND / 1_000, SECOND / 5);
    sim.network.loss = PerMille(200);
    for turn in 0..4_000_u32 {
        let owner = nodes[(turn % 4) as usize];
        sim.set(owner, &format!("key-{}", turn % 37), &turn.to_string());
        sim.run(SECOND / 200);
        for &viewer in &nodes {
            let max_version = sim.member(viewer, owner).unwrap().max_version;
            for key in 0..37 {
                let key = format!("key-{key}");
                let Some(newest) =
                    sim.value(owner, owner, &key).filter(|newest| newest.version <= max_version)
                else {
                    continue;
                };
                assert_eq!(sim.value(viewer, owner, &key), Some(newest), "{key} at {viewer:?}, turn {turn}");
            }
        }
    }
    sim.run_until(MINUTE, Simulation::has_converged).expect("the cluster converges");
}
