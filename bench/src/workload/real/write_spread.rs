//! The `real-spread` workload: how long an isolated write takes to reach all of 30 agents.

use std::time::Duration;

use tokio::time::sleep;

use crate::real_systems::block_on;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::store::Storage;
use crate::real_systems::watched_store::WatchedStore;
use crate::result_row::{BetterDirection, Row};
use crate::workload::{BenchContext, Workload};

/// Measures the time until the watchers on all other agents have seen a write. The only peer is the baseline.
///
/// The agents share one machine, so the result includes the time for which they wait for a processor.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-spread", run: |bench| block_on(compare(bench)) };

/// The pause before each write.
const QUIET_PERIOD: Duration = Duration::from_millis(50);

async fn compare(bench: &BenchContext<'_>) -> Vec<Row> {
    let nodes = bench.full_or_quick(30, 5);
    let writes = bench.full_or_quick(100, 5);
    bench.report_progress(&format!("real-spread, {nodes} agents"));
    let mut stores = Comparison::start(bench, &[], async |system, program| {
        WatchedStore::start(system, program, nodes, nodes - 1, Storage::Memory).await
    })
    .await;
    sleep(bench.settling_time()).await;
    for _ in 0..writes {
        let write_once = async |store: &mut WatchedStore| {
            sleep(QUIET_PERIOD).await;
            store.measure_write().await
        };
        stores.take_turns(write_once).await;
    }
    let mut rows = Vec::new();
    for (name, percent) in [("real-spread/median", 50), ("real-spread/p99", 99)] {
        let metric = Metric::new(name, "ms", BetterDirection::Less);
        rows.extend(stores.rows(&metric, |store| store.latencies_to_all().percentile(percent)));
    }
    rows.into_iter().map(|row| row.with_param("nodes", nodes).with_param("writes", writes)).collect()
}
