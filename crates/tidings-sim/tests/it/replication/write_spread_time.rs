//! Compares how fast gossip rounds alone spread one write with the theoretical figures for push-pull gossip
//! with unsynchronised timers.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};
use tidings_sim::Simulation;

use crate::{MINUTE, SECOND};

/// Returns the mean number of gossip intervals until a write reaches the last of 100 nodes, and the mean
/// number of copies sent for each node.
fn mean_spread_time_and_copies(fanout: usize, runs: u64) -> (f64, f64) {
    let mut total_secs = 0.0;
    let mut copies = 0.0;
    for seed in 0..runs {
        let mut sim = Simulation::new(seed);
        sim.network.latency = (SECOND / 10, SECOND / 10);
        let nodes =
            sim.start_warm(100, &Config { fanout, mongering: RumorSpread::Off, ..Config::new("spread") });
        sim.run(Duration::from_secs(2));
        let writer = nodes[usize::try_from(seed).unwrap() % nodes.len()];
        let owner = sim.name(writer).clone();
        let entries_before = sim.counts().entries;
        sim.set(writer, "key", "value");
        let arrival_times = sim.run_until_each(&nodes, MINUTE, |core| core.value(&owner, "key").is_some());
        assert_eq!(arrival_times.len(), nodes.len(), "seed {seed}: somebody never learns");
        total_secs += arrival_times.last().unwrap().as_secs_f64();
        copies += (sim.counts().entries - entries_before) as f64 / nodes.len() as f64;
    }
    (total_secs / runs as f64, copies / runs as f64)
}

/// With a fan-out of one, epidemic theory predicts that a write reaches a hundred nodes in 5.2 gossip
/// intervals, and that 1.12 copies are sent per node.
#[test]
#[ignore = "a mean needs its full sample"]
fn stress_fanout_one_reaches_a_hundred_nodes_in_about_five_intervals() {
    let (intervals, copies) = mean_spread_time_and_copies(1, 100);
    println!("fan-out 1: {intervals:.2} T, {copies:.2} copies");
    assert!(intervals <= 1.15 * 5.2, "{intervals:.2} T");
    assert!(copies <= 1.05 * 1.12, "{copies:.2} copies");
}

/// With a fan-out of three, epidemic theory predicts that a write reaches a hundred nodes in 2.24 gossip
/// intervals, and that 1.33 copies are sent per node. This assumes that a node staggers its three exchanges
/// over the interval.
#[test]
#[ignore = "a mean needs its full sample"]
fn stress_fanout_three_reaches_a_hundred_nodes_in_about_two_intervals() {
    let (intervals, copies) = mean_spread_time_and_copies(3, 100);
    println!("fan-out 3: {intervals:.2} T, {copies:.2} copies");
    assert!(intervals <= 1.15 * 2.24, "{intervals:.2} T");
    assert!(copies <= 1.05 * 1.33, "{copies:.2} copies");
}
