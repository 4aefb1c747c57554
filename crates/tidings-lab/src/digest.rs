//! In how many owners two nodes differ when they gossip, and what it takes to tell these.

use crate::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::rng::{LabRng, Probability};
use crate::runner::Lab;
use crate::sample::Sample;
use crate::sketch;
use crate::sync_epidemic::{EpidemicOutcome, SyncEpidemic};
use tidings_core::Mode;

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_versioned_changes(lab);
    rows.extend(measure_versioned_heartbeats(lab));
    let (sketches, figure) = measure_sketch_overhead(lab);
    rows.extend(sketches);
    Findings { experiment: Experiment::Digest, rows, figures: vec![figure] }
}

/// If U owners change in an interval, two nodes differ in d = c U / f of them when they gossip. Here f is the fan-out,
/// and c is how many copies of each change a node is sent. This holds at any number of nodes.
fn measure_versioned_changes(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for nodes in [1_000, 10_000, 100_000] {
        let runs = (4_000_000 / nodes).clamp(40, 2_000);
        let loss = Probability::from_fraction(0.0);
        let mut add = |timing: &str, fanout: usize, expected, outcomes: Vec<EpidemicOutcome>| {
            let row = |metric: &str, measured| {
                let params = vec![
                    ("versioned", "changes".into()),
                    ("timing", timing.into()),
                    ("nodes", nodes.into()),
                    ("fanout", fanout.into()),
                ];
                Row::new(Experiment::Digest, params, measured).with_param("metric", metric)
            };
            let mean = |of: fn(&EpidemicOutcome) -> f64| Sample::new(outcomes.iter().map(of)).mean();
            let differing = mean(|outcome| outcome.differing_exchanges_per_node);
            let copies = mean(|outcome| outcome.copies_per_node);
            rows.push(row("f_d_per_u", differing).with_relative_tolerance(expected, 0.03));
            rows.push(row("f_d_per_u_over_copies", differing / copies).with_relative_tolerance(1.0, 0.01));
        };
        let epidemic = SyncEpidemic {
            mode: Mode::PushPull,
            nodes,
            fanout: 1,
            loss_probability: loss,
            initially_informed: 1,
        };
        let what = format!("digest, {nodes} nodes, synchronous rounds");
        add("sync", 1, 1.335, lab.measure_runs(&what, runs, |chance| epidemic.run(chance)));
        let cases = [(1, 0, 1.0), (1, 10, 1.12), (1, 30, 1.33), (3, 0, 1.52), (3, 10, 1.82), (3, 30, 2.19)];
        for (fanout, latency, expected) in cases {
            let timing = match (fanout, latency) {
                (1, 0) => "event".to_owned(),
                (1, _) => format!("event-0.{}T", latency / 10),
                (_, 0) => "burst".to_owned(),
                (_, _) => format!("burst-0.{}T", latency / 10),
            };
            let timers = AsyncEpidemic {
                nodes,
                fanout,
                exchange_timing: ExchangeTiming::Burst,
                latency_percent_of_interval: latency,
                loss_probability: loss,
            };
            let what = format!("digest, {nodes} nodes, {timing}");
            add(&timing, fanout, expected, lab.measure_runs(&what, runs, |chance| timers.run(chance)));
        }
    }
    rows
}

/// If versions count heartbeats, every owner changes in every interval, and two nodes differ in most owners. That is
/// why Tidings keeps signs of life out of versions.
fn measure_versioned_heartbeats(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (fanout, expected, low, high) in [(1, 0.65, 0.60, 0.70), (3, 0.32, 0.29, 0.35)] {
        for nodes in [100, 300, 1_000] {
            let what = format!("digest, {nodes} nodes, heartbeats, fan-out {fanout}");
            let shares = lab.measure_runs(&what, 4, |chance| differing_owner_fraction(nodes, fanout, chance));
            let params = vec![
                ("versioned", "heartbeats".into()),
                ("timing", "sync".into()),
                ("nodes", nodes.into()),
                ("fanout", fanout.into()),
            ];
            let row = Row::new(Experiment::Digest, params, Sample::new(shares).mean());
            rows.push(row.with_param("metric", "d_per_n").with_expected(expected).within(low, high));
        }
    }
    rows
}

/// In what share of all owners two nodes differ when they gossip, if each node counts its rounds in its version. The
/// exchanges of a round happen one after the other.
fn differing_owner_fraction(nodes: usize, fanout: usize, chance: &mut LabRng) -> f64 {
    const TOTAL_ROUNDS: u16 = 80;
    const WARMUP_ROUNDS: u16 = 30;
    let mut versions = vec![vec![0_u16; nodes]; nodes];
    let mut differing = 0;
    let mut all = 0;
    for round in 1..=TOTAL_ROUNDS {
        for (node, versions) in versions.iter_mut().enumerate() {
            versions[node] = round;
        }
        for node in 0..nodes {
            for _ in 0..fanout {
                let other = chance.gen_index_excluding(node, nodes);
                let [one, other] = versions.get_disjoint_mut([node, other]).expect("two nodes");
                if round > WARMUP_ROUNDS {
                    differing += one.iter().zip(&*other).filter(|(one, other)| one != other).count();
                    all += nodes;
                }
                for (one, other) in one.iter_mut().zip(other) {
                    let newest = (*one).max(*other);
                    *one = newest;
                    *other = newest;
                }
            }
        }
    }
    differing as f64 / all as f64
}

/// How many symbols of a rateless sketch it takes to tell a difference, for each element of it.
fn measure_sketch_overhead(lab: &Lab<'_>) -> (Vec<Row>, Figure) {
    let expected = [(1, 1.0), (4, 1.78), (16, 1.65), (64, 1.49), (256, 1.40), (1_024, 1.38), (16_384, 1.35)];
    let mut rows = Vec::new();
    for (elements, expected) in expected {
        let runs = (2_000_000 / elements).clamp(40, 20_000);
        let what = format!("digest, sketch of {elements}");
        let symbols =
            lab.measure_runs(&what, runs, |chance| sketch::symbols_needed_to_decode(elements, chance) as f64);
        let overhead = Sample::new(symbols).mean() / elements as f64;
        let params = vec![("elements", elements.into()), ("metric", "symbols_per_element".into())];
        rows.push(Row::new(Experiment::Digest, params, overhead).with_relative_tolerance(expected, 0.03));
    }
    let of = |of: fn(&Row) -> Option<f64>| {
        rows.iter().filter_map(|row| Some((row.numeric_param("elements"), of(row)?))).collect()
    };
    let figure = Figure {
        title: "What a rateless sketch costs".to_owned(),
        x: Axis::log("elements of the difference"),
        y: Axis::linear("symbols per element"),
        series: vec![
            Series::new("expected", 0, SeriesStyle::Line, of(|row| row.expected)),
            Series::new("measured", 0, SeriesStyle::Points, of(|row| Some(row.measured))),
        ],
    };
    (rows, figure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_in_versions_make_most_owners_differ() {
        let share = |fanout| differing_owner_fraction(100, fanout, &mut LabRng::new(1, "heartbeats", 0));
        assert!((0.60..0.70).contains(&share(1)), "{}", share(1));
        assert!((0.29..0.35).contains(&share(3)), "{}", share(3));
    }

    #[test]
    fn sketches_cost_what_the_paper_says() {
        let (rows, _) = measure_sketch_overhead(&Lab { runs: Some(60), ..Lab::default() });
        for row in rows.iter().filter(|row| row.numeric_param("elements") >= 64.0) {
            let expected = row.expected.expect("a figure");
            assert!((row.measured / expected - 1.0).abs() < 0.06, "{row:?}");
        }
    }
}
