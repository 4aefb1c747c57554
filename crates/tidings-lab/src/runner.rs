//! Runs experiments, and spreads the repeated runs of each measurement over threads.
//!
//! Each run gets its own random number generator, so results do not depend on the number of threads.

use std::fmt;
use std::num::NonZero;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::experiment::{
    Experiment, balancing, broadcast, detect, detection, digest, flow, heal, join, messages, mongering,
    rumors, scale, sick_links, spread, staleness,
};
use crate::findings::Findings;
use crate::models::rng::LabRng;

/// The settings for running experiments. Call [`Lab::run`] to run one.
#[derive(Clone, Copy)]
pub struct Lab<'a> {
    /// The random seed from which all runs derive their random numbers.
    pub seed: u64,
    /// The number of runs of each measurement. With `None`, each measurement uses as many runs as it needs to
    /// keep sampling noise within its accepted range.
    pub runs: Option<usize>,
    /// The number of worker threads. Results do not depend on this number.
    pub threads: usize,
    /// A callback that is invoked when a measurement starts and after each of its runs, from any worker
    /// thread.
    pub progress: &'a (dyn Fn(&Progress<'_>) + Sync),
}

/// The progress of one measurement, as passed to the [`Lab::progress`] callback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress<'a> {
    /// The label of the measurement.
    pub what: &'a str,
    /// The number of simulation runs that the current measurement has completed.
    pub done: usize,
    /// The total number of runs in this measurement.
    pub runs: usize,
}

impl Default for Lab<'_> {
    /// Returns a lab with random seed 1, one thread per CPU core, and no progress reporting.
    fn default() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self { seed: 1, runs: None, threads, progress: &|_| () }
    }
}

impl fmt::Debug for Lab<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, runs, threads, progress: _ } = self;
        f.debug_struct("Lab").field("seed", seed).field("runs", runs).field("threads", threads).finish()
    }
}

impl Lab<'_> {
    /// Runs `experiment` with its default settings and returns the results.
    #[must_use]
    pub fn run(&self, experiment: Experiment) -> Findings {
        match experiment {
            Experiment::Spread => self.run_spread(&spread::SpreadSettings::default()),
            Experiment::Scale => scale::run(self),
            Experiment::Rumors => rumors::run(self),
            Experiment::Mongering => mongering::run(self),
            Experiment::Messages => messages::run(self),
            Experiment::Broadcast => broadcast::run(self),
            Experiment::Staleness => staleness::run(self),
            Experiment::Flow => flow::run(self),
            Experiment::Digest => digest::run(self),
            Experiment::Detect => detect::run(self),
            Experiment::Detection => detection::run(self),
            Experiment::Heal => heal::run(self),
            Experiment::SickLinks => sick_links::run(self),
            Experiment::Join => join::run(self),
            Experiment::Balancing => balancing::run(self),
        }
    }

    /// Runs [`Experiment::Spread`] with custom settings.
    #[must_use]
    pub fn run_spread(&self, settings: &spread::SpreadSettings) -> Findings {
        spread::run(self, settings)
    }

    /// Calls `run_once` repeatedly, and returns the results in run order. The number of runs is [`Lab::runs`]
    /// if that is set, and `default_runs` otherwise.
    ///
    /// Each run gets its own generator, seeded from the lab's seed, `label` and the run's index. Changing a
    /// label, including any `Debug` text formatted into it, therefore changes the results.
    pub(crate) fn collect_parallel_runs<T: Send>(
        &self,
        label: &str,
        default_runs: usize,
        run_once: impl Fn(&mut LabRng) -> T + Sync,
    ) -> Vec<T> {
        let run_count = self.runs.unwrap_or(default_runs).max(1);
        let results: Vec<_> = (0..run_count).map(|_| Mutex::new(None)).collect();
        self.for_each_run(label, run_count, &|run_index, rng| {
            *results[run_index].lock().expect("no run failed") = Some(run_once(rng));
        });
        results
            .into_iter()
            .map(|result| result.into_inner().ok().flatten().expect("all runs ended"))
            .collect()
    }

    /// Calls `run_once` with the index and random number generator of each run, in parallel on the lab's
    /// threads.
    ///
    /// This function is not generic, so that it is compiled only once for all experiments.
    fn for_each_run(&self, label: &str, run_count: usize, run_once: &(dyn Fn(usize, &mut LabRng) + Sync)) {
        let next_run_index = AtomicUsize::new(0);
        let completed_runs = AtomicUsize::new(0);
        let report_progress = |done| (self.progress)(&Progress { what: label, done, runs: run_count });
        report_progress(0);
        let worker = || {
            loop {
                let run_index = next_run_index.fetch_add(1, Ordering::Relaxed);
                if run_index >= run_count {
                    break;
                }
                run_once(run_index, &mut LabRng::new(self.seed, label, run_index as u64));
                report_progress(completed_runs.fetch_add(1, Ordering::Relaxed) + 1);
            }
        };
        std::thread::scope(|scope| {
            for _ in 1..self.threads.clamp(1, run_count) {
                scope.spawn(worker);
            }
            worker();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_do_not_depend_on_the_number_of_threads() {
        let results_with_threads = |threads| {
            let lab = Lab { threads, ..Lab::default() };
            lab.collect_parallel_runs("words", 100, LabRng::next_u64)
        };
        assert_eq!(results_with_threads(1), results_with_threads(2));
        assert_eq!(results_with_threads(1), results_with_threads(7));
        let lab = Lab { seed: 2, ..Lab::default() };
        assert_ne!(results_with_threads(1), lab.collect_parallel_runs("words", 100, LabRng::next_u64));
    }

    #[test]
    fn progress_callback_reports_all_runs_as_completed() {
        let max_done = AtomicUsize::new(0);
        let progress = |progress: &Progress<'_>| {
            max_done.fetch_max(progress.done, Ordering::Relaxed);
        };
        let lab = Lab { runs: Some(9), progress: &progress, ..Lab::default() };
        assert_eq!(lab.collect_parallel_runs("words", 100, LabRng::next_u64).len(), 9);
        assert_eq!(max_done.into_inner(), 9);
    }
}
