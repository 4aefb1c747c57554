//! The `real-load` workload: the latency from a writer to a watcher under bursts and steady loads.

use tokio::time::sleep;

use crate::real_systems::block_on;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::load::Schedule;
use crate::real_systems::store::Storage;
use crate::real_systems::system::System;
use crate::real_systems::watched_store::WatchedStore;
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::workload::{BenchContext, Workload};

/// Measures the same latency as `real-write`, but under load. Each figure is the median of several runs, between
/// which the systems take turns.
///
/// The larger clusters have only the baseline as a peer. In those, the setting `push_datagrams` limits how
/// often a busy node sends its writes.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-load", run };

const WATCHERS: usize = 2;

/// Each load, with the goal for the median as a multiple of etcd's.
const LOADS: [(Schedule, f64); 3] =
    [(Schedule { rate: 10, burst: 3 }, 0.5), (Schedule::steady(100), 0.5), (Schedule::steady(1_000), 1.0)];

struct LoadedStore {
    store: WatchedStore,
    /// The latencies of each run with the current load.
    runs: Vec<SortedMeasurements>,
}

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let clusters: &[_] = bench.full_or_quick(
        &[(3, Storage::Memory), (3, Storage::Disk), (10, Storage::Memory), (30, Storage::Memory)],
        &[(3, Storage::Memory)],
    );
    clusters.iter().flat_map(|&(nodes, storage)| block_on(compare(bench, nodes, storage))).collect()
}

async fn compare(bench: &BenchContext<'_>, nodes: usize, storage: Storage) -> Vec<Row> {
    let has_disk = storage == Storage::Disk;
    let peers: &[_] = if nodes == 3 { &[System::Etcd, System::Valkey] } else { &[] };
    let mut stores = Comparison::start(bench, peers, async |system, program| {
        let store = WatchedStore::start(system, program, nodes, WATCHERS, storage).await?;
        Ok(LoadedStore { store, runs: Vec::new() })
    })
    .await;
    sleep(bench.settling_time()).await;
    let mut rows = Vec::new();
    for (schedule, goal_factor) in LOADS {
        let rate = schedule.rate * schedule.burst;
        bench.report_progress(&format!("real-load, {nodes} nodes, {rate} writes a second"));
        let writes = bench.full_or_quick(2 * rate, rate / 5);
        for run in 0..bench.full_or_quick(5, 1) {
            let measure = async |loaded: &mut LoadedStore| {
                loaded.runs.truncate(run);
                loaded.runs.push(loaded.store.measure_load(writes, schedule).await?);
                Ok(())
            };
            stores.take_turns(measure).await;
        }
        for (name, percent) in [("real-load/median", 50), ("real-load/p99", 99)] {
            let mut metric = Metric::new(name, "ms", BetterDirection::Less);
            if !has_disk && (percent == 50 || rate == 1_000) {
                metric = metric.with_relative_goal(System::Etcd, goal_factor);
            }
            let median_of_runs = |loaded: &LoadedStore| {
                SortedMeasurements::new(loaded.runs.iter().filter_map(|run| run.percentile(percent))).median()
            };
            rows.extend(stores.rows(&metric, median_of_runs).into_iter().map(|row| {
                let row = row.with_param("nodes", nodes).with_param("disk", has_disk);
                row.with_param("rate", rate).with_param("burst", schedule.burst)
            }));
        }
    }
    rows
}
