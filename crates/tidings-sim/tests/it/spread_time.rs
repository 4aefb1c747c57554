//! Compares how fast gossip rounds alone spread one write with the theoretical figures for push-pull gossip
//! with unsynchronised timers.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};
use tidings_sim::Simulation;

use crate::{MINUTE, SECOND};

/// Returns the mean number of intervals until a write reaches the last of 100 nodes, and the mean number of
/// copies sent for each node.
fn mean_spread(fanout: usize, runs: u64) -> (f64, f64) {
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

/// Theory predicts 5.2 intervals, and 1.12 copies for each node.
#[test]
fn fanout_one_reaches_a_hundred_nodes_in_about_five_intervals() {
    let (intervals, copies) = mean_spread(1, 100);
    println!("fan-out 1: {intervals:.2} T, {copies:.2} copies");
    assert!(intervals <= 1.15 * 5.2, "{intervals:.2} T");
    assert!(copies <= 1.05 * 1.12, "{copies:.2} copies");
}

/// Theory predicts 2.24 intervals and 1.33 copies for each node, if the three exchanges are staggered over
/// the interval.
#[test]
fn fanout_three_reaches_a_hundred_nodes_in_about_two_intervals() {
    let (intervals, copies) = mean_spread(3, 100);
    println!("fan-out 3: {intervals:.2} T, {copies:.2} copies");
    assert!(intervals <= 1.15 * 2.24, "{intervals:.2} T");
    assert!(copies <= 1.05 * 1.33, "{copies:.2} copies");
}
