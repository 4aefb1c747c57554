//! How soon a crash is seen, and how often living nodes are suspected: the models of two detectors, and the full
//! protocol.

use tidings_core::{Config, Gossiper, MemberState, Moment};

use crate::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Param, Row};
use crate::full_protocol::{self, GOSSIP_INTERVAL};
use crate::rng::{LabRng, Probability};
use crate::runner::Lab;
use crate::sample::Sample;
use crate::{phi_accrual, swim_probe_model};
use tidings_world::PerMille;

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_swim_first_detection(lab);
    rows.extend(measure_swim_false_suspicions(lab));
    let (phi, figure) = measure_phi_accrual(lab);
    rows.extend(phi);
    rows.extend(measure_protocol_crashes(lab));
    Findings { experiment: Experiment::Detect, rows, figures: vec![figure] }
}

fn result_row(detector: &str, params: Vec<(&'static str, Param)>, metric: &str, measured: f64) -> Row {
    let mut all = vec![("detector", detector.into())];
    all.extend(params);
    all.push(("metric", metric.into()));
    Row::new(Experiment::Detect, all, measured)
}

fn measure_swim_first_detection(lab: &Lab<'_>) -> Vec<Row> {
    let of = |members| {
        let what = format!("detect, SWIM, {members} members");
        let periods = lab.measure_runs(&what, 20_000, |chance| {
            f64::from(swim_probe_model::simulate_first_detection_period(members, chance))
        });
        let row = result_row(
            "swim",
            vec![("nodes", members.into())],
            "first_detection_periods",
            Sample::new(periods).mean(),
        );
        // By section 3.1 of the paper, it is e / (e - 1) = 1.58 for many members, and less for eight.
        match members {
            32.. => {
                row.with_expected(swim_probe_model::expected_detection_periods(members)).within(1.45, 1.70)
            }
            _ => row.with_absolute_tolerance(swim_probe_model::expected_detection_periods(members), 0.06),
        }
    };
    [8, 32, 128, 1_000].map(of).into()
}

fn measure_swim_false_suspicions(lab: &Lab<'_>) -> Vec<Row> {
    const PROBES_PER_RUN: usize = 100_000;
    let of = |helpers: u8| {
        let what = format!("detect, SWIM, {helpers} helpers");
        let counts = lab.measure_runs(&what, 100, |chance| {
            swim_probe_model::count_false_suspicions(
                helpers.into(),
                Probability::from_fraction(0.1),
                PROBES_PER_RUN,
                chance,
            ) as f64
        });
        let share = Sample::new(counts).mean() / PROBES_PER_RUN as f64;
        let params = vec![("loss", 0.1.into()), ("helpers", usize::from(helpers).into())];
        result_row("swim", params, "false_suspicions_per_member_and_period", share).with_relative_tolerance(
            swim_probe_model::expected_false_suspicion_rate(helpers.into(), 0.1),
            0.1,
        )
    };
    [1, 3, 5].map(of).into()
}

fn measure_phi_accrual(lab: &Lab<'_>) -> (Vec<Row>, Figure) {
    let traces = lab
        .measure_runs("detect, phi accrual", 40, |chance| phi_accrual::evaluate_thresholds(200_000, chance));
    let mean = |at: usize, of: fn(&phi_accrual::DetectorQuality) -> f64| {
        Sample::new(traces.iter().map(|trace| of(&trace[at]))).mean()
    };
    let mut rows = Vec::new();
    let mut mistakes = Vec::new();
    let mut detections = Vec::new();
    // The paper's figures 8 and 9, read by eye. The trace that they are of is not available.
    let paper = [0.09, 0.05, 0.033, 0.022, 0.0125, 0.0037, 0.0025, 0.0011]
        .into_iter()
        .zip([0.26, 0.27, 0.28, 0.30, 0.36, 0.60, 1.23, 2.57]);
    for ((at, &(threshold, _)), paper) in phi_accrual::PHI_THRESHOLDS.iter().enumerate().zip(paper) {
        let params = || vec![("threshold", threshold.into())];
        mistakes.push((threshold, mean(at, |watched| watched.mistakes_per_second)));
        detections.push(mean(at, |watched| watched.detection_time_secs));
        rows.push(result_row("phi", params(), "mistakes_per_second", mistakes[at].1).with_expected(paper.0));
        rows.push(result_row("phi", params(), "detection_s", detections[at]).with_expected(paper.1));
    }
    let drop = mistakes[3].1 / mistakes[5].1;
    rows.push(result_row("phi", Vec::new(), "mistakes_at_8_over_12", drop).with_expected(5.9).at_least(4.0));
    let rise = detections[5] / detections[3];
    rows.push(
        result_row("phi", Vec::new(), "detection_at_12_over_8", rise).with_expected(2.0).within(1.0, 2.5),
    );
    let figure = Figure {
        title: "Phi accrual: mistakes by threshold".to_owned(),
        x: Axis::linear("threshold"),
        y: Axis::log("mistakes per second"),
        series: vec![
            Series::new(
                "the paper's trace",
                1,
                SeriesStyle::Line,
                rows.iter()
                    .filter(|row| row.param_equals("metric", "mistakes_per_second"))
                    .filter_map(|row| Some((row.numeric_param("threshold"), row.expected?)))
                    .collect(),
            ),
            Series::new("measured on ours", 0, SeriesStyle::Points, mistakes),
        ],
    };
    (rows, figure)
}

/// When a crash was convicted by the first and by the last of the other nodes, in intervals after the crash.
struct ConvictionTimes {
    first_observer_intervals: f64,
    last_observer_intervals: f64,
}

/// When the first observer convicts a crash, in the median. After 0.7 intervals, a node begins an exchange with the
/// crashed one. The patience takes two intervals, and half of the 0.3 between attempts is added. The last attempt fails
/// after half an interval more: that is how long nodes wait for answers that take a fifth of an interval.
const EXPECTED_FIRST_CONVICTION_INTERVALS: f64 = 0.7 + 2.0 + 0.15 + 0.5;

/// Among so few nodes, each one's own attempts have to count. That takes a little longer.
const SMALL_CLUSTER_MAX_NODES: usize = 8;

/// The full protocol, beside what its design computed for evidence from attempts, with a patience of two intervals and
/// answers that come at once. The first conviction then takes 2.9 intervals in the median, and 7.0 in one crash of a
/// hundred, at any number of nodes. Until all nodes convict the crashed one, it may take as much longer as a write
/// takes to spread.
fn measure_protocol_crashes(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (nodes, loss) in [(5, 0), (30, 0), (30, 250), (100, 0)] {
        let what = format!("detect, the full protocol, {nodes} nodes, loss {loss} in 1000");
        let convicted = lab.measure_runs(&what, 250, |chance| simulate_crash(nodes, PerMille(loss), chance));
        let first = Sample::new(convicted.iter().map(|convicted| convicted.first_observer_intervals));
        let last = Sample::new(convicted.iter().map(|convicted| convicted.last_observer_intervals));
        let spread = model_spread_intervals(lab, nodes, f64::from(loss) / 1_000.0);
        let row = |metric: &str, measured| {
            let params = vec![("nodes", nodes.into()), ("loss", (f64::from(loss) / 1_000.0).into())];
            result_row("protocol", params, metric, measured)
        };
        rows.extend([
            row("first_conviction_median_intervals", first.median())
                .with_expected(EXPECTED_FIRST_CONVICTION_INTERVALS)
                .within(
                    2.0,
                    EXPECTED_FIRST_CONVICTION_INTERVALS
                        + if nodes <= SMALL_CLUSTER_MAX_NODES { 0.6 } else { 0.4 },
                ),
            row("first_conviction_p99_intervals", first.percentile(99)).with_expected(7.0).at_most(10.0),
            row("all_convict_median_intervals", last.median()).at_most(2.9 + spread),
            row("all_convict_p99_intervals", last.percentile(99)),
        ]);
    }
    rows
}

/// How many intervals news takes to reach all nodes, by the model of free timers.
fn model_spread_intervals(lab: &Lab<'_>, nodes: usize, loss: f64) -> f64 {
    let timers = AsyncEpidemic {
        nodes,
        fanout: 1,
        exchange_timing: ExchangeTiming::Staggered,
        latency_percent_of_interval: 10,
        loss_probability: Probability::from_fraction(loss),
    };
    let what = format!("detect, the model of {nodes}, loss {loss}");
    Sample::new(lab.measure_runs(&what, 400, |chance| timers.run(chance).time_to_last_node)).mean()
}

fn simulate_crash(nodes: usize, loss: PerMille, chance: &mut LabRng) -> ConvictionTimes {
    let (mut sim, places) = full_protocol::start_warm_cluster(nodes, &Config::new("lab"), chance);
    sim.network.loss = loss;
    sim.run(10 * GOSSIP_INTERVAL);
    let victim = places[chance.gen_below(nodes)];
    sim.crash(victim);
    let name = sim.name(victim).clone();
    let others: Vec<_> = places.into_iter().filter(|&place| place != victim).collect();
    let convicts = |core: &Gossiper| {
        let state = core.state(&name, Moment::default());
        state.is_some_and(|state| state.member.standing == MemberState::Unreachable)
    };
    let times = sim.run_until_each(&others, 300 * GOSSIP_INTERVAL, convicts);
    assert_eq!(times.len(), others.len(), "all convict it within 300 intervals");
    ConvictionTimes {
        first_observer_intervals: times[0].as_secs_f64(),
        last_observer_intervals: times[times.len() - 1].as_secs_f64(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Everybody accuses the crashed node here, and only some of them count.
    #[test]
    fn all_of_a_hundred_convict_where_answers_take_long() {
        let lab = Lab { runs: Some(24), ..Lab::default() };
        let convicted =
            lab.measure_runs("detect, the full protocol, 100 nodes, loss 0 in 1000", 24, |chance| {
                simulate_crash(100, PerMille(0), chance)
            });
        let last = Sample::new(convicted.iter().map(|convicted| convicted.last_observer_intervals));
        assert!(last.percentile(100) < 13.0, "{}", last.percentile(100));
    }

    #[test]
    fn a_crash_is_seen_after_the_patience_and_before_ten_intervals() {
        let lab = Lab { runs: Some(5), ..Lab::default() };
        for convicted in lab.measure_runs("crash", 5, |chance| simulate_crash(12, PerMille(0), chance)) {
            assert!(
                convicted.first_observer_intervals >= 2.0
                    && convicted.first_observer_intervals <= convicted.last_observer_intervals,
                "{}",
                convicted.first_observer_intervals
            );
            assert!(convicted.last_observer_intervals < 10.0, "{}", convicted.last_observer_intervals);
        }
    }
}
