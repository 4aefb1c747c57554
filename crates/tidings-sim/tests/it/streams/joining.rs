//! Ready means informed: when a newcomer has joined.

use std::time::Duration;

use tidings_core::{Config, Mode};
use tidings_sim::{NodeIndex, PausedDelivery, Simulation, StreamFault};

use crate::{MINUTE, SECOND, cluster, config, text};

fn have_joined(sim: &Simulation, nodes: &[NodeIndex]) -> bool {
    nodes.iter().all(|&node| sim.core(node).has_joined())
}

/// Runs until all `newcomers` have joined, and asserts that none does so without the key `db` of `owner`.
fn join_informed(sim: &mut Simulation, newcomers: &[NodeIndex], owner: NodeIndex, limit: Duration) {
    let took = sim.run_until(limit, |sim| {
        for &node in newcomers.iter().filter(|&&node| sim.core(node).has_joined()) {
            assert!(text(sim, node, owner, "db").is_some(), "{node:?} is not informed at {:?}", sim.now());
        }
        have_joined(sim, newcomers)
    });
    assert!(took.is_some(), "not all have joined");
}

#[test]
fn newcomers_that_are_each_others_seeds_join_through_an_informed_node() {
    for seed in 0..12 {
        let config = Config { mode: [Mode::PushPull, Mode::Push, Mode::Pull][seed % 3], ..config() };
        let mut sim = Simulation::new(seed as u64);
        let old = cluster(&mut sim, 3, &config);
        sim.set(old[0], "db", "5432");
        sim.run(20 * SECOND);
        let seeds: Vec<_> = (0..43).map(NodeIndex).collect();
        let new: Vec<_> = (0..40).map(|n| sim.start(&format!("new-{n}"), config.clone(), &seeds)).collect();
        join_informed(&mut sim, &new, old[0], 20 * SECOND);
    }
}

/// The last node has no informed seed. It has to wait for as long as the one before it fetches the state.
#[test]
fn a_newcomer_waits_for_a_seed_that_is_still_fetching() {
    let mut sim = Simulation::new(1);
    let old = sim.start("old", config(), &[]);
    sim.set(old, "db", &"x".repeat(60_000));
    sim.network.streams = StreamFault::Slow(8 * SECOND);
    let first = sim.start("first", config(), &[old]);
    let second = sim.start("second", config(), &[first]);
    let third = sim.start("third", config(), &[second]);
    sim.network.partition(&[old], &[second, third]);
    join_informed(&mut sim, &[first, second, third], old, 3 * MINUTE);
}

#[test]
fn newcomers_wait_for_an_informed_seed_that_pauses() {
    let mut sim = Simulation::new(2);
    let old = sim.start("old", config(), &[]);
    sim.set(old, "db", "5432");
    sim.run(3 * SECOND);
    sim.pause(old, PausedDelivery::AreLost);
    let seeds = [old, NodeIndex(1), NodeIndex(2)];
    let new = ["ann", "bob"].map(|name| sim.start(name, config(), &seeds));
    sim.run(3 * SECOND);
    sim.resume(old);
    join_informed(&mut sim, &new, old, 10 * SECOND);
}

#[test]
fn a_cold_start_with_one_seed_down_ends_with_all_nodes_joined() {
    for seed in 0..9 {
        let config = Config { mode: [Mode::PushPull, Mode::Push, Mode::Pull][seed % 3], ..config() };
        let mut sim = Simulation::new(seed as u64);
        let seeds = [NodeIndex(0), NodeIndex(1), NodeIndex(2)];
        let nodes: Vec<_> = (0..8).map(|n| sim.start(&format!("node-{n}"), config.clone(), &seeds)).collect();
        sim.crash(nodes[0]);
        sim.run_until(15 * SECOND, |sim| have_joined(sim, &nodes[1..]))
            .expect("the others found the cluster");
    }
}

/// The only informed node is gone for good after it has answered. The others end up in a cold start.
#[test]
fn newcomers_found_a_cluster_a_minute_after_the_last_informed_node_was_heard() {
    let mut sim = Simulation::new(3);
    let old = sim.start("old", config(), &[]);
    sim.set(old, "db", &"x".repeat(60_000));
    sim.network.streams = StreamFault::Stalled;
    let nodes = ["ann", "bob"].map(|name| sim.start(name, config(), &[old, NodeIndex(1), NodeIndex(2)]));
    sim.run(8 * SECOND);
    assert!(nodes.iter().any(|&node| sim.core(node).is_joining()));
    sim.crash(old);
    let took = sim.run_until(2 * MINUTE, |sim| have_joined(sim, &nodes)).expect("they join");
    assert!(took > 50 * SECOND, "{took:?}");
}

#[test]
fn constant_writes_do_not_keep_a_newcomer_from_joining() {
    for (seed, fault) in (0..6).zip([StreamFault::None, StreamFault::Refused].into_iter().cycle()) {
        let mut sim = Simulation::new(seed);
        sim.network.latency = (SECOND / 1_000, SECOND / 50);
        let nodes = sim.start_warm(60, &config());
        sim.network.streams = fault;
        sim.set(nodes[7], "db", "5432");
        let write_for = |sim: &mut Simulation, seconds: usize| {
            for turn in 0..50 * seconds {
                for &node in nodes.iter().skip(turn % 10).step_by(10) {
                    sim.set(node, "load", &turn.to_string());
                }
                sim.run(SECOND / 50);
            }
        };
        write_for(&mut sim, 3);
        let new = sim.start("new", config(), &[nodes[0]]);
        write_for(&mut sim, 15);
        assert!(sim.core(new).has_joined() && text(&sim, new, nodes[7], "db").is_some(), "{fault:?}, {seed}");
    }
}

/// The one informed node serves only sixteen streams at a time, so most newcomers have to join through each other.
#[test]
fn five_hundred_nodes_that_start_together_join_within_seconds() {
    let mut sim = Simulation::new(4);
    sim.network.latency = (SECOND / 1_000, SECOND / 50);
    let nodes: Vec<_> =
        (0..500).map(|n| sim.start(&format!("node-{n}"), config(), &[NodeIndex(0)])).collect();
    let times = sim.run_until_each(&nodes, 20 * SECOND, tidings_core::Gossiper::has_joined);
    println!("half after {:?}, all after {:?}", times.get(250), times.last());
    assert_eq!(times.len(), nodes.len());
}
