//! Runs the scenarios of a range of seeds on several threads, and combines their outcomes into a report.
//!
//! This is the engine of `tidings sim fuzz`. Outcomes are combined in seed order, so that the report does not
//! depend on thread scheduling.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::{generate_scenario, shrink};
use tidings_world::checker::{ALLOWANCE_PREFIX, Violation};
use tidings_world::scenario::{Action, Outcome, Scenario};

/// A fuzzing run over a range of random seeds. Each seed generates one fault scenario, which is simulated and
/// checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Campaign {
    /// The random seeds to run. The end of the range is exclusive.
    pub seeds: Range<u64>,
    /// The subset of `seeds` that this machine runs.
    pub shard: Shard,
    /// The number of worker threads. Results do not depend on this number.
    pub threads: usize,
}

/// One of several disjoint subsets of a campaign's seeds, so that several machines can share the work. Shard
/// k of n runs every n-th seed, starting with the k-th.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shard {
    /// The number of this shard, from 1 to `of`.
    pub number: u64,
    /// The total number of shards into which the campaign's random seeds are divided.
    pub of: u64,
}

/// The combined results of a [`Campaign`].
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// The number of seeds that were run.
    pub seeds: u64,
    /// The total simulated time of all scenarios.
    pub simulated: Duration,
    /// The total CPU time spent running the scenarios.
    pub processor: Duration,
    /// How often each kind of notable event (such as a crash or a damaged datagram) occurred, keyed by its
    /// name. Kinds that a campaign is expected to trigger are listed even if their count is zero.
    pub coverage: BTreeMap<&'static str, u64>,
    /// The seeds whose scenarios violated an invariant, in ascending order.
    pub failures: Vec<FailingSeed>,
    /// A hash over the traces of all scenarios in seed order, for checking that two runs behaved identically.
    pub trace_hash: u64,
}

/// A random seed whose scenario violated one of the protocol's invariants.
#[derive(Debug, Clone, PartialEq)]
pub struct FailingSeed {
    /// The random seed from which [`generate_scenario`] produces the failing scenario.
    pub seed: u64,
    /// The invariant that the seed's scenario violated before it was minimised, with the time and details of
    /// the violation.
    pub violation: Violation,
    /// A scenario that violates the same invariant as this seed's scenario. For the first three failures of a
    /// campaign it is a minimised version. For later failures it is the original scenario.
    pub scenario: Scenario,
    /// Whether `scenario` has been minimised.
    pub is_shrunk: bool,
}

/// The maximum number of failing scenarios that a campaign minimises, because shrinking is slow.
const MAX_FAILURES_TO_SHRINK: usize = 3;
/// The minimum number of seeds at which a campaign is expected to trigger every event in
/// [`REQUIRED_COVERAGE_COUNTERS`].
const MIN_SEEDS_FOR_FULL_COVERAGE: u64 = 200;

/// The kinds of event that a large enough campaign must trigger, in addition to every kind of scenario
/// action.
const REQUIRED_COVERAGE_COUNTERS: [&str; 35] = [
    "black holes",
    "bottlenecks",
    "calls for help",
    "convictions",
    "crash watch verdicts",
    "cuts",
    "damaged datagrams",
    "departures seen",
    "departures that nobody confirmed",
    "forgotten nodes",
    "forgotten nodes that came back",
    "forgotten nodes that ran",
    "doubled datagrams",
    "gaps of a known number",
    "gaps of an unknown number",
    "generation changes",
    "generations given up",
    "late datagrams",
    "lost datagrams",
    "messages read",
    "pieces",
    "pushes",
    "refusals",
    "refused messages",
    "refutations",
    "replacements",
    "requests applied",
    "requests in conflict",
    "requests refused",
    "requests unanswered",
    "resets",
    "restarts seen",
    "revivals",
    "streams",
    "streams given up",
];

impl Default for Shard {
    /// Returns shard 1 of 1, which contains all seeds.
    fn default() -> Self {
        Self { number: 1, of: 1 }
    }
}

impl Campaign {
    /// Creates a campaign that runs all of `seeds`, with one thread per CPU core.
    #[must_use]
    pub fn new(seeds: Range<u64>) -> Self {
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self { seeds, shard: Shard::default(), threads }
    }

    /// Returns the number of seeds in this campaign's shard.
    #[must_use]
    pub fn len(&self) -> u64 {
        let total_seeds = self.seeds.end.saturating_sub(self.seeds.start);
        total_seeds / self.shard.of + u64::from(total_seeds % self.shard.of >= self.shard.number)
    }

    /// Returns whether this campaign's shard has no seeds.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the seed at position `index` in this campaign's shard, or `None` if `index` is past the end.
    #[must_use]
    pub fn nth_seed(&self, index: u64) -> Option<u64> {
        (index < self.len()).then(|| self.seeds.start + (self.shard.number - 1) + index * self.shard.of)
    }

    /// Runs every seed of this campaign's shard, minimises the first few failures, and returns the report.
    ///
    /// `progress` is called after each seed with the number of seeds completed so far, from any worker
    /// thread.
    #[must_use]
    pub fn run(&self, progress: &(dyn Fn(u64) + Sync)) -> Report {
        let next_index = AtomicU64::new(0);
        let completed_seeds = AtomicU64::new(0);
        let results = Mutex::new(OutcomeReorderBuffer::default());
        let worker = || {
            while let Some(seed) = self.nth_seed(next_index.fetch_add(1, Ordering::Relaxed)) {
                let timer = CpuTimer::start();
                let outcome = generate_scenario(seed).run_unmeasured();
                let cpu_time = timer.elapsed();
                results.lock().expect("nobody failed").insert(self, seed, outcome, cpu_time);
                progress(completed_seeds.fetch_add(1, Ordering::Relaxed) + 1);
            }
        };
        let threads = u64::try_from(self.threads).unwrap_or(u64::MAX).clamp(1, self.len().max(1));
        std::thread::scope(|scope| {
            for _ in 1..threads {
                scope.spawn(worker);
            }
            worker();
        });
        let mut report = results.into_inner().expect("nobody failed").report;
        for failure in report.failures.iter_mut().take(MAX_FAILURES_TO_SHRINK) {
            failure.shrink_scenario();
        }
        report
    }
}

/// A reorder buffer that adds outcomes to the report in seed order, although threads finish seeds in any
/// order.
#[derive(Debug, Default)]
struct OutcomeReorderBuffer {
    report: Report,
    /// The outcomes and CPU times of finished seeds that are waiting for an earlier seed to finish.
    pending_outcomes: BTreeMap<u64, (Outcome, Duration)>,
}

impl OutcomeReorderBuffer {
    fn insert(&mut self, campaign: &Campaign, seed: u64, outcome: Outcome, cpu_time: Duration) {
        self.pending_outcomes.insert(seed, (outcome, cpu_time));
        while let Some(seed) = campaign.nth_seed(self.report.seeds) {
            let Some((outcome, cpu_time)) = self.pending_outcomes.remove(&seed) else { return };
            self.report.add_outcome(seed, outcome, cpu_time);
        }
    }
}

impl Default for Report {
    /// Returns an empty report, with all required coverage counters at zero.
    fn default() -> Self {
        let names = Action::NAMES.into_iter().chain(REQUIRED_COVERAGE_COUNTERS);
        Self {
            seeds: 0,
            simulated: Duration::ZERO,
            processor: Duration::ZERO,
            coverage: names.map(|name| (name, 0)).collect(),
            failures: Vec::new(),
            trace_hash: 0,
        }
    }
}

impl Report {
    fn add_outcome(&mut self, seed: u64, outcome: Outcome, cpu_time: Duration) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.processor += cpu_time;
        for (name, count) in outcome.coverage {
            *self.coverage.entry(name).or_default() += count;
        }
        self.trace_hash =
            (self.trace_hash ^ outcome.trace_hash).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        if let Some(violation) = outcome.violation {
            self.failures.push(FailingSeed {
                seed,
                violation,
                scenario: generate_scenario(seed),
                is_shrunk: false,
            });
        }
    }

    /// Returns how often the checker excused what would otherwise have been a violation, for each reason that it
    /// used. These counts are also in [`coverage`](Self::coverage).
    pub fn allowances(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.coverage.iter().filter_map(|(name, &count)| Some((name.strip_prefix(ALLOWANCE_PREFIX)?, count)))
    }

    /// Returns the kinds of event that never occurred. Returns an empty list for fewer than 200 seeds,
    /// because such a small campaign is not expected to cover everything.
    #[must_use]
    pub fn coverage_gaps(&self) -> Vec<&'static str> {
        if self.seeds < MIN_SEEDS_FOR_FULL_COVERAGE {
            return Vec::new();
        }
        self.coverage.iter().filter(|(_, count)| **count == 0).map(|(&name, _)| name).collect()
    }
}

impl FailingSeed {
    fn shrink_scenario(&mut self) {
        let promise = self.violation.promise;
        let still_fails = |scenario: &Scenario| {
            scenario.run_unmeasured().violation.is_some_and(|violation| violation.promise == promise)
        };
        self.scenario = shrink(self.scenario.clone(), &still_fails);
        self.is_shrunk = true;
    }
}

/// A stopwatch for the CPU time of the current thread. Falls back to wall-clock time where `/proc` does not
/// provide CPU time.
struct CpuTimer {
    started_at: Instant,
    cpu_time_at_start: Option<Duration>,
}

impl CpuTimer {
    fn start() -> Self {
        Self { started_at: Instant::now(), cpu_time_at_start: Self::thread_cpu_time() }
    }

    fn thread_cpu_time() -> Option<Duration> {
        let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        Some(Duration::from_nanos(schedstat.split_whitespace().next()?.parse().ok()?))
    }

    fn elapsed(&self) -> Duration {
        match (self.cpu_time_at_start, Self::thread_cpu_time()) {
            (Some(before), Some(after)) => after.saturating_sub(before),
            _ => self.started_at.elapsed(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_small_campaign(shard: Shard, threads: usize) -> Report {
        let campaign = Campaign { shard, threads, ..Campaign::new(0..12) };
        Report { processor: Duration::ZERO, ..campaign.run(&|_| ()) }
    }

    #[test]
    fn report_does_not_depend_on_the_number_of_threads() {
        assert_eq!(run_small_campaign(Shard::default(), 1), run_small_campaign(Shard::default(), 5));
    }

    #[test]
    fn shards_cover_every_seed_exactly_once() {
        let seeds_of_all_shards = (1..=5).flat_map(|number| {
            let shard = Shard { number, of: 5 };
            let campaign = Campaign { shard, ..Campaign::new(100..117) };
            (0..campaign.len()).map_while(move |index| campaign.nth_seed(index))
        });
        let mut seeds: Vec<u64> = seeds_of_all_shards.collect();
        seeds.sort_unstable();
        assert_eq!(seeds, (100..117).collect::<Vec<_>>());
    }

    /// The scenarios of two hundred random seeds must trigger every required kind of event, violate no
    /// invariant, and count no kind of event that this test does not know.
    #[test]
    #[ignore = "the gate runs these seeds with `sim fuzz`"]
    fn stress_two_hundred_seeds_reach_full_coverage_without_failures() {
        let report = Campaign::new(0..200).run(&|_| ());
        assert_eq!(report.coverage_gaps(), [""; 0]);
        assert_eq!(report.failures, []);
        let known_counters = Action::NAMES
            .into_iter()
            .chain(REQUIRED_COVERAGE_COUNTERS)
            .chain(["false convictions", "writes that made room"]);
        let known_counters: std::collections::BTreeSet<_> = known_counters.collect();
        let unknown_counters: Vec<_> = report
            .coverage
            .keys()
            .filter(|name| !known_counters.contains(*name) && !name.starts_with(ALLOWANCE_PREFIX))
            .collect();
        assert_eq!(unknown_counters, [&""; 0]);
        assert!(report.allowances().any(|(reason, _)| reason == "running node dropped near a fault"));
    }
}
