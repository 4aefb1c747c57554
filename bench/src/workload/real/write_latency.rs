//! The `real-write` workload: how long an isolated write takes to reach a watcher on another of three nodes.

use std::time::Duration;

use tokio::time::sleep;

use crate::real_systems::block_on;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::store::Storage;
use crate::real_systems::system::System;
use crate::real_systems::watched_store::WatchedStore;
use crate::result_row::{BetterDirection, Row};
use crate::workload::{BenchContext, Workload};

/// Measures the latency from a writer to a watcher, with and without a data directory. The systems take turns
/// after every write.
///
/// etcd does more than the others: in both cases it saves a write on a majority of nodes before it notifies
/// anyone. Valkey's notification has the key but not the value.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-write", run };

const NODES: usize = 3;

/// The minimum time for which each cluster is idle between two writes.
const QUIET_PERIOD: Duration = Duration::from_millis(50);

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    [Storage::Memory, Storage::Disk]
        .into_iter()
        .flat_map(|storage| block_on(compare(bench, storage)))
        .collect()
}

async fn compare(bench: &BenchContext<'_>, storage: Storage) -> Vec<Row> {
    let writes = bench.full_or_quick(300, 5);
    let has_disk = storage == Storage::Disk;
    bench.report_progress(&format!(
        "real-write, {} a data directory",
        if has_disk { "with" } else { "without" }
    ));
    let mut stores = Comparison::start(bench, &[System::Etcd, System::Valkey], async |system, program| {
        WatchedStore::start(system, program, NODES, NODES - 1, storage).await
    })
    .await;
    for _ in 0..writes {
        let pause = QUIET_PERIOD.div_f64(stores.running_count().max(1) as f64);
        let write_once = async |store: &mut WatchedStore| {
            sleep(pause).await;
            store.measure_write().await
        };
        stores.take_turns(write_once).await;
    }
    let mut median = Metric::new("real-write/median", "ms", BetterDirection::Less);
    let mut p99 = Metric::new("real-write/p99", "ms", BetterDirection::Less);
    if has_disk {
        median = median.with_relative_goal(System::Etcd, 1.0);
        p99 = p99.with_relative_goal(System::Etcd, 1.0);
    } else {
        median = median.with_relative_goal(System::Etcd, 1.0 / 3.0).with_relative_goal(System::Valkey, 4.0);
    }
    let mut rows = stores.rows(&median, |store| store.latencies_to_each().median());
    rows.extend(stores.rows(&p99, |store| store.latencies_to_each().percentile(99)));
    rows.into_iter()
        .map(|row| row.with_param("nodes", NODES).with_param("disk", has_disk).with_param("writes", writes))
        .collect()
}
