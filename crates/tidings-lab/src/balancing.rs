//! How long requests wait if several callers choose among many servers by old load figures.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use tidings_core::{Moment, NodeName, Version};
use tidings_services::{By, Instance, Label, Load, Picker};

use crate::chance::Chance;
use crate::crew::Lab;
use crate::experiment::Experiment;
use crate::row::{Findings, Row};
use crate::sample::Sample;

/// The number of servers, the number of callers, and the share of time for which the servers are busy.
const SERVERS: usize = 30;
const CALLERS: usize = 10;
const BUSY: f64 = 0.8;
/// How long a request takes on average, in microseconds.
const SERVICE: f64 = 10_000.0;
/// How many requests there are in a run. The first fifth is not counted.
const REQUESTS: usize = 100_000;
const RUNS: usize = 4;
/// How old the load figures are on average, in seconds.
const AGES: [f64; 4] = [0.0, 0.1, 1.0, 10.0];

/// What chooses the server for a request.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Chooser {
    /// Each caller by itself.
    Callers(By),
    /// A chooser that sees all queues as they are.
    Oracle,
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mean = |chooser: Chooser, age: f64| {
        // Fresh figures are slow to simulate, and these choosers never read them.
        let ignores_figures =
            matches!(chooser, Chooser::Oracle | Chooser::Callers(By::RoundRobin | By::Random));
        let age = if ignores_figures { AGES[AGES.len() - 1] } else { age };
        // All choosers get the same requests.
        let waits = lab.measure("balancing", RUNS, |chance| wait(chooser, age, REQUESTS, chance));
        Sample::new(waits).mean()
    };
    let row = |by: &str, age: f64, measured: f64| {
        let params = vec![("by", by.into()), ("age_s", age.into())];
        Row::new(Experiment::Balancing, params, measured).with("metric", "wait")
    };
    let oracle = mean(Chooser::Oracle, 0.0);
    let in_turn = mean(Chooser::Callers(By::RoundRobin), 0.0);
    let mut rows = vec![row("oracle", 0.0, oracle), row("round-robin", 0.0, in_turn)];
    for by in [By::Adaptive, By::TwoChoices, By::LeastLoad, By::Random] {
        for age in AGES {
            let measured = row(&by.to_string(), age, mean(Chooser::Callers(by), age));
            rows.push(match (by, age) {
                (By::Adaptive, 0.0) => measured.expect(oracle).at_most(2.0 * oracle),
                (By::Adaptive, _) => measured.expect(in_turn).at_most(1.05 * in_turn),
                _ => measured,
            });
        }
    }
    Findings { experiment: Experiment::Balancing, rows, figures: Vec::new() }
}

/// How long a request waits before it is begun, as a multiple of the mean time that a request takes. Load figures are
/// `age` seconds old on average.
fn wait(chooser: Chooser, age: f64, requests: usize, chance: &mut Chance) -> f64 {
    let mut world = World::new(chooser, 2.0 * age * 1e6, chance);
    let waits: Vec<f64> = (0..requests).map(|_| world.request()).collect();
    let counted = &waits[requests / 5..];
    counted.iter().sum::<f64>() / counted.len() as f64 / SERVICE
}

/// Servers with queues, and callers that send them requests. Times are in microseconds.
struct World {
    now: f64,
    chooser: Chooser,
    callers: Vec<Picker>,
    instances: Vec<Instance>,
    queues: Vec<Queue>,
    /// The time between two load figures of a server. If it is 0, every caller always knows the present load.
    every: f64,
    /// The requests under way: when each of them ends, its caller, and its server.
    under_way: BTreeSet<(u64, usize, usize)>,
    chance: Chance,
}

/// A server, which does one request after the other.
#[derive(Debug, Clone, Copy)]
struct Queue {
    len: usize,
    free_at: f64,
    /// When the server tells its next load figure.
    says_at: f64,
}

impl World {
    fn new(chooser: Chooser, every: f64, chance: &mut Chance) -> Self {
        let label = |text: &str| Label::new(text).expect("a label");
        let instance = |number: usize| {
            let node = NodeName::new(&format!("node-{number:02}")).expect("a name");
            Instance::new(label("web"), label("1"), node, (Ipv4Addr::LOCALHOST, 80).into())
        };
        let by = if let Chooser::Callers(by) = chooser { by } else { By::default() };
        let instances: Vec<_> = (0..SERVERS).map(instance).collect();
        let caller = || {
            let mut caller = Picker::new(by, chance.word());
            caller.update(&instances, CALLERS, Moment::default());
            caller
        };
        let callers = std::iter::repeat_with(caller).take(CALLERS).collect();
        let mut queue = || Queue { len: 0, free_at: 0.0, says_at: chance.unit() * every };
        let queues = (0..SERVERS).map(|_| queue()).collect();
        let under_way = BTreeSet::new();
        Self { now: 0.0, chooser, callers, instances, queues, every, under_way, chance: chance.clone() }
    }

    /// Lets the next request come. Returns how long it waits.
    fn request(&mut self) -> f64 {
        self.now += self.exponential(SERVICE / (BUSY * SERVERS as f64));
        self.end_requests();
        let caller = self.chance.below(CALLERS);
        self.say_loads(caller);
        let server = self.choose(caller);
        let begins = self.queues[server].free_at.max(self.now);
        let end = begins + self.exponential(SERVICE);
        self.queues[server].free_at = end;
        self.queues[server].len += 1;
        self.under_way.insert((micros(end), caller, server));
        begins - self.now
    }

    fn exponential(&mut self, mean: f64) -> f64 {
        -libm::log(1.0 - self.chance.unit()) * mean
    }

    /// Ends the requests that are over by now.
    fn end_requests(&mut self) {
        let left = self.under_way.split_off(&(micros(self.now), 0, 0));
        for (_, caller, server) in std::mem::replace(&mut self.under_way, left) {
            self.queues[server].len -= 1;
            self.callers[caller].done(&self.instances[server]);
        }
    }

    /// Lets servers tell their load figures, if it is time. If figures are always fresh, only `caller` needs them.
    fn say_loads(&mut self, caller: usize) {
        let mut is_news = false;
        for (queue, instance) in self.queues.iter_mut().zip(&mut self.instances) {
            if queue.says_at <= self.now {
                let version = instance.load.map_or(1, |load| load.version.0 + 1);
                instance.load = Some(Load::new(queue.len as f64, Version(version)));
                queue.says_at = if self.every > 0.0 { queue.says_at + self.every } else { 0.0 };
                is_news = true;
            }
        }
        let now = Moment::from_micros(micros(self.now).cast_signed());
        let all = if self.every > 0.0 { 0..CALLERS } else { caller..caller + 1 };
        if is_news {
            self.callers[all].iter_mut().for_each(|caller| caller.update(&self.instances, CALLERS, now));
        }
    }

    fn choose(&mut self, caller: usize) -> usize {
        let now = Moment::from_micros(micros(self.now).cast_signed());
        if let Chooser::Callers(_) = self.chooser {
            let picked = self.callers[caller].pick(now).expect("all are live");
            return self.instances.iter().position(|one| one.node == picked.node).expect("it is one of them");
        }
        let least = self.queues.iter().map(|queue| queue.len).min().expect("there are some");
        let all: Vec<_> = (0..SERVERS).filter(|server| self.queues[*server].len == least).collect();
        all[self.chance.below(all.len())]
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a run takes minutes")]
fn micros(time: f64) -> u64 {
    time as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With fresh figures, the default way to choose waits at most twice as long as an oracle. With old ones, it is
    /// hardly worse than round robin.
    #[test]
    fn old_figures_pile_nothing_up() {
        let wait = |chooser, age| wait(chooser, age, 40_000, &mut Chance::new(1, "balancing", 0));
        // Neither of these looks at figures, so they may be old. Fresh ones take long to tell.
        let oracle = wait(Chooser::Oracle, 10.0);
        let in_turn = wait(Chooser::Callers(By::RoundRobin), 10.0);
        let adaptive = AGES.map(|age| wait(Chooser::Callers(By::Adaptive), age));
        let fresh = adaptive[0];
        assert!(fresh <= 2.0 * oracle, "{fresh} with fresh figures, {oracle} with an oracle");
        for (age, adaptive) in AGES.into_iter().zip(adaptive) {
            assert!(adaptive <= 1.05 * in_turn, "{adaptive} with figures {age} s old, {in_turn} in turn");
        }
        let herd = wait(Chooser::Callers(By::LeastLoad), 1.0);
        assert!(herd > 10.0 * in_turn, "all callers choose the same server: {herd}");
    }
}
