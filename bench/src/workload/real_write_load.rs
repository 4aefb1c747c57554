//! The `real-load` workload: the latency from a writer to a watcher at 1,000 writes a second.

use crate::real_systems::block_on;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::store::Storage;
use crate::real_systems::system::System;
use crate::real_systems::watched_store::WatchedStore;
use crate::result_row::{BetterDirection, Row};
use crate::workload::{BenchContext, Workload};

/// Measures the same latency as `real-write` without a data directory, but under a steady load.
///
/// Tidings batches writes that follow each other closely, so the setting `hold` dominates its latency here.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-load", run: |bench| block_on(compare(bench)) };

const NODES: usize = 3;
const WRITES_PER_SECOND: u32 = 1_000;

async fn compare(bench: &BenchContext<'_>) -> Vec<Row> {
    let writes = bench.full_or_quick(5_000, 200);
    bench.report_progress(&format!("real-load, {WRITES_PER_SECOND} writes a second"));
    let latencies = Comparison::start(bench, &[System::Etcd, System::Valkey], async |system, program| {
        let mut store = WatchedStore::start(system, program, NODES, Storage::Memory).await?;
        store.measure_load(writes, WRITES_PER_SECOND).await?;
        Ok(store.latencies_to_each())
    })
    .await;
    let mut rows = Vec::new();
    for (name, percent) in [("real-load/median", 50), ("real-load/p99", 99)] {
        let metric = Metric::new(name, "ms", BetterDirection::Less);
        rows.extend(latencies.rows(&metric, |sample| sample.percentile(percent)));
    }
    rows.into_iter()
        .map(|row| {
            row.with_param("nodes", NODES).with_param("rate", WRITES_PER_SECOND).with_param("writes", writes)
        })
        .collect()
}
