//! The `scale` experiment: how long a write takes to reach up to 10,000 nodes in the full protocol.
//!
//! Most measurements disable rumors, and compare one and three exchanges per interval with the
//! [`AsyncEpidemic`] model. A final measurement shows how much rumors speed this up.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};
use tidings_world::{NodeIndex, PerMille, Simulation};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::async_epidemic::{AsyncEpidemic, ExchangeTiming};
use crate::models::epidemic_theory;
use crate::models::rng::{LabRng, Probability};
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::{GOSSIP_INTERVAL, config_without_rumors};

/// The cluster sizes to measure, in nodes.
const CLUSTER_SIZES: [usize; 3] = [100, 1_000, 10_000];

/// Runs the `scale` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    for (fanout, loss, latency) in [(1, 0, 10), (3, 0, 10), (3, 100, 10), (3, 250, 0)] {
        let setting = Setting { fanout, loss, latency };
        // The reference values cover only one cluster size at 25 % loss, and 10,000 nodes with loss take
        // minutes to simulate.
        let is_measured = |node_count: usize| match loss {
            0 => true,
            1..250 => node_count <= 1_000,
            250.. => node_count == 1_000,
        };
        for node_count in CLUSTER_SIZES.into_iter().filter(|&node_count| is_measured(node_count)) {
            rows.extend(setting.compare_tidings_with_models(lab, node_count));
        }
    }
    rows.extend(measure_spread_with_rumors(lab));
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Scale, rows, figures }
}

/// The fan-out and network conditions of one measurement.
///
/// Do not rename this type or its fields: their `Debug` text seeds the random numbers of each measurement.
#[derive(Debug, Clone, Copy)]
struct Setting {
    /// The number of exchanges that each node starts per gossip interval.
    fanout: usize,
    /// The message loss rate, in thousandths.
    loss: u16,
    /// The one-way message latency, as a percentage of the gossip interval.
    latency: u64,
}

impl Setting {
    fn result_row(self, node_count: usize, timing: &str, metric: &str, measured: f64) -> Row {
        let params = vec![
            ("nodes", node_count.into()),
            ("fanout", self.fanout.into()),
            ("loss", (f64::from(self.loss) / 1_000.0).into()),
            ("latency", (self.latency as f64 / 100.0).into()),
            ("timing", timing.into()),
            ("metric", metric.into()),
        ];
        Row::new(Experiment::Scale, params, measured)
    }

    /// Measures simulated Tidings nodes and compares them with two models. In the burst model, a node starts
    /// all exchanges of a gossip interval at once. In the staggered model, it spaces them over the interval,
    /// as Tidings does.
    fn compare_tidings_with_models(self, lab: &Lab<'_>, node_count: usize) -> Vec<Row> {
        let mut rows = Vec::new();
        let (burst, burst_rows) = self.measure_async_model(lab, node_count, ExchangeTiming::Burst);
        let (staggered, staggered_rows) =
            self.measure_async_model(lab, node_count, ExchangeTiming::Staggered);
        if self.fanout > 1 {
            rows.extend(burst_rows);
        }
        rows.extend(staggered_rows);
        let write_stats = self.measure_tidings(lab, node_count);
        let mean = |metric: fn(&WriteSpreadStats) -> f64| Sample::new(write_stats.iter().map(metric)).mean();
        let row = |metric: &str, measured| self.result_row(node_count, "protocol", metric, measured);
        let intervals = row("intervals", mean(|stats| stats.intervals_to_last_node))
            .with_expected(staggered.intervals_to_last_node);
        let copies =
            row("copies", mean(|stats| stats.copies_per_node)).with_expected(staggered.copies_per_node);
        let is_large = node_count > 1_000;
        let max_intervals = match (self.fanout, self.loss) {
            (1, _) => 1.15 * staggered.intervals_to_last_node,
            // Staggering saves a seventh of the time, but only if the peers' addresses are already validated.
            (_, 0) if !is_large => {
                f64::min(1.1 * staggered.intervals_to_last_node, 0.87 * burst.intervals_to_last_node)
            }
            (_, 0) => 1.15 * burst.intervals_to_last_node,
            (_, _) => 1.1 * staggered.intervals_to_last_node,
        };
        rows.push(intervals.at_most(max_intervals));
        let p99 = row(
            "p99",
            Sample::new(write_stats.iter().map(|stats| stats.intervals_to_last_node)).percentile(99),
        );
        rows.push(if self.fanout == 1 { p99 } else { p99.at_most(burst.p99_intervals_to_last_node) });
        rows.push(
            row("t_ave", mean(|stats| stats.mean_arrival_intervals))
                .with_expected(staggered.mean_arrival_intervals),
        );
        // The protocol retries unanswered messages and the models do not, so the number of copies is not
        // always comparable.
        let matches_model_assumptions = self.loss == 0 && !is_large;
        rows.push(if matches_model_assumptions {
            copies.at_most(1.05 * staggered.copies_per_node)
        } else {
            copies
        });
        rows
    }

    fn measure_async_model(
        self,
        lab: &Lab<'_>,
        node_count: usize,
        exchange_timing: ExchangeTiming,
    ) -> (ModelPrediction, Vec<Row>) {
        let Self { fanout, loss, latency } = self;
        let loss_rate = f64::from(loss) / 1_000.0;
        let model = AsyncEpidemic {
            nodes: node_count,
            fanout,
            exchange_timing,
            latency_percent_of_interval: latency,
            loss_probability: Probability::from_fraction(loss_rate),
        };
        let label = format!("scale, {node_count} nodes, free timers, {self:?}, {exchange_timing:?}");
        let outcomes = lab
            .collect_parallel_runs(&label, (1_000_000 / node_count).clamp(200, 1_000), |rng| model.run(rng));
        let time_to_last_node = Sample::new(outcomes.iter().map(|outcome| outcome.time_to_last_node));
        let mean = |metric: fn(&crate::models::sync_epidemic::EpidemicOutcome) -> f64| {
            Sample::new(outcomes.iter().map(metric)).mean()
        };
        let prediction = ModelPrediction {
            intervals_to_last_node: time_to_last_node.mean(),
            p99_intervals_to_last_node: time_to_last_node.percentile(99),
            mean_arrival_intervals: mean(|outcome| outcome.mean_arrival_time),
            copies_per_node: mean(|outcome| outcome.copies_per_node),
        };
        let timing = if exchange_timing == ExchangeTiming::Burst && fanout > 1 { "burst" } else { "event" };
        let intervals = self.result_row(node_count, timing, "intervals", prediction.intervals_to_last_node);
        let rows = vec![
            match epidemic_theory::expected_async_intervals(
                node_count,
                fanout,
                loss_rate,
                latency,
                exchange_timing == ExchangeTiming::Burst,
            ) {
                Some(expected) => intervals
                    .with_expected(expected.value)
                    .within(expected.min_accepted, expected.max_accepted),
                None => intervals,
            },
            self.result_row(node_count, timing, "p99", prediction.p99_intervals_to_last_node),
            self.result_row(node_count, timing, "copies", prediction.copies_per_node),
        ];
        (prediction, rows)
    }

    /// Measures writes in several clusters of simulated Tidings nodes. Within a cluster, each write reaches
    /// all nodes before the next one is made.
    fn measure_tidings(self, lab: &Lab<'_>, node_count: usize) -> Vec<WriteSpreadStats> {
        let label = format!("scale, {node_count} nodes, the full protocol, {self:?}");
        let (cluster_count, writes_per_cluster) = match node_count {
            ..1_000 => (20, 10),
            1_000..10_000 => (2, 20),
            // A cluster of this size needs gigabytes of memory.
            _ => (1, 2),
        };
        // The warm-up lets most pairs of nodes validate each other's addresses. It is skipped for 10,000
        // nodes, which would not all meet within an hour, and under loss, where nodes retry anyway.
        let warmup_intervals = match (self.loss, node_count) {
            (0, ..1_000) => 150,
            (0, 1_000..10_000) => 600,
            (_, _) => 0,
        };
        let config = Config { fanout: self.fanout, ..config_without_rumors() };
        let stats_by_cluster = lab.collect_parallel_runs(&label, cluster_count, |rng| {
            let (mut sim, nodes) = start_cluster(node_count, &config, self.latency, rng);
            sim.run(warmup_intervals * GOSSIP_INTERVAL);
            sim.network.loss = PerMille(self.loss);
            (0..writes_per_cluster)
                .map(|write_index| simulate_write_spread(&mut sim, &nodes, write_index, rng))
                .collect::<Vec<_>>()
        });
        stats_by_cluster.into_iter().flatten().collect()
    }
}

/// A simplified epidemic model's results for spreading one write: the time until the last node has it (mean
/// and 99th percentile), the mean time until a node has it, and the copies sent per node.
struct ModelPrediction {
    intervals_to_last_node: f64,
    p99_intervals_to_last_node: f64,
    mean_arrival_intervals: f64,
    copies_per_node: f64,
}

/// The measurements of one write on simulated Tidings nodes: the time until the last node has it, the mean
/// time until a node has it, and the copies sent per node.
struct WriteSpreadStats {
    intervals_to_last_node: f64,
    mean_arrival_intervals: f64,
    copies_per_node: f64,
}

/// Starts a cluster whose nodes already know each other. `latency_percent` is the one-way latency as a
/// percentage of the gossip interval.
fn start_cluster(
    node_count: usize,
    config: &Config,
    latency_percent: u64,
    rng: &mut LabRng,
) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(rng.next_u64());
    let latency = GOSSIP_INTERVAL * u32::try_from(latency_percent).unwrap_or(0) / 100;
    sim.network.latency = (latency, latency);
    let nodes = sim.start_with_known_members(node_count, config);
    (sim, nodes)
}

/// Writes a key at a random node and a random time, and measures how the write spreads to all nodes.
fn simulate_write_spread(
    sim: &mut Simulation,
    nodes: &[NodeIndex],
    write_index: usize,
    rng: &mut LabRng,
) -> WriteSpreadStats {
    let phase = GOSSIP_INTERVAL * u32::try_from(rng.gen_below(1_000)).unwrap_or(0) / 1_000;
    sim.run(GOSSIP_INTERVAL + phase);
    let writer = nodes[rng.gen_below(nodes.len())];
    let owner = sim.name(writer).clone();
    let key = format!("key-{write_index}");
    let entries_before = sim.counts().entries;
    sim.set(writer, &key, &"v".repeat(64));
    let arrival_times =
        sim.run_until_each(nodes, 300 * GOSSIP_INTERVAL, |core| core.value(&owner, &key).is_some());
    assert_eq!(arrival_times.len(), nodes.len(), "all have it within 300 intervals");
    let arrival_times = arrival_times.iter().map(Duration::as_secs_f64);
    let node_count = nodes.len() as f64;
    WriteSpreadStats {
        intervals_to_last_node: arrival_times.clone().fold(0.0, f64::max),
        mean_arrival_intervals: arrival_times.sum::<f64>() / (node_count - 1.0),
        copies_per_node: (sim.counts().entries - entries_before) as f64 / node_count,
    }
}

/// Measures writes among 1,000 nodes with the default rumor strategy in addition to gossip rounds. The
/// one-way latency is a tenth of the interval.
fn measure_spread_with_rumors(lab: &Lab<'_>) -> Vec<Row> {
    const NODE_COUNT: usize = 1_000;
    let setting = Setting { fanout: 3, loss: 0, latency: 10 };
    let config = Config { mongering: RumorSpread::default(), fanout: 3, ..config_without_rumors() };
    let stats_by_cluster = lab.collect_parallel_runs("scale, rumors and rounds", 4, |rng| {
        let (mut sim, nodes) = start_cluster(NODE_COUNT, &config, setting.latency, rng);
        (0..5)
            .map(|write_index| simulate_write_spread(&mut sim, &nodes, write_index, rng))
            .collect::<Vec<_>>()
    });
    let mean = |metric: fn(&WriteSpreadStats) -> f64| {
        Sample::new(stats_by_cluster.iter().flatten().map(metric)).mean()
    };
    let row = |metric: &str, measured| setting.result_row(NODE_COUNT, "rumors and rounds", metric, measured);
    vec![
        row("intervals", mean(|stats| stats.intervals_to_last_node)),
        // With gossip rounds alone and bursts of three exchanges, a node has the write after 2.5 intervals on
        // average. The goal is half of that.
        row("t_ave", mean(|stats| stats.mean_arrival_intervals)).with_expected(1.25).at_most(1.25),
        row("copies", mean(|stats| stats.copies_per_node)).at_most(3.0),
    ]
}

fn build_figure(rows: &[Row]) -> Figure {
    let points = |fanout: f64, timing: &str| {
        let matching_rows = rows
            .iter()
            .filter(|row| row.param_equals("timing", timing) && row.param_equals("metric", "intervals"));
        let matching_rows = matching_rows
            .filter(|row| row.numeric_param("fanout") == fanout && row.numeric_param("loss") == 0.0);
        matching_rows.map(|row| (row.numeric_param("nodes"), row.measured)).collect()
    };
    let mut series = Vec::new();
    for (colour, (fanout, name)) in [(1.0, "one exchange"), (3.0, "three exchanges")].into_iter().enumerate()
    {
        series.push(Series::new(
            format!("{name}, the model"),
            colour,
            SeriesStyle::Line,
            points(fanout, "event"),
        ));
        series.push(Series::new(name, colour, SeriesStyle::Points, points(fanout, "protocol")));
    }
    Figure {
        title: "Time for a write to reach all nodes by periodic gossip alone".to_owned(),
        x: Axis::log("nodes"),
        y: Axis::linear("gossip intervals"),
        series,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tidings_spread_time_matches_the_staggered_exchange_model() {
        let lab = Lab { runs: Some(8), ..Lab::default() };
        let rows = Setting { fanout: 3, loss: 0, latency: 10 }.compare_tidings_with_models(&lab, 100);
        let intervals_row = rows
            .iter()
            .find(|row| row.param_equals("timing", "protocol") && row.param_equals("metric", "intervals"));
        let intervals_row = intervals_row.expect("it is measured");
        assert!(intervals_row.measured > 1.5 && intervals_row.measured < 3.0, "{intervals_row:?}");
    }
}
