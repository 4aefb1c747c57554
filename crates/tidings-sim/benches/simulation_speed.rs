//! Benchmarks the cost of a simulated node: its CPU time per gossip round, and its memory per known peer.
//!
//! The first table is for an idle cluster, without writes or crashes, and with a one-way latency of 1 to 10 %
//! of the interval. Two more tables run a scenario with the invariant checker at every step: once without
//! faults and once with all faults.
//!
//! `cargo bench -p tidings-sim` takes half a minute. `cargo bench -p tidings-sim -- 10000 1 20` measures only
//! an idle cluster of 10,000 nodes with a fan-out of 1 for 20 rounds, and needs 12 GiB of memory.

use std::error::Error;
use std::process::Command;
use std::time::Duration;

use cpu_time::ThreadTime;
use tidings_core::Config;
use tidings_sim::Simulation;
use tidings_sim::scenario::Scenario;

/// The idle clusters to measure by default, as the command-line arguments `[nodes, fan-out, rounds]`.
const DEFAULT_IDLE_CLUSTER_ARGS: [[&str; 3]; 3] =
    [["64", "1", "7200"], ["100", "3", "1000"], ["1000", "1", "100"]];

const IDLE_TABLE_HEADER: &str =
    "   nodes  fan-out  start  us per node-round  times real time  hours per core-minute  bytes per pair";
const SCENARIO_TABLE_HEADER: &str =
    "   nodes  fan-out  us per node-round  times real time  hours per core-minute";
/// The flag that tells a child process to print only its row, because the parent has printed the table
/// header.
const NO_HEADER_FLAG: &str = "--row";

const SECOND: Duration = Duration::from_secs(1);

fn main() -> Result<(), Box<dyn Error>> {
    // Cargo passes options of its own, such as `--bench`.
    let (options, positional_args): (Vec<_>, Vec<_>) =
        std::env::args().skip(1).partition(|arg| arg.starts_with("--"));
    if !options.iter().any(|option| option == NO_HEADER_FLAG) {
        println!("{IDLE_TABLE_HEADER}");
    }
    if let [node_count, fanout, rounds] = &positional_args[..] {
        return measure_idle_cluster(node_count.parse()?, fanout.parse()?, rounds.parse()?);
    }
    for size in DEFAULT_IDLE_CLUSTER_ARGS {
        // Each case runs in its own process, so that its peak memory does not include that of earlier cases.
        Command::new(std::env::current_exe()?).arg(NO_HEADER_FLAG).args(size).status()?;
    }
    let with_faults = Scenario::parse(include_str!("weather.toml"))?;
    let without_faults =
        Scenario { steps: Vec::new(), drift: Vec::new(), tail: Duration::ZERO, ..with_faults.clone() };
    for (description, scenario) in [("without faults", without_faults), ("with all faults", with_faults)] {
        println!("\nwith the checker, {description}\n{SCENARIO_TABLE_HEADER}");
        for (node_count, fanout) in [(64, 1), (100, 3)] {
            measure_scenario(&Scenario { nodes: node_count, fanout, ..scenario.clone() })?;
        }
    }
    Ok(())
}

/// Runs `scenario`, including its final convergence phase, and prints one table row with the simulation
/// speed.
fn measure_scenario(scenario: &Scenario) -> Result<(), Box<dyn Error>> {
    let node_count = scenario.nodes;
    let fanout = scenario.fanout;
    let timer = ThreadTime::now();
    let outcome = scenario.run_unmeasured();
    let cpu_secs = timer.elapsed().as_secs_f64();
    if let Some(violation) = outcome.violation {
        return Err(format!("promise {} was broken: {}", violation.promise, violation.description).into());
    }
    let simulated_secs = outcome.simulated.as_secs_f64();
    let speedup = simulated_secs / cpu_secs;
    let micros_per_node_round = 1e6 / (speedup * f64::from(u32::try_from(node_count)?));
    println!(
        "{node_count:>8}  {fanout:>7}  {micros_per_node_round:>17.2}  {speedup:>15.0}  {:>21.1}",
        speedup / 60.0
    );
    Ok(())
}

/// Runs an idle cluster for `rounds` gossip intervals, and prints one table row with its CPU and memory cost.
fn measure_idle_cluster(node_count: u32, fanout: usize, rounds: u32) -> Result<(), Box<dyn Error>> {
    let memory_before = peak_resident_bytes();
    let mut sim = Simulation::new(7);
    sim.network.latency = (SECOND / 100, SECOND / 10);
    let timer = ThreadTime::now();
    sim.start_with_known_members(node_count.try_into()?, &Config { fanout, ..Config::new("speed") });
    let startup_cpu_time = timer.elapsed();
    sim.run(5 * SECOND);
    let timer = ThreadTime::now();
    sim.run(rounds * SECOND);
    let cpu_time = timer.elapsed();
    let speedup = f64::from(rounds) / cpu_time.as_secs_f64();
    let micros_per_node_round = cpu_time.as_secs_f64() * 1e6 / (f64::from(node_count) * f64::from(rounds));
    let node_pairs = f64::from(node_count) * f64::from(node_count);
    let bytes_per_pair = match (memory_before, peak_resident_bytes()) {
        (Some(memory_before), Some(memory_after)) => {
            format!("{:.0}", (memory_after - memory_before) / node_pairs)
        }
        _ => "unknown".to_owned(),
    };
    println!(
        "{node_count:>8}  {fanout:>7}  {:>4.1}s  {micros_per_node_round:>17.2}  {speedup:>15.0}  {:>21.1}  {bytes_per_pair:>14}",
        startup_cpu_time.as_secs_f64(),
        speedup / 60.0,
    );
    Ok(())
}

/// Returns the peak resident memory of this process in bytes, or `None` if `/proc` does not provide it.
fn peak_resident_bytes() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.split_whitespace().next()?.parse::<f64>().ok()? * 1024.0)
}
