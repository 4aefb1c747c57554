//! Makes a failing scenario smaller, as long as it still fails.

use std::time::Duration;

use tidings_world::scenario::{Scenario, Topology};

/// How many smaller scenarios are tried at most.
const MAX_SHRINK_ATTEMPTS: usize = 800;

/// The smallest scenario found that still fails, which `breaks` decides. Delta debugging (Zeller and Hildebrandt 2002)
/// drops steps. Then come fewer nodes and plainer settings, then the steps again, and at last shorter times.
#[must_use]
pub fn shrink(scenario: Scenario, breaks: &dyn Fn(&Scenario) -> bool) -> Scenario {
    let mut smallest =
        Shrinker { smallest: scenario, still_fails: breaks, attempts_left: MAX_SHRINK_ATTEMPTS };
    smallest.drop_steps();
    smallest.drop_nodes();
    smallest.simplify_settings();
    smallest.drop_steps();
    smallest.shorten_durations();
    smallest.smallest
}

struct Shrinker<'a> {
    smallest: Scenario,
    still_fails: &'a dyn Fn(&Scenario) -> bool,
    attempts_left: usize,
}

impl Shrinker<'_> {
    /// Takes the scenario that `change` makes, if it still fails. Returns whether it does.
    fn try_change(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let mut smaller = self.smallest.clone();
        change(&mut smaller);
        smaller.drop_invalid_steps();
        if smaller == self.smallest || self.attempts_left == 0 {
            return false;
        }
        self.attempts_left -= 1;
        let does = (self.still_fails)(&smaller);
        if does {
            self.smallest = smaller;
        }
        does
    }

    /// Drops steps, many at once at first.
    fn drop_steps(&mut self) {
        let mut size = self.smallest.steps.len();
        while size > 0 {
            let mut at = 0;
            while at < self.smallest.steps.len() {
                let end = (at + size).min(self.smallest.steps.len());
                if !self.try_change(|scenario| drop(scenario.steps.drain(at..end))) {
                    at = end;
                }
            }
            size /= 2;
        }
    }

    fn drop_nodes(&mut self) {
        let fewer = |scenario: &mut Scenario, nodes: usize| {
            scenario.nodes = nodes;
            scenario.seeds = scenario.seeds.min(nodes);
        };
        while self.smallest.nodes > 3 && self.try_change(|scenario| fewer(scenario, scenario.nodes / 2)) {}
        while self.smallest.nodes > 2 && self.try_change(|scenario| fewer(scenario, scenario.nodes - 1)) {}
    }

    fn simplify_settings(&mut self) {
        self.try_change(|scenario| scenario.load = Duration::ZERO);
        self.try_change(|scenario| scenario.drift.clear());
        self.try_change(|scenario| scenario.tail = Duration::ZERO);
        self.try_change(|scenario| scenario.shape = Topology::Full);
        self.try_change(|scenario| scenario.mode = tidings_core::Mode::PushPull);
        self.try_change(|scenario| scenario.mongering = tidings_core::RumorSpread::default());
        self.try_change(|scenario| scenario.fanout = 1);
        self.try_change(|scenario| scenario.datagram = 1_200);
        self.try_change(|scenario| scenario.disk = false);
        self.try_change(|scenario| scenario.grace = tidings_world::scenario::defaults::grace());
        self.try_change(|scenario| scenario.retention = tidings_world::scenario::defaults::retention());
        self.try_change(|scenario| scenario.latency = (Duration::from_millis(1), Duration::from_millis(10)));
    }

    /// Ends the chaos sooner, and drops how long steps last.
    fn shorten_durations(&mut self) {
        let last = self.smallest.steps.iter().map(|step| step.at).max().unwrap_or_default();
        let second = Duration::from_secs(1);
        while self.smallest.chaos / 2 > last + second && self.try_change(|scenario| scenario.chaos /= 2) {}
        for step in 0..self.smallest.steps.len() {
            self.try_change(|scenario| scenario.steps[step].lasts = None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::generate_scenario;
    use tidings_world::scenario::Action;

    #[test]
    fn what_matters_is_left() {
        let crashed = |scenario: &Scenario| {
            let node = |step: &tidings_world::scenario::Step| {
                if let Action::Crash { node, .. } = step.action { Some(node) } else { None }
            };
            scenario.steps.iter().find_map(node)
        };
        let has_crash = |scenario: &Scenario| crashed(scenario).is_some();
        let scenario =
            (0..).map(generate_scenario).find(|scenario| has_crash(scenario)).expect("some seed has one");
        let small = shrink(scenario, &|scenario| has_crash(scenario) && scenario.nodes >= 2);
        let node = crashed(&small).expect("the crash is left");
        assert_eq!((small.steps.len(), small.nodes, small.fanout), (1, (node + 1).max(2), 1));
    }

    #[test]
    fn it_comes_to_an_end() {
        let tries = std::cell::Cell::new(0);
        let never = |_: &Scenario| {
            tries.set(tries.get() + 1);
            false
        };
        assert_eq!(shrink(generate_scenario(3), &never), generate_scenario(3));
        assert!(tries.get() <= MAX_SHRINK_ATTEMPTS);
    }
}
