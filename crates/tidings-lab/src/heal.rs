//! How soon all nodes agree again: after a share of them knew something already, and after a partition.

use tidings_core::{Config, MemberState, Mode};

use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::full_protocol::{self, GOSSIP_INTERVAL};
use crate::rng::{LabRng, Probability};
use crate::runner::Lab;
use crate::sample::Sample;
use crate::sync_epidemic::SyncEpidemic;

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_partially_informed_start(lab);
    let figure = build_figure(&rows);
    rows.extend(measure_partitions(lab));
    Findings { experiment: Experiment::Heal, rows, figures: vec![figure] }
}

/// How long a value takes from a share of the nodes to all of them, by synchronous push-pull.
fn measure_partially_informed_start(lab: &Lab<'_>) -> Vec<Row> {
    const EXPECTED_ROUNDS_BY_INFORMED_FRACTION: [(f64, [f64; 3]); 3] =
        [(0.5, [2.6, 3.1, 3.3]), (0.1, [4.3, 5.0, 5.1]), (0.01, [6.6, 7.0, 7.1])];
    // With three calls in a round, the three shares take two, three and four rounds, nearly every time.
    const EXPECTED_ROUNDS_WITH_FANOUT_3: [f64; 3] = [2.0, 3.0, 4.0];
    let mut rows = Vec::new();
    for ((share, expected), of_three) in
        EXPECTED_ROUNDS_BY_INFORMED_FRACTION.into_iter().zip(EXPECTED_ROUNDS_WITH_FANOUT_3)
    {
        for (nodes, expected) in [100, 1_000, 10_000].into_iter().zip(expected) {
            for (fanout, expected, margin) in [(1, expected, 0.2), (3, of_three, 0.4)] {
                #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of few")]
                let informed = (share * nodes as f64).round() as usize;
                let epidemic = SyncEpidemic {
                    mode: Mode::PushPull,
                    nodes,
                    fanout,
                    loss_probability: Probability::from_fraction(0.0),
                    initially_informed: informed,
                };
                let what = format!("heal, {informed} of {nodes} know, fan-out {fanout}");
                let runs = (20_000_000 / nodes).clamp(40, 4_000);
                let rounds = Sample::new(
                    lab.measure_runs(&what, runs, |chance| epidemic.run(chance).time_to_last_node),
                )
                .mean();
                let params = vec![
                    ("model", "sync".into()),
                    ("nodes", nodes.into()),
                    ("fanout", fanout.into()),
                    ("informed", share.into()),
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

/// How long it took to heal a partition, in intervals after its end.
struct HealTimes {
    /// Until all nodes held the same.
    intervals_to_converge: f64,
    /// Until all nodes took each other for live.
    intervals_to_all_live: f64,
}

fn measure_partitions(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for nodes in [10, 40] {
        for (fanout, expected) in [(1, 5.0), (3, 3.0)] {
            let what = format!("heal, the full protocol, {nodes} nodes, fan-out {fanout}");
            let healed = lab.measure_runs(&what, 40, |chance| simulate_partition(nodes, fanout, chance));
            let row = |metric: &str, measured| {
                let params =
                    vec![("model", "protocol".into()), ("nodes", nodes.into()), ("fanout", fanout.into())];
                Row::new(Experiment::Heal, params, measured).with_param("metric", metric)
            };
            let equal = Sample::new(healed.iter().map(|healed| healed.intervals_to_converge));
            let live = Sample::new(healed.iter().map(|healed| healed.intervals_to_all_live));
            rows.extend([
                row("intervals_to_equal", equal.mean()).with_expected(expected).at_most(expected),
                row("intervals_to_equal_p99", equal.percentile(99)),
                row("intervals_to_all_live", live.mean()),
            ]);
        }
    }
    rows
}

/// Parts a cluster into halves for sixty intervals, in which every owner writes.
fn simulate_partition(nodes: usize, fanout: usize, chance: &mut LabRng) -> HealTimes {
    let (mut sim, places) =
        full_protocol::start_warm_cluster(nodes, &Config { fanout, ..Config::new("lab") }, chance);
    let (one, other) = places.split_at(nodes / 2);
    sim.network.partition(one, other);
    sim.run(30 * GOSSIP_INTERVAL);
    for &place in &places {
        sim.set(place, "key", "value");
    }
    sim.run(30 * GOSSIP_INTERVAL);
    sim.network.heal();
    let from = sim.now();
    let equal = sim
        .run_until(600 * GOSSIP_INTERVAL, |sim| sim.has_converged())
        .expect("all have the same in the end");
    let all_live = |core: &tidings_core::Gossiper| core.member_counts()[0] == (MemberState::Live, nodes);
    let live = sim.run_until_each(&places, 600 * GOSSIP_INTERVAL, all_live);
    assert_eq!(live.len(), nodes, "all believe that all run in the end");
    let since = |took: std::time::Duration| took.as_secs_f64();
    HealTimes { intervals_to_converge: since(equal), intervals_to_all_live: (sim.now() - from).as_secs_f64() }
}

fn build_figure(rows: &[Row]) -> Figure {
    let mut series = Vec::new();
    for (colour, share) in [0.5, 0.1, 0.01].into_iter().enumerate() {
        let of = |of: fn(&Row) -> Option<f64>| -> Vec<(f64, f64)> {
            rows.iter()
                .filter(|row| row.numeric_param("informed") == share && row.numeric_param("fanout") == 1.0)
                .filter_map(|row| Some((row.numeric_param("nodes"), of(row)?)))
                .collect()
        };
        let name = format!("{} % know at the beginning", share * 100.0);
        series.push(Series::new(
            format!("{name}, expected"),
            colour,
            SeriesStyle::Line,
            of(|row| row.expected),
        ));
        series.push(Series::new(name, colour, SeriesStyle::Points, of(|row| Some(row.measured))));
    }
    Figure {
        title: "Synchronous rounds from a share that knows to all".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("rounds"),
        series,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_who_lack_it_soon_have_it() {
        let rows = measure_partially_informed_start(&Lab { runs: Some(300), ..Lab::default() });
        let wrong: Vec<_> = rows.iter().filter(|row| !row.is_accepted()).collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn halves_that_were_parted_find_each_other() {
        let healed = simulate_partition(6, 1, &mut LabRng::new(1, "halves", 0));
        assert!(
            healed.intervals_to_converge <= healed.intervals_to_all_live
                && healed.intervals_to_all_live < 60.0,
            "{} {}",
            healed.intervals_to_converge,
            healed.intervals_to_all_live
        );
    }
}
