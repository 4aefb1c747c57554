//! How long one write takes to reach all nodes, in models of up to a million nodes and in the full protocol.

use tidings_core::Mode;

use crate::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Param, Row};
use crate::full_protocol;
use crate::rng::Probability;
use crate::runner::Lab;
use crate::sample::Sample;
use crate::sync_epidemic::{EpidemicOutcome, SyncEpidemic};
use crate::theory::{self, ExpectedValue};
use tidings_world::PerMille;

/// The settings of the experiment `spread`.
#[derive(Debug, Clone, PartialEq)]
pub struct SpreadSettings {
    /// The modes to measure.
    pub modes: Vec<Mode>,
    /// The numbers of nodes to measure. Each is two at least.
    pub nodes: Vec<usize>,
    /// With how many other nodes a node gossips in a round.
    pub fanout: usize,
    /// The share of messages that are lost, from 0 to 0.9.
    pub loss: f64,
}

/// The most nodes for which free timers are modelled.
const MAX_NODES_FOR_ASYNC_MODEL: usize = 100_000;
/// The most nodes for which the full protocol is run.
const MAX_NODES_FOR_FULL_PROTOCOL: usize = 300;

/// The fewest nodes that are judged, since the theory is about many nodes.
const MIN_NODES_TO_CHECK: usize = 10;

/// The highest loss for which the full protocol is run. With more of it, nodes send much besides the write.
const MAX_LOSS_FOR_FULL_PROTOCOL: f64 = 0.25;

impl Default for SpreadSettings {
    /// All modes, a hundred to a million nodes, one call in a round, and no loss.
    fn default() -> Self {
        Self {
            modes: vec![Mode::Push, Mode::Pull, Mode::PushPull],
            nodes: vec![100, 1_000, 10_000, 100_000, 1_000_000],
            fanout: 1,
            loss: 0.0,
        }
    }
}

/// One mode and one number of nodes.
struct SpreadCase<'a> {
    lab: &'a Lab<'a>,
    settings: &'a SpreadSettings,
    mode: Mode,
    nodes: usize,
}

pub(crate) fn run(lab: &Lab<'_>, asked: &SpreadSettings) -> Findings {
    let mut rows = Vec::new();
    for &mode in &asked.modes {
        let first = rows.len();
        for &nodes in &asked.nodes {
            let case = SpreadCase { lab, settings: asked, mode, nodes };
            rows.extend(case.measure_sync_model());
        }
        rows.extend(regression_slope_row(asked, mode, &rows[first..]));
        if mode == Mode::PushPull {
            for &nodes in asked.nodes.iter().filter(|&&nodes| nodes <= MAX_NODES_FOR_ASYNC_MODEL) {
                let case = SpreadCase { lab, settings: asked, mode, nodes };
                rows.extend(case.measure_async_model_and_protocol());
            }
        }
    }
    for row in &mut rows {
        if lab.runs.is_some_and(|runs| runs < min_runs_for_range_check(row)) {
            row.low = None;
            row.high = None;
        }
    }
    let figures = build_figures(asked, &rows);
    Findings { experiment: Experiment::Spread, rows, figures }
}

/// How many runs the accepted range of `row` needs. With fewer, chance alone often puts the figure outside it.
fn min_runs_for_range_check(row: &Row) -> usize {
    let is_tail_or_fit = ["p99", "slope", "residual"].iter().any(|metric| row.param_equals("metric", metric));
    if is_tail_or_fit { 1_000 } else { 100 }
}

impl SpreadCase<'_> {
    fn result_row(&self, timing: &str, metric: &str, measured: f64) -> Row {
        result_row(self.settings, self.mode, self.nodes, timing, metric, measured)
    }

    /// Synchronous rounds.
    fn measure_sync_model(&self) -> Vec<Row> {
        let Self { lab, settings: &SpreadSettings { fanout, loss, .. }, mode, nodes } = *self;
        let epidemic = SyncEpidemic {
            mode,
            nodes,
            fanout,
            loss_probability: Probability::from_fraction(loss),
            initially_informed: 1,
        };
        let what = format!("spread, {mode}, {nodes} nodes, synchronous rounds");
        let outcomes =
            lab.measure_runs(&what, (40_000_000 / nodes).clamp(150, 4_000), |chance| epidemic.run(chance));
        let last = Sample::new(outcomes.iter().map(|outcome| outcome.time_to_last_node));
        let plain = fanout == 1 && loss == 0.0;
        let row = |metric, measured| self.result_row("sync", metric, measured);
        let expected =
            (nodes >= MIN_NODES_TO_CHECK).then(|| theory::expected_rounds(mode, nodes, fanout, loss));
        let mut rows = vec![apply_expectation(row("rounds", last.mean()), expected)];
        if mode == Mode::PushPull {
            // The formula log3 n + log2 ln n leaves little over, at any number of nodes.
            if plain && nodes >= 100 {
                let left = last.mean() - theory::asymptotic_rounds(mode, nodes);
                rows.push(row("residual", left).with_absolute_tolerance(0.0, 0.2));
            }
            let tail = row("p99", last.percentile(99));
            rows.push(match theory::expected_p99_rounds(nodes).filter(|_| plain) {
                Some(expected) => tail.with_expected(expected).at_most(last.mean() + 2.0),
                None => tail,
            });
        }
        let expected = theory::expected_mean_infection_round(mode, nodes).filter(|_| plain);
        rows.push(apply_expectation(
            row("t_ave", mean_over_outcomes(&outcomes, |outcome| outcome.mean_time_to_node)),
            expected,
        ));
        let expected = theory::expected_copies_per_node(mode, nodes).filter(|_| plain);
        rows.push(apply_expectation(
            row("copies", mean_over_outcomes(&outcomes, |outcome| outcome.copies_per_node)),
            expected,
        ));
        rows
    }

    /// Free timers, and the full protocol beside them.
    fn measure_async_model_and_protocol(&self) -> Vec<Row> {
        let SpreadSettings { fanout, loss, .. } = *self.settings;
        let mut rows = Vec::new();
        let mut add = |timing: &str, latency, beat| {
            let outcomes = self.run_async_model(timing, latency, beat, loss);
            let burst = beat == ExchangeTiming::Burst;
            let last = Sample::new(outcomes.iter().map(|outcome| outcome.time_to_last_node));
            let expected = theory::expected_async_intervals(self.nodes, fanout, loss, latency, burst);
            rows.push(apply_expectation(self.result_row(timing, "intervals", last.mean()), expected));
            rows.push(self.result_row(timing, "p99", last.percentile(99)));
            rows.push(self.result_row(
                timing,
                "t_ave",
                mean_over_outcomes(&outcomes, |outcome| outcome.mean_time_to_node),
            ));
            let copies = mean_over_outcomes(&outcomes, |outcome| outcome.copies_per_node);
            rows.push(self.result_row(timing, "copies", copies));
            (last.mean(), copies)
        };
        if fanout > 1 {
            add("burst", 0, ExchangeTiming::Burst);
            add("burst-0.1T", 10, ExchangeTiming::Burst);
        }
        add("event", 0, ExchangeTiming::Staggered);
        let model = add("event-0.1T", 10, ExchangeTiming::Staggered);
        if self.nodes <= MAX_NODES_FOR_FULL_PROTOCOL && loss <= MAX_LOSS_FOR_FULL_PROTOCOL {
            rows.extend(self.measure_full_protocol(model));
        }
        rows
    }

    fn run_async_model(
        &self,
        timing: &str,
        latency: u64,
        beat: ExchangeTiming,
        loss: f64,
    ) -> Vec<EpidemicOutcome> {
        let fanout = self.settings.fanout;
        let timers = AsyncEpidemic {
            nodes: self.nodes,
            fanout,
            exchange_timing: beat,
            latency_percent_of_interval: latency,
            loss_probability: Probability::from_fraction(loss),
        };
        let what = format!("spread, {} nodes, free timers, {timing}", self.nodes);
        let runs = (4_000_000 / self.nodes).clamp(40, 2_000);
        self.lab.measure_runs(&what, runs, |chance| timers.run(chance))
    }

    /// The full protocol beside the model whose messages take as long. It has to be as fast, and to send as many
    /// copies.
    ///
    /// If messages are lost, the protocol repeats what got no answer, and the model does not. The protocol may then
    /// take any time between that of this model and that of the model without loss, and may send more copies.
    fn measure_full_protocol(&self, (intervals, copies): (f64, f64)) -> Vec<Row> {
        let SpreadSettings { fanout, loss, .. } = *self.settings;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a share is from 0 to 0.9"
        )]
        let lost = PerMille((loss * 1_000.0).round() as u16);
        let what = format!("spread, {} nodes, the full protocol", self.nodes);
        let runs = (20_000 / self.nodes).clamp(60, 400);
        let outcomes = self.lab.measure_runs(&what, runs, |chance| {
            full_protocol::simulate_write_spread(self.nodes, fanout, lost, chance)
        });
        let (fastest, most_copies) = if loss > 0.0 {
            let lossless =
                self.run_async_model("event-0.1T without loss", 10, ExchangeTiming::Staggered, 0.0);
            (mean_over_outcomes(&lossless, |outcome| outcome.time_to_last_node), 1.5)
        } else {
            (intervals, 1.1)
        };
        let row = |metric, measured| self.result_row("protocol", metric, measured);
        let last = Sample::new(outcomes.iter().map(|outcome| outcome.time_to_last_node));
        let spread = row("intervals", last.mean()).with_expected(intervals);
        let sent = row("copies", mean_over_outcomes(&outcomes, |outcome| outcome.copies_per_node))
            .with_expected(copies);
        let is_judged = self.nodes >= MIN_NODES_TO_CHECK;
        vec![
            if is_judged { spread.within(fastest * 0.85, intervals * 1.1) } else { spread },
            row("p99", last.percentile(99)),
            row("t_ave", mean_over_outcomes(&outcomes, |outcome| outcome.mean_time_to_node)),
            if is_judged { sent.within(copies * 0.9, copies * most_copies) } else { sent },
        ]
    }
}

fn result_row(
    asked: &SpreadSettings,
    mode: Mode,
    nodes: usize,
    timing: &str,
    metric: &str,
    measured: f64,
) -> Row {
    let params: Vec<(&str, Param)> = vec![
        ("mode", Param::Word(mode.to_string())),
        ("nodes", nodes.into()),
        ("fanout", asked.fanout.into()),
        ("loss", asked.loss.into()),
        ("timing", timing.into()),
        ("metric", metric.into()),
    ];
    Row::new(Experiment::Spread, params, measured)
}

fn apply_expectation(row: Row, expected: Option<ExpectedValue>) -> Row {
    match expected {
        Some(ExpectedValue { value, min_accepted: low, max_accepted: high }) => {
            row.with_expected(value).within(low, high)
        }
        None => row,
    }
}

fn mean_over_outcomes(outcomes: &[EpidemicOutcome], of: impl Fn(&EpidemicOutcome) -> f64) -> f64 {
    outcomes.iter().map(of).sum::<f64>() / outcomes.len() as f64
}

/// How the rounds of push-pull, less log2 ln n, grow beside log3 n. By the theory, the slope is one.
fn regression_slope_row(asked: &SpreadSettings, mode: Mode, rows: &[Row]) -> Option<Row> {
    let points: Vec<(f64, f64)> = rows
        .iter()
        .filter(|row| row.param_equals("metric", "rounds") && row.numeric_param("nodes") >= 100.0)
        .map(|row| {
            let nodes = row.numeric_param("nodes");
            (nodes.ln() / 3_f64.ln(), row.measured - nodes.ln().log2())
        })
        .collect();
    let most = asked.nodes.iter().copied().max()?;
    if mode != Mode::PushPull || asked.fanout != 1 || asked.loss != 0.0 || points.len() < 3 {
        return None;
    }
    let count = points.len() as f64;
    let middle =
        points.iter().fold((0.0, 0.0), |sum, point| (sum.0 + point.0 / count, sum.1 + point.1 / count));
    let over = points.iter().map(|point| (point.0 - middle.0) * (point.1 - middle.1)).sum::<f64>();
    let under = points.iter().map(|point| (point.0 - middle.0) * (point.0 - middle.0)).sum::<f64>();
    Some(result_row(asked, mode, most, "sync", "slope", over / under).with_absolute_tolerance(1.0, 0.05))
}

fn build_figures(asked: &SpreadSettings, rows: &[Row]) -> Vec<Figure> {
    let points = |mode: &str, timing: &str, metric: &str, of: fn(&Row) -> Option<f64>| -> Vec<(f64, f64)> {
        rows.iter()
            .filter(|row| {
                row.param_equals("mode", mode)
                    && row.param_equals("timing", timing)
                    && row.param_equals("metric", metric)
            })
            .filter_map(|row| Some((row.numeric_param("nodes"), of(row)?)))
            .collect()
    };
    let mut series = Vec::new();
    for (colour, mode) in asked.modes.iter().enumerate() {
        let name = mode.to_string();
        let expected = points(&name, "sync", "rounds", |row| row.expected);
        series.push(Series::new(format!("{name}, expected"), colour, SeriesStyle::Line, expected));
        let measured = points(&name, "sync", "rounds", |row| Some(row.measured));
        series.push(Series::new(name, colour, SeriesStyle::Points, measured));
    }
    let mut figures = vec![Figure {
        title: "Synchronous rounds until the last node knows".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("rounds"),
        series,
    }];
    let names = [
        ("event", "free timers"),
        ("event-0.1T", "free timers, 0.1 T one way"),
        ("burst-0.1T", "the same, all exchanges at once"),
        ("protocol", "the full protocol, 0.1 T one way"),
    ];
    let mut series = Vec::new();
    for (colour, (timing, name)) in names.into_iter().enumerate() {
        let expected = points("push-pull", timing, "intervals", |row| row.expected);
        if timing != "protocol" {
            series.push(Series::new(format!("{name}, expected"), colour, SeriesStyle::Line, expected));
        }
        let measured = points("push-pull", timing, "intervals", |row| Some(row.measured));
        series.push(Series::new(name, colour, SeriesStyle::Points, measured));
    }
    figures.push(Figure {
        title: "Intervals until the last node knows, push-pull".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("intervals T"),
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

    fn wrong(asked: &SpreadSettings, runs: usize) -> Vec<Row> {
        let findings = Lab { runs: Some(runs), ..Lab::default() }.run_spread(asked);
        findings.rows.into_iter().filter(|row| !row.is_accepted()).collect()
    }

    #[test]
    fn models_and_protocol_are_what_theory_expects() {
        let asked = SpreadSettings { nodes: vec![100, 1_000, 10_000], ..SpreadSettings::default() };
        let wrong = wrong(&asked, 100);
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn several_calls_and_loss_are_what_the_recursion_expects() {
        let asked = SpreadSettings { nodes: vec![500], fanout: 2, loss: 0.15, ..SpreadSettings::default() };
        let findings = Lab { runs: Some(100), ..Lab::default() }.run_spread(&asked);
        let rounds: Vec<_> =
            findings.rows.iter().filter(|row| row.param_equals("metric", "rounds")).collect();
        assert!(
            rounds.len() == 3 && rounds.iter().all(|row| row.has_accepted_range() && row.is_accepted()),
            "{rounds:#?}"
        );
        assert!(findings.rows.iter().any(|row| row.param_equals("timing", "burst-0.1T")));
    }

    #[test]
    fn a_wrong_expectation_is_found_out() {
        let asked = SpreadSettings { nodes: vec![100], modes: vec![Mode::Pull], ..SpreadSettings::default() };
        let outcomes = Lab { runs: Some(100), ..Lab::default() }.run_spread(&asked);
        let rounds = outcomes.rows[0].clone();
        assert!(
            rounds.is_accepted()
                && !rounds
                    .with_absolute_tolerance(theory::asymptotic_rounds(Mode::Push, 100), 0.4)
                    .is_accepted()
        );
    }

    #[test]
    fn pictures_show_what_was_asked_alone() {
        let asked = SpreadSettings { nodes: vec![20], modes: vec![Mode::Push], ..SpreadSettings::default() };
        let findings = Lab { runs: Some(2), ..Lab::default() }.run_spread(&asked);
        assert_eq!(findings.figures.len(), 1, "push has no free timers");
        assert_eq!(findings.render_figures()[0].0, "spread-1.svg");
    }
}
