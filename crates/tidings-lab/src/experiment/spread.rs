//! The `spread` experiment: how long one write takes to reach all nodes by push, pull and push-pull gossip.
//!
//! It measures the [`SyncEpidemic`] model with up to a million nodes. For push-pull it also measures the
//! [`AsyncEpidemic`] model and the full protocol, at smaller sizes. The expected values come from
//! `epidemic_theory.rs`.

use tidings_core::Mode;
use tidings_world::PerMille;

use crate::experiment::Experiment;
use crate::findings::{Findings, Param, Row};
use crate::models::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::models::epidemic_theory::{self, ExpectedValue};
use crate::models::rng::Probability;
use crate::models::sync_epidemic::{EpidemicOutcome, SyncEpidemic};
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup;

/// The settings of the `spread` experiment, for [`Lab::run_spread`].
#[derive(Debug, Clone, PartialEq)]
pub struct SpreadSettings {
    /// The gossip modes to measure.
    pub modes: Vec<Mode>,
    /// The cluster sizes to measure. Each must be at least two.
    pub nodes: Vec<usize>,
    /// The number of peers that each node contacts per gossip round.
    pub fanout: usize,
    /// The fraction of messages that are lost, from 0 to 0.9.
    pub loss: f64,
}

/// The largest cluster for which the [`AsyncEpidemic`] model runs.
const MAX_NODES_FOR_ASYNC_MODEL: usize = 100_000;
/// The largest cluster that is also measured with simulated Tidings nodes, in addition to the simplified
/// models.
const MAX_TIDINGS_SIM_NODES: usize = 300;

/// The smallest cluster whose results are checked against epidemic theory. That theory is asymptotic, so it
/// does not predict smaller ones.
const MIN_NODES_TO_COMPARE_WITH_THEORY: usize = 10;

/// The highest loss rate that is also measured with simulated Tidings nodes. At higher rates, nodes send a
/// lot of traffic that is unrelated to the write.
const MAX_TIDINGS_SIM_LOSS: f64 = 0.25;

impl Default for SpreadSettings {
    /// Returns settings for push, pull and push-pull, 100 to 1,000,000 nodes, a fan-out of one and no loss.
    fn default() -> Self {
        Self {
            modes: vec![Mode::Push, Mode::Pull, Mode::PushPull],
            nodes: vec![100, 1_000, 10_000, 100_000, 1_000_000],
            fanout: 1,
            loss: 0.0,
        }
    }
}

/// The measurements of the `spread` experiment for one gossip mode and one cluster size.
struct WriteSpreadCase<'a> {
    lab: &'a Lab<'a>,
    settings: &'a SpreadSettings,
    mode: Mode,
    nodes: usize,
}

/// Runs the `spread` experiment.
pub(crate) fn run(lab: &Lab<'_>, settings: &SpreadSettings) -> Findings {
    let mut rows = Vec::new();
    for &mode in &settings.modes {
        let first_row_of_mode = rows.len();
        for &node_count in &settings.nodes {
            let case = WriteSpreadCase { lab, settings, mode, nodes: node_count };
            rows.extend(case.measure_sync_model());
        }
        rows.extend(rounds_vs_log_nodes_slope_row(settings, mode, &rows[first_row_of_mode..]));
        if mode == Mode::PushPull {
            for &node_count in
                settings.nodes.iter().filter(|&&node_count| node_count <= MAX_NODES_FOR_ASYNC_MODEL)
            {
                let case = WriteSpreadCase { lab, settings, mode, nodes: node_count };
                rows.extend(case.measure_async_model_and_tidings());
            }
        }
    }
    for row in &mut rows {
        if lab.runs.is_some_and(|runs| runs < min_runs_to_compare_with_theory(row)) {
            row.low = None;
            row.high = None;
        }
    }
    let figures = build_figures(settings, &rows);
    Findings { experiment: Experiment::Spread, rows, figures }
}

/// Returns the number of runs needed to check `row` against its accepted range. With fewer runs, sampling
/// noise alone often puts the result outside the range.
fn min_runs_to_compare_with_theory(row: &Row) -> usize {
    let is_tail_or_fit = ["p99", "slope", "residual"].iter().any(|metric| row.param_equals("metric", metric));
    if is_tail_or_fit { 1_000 } else { 100 }
}

impl WriteSpreadCase<'_> {
    fn result_row(&self, timing: &str, metric: &str, measured: f64) -> Row {
        result_row(self.settings, self.mode, self.nodes, timing, metric, measured)
    }

    /// Measures how a write spreads in the [`SyncEpidemic`] model (synchronous rounds), and compares the
    /// results with epidemic theory.
    fn measure_sync_model(&self) -> Vec<Row> {
        let Self { lab, settings: &SpreadSettings { fanout, loss, .. }, mode, nodes: node_count } = *self;
        let epidemic = SyncEpidemic {
            mode,
            nodes: node_count,
            fanout,
            loss_probability: Probability::from_fraction(loss),
            initially_informed_count: 1,
        };
        let label = format!("spread, {mode}, {node_count} nodes, synchronous rounds");
        let outcomes =
            lab.collect_parallel_runs(&label, (40_000_000 / node_count).clamp(150, 4_000), |rng| {
                epidemic.run(rng)
            });
        let time_to_last_node = Sample::new(outcomes.iter().map(|outcome| outcome.time_to_last_node));
        let is_lossless_single_fanout = fanout == 1 && loss == 0.0;
        let row = |metric, measured| self.result_row("sync", metric, measured);
        let expected = (node_count >= MIN_NODES_TO_COMPARE_WITH_THEORY)
            .then(|| epidemic_theory::expected_rounds(mode, node_count, fanout, loss));
        let mut rows = vec![with_expected_value_and_range(row("rounds", time_to_last_node.mean()), expected)];
        if mode == Mode::PushPull {
            // The formula log3 n + log2 ln n should leave only a small residual at any cluster size.
            if is_lossless_single_fanout && node_count >= 100 {
                let residual =
                    time_to_last_node.mean() - epidemic_theory::asymptotic_rounds(mode, node_count);
                rows.push(row("residual", residual).with_absolute_tolerance(0.0, 0.2));
            }
            let p99_row = row("p99", time_to_last_node.percentile(99));
            rows.push(
                match epidemic_theory::expected_p99_rounds(node_count).filter(|_| is_lossless_single_fanout) {
                    Some(expected) => p99_row.with_expected(expected).at_most(time_to_last_node.mean() + 2.0),
                    None => p99_row,
                },
            );
        }
        let expected = epidemic_theory::expected_mean_infection_round(mode, node_count)
            .filter(|_| is_lossless_single_fanout);
        rows.push(with_expected_value_and_range(
            row("t_ave", mean_over_outcomes(&outcomes, |outcome| outcome.mean_arrival_time)),
            expected,
        ));
        let expected =
            epidemic_theory::expected_copies_per_node(mode, node_count).filter(|_| is_lossless_single_fanout);
        rows.push(with_expected_value_and_range(
            row("copies", mean_over_outcomes(&outcomes, |outcome| outcome.copies_per_node)),
            expected,
        ));
        rows
    }

    /// Measures how a write spreads in the [`AsyncEpidemic`] model (unsynchronised timers). If the cluster is
    /// small enough and the loss low enough, also compares simulated Tidings nodes with that model.
    fn measure_async_model_and_tidings(&self) -> Vec<Row> {
        let SpreadSettings { fanout, loss, .. } = *self.settings;
        let mut rows = Vec::new();
        let mut measure_timing = |timing: &str, latency_percent, exchange_timing| {
            let outcomes = self.run_async_model(timing, latency_percent, exchange_timing, loss);
            let is_burst = exchange_timing == ExchangeTiming::Burst;
            let time_to_last_node = Sample::new(outcomes.iter().map(|outcome| outcome.time_to_last_node));
            let expected = epidemic_theory::expected_async_intervals(
                self.nodes,
                fanout,
                loss,
                latency_percent,
                is_burst,
            );
            rows.push(with_expected_value_and_range(
                self.result_row(timing, "intervals", time_to_last_node.mean()),
                expected,
            ));
            rows.push(self.result_row(timing, "p99", time_to_last_node.percentile(99)));
            rows.push(self.result_row(
                timing,
                "t_ave",
                mean_over_outcomes(&outcomes, |outcome| outcome.mean_arrival_time),
            ));
            let copies = mean_over_outcomes(&outcomes, |outcome| outcome.copies_per_node);
            rows.push(self.result_row(timing, "copies", copies));
            (time_to_last_node.mean(), copies)
        };
        if fanout > 1 {
            measure_timing("burst", 0, ExchangeTiming::Burst);
            measure_timing("burst-0.1T", 10, ExchangeTiming::Burst);
        }
        measure_timing("event", 0, ExchangeTiming::Staggered);
        let model_intervals_and_copies = measure_timing("event-0.1T", 10, ExchangeTiming::Staggered);
        if self.nodes <= MAX_TIDINGS_SIM_NODES && loss <= MAX_TIDINGS_SIM_LOSS {
            rows.extend(self.measure_tidings(model_intervals_and_copies));
        }
        rows
    }

    fn run_async_model(
        &self,
        timing: &str,
        latency_percent: u64,
        exchange_timing: ExchangeTiming,
        loss: f64,
    ) -> Vec<EpidemicOutcome> {
        let fanout = self.settings.fanout;
        let model = AsyncEpidemic {
            nodes: self.nodes,
            fanout,
            exchange_timing,
            latency_percent_of_interval: latency_percent,
            loss_probability: Probability::from_fraction(loss),
        };
        let label = format!("spread, {} nodes, free timers, {timing}", self.nodes);
        let runs = (4_000_000 / self.nodes).clamp(40, 2_000);
        self.lab.collect_parallel_runs(&label, runs, |rng| model.run(rng))
    }

    /// Measures how a write spreads among simulated Tidings nodes, and checks that they are about as fast and
    /// send about as many copies as the [`AsyncEpidemic`] model with the same latency.
    ///
    /// Under loss, Tidings retries unanswered messages and the model does not. Tidings may then take any time
    /// between that of the model with loss and that of the model without, and may send more copies.
    fn measure_tidings(&self, (model_intervals, model_copies): (f64, f64)) -> Vec<Row> {
        let SpreadSettings { fanout, loss, .. } = *self.settings;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a share is from 0 to 0.9"
        )]
        let loss_permille = PerMille((loss * 1_000.0).round() as u16);
        let label = format!("spread, {} nodes, the full protocol", self.nodes);
        let runs = (20_000 / self.nodes).clamp(60, 400);
        let outcomes = self.lab.collect_parallel_runs(&label, runs, |rng| {
            sim_cluster_setup::simulate_write_spread(self.nodes, fanout, loss_permille, rng)
        });
        let (fastest_model_intervals, max_copies_ratio) = if loss > 0.0 {
            let lossless =
                self.run_async_model("event-0.1T without loss", 10, ExchangeTiming::Staggered, 0.0);
            (mean_over_outcomes(&lossless, |outcome| outcome.time_to_last_node), 1.5)
        } else {
            (model_intervals, 1.1)
        };
        let row = |metric, measured| self.result_row("protocol", metric, measured);
        let time_to_last_node = Sample::new(outcomes.iter().map(|outcome| outcome.time_to_last_node));
        let intervals_row = row("intervals", time_to_last_node.mean()).with_expected(model_intervals);
        let copies_row = row("copies", mean_over_outcomes(&outcomes, |outcome| outcome.copies_per_node))
            .with_expected(model_copies);
        let has_accepted_range = self.nodes >= MIN_NODES_TO_COMPARE_WITH_THEORY;
        vec![
            if has_accepted_range {
                intervals_row.within(fastest_model_intervals * 0.85, model_intervals * 1.1)
            } else {
                intervals_row
            },
            row("p99", time_to_last_node.percentile(99)),
            row("t_ave", mean_over_outcomes(&outcomes, |outcome| outcome.mean_arrival_time)),
            if has_accepted_range {
                copies_row.within(model_copies * 0.9, model_copies * max_copies_ratio)
            } else {
                copies_row
            },
        ]
    }
}

fn result_row(
    settings: &SpreadSettings,
    mode: Mode,
    node_count: usize,
    timing: &str,
    metric: &str,
    measured: f64,
) -> Row {
    let params: Vec<(&str, Param)> = vec![
        ("mode", Param::Word(mode.to_string())),
        ("nodes", node_count.into()),
        ("fanout", settings.fanout.into()),
        ("loss", settings.loss.into()),
        ("timing", timing.into()),
        ("metric", metric.into()),
    ];
    Row::new(Experiment::Spread, params, measured)
}

fn with_expected_value_and_range(row: Row, expected: Option<ExpectedValue>) -> Row {
    match expected {
        Some(ExpectedValue { value, min_accepted, max_accepted }) => {
            row.with_expected(value).within(min_accepted, max_accepted)
        }
        None => row,
    }
}

fn mean_over_outcomes(outcomes: &[EpidemicOutcome], metric: impl Fn(&EpidemicOutcome) -> f64) -> f64 {
    outcomes.iter().map(metric).sum::<f64>() / outcomes.len() as f64
}

/// Returns a row with the least-squares slope of y against x, where y is the number of push-pull rounds minus
/// log2 ln n, and x is log3 n. Theory predicts a slope of 1.
///
/// Returns `None` unless the measurement is lossless push-pull with a fan-out of one, at three or more sizes
/// of at least 100 nodes.
fn rounds_vs_log_nodes_slope_row(settings: &SpreadSettings, mode: Mode, rows: &[Row]) -> Option<Row> {
    let points: Vec<(f64, f64)> = rows
        .iter()
        .filter(|row| row.param_equals("metric", "rounds") && row.numeric_param("nodes") >= 100.0)
        .map(|row| {
            let node_count = row.numeric_param("nodes");
            (node_count.ln() / 3_f64.ln(), row.measured - node_count.ln().log2())
        })
        .collect();
    let max_node_count = settings.nodes.iter().copied().max()?;
    if mode != Mode::PushPull || settings.fanout != 1 || settings.loss != 0.0 || points.len() < 3 {
        return None;
    }
    let count = points.len() as f64;
    let mean_x: f64 = points.iter().map(|(x, _)| x / count).sum();
    let mean_y: f64 = points.iter().map(|(_, y)| y / count).sum();
    let covariance: f64 = points.iter().map(|(x, y)| (x - mean_x) * (y - mean_y)).sum();
    let variance: f64 = points.iter().map(|(x, _)| (x - mean_x) * (x - mean_x)).sum();
    let row = result_row(settings, mode, max_node_count, "sync", "slope", covariance / variance);
    Some(row.with_absolute_tolerance(1.0, 0.05))
}

fn build_figures(settings: &SpreadSettings, rows: &[Row]) -> Vec<Figure> {
    let points =
        |mode: &str, timing: &str, metric: &str, y_value: fn(&Row) -> Option<f64>| -> Vec<(f64, f64)> {
            rows.iter()
                .filter(|row| {
                    row.param_equals("mode", mode)
                        && row.param_equals("timing", timing)
                        && row.param_equals("metric", metric)
                })
                .filter_map(|row| Some((row.numeric_param("nodes"), y_value(row)?)))
                .collect()
        };
    let mut series = Vec::new();
    for (colour, mode) in settings.modes.iter().enumerate() {
        let name = mode.to_string();
        let expected = points(&name, "sync", "rounds", |row| row.expected);
        series.push(Series::new(format!("{name}, expected"), colour, SeriesStyle::Line, expected));
        let measured = points(&name, "sync", "rounds", |row| Some(row.measured));
        series.push(Series::new(name, colour, SeriesStyle::Points, measured));
    }
    let mut figures = vec![Figure {
        title: "Synchronous rounds until all nodes have a write".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("rounds"),
        series,
    }];
    let timings_and_names = [
        ("event", "independent timers"),
        ("event-0.1T", "independent timers, latency 0.1 intervals"),
        ("burst-0.1T", "the same, all exchanges at once"),
        ("protocol", "Tidings, latency 0.1 intervals"),
    ];
    let mut series = Vec::new();
    for (colour, (timing, name)) in timings_and_names.into_iter().enumerate() {
        let expected = points("push-pull", timing, "intervals", |row| row.expected);
        if timing != "protocol" {
            series.push(Series::new(format!("{name}, expected"), colour, SeriesStyle::Line, expected));
        }
        let measured = points("push-pull", timing, "intervals", |row| Some(row.measured));
        series.push(Series::new(name, colour, SeriesStyle::Points, measured));
    }
    figures.push(Figure {
        title: "Time until all nodes have a write, push-pull".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("gossip intervals"),
        series,
    });
    figures.retain_mut(|figure| {
        figure.series.retain(|series| !series.points.is_empty());
        !figure.series.is_empty()
    });
    figures
}

#[cfg(test)]
mod tests {
    use super::*;

    fn out_of_range_rows(settings: &SpreadSettings, runs: usize) -> Vec<Row> {
        let findings = Lab { runs: Some(runs), ..Lab::default() }.run_spread(settings);
        findings.rows.into_iter().filter(|row| !row.is_accepted()).collect()
    }

    #[test]
    #[ignore = "a mean needs its full sample"]
    fn stress_epidemic_models_and_tidings_match_theoretical_spread() {
        let settings = SpreadSettings { nodes: vec![100, 1_000, 10_000], ..SpreadSettings::default() };
        let rejected = out_of_range_rows(&settings, 100);
        assert!(rejected.is_empty(), "{rejected:#?}");
    }

    #[test]
    fn spread_rounds_with_fanout_and_loss_match_theory() {
        let settings =
            SpreadSettings { nodes: vec![500], fanout: 2, loss: 0.15, ..SpreadSettings::default() };
        let findings = Lab { runs: Some(100), ..Lab::default() }.run_spread(&settings);
        let round_rows: Vec<_> =
            findings.rows.iter().filter(|row| row.param_equals("metric", "rounds")).collect();
        assert!(
            round_rows.len() == 3
                && round_rows.iter().all(|row| row.has_accepted_range() && row.is_accepted()),
            "{round_rows:#?}"
        );
        assert!(findings.rows.iter().any(|row| row.param_equals("timing", "burst-0.1T")));
    }

    #[test]
    fn range_check_rejects_the_wrong_gossip_modes_prediction() {
        let settings =
            SpreadSettings { nodes: vec![100], modes: vec![Mode::Pull], ..SpreadSettings::default() };
        let findings = Lab { runs: Some(100), ..Lab::default() }.run_spread(&settings);
        let rounds_row = findings.rows[0].clone();
        assert!(
            rounds_row.is_accepted()
                && !rounds_row
                    .with_absolute_tolerance(epidemic_theory::asymptotic_rounds(Mode::Push, 100), 0.4)
                    .is_accepted()
        );
    }

    #[test]
    fn empty_figures_are_omitted() {
        let settings =
            SpreadSettings { nodes: vec![20], modes: vec![Mode::Push], ..SpreadSettings::default() };
        let findings = Lab { runs: Some(2), ..Lab::default() }.run_spread(&settings);
        assert_eq!(findings.figures.len(), 1, "push has no free timers");
        assert_eq!(findings.render_figures()[0].0, "spread-1.svg");
    }
}
