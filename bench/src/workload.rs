//! The list of workloads, and what they share: the options of a run, and a small thread pool.
//!
//! Each submodule defines one workload as its constant `WORKLOAD`, or several that share a method.

mod change_reconciliation;
mod cold_join;
pub(crate) mod cpu_instruction_count;
mod crash_detection;
mod encryption_overhead;
mod false_positives;
mod hash_ring;
mod idle_cluster;
mod idle_exchange;
mod largest_cluster;
mod memory_per_member;
mod real;
mod simultaneous_join;
mod update_spread;
mod write_load;

use std::num::NonZero;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use crate::result_row::Row;

/// A benchmark that runs on Tidings and on the libraries that it is compared with.
///
/// The doc comment of each workload says what it measures and where another library does less work. If
/// Tidings is slower or misses its target value, the comment explains why.
#[derive(Clone, Copy)]
pub(crate) struct Workload {
    /// The name that selects the workload on the command line, and starts the name of each of its rows.
    pub(crate) name: &'static str,
    /// The function that runs the workload and returns its results.
    pub(crate) run: fn(&BenchContext<'_>) -> Vec<Row>,
}

/// The options of a benchmark run, and its progress reporter.
pub(crate) struct BenchContext<'a> {
    /// Whether to use the smallest sizes and fewest repetitions, only to check that the workloads run.
    pub(crate) is_quick: bool,
    /// Whether to include the cases that take many minutes.
    pub(crate) includes_slow_cases: bool,
    /// The `tidings` executable for the workloads that run real agents.
    pub(crate) agent: &'a Path,
    /// An earlier `tidings` executable, which the `real-` workloads measure as one more peer.
    pub(crate) baseline: Option<&'a Path>,
    /// The callback that shows the user which case is running.
    pub(crate) on_progress: &'a (dyn Fn(&str) + Sync),
}

impl BenchContext<'_> {
    /// Returns `quick` in a `--quick` run, and `full` otherwise.
    pub(crate) fn full_or_quick<T>(&self, full: T, quick: T) -> T {
        if self.is_quick { quick } else { full }
    }

    /// Returns how long a new cluster of real processes runs before it counts as settled.
    pub(crate) fn settling_time(&self) -> Duration {
        self.full_or_quick(Duration::from_secs(5), Duration::ZERO)
    }

    /// Shows `status` to the user as the case that is now running.
    pub(crate) fn report_progress(&self, status: &str) {
        (self.on_progress)(status);
    }
}

/// A unit of work for [`run_in_parallel`].
pub(crate) type Job<'a, T> = Box<dyn FnOnce() -> T + Send + 'a>;

/// Runs `jobs` on all cores, starting them in order, and returns their results in the same order.
///
/// Use this only for simulations in virtual time, which cannot affect each other. Parallel jobs would distort
/// measurements of CPU time.
pub(crate) fn run_in_parallel<T: Send>(jobs: Vec<Job<'_, T>>) -> Vec<T> {
    let mut results: Vec<Option<T>> = jobs.iter().map(|_| None).collect();
    let queue = Mutex::new(jobs.into_iter().zip(&mut results));
    let next_job = || queue.lock().expect("the mutex is not poisoned").next();
    let run_worker = || {
        while let Some((job, result)) = next_job() {
            *result = Some(job());
        }
    };
    thread::scope(|scope| {
        for _ in 1..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(run_worker);
        }
        run_worker();
    });
    drop(queue);
    results.into_iter().map(|result| result.expect("every job has run")).collect()
}

/// The workload that counts false positives. The report adds a chart of its results.
pub(crate) const FALSE_POSITIVES_WORKLOAD: Workload = false_positives::WORKLOAD;

/// All workloads, in the order in which they run and appear in the table.
pub(crate) const ALL_WORKLOADS: [Workload; 28] = [
    idle_exchange::WORKLOAD,
    change_reconciliation::WORKLOAD,
    cpu_instruction_count::WORKLOAD,
    idle_cluster::WORKLOAD,
    cold_join::WORKLOAD,
    memory_per_member::WORKLOAD,
    update_spread::WORKLOAD,
    write_load::WORKLOAD,
    crash_detection::WORKLOAD,
    FALSE_POSITIVES_WORKLOAD,
    simultaneous_join::WORKLOAD,
    largest_cluster::WORKLOAD,
    hash_ring::WORKLOAD,
    encryption_overhead::WORKLOAD,
    real::write_latency::WORKLOAD,
    real::write_load::WORKLOAD,
    real::steady_load::WRITERS_WORKLOAD,
    real::write_spread::WORKLOAD,
    real::shared_write::WORKLOAD,
    real::confirmed_write::WORKLOAD,
    real::large_store::WORKLOAD,
    real::crash_detection::WORKLOAD,
    real::steady_load::TOPIC_WORKLOAD,
    real::message_throughput::WORKLOAD,
    real::health_query::WORKLOAD,
    real::check_list::WORKLOAD,
    real::catalog::WORKLOAD,
    real::write_cost::WORKLOAD,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_in_parallel_returns_results_in_job_order() {
        let jobs = (0..20).map(|number| -> Job<'_, u32> { Box::new(move || number * number) }).collect();
        let squares: Vec<u32> = (0..20).map(|number| number * number).collect();
        assert_eq!(run_in_parallel(jobs), squares);
    }
}
