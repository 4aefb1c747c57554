//! How long requests wait if several callers choose among many servers by old load figures.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use tidings_core::{Moment, NodeName, Version};
use tidings_services::{BalancingStrategy, Instance, Label, Load, Picker};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;

/// The number of servers, the number of callers, and the share of time for which the servers are busy.
const SERVER_COUNT: usize = 30;
const CALLER_COUNT: usize = 10;
const SERVER_UTILISATION: f64 = 0.8;
/// How long a request takes on average, in microseconds.
const MEAN_SERVICE_TIME_MICROS: f64 = 10_000.0;
/// How many requests there are in a run. The first fifth is not counted.
const REQUESTS_PER_RUN: usize = 100_000;
const RUN_COUNT: usize = 4;
/// How old the load figures are on average, in seconds.
const LOAD_REPORT_AGES_SECS: [f64; 4] = [0.0, 0.1, 1.0, 10.0];

/// What chooses the server for a request.
#[derive(Debug, Clone, Copy, PartialEq)]
enum BalancingPolicy {
    /// Each caller by itself.
    ClientSide(BalancingStrategy),
    /// A chooser that sees all queues as they are.
    Oracle,
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mean = |chooser: BalancingPolicy, age: f64| {
        // Fresh figures are slow to simulate, and these choosers never read them.
        let ignores_figures = matches!(
            chooser,
            BalancingPolicy::Oracle
                | BalancingPolicy::ClientSide(BalancingStrategy::RoundRobin | BalancingStrategy::Random)
        );
        let age = if ignores_figures { LOAD_REPORT_AGES_SECS[LOAD_REPORT_AGES_SECS.len() - 1] } else { age };
        // All choosers get the same requests.
        let waits = lab.measure_runs("balancing", RUN_COUNT, |chance| {
            simulate_mean_wait(chooser, age, REQUESTS_PER_RUN, chance)
        });
        Sample::new(waits).mean()
    };
    let row = |by: &str, age: f64, measured: f64| {
        let params = vec![("by", by.into()), ("age_s", age.into())];
        Row::new(Experiment::Balancing, params, measured).with_param("metric", "wait")
    };
    let oracle = mean(BalancingPolicy::Oracle, 0.0);
    let in_turn = mean(BalancingPolicy::ClientSide(BalancingStrategy::RoundRobin), 0.0);
    let mut rows = vec![row("oracle", 0.0, oracle), row("round-robin", 0.0, in_turn)];
    for by in [
        BalancingStrategy::Adaptive,
        BalancingStrategy::TwoChoices,
        BalancingStrategy::LeastLoad,
        BalancingStrategy::Random,
    ] {
        for age in LOAD_REPORT_AGES_SECS {
            let measured = row(&by.to_string(), age, mean(BalancingPolicy::ClientSide(by), age));
            rows.push(match (by, age) {
                (BalancingStrategy::Adaptive, 0.0) => measured.with_expected(oracle).at_most(2.0 * oracle),
                (BalancingStrategy::Adaptive, _) => measured.with_expected(in_turn).at_most(1.05 * in_turn),
                _ => measured,
            });
        }
    }
    Findings { experiment: Experiment::Balancing, rows, figures: Vec::new() }
}

/// How long a request waits before it is begun, as a multiple of the mean time that a request takes. Load figures are
/// `age` seconds old on average.
fn simulate_mean_wait(chooser: BalancingPolicy, age: f64, requests: usize, chance: &mut LabRng) -> f64 {
    let mut world = QueueingModel::new(chooser, 2.0 * age * 1e6, chance);
    let waits: Vec<f64> = (0..requests).map(|_| world.simulate_request()).collect();
    let counted = &waits[requests / 5..];
    counted.iter().sum::<f64>() / counted.len() as f64 / MEAN_SERVICE_TIME_MICROS
}

/// Servers with queues, and callers that send them requests. Times are in microseconds.
struct QueueingModel {
    now: f64,
    policy: BalancingPolicy,
    callers: Vec<Picker>,
    instances: Vec<Instance>,
    queues: Vec<ServerQueue>,
    /// The time between two load figures of a server. If it is 0, every caller always knows the present load.
    load_report_interval: f64,
    /// The requests under way: when each of them ends, its caller, and its server.
    in_flight_requests: BTreeSet<(u64, usize, usize)>,
    rng: LabRng,
}

/// A server, which does one request after the other.
#[derive(Debug, Clone, Copy)]
struct ServerQueue {
    len: usize,
    idle_at: f64,
    /// When the server tells its next load figure.
    next_load_report_at: f64,
}

impl QueueingModel {
    fn new(chooser: BalancingPolicy, every: f64, chance: &mut LabRng) -> Self {
        let label = |text: &str| Label::new(text).expect("a label");
        let instance = |number: usize| {
            let node = NodeName::new(&format!("node-{number:02}")).expect("a name");
            Instance::new(label("web"), label("1"), node, (Ipv4Addr::LOCALHOST, 80).into())
        };
        let by =
            if let BalancingPolicy::ClientSide(by) = chooser { by } else { BalancingStrategy::default() };
        let instances: Vec<_> = (0..SERVER_COUNT).map(instance).collect();
        let caller = || {
            let mut caller = Picker::new(by, chance.next_u64());
            caller.update(&instances, CALLER_COUNT, Moment::default());
            caller
        };
        let callers = std::iter::repeat_with(caller).take(CALLER_COUNT).collect();
        let mut queue =
            || ServerQueue { len: 0, idle_at: 0.0, next_load_report_at: chance.gen_unit_f64() * every };
        let queues = (0..SERVER_COUNT).map(|_| queue()).collect();
        let under_way = BTreeSet::new();
        Self {
            now: 0.0,
            policy: chooser,
            callers,
            instances,
            queues,
            load_report_interval: every,
            in_flight_requests: under_way,
            rng: chance.clone(),
        }
    }

    /// Lets the next request come. Returns how long it waits.
    fn simulate_request(&mut self) -> f64 {
        self.now +=
            self.sample_exponential(MEAN_SERVICE_TIME_MICROS / (SERVER_UTILISATION * SERVER_COUNT as f64));
        self.complete_finished_requests();
        let caller = self.rng.gen_below(CALLER_COUNT);
        self.publish_due_load_reports(caller);
        let server = self.choose_server(caller);
        let begins = self.queues[server].idle_at.max(self.now);
        let end = begins + self.sample_exponential(MEAN_SERVICE_TIME_MICROS);
        self.queues[server].idle_at = end;
        self.queues[server].len += 1;
        self.in_flight_requests.insert((to_whole_micros(end), caller, server));
        begins - self.now
    }

    fn sample_exponential(&mut self, mean: f64) -> f64 {
        -libm::log(1.0 - self.rng.gen_unit_f64()) * mean
    }

    /// Ends the requests that are over by now.
    fn complete_finished_requests(&mut self) {
        let left = self.in_flight_requests.split_off(&(to_whole_micros(self.now), 0, 0));
        for (_, caller, server) in std::mem::replace(&mut self.in_flight_requests, left) {
            self.queues[server].len -= 1;
            self.callers[caller].release(&self.instances[server]);
        }
    }

    /// Lets servers tell their load figures, if it is time. If figures are always fresh, only `caller` needs them.
    fn publish_due_load_reports(&mut self, caller: usize) {
        let mut is_news = false;
        for (queue, instance) in self.queues.iter_mut().zip(&mut self.instances) {
            if queue.next_load_report_at <= self.now {
                let version = instance.load.map_or(1, |load| load.version.0 + 1);
                instance.load = Some(Load::new(queue.len as f64, Version(version)));
                queue.next_load_report_at = if self.load_report_interval > 0.0 {
                    queue.next_load_report_at + self.load_report_interval
                } else {
                    0.0
                };
                is_news = true;
            }
        }
        let now = Moment::from_micros(to_whole_micros(self.now).cast_signed());
        let all = if self.load_report_interval > 0.0 { 0..CALLER_COUNT } else { caller..caller + 1 };
        if is_news {
            self.callers[all].iter_mut().for_each(|caller| caller.update(&self.instances, CALLER_COUNT, now));
        }
    }

    fn choose_server(&mut self, caller: usize) -> usize {
        let now = Moment::from_micros(to_whole_micros(self.now).cast_signed());
        if let BalancingPolicy::ClientSide(_) = self.policy {
            let picked = self.callers[caller].pick(now).expect("all are live");
            return self.instances.iter().position(|one| one.node == picked.node).expect("it is one of them");
        }
        let least = self.queues.iter().map(|queue| queue.len).min().expect("there are some");
        let all: Vec<_> = (0..SERVER_COUNT).filter(|server| self.queues[*server].len == least).collect();
        all[self.rng.gen_below(all.len())]
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a run takes minutes")]
fn to_whole_micros(time: f64) -> u64 {
    time as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With fresh figures, the default way to choose waits at most twice as long as an oracle. With old ones, it is
    /// hardly worse than round robin.
    #[test]
    fn old_figures_pile_nothing_up() {
        let wait =
            |chooser, age| simulate_mean_wait(chooser, age, 40_000, &mut LabRng::new(1, "balancing", 0));
        // Neither of these looks at figures, so they may be old. Fresh ones take long to tell.
        let oracle = wait(BalancingPolicy::Oracle, 10.0);
        let in_turn = wait(BalancingPolicy::ClientSide(BalancingStrategy::RoundRobin), 10.0);
        let adaptive = LOAD_REPORT_AGES_SECS
            .map(|age| wait(BalancingPolicy::ClientSide(BalancingStrategy::Adaptive), age));
        let fresh = adaptive[0];
        assert!(fresh <= 2.0 * oracle, "{fresh} with fresh figures, {oracle} with an oracle");
        for (age, adaptive) in LOAD_REPORT_AGES_SECS.into_iter().zip(adaptive) {
            assert!(adaptive <= 1.05 * in_turn, "{adaptive} with figures {age} s old, {in_turn} in turn");
        }
        let herd = wait(BalancingPolicy::ClientSide(BalancingStrategy::LeastLoad), 1.0);
        assert!(herd > 10.0 * in_turn, "all callers choose the same server: {herd}");
    }
}
