//! How much nodes can write in the full protocol, how evenly they share it, and how stale copies become. All nodes
//! together would write more than the cluster takes in.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Config, Key, NodeId, Value};

use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::full_protocol::{GOSSIP_INTERVAL, config_without_rumors, start_warm_cluster};
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;
use tidings_world::{NodeIndex, Simulation, StreamFault};

/// How often each setup is measured.
const RUN_COUNT: usize = 2;
/// How many keys each node writes to. There are so many that few writes are overwritten before they are told.
const KEYS_PER_NODE: usize = 250;
/// How often in an interval each node tries to write.
const WRITE_ATTEMPTS_PER_INTERVAL: u32 = 10;
/// How many intervals the limits have to settle, and how many are measured after that.
const WARMUP_AND_MEASURED_INTERVALS: (usize, usize) = (120, 40);
/// At how many nodes copies are looked at.
const OBSERVER_COUNT: usize = 8;
/// What all nodes together would write in an interval if they did not hold back, in datagrams.
const DEMAND_DATAGRAMS_PER_INTERVAL: f64 = 20.0;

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
        let courses = lab.measure_runs(&format!("flow, {setup:?}"), RUN_COUNT, |chance| {
            setup.run(WARMUP_AND_MEASURED_INTERVALS, chance)
        });
        rows.extend(setup.result_rows(&courses));
        let points = courses[0].staleness_by_interval.iter().enumerate();
        let points = points.map(|(interval, &stale)| (interval as f64 + 1.0, stale)).collect();
        series.push(Series::new(setup.name(), colour, SeriesStyle::Line, points));
    }
    let figure = Figure {
        title: "The stalest copy, while more is written than datagrams carry".to_owned(),
        x: Axis::linear("intervals"),
        y: Axis::linear("age of the oldest write that somebody lacks"),
        series,
    };
    Findings { experiment: Experiment::Flow, rows, figures: vec![figure] }
}

/// What is measured.
#[derive(Debug, Clone, Copy)]
struct Setup {
    nodes: usize,
    /// About how many writes fit a datagram.
    deltas: usize,
    /// How many times its fair share the first node would write. If this is above 1, the other nodes would write a
    /// quarter of theirs.
    greed: f64,
    flow_control: bool,
    /// Whether streams can be opened.
    streams: bool,
}

impl Setup {
    const BASELINE: Self = Self { nodes: 32, deltas: 50, greed: 1.0, flow_control: true, streams: false };

    fn name(self) -> String {
        let Self { nodes, deltas, greed, flow_control, streams } = self;
        let control = if flow_control { "" } else { ", without flow control" };
        let streams = if streams { ", with streams" } else { "" };
        let greed = if greed > 1.0 { ", one greedy" } else { "" };
        format!("{nodes} nodes, {deltas} writes a datagram{greed}{control}{streams}")
    }

    fn run(self, spans: (usize, usize), chance: &mut LabRng) -> FlowRunStats {
        let config = Config {
            datagram: DATAGRAM_OVERHEAD_BYTES + self.deltas * BYTES_PER_DELTA,
            flow_control: self.flow_control,
            ..config_without_rumors()
        };
        let fair = DEMAND_DATAGRAMS_PER_INTERVAL * self.deltas as f64 / self.nodes as f64;
        // If one node is greedy, the others want about half of what they could have.
        let demand = |node| match self.greed {
            1.0 => fair,
            greed if node == 0 => fair * greed,
            _ => fair / 4.0,
        };
        let mut writers = WriteWorkload::new(self.nodes, &config, demand, chance);
        if !self.streams {
            writers.sim.network.streams = StreamFault::Refused;
        }
        writers.warm_up_and_measure(spans, chance)
    }

    fn result_rows(self, courses: &[FlowRunStats]) -> Vec<Row> {
        let row = |metric: &str, of: &dyn Fn(&FlowRunStats) -> f64| {
            let params = vec![
                ("nodes", self.nodes.into()),
                ("writes_in_a_datagram", self.deltas.into()),
                ("greed", self.greed.into()),
                ("flow_control", (if self.flow_control { "on" } else { "off" }).into()),
                ("streams", (if self.streams { "yes" } else { "refused" }).into()),
            ];
            let row = Row::new(Experiment::Flow, params, Sample::new(courses.iter().map(of)).mean());
            row.with_param("metric", metric)
        };
        vec![
            row("writes_per_interval", &FlowRunStats::total_write_rate),
            row("datagrams_of_writes_per_interval", &|course| course.total_write_rate() / self.deltas as f64),
            row("fairness", &|course| jain_fairness_index(&course.write_rate_by_node)),
            row("staleness_peak_intervals", &|course| course.peak_staleness()),
            row("staleness_settled_intervals", &|course| {
                course.mean_staleness_after(WARMUP_AND_MEASURED_INTERVALS.0)
            }),
            row("bytes_per_node_interval", &|course| course.bytes_per_node_interval),
        ]
    }
}

/// How many bytes a delta takes that writes eight bytes to a key of seven.
const BYTES_PER_DELTA: usize = 40;
/// How many bytes a datagram has beside its deltas.
const DATAGRAM_OVERHEAD_BYTES: usize = 200;

/// Nodes that write as much as they can.
struct WriteWorkload {
    sim: Simulation,
    nodes: Vec<NodeIndex>,
    /// How much each node would write in an interval, and how much of that it has not written yet.
    desired_writes_per_interval: Vec<f64>,
    pending_writes: Vec<f64>,
    /// For each owner, the version that it had at the start, and when it made each later one.
    write_history: BTreeMap<NodeId, (u64, Vec<Duration>)>,
}

/// How a run went.
struct FlowRunStats {
    /// How many writes each node made in a measured interval, on average.
    write_rate_by_node: Vec<f64>,
    /// How stale the stalest copy at any viewer was, at the end of each interval.
    staleness_by_interval: Vec<f64>,
    /// How many bytes each node sent in a measured interval, on average.
    bytes_per_node_interval: f64,
}

impl FlowRunStats {
    fn total_write_rate(&self) -> f64 {
        self.write_rate_by_node.iter().sum()
    }

    fn peak_staleness(&self) -> f64 {
        self.staleness_by_interval.iter().copied().fold(0.0, f64::max)
    }

    /// How stale the stalest copy was on average, after the first `after` intervals.
    fn mean_staleness_after(&self, after: usize) -> f64 {
        Sample::new(self.staleness_by_interval[after..].iter().copied()).mean()
    }
}

impl WriteWorkload {
    fn new(nodes: usize, config: &Config, demand: impl Fn(usize) -> f64, chance: &mut LabRng) -> Self {
        let (sim, places) = start_warm_cluster(nodes, config, chance);
        let first =
            |place: &NodeIndex| (sim.name(*place).id(), (sim.core(*place).own_version().0, Vec::new()));
        let made = places.iter().map(first).collect();
        let demand = (0..nodes).map(demand).collect();
        Self {
            sim,
            nodes: places,
            desired_writes_per_interval: demand,
            pending_writes: vec![0.0; nodes],
            write_history: made,
        }
    }

    /// Lets an interval pass. Returns how many writes each node made.
    fn run_interval(&mut self, chance: &mut LabRng) -> Vec<usize> {
        let mut writes = vec![0; self.nodes.len()];
        for _ in 0..WRITE_ATTEMPTS_PER_INTERVAL {
            for (node, writes) in writes.iter_mut().enumerate() {
                let most = self.desired_writes_per_interval[node].max(1.0);
                self.pending_writes[node] = (self.pending_writes[node]
                    + self.desired_writes_per_interval[node] / f64::from(WRITE_ATTEMPTS_PER_INTERVAL))
                .min(most);
                while self.pending_writes[node] >= 1.0 && self.try_write(node, chance) {
                    self.pending_writes[node] -= 1.0;
                    *writes += 1;
                }
            }
            self.sim.run(GOSSIP_INTERVAL / WRITE_ATTEMPTS_PER_INTERVAL);
        }
        writes
    }

    fn try_write(&mut self, node: usize, chance: &mut LabRng) -> bool {
        let key = Key::new(&format!("key-{:03}", chance.gen_below(KEYS_PER_NODE))).expect("a proper key");
        let place = self.nodes[node];
        let now = self.sim.now();
        let is_taken = self.sim.try_set(place, vec![(key, Value::from(&b"12345678"[..]))]).is_ok();
        if is_taken {
            let made =
                self.write_history.get_mut(&self.sim.name(place).id()).expect("it was there at the start");
            made.1.push(now);
        }
        is_taken
    }

    /// The age of the oldest write that some viewer lacks, in intervals.
    fn max_staleness_intervals(&self) -> f64 {
        let now = self.sim.now();
        let age = |viewer: &NodeIndex, (id, (first, times)): (&NodeId, &(u64, Vec<Duration>))| {
            let held = self.sim.core(*viewer).replica(*id).map_or(*first, |replica| replica.max_version().0);
            let missed = usize::try_from(held.saturating_sub(*first)).ok().and_then(|next| times.get(next));
            missed.map_or(Duration::ZERO, |&made| now.saturating_sub(made))
        };
        let viewers = self.nodes.iter().take(OBSERVER_COUNT);
        let oldest =
            viewers.flat_map(|viewer| self.write_history.iter().map(move |owner| age(viewer, owner))).max();
        oldest.unwrap_or_default().as_secs_f64() / GOSSIP_INTERVAL.as_secs_f64()
    }

    /// Lets the limits settle, and then measures.
    fn warm_up_and_measure(
        &mut self,
        (settle, measured): (usize, usize),
        chance: &mut LabRng,
    ) -> FlowRunStats {
        let mut rates = vec![0.0; self.nodes.len()];
        let mut staleness = Vec::new();
        let mut before = self.sim.counts();
        for interval in 0..settle + measured {
            if interval == settle {
                before = self.sim.counts();
            }
            let writes = self.run_interval(chance);
            if interval >= settle {
                let mean = |writes: usize| writes as f64 / measured as f64;
                rates.iter_mut().zip(writes).for_each(|(rate, writes)| *rate += mean(writes));
            }
            staleness.push(self.max_staleness_intervals());
        }
        let counts = self.sim.counts() - before;
        let node_intervals = (measured * self.nodes.len()) as f64;
        FlowRunStats {
            write_rate_by_node: rates,
            staleness_by_interval: staleness,
            bytes_per_node_interval: (counts.bytes + counts.stream_bytes) as f64 / node_intervals,
        }
    }
}

/// How evenly `rates` are shared: 1 if all are the same, and 1/n if one node has everything (Jain, Chiu and Hawe 1984).
fn jain_fairness_index(rates: &[f64]) -> f64 {
    let (sum, squares) =
        rates.iter().fold((0.0, 0.0), |(sum, squares), rate| (sum + rate, squares + rate * rate));
    sum * sum / (rates.len() as f64 * squares)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warm_up_and_measure(setup: Setup) -> FlowRunStats {
        let setup = Setup { nodes: 16, deltas: 10, ..setup };
        setup.run((50, 30), &mut LabRng::new(1, "flow", 0))
    }

    #[test]
    fn writers_that_outrun_the_cluster_are_held_back_alike() {
        let held = warm_up_and_measure(Setup::BASELINE);
        let free = warm_up_and_measure(Setup { flow_control: false, ..Setup::BASELINE });
        assert!(
            held.total_write_rate() < 0.8 * free.total_write_rate(),
            "{} {}",
            held.total_write_rate(),
            free.total_write_rate()
        );
        assert!(jain_fairness_index(&held.write_rate_by_node) >= 0.95, "{:?}", held.write_rate_by_node);
        let stale = [held.mean_staleness_after(50), free.mean_staleness_after(50)];
        assert!(stale[0] < stale[1], "{stale:?}");
    }

    #[test]
    fn one_who_wants_more_gets_what_the_others_leave() {
        let course = warm_up_and_measure(Setup { greed: 10.0, ..Setup::BASELINE });
        let others = &course.write_rate_by_node[1..];
        let least = others.iter().copied().fold(f64::MAX, f64::min);
        assert!(
            course.write_rate_by_node[0] >= 5.0 * least && least > 0.0,
            "{:?}",
            course.write_rate_by_node
        );
    }

    #[test]
    fn where_streams_carry_it_nobody_is_held_back() {
        let streams = Setup { streams: true, ..Setup::BASELINE };
        let free = Setup { flow_control: false, ..streams };
        assert_eq!(
            warm_up_and_measure(streams).total_write_rate().to_bits(),
            warm_up_and_measure(free).total_write_rate().to_bits()
        );
    }
}
