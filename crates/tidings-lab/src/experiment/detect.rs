//! The `detect` experiment: crash detection time and false suspicions of three failure detectors.
//!
//! It first reproduces published results with models of SWIM (Das, Gupta and Motivala 2002) and of the phi
//! accrual detector (Hayashibara et al. 2004). It then measures how long the full protocol takes to convict a
//! crashed node, that is, to mark it as unreachable.

use tidings_core::{Config, Gossiper, MemberState, Moment};
use tidings_world::PerMille;

use crate::experiment::Experiment;
use crate::findings::{Findings, Param, Row};
use crate::models::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::models::rng::{LabRng, Probability};
use crate::models::{phi_accrual, swim_probes};
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::{self, GOSSIP_INTERVAL};

/// Runs the `detect` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_swim_first_detection(lab);
    rows.extend(measure_swim_false_suspicions(lab));
    let (phi_rows, figure) = measure_phi_accrual(lab);
    rows.extend(phi_rows);
    rows.extend(measure_tidings_crash_detection(lab));
    Findings { experiment: Experiment::Detect, rows, figures: vec![figure] }
}

fn result_row(detector: &str, params: Vec<(&'static str, Param)>, metric: &str, measured: f64) -> Row {
    let mut all_params = vec![("detector", detector.into())];
    all_params.extend(params);
    all_params.push(("metric", metric.into()));
    Row::new(Experiment::Detect, all_params, measured)
}

fn measure_swim_first_detection(lab: &Lab<'_>) -> Vec<Row> {
    let row_for_size = |member_count| {
        let label = format!("detect, SWIM, {member_count} members");
        let periods = lab.collect_parallel_runs(&label, 20_000, |rng| {
            f64::from(swim_probes::simulate_first_detection_period(member_count, rng))
        });
        let row = result_row(
            "swim",
            vec![("nodes", member_count.into())],
            "first_detection_periods",
            Sample::new(periods).mean(),
        );
        // Section 3.1 of the SWIM paper gives e / (e - 1) = 1.58 periods for large groups. Eight members need
        // less.
        match member_count {
            32.. => {
                row.with_expected(swim_probes::expected_detection_periods(member_count)).within(1.45, 1.70)
            }
            _ => row.with_absolute_tolerance(swim_probes::expected_detection_periods(member_count), 0.06),
        }
    };
    [8, 32, 128, 1_000].map(row_for_size).into()
}

fn measure_swim_false_suspicions(lab: &Lab<'_>) -> Vec<Row> {
    const PROBES_PER_RUN: usize = 100_000;
    let row_for_helpers = |helper_count: u8| {
        let label = format!("detect, SWIM, {helper_count} helpers");
        let suspicion_counts = lab.collect_parallel_runs(&label, 100, |rng| {
            swim_probes::count_false_suspicions(
                helper_count.into(),
                Probability::from_fraction(0.1),
                PROBES_PER_RUN,
                rng,
            ) as f64
        });
        let false_suspicion_rate = Sample::new(suspicion_counts).mean() / PROBES_PER_RUN as f64;
        let params = vec![("loss", 0.1.into()), ("helpers", usize::from(helper_count).into())];
        result_row("swim", params, "false_suspicions_per_member_and_period", false_suspicion_rate)
            .with_relative_tolerance(
                swim_probes::expected_false_suspicion_rate(helper_count.into(), 0.1),
                0.1,
            )
    };
    [1, 3, 5].map(row_for_helpers).into()
}

fn measure_phi_accrual(lab: &Lab<'_>) -> (Vec<Row>, Figure) {
    let qualities_by_run = lab.collect_parallel_runs("detect, phi accrual", 40, |rng| {
        phi_accrual::evaluate_phi_thresholds(200_000, rng)
    });
    let mean = |threshold_index: usize, metric: fn(&phi_accrual::DetectorQuality) -> f64| {
        Sample::new(qualities_by_run.iter().map(|qualities| metric(&qualities[threshold_index]))).mean()
    };
    let mut rows = Vec::new();
    let mut mistake_rates = Vec::new();
    let mut detection_times_secs = Vec::new();
    // Mistake rates and detection times, read by eye from figures 8 and 9 of Hayashibara et al. Their
    // heartbeat trace is not available.
    let published_values = [0.09, 0.05, 0.033, 0.022, 0.0125, 0.0037, 0.0025, 0.0011]
        .into_iter()
        .zip([0.26, 0.27, 0.28, 0.30, 0.36, 0.60, 1.23, 2.57]);
    for (index, (published_mistake_rate, published_detection_secs)) in published_values.enumerate() {
        let (threshold, _) = phi_accrual::PHI_THRESHOLDS[index];
        let row =
            |metric, measured| result_row("phi", vec![("threshold", threshold.into())], metric, measured);
        let mistake_rate = mean(index, |quality| quality.false_suspicions_per_second);
        let detection_secs = mean(index, |quality| quality.detection_time_secs);
        mistake_rates.push((threshold, mistake_rate));
        detection_times_secs.push(detection_secs);
        rows.push(row("mistakes_per_second", mistake_rate).with_expected(published_mistake_rate));
        rows.push(row("detection_s", detection_secs).with_expected(published_detection_secs));
    }
    // Indices 3 and 5 are the thresholds 8 and 12.
    let mistake_rate_ratio = mistake_rates[3].1 / mistake_rates[5].1;
    rows.push(
        result_row("phi", Vec::new(), "mistakes_at_8_over_12", mistake_rate_ratio)
            .with_expected(5.9)
            .at_least(4.0),
    );
    let detection_time_ratio = detection_times_secs[5] / detection_times_secs[3];
    rows.push(
        result_row("phi", Vec::new(), "detection_at_12_over_8", detection_time_ratio)
            .with_expected(2.0)
            .within(1.0, 2.5),
    );
    let figure = Figure {
        title: "Phi accrual: false suspicions by threshold".to_owned(),
        x: Axis::linear("threshold"),
        y: Axis::log("false suspicions per second"),
        series: vec![
            Series::new(
                "published values",
                1,
                SeriesStyle::Line,
                rows.iter()
                    .filter(|row| row.param_equals("metric", "mistakes_per_second"))
                    .filter_map(|row| Some((row.numeric_param("threshold"), row.expected?)))
                    .collect(),
            ),
            Series::new("measured with a generated trace", 0, SeriesStyle::Points, mistake_rates),
        ],
    };
    (rows, figure)
}

/// The times at which the first and the last observer marked a crashed node as unreachable, in gossip
/// intervals after the crash.
struct ConvictionTimes {
    first_observer_intervals: f64,
    last_observer_intervals: f64,
}

/// The expected median time from a crash until the first observer marks the node as unreachable, in gossip
/// intervals.
///
/// It is the sum of four terms. Some node starts an exchange with the crashed node after 0.7 intervals. The
/// `patience` setting (the suspicion timeout) adds 2. Waiting for the next probe adds 0.15, half of the time
/// between probes. That last probe takes 0.5 to time out, given a round-trip time of 0.2.
const EXPECTED_FIRST_CONVICTION_INTERVALS: f64 = 0.7 + 2.0 + 0.15 + 0.5;

/// The largest cluster for which the experiment accepts a wider range of crash detection times. With so few
/// nodes, each node must rely on its own failed probes, which takes slightly longer.
const SMALL_CLUSTER_MAX_NODES: usize = 8;

/// Measures crash detection on simulated Tidings nodes, and compares it with the predictions of the
/// protocol's design.
///
/// The design assumed a `patience` (suspicion timeout) of two intervals and no latency. It predicts that the
/// first node marks the crashed node as unreachable after 2.9 intervals (median) or 7.0 intervals (99th
/// percentile), at any cluster size. The remaining nodes may need as much additional time as a write takes to
/// spread.
fn measure_tidings_crash_detection(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (node_count, loss_permille) in [(5, 0), (30, 0), (30, 250), (100, 0)] {
        let label = format!("detect, the full protocol, {node_count} nodes, loss {loss_permille} in 1000");
        let conviction_times = lab.collect_parallel_runs(&label, 250, |rng| {
            simulate_crash(node_count, PerMille(loss_permille), rng)
        });
        let first_observer = Sample::new(conviction_times.iter().map(|times| times.first_observer_intervals));
        let last_observer = Sample::new(conviction_times.iter().map(|times| times.last_observer_intervals));
        let spread_intervals = predict_spread_intervals(lab, node_count, f64::from(loss_permille) / 1_000.0);
        let row = |metric: &str, measured| {
            let params =
                vec![("nodes", node_count.into()), ("loss", (f64::from(loss_permille) / 1_000.0).into())];
            result_row("protocol", params, metric, measured)
        };
        rows.extend([
            row("first_conviction_median_intervals", first_observer.median())
                .with_expected(EXPECTED_FIRST_CONVICTION_INTERVALS)
                .within(
                    2.0,
                    EXPECTED_FIRST_CONVICTION_INTERVALS
                        + if node_count <= SMALL_CLUSTER_MAX_NODES { 0.6 } else { 0.4 },
                ),
            row("first_conviction_p99_intervals", first_observer.percentile(99))
                .with_expected(7.0)
                .at_most(10.0),
            row("all_convict_median_intervals", last_observer.median()).at_most(2.9 + spread_intervals),
            row("all_convict_p99_intervals", last_observer.percentile(99)),
        ]);
    }
    rows
}

/// Returns the mean number of gossip intervals that an update takes to reach all nodes in the
/// [`AsyncEpidemic`] model.
fn predict_spread_intervals(lab: &Lab<'_>, node_count: usize, loss: f64) -> f64 {
    let model = AsyncEpidemic {
        nodes: node_count,
        fanout: 1,
        exchange_timing: ExchangeTiming::Staggered,
        latency_percent_of_interval: 10,
        loss_probability: Probability::from_fraction(loss),
    };
    let label = format!("detect, the model of {node_count}, loss {loss}");
    Sample::new(lab.collect_parallel_runs(&label, 400, |rng| model.run(rng).time_to_last_node)).mean()
}

fn simulate_crash(node_count: usize, loss: PerMille, rng: &mut LabRng) -> ConvictionTimes {
    let (mut sim, nodes) = sim_cluster_setup::start_converged_cluster(node_count, &Config::new("lab"), rng);
    sim.network.loss = loss;
    sim.run(10 * GOSSIP_INTERVAL);
    let victim = nodes[rng.gen_below(node_count)];
    sim.crash(victim);
    let victim_name = sim.name(victim).clone();
    let observers: Vec<_> = nodes.into_iter().filter(|&node| node != victim).collect();
    let has_convicted = |core: &Gossiper| {
        let state = core.state(&victim_name, Moment::default());
        state.is_some_and(|state| state.member.standing == MemberState::Unreachable)
    };
    let times = sim.run_until_each(&observers, 300 * GOSSIP_INTERVAL, has_convicted);
    assert_eq!(times.len(), observers.len(), "all convict it within 300 intervals");
    ConvictionTimes {
        first_observer_intervals: times[0].as_secs_f64(),
        last_observer_intervals: times[times.len() - 1].as_secs_f64(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In a cluster of 100 nodes, all survivors mark a crashed node as unreachable within 13 gossip
    /// intervals. Every survivor reports its failed probes, but only some of those reports count towards that
    /// decision.
    #[test]
    fn all_nodes_detect_a_crash_despite_high_latency() {
        let lab = Lab { runs: Some(24), ..Lab::default() };
        let conviction_times =
            lab.collect_parallel_runs("detect, the full protocol, 100 nodes, loss 0 in 1000", 24, |rng| {
                simulate_crash(100, PerMille(0), rng)
            });
        let last_observer = Sample::new(conviction_times.iter().map(|times| times.last_observer_intervals));
        assert!(last_observer.percentile(100) < 13.0, "{}", last_observer.percentile(100));
    }

    #[test]
    fn crash_detection_takes_between_suspicion_timeout_and_ten_intervals() {
        let lab = Lab { runs: Some(5), ..Lab::default() };
        for times in lab.collect_parallel_runs("crash", 5, |rng| simulate_crash(12, PerMille(0), rng)) {
            assert!(
                times.first_observer_intervals >= 2.0
                    && times.first_observer_intervals <= times.last_observer_intervals,
                "{}",
                times.first_observer_intervals
            );
            assert!(times.last_observer_intervals < 10.0, "{}", times.last_observer_intervals);
        }
    }
}
