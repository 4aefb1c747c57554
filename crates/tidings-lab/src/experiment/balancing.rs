//! The `balancing` experiment: how long requests wait when independent callers choose servers from stale load
//! reports.
//!
//! A queueing model with Poisson arrivals and exponential service times drives the real `Picker` of
//! `tidings-services`. Each strategy is compared with round robin and with an oracle. Stale reports make
//! naive strategies send all requests to the same few servers (Mitzenmacher 2000; Dahlin 2000).

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use tidings_core::{Moment, NodeName, Version};
use tidings_services::{BalancingStrategy, Instance, Label, Load, Picker};

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::rng::LabRng;
use crate::runner::Lab;
use crate::statistics::Sample;

const SERVER_COUNT: usize = 30;
const CALLER_COUNT: usize = 10;
/// The fraction of time for which an average server is busy.
const SERVER_UTILISATION: f64 = 0.8;
/// The mean time that a server needs to process a request, in microseconds.
const MEAN_SERVICE_TIME_MICROS: f64 = 10_000.0;
/// The number of requests in each run. The first fifth are warm-up and are not measured.
const REQUESTS_PER_RUN: usize = 100_000;
const RUN_COUNT: usize = 4;
/// The mean ages, in seconds, of the server load reports from which clients choose a server. The experiment
/// compares these ages.
const LOAD_REPORT_AGES_SECS: [f64; 4] = [0.0, 0.1, 1.0, 10.0];

/// The method used to choose a server for each request.
#[derive(Debug, Clone, Copy, PartialEq)]
enum BalancingPolicy {
    /// Each simulated client chooses a server independently, using the given strategy.
    ClientSide(BalancingStrategy),
    /// An ideal balancer that sees all current queue lengths and chooses a shortest queue.
    IdealShortestQueue,
}

/// Runs the `balancing` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mean_wait = |policy: BalancingPolicy, age_secs: f64| {
        // Fresh reports are slow to simulate, so policies that never read reports run with the oldest ones.
        let ignores_load_reports = matches!(
            policy,
            BalancingPolicy::IdealShortestQueue
                | BalancingPolicy::ClientSide(BalancingStrategy::RoundRobin | BalancingStrategy::Random)
        );
        let age_secs = if ignores_load_reports {
            LOAD_REPORT_AGES_SECS[LOAD_REPORT_AGES_SECS.len() - 1]
        } else {
            age_secs
        };
        // All policies use the same label, and therefore start from the same random numbers.
        let waits = lab.collect_parallel_runs("balancing", RUN_COUNT, |rng| {
            simulate_mean_wait(policy, age_secs, REQUESTS_PER_RUN, rng)
        });
        Sample::new(waits).mean()
    };
    let row = |policy_name: &str, age_secs: f64, measured: f64| {
        let params = vec![("by", policy_name.into()), ("age_s", age_secs.into())];
        Row::new(Experiment::Balancing, params, measured).with_param("metric", "wait")
    };
    let oracle_wait = mean_wait(BalancingPolicy::IdealShortestQueue, 0.0);
    let round_robin_wait = mean_wait(BalancingPolicy::ClientSide(BalancingStrategy::RoundRobin), 0.0);
    let mut rows = vec![row("oracle", 0.0, oracle_wait), row("round-robin", 0.0, round_robin_wait)];
    for strategy in [
        BalancingStrategy::Adaptive,
        BalancingStrategy::TwoChoices,
        BalancingStrategy::LeastLoad,
        BalancingStrategy::Random,
    ] {
        for age_secs in LOAD_REPORT_AGES_SECS {
            let wait_row = row(
                &strategy.to_string(),
                age_secs,
                mean_wait(BalancingPolicy::ClientSide(strategy), age_secs),
            );
            rows.push(match (strategy, age_secs) {
                (BalancingStrategy::Adaptive, 0.0) => {
                    wait_row.with_expected(oracle_wait).at_most(2.0 * oracle_wait)
                }
                (BalancingStrategy::Adaptive, _) => {
                    wait_row.with_expected(round_robin_wait).at_most(1.05 * round_robin_wait)
                }
                _ => wait_row,
            });
        }
    }
    Findings { experiment: Experiment::Balancing, rows, figures: Vec::new() }
}

/// Returns the mean time that a request waits in a queue, as a multiple of the mean service time. Load
/// reports are `age_secs` old on average.
fn simulate_mean_wait(policy: BalancingPolicy, age_secs: f64, request_count: usize, rng: &mut LabRng) -> f64 {
    let mut model = QueueingModel::new(policy, 2.0 * age_secs * 1e6, rng);
    let waits: Vec<f64> = (0..request_count).map(|_| model.simulate_request()).collect();
    let waits_after_warm_up = &waits[request_count / 5..];
    waits_after_warm_up.iter().sum::<f64>() / waits_after_warm_up.len() as f64 / MEAN_SERVICE_TIME_MICROS
}

/// A simulation of servers with FIFO queues, and of the clients (callers) that send them requests. Times are
/// in microseconds.
struct QueueingModel {
    now: f64,
    policy: BalancingPolicy,
    caller_pickers: Vec<Picker>,
    instances: Vec<Instance>,
    queues: Vec<ServerQueue>,
    /// The time between two load reports of a server, in microseconds. With zero, the simulated clients
    /// always know the current load.
    load_report_interval: f64,
    /// The queued and running requests, as `(completion time, client index, server index)`.
    in_flight_requests: BTreeSet<(u64, usize, usize)>,
    rng: LabRng,
}

/// The queue of a server that processes one request at a time.
#[derive(Debug, Clone, Copy)]
struct ServerQueue {
    request_count: usize,
    idle_at: f64,
    /// The time of the server's next load report, in microseconds.
    next_load_report_at: f64,
}

impl QueueingModel {
    fn new(policy: BalancingPolicy, load_report_interval: f64, rng: &mut LabRng) -> Self {
        let label = |text: &str| Label::new(text).expect("a label");
        let new_instance = |index: usize| {
            let node = NodeName::new(&format!("node-{index:02}")).expect("a name");
            Instance::new(label("web"), label("1"), node, (Ipv4Addr::LOCALHOST, 80).into())
        };
        let strategy = match policy {
            BalancingPolicy::ClientSide(strategy) => strategy,
            BalancingPolicy::IdealShortestQueue => BalancingStrategy::default(),
        };
        let instances: Vec<_> = (0..SERVER_COUNT).map(new_instance).collect();
        let new_picker = || {
            let mut picker = Picker::new(strategy, rng.next_u64());
            picker.update(&instances, CALLER_COUNT, Moment::default());
            picker
        };
        let callers = std::iter::repeat_with(new_picker).take(CALLER_COUNT).collect();
        let mut new_queue = || ServerQueue {
            request_count: 0,
            idle_at: 0.0,
            next_load_report_at: rng.gen_unit_f64() * load_report_interval,
        };
        let queues = (0..SERVER_COUNT).map(|_| new_queue()).collect();
        let in_flight_requests = BTreeSet::new();
        Self {
            now: 0.0,
            policy,
            caller_pickers: callers,
            instances,
            queues,
            load_report_interval,
            in_flight_requests,
            rng: rng.clone(),
        }
    }

    /// Advances to the arrival of the next request, assigns the request to a server, and returns its queueing
    /// delay in microseconds.
    fn simulate_request(&mut self) -> f64 {
        self.now +=
            self.sample_exponential(MEAN_SERVICE_TIME_MICROS / (SERVER_UTILISATION * SERVER_COUNT as f64));
        self.complete_finished_requests();
        let caller = self.rng.gen_below(CALLER_COUNT);
        self.publish_due_load_reports(caller);
        let server = self.choose_server(caller);
        let starts_at = self.queues[server].idle_at.max(self.now);
        let ends_at = starts_at + self.sample_exponential(MEAN_SERVICE_TIME_MICROS);
        self.queues[server].idle_at = ends_at;
        self.queues[server].request_count += 1;
        self.in_flight_requests.insert((to_whole_micros(ends_at), caller, server));
        starts_at - self.now
    }

    fn sample_exponential(&mut self, mean: f64) -> f64 {
        -libm::log(1.0 - self.rng.gen_unit_f64()) * mean
    }

    /// Removes completed requests from their servers' queues, and reports each completion to the load
    /// balancer (`Picker`) of the simulated client that sent the request.
    fn complete_finished_requests(&mut self) {
        let unfinished = self.in_flight_requests.split_off(&(to_whole_micros(self.now), 0, 0));
        for (_, caller, server) in std::mem::replace(&mut self.in_flight_requests, unfinished) {
            self.queues[server].request_count -= 1;
            self.caller_pickers[caller].release(&self.instances[server]);
        }
    }

    /// Tells the simulated clients the queue length of each server whose load report is due. If the report
    /// interval is zero, only the client `caller` is updated, because only that client is about to choose a
    /// server.
    fn publish_due_load_reports(&mut self, caller: usize) {
        let mut has_new_report = false;
        for (queue, instance) in self.queues.iter_mut().zip(&mut self.instances) {
            if queue.next_load_report_at <= self.now {
                let version = instance.load.map_or(1, |load| load.version.0 + 1);
                instance.load = Some(Load::new(queue.request_count as f64, Version(version)));
                queue.next_load_report_at = if self.load_report_interval > 0.0 {
                    queue.next_load_report_at + self.load_report_interval
                } else {
                    0.0
                };
                has_new_report = true;
            }
        }
        let now = Moment::from_micros(to_whole_micros(self.now).cast_signed());
        let recipients = if self.load_report_interval > 0.0 { 0..CALLER_COUNT } else { caller..caller + 1 };
        if has_new_report {
            for picker in &mut self.caller_pickers[recipients] {
                picker.update(&self.instances, CALLER_COUNT, now);
            }
        }
    }

    fn choose_server(&mut self, caller: usize) -> usize {
        let now = Moment::from_micros(to_whole_micros(self.now).cast_signed());
        if let BalancingPolicy::ClientSide(_) = self.policy {
            let picked = self.caller_pickers[caller].pick(now).expect("all are live");
            return self
                .instances
                .iter()
                .position(|instance| instance.node == picked.node)
                .expect("it is one of them");
        }
        let min_queue_len =
            self.queues.iter().map(|queue| queue.request_count).min().expect("there are some");
        let shortest_queues: Vec<_> =
            (0..SERVER_COUNT).filter(|server| self.queues[*server].request_count == min_queue_len).collect();
        shortest_queues[self.rng.gen_below(shortest_queues.len())]
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a run takes minutes")]
fn to_whole_micros(micros: f64) -> u64 {
    micros as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With fresh load reports, requests wait at most twice as long under the default strategy as under an
    /// ideal balancer. With stale reports, the default strategy is at most 5 % worse than round robin.
    #[test]
    fn adaptive_strategy_avoids_herding_on_stale_load_reports() {
        let mean_wait = |policy, age_secs| {
            simulate_mean_wait(policy, age_secs, 40_000, &mut LabRng::new(1, "balancing", 0))
        };
        // Neither policy reads load reports, so use old ones, which are faster to simulate.
        let oracle_wait = mean_wait(BalancingPolicy::IdealShortestQueue, 10.0);
        let round_robin_wait = mean_wait(BalancingPolicy::ClientSide(BalancingStrategy::RoundRobin), 10.0);
        let adaptive_waits = LOAD_REPORT_AGES_SECS
            .map(|age_secs| mean_wait(BalancingPolicy::ClientSide(BalancingStrategy::Adaptive), age_secs));
        let fresh_wait = adaptive_waits[0];
        assert!(
            fresh_wait <= 2.0 * oracle_wait,
            "{fresh_wait} with fresh figures, {oracle_wait} with an oracle"
        );
        for (age_secs, adaptive_wait) in LOAD_REPORT_AGES_SECS.into_iter().zip(adaptive_waits) {
            assert!(
                adaptive_wait <= 1.05 * round_robin_wait,
                "{adaptive_wait} with figures {age_secs} s old, {round_robin_wait} in turn"
            );
        }
        let least_load_wait = mean_wait(BalancingPolicy::ClientSide(BalancingStrategy::LeastLoad), 1.0);
        assert!(
            least_load_wait > 10.0 * round_robin_wait,
            "all callers choose the same server: {least_load_wait}"
        );
    }
}
