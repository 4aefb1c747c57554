//! The `real-shared` workload: how long a write of a shared key takes to reach a watcher on another of three nodes.

use std::time::Duration;

use tokio::time::sleep;

use crate::real_systems::block_on;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::shared_keys::SharedKeys;
use crate::real_systems::store::Storage;
use crate::real_systems::system::System;
use crate::real_systems::watched_store::WatchedStore;
use crate::result_row::{BetterDirection, Row};
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};
use crate::workload::{BenchContext, Workload};

pub(crate) const WORKLOAD: Workload = Workload { name: "real-shared", run };

const NODES: usize = 3;
const PAUSE: Duration = Duration::from_millis(25);

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    [0, bench.full_or_quick(2_000, 20)]
        .into_iter()
        .flat_map(|count| block_on(compare(bench, count)))
        .collect()
}

async fn compare(bench: &BenchContext<'_>, filler_count: usize) -> Vec<Row> {
    let writes = bench.full_or_quick(300, 5);
    bench.report_progress(&format!("real-shared, beside {filler_count} other keys"));
    let mut stores = Comparison::start(bench, &[System::Etcd], async |system, program| {
        if system == System::Etcd {
            return WatchedStore::start(system, program, NODES, NODES - 1, Storage::Disk).await;
        }
        let options = AgentOptions { has_data_dir: true, ..AgentOptions::default() };
        let store =
            SharedKeys::new(AgentCluster::start(program, "bench", NODES, &options)?, filler_count).await?;
        WatchedStore::watch(Box::new(store), NODES - 1).await
    })
    .await;
    for _ in 0..writes {
        let write_once = async |store: &mut WatchedStore| {
            sleep(PAUSE).await;
            store.measure_write().await
        };
        stores.take_turns(write_once).await;
    }
    let median =
        Metric::new("real-shared/median", "ms", BetterDirection::Less).with_relative_goal(System::Etcd, 1.0);
    let p99 = Metric::new("real-shared/p99", "ms", BetterDirection::Less);
    let mut rows = stores.rows(&median, |store| store.latencies_to_each().median());
    rows.extend(stores.rows(&p99, |store| store.latencies_to_each().percentile(99)));
    rows.into_iter().map(|row| row.with_param("keys", filler_count).with_param("writes", writes)).collect()
}
