//! Runs many seeds, on all cores of the processor.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::{generate_scenario, shrink};
use tidings_world::checker::Violation;
use tidings_world::scenario::{Action, Outcome, Scenario, run};

/// Which seeds to run, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Campaign {
    /// The seeds. The end of the range is not among them.
    pub seeds: Range<u64>,
    /// Which part of the seeds to run.
    pub shard: Shard,
    /// On how many threads to run them. The results do not depend on it.
    pub threads: usize,
}

/// One part of several, so that machines can share a campaign.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shard {
    /// The number of the part, from one on.
    pub number: u64,
    /// How many parts there are.
    pub of: u64,
}

/// What a campaign found.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// How many seeds were run.
    pub seeds: u64,
    /// How much simulated time passed in all of them together.
    pub simulated: Duration,
    /// How much processor time they took.
    pub processor: Duration,
    /// How often each thing happened, including those that never did.
    pub coverage: BTreeMap<&'static str, u64>,
    /// The seeds that broke a promise.
    pub failures: Vec<FailingSeed>,
    /// A hash of all that happened.
    pub trace_hash: u64,
}

/// A seed that broke a promise.
#[derive(Debug, Clone, PartialEq)]
pub struct FailingSeed {
    /// The seed.
    pub seed: u64,
    /// The broken promise, with when and where that was.
    pub broken: Violation,
    /// A scenario that breaks the promise, too. For the first few seeds it is the smallest that was found, and for the
    /// others the whole one.
    pub scenario: Scenario,
    /// Whether the scenario was made smaller.
    pub is_shrunk: bool,
}

/// How many failing scenarios are made smaller, since that takes a while.
const MAX_FAILURES_TO_SHRINK: usize = 3;
/// From how many seeds on everything has to have happened.
const MIN_SEEDS_FOR_FULL_COVERAGE: u64 = 200;

/// What has to happen, besides all that steps do.
const REQUIRED_COVERAGE_COUNTERS: [&str; 32] = [
    "calls for help",
    "convictions",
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
    /// All seeds, in one part.
    fn default() -> Self {
        Self { number: 1, of: 1 }
    }
}

impl Campaign {
    /// A campaign of all `seeds`, on all cores.
    #[must_use]
    pub fn new(seeds: Range<u64>) -> Self {
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self { seeds, shard: Shard::default(), threads }
    }

    /// How many seeds this part has.
    #[must_use]
    pub fn len(&self) -> u64 {
        let all = self.seeds.end.saturating_sub(self.seeds.start);
        all / self.shard.of + u64::from(all % self.shard.of >= self.shard.number)
    }

    /// Whether this part has no seeds.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The seed at `place` in this part. `None` beyond its end.
    #[must_use]
    pub fn nth_seed(&self, place: u64) -> Option<u64> {
        (place < self.len()).then(|| self.seeds.start + (self.shard.number - 1) + place * self.shard.of)
    }

    /// Runs all seeds of this part. `progress` is called with the number of finished seeds, from any thread.
    #[must_use]
    pub fn run(&self, progress: &(dyn Fn(u64) + Sync)) -> Report {
        let next = AtomicU64::new(0);
        let done = AtomicU64::new(0);
        let results = Mutex::new(OrderedResults::default());
        let work = || {
            while let Some(seed) = self.nth_seed(next.fetch_add(1, Ordering::Relaxed)) {
                let begun = CpuTimer::start();
                let outcome = run(&generate_scenario(seed));
                let took = begun.elapsed();
                results.lock().expect("nobody failed").insert(self, seed, outcome, took);
                progress(done.fetch_add(1, Ordering::Relaxed) + 1);
            }
        };
        let threads = u64::try_from(self.threads).unwrap_or(u64::MAX).clamp(1, self.len().max(1));
        std::thread::scope(|scope| {
            for _ in 1..threads {
                scope.spawn(work);
            }
            work();
        });
        let mut report = results.into_inner().expect("nobody failed").report;
        report.failures.iter_mut().take(MAX_FAILURES_TO_SHRINK).for_each(FailingSeed::shrink_scenario);
        report
    }
}

/// The outcomes so far. Threads end in any order, so outcomes are added up in the order of their seeds.
#[derive(Debug, Default)]
struct OrderedResults {
    report: Report,
    /// Outcomes of seeds whose turn has not come yet.
    out_of_order: BTreeMap<u64, (Outcome, Duration)>,
}

impl OrderedResults {
    fn insert(&mut self, campaign: &Campaign, seed: u64, outcome: Outcome, took: Duration) {
        self.out_of_order.insert(seed, (outcome, took));
        while let Some(seed) = campaign.nth_seed(self.report.seeds) {
            let Some((outcome, took)) = self.out_of_order.remove(&seed) else { return };
            self.report.add_outcome(seed, outcome, took);
        }
    }
}

impl Default for Report {
    /// A report of no seeds.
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
    fn add_outcome(&mut self, seed: u64, outcome: Outcome, took: Duration) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.processor += took;
        for (name, count) in outcome.coverage {
            *self.coverage.entry(name).or_default() += count;
        }
        self.trace_hash =
            (self.trace_hash ^ outcome.trace_hash).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        if let Some(broken) = outcome.broken {
            self.failures.push(FailingSeed {
                seed,
                broken,
                scenario: generate_scenario(seed),
                is_shrunk: false,
            });
        }
    }

    /// What never happened, if there were enough seeds for everything to happen.
    #[must_use]
    pub fn coverage_gaps(&self) -> Vec<&'static str> {
        let never = self.coverage.iter().filter(|(_, count)| **count == 0).map(|(&name, _)| name);
        if self.seeds < MIN_SEEDS_FOR_FULL_COVERAGE { Vec::new() } else { never.collect() }
    }
}

impl FailingSeed {
    fn shrink_scenario(&mut self) {
        let promise = self.broken.promise;
        let breaks = |scenario: &Scenario| run(scenario).broken.is_some_and(|b| b.promise == promise);
        self.scenario = shrink(generate_scenario(self.seed), &breaks);
        self.is_shrunk = true;
    }
}

/// Measures the processor time of a thread. If the system does not tell that, it measures the time that passes.
struct CpuTimer {
    started_at: Instant,
    cpu_time_at_start: Option<Duration>,
}

impl CpuTimer {
    fn start() -> Self {
        Self { started_at: Instant::now(), cpu_time_at_start: Self::thread_cpu_time() }
    }

    fn thread_cpu_time() -> Option<Duration> {
        let times = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        Some(Duration::from_nanos(times.split_whitespace().next()?.parse().ok()?))
    }

    fn elapsed(&self) -> Duration {
        let processor = self.cpu_time_at_start.zip(Self::thread_cpu_time());
        processor.map_or_else(|| self.started_at.elapsed(), |(before, after)| after.saturating_sub(before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(shard: Shard, threads: usize) -> Report {
        let campaign = Campaign { shard, threads, ..Campaign::new(0..12) };
        Report { processor: Duration::ZERO, ..campaign.run(&|_| ()) }
    }

    #[test]
    fn a_report_does_not_depend_on_the_number_of_threads() {
        assert_eq!(report(Shard::default(), 1), report(Shard::default(), 5));
    }

    #[test]
    fn shards_are_all_of_it_together() {
        let parts = (1..=5).flat_map(|number| {
            let shard = Shard { number, of: 5 };
            let campaign = Campaign { shard, ..Campaign::new(100..117) };
            (0..campaign.len()).map_while(move |place| campaign.nth_seed(place))
        });
        let mut all: Vec<u64> = parts.collect();
        all.sort_unstable();
        assert_eq!(all, (100..117).collect::<Vec<_>>());
    }

    /// Two hundred seeds see everything that has a name here, and nothing else.
    #[test]
    fn two_hundred_seeds_see_everything() {
        let report = Campaign::new(0..200).run(&|_| ());
        assert_eq!(report.coverage_gaps(), [""; 0]);
        assert_eq!(report.failures, []);
        let named = Action::NAMES
            .into_iter()
            .chain(REQUIRED_COVERAGE_COUNTERS)
            .chain(["false convictions", "writes that made room"]);
        let named: std::collections::BTreeSet<_> = named.collect();
        let unnamed: Vec<_> = report.coverage.keys().filter(|name| !named.contains(*name)).collect();
        assert_eq!(unnamed, [&""; 0]);
    }
}
