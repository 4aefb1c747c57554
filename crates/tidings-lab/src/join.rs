//! How soon newcomers are known, and know all other nodes, in the full protocol.

use tidings_core::{Gossiper, MemberState, Moment};

use crate::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::full_protocol::{self, GOSSIP_INTERVAL};
use crate::rng::{LabRng, Probability};
use crate::runner::Lab;
use crate::sample::Sample;
use tidings_world::{NodeIndex, Simulation};

/// How a newcomer joined, in intervals from its start.
struct JoinTimes {
    /// Until all other nodes knew the newcomer.
    known_by_all_intervals: f64,
    /// Until the newcomer took all of them for live.
    knows_all_intervals: f64,
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_single_join(lab);
    rows.extend(measure_simultaneous_start(lab));
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Join, rows, figures }
}

fn result_row(nodes: usize, what: &str, metric: &str, measured: f64) -> Row {
    let params = vec![("nodes", nodes.into()), ("start", what.into()), ("metric", metric.into())];
    Row::new(Experiment::Join, params, measured)
}

fn measure_single_join(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for nodes in [10, 30, 100, 300] {
        let what = format!("join, a newcomer among {nodes}");
        let runs = (6_000 / nodes).clamp(20, 100);
        let joined = lab.measure_runs(&what, runs, |chance| simulate_single_join(nodes, chance));
        let known = Sample::new(joined.iter().map(|joined| joined.known_by_all_intervals));
        let knows = Sample::new(joined.iter().map(|joined| joined.knows_all_intervals));
        // News of a newcomer spreads like any other, once it has asked whether its name is free.
        let spread = model_spread_intervals(lab, nodes);
        rows.extend([
            result_row(nodes, "newcomer", "known_by_all_intervals", known.mean())
                .with_expected(NAME_CHECK_INTERVALS + spread)
                .within(spread, (NAME_CHECK_INTERVALS + spread) * 1.25),
            result_row(nodes, "newcomer", "known_by_all_p99", known.percentile(99)),
            result_row(nodes, "newcomer", "knows_all_intervals", knows.mean()).at_most(10.0),
        ]);
    }
    rows
}

/// For how many intervals a newcomer asks who has its name, before it takes part.
const NAME_CHECK_INTERVALS: f64 = 1.0;

/// How many intervals news takes to reach all nodes, by the model of free timers.
fn model_spread_intervals(lab: &Lab<'_>, nodes: usize) -> f64 {
    let timers = AsyncEpidemic {
        nodes,
        fanout: 1,
        exchange_timing: ExchangeTiming::Staggered,
        latency_percent_of_interval: 10,
        loss_probability: Probability::from_fraction(0.0),
    };
    let what = format!("join, the model of {nodes}");
    Sample::new(lab.measure_runs(&what, 400, |chance| timers.run(chance).time_to_last_node)).mean()
}

/// Runs the same twice, with the same chance. The first run watches the other nodes, and the second one the newcomer.
fn simulate_single_join(nodes: usize, chance: &mut LabRng) -> JoinTimes {
    let again = &mut chance.clone();
    let (mut sim, places, newcomer) = start_cluster_with_new_node(nodes, chance);
    let name = sim.name(newcomer).clone();
    let known = sim.run_until_each(&places, 120 * GOSSIP_INTERVAL, |core| {
        core.state(&name, Moment::default()).is_some()
    });
    assert_eq!(known.len(), nodes, "all know it within 120 intervals");
    let (mut sim, _, newcomer) = start_cluster_with_new_node(nodes, again);
    let knows = sim.run_until_each(&[newcomer], 120 * GOSSIP_INTERVAL, |core| sees_all_live(core, nodes + 1));
    assert_eq!(knows.len(), 1, "it knows all within 120 intervals");
    JoinTimes {
        known_by_all_intervals: known[nodes - 1].as_secs_f64(),
        knows_all_intervals: knows[0].as_secs_f64(),
    }
}

fn start_cluster_with_new_node(nodes: usize, chance: &mut LabRng) -> (Simulation, Vec<NodeIndex>, NodeIndex) {
    let (mut sim, places) =
        full_protocol::start_warm_cluster(nodes, &full_protocol::config_without_rumors(), chance);
    let seed = places[chance.gen_below(nodes)];
    let newcomer = sim.start("newcomer", full_protocol::config_without_rumors(), &[seed]);
    (sim, places, newcomer)
}

fn sees_all_live(core: &Gossiper, nodes: usize) -> bool {
    core.member_counts()[0] == (MemberState::Live, nodes)
}

fn measure_simultaneous_start(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for nodes in [10, 30, 100, 300] {
        let what = format!("join, {nodes} start at once");
        let runs = (3_000 / nodes).clamp(20, 100);
        let times =
            Sample::new(lab.measure_runs(&what, runs, |chance| simulate_simultaneous_start(nodes, chance)));
        rows.push(result_row(nodes, "all at once", "all_know_all_intervals", times.mean()).at_most(15.0));
        rows.push(result_row(nodes, "all at once", "all_know_all_p99", times.percentile(99)));
    }
    rows
}

/// How many intervals it takes until `nodes` nodes take each other for live, if all start at once and know the first
/// one alone.
fn simulate_simultaneous_start(nodes: usize, chance: &mut LabRng) -> f64 {
    let mut sim = Simulation::new(chance.next_u64());
    sim.network.latency = (GOSSIP_INTERVAL / 10, GOSSIP_INTERVAL / 10);
    let start = |number: usize| {
        sim.start(&format!("node-{number}"), full_protocol::config_without_rumors(), &[NodeIndex(0)])
    };
    let places: Vec<NodeIndex> = (0..nodes).map(start).collect();
    let times = sim.run_until_each(&places, 120 * GOSSIP_INTERVAL, |core| sees_all_live(core, nodes));
    assert_eq!(times.len(), nodes, "all know all within 120 intervals");
    times[nodes - 1].as_secs_f64()
}

fn build_figure(rows: &[Row]) -> Figure {
    let of = |metric: &str, of: fn(&Row) -> Option<f64>| {
        let rows = rows.iter().filter(|row| row.param_equals("metric", metric));
        rows.filter_map(|row| Some((row.numeric_param("nodes"), of(row)?))).collect()
    };
    Figure {
        title: "Joining, the full protocol".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("intervals T"),
        series: vec![
            Series::new(
                "a newcomer is known by all, expected",
                0,
                SeriesStyle::Line,
                of("known_by_all_intervals", |row| row.expected),
            ),
            Series::new(
                "a newcomer is known by all",
                0,
                SeriesStyle::Points,
                of("known_by_all_intervals", |row| Some(row.measured)),
            ),
            Series::new(
                "all that start at once know all",
                1,
                SeriesStyle::Points,
                of("all_know_all_intervals", |row| Some(row.measured)),
            ),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newcomers_are_known_and_know_all_soon() {
        let joined = simulate_single_join(8, &mut LabRng::new(1, "newcomer", 0));
        assert!(
            joined.known_by_all_intervals < 10.0 && joined.knows_all_intervals < 10.0,
            "{} {}",
            joined.known_by_all_intervals,
            joined.knows_all_intervals
        );
        let together = simulate_simultaneous_start(8, &mut LabRng::new(1, "together", 0));
        assert!(together > 1.0 && together < 15.0, "{together}");
    }
}
