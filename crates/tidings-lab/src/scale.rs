//! The full protocol with up to ten thousand nodes: how long a write takes by rounds alone, with one and with three
//! exchanges in an interval, and what rumors add to that.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};

use crate::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::full_protocol::{GOSSIP_INTERVAL, config_without_rumors};
use crate::rng::{LabRng, Probability};
use crate::runner::Lab;
use crate::sample::Sample;
use crate::theory;
use tidings_world::{NodeIndex, PerMille, Simulation};

/// How many nodes there are.
const CLUSTER_SIZES: [usize; 3] = [100, 1_000, 10_000];

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    for (fanout, loss, latency) in [(1, 0, 10), (3, 0, 10), (3, 100, 10), (3, 250, 0)] {
        let setting = Setting { fanout, loss, latency };
        // Published tables have one size for a loss of a quarter. Ten thousand nodes that lose messages take minutes.
        let is_measured = |nodes: usize| match loss {
            0 => true,
            1..250 => nodes <= 1_000,
            250.. => nodes == 1_000,
        };
        for nodes in CLUSTER_SIZES.into_iter().filter(|&nodes| is_measured(nodes)) {
            rows.extend(setting.measure_models_and_protocol(lab, nodes));
        }
    }
    rows.extend(measure_with_rumors(lab));
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Scale, rows, figures }
}

/// How the nodes gossip, and over what network.
#[derive(Debug, Clone, Copy)]
struct Setting {
    /// How many exchanges a node begins in an interval.
    fanout: usize,
    /// How many of a thousand messages are lost.
    loss: u16,
    /// How long a message takes, in hundredths of the interval.
    latency: u64,
}

impl Setting {
    fn result_row(self, nodes: usize, timing: &str, metric: &str, measured: f64) -> Row {
        let params = vec![
            ("nodes", nodes.into()),
            ("fanout", self.fanout.into()),
            ("loss", (f64::from(self.loss) / 1_000.0).into()),
            ("latency", (self.latency as f64 / 100.0).into()),
            ("timing", timing.into()),
            ("metric", metric.into()),
        ];
        Row::new(Experiment::Scale, params, measured)
    }

    /// Two models and the full protocol. In one model the exchanges of an interval begin at once. In the other one they
    /// are spread over the interval, as in the protocol.
    fn measure_models_and_protocol(self, lab: &Lab<'_>, nodes: usize) -> Vec<Row> {
        let mut rows = Vec::new();
        let (burst, of_burst) = self.measure_async_model(lab, nodes, ExchangeTiming::Burst);
        let (spread, of_spread) = self.measure_async_model(lab, nodes, ExchangeTiming::Staggered);
        if self.fanout > 1 {
            rows.extend(of_burst);
        }
        rows.extend(of_spread);
        let writes = self.measure_full_protocol(lab, nodes);
        let mean = |of: fn(&WriteSpreadStats) -> f64| Sample::new(writes.iter().map(of)).mean();
        let row = |metric: &str, measured| self.result_row(nodes, "protocol", metric, measured);
        let intervals = row("intervals", mean(|write| write.intervals_to_last_node))
            .with_expected(spread.intervals_to_last_node);
        let copies = row("copies", mean(|write| write.copies_per_node)).with_expected(spread.copies_per_node);
        let is_large = nodes > 1_000;
        rows.push(intervals.at_most(match (self.fanout, self.loss) {
            (1, _) => 1.15 * spread.intervals_to_last_node,
            // Exchanges that do not begin at once save a seventh of the time, if addresses are proved.
            (_, 0) if !is_large => {
                f64::min(1.1 * spread.intervals_to_last_node, 0.87 * burst.intervals_to_last_node)
            }
            (_, 0) => 1.15 * burst.intervals_to_last_node,
            (_, _) => 1.1 * spread.intervals_to_last_node,
        }));
        let slowest =
            row("p99", Sample::new(writes.iter().map(|write| write.intervals_to_last_node)).percentile(99));
        rows.push(if self.fanout == 1 { slowest } else { slowest.at_most(burst.p99_intervals_to_last_node) });
        rows.push(
            row("t_ave", mean(|write| write.mean_intervals_to_node))
                .with_expected(spread.mean_intervals_to_node),
        );
        // The protocol repeats what got no answer, and the models do not.
        let is_plain = self.loss == 0 && !is_large;
        rows.push(if is_plain { copies.at_most(1.05 * spread.copies_per_node) } else { copies });
        rows
    }

    fn measure_async_model(
        self,
        lab: &Lab<'_>,
        nodes: usize,
        beat: ExchangeTiming,
    ) -> (ModelPrediction, Vec<Row>) {
        let Self { fanout, loss, latency } = self;
        let share = f64::from(loss) / 1_000.0;
        let timers = AsyncEpidemic {
            nodes,
            fanout,
            exchange_timing: beat,
            latency_percent_of_interval: latency,
            loss_probability: Probability::from_fraction(share),
        };
        let what = format!("scale, {nodes} nodes, free timers, {self:?}, {beat:?}");
        let outcomes =
            lab.measure_runs(&what, (1_000_000 / nodes).clamp(200, 1_000), |chance| timers.run(chance));
        let last = Sample::new(outcomes.iter().map(|outcome| outcome.time_to_last_node));
        let mean = |of: fn(&crate::sync_epidemic::EpidemicOutcome) -> f64| {
            Sample::new(outcomes.iter().map(of)).mean()
        };
        let expected = ModelPrediction {
            intervals_to_last_node: last.mean(),
            p99_intervals_to_last_node: last.percentile(99),
            mean_intervals_to_node: mean(|outcome| outcome.mean_time_to_node),
            copies_per_node: mean(|outcome| outcome.copies_per_node),
        };
        let timing = if beat == ExchangeTiming::Burst && fanout > 1 { "burst" } else { "event" };
        let intervals = self.result_row(nodes, timing, "intervals", expected.intervals_to_last_node);
        let rows = vec![
            match theory::expected_async_intervals(
                nodes,
                fanout,
                share,
                latency,
                beat == ExchangeTiming::Burst,
            ) {
                Some(theory) => {
                    intervals.with_expected(theory.value).within(theory.min_accepted, theory.max_accepted)
                }
                None => intervals,
            },
            self.result_row(nodes, timing, "p99", expected.p99_intervals_to_last_node),
            self.result_row(nodes, timing, "copies", expected.copies_per_node),
        ];
        (expected, rows)
    }

    /// Writes in clusters of the full protocol, one after the other in each cluster.
    fn measure_full_protocol(self, lab: &Lab<'_>, nodes: usize) -> Vec<WriteSpreadStats> {
        let what = format!("scale, {nodes} nodes, the full protocol, {self:?}");
        let (clusters, writes) = match nodes {
            ..1_000 => (20, 10),
            1_000..10_000 => (2, 20),
            // Each of these clusters takes gigabytes.
            _ => (1, 2),
        };
        // For how many intervals the nodes have gossiped before. By then, most addresses are proved to most nodes. Ten
        // thousand nodes would not have met in an hour. And if messages are lost, nodes ask again anyway.
        let known_for = match (self.loss, nodes) {
            (0, ..1_000) => 150,
            (0, 1_000..10_000) => 600,
            (_, _) => 0,
        };
        let config = Config { fanout: self.fanout, ..config_without_rumors() };
        let all = lab.measure_runs(&what, clusters, |chance| {
            let (mut sim, places) = start_cluster(nodes, &config, self.latency, chance);
            sim.run(known_for * GOSSIP_INTERVAL);
            sim.network.loss = PerMille(self.loss);
            (0..writes)
                .map(|number| simulate_write_spread(&mut sim, &places, number, chance))
                .collect::<Vec<_>>()
        });
        all.into_iter().flatten().collect()
    }
}

/// What a model finds: when the last node knows the value, on average and in the slowest run of a hundred; when a node
/// knows it on average; and how many copies each node is sent.
struct ModelPrediction {
    intervals_to_last_node: f64,
    p99_intervals_to_last_node: f64,
    mean_intervals_to_node: f64,
    copies_per_node: f64,
}

/// How a write spread: when the last node had it, when a node had it on average, and how many copies each node was
/// sent.
struct WriteSpreadStats {
    intervals_to_last_node: f64,
    mean_intervals_to_node: f64,
    copies_per_node: f64,
}

/// A cluster whose nodes have known each other for long.
fn start_cluster(
    nodes: usize,
    config: &Config,
    latency: u64,
    chance: &mut LabRng,
) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(chance.next_u64());
    let latency = GOSSIP_INTERVAL * u32::try_from(latency).unwrap_or(0) / 100;
    sim.network.latency = (latency, latency);
    let places = sim.start_with_known_members(nodes, config);
    (sim, places)
}

/// Lets a node write at a random moment, and waits until all nodes have it.
fn simulate_write_spread(
    sim: &mut Simulation,
    places: &[NodeIndex],
    number: usize,
    chance: &mut LabRng,
) -> WriteSpreadStats {
    sim.run(GOSSIP_INTERVAL + GOSSIP_INTERVAL * u32::try_from(chance.gen_below(1_000)).unwrap_or(0) / 1_000);
    let writer = places[chance.gen_below(places.len())];
    let owner = sim.name(writer).clone();
    let key = format!("key-{number}");
    let before = sim.counts().entries;
    sim.set(writer, &key, &"v".repeat(64));
    let times = sim.run_until_each(places, 300 * GOSSIP_INTERVAL, |core| core.value(&owner, &key).is_some());
    assert_eq!(times.len(), places.len(), "all have it within 300 intervals");
    let times = times.iter().map(Duration::as_secs_f64);
    let nodes = places.len() as f64;
    WriteSpreadStats {
        intervals_to_last_node: times.clone().fold(0.0, f64::max),
        mean_intervals_to_node: times.sum::<f64>() / (nodes - 1.0),
        copies_per_node: (sim.counts().entries - before) as f64 / nodes,
    }
}

/// Rumors with their default settings, and rounds behind them. A message takes a tenth of the interval.
fn measure_with_rumors(lab: &Lab<'_>) -> Vec<Row> {
    const NODE_COUNT: usize = 1_000;
    let setting = Setting { fanout: 3, loss: 0, latency: 10 };
    let config = Config { mongering: RumorSpread::default(), fanout: 3, ..config_without_rumors() };
    let all = lab.measure_runs("scale, rumors and rounds", 4, |chance| {
        let (mut sim, places) = start_cluster(NODE_COUNT, &config, setting.latency, chance);
        (0..5).map(|number| simulate_write_spread(&mut sim, &places, number, chance)).collect::<Vec<_>>()
    });
    let mean = |of: fn(&WriteSpreadStats) -> f64| Sample::new(all.iter().flatten().map(of)).mean();
    let row = |metric: &str, measured| setting.result_row(NODE_COUNT, "rumors and rounds", metric, measured);
    vec![
        row("intervals", mean(|write| write.intervals_to_last_node)),
        // By rounds alone, with three exchanges at once, a node has the write after 2.5 intervals on average. The goal
        // is half of that.
        row("t_ave", mean(|write| write.mean_intervals_to_node)).with_expected(1.25).at_most(1.25),
        row("copies", mean(|write| write.copies_per_node)).at_most(3.0),
    ]
}

fn build_figure(rows: &[Row]) -> Figure {
    let series = |fanout: f64, timing: &str| {
        let of = rows
            .iter()
            .filter(|row| row.param_equals("timing", timing) && row.param_equals("metric", "intervals"));
        let of = of.filter(|row| row.numeric_param("fanout") == fanout && row.numeric_param("loss") == 0.0);
        of.map(|row| (row.numeric_param("nodes"), row.measured)).collect()
    };
    let mut all = Vec::new();
    for (colour, (fanout, name)) in [(1.0, "one exchange"), (3.0, "three exchanges")].into_iter().enumerate()
    {
        all.push(Series::new(
            format!("{name}, the model"),
            colour,
            SeriesStyle::Line,
            series(fanout, "event"),
        ));
        all.push(Series::new(name, colour, SeriesStyle::Points, series(fanout, "protocol")));
    }
    Figure {
        title: "A write to the last node by rounds alone, the full protocol".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("intervals T"),
        series: all,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_exchanges_are_as_fast_in_the_protocol_as_in_the_model() {
        let lab = Lab { runs: Some(8), ..Lab::default() };
        let rows = Setting { fanout: 3, loss: 0, latency: 10 }.measure_models_and_protocol(&lab, 100);
        let last = rows
            .iter()
            .find(|row| row.param_equals("timing", "protocol") && row.param_equals("metric", "intervals"));
        let last = last.expect("it is measured");
        assert!(last.measured > 1.5 && last.measured < 3.0, "{last:?}");
    }
}
