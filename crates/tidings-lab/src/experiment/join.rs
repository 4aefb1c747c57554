//! The `join` experiment: how quickly joining nodes and the cluster learn of each other in the full protocol.
//!
//! It measures one node joining a running cluster, and all nodes starting at once with a single seed. Rumors
//! are disabled, so the first result is comparable with the [`AsyncEpidemic`] model.

use tidings_core::{Gossiper, MemberState, Moment};
use tidings_world::{NodeIndex, Simulation};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::models::rng::{LabRng, Probability};
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::{self, GOSSIP_INTERVAL};

/// The times that one node took to join a cluster, in gossip intervals since the node started.
struct JoinTimes {
    /// The time until every existing node knew the new node.
    intervals_until_known_by_all: f64,
    /// The time until the new node considered all existing nodes live.
    intervals_to_full_membership: f64,
}

/// Runs the `join` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_single_join(lab);
    rows.extend(measure_simultaneous_start(lab));
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Join, rows, figures }
}

fn result_row(node_count: usize, scenario: &str, metric: &str, measured: f64) -> Row {
    let params = vec![("nodes", node_count.into()), ("start", scenario.into()), ("metric", metric.into())];
    Row::new(Experiment::Join, params, measured)
}

fn measure_single_join(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for node_count in [10, 30, 100, 300] {
        let label = format!("join, a newcomer among {node_count}");
        let runs = (6_000 / node_count).clamp(20, 100);
        let join_times = lab.collect_parallel_runs(&label, runs, |rng| simulate_single_join(node_count, rng));
        let known_by_all = Sample::new(join_times.iter().map(|times| times.intervals_until_known_by_all));
        let knows_all = Sample::new(join_times.iter().map(|times| times.intervals_to_full_membership));
        // Once a new node has checked that its name is free, its membership spreads like any other update.
        let spread_intervals = predict_spread_intervals(lab, node_count);
        rows.extend([
            result_row(node_count, "newcomer", "known_by_all_intervals", known_by_all.mean())
                .with_expected(NAME_CONFLICT_CHECK_INTERVALS + spread_intervals)
                .within(spread_intervals, (NAME_CONFLICT_CHECK_INTERVALS + spread_intervals) * 1.25),
            result_row(node_count, "newcomer", "known_by_all_p99", known_by_all.percentile(99)),
            result_row(node_count, "newcomer", "knows_all_intervals", knows_all.mean()).at_most(10.0),
        ]);
    }
    rows
}

/// The time that a new node spends checking that no other node has its name, before it joins the gossip.
/// Measured in gossip intervals.
const NAME_CONFLICT_CHECK_INTERVALS: f64 = 1.0;

/// Returns the mean number of gossip intervals that an update takes to reach all nodes in the
/// [`AsyncEpidemic`] model.
fn predict_spread_intervals(lab: &Lab<'_>, node_count: usize) -> f64 {
    let model = AsyncEpidemic {
        nodes: node_count,
        fanout: 1,
        exchange_timing: ExchangeTiming::Staggered,
        latency_percent_of_interval: 10,
        loss_probability: Probability::from_fraction(0.0),
    };
    let label = format!("join, the model of {node_count}");
    Sample::new(lab.collect_parallel_runs(&label, 400, |rng| model.run(rng).time_to_last_node)).mean()
}

/// Measures one node joining a cluster of `node_count` nodes.
///
/// The same simulation runs twice with the same random numbers: once to watch the existing nodes, and once to
/// watch the new node.
fn simulate_single_join(node_count: usize, rng: &mut LabRng) -> JoinTimes {
    let replay_rng = &mut rng.clone();
    let (mut sim, nodes, new_node) = start_cluster_with_new_node(node_count, rng);
    let new_node_name = sim.name(new_node).clone();
    let known_by_all_times = sim.run_until_each(&nodes, 120 * GOSSIP_INTERVAL, |core| {
        core.state(&new_node_name, Moment::default()).is_some()
    });
    assert_eq!(known_by_all_times.len(), node_count, "all know it within 120 intervals");
    let (mut sim, _, new_node) = start_cluster_with_new_node(node_count, replay_rng);
    let knows_all_times =
        sim.run_until_each(&[new_node], 120 * GOSSIP_INTERVAL, |core| sees_all_live(core, node_count + 1));
    assert_eq!(knows_all_times.len(), 1, "it knows all within 120 intervals");
    JoinTimes {
        intervals_until_known_by_all: known_by_all_times[node_count - 1].as_secs_f64(),
        intervals_to_full_membership: knows_all_times[0].as_secs_f64(),
    }
}

fn start_cluster_with_new_node(
    node_count: usize,
    rng: &mut LabRng,
) -> (Simulation, Vec<NodeIndex>, NodeIndex) {
    let (mut sim, nodes) = sim_cluster_setup::start_converged_cluster(
        node_count,
        &sim_cluster_setup::config_without_rumors(),
        rng,
    );
    let seed = nodes[rng.gen_below(node_count)];
    let new_node = sim.start("newcomer", sim.core(seed).config().clone(), &[seed]);
    (sim, nodes, new_node)
}

fn sees_all_live(core: &Gossiper, node_count: usize) -> bool {
    core.member_counts()[0] == (MemberState::Live, node_count)
}

fn measure_simultaneous_start(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for node_count in [10, 30, 100, 300] {
        let label = format!("join, {node_count} start at once");
        let runs = (3_000 / node_count).clamp(20, 100);
        let times = Sample::new(
            lab.collect_parallel_runs(&label, runs, |rng| simulate_simultaneous_start(node_count, rng)),
        );
        rows.push(
            result_row(node_count, "all at once", "all_know_all_intervals", times.mean()).at_most(15.0),
        );
        rows.push(result_row(node_count, "all at once", "all_know_all_p99", times.percentile(99)));
    }
    rows
}

/// Starts `node_count` nodes at once with the first node as their only seed. Returns the number of gossip
/// intervals until every node considers all others live.
fn simulate_simultaneous_start(node_count: usize, rng: &mut LabRng) -> f64 {
    let mut sim = Simulation::new(rng.next_u64());
    sim.network.latency = (GOSSIP_INTERVAL / 10, GOSSIP_INTERVAL / 10);
    let start_node = |index: usize| {
        sim.start(&format!("node-{index}"), sim_cluster_setup::config_without_rumors(), &[NodeIndex(0)])
    };
    let nodes: Vec<NodeIndex> = (0..node_count).map(start_node).collect();
    let times = sim.run_until_each(&nodes, 120 * GOSSIP_INTERVAL, |core| sees_all_live(core, node_count));
    assert_eq!(times.len(), node_count, "all know all within 120 intervals");
    times[node_count - 1].as_secs_f64()
}

fn build_figure(rows: &[Row]) -> Figure {
    let points = |metric: &str, y_value: fn(&Row) -> Option<f64>| {
        let rows = rows.iter().filter(|row| row.param_equals("metric", metric));
        rows.filter_map(|row| Some((row.numeric_param("nodes"), y_value(row)?))).collect()
    };
    Figure {
        title: "Time to join a Tidings cluster".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("gossip intervals"),
        series: vec![
            Series::new(
                "all nodes know the new node, expected",
                0,
                SeriesStyle::Line,
                points("known_by_all_intervals", |row| row.expected),
            ),
            Series::new(
                "all nodes know the new node",
                0,
                SeriesStyle::Points,
                points("known_by_all_intervals", |row| Some(row.measured)),
            ),
            Series::new(
                "simultaneous start: all know each other",
                1,
                SeriesStyle::Points,
                points("all_know_all_intervals", |row| Some(row.measured)),
            ),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_and_simultaneous_joins_meet_time_limits() {
        let times = simulate_single_join(8, &mut LabRng::new(1, "newcomer", 0));
        assert!(
            times.intervals_until_known_by_all < 10.0 && times.intervals_to_full_membership < 10.0,
            "{} {}",
            times.intervals_until_known_by_all,
            times.intervals_to_full_membership
        );
        let simultaneous_start_intervals = simulate_simultaneous_start(8, &mut LabRng::new(1, "together", 0));
        assert!(
            simultaneous_start_intervals > 1.0 && simultaneous_start_intervals < 15.0,
            "{simultaneous_start_intervals}"
        );
    }
}
