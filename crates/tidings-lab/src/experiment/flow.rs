//! The `flow` experiment: write throughput, fairness and replica staleness in the full protocol under
//! overload.
//!
//! Together the nodes try to write more than gossip datagrams can carry. The runs compare flow control on and
//! off, with and without streams. The idea follows section 4 of van Renesse et al. 2008 (Scuttlebutt), whose
//! own model is in `scuttlebutt.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Config, Key, NodeId, Value};
use tidings_world::{NodeIndex, Simulation, StreamFault};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::rng::LabRng;
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::{GOSSIP_INTERVAL, config_without_rumors, start_converged_cluster};

/// The number of runs for each [`Setup`].
const RUN_COUNT: usize = 2;
/// The number of keys that each node writes to. It is large, so that few writes are overwritten before they
/// have been gossiped.
const KEYS_PER_NODE: usize = 250;
/// The number of times per gossip interval that each node tries to make its pending writes.
const WRITE_ATTEMPTS_PER_INTERVAL: u32 = 10;
/// The number of gossip intervals for the write rate limits to settle, and the number of intervals measured
/// after that.
const WARMUP_AND_MEASURED_INTERVALS: (usize, usize) = (120, 40);
/// The number of nodes whose replicas are checked for staleness.
const OBSERVER_COUNT: usize = 8;
/// The total write load that the nodes would produce without throttling, in full datagrams per gossip
/// interval.
const OFFERED_DATAGRAMS_PER_INTERVAL: f64 = 20.0;

/// Runs the `flow` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut series = Vec::new();
    let setups = [
        Setup { nodes: 32, deltas: 50, ..Setup::BASELINE },
        Setup { nodes: 32, deltas: 25, ..Setup::BASELINE },
        Setup { nodes: 64, deltas: 50, ..Setup::BASELINE },
        Setup { nodes: 64, deltas: 25, ..Setup::BASELINE },
        Setup { greed: 10.0, ..Setup::BASELINE },
        Setup { flow_control: false, ..Setup::BASELINE },
        Setup { streams: true, ..Setup::BASELINE },
        Setup { streams: true, flow_control: false, ..Setup::BASELINE },
    ];
    for (colour, setup) in setups.into_iter().enumerate() {
        let runs = lab.collect_parallel_runs(&format!("flow, {setup:?}"), RUN_COUNT, |rng| {
            setup.run(WARMUP_AND_MEASURED_INTERVALS, rng)
        });
        rows.extend(setup.result_rows(&runs));
        let points = runs[0].staleness_by_interval.iter().enumerate();
        let points = points.map(|(interval, &staleness)| (interval as f64 + 1.0, staleness)).collect();
        series.push(Series::new(setup.name(), colour, SeriesStyle::Line, points));
    }
    let figure = Figure {
        title: "Maximum staleness while writes exceed the capacity of datagrams".to_owned(),
        x: Axis::linear("gossip intervals"),
        y: Axis::linear("age of the oldest undelivered write"),
        series,
    };
    Findings { experiment: Experiment::Flow, rows, figures: vec![figure] }
}

/// The cluster size, write load and protocol settings of one flow control measurement.
///
/// Do not rename this type or its fields: their `Debug` text seeds the random numbers of each measurement.
#[derive(Debug, Clone, Copy)]
struct Setup {
    nodes: usize,
    /// The approximate number of writes that fit in one datagram.
    deltas: usize,
    /// The first node's desired write rate, as a multiple of an equal share of the cluster's total write
    /// load. If this is above 1, each other node wants only a quarter of an equal share.
    greed: f64,
    flow_control: bool,
    /// Whether nodes can open streams for large transfers. If `false`, the network refuses them.
    streams: bool,
}

impl Setup {
    const BASELINE: Self = Self { nodes: 32, deltas: 50, greed: 1.0, flow_control: true, streams: false };

    fn name(self) -> String {
        let Self { nodes, deltas, greed, flow_control, streams } = self;
        let flow_control_suffix = if flow_control { "" } else { ", without flow control" };
        let streams_suffix = if streams { ", with streams" } else { "" };
        let greed_suffix = if greed > 1.0 { ", one greedy writer" } else { "" };
        format!(
            "{nodes} nodes, {deltas} writes per datagram{greed_suffix}{flow_control_suffix}{streams_suffix}"
        )
    }

    fn run(self, warmup_and_measured_intervals: (usize, usize), rng: &mut LabRng) -> FlowRunStats {
        let config = Config {
            datagram: DATAGRAM_OVERHEAD_BYTES + self.deltas * BYTES_PER_DELTA,
            flow_control: self.flow_control,
            ..config_without_rumors()
        };
        let fair_share = OFFERED_DATAGRAMS_PER_INTERVAL * self.deltas as f64 / self.nodes as f64;
        // When one node is greedy, the others demand about half of the rate that flow control would allow
        // them.
        let desired_write_rate = |node| match self.greed {
            1.0 => fair_share,
            greed if node == 0 => fair_share * greed,
            _ => fair_share / 4.0,
        };
        let mut workload = WriteWorkload::new(self.nodes, &config, desired_write_rate, rng);
        if !self.streams {
            workload.sim.network.streams = StreamFault::Refused;
        }
        workload.warm_up_and_measure(warmup_and_measured_intervals, rng)
    }

    fn result_rows(self, runs: &[FlowRunStats]) -> Vec<Row> {
        let row = |metric: &str, metric_of: &dyn Fn(&FlowRunStats) -> f64| {
            let params = vec![
                ("nodes", self.nodes.into()),
                ("writes_in_a_datagram", self.deltas.into()),
                ("greed", self.greed.into()),
                ("flow_control", (if self.flow_control { "on" } else { "off" }).into()),
                ("streams", (if self.streams { "yes" } else { "refused" }).into()),
            ];
            let row = Row::new(Experiment::Flow, params, Sample::new(runs.iter().map(metric_of)).mean());
            row.with_param("metric", metric)
        };
        vec![
            row("writes_per_interval", &FlowRunStats::total_write_rate),
            row("datagrams_of_writes_per_interval", &|stats| stats.total_write_rate() / self.deltas as f64),
            row("fairness", &|stats| jain_fairness_index(&stats.write_rate_by_node)),
            row("staleness_peak_intervals", &|stats| stats.peak_staleness()),
            row("staleness_settled_intervals", &|stats| {
                stats.mean_staleness_after_warmup(WARMUP_AND_MEASURED_INTERVALS.0)
            }),
            row("bytes_per_node_interval", &|stats| stats.bytes_per_node_interval),
        ]
    }
}

/// The encoded size of a delta that writes an 8-byte value to a 7-byte key.
const BYTES_PER_DELTA: usize = 40;
/// The number of bytes in a datagram that are not available for deltas.
const DATAGRAM_OVERHEAD_BYTES: usize = 200;

/// A simulated cluster in which each node writes at its desired rate, as far as flow control allows.
struct WriteWorkload {
    sim: Simulation,
    nodes: Vec<NodeIndex>,
    /// For each node, the number of writes per gossip interval that the node would make without throttling.
    desired_writes_per_interval: Vec<f64>,
    /// For each node, the backlog of writes that are due but not yet made. May be fractional.
    pending_writes: Vec<f64>,
    /// For each owner, its version at the start of the run, and the time at which it wrote each later
    /// version.
    write_history: BTreeMap<NodeId, (u64, Vec<Duration>)>,
}

/// The measurements of one run of a [`Setup`].
struct FlowRunStats {
    /// For each node, the mean number of accepted writes per gossip interval after the warm-up.
    write_rate_by_node: Vec<f64>,
    /// For each gossip interval, the staleness at its end: the age of the oldest write that some observing
    /// node still lacked, in intervals.
    staleness_by_interval: Vec<f64>,
    /// The mean number of bytes that a node sent per gossip interval after the warm-up.
    bytes_per_node_interval: f64,
}

impl FlowRunStats {
    fn total_write_rate(&self) -> f64 {
        self.write_rate_by_node.iter().sum()
    }

    fn peak_staleness(&self) -> f64 {
        self.staleness_by_interval.iter().copied().fold(0.0, f64::max)
    }

    /// Returns the mean of the staleness values of all gossip intervals, ignoring the first
    /// `warmup_intervals`.
    fn mean_staleness_after_warmup(&self, warmup_intervals: usize) -> f64 {
        Sample::new(self.staleness_by_interval[warmup_intervals..].iter().copied()).mean()
    }
}

impl WriteWorkload {
    fn new(
        node_count: usize,
        config: &Config,
        desired_write_rate: impl Fn(usize) -> f64,
        rng: &mut LabRng,
    ) -> Self {
        let (sim, nodes) = start_converged_cluster(node_count, config, rng);
        let initial_history =
            |node: &NodeIndex| (sim.name(*node).id(), (sim.core(*node).own_version().0, Vec::new()));
        let write_history = nodes.iter().map(initial_history).collect();
        let desired_writes_per_interval = (0..node_count).map(desired_write_rate).collect();
        Self { sim, nodes, desired_writes_per_interval, pending_writes: vec![0.0; node_count], write_history }
    }

    /// Runs the workload for one gossip interval, and returns the number of accepted writes of each node.
    fn run_interval(&mut self, rng: &mut LabRng) -> Vec<usize> {
        let mut writes_by_node = vec![0; self.nodes.len()];
        for _ in 0..WRITE_ATTEMPTS_PER_INTERVAL {
            for (node, write_count) in writes_by_node.iter_mut().enumerate() {
                let desired_writes = self.desired_writes_per_interval[node];
                let max_backlog = desired_writes.max(1.0);
                let backlog =
                    self.pending_writes[node] + desired_writes / f64::from(WRITE_ATTEMPTS_PER_INTERVAL);
                self.pending_writes[node] = backlog.min(max_backlog);
                while self.pending_writes[node] >= 1.0 && self.try_write(node, rng) {
                    self.pending_writes[node] -= 1.0;
                    *write_count += 1;
                }
            }
            self.sim.run(GOSSIP_INTERVAL / WRITE_ATTEMPTS_PER_INTERVAL);
        }
        writes_by_node
    }

    fn try_write(&mut self, node: usize, rng: &mut LabRng) -> bool {
        let key = Key::new(&format!("key-{:03}", rng.gen_below(KEYS_PER_NODE))).expect("a proper key");
        let writer = self.nodes[node];
        let now = self.sim.now();
        let is_accepted = self.sim.try_set(writer, vec![(key, Value::from(&b"12345678"[..]))]).is_ok();
        if is_accepted {
            let owner = self.sim.name(writer).id();
            let (_, write_times) =
                self.write_history.get_mut(&owner).expect("every node has a write history");
            write_times.push(now);
        }
        is_accepted
    }

    /// Returns the age of the oldest write that some observer still lacks, in gossip intervals.
    fn max_staleness_intervals(&self) -> f64 {
        let now = self.sim.now();
        let staleness_of = |observer: &NodeIndex, (owner, history): (&NodeId, &(u64, Vec<Duration>))| {
            let (initial_version, write_times) = history;
            let replica = self.sim.core(*observer).replica(*owner);
            let known_version = replica.map_or(*initial_version, |replica| replica.max_version().0);
            let received_writes = usize::try_from(known_version.saturating_sub(*initial_version)).ok();
            let first_missing_at = received_writes.and_then(|index| write_times.get(index));
            first_missing_at.map_or(Duration::ZERO, |&written_at| now.saturating_sub(written_at))
        };
        let observers = self.nodes.iter().take(OBSERVER_COUNT);
        let max_age = observers
            .flat_map(|observer| self.write_history.iter().map(move |owner| staleness_of(observer, owner)))
            .max();
        max_age.unwrap_or_default().as_secs_f64() / GOSSIP_INTERVAL.as_secs_f64()
    }

    /// Runs the workload for `warmup_intervals`, so that the write rate limits settle, and then measures it
    /// for `measured_intervals`.
    fn warm_up_and_measure(
        &mut self,
        (warmup_intervals, measured_intervals): (usize, usize),
        rng: &mut LabRng,
    ) -> FlowRunStats {
        let mut write_rate_by_node = vec![0.0; self.nodes.len()];
        let mut staleness_by_interval = Vec::new();
        let mut counts_before = self.sim.counts();
        for interval in 0..warmup_intervals + measured_intervals {
            if interval == warmup_intervals {
                counts_before = self.sim.counts();
            }
            let writes_by_node = self.run_interval(rng);
            if interval >= warmup_intervals {
                for (rate, write_count) in write_rate_by_node.iter_mut().zip(writes_by_node) {
                    *rate += write_count as f64 / measured_intervals as f64;
                }
            }
            staleness_by_interval.push(self.max_staleness_intervals());
        }
        let counts = self.sim.counts() - counts_before;
        let node_intervals = (measured_intervals * self.nodes.len()) as f64;
        FlowRunStats {
            write_rate_by_node,
            staleness_by_interval,
            bytes_per_node_interval: (counts.bytes + counts.stream_bytes) as f64 / node_intervals,
        }
    }
}

/// Returns Jain's fairness index of `rates`: 1 if all rates are equal, and 1/n if one node has all the
/// throughput (Jain, Chiu and Hawe 1984).
fn jain_fairness_index(rates: &[f64]) -> f64 {
    let sum: f64 = rates.iter().sum();
    let sum_of_squares: f64 = rates.iter().map(|rate| rate * rate).sum();
    sum * sum / (rates.len() as f64 * sum_of_squares)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_small_cluster(setup: Setup) -> FlowRunStats {
        let setup = Setup { nodes: 16, deltas: 10, ..setup };
        setup.run((50, 30), &mut LabRng::new(1, "flow", 0))
    }

    #[test]
    fn flow_control_throttles_writers_fairly_under_overload() {
        let throttled = run_small_cluster(Setup::BASELINE);
        let unthrottled = run_small_cluster(Setup { flow_control: false, ..Setup::BASELINE });
        assert!(
            throttled.total_write_rate() < 0.8 * unthrottled.total_write_rate(),
            "{} {}",
            throttled.total_write_rate(),
            unthrottled.total_write_rate()
        );
        assert!(
            jain_fairness_index(&throttled.write_rate_by_node) >= 0.95,
            "{:?}",
            throttled.write_rate_by_node
        );
        let mean_staleness =
            [throttled.mean_staleness_after_warmup(50), unthrottled.mean_staleness_after_warmup(50)];
        assert!(mean_staleness[0] < mean_staleness[1], "{mean_staleness:?}");
    }

    #[test]
    fn greedy_writer_gets_the_spare_capacity() {
        let stats = run_small_cluster(Setup { greed: 10.0, ..Setup::BASELINE });
        let other_rates = &stats.write_rate_by_node[1..];
        let min_other_rate = other_rates.iter().copied().fold(f64::MAX, f64::min);
        assert!(
            stats.write_rate_by_node[0] >= 5.0 * min_other_rate && min_other_rate > 0.0,
            "{:?}",
            stats.write_rate_by_node
        );
    }

    #[test]
    fn writers_are_not_throttled_when_streams_are_available() {
        let with_flow_control = Setup { streams: true, ..Setup::BASELINE };
        let without_flow_control = Setup { flow_control: false, ..with_flow_control };
        assert_eq!(
            run_small_cluster(with_flow_control).total_write_rate().to_bits(),
            run_small_cluster(without_flow_control).total_write_rate().to_bits()
        );
    }
}
