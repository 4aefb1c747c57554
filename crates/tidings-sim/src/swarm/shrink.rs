//! Minimises a failing scenario, so that the failure is easier to debug and can be kept as a regression test.
//!
//! Steps are removed by a simple form of delta debugging (Zeller and Hildebrandt 2002), which drops ever
//! smaller chunks.

use std::time::Duration;

use tidings_world::scenario::{Scenario, Topology};

/// The maximum number of candidate scenarios that one call to [`shrink()`] runs.
const MAX_SHRINK_ATTEMPTS: usize = 800;

/// Returns the smallest variant of `scenario` that it can find for which `still_fails` returns `true`.
///
/// The search drops steps (timed faults and writes), then nodes, then simplifies the settings, drops steps
/// again, and finally shortens durations. It calls `still_fails` at most 800 times, and returns `scenario`
/// unchanged if no variant fails.
#[must_use]
pub(super) fn shrink(scenario: Scenario, still_fails: &dyn Fn(&Scenario) -> bool) -> Scenario {
    let mut shrinker =
        Shrinker { smallest_failing_scenario: scenario, still_fails, attempts_left: MAX_SHRINK_ATTEMPTS };
    shrinker.drop_steps();
    shrinker.drop_nodes();
    shrinker.simplify_settings();
    shrinker.drop_steps();
    shrinker.shorten_durations();
    shrinker.smallest_failing_scenario
}

struct Shrinker<'a> {
    smallest_failing_scenario: Scenario,
    still_fails: &'a dyn Fn(&Scenario) -> bool,
    attempts_left: usize,
}

impl Shrinker<'_> {
    /// Applies `change` to a copy of the smallest failing scenario found so far, and keeps the copy if it
    /// still fails. Returns whether the copy was kept.
    fn try_simplification(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let mut candidate = self.smallest_failing_scenario.clone();
        change(&mut candidate);
        candidate.drop_invalid_parts();
        if candidate == self.smallest_failing_scenario || self.attempts_left == 0 {
            return false;
        }
        self.attempts_left -= 1;
        let fails = (self.still_fails)(&candidate);
        if fails {
            self.smallest_failing_scenario = candidate;
        }
        fails
    }

    /// Tries to drop chunks of consecutive steps, starting with all steps and halving the chunk length down
    /// to one.
    fn drop_steps(&mut self) {
        let mut chunk_len = self.smallest_failing_scenario.steps.len();
        while chunk_len > 0 {
            let mut start = 0;
            while start < self.smallest_failing_scenario.steps.len() {
                let end = (start + chunk_len).min(self.smallest_failing_scenario.steps.len());
                if !self.try_simplification(|scenario| drop(scenario.steps.drain(start..end))) {
                    start = end;
                }
            }
            chunk_len /= 2;
        }
    }

    fn drop_nodes(&mut self) {
        let set_node_count = |scenario: &mut Scenario, node_count: usize| {
            scenario.nodes = node_count;
            scenario.seeds = scenario.seeds.min(node_count);
        };
        while self.smallest_failing_scenario.nodes > 3
            && self.try_simplification(|scenario| set_node_count(scenario, scenario.nodes / 2))
        {}
        while self.smallest_failing_scenario.nodes > 2
            && self.try_simplification(|scenario| set_node_count(scenario, scenario.nodes - 1))
        {}
    }

    fn simplify_settings(&mut self) {
        self.try_simplification(|scenario| scenario.load = Duration::ZERO);
        self.try_simplification(|scenario| scenario.drift.clear());
        self.try_simplification(|scenario| scenario.tail = Duration::ZERO);
        self.try_simplification(|scenario| scenario.shape = Topology::Full);
        self.try_simplification(|scenario| scenario.mode = tidings_core::Mode::PushPull);
        self.try_simplification(|scenario| scenario.mongering = tidings_core::RumorSpread::default());
        self.try_simplification(|scenario| scenario.fanout = 1);
        self.try_simplification(|scenario| scenario.datagram = 1_200);
        self.try_simplification(|scenario| scenario.disk = false);
        self.try_simplification(|scenario| scenario.grace = tidings_world::scenario::defaults::grace());
        self.try_simplification(|scenario| {
            scenario.retention = tidings_world::scenario::defaults::retention();
        });
        self.try_simplification(|scenario| {
            scenario.latency = (Duration::from_millis(1), Duration::from_millis(10));
        });
    }

    /// Tries to shorten the scenario's fault phase, and to remove the optional `duration` of each step.
    fn shorten_durations(&mut self) {
        let last_step_at =
            self.smallest_failing_scenario.steps.iter().map(|step| step.at).max().unwrap_or_default();
        let second = Duration::from_secs(1);
        while self.smallest_failing_scenario.chaos / 2 > last_step_at + second
            && self.try_simplification(|scenario| scenario.chaos /= 2)
        {}
        for step_index in 0..self.smallest_failing_scenario.steps.len() {
            self.try_simplification(|scenario| scenario.steps[step_index].lasts = None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::generate_scenario;
    use tidings_world::scenario::Action;

    #[test]
    fn shrinking_keeps_only_the_steps_needed_to_fail() {
        let first_crashed_node = |scenario: &Scenario| {
            let crashed_node = |step: &tidings_world::scenario::Step| {
                if let Action::Crash { node, .. } = step.action { Some(node) } else { None }
            };
            scenario.steps.iter().find_map(crashed_node)
        };
        let has_crash = |scenario: &Scenario| first_crashed_node(scenario).is_some();
        let scenario =
            (0..).map(generate_scenario).find(|scenario| has_crash(scenario)).expect("some seed has one");
        let shrunk = shrink(scenario, &|scenario| has_crash(scenario) && scenario.nodes >= 2);
        let node = first_crashed_node(&shrunk).expect("the crash is left");
        assert_eq!((shrunk.steps.len(), shrunk.nodes, shrunk.fanout), (1, (node + 1).max(2), 1));
    }

    #[test]
    fn shrinking_leaves_a_minimal_scenario_unchanged() {
        let attempts = std::cell::Cell::new(0);
        let never_fails = |_: &Scenario| {
            attempts.set(attempts.get() + 1);
            false
        };
        assert_eq!(shrink(generate_scenario(3), &never_fails), generate_scenario(3));
        assert!(attempts.get() <= MAX_SHRINK_ATTEMPTS);
    }
}
