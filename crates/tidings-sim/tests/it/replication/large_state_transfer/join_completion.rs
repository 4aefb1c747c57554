//! Tests when a new node counts as joined. It must either fetch the state of a node that has already joined,
//! or bootstrap a new cluster itself.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, Mode};
use tidings_sim::{Links, NodeIndex, PausedDelivery, Simulation, StreamFault, ballast};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, start_cluster, value_text};

fn have_all_joined(sim: &Simulation, nodes: &[NodeIndex]) -> bool {
    nodes.iter().all(|&node| sim.core(node).has_joined())
}

/// Runs until all `new_nodes` have joined. Asserts that none of them joins before it has received the key
/// `db` of `owner`.
fn assert_nodes_join_only_after_fetching_state(
    sim: &mut Simulation,
    new_nodes: &[NodeIndex],
    owner: NodeIndex,
    limit: Duration,
) {
    let elapsed = sim.run_until(limit, |sim| {
        for &node in new_nodes.iter().filter(|&&node| sim.core(node).has_joined()) {
            assert!(
                value_text(sim, node, owner, "db").is_some(),
                "{node:?} is not informed at {:?}",
                sim.now()
            );
        }
        have_all_joined(sim, new_nodes)
    });
    assert!(elapsed.is_some(), "not all have joined");
}

#[test]
fn mutually_seeded_new_nodes_join_the_existing_cluster() {
    for seed in 0..12 {
        let config = Config { mode: [Mode::PushPull, Mode::Push, Mode::Pull][seed % 3], ..config() };
        let mut sim = Simulation::new(seed as u64);
        let members = start_cluster(&mut sim, 3, &config);
        sim.set(members[0], "db", "5432");
        sim.run(20 * SECOND);
        let seeds: Vec<_> = (0..43).map(NodeIndex).collect();
        let new_nodes: Vec<_> =
            (0..40).map(|index| sim.start(&format!("new-{index}"), config.clone(), &seeds)).collect();
        assert_nodes_join_only_after_fetching_state(&mut sim, &new_nodes, members[0], 20 * SECOND);
    }
}

/// A new node's seed is itself still joining. The new node has to wait until that seed has fetched the
/// cluster's state.
#[test]
fn new_node_waits_for_the_seed_to_join() {
    let mut sim = Simulation::new(1);
    let founder = sim.start("old", config(), &[]);
    sim.set(founder, "db", &ballast(0, 60_000));
    sim.network.streams = StreamFault::Slow(8 * SECOND);
    let first = sim.start("first", config(), &[founder]);
    let second = sim.start("second", config(), &[first]);
    let third = sim.start("third", config(), &[second]);
    sim.network.partition(&[founder], &[second, third]);
    assert_nodes_join_only_after_fetching_state(&mut sim, &[first, second, third], founder, 3 * MINUTE);
}

#[test]
fn new_nodes_wait_for_a_paused_seed() {
    let mut sim = Simulation::new(2);
    let founder = sim.start("old", config(), &[]);
    sim.set(founder, "db", "5432");
    sim.run(3 * SECOND);
    sim.pause(founder, PausedDelivery::AreLost);
    let seeds = [founder, NodeIndex(1), NodeIndex(2)];
    let new_nodes = ["ann", "bob"].map(|name| sim.start(name, config(), &seeds));
    sim.run(3 * SECOND);
    sim.resume(founder);
    assert_nodes_join_only_after_fetching_state(&mut sim, &new_nodes, founder, 10 * SECOND);
}

#[test]
fn cold_start_succeeds_with_one_seed_down() {
    for seed in 0..9 {
        let config = Config { mode: [Mode::PushPull, Mode::Push, Mode::Pull][seed % 3], ..config() };
        let mut sim = Simulation::new(seed as u64);
        let seeds = [NodeIndex(0), NodeIndex(1), NodeIndex(2)];
        let nodes: Vec<_> =
            (0..8).map(|index| sim.start(&format!("node-{index}"), config.clone(), &seeds)).collect();
        sim.crash(nodes[0]);
        sim.run_until(15 * SECOND, |sim| have_all_joined(sim, &nodes[1..]))
            .expect("the others found the cluster");
    }
}

/// The only node that has joined replies to the new nodes, and then crashes permanently. The new nodes
/// eventually give up on it and bootstrap a cluster themselves.
#[test]
fn new_nodes_bootstrap_a_minute_after_the_last_member_crashes() {
    let mut sim = Simulation::new(3);
    let founder = sim.start("old", config(), &[]);
    sim.set(founder, "db", &ballast(0, 60_000));
    sim.network.streams = StreamFault::Stalled;
    let nodes = ["ann", "bob"].map(|name| sim.start(name, config(), &[founder, NodeIndex(1), NodeIndex(2)]));
    sim.run(8 * SECOND);
    assert!(nodes.iter().any(|&node| sim.core(node).is_joining()));
    sim.crash(founder);
    let elapsed = sim.run_until(2 * MINUTE, |sim| have_all_joined(sim, &nodes)).expect("they join");
    assert!(elapsed > 50 * SECOND, "{elapsed:?}");
}

fn constant_writes_do_not_prevent_joining(sample: Sample) {
    for (seed, fault) in
        (0..sample.pick(2, 6)).zip([StreamFault::None, StreamFault::Refused].into_iter().cycle())
    {
        let mut sim = Simulation::new(seed);
        sim.network.latency = (SECOND / 1_000, SECOND / 50);
        let nodes = sim.start_warm(sample.pick(30, 60), &config());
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
        let new_node = sim.start("new", config(), &[nodes[0]]);
        write_for(&mut sim, 15);
        assert!(
            sim.core(new_node).has_joined() && value_text(&sim, new_node, nodes[7], "db").is_some(),
            "{fault:?}, {seed}"
        );
    }
}
sampled_test!(constant_writes_do_not_prevent_joining);

/// The first node of the cluster serves only sixteen streams at a time, so most new nodes have to fetch the
/// state from each other.
fn many_simultaneous_joins_finish_within_seconds(sample: Sample) {
    let mut sim = Simulation::new(4);
    sim.network.latency = (SECOND / 1_000, SECOND / 50);
    let nodes: Vec<_> = (0..sample.pick(100, 500))
        .map(|index| sim.start(&format!("node-{index}"), config(), &[NodeIndex(0)]))
        .collect();
    let join_times = sim.run_until_each(&nodes, 20 * SECOND, tidings_core::Gossiper::has_joined);
    println!("half after {:?}, all after {:?}", join_times.get(nodes.len() / 2), join_times.last());
    assert_eq!(join_times.len(), nodes.len());
}
sampled_test!(many_simultaneous_joins_finish_within_seconds);

/// The owner's first deltas omit `db`, because it was overwritten later. They take the new node past the
/// version of the peer that has the older value.
#[test]
fn catching_up_with_a_lagging_peer_does_not_excuse_a_skipped_key() {
    let mut sim = Simulation::new(21);
    let nodes = start_cluster(&mut sim, 2, &config());
    let (owner, lagging) = (nodes[0], nodes[1]);
    sim.set(owner, "db", "5432");
    sim.run(3 * SECOND);
    sim.network.limit_bandwidth(Links::FromAny([owner].into()), NonZeroU32::new(20_000).unwrap());
    sim.network.partition(&[owner], &[lagging]);
    for index in 0..1_000 {
        sim.set(owner, &format!("key-{index}"), &ballast(index, 300));
    }
    sim.set(owner, "db", "5433");
    let new_node = sim.start("new", config(), &[owner]);
    assert_nodes_join_only_after_fetching_state(&mut sim, &[new_node], owner, MINUTE);
}

/// In between the sizes that fit one response and those that are referred to a stream, a join must not wait for
/// further rounds.
#[test]
fn join_takes_under_a_second_at_every_cluster_size() {
    let mut sim = Simulation::new(0);
    let seed = sim.start("seed", config(), &[]);
    for index in 0..120 {
        let node = sim.start(&format!("node-{index}"), config(), &[seed]);
        sim.set(node, "description", &ballast(index, 100));
        let elapsed = sim.run_until(MINUTE, |sim| sim.core(node).has_joined()).expect("the node joins");
        assert!(elapsed < SECOND, "node {index}: {elapsed:?}");
        sim.run(SECOND / 4);
    }
}
