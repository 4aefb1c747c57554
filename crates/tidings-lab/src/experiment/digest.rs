//! The `digest` experiment: how many digest entries differ between two gossiping nodes, and the cost of
//! finding them with a sketch.
//!
//! It compares versions that count only writes, as in Tidings, with versions that also count heartbeats, as
//! in Cassandra. It then measures the overhead of the rateless invertible Bloom lookup table that
//! `rateless_iblt.rs` models.

use tidings_core::Mode;

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::models::rateless_iblt;
use crate::models::rng::{LabRng, Probability};
use crate::models::sync_epidemic::{EpidemicOutcome, SyncEpidemic};
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;

/// Runs the `digest` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_differences_from_writes(lab);
    rows.extend(measure_differences_from_heartbeats(lab));
    let (sketch_rows, figure) = measure_iblt_symbol_overhead(lab);
    rows.extend(sketch_rows);
    Findings { experiment: Experiment::Digest, rows, figures: vec![figure] }
}

/// Checks the formula d = c U / f for the number of digest entries in which two gossiping nodes differ.
///
/// U is the number of owners that change per interval, f is the fan-out, and c is the number of copies of
/// each change that a node is sent. The formula holds at any cluster size.
fn measure_differences_from_writes(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for node_count in [1_000, 10_000, 100_000] {
        let runs = (4_000_000 / node_count).clamp(40, 2_000);
        let no_loss = Probability::from_fraction(0.0);
        let mut add_rows = |timing: &str, fanout: usize, expected, outcomes: Vec<EpidemicOutcome>| {
            let row = |metric: &str, measured| {
                let params = vec![
                    ("versioned", "changes".into()),
                    ("timing", timing.into()),
                    ("nodes", node_count.into()),
                    ("fanout", fanout.into()),
                ];
                Row::new(Experiment::Digest, params, measured).with_param("metric", metric)
            };
            let mean = |metric: fn(&EpidemicOutcome) -> f64| Sample::new(outcomes.iter().map(metric)).mean();
            let differing_exchanges = mean(|outcome| outcome.informed_uninformed_exchanges_per_node);
            let copies = mean(|outcome| outcome.copies_per_node);
            rows.push(row("f_d_per_u", differing_exchanges).with_relative_tolerance(expected, 0.03));
            rows.push(
                row("f_d_per_u_over_copies", differing_exchanges / copies).with_relative_tolerance(1.0, 0.01),
            );
        };
        let epidemic = SyncEpidemic {
            mode: Mode::PushPull,
            nodes: node_count,
            fanout: 1,
            loss_probability: no_loss,
            initially_informed_count: 1,
        };
        let label = format!("digest, {node_count} nodes, synchronous rounds");
        add_rows("sync", 1, 1.335, lab.collect_parallel_runs(&label, runs, |rng| epidemic.run(rng)));
        let cases = [(1, 0, 1.0), (1, 10, 1.12), (1, 30, 1.33), (3, 0, 1.52), (3, 10, 1.82), (3, 30, 2.19)];
        for (fanout, latency_percent, expected) in cases {
            let timing = match (fanout, latency_percent) {
                (1, 0) => "event".to_owned(),
                (1, _) => format!("event-0.{}T", latency_percent / 10),
                (_, 0) => "burst".to_owned(),
                (_, _) => format!("burst-0.{}T", latency_percent / 10),
            };
            let model = AsyncEpidemic {
                nodes: node_count,
                fanout,
                exchange_timing: ExchangeTiming::Burst,
                latency_percent_of_interval: latency_percent,
                loss_probability: no_loss,
            };
            let label = format!("digest, {node_count} nodes, {timing}");
            add_rows(
                &timing,
                fanout,
                expected,
                lab.collect_parallel_runs(&label, runs, |rng| model.run(rng)),
            );
        }
    }
    rows
}

/// Measures the fraction of digest entries that differ when versions also count heartbeats.
///
/// Every owner then changes in every interval, so two nodes differ in most entries. This is why Tidings keeps
/// liveness information out of its versions.
fn measure_differences_from_heartbeats(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (fanout, expected, low, high) in [(1, 0.65, 0.60, 0.70), (3, 0.32, 0.29, 0.35)] {
        for node_count in [100, 300, 1_000] {
            let label = format!("digest, {node_count} nodes, heartbeats, fan-out {fanout}");
            let differing_fractions =
                lab.collect_parallel_runs(&label, 4, |rng| differing_owner_fraction(node_count, fanout, rng));
            let params = vec![
                ("versioned", "heartbeats".into()),
                ("timing", "sync".into()),
                ("nodes", node_count.into()),
                ("fanout", fanout.into()),
            ];
            let row = Row::new(Experiment::Digest, params, Sample::new(differing_fractions).mean());
            rows.push(row.with_param("metric", "d_per_n").with_expected(expected).within(low, high));
        }
    }
    rows
}

/// Returns the mean fraction of owners whose versions differ between two gossiping nodes, when each node
/// increments its own version every round. The exchanges of a round run sequentially.
fn differing_owner_fraction(node_count: usize, fanout: usize, rng: &mut LabRng) -> f64 {
    const TOTAL_ROUNDS: u16 = 80;
    const WARMUP_ROUNDS: u16 = 30;
    let mut versions_by_node = vec![vec![0_u16; node_count]; node_count];
    let mut differing_entries = 0;
    let mut compared_entries = 0;
    for round in 1..=TOTAL_ROUNDS {
        for (node, known_versions) in versions_by_node.iter_mut().enumerate() {
            known_versions[node] = round;
        }
        for node in 0..node_count {
            for _ in 0..fanout {
                let peer = rng.gen_index_excluding(node, node_count);
                let [node_versions, peer_versions] =
                    versions_by_node.get_disjoint_mut([node, peer]).expect("two nodes");
                if round > WARMUP_ROUNDS {
                    differing_entries += node_versions
                        .iter()
                        .zip(&*peer_versions)
                        .filter(|(node_version, peer_version)| node_version != peer_version)
                        .count();
                    compared_entries += node_count;
                }
                for (node_version, peer_version) in node_versions.iter_mut().zip(peer_versions) {
                    let newest = (*node_version).max(*peer_version);
                    *node_version = newest;
                    *peer_version = newest;
                }
            }
        }
    }
    differing_entries as f64 / compared_entries as f64
}

/// Measures how many coded symbols a rateless invertible Bloom lookup table (IBLT) needs to decode a set
/// difference, per element of the difference.
fn measure_iblt_symbol_overhead(lab: &Lab<'_>) -> (Vec<Row>, Figure) {
    let expected_overheads =
        [(1, 1.0), (4, 1.78), (16, 1.65), (64, 1.49), (256, 1.40), (1_024, 1.38), (16_384, 1.35)];
    let mut rows = Vec::new();
    for (element_count, expected) in expected_overheads {
        let runs = (2_000_000 / element_count).clamp(40, 20_000);
        let label = format!("digest, sketch of {element_count}");
        let symbol_counts = lab.collect_parallel_runs(&label, runs, |rng| {
            rateless_iblt::symbols_needed_to_decode(element_count, rng) as f64
        });
        let overhead = Sample::new(symbol_counts).mean() / element_count as f64;
        let params = vec![("elements", element_count.into()), ("metric", "symbols_per_element".into())];
        rows.push(Row::new(Experiment::Digest, params, overhead).with_relative_tolerance(expected, 0.03));
    }
    let points = |y_value: fn(&Row) -> Option<f64>| {
        rows.iter().filter_map(|row| Some((row.numeric_param("elements"), y_value(row)?))).collect()
    };
    let figure = Figure {
        title: "Size of a rateless sketch by size of the difference".to_owned(),
        x: Axis::log("differing elements"),
        y: Axis::linear("symbols per element"),
        series: vec![
            Series::new("expected", 0, SeriesStyle::Line, points(|row| row.expected)),
            Series::new("measured", 0, SeriesStyle::Points, points(|row| Some(row.measured))),
        ],
    };
    (rows, figure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versioned_heartbeats_make_many_digest_entries_differ() {
        let differing_fraction =
            |fanout| differing_owner_fraction(100, fanout, &mut LabRng::new(1, "heartbeats", 0));
        assert!((0.60..0.70).contains(&differing_fraction(1)), "{}", differing_fraction(1));
        assert!((0.29..0.35).contains(&differing_fraction(3)), "{}", differing_fraction(3));
    }

    #[test]
    fn sketch_overhead_matches_the_published_values() {
        let (rows, _) = measure_iblt_symbol_overhead(&Lab { runs: Some(60), ..Lab::default() });
        for row in rows.iter().filter(|row| row.numeric_param("elements") >= 64.0) {
            let expected = row.expected.expect("a figure");
            assert!((row.measured / expected - 1.0).abs() < 0.06, "{row:?}");
        }
    }
}
