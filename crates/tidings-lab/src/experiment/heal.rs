//! The `heal` experiment: how quickly a cluster converges when only some of its nodes have an update.
//!
//! A synchronous push-pull model starts with a fraction of the nodes already informed. The full protocol is
//! then measured after a partition into two halves has healed.

use tidings_core::{Config, MemberState, Mode};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::rng::{LabRng, Probability};
use crate::models::sync_epidemic::SyncEpidemic;
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::{self, GOSSIP_INTERVAL};

/// Runs the `heal` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_spread_from_informed_fraction(lab);
    let figure = build_figure(&rows);
    rows.extend(measure_partition_recovery(lab));
    Findings { experiment: Experiment::Heal, rows, figures: vec![figure] }
}

/// Measures how many rounds of synchronous push-pull spread a value to all nodes when a fraction of them
/// already knows it.
fn measure_spread_from_informed_fraction(lab: &Lab<'_>) -> Vec<Row> {
    const EXPECTED_ROUNDS_BY_INFORMED_FRACTION: [(f64, [f64; 3]); 3] =
        [(0.5, [2.6, 3.1, 3.3]), (0.1, [4.3, 5.0, 5.1]), (0.01, [6.6, 7.0, 7.1])];
    // With a fan-out of three, the three fractions almost always take two, three and four rounds.
    const EXPECTED_ROUNDS_WITH_FANOUT_3: [f64; 3] = [2.0, 3.0, 4.0];
    let mut rows = Vec::new();
    for ((informed_fraction, expected_by_size), expected_with_fanout_3) in
        EXPECTED_ROUNDS_BY_INFORMED_FRACTION.into_iter().zip(EXPECTED_ROUNDS_WITH_FANOUT_3)
    {
        for (node_count, expected) in [100, 1_000, 10_000].into_iter().zip(expected_by_size) {
            for (fanout, expected, margin) in [(1, expected, 0.2), (3, expected_with_fanout_3, 0.4)] {
                #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of few")]
                let informed_count = (informed_fraction * node_count as f64).round() as usize;
                let epidemic = SyncEpidemic {
                    mode: Mode::PushPull,
                    nodes: node_count,
                    fanout,
                    loss_probability: Probability::from_fraction(0.0),
                    initially_informed_count: informed_count,
                };
                let label = format!("heal, {informed_count} of {node_count} know, fan-out {fanout}");
                let runs = (20_000_000 / node_count).clamp(40, 4_000);
                let rounds = Sample::new(
                    lab.collect_parallel_runs(&label, runs, |rng| epidemic.run(rng).time_to_last_node),
                )
                .mean();
                let params = vec![
                    ("model", "sync".into()),
                    ("nodes", node_count.into()),
                    ("fanout", fanout.into()),
                    ("informed", informed_fraction.into()),
                    ("metric", "rounds".into()),
                ];
                rows.push(
                    Row::new(Experiment::Heal, params, rounds).with_absolute_tolerance(expected, margin),
                );
            }
        }
    }
    rows
}

/// The recovery times after a partition, in gossip intervals since the network healed.
struct PartitionRecoveryTimes {
    /// The time until all nodes held the same state.
    intervals_to_converge: f64,
    /// The time until every node considered every other node live.
    intervals_to_all_live: f64,
}

fn measure_partition_recovery(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for node_count in [10, 40] {
        for (fanout, expected) in [(1, 5.0), (3, 3.0)] {
            let label = format!("heal, the full protocol, {node_count} nodes, fan-out {fanout}");
            let heal_times =
                lab.collect_parallel_runs(&label, 40, |rng| simulate_partition(node_count, fanout, rng));
            let row = |metric: &str, measured| {
                let params = vec![
                    ("model", "protocol".into()),
                    ("nodes", node_count.into()),
                    ("fanout", fanout.into()),
                ];
                Row::new(Experiment::Heal, params, measured).with_param("metric", metric)
            };
            let converged = Sample::new(heal_times.iter().map(|times| times.intervals_to_converge));
            let all_live = Sample::new(heal_times.iter().map(|times| times.intervals_to_all_live));
            rows.extend([
                row("intervals_to_equal", converged.mean()).with_expected(expected).at_most(expected),
                row("intervals_to_equal_p99", converged.percentile(99)),
                row("intervals_to_all_live", all_live.mean()),
            ]);
        }
    }
    rows
}

/// Partitions a cluster into two halves for 60 gossip intervals, during which every node writes a key. Then
/// heals the network and measures the recovery.
fn simulate_partition(node_count: usize, fanout: usize, rng: &mut LabRng) -> PartitionRecoveryTimes {
    let (mut sim, nodes) =
        sim_cluster_setup::start_converged_cluster(node_count, &Config { fanout, ..Config::new("lab") }, rng);
    let (first_half, second_half) = nodes.split_at(node_count / 2);
    sim.network.partition(first_half, second_half);
    sim.run(30 * GOSSIP_INTERVAL);
    for &node in &nodes {
        sim.set(node, "key", "value");
    }
    sim.run(30 * GOSSIP_INTERVAL);
    sim.network.heal();
    let healed_at = sim.now();
    let time_to_converge = sim
        .run_until(600 * GOSSIP_INTERVAL, |sim| sim.has_converged())
        .expect("all have the same in the end");
    let sees_all_live =
        |core: &tidings_core::Gossiper| core.member_counts()[0] == (MemberState::Live, node_count);
    let all_live_times = sim.run_until_each(&nodes, 600 * GOSSIP_INTERVAL, sees_all_live);
    assert_eq!(all_live_times.len(), node_count, "all believe that all run in the end");
    PartitionRecoveryTimes {
        intervals_to_converge: time_to_converge.as_secs_f64(),
        intervals_to_all_live: (sim.now() - healed_at).as_secs_f64(),
    }
}

fn build_figure(rows: &[Row]) -> Figure {
    let mut series = Vec::new();
    for (colour, informed_fraction) in [0.5, 0.1, 0.01].into_iter().enumerate() {
        let points = |y_value: fn(&Row) -> Option<f64>| -> Vec<(f64, f64)> {
            rows.iter()
                .filter(|row| {
                    row.numeric_param("informed") == informed_fraction && row.numeric_param("fanout") == 1.0
                })
                .filter_map(|row| Some((row.numeric_param("nodes"), y_value(row)?)))
                .collect()
        };
        let name = format!("{} % start with the update", informed_fraction * 100.0);
        series.push(Series::new(
            format!("{name}, expected"),
            colour,
            SeriesStyle::Line,
            points(|row| row.expected),
        ));
        series.push(Series::new(name, colour, SeriesStyle::Points, points(|row| Some(row.measured))));
    }
    Figure {
        title: "Synchronous rounds until all nodes have an update".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("rounds"),
        series,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partly_informed_cluster_converges_in_the_expected_rounds() {
        let rows = measure_spread_from_informed_fraction(&Lab { runs: Some(300), ..Lab::default() });
        let rejected_rows: Vec<_> = rows.iter().filter(|row| !row.is_accepted()).collect();
        assert!(rejected_rows.is_empty(), "{rejected_rows:#?}");
    }

    #[test]
    fn cluster_converges_after_a_partition_heals() {
        let times = simulate_partition(6, 1, &mut LabRng::new(1, "halves", 0));
        assert!(
            times.intervals_to_converge <= times.intervals_to_all_live && times.intervals_to_all_live < 60.0,
            "{} {}",
            times.intervals_to_converge,
            times.intervals_to_all_live
        );
    }
}
