//! The `mongering` experiment: the speed and cost of each rumor strategy in the full protocol.
//!
//! It compares Tidings' default, which forwards along a ring of node ids, with the random push strategies of
//! Demers et al. 1987. Each run spreads one write on a simulated LAN, optionally with message loss, crashed
//! nodes, new nodes or competing writes.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};
use tidings_world::{NodeIndex, PerMille, Simulation};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::rng::LabRng;
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::GOSSIP_INTERVAL;

/// The rumor strategies to compare, in the syntax that [`RumorSpread`] parses.
const RUMOR_STRATEGIES: [&str; 7] =
    ["ring", "ring+1", "ring+2", "feedback-counter-2", "feedback-coin-2", "blind-counter-4", "blind-coin-4"];

/// An event just before the measured write that makes it harder for a rumor to reach all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disturbance {
    /// No disturbance. The scenario's message loss still applies.
    None,
    /// A tenth of the nodes have just crashed, and the others have not detected that yet.
    TenPercentCrashed,
    /// The cluster has just grown by a tenth, and not all nodes know the new ones yet.
    TenPercentJustJoined,
    /// Each of the other nodes also writes a key, within the same second.
    AllNodesWrite,
}

impl Disturbance {
    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::TenPercentCrashed => "a tenth dead",
            Self::TenPercentJustJoined => "a tenth new",
            Self::AllNodesWrite => "all write",
        }
    }
}

/// Runs the `mongering` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    for node_count in [128, 1_000] {
        for loss_rate in [0.0, 0.1, 0.25] {
            for strategy in RUMOR_STRATEGIES
                .into_iter()
                .filter(|strategy| node_count == 128 || !strategy.contains("coin"))
            {
                rows.extend(measure_scenario(
                    lab,
                    RumorScenario { strategy, node_count, loss_rate, disturbance: Disturbance::None },
                ));
            }
        }
    }
    for (disturbance, loss_rate) in [
        (Disturbance::TenPercentCrashed, 0.0),
        (Disturbance::TenPercentCrashed, 0.25),
        (Disturbance::TenPercentJustJoined, 0.0),
        (Disturbance::AllNodesWrite, 0.0),
    ] {
        for strategy in ["ring", "ring+1", "feedback-counter-2", "off"] {
            rows.extend(measure_scenario(
                lab,
                RumorScenario { strategy, node_count: 128, loss_rate, disturbance },
            ));
        }
    }
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Mongering, rows, figures }
}

/// The rumor strategy, cluster size and adverse conditions of one measurement.
#[derive(Debug, Clone, Copy)]
struct RumorScenario {
    strategy: &'static str,
    node_count: usize,
    loss_rate: f64,
    disturbance: Disturbance,
}

/// The latency and cost of spreading one write to all nodes.
#[derive(Debug, Clone, Copy)]
struct RumorSpreadStats {
    /// The time until half of the nodes had the write, in milliseconds.
    time_to_half_of_nodes_ms: f64,
    /// The time until all nodes had the write, in milliseconds.
    time_to_all_nodes_ms: f64,
    /// The number of copies of the write that were sent, per node.
    copies_per_node: f64,
    /// The number of bytes sent per node and write, beyond the traffic of idle gossip rounds.
    extra_bytes_per_node: f64,
    /// Whether rumors missed some node, so that a later gossip round had to deliver the write.
    needed_anti_entropy: bool,
}

/// The time after a write by which all nodes have stopped forwarding its rumor, in milliseconds. If the write
/// reaches a node later than this, a regular gossip round delivered it.
const RUMOR_LIFETIME_MS: f64 = 500.0;

fn measure_scenario(lab: &Lab<'_>, scenario: RumorScenario) -> Vec<Row> {
    let RumorScenario { strategy, node_count, loss_rate, disturbance } = scenario;
    let label =
        format!("mongering, {strategy}, {node_count} nodes, loss {loss_rate}, {}", disturbance.name());
    let runs =
        lab.collect_parallel_runs(&label, 12_000 / node_count, |rng| simulate_write_spread(scenario, rng));
    let sample = |metric: fn(&RumorSpreadStats) -> f64| Sample::new(runs.iter().map(metric));
    let row = |metric: &str, measured| {
        let params = vec![
            ("way", strategy.into()),
            ("nodes", node_count.into()),
            ("loss", loss_rate.into()),
            ("fault", disturbance.name().into()),
        ];
        Row::new(Experiment::Mongering, params, measured).with_param("metric", metric)
    };
    let time_to_all = sample(|stats| stats.time_to_all_nodes_ms);
    let copies = sample(|stats| stats.copies_per_node);
    let late_fraction =
        runs.iter().filter(|stats| stats.needed_anti_entropy).count() as f64 / runs.len() as f64;
    let rows = [
        row("half_ms", sample(|stats| stats.time_to_half_of_nodes_ms).median()),
        row("last_ms", time_to_all.median()),
        row("last_p99_ms", time_to_all.percentile(99)),
        row("copies", copies.mean()),
        row("bytes", sample(|stats| stats.extra_bytes_per_node).mean()),
        row("late", late_fraction),
    ];
    rows.map(|row| apply_accepted_range(row, scenario)).into()
}

/// Adds an accepted range to `row` if the project has a performance target for its metric. Targets exist only
/// for the default `ring` strategy without a disturbance.
fn apply_accepted_range(row: Row, scenario: RumorScenario) -> Row {
    let RumorScenario { strategy, node_count, loss_rate, disturbance } = scenario;
    let max_p99_ms = if node_count == 128 { 100.0 } else { 120.0 };
    match (strategy, disturbance, loss_rate) {
        ("ring", Disturbance::None, 0.0) if row.param_equals("metric", "last_p99_ms") => {
            row.at_most(max_p99_ms)
        }
        ("ring", Disturbance::None, 0.0) if row.param_equals("metric", "copies") => row.at_most(1.05),
        ("ring", Disturbance::None, 0.0) if row.param_equals("metric", "late") => row.at_most(0.0),
        ("ring", Disturbance::None, _) if row.param_equals("metric", "last_ms") && node_count == 128 => {
            row.at_most(200.0)
        }
        ("ring", Disturbance::None, _) if row.param_equals("metric", "last_p99_ms") => row.at_most(1_200.0),
        ("ring", Disturbance::None, _) if row.param_equals("metric", "copies") => row.at_most(1.6),
        _ => row,
    }
}

/// Starts a cluster, applies the scenario's disturbance, and measures how one 64-byte write spreads.
fn simulate_write_spread(scenario: RumorScenario, rng: &mut LabRng) -> RumorSpreadStats {
    let (mut sim, mut nodes) = start_cluster(scenario, rng);
    let node_count = nodes.len();
    let writer = nodes[rng.gen_below(node_count - node_count / 10)];
    let idle_exchange_bytes = measure_idle_exchange_bytes(&mut sim);
    match scenario.disturbance {
        Disturbance::None | Disturbance::AllNodesWrite => {}
        Disturbance::TenPercentCrashed => {
            for node in nodes.split_off(node_count - node_count / 10) {
                sim.crash(node);
            }
        }
        Disturbance::TenPercentJustJoined => {
            nodes.extend(start_new_nodes(&mut sim, node_count / 10, scenario.strategy));
        }
    }
    let counts_before = sim.counts();
    let mut write_count = 1;
    if scenario.disturbance == Disturbance::AllNodesWrite {
        for &node in nodes.iter().filter(|node| **node != writer) {
            sim.run(GOSSIP_INTERVAL / u32::try_from(node_count).unwrap_or(1));
            sim.set(node, "key", &"v".repeat(64));
            write_count += 1;
        }
    }
    let owner = sim.name(writer).clone();
    sim.set(writer, "key", &"v".repeat(64));
    let times = sim.run_until_each(&nodes, 300 * GOSSIP_INTERVAL, |core| core.value(&owner, "key").is_some());
    assert_eq!(times.len(), nodes.len(), "all have it in the end");
    if scenario.disturbance == Disturbance::AllNodesWrite {
        sim.run(4 * GOSSIP_INTERVAL);
    }
    let traffic = sim.counts() - counts_before;
    let gossip_round_bytes = idle_exchange_bytes * traffic.syns as f64;
    let node_writes = nodes.len() as f64 * f64::from(write_count);
    let to_millis = |time: Duration| time.as_secs_f64() * 1_000.0;
    let time_to_all_nodes_ms = to_millis(times[times.len() - 1]);
    RumorSpreadStats {
        time_to_half_of_nodes_ms: to_millis(times[times.len() / 2]),
        time_to_all_nodes_ms,
        copies_per_node: traffic.entries as f64 / node_writes,
        extra_bytes_per_node: (traffic.bytes as f64 - gossip_round_bytes).max(0.0) / node_writes,
        needed_anti_entropy: time_to_all_nodes_ms > RUMOR_LIFETIME_MS,
    }
}

fn config_with_strategy(strategy: &str) -> Config {
    let rumor_spread: RumorSpread = strategy.parse().expect("it is a way");
    Config { mongering: rumor_spread, ..Config::new("lab") }
}

/// Starts a cluster on a simulated LAN whose nodes know each other, and runs it for six to seven gossip
/// intervals.
fn start_cluster(scenario: RumorScenario, rng: &mut LabRng) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(rng.next_u64());
    let millisecond = Duration::from_millis(1);
    sim.network.latency = (millisecond / 2, millisecond * 3 / 2);
    let nodes = sim.start_with_known_members(scenario.node_count, &config_with_strategy(scenario.strategy));
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of few")]
    let loss_permille = (scenario.loss_rate * 1_000.0) as u16;
    sim.network.loss = PerMille(loss_permille);
    let phase = GOSSIP_INTERVAL * u32::try_from(rng.gen_below(1_000)).unwrap_or(0) / 1_000;
    sim.run(6 * GOSSIP_INTERVAL + phase);
    (sim, nodes)
}

/// Runs the idle cluster for one gossip interval, and returns the mean size in bytes of an exchange that
/// finds no differences, including its reply.
fn measure_idle_exchange_bytes(sim: &mut Simulation) -> f64 {
    let counts_before = sim.counts();
    sim.run(GOSSIP_INTERVAL);
    let traffic = sim.counts() - counts_before;
    traffic.bytes as f64 / traffic.syns as f64
}

fn start_new_nodes(sim: &mut Simulation, count: usize, strategy: &str) -> Vec<NodeIndex> {
    let names = (0..count).map(|index| format!("newcomer-{index}"));
    let new_nodes: Vec<_> =
        names.map(|name| sim.start(&name, config_with_strategy(strategy), &[NodeIndex(0)])).collect();
    sim.run(GOSSIP_INTERVAL / 4);
    new_nodes
}

fn build_figure(rows: &[Row]) -> Figure {
    let mut series = Vec::new();
    for (colour, strategy) in
        RUMOR_STRATEGIES.into_iter().filter(|strategy| !strategy.contains("coin")).enumerate()
    {
        let points = rows
            .iter()
            .filter(|row| {
                row.param_equals("way", strategy)
                    && row.param_equals("fault", "none")
                    && row.param_equals("metric", "last_ms")
            })
            .filter(|row| row.numeric_param("nodes") == 128.0);
        let points = points.map(|row| (row.numeric_param("loss"), row.measured)).collect();
        series.push(Series::new(strategy, colour, SeriesStyle::Line, points));
    }
    Figure {
        title: "Time for a write to reach all 128 nodes".to_owned(),
        x: Axis::linear("fraction of messages lost"),
        y: Axis::log("milliseconds"),
        series,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_strategy_spreads_faster_than_random_rumors_or_no_rumors() {
        let lab = Lab { runs: Some(10), ..Lab::default() };
        let time_to_all_nodes_ms = |strategy| {
            let rows = measure_scenario(
                &lab,
                RumorScenario { strategy, node_count: 64, loss_rate: 0.0, disturbance: Disturbance::None },
            );
            rows.into_iter()
                .find(|row| row.param_equals("metric", "last_ms"))
                .expect("it is measured")
                .measured
        };
        assert!(time_to_all_nodes_ms("ring") < 60.0);
        assert!(time_to_all_nodes_ms("blind-counter-4") > 200.0);
        assert!(time_to_all_nodes_ms("off") > 2_000.0);
    }
}
