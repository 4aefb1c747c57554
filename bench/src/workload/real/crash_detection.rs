//! The `real-crash` workload: how long it takes until all agents know that one of them was killed.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::serf::SerfCluster;
use crate::real_systems::system::System;
use crate::real_systems::{as_millis_f64, block_on, tidings};
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};
use crate::workload::{BenchContext, Workload};

/// Measures the time from SIGKILL until the last survivor reports the failure, with default settings.
///
/// The machine stays up, so its kernel closes the victim's sockets. The workload `crash` covers a node that
/// vanishes without that signal.
pub(crate) const WORKLOAD: Workload = Workload { name: "real-crash", run: |bench| block_on(compare(bench)) };

/// The time between the kills in two clusters, so that their reactions do not compete for the processors.
const KILL_SPACING: Duration = Duration::from_millis(400);

enum Cluster {
    Tidings(AgentCluster),
    Serf(SerfCluster),
}

async fn compare(bench: &BenchContext<'_>) -> Vec<Row> {
    let sizes: &[usize] = bench.full_or_quick(&[2, 5, 30], &[3]);
    let runs = bench.full_or_quick(3, 1);
    let cluster_sizes = sizes.repeat(runs);
    let times = Comparison::start(bench, &[System::Serf], async |system, program| {
        bench.report_progress(&format!("real-crash, {}", system.name()));
        measure(system, program, &cluster_sizes, bench.settling_time()).await
    })
    .await;
    let mut rows = Vec::new();
    for (index, &nodes) in sizes.iter().enumerate() {
        for (name, percent) in [("real-crash/median", 50), ("real-crash/slowest", 100)] {
            let metric = Metric::new(name, "ms", BetterDirection::Less).with_goal(100.0);
            let size_rows = times.rows(&metric, |times| {
                let of_this_size = times.iter().skip(index).step_by(sizes.len());
                SortedMeasurements::new(of_this_size.copied().map(as_millis_f64)).percentile(percent)
            });
            rows.extend(
                size_rows.into_iter().map(|row| row.with_param("nodes", nodes).with_param("runs", runs)),
            );
        }
    }
    rows
}

/// Starts a cluster for each of `sizes`, kills one agent in each, and returns the detection times. The
/// clusters run side by side, because they spend nearly all of their time waiting.
async fn measure(
    system: System,
    program: &Path,
    sizes: &[usize],
    settling_time: Duration,
) -> Result<Vec<Duration>> {
    let mut clusters = Vec::new();
    for &nodes in sizes {
        clusters.push(if system == System::Serf {
            Cluster::Serf(SerfCluster::start(program, nodes).await?)
        } else {
            Cluster::Tidings(AgentCluster::start(program, "bench", nodes, &AgentOptions::default())?)
        });
    }
    try_join_all(clusters.iter_mut().zip(0..).map(|(cluster, index)| async move {
        sleep(settling_time + KILL_SPACING * index).await;
        match cluster {
            Cluster::Tidings(agents) => tidings::time_crash_detection(agents).await,
            Cluster::Serf(agents) => agents.time_crash_detection().await,
        }
    }))
    .await
}
