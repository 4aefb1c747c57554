//! Measures things on all cores of the processor. The results do not depend on the number of cores.

use std::fmt;
use std::num::NonZero;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::experiment::Experiment;
use crate::findings::Findings;
use crate::rng::LabRng;
use crate::{
    balancing, broadcast, detector_models, digest, failure_detection, faulty_links, flow_control, heal, join,
    rumor_model, rumor_strategies, scale, spread, staleness, topic_delivery,
};

/// How to run experiments.
#[derive(Clone, Copy)]
pub struct Lab<'a> {
    /// The seed of all chance.
    pub seed: u64,
    /// How often to measure each thing. By default, that is as often as its tolerance needs.
    pub runs: Option<usize>,
    /// On how many threads to measure. The results do not depend on it.
    pub threads: usize,
    /// Is called with how far a measurement is, from any thread.
    pub progress: &'a (dyn Fn(&Progress<'_>) + Sync),
}

/// How far a measurement is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress<'a> {
    /// What is measured.
    pub what: &'a str,
    /// How many runs are done.
    pub done: usize,
    /// How many there are.
    pub runs: usize,
}

impl Default for Lab<'_> {
    /// Seed 1, all cores, and no reports of progress.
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
    /// Runs an experiment with its defaults.
    #[must_use]
    pub fn run(&self, experiment: Experiment) -> Findings {
        match experiment {
            Experiment::Spread => self.run_spread(&spread::SpreadSettings::default()),
            Experiment::Scale => scale::run(self),
            Experiment::Rumors => rumor_model::run(self),
            Experiment::Mongering => rumor_strategies::run(self),
            Experiment::Messages => topic_delivery::run(self),
            Experiment::Broadcast => broadcast::run(self),
            Experiment::Staleness => staleness::run(self),
            Experiment::Flow => flow_control::run(self),
            Experiment::Digest => digest::run(self),
            Experiment::Detect => detector_models::run(self),
            Experiment::Detection => failure_detection::run(self),
            Experiment::Heal => heal::run(self),
            Experiment::SickLinks => faulty_links::run(self),
            Experiment::Join => join::run(self),
            Experiment::Balancing => balancing::run(self),
        }
    }

    /// Runs the experiment `spread` with the settings in `asked`.
    #[must_use]
    pub fn run_spread(&self, asked: &spread::SpreadSettings) -> Findings {
        spread::run(self, asked)
    }

    /// Measures `what` as often as `runs` says, or as often as the lab was told to. Each run has its own stream of
    /// chance. The results come in the order of the runs, whichever thread had them first.
    pub(crate) fn measure_runs<T: Send>(
        &self,
        what: &str,
        runs: usize,
        once: impl Fn(&mut LabRng) -> T + Sync,
    ) -> Vec<T> {
        let runs = self.runs.unwrap_or(runs).max(1);
        let results: Vec<_> = (0..runs).map(|_| Mutex::new(None)).collect();
        self.for_each_run(what, runs, &|number, chance| {
            *results[number].lock().expect("no run failed") = Some(once(chance));
        });
        results
            .into_iter()
            .map(|result| result.into_inner().ok().flatten().expect("all runs ended"))
            .collect()
    }

    /// Calls `once` with the number of each run, on all threads. This is not generic, so that it is compiled once for all experiments.
    fn for_each_run(&self, what: &str, runs: usize, once: &(dyn Fn(usize, &mut LabRng) + Sync)) {
        let next = AtomicUsize::new(0);
        let done = AtomicUsize::new(0);
        let tell = |done| (self.progress)(&Progress { what, done, runs });
        tell(0);
        let work = || {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= runs {
                    break;
                }
                once(number, &mut LabRng::new(self.seed, what, number as u64));
                tell(done.fetch_add(1, Ordering::Relaxed) + 1);
            }
        };
        std::thread::scope(|scope| {
            for _ in 1..self.threads.clamp(1, runs) {
                scope.spawn(work);
            }
            work();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_do_not_depend_on_the_number_of_threads() {
        let measured = |threads| {
            let lab = Lab { threads, ..Lab::default() };
            lab.measure_runs("words", 100, LabRng::next_u64)
        };
        assert_eq!(measured(1), measured(2));
        assert_eq!(measured(1), measured(7));
        let lab = Lab { seed: 2, ..Lab::default() };
        assert_ne!(measured(1), lab.measure_runs("words", 100, LabRng::next_u64));
    }

    #[test]
    fn progress_is_told_to_the_end() {
        let most = AtomicUsize::new(0);
        let progress = |progress: &Progress<'_>| {
            most.fetch_max(progress.done, Ordering::Relaxed);
        };
        let lab = Lab { runs: Some(9), progress: &progress, ..Lab::default() };
        assert_eq!(lab.measure_runs("words", 100, LabRng::next_u64).len(), 9);
        assert_eq!(most.into_inner(), 9);
    }
}
