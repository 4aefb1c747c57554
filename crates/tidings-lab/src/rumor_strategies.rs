//! How rumors spread in the full protocol, along the ring or at random, and what that takes.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};

use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::full_protocol::GOSSIP_INTERVAL;
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;
use tidings_world::{NodeIndex, PerMille, Simulation};

/// The ways to spread rumors that are compared.
const RUMOR_STRATEGIES: [&str; 7] =
    ["ring", "ring+1", "ring+2", "feedback-counter-2", "feedback-coin-2", "blind-counter-4", "blind-coin-4"];

/// What makes it harder to reach all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disturbance {
    /// Nothing but lost messages.
    None,
    /// One node in ten has just died, and is not missed yet.
    TenthCrashed,
    /// One node in ten has just joined, and is not known to all.
    TenthJustJoined,
    /// Every node writes within the same second.
    AllNodesWrite,
}

impl Disturbance {
    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::TenthCrashed => "a tenth dead",
            Self::TenthJustJoined => "a tenth new",
            Self::AllNodesWrite => "all write",
        }
    }
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    for nodes in [128, 1_000] {
        for loss in [0.0, 0.1, 0.25] {
            for way in RUMOR_STRATEGIES.into_iter().filter(|way| nodes == 128 || !way.contains("coin")) {
                rows.extend(measure_scenario(
                    lab,
                    RumorScenario {
                        strategy: way,
                        node_count: nodes,
                        loss_rate: loss,
                        disturbance: Disturbance::None,
                    },
                ));
            }
        }
    }
    for (trouble, loss) in [
        (Disturbance::TenthCrashed, 0.0),
        (Disturbance::TenthCrashed, 0.25),
        (Disturbance::TenthJustJoined, 0.0),
        (Disturbance::AllNodesWrite, 0.0),
    ] {
        for way in ["ring", "ring+1", "feedback-counter-2", "off"] {
            rows.extend(measure_scenario(
                lab,
                RumorScenario { strategy: way, node_count: 128, loss_rate: loss, disturbance: trouble },
            ));
        }
    }
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Mongering, rows, figures }
}

/// What is measured.
#[derive(Debug, Clone, Copy)]
struct RumorScenario {
    strategy: &'static str,
    node_count: usize,
    loss_rate: f64,
    disturbance: Disturbance,
}

/// How a write spread.
#[derive(Debug, Clone, Copy)]
struct RumorSpreadStats {
    /// When half of the nodes had it, and when the last one did, in milliseconds.
    time_to_half_ms: f64,
    time_to_all_ms: f64,
    /// For each node, how many copies of it were sent, and how many bytes beside those of the rounds.
    copies_per_node: f64,
    extra_bytes_per_node: f64,
    /// Whether some node got it only by the rounds.
    needed_anti_entropy: bool,
}

/// After this time, in milliseconds, no node tells a rumor any longer, and only the rounds bring it.
const RUMOR_LIFETIME_MS: f64 = 500.0;

fn measure_scenario(lab: &Lab<'_>, setting: RumorScenario) -> Vec<Row> {
    let RumorScenario { strategy: way, node_count: nodes, loss_rate: loss, disturbance: trouble } = setting;
    let what = format!("mongering, {way}, {nodes} nodes, loss {loss}, {}", trouble.name());
    let heard = lab.measure_runs(&what, 12_000 / nodes, |chance| simulate_write_spread(setting, chance));
    let sample = |of: fn(&RumorSpreadStats) -> f64| Sample::new(heard.iter().map(of));
    let row = |metric: &str, measured| {
        let params = vec![
            ("way", way.into()),
            ("nodes", nodes.into()),
            ("loss", loss.into()),
            ("trouble", trouble.name().into()),
        ];
        Row::new(Experiment::Mongering, params, measured).with_param("metric", metric)
    };
    let last = sample(|heard| heard.time_to_all_ms);
    let copies = sample(|heard| heard.copies_per_node);
    let late = heard.iter().filter(|heard| heard.needed_anti_entropy).count() as f64 / heard.len() as f64;
    let rows = [
        row("half_ms", sample(|heard| heard.time_to_half_ms).median()),
        row("last_ms", last.median()),
        row("last_p99_ms", last.percentile(99)),
        row("copies", copies.mean()),
        row("bytes", sample(|heard| heard.extra_bytes_per_node).mean()),
        row("late", late),
    ];
    rows.map(|row| apply_goals(row, setting)).into()
}

/// Adds the goals to a row of the default way.
fn apply_goals(row: Row, setting: RumorScenario) -> Row {
    let RumorScenario { strategy: way, node_count: nodes, loss_rate: loss, disturbance: trouble } = setting;
    let last = if nodes == 128 { 100.0 } else { 120.0 };
    match (way, trouble, loss) {
        ("ring", Disturbance::None, 0.0) if row.param_equals("metric", "last_p99_ms") => row.at_most(last),
        ("ring", Disturbance::None, 0.0) if row.param_equals("metric", "copies") => row.at_most(1.05),
        ("ring", Disturbance::None, 0.0) if row.param_equals("metric", "late") => row.at_most(0.0),
        ("ring", Disturbance::None, _) if row.param_equals("metric", "last_ms") && nodes == 128 => {
            row.at_most(200.0)
        }
        ("ring", Disturbance::None, _) if row.param_equals("metric", "last_p99_ms") => row.at_most(1_200.0),
        ("ring", Disturbance::None, _) if row.param_equals("metric", "copies") => row.at_most(1.6),
        _ => row,
    }
}

/// Lets a write of 64 bytes spread over a local network.
fn simulate_write_spread(setting: RumorScenario, chance: &mut LabRng) -> RumorSpreadStats {
    let (mut sim, mut places) = start_cluster(setting, chance);
    let nodes = places.len();
    let writer = places[chance.gen_below(nodes - nodes / 10)];
    let idle = measure_idle_exchange_bytes(&mut sim);
    match setting.disturbance {
        Disturbance::None | Disturbance::AllNodesWrite => {}
        Disturbance::TenthCrashed => {
            let dead = places.split_off(nodes - nodes / 10);
            dead.into_iter().for_each(|place| sim.crash(place));
        }
        Disturbance::TenthJustJoined => {
            places.extend(start_new_nodes(&mut sim, nodes / 10, setting.strategy));
        }
    }
    let before = sim.counts();
    let mut writes = 1;
    if setting.disturbance == Disturbance::AllNodesWrite {
        for &place in places.iter().filter(|place| **place != writer) {
            sim.run(GOSSIP_INTERVAL / u32::try_from(nodes).unwrap_or(1));
            sim.set(place, "key", &"v".repeat(64));
            writes += 1;
        }
    }
    let owner = sim.name(writer).clone();
    sim.set(writer, "key", &"v".repeat(64));
    let times =
        sim.run_until_each(&places, 300 * GOSSIP_INTERVAL, |core| core.value(&owner, "key").is_some());
    assert_eq!(times.len(), places.len(), "all have it in the end");
    if setting.disturbance == Disturbance::AllNodesWrite {
        sim.run(4 * GOSSIP_INTERVAL);
    }
    let spent = sim.counts() - before;
    let rounds = idle * spent.syns as f64;
    let each = places.len() as f64 * f64::from(writes);
    let millis = |time: Duration| time.as_secs_f64() * 1_000.0;
    let last = millis(times[times.len() - 1]);
    RumorSpreadStats {
        time_to_half_ms: millis(times[times.len() / 2]),
        time_to_all_ms: last,
        copies_per_node: spent.entries as f64 / each,
        extra_bytes_per_node: (spent.bytes as f64 - rounds).max(0.0) / each,
        needed_anti_entropy: last > RUMOR_LIFETIME_MS,
    }
}

fn config_with_strategy(way: &str) -> Config {
    let mongering: RumorSpread = way.parse().expect("it is a way");
    Config { mongering, ..Config::new("lab") }
}

/// A cluster on a local network, whose nodes have known each other for a while.
fn start_cluster(setting: RumorScenario, chance: &mut LabRng) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(chance.next_u64());
    let millisecond = Duration::from_millis(1);
    sim.network.latency = (millisecond / 2, millisecond * 3 / 2);
    let places = sim.start_with_known_members(setting.node_count, &config_with_strategy(setting.strategy));
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of few")]
    let loss = (setting.loss_rate * 1_000.0) as u16;
    sim.network.loss = PerMille(loss);
    sim.run(
        6 * GOSSIP_INTERVAL + GOSSIP_INTERVAL * u32::try_from(chance.gen_below(1_000)).unwrap_or(0) / 1_000,
    );
    (sim, places)
}

/// How many bytes an exchange takes that finds nothing, with its answer.
fn measure_idle_exchange_bytes(sim: &mut Simulation) -> f64 {
    let before = sim.counts();
    sim.run(GOSSIP_INTERVAL);
    let spent = sim.counts() - before;
    spent.bytes as f64 / spent.syns as f64
}

fn start_new_nodes(sim: &mut Simulation, count: usize, way: &str) -> Vec<NodeIndex> {
    let names = (0..count).map(|number| format!("newcomer-{number}"));
    let new: Vec<_> =
        names.map(|name| sim.start(&name, config_with_strategy(way), &[NodeIndex(0)])).collect();
    sim.run(GOSSIP_INTERVAL / 4);
    new
}

fn build_figure(rows: &[Row]) -> Figure {
    let mut series = Vec::new();
    for (colour, way) in RUMOR_STRATEGIES.into_iter().filter(|way| !way.contains("coin")).enumerate() {
        let points = rows
            .iter()
            .filter(|row| {
                row.param_equals("way", way)
                    && row.param_equals("trouble", "none")
                    && row.param_equals("metric", "last_ms")
            })
            .filter(|row| row.numeric_param("nodes") == 128.0);
        let points = points.map(|row| (row.numeric_param("loss"), row.measured)).collect();
        series.push(Series::new(way, colour, SeriesStyle::Line, points));
    }
    Figure {
        title: "One write to the last of 128 nodes".to_owned(),
        x: Axis::linear("share of messages lost"),
        y: Axis::log("milliseconds"),
        series,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_reaches_all_at_once_and_chance_does_not() {
        let lab = Lab { runs: Some(10), ..Lab::default() };
        let last = |way| {
            let rows = measure_scenario(
                &lab,
                RumorScenario {
                    strategy: way,
                    node_count: 64,
                    loss_rate: 0.0,
                    disturbance: Disturbance::None,
                },
            );
            rows.into_iter()
                .find(|row| row.param_equals("metric", "last_ms"))
                .expect("it is measured")
                .measured
        };
        assert!(last("ring") < 60.0);
        assert!(last("blind-counter-4") > 200.0);
        assert!(last("off") > 2_000.0);
    }
}
