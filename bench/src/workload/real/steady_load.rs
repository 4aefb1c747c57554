//! The workloads `real-topic` and `real-writers`: the latency of frequent messages, and of writes at many nodes.

use std::path::Path;

use anyhow::Result;
use tokio::time::sleep;

use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::load::Schedule;
use crate::real_systems::store::Storage;
use crate::real_systems::system::System;
use crate::real_systems::tidings::{AgentTopic, RotatingWriters};
use crate::real_systems::valkey::{ValkeyChannel, ValkeyCluster};
use crate::real_systems::watched_store::WatchedStore;
use crate::real_systems::{as_millis_f64, block_on};
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};
use crate::workload::{BenchContext, Workload};

/// Measures the time from publishing a message at one of three nodes until a subscriber on another has it. Valkey
/// does less, because it retains no messages.
pub(crate) const TOPIC_WORKLOAD: Workload = Workload { name: "real-topic", run: run_topic };

/// Measures the time from a write to a watcher, while ten of 24 agents take turns to write. etcd has three members.
pub(crate) const WRITERS_WORKLOAD: Workload = Workload { name: "real-writers", run: run_writers };

const WATCHERS: usize = 2;

struct LoadedStore {
    store: WatchedStore,
    runs: Vec<Run>,
}

struct Run {
    latencies: SortedMeasurements,
    cpu_millis_per_write: Option<f64>,
}

/// The figures of a workload: the median latency, the 99th percentile, and the CPU time of all servers per write.
struct Metrics([Metric; 3]);

impl Metrics {
    /// The goal for the median is `factor` times that of `peer`.
    fn new(names: [&'static str; 3], peer: System, factor: f64) -> Self {
        let [median, p99, cpu] = names.map(|name| Metric::new(name, "ms", BetterDirection::Less));
        Self([median.with_relative_goal(peer, factor), p99, cpu])
    }
}

fn run_topic(bench: &BenchContext<'_>) -> Vec<Row> {
    let start = async |system, program: &Path| {
        if system == System::Valkey {
            let cluster = ValkeyCluster::start(program, 3, Storage::Memory).await?;
            return WatchedStore::watch(Box::new(ValkeyChannel(cluster)), WATCHERS).await;
        }
        let options = AgentOptions { flags: &["--topic-overflow", "drop-oldest"], ..AgentOptions::default() };
        WatchedStore::watch(
            Box::new(AgentTopic(AgentCluster::start(program, "bench", 3, &options)?)),
            WATCHERS,
        )
        .await
    };
    let metrics =
        Metrics::new(["real-topic/median", "real-topic/p99", "real-topic/cpu"], System::Valkey, 4.0);
    block_on(compare(bench, System::Valkey, start, &[100, 1_000], &metrics))
}

fn run_writers(bench: &BenchContext<'_>) -> Vec<Row> {
    let (nodes, writers) = bench.full_or_quick((24, 10), (4, 2));
    let start = async |system, program: &Path| {
        if system == System::Etcd {
            return WatchedStore::start(system, program, 3, WATCHERS, Storage::Disk).await;
        }
        let cluster = AgentCluster::start(program, "bench", nodes, &AgentOptions::default())?;
        WatchedStore::watch(Box::new(RotatingWriters::new(cluster, writers)), WATCHERS).await
    };
    let metrics =
        Metrics::new(["real-writers/median", "real-writers/p99", "real-writers/cpu"], System::Etcd, 2.0);
    let rows = block_on(compare(bench, System::Etcd, start, &[100], &metrics));
    rows.into_iter().map(|row| row.with_param("nodes", nodes).with_param("writers", writers)).collect()
}

async fn compare(
    bench: &BenchContext<'_>,
    peer: System,
    start: impl AsyncFn(System, &Path) -> Result<WatchedStore>,
    rates: &[u32],
    Metrics(metrics): &Metrics,
) -> Vec<Row> {
    let mut stores = Comparison::start(bench, &[peer], async |system, program| {
        Ok(LoadedStore { store: start(system, program).await?, runs: Vec::new() })
    })
    .await;
    sleep(bench.settling_time()).await;
    let mut rows = Vec::new();
    for &rate in rates {
        bench.report_progress(&format!("beside {}, {rate} a second", peer.name()));
        let writes = bench.full_or_quick(2 * rate, rate / 5);
        for run in 0..bench.full_or_quick(5, 1) {
            stores.take_turns(async |loaded| loaded.measure(run, writes, rate).await).await;
        }
        let figures: [fn(&Run) -> Option<f64>; 3] = [
            |run| run.latencies.median(),
            |run| run.latencies.percentile(99),
            |run| run.cpu_millis_per_write,
        ];
        for (metric, figure) in metrics.iter().zip(figures) {
            let median_of_runs = |loaded: &LoadedStore| {
                SortedMeasurements::new(loaded.runs.iter().filter_map(figure)).median()
            };
            rows.extend(
                stores.rows(metric, median_of_runs).into_iter().map(|row| row.with_param("rate", rate)),
            );
        }
    }
    rows
}

impl LoadedStore {
    /// Measures the run with this `index`, and drops the runs of any earlier load.
    async fn measure(&mut self, index: usize, writes: u32, rate: u32) -> Result<()> {
        let cpu_before = self.store.cpu_time();
        let latencies = self.store.measure_load(writes, Schedule::steady(rate)).await?;
        let cpu_time =
            self.store.cpu_time().zip(cpu_before).map(|(after, before)| after.saturating_sub(before));
        self.runs.truncate(index);
        self.runs
            .push(Run { latencies, cpu_millis_per_write: cpu_time.map(|time| as_millis_f64(time / writes)) });
        Ok(())
    }
}
