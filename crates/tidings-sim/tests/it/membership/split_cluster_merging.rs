//! Tests how seed nodes merge islands, which are groups of nodes that do not know of each other.

use tidings_core::{Config, SeedRule};
use tidings_sim::{NodeIndex, PerMille, Simulation};

use crate::{MINUTE, SECOND, are_mutually_live, config, live_member_count, member_state, start_cluster};

/// Starts four seeds as two partitioned pairs, heals the partition once both pairs have joined, and returns
/// whether they merge into one cluster.
fn do_partitioned_seed_pairs_merge(seed: u64, rule: SeedRule) -> bool {
    let mut sim = Simulation::new(seed);
    let seed_nodes: Vec<_> = (0..4).map(NodeIndex).collect();
    sim.network.partition(&seed_nodes[..2], &seed_nodes[2..]);
    for name in ["a", "b", "c", "d"] {
        sim.start(name, Config { seed_rule: rule, ..config() }, &seed_nodes);
    }
    sim.run_until(MINUTE, |sim| seed_nodes.iter().all(|&node| live_member_count(sim, node) == 2))
        .expect("the pairs meet");
    // Until a node has joined, it contacts all seeds regardless of the rule.
    sim.run_until(MINUTE, |sim| seed_nodes.iter().all(|&node| sim.core(node).has_joined()))
        .expect("the pairs join");
    sim.network.heal();
    sim.run_until(2 * MINUTE, |sim| are_mutually_live(sim, &seed_nodes)).is_some()
}

#[test]
fn split_clusters_merge_with_extra_seed_gossip() {
    for seed in 0..50 {
        assert!(do_partitioned_seed_pairs_merge(seed, SeedRule::NoSeedOrFewLive), "seed {seed}");
    }
}

#[test]
fn split_clusters_stay_apart_without_extra_seed_gossip() {
    for seed in 0..50 {
        assert!(!do_partitioned_seed_pairs_merge(seed, SeedRule::NoSeed), "seed {seed}");
    }
}

/// 64 nodes start within one second with several seeds, while 30 % of all messages are lost.
#[test]
fn simultaneous_start_forms_one_cluster() {
    for seed_count in 2..=5 {
        let mut sim = Simulation::new(32 + seed_count as u64);
        sim.network.loss = PerMille(300);
        let seed_nodes: Vec<_> = (0..seed_count).map(NodeIndex).collect();
        let mut nodes = Vec::new();
        for index in 0..64 {
            nodes.push(sim.start(&format!("node-{index}"), config(), &seed_nodes));
            sim.run(SECOND / 64);
        }
        sim.run_until(2 * MINUTE, |sim| are_mutually_live(sim, &nodes))
            .unwrap_or_else(|| panic!("{seed_count} seeds: islands"));
    }
}

/// The first seed lists only itself, and each of the other nodes has a different seed list. Together the
/// lists connect all nodes.
#[test]
fn different_seed_lists_form_one_cluster() {
    let mut sim = Simulation::new(33);
    let a = NodeIndex(0);
    let b = NodeIndex(1);
    let c = NodeIndex(2);
    let d = NodeIndex(3);
    for (name, seeds) in [("a", vec![a]), ("b", vec![b, a]), ("c", vec![b]), ("d", vec![d, c])] {
        sim.start(name, config(), &seeds);
    }
    sim.run_until(MINUTE, |sim| are_mutually_live(sim, &[a, b, c, d])).expect("one cluster");
}

/// A partition heals even if it lasts ten times as long as each side needs to mark the other as unreachable.
#[test]
fn a_long_partition_heals() {
    for seed in 0..10 {
        let mut sim = Simulation::new(340 + seed);
        let nodes = start_cluster(&mut sim, 10, &config());
        let (left, right) = nodes.split_at(5);
        sim.network.partition(left, right);
        sim.run(5 * MINUTE);
        assert!(
            nodes.iter().all(|&node| live_member_count(&sim, node) == 5),
            "each side marked the other as unreachable"
        );
        sim.set(left[1], "side", "one");
        sim.set(right[1], "side", "other");
        sim.run(MINUTE);
        sim.network.heal();
        sim.run_until(2 * MINUTE, |sim| are_mutually_live(sim, &nodes) && sim.has_converged())
            .expect("they merge");
    }
}

/// A node that has lost contact with all its peers, and has no seed but itself, rejoins when the partition
/// heals.
#[test]
fn isolated_node_rejoins_after_the_partition_heals() {
    let mut sim = Simulation::new(34);
    let nodes = start_cluster(&mut sim, 4, &config());
    sim.network.partition(&nodes[..1], &nodes[1..]);
    sim.run_until(5 * MINUTE, |sim| live_member_count(sim, nodes[0]) == 1)
        .expect("the node has lost all peers");
    sim.run(5 * MINUTE);
    sim.network.heal();
    sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the node rejoins");
    assert!(member_state(&sim, nodes[3], nodes[0]).is_some());
}

/// One seed has crashed, one drops all traffic, and latency may be high. A new node joins through the
/// remaining seed or, if that is cut off too, through the first seed that becomes reachable.
#[test]
fn new_node_joins_through_any_working_seed() {
    for seed in 0..8_u64 {
        let mut sim = Simulation::new(360 + seed);
        sim.network.latency = (SECOND / 1_000, SECOND * u32::try_from(seed % 3).unwrap() + SECOND / 100);
        let nodes = start_cluster(&mut sim, 5, &config());
        let crashed_seed = nodes[0];
        let blackholed_seed = nodes[1];
        let working_seed = nodes[2];
        sim.crash(crashed_seed);
        let new_node = NodeIndex(5);
        sim.network.partition(&[blackholed_seed], &[new_node]);
        if seed >= 4 {
            sim.network.partition(&[working_seed], &[new_node]);
        }
        assert_eq!(sim.start("newcomer", config(), &[crashed_seed, blackholed_seed, working_seed]), new_node);
        sim.run(MINUTE);
        if seed >= 4 {
            assert_eq!(live_member_count(&sim, new_node), 1);
            sim.network.heal();
        }
        sim.run_until(MINUTE, |sim| live_member_count(sim, new_node) == 5)
            .unwrap_or_else(|| panic!("seed {seed}"));
        let is_known_to_all =
            |sim: &Simulation| nodes[1..].iter().all(|&node| live_member_count(sim, node) == 5);
        sim.run_until(MINUTE, is_known_to_all).expect("all nodes see the new node");
    }
}

#[test]
fn new_node_finds_the_only_reachable_one_of_eight_seeds_within_three_intervals() {
    for seed in 0..20 {
        let mut sim = Simulation::new(seed);
        let seeds = start_cluster(&mut sim, 8, &config());
        let new_node = NodeIndex(seeds.len());
        sim.network.partition(&seeds[1..], &[new_node]);
        sim.start("newcomer", config(), &seeds);
        assert!(sim.run_until(3 * SECOND, |sim| sim.core(new_node).has_joined()).is_some(), "seed {seed}");
    }
}
