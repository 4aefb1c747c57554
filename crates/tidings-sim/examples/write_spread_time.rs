//! Measures how long one write takes to reach all nodes through gossip rounds alone, with rumors disabled.
//!
//! Usage: `write_spread_time [NODES] [FANOUT] [RUNS]`, by default `100 1 200`.
//!
//! The one-way latency is a tenth of the gossip interval. Prints the number of intervals (T) until the last
//! node has the write, and the mean number of copies per node.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};
use tidings_sim::Simulation;

fn main() {
    let mut args = std::env::args()
        .skip(1)
        .map(|arg| arg.parse::<usize>().expect("NODES, FANOUT and RUNS must be numbers"));
    let mut next_arg_or = |default| args.next().unwrap_or(default).max(1);
    let node_count = next_arg_or(100);
    let fanout = next_arg_or(1);
    let run_count = next_arg_or(200);
    let (mut times, mut copies): (Vec<f64>, Vec<f64>) =
        (0..run_count).map(|seed| simulate_write_spread(node_count, fanout, seed)).unzip();
    times.sort_by(f64::total_cmp);
    copies.sort_by(f64::total_cmp);
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    println!("{node_count} nodes, fan-out {fanout}, {run_count} runs");
    println!(
        "  the write reached the last node after {:.2} gossip intervals on average (median {:.2}, worst \
         {:.2})",
        mean(&times),
        times[run_count / 2],
        times[run_count - 1]
    );
    println!("  {:.2} copies of the value were sent per node", mean(&copies));
}

/// Simulates one write, and returns the number of gossip intervals until the last node has it and the number
/// of copies sent per node.
fn simulate_write_spread(node_count: usize, fanout: usize, seed: usize) -> (f64, f64) {
    let mut sim = Simulation::new(seed as u64);
    sim.network.latency = (Duration::from_millis(100), Duration::from_millis(100));
    let config = Config { fanout, mongering: RumorSpread::Off, ..Config::new("spread") };
    let nodes = sim.start_warm(node_count, &config);
    sim.run(Duration::from_secs(25));
    let entries_before = sim.counts().entries;
    let writer = nodes[seed % node_count];
    let owner = sim.name(writer).clone();
    sim.set(writer, "key", "value");
    let arrival_times =
        sim.run_until_each(&nodes, Duration::from_secs(60), |core| core.value(&owner, "key").is_some());
    assert_eq!(arrival_times.len(), node_count, "seed {seed}: the write did not reach every node");
    let last_arrival = arrival_times.last().expect("there is a node").as_secs_f64();
    (last_arrival, (sim.counts().entries - entries_before) as f64 / node_count as f64)
}
