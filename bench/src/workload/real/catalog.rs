//! The `real-catalog` workload: the memory and CPU time of one server that answers lookups in a large catalog.

mod consul_catalog;
mod tidings_catalog;

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use crate::process_usage::ProcessUsage;
use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::system::System;
use crate::real_systems::{as_millis_f64, block_on};
use crate::result_row::{BetterDirection, Row};
use crate::statistics::SortedMeasurements;
use crate::workload::{BenchContext, Workload};

/// Registers services of ten instances on five nodes, and measures a further agent that serves them on both
/// APIs. Each figure is the median of several runs, and each run has a new agent.
///
/// Consul is one server with one API. It does more for a change, because it saves the change on disk. It has no
/// crashed agent to detect, so a node is deregistered instead.
pub(crate) const WORKLOAD: Workload =
    Workload { name: "real-catalog", run: |bench| block_on(compare(bench)) };

const OWNERS: usize = 5;
const INSTANCES_PER_SERVICE: usize = 10;
/// The number of changes over which a run averages.
const CHANGES: u32 = 20;
/// How long a change gets to reach the server. Polling for it would add to the server's CPU time.
const PROPAGATION_TIME: Duration = Duration::from_millis(30);

/// The results of one run, in MiB or in milliseconds of CPU time. Consul lacks some features.
#[derive(Default)]
struct Figures {
    first_memory: f64,
    final_memory: f64,
    memory_per_pick: Option<f64>,
    change: f64,
    change_with_waiters: Option<f64>,
    change_and_list: f64,
    crash: f64,
}

async fn compare(bench: &BenchContext<'_>) -> Vec<Row> {
    let services = bench.full_or_quick(5_000, 20);
    let runs = bench.full_or_quick(5, 1);
    let results = Comparison::start(bench, &[System::Consul], async |system, program| {
        bench.report_progress(&format!("real-catalog, {}", system.name()));
        if system == System::Consul {
            consul_catalog::measure(program, services, runs).await
        } else {
            tidings_catalog::measure(program, services, runs).await
        }
    })
    .await;
    let mut rows = Vec::new();
    let mut add = |name, unit, goal: Option<f64>, figure: fn(&Figures) -> Option<f64>| {
        let mut metric = Metric::new(name, unit, BetterDirection::Less);
        if let Some(goal) = goal {
            metric = metric.with_goal(goal);
        }
        rows.extend(
            results.rows(&metric, |runs| SortedMeasurements::new(runs.iter().filter_map(figure)).median()),
        );
    };
    add("real-catalog/first-memory", "MiB", Some(90.0), |run| Some(run.first_memory));
    add("real-catalog/final-memory", "MiB", Some(140.0), |run| Some(run.final_memory));
    add("real-catalog/pick-memory", "MiB", None, |run| run.memory_per_pick);
    add("real-catalog/change", "ms", None, |run| Some(run.change));
    add("real-catalog/change-with-waiters", "ms", None, |run| run.change_with_waiters);
    add("real-catalog/change-and-list", "ms", Some(10.0), |run| Some(run.change_and_list));
    add("real-catalog/crash", "ms", Some(5.0), |run| Some(run.crash));
    rows.into_iter().map(|row| row.with_param("instances", services * INSTANCES_PER_SERVICE)).collect()
}

/// Runs `step` a number of times, and returns the mean CPU time of the server in milliseconds.
async fn mean_cpu_millis(
    server: &ProcessUsage,
    count: u32,
    mut step: impl AsyncFnMut() -> Result<()>,
) -> Result<f64> {
    // Earlier steps may have left work behind.
    sleep(10 * PROPAGATION_TIME).await;
    let before = server.cpu_time()?;
    for _ in 0..count {
        step().await?;
    }
    Ok(as_millis_f64(server.cpu_time()?.saturating_sub(before) / count))
}

fn instance_ip(service: usize, instance: usize) -> String {
    format!("10.{}.{}.{instance}", service / 256, service % 256)
}
