//! Gateways in front of expensive workers, such as language models. Requests with the same prefix go to the
//! worker that has the prefix cached, and all gateways share one rate limit. All nodes run in this process,
//! on an in-memory network with a paused clock.
//!
//!     cargo run -p tidings --example gateway

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidings::rate_limit::RateLimit;
use tidings::routing::Ring;
use tidings::services::{BalancingStrategy, Instance, Registration};
use tidings::testing::Network;
use tidings::{Error, Node};
use tokio::time::{Instant, sleep};

/// The rate limit that all gateways share.
const RATE_LIMIT_PER_SECOND: u32 = 500;
/// How much of the limit the gateways may save up while it is unused.
const BURST: Duration = Duration::from_secs(1);
const WORKER_COUNT: u16 = 10;
/// The number of distinct request prefixes. A prefix is the start of a request, such as a language model's
/// prompt, for which a worker can cache its work.
const REQUEST_PREFIX_COUNT: u64 = 1_000;
/// The number of request prefixes (such as the start of a prompt) for which a worker can cache its work.
const CACHE_CAPACITY: usize = 150;

struct Worker {
    node: Node,
    cached_prefixes: Mutex<VecDeque<u64>>,
    in_flight: AtomicU32,
}

impl Worker {
    /// Simulates serving a request that starts with `prefix`. Returns whether this worker had that prefix
    /// cached, which saves most of the work.
    async fn handle_request(&self, prefix: u64) -> Result<bool, Error> {
        let is_hit = {
            let mut cache = self.cached_prefixes.lock().expect("the lock is not poisoned");
            let index = cache.iter().position(|cached| *cached == prefix);
            let is_hit = index.and_then(|index| cache.remove(index)).is_some();
            cache.push_back(prefix);
            let evict_count = cache.len().saturating_sub(CACHE_CAPACITY);
            cache.drain(..evict_count);
            is_hit
        };
        self.node.report_load("model", "1", 1 + self.in_flight.fetch_add(1, Relaxed)).await?;
        sleep(Duration::from_millis(if is_hit { 50 } else { 250 })).await;
        self.node.report_load("model", "1", self.in_flight.fetch_sub(1, Relaxed) - 1).await?;
        Ok(is_hit)
    }
}

/// How a gateway chooses a worker.
#[derive(Clone, Copy)]
enum RoutingPolicy {
    LoadBalancer(BalancingStrategy),
    PrefixHash,
}

/// Picks a worker by consistent hashing with bounded loads.
///
/// The hash ring ranks four workers for the request prefix `prefix`. The first with at most about 1.25 times
/// the mean load is picked, or the top-ranked one if all four exceed that. Each worker reports its own load,
/// which includes the requests from all gateways.
fn pick_by_prefix_hash(instances: &[Instance], prefix: u64) -> Option<Instance> {
    let load = |instance: &Instance| instance.load.map_or(0.0, |load| load.requests);
    let max_load = 1.25 * instances.iter().map(load).sum::<f64>() / instances.len() as f64 + 1.0;
    let ring = Ring::from_instances(instances);
    let owners = ring.owners(prefix.to_be_bytes(), 4);
    owners
        .iter()
        .find(|instance| load(instance) <= max_load)
        .or(owners.first())
        .map(|instance| (*instance).clone())
}

/// Returns a pseudo-random number below `bound`, from a linear congruential generator.
fn random_below(state: &mut u64, bound: u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    ((*state >> 33) * bound) >> 31
}

async fn start_node(network: &Network, name: &str) -> Result<Node, Error> {
    Node::builder(name).network(network).seeds(["worker-0"]).start().await
}

/// Runs the gateways for twenty seconds, and returns the workers' cache hit rate over the last ten seconds,
/// in percent.
async fn measure_cache_hit_rate(
    gateway_count: usize,
    routing: RoutingPolicy,
) -> Result<f64, Box<dyn std::error::Error>> {
    let network = Network::new();
    let mut workers = Vec::new();
    for number in 0..WORKER_COUNT {
        let node = start_node(&network, &worker_name(number)).await?;
        node.register("model", "1", &Registration::new(8_000 + number)).await?;
        workers.push(Worker { node, cached_prefixes: Mutex::default(), in_flight: AtomicU32::new(0) });
    }
    let workers = Arc::new(workers);
    let mut tasks = Vec::new();
    for number in 0..gateway_count {
        let node = start_node(&network, &format!("gateway-{number}")).await?;
        let workers = Arc::clone(&workers);
        tasks.push(tokio::spawn(async move {
            let rate_limit = node.rate_limit("model", RATE_LIMIT_PER_SECOND.into()).await?.with_burst(BURST);
            let strategy = match routing {
                RoutingPolicy::LoadBalancer(strategy) => strategy,
                RoutingPolicy::PrefixHash => BalancingStrategy::default(),
            };
            let balancer = node.balancer("model", strategy).await?;
            let mut services = node.services().await?;
            let started_at = Instant::now();
            let mut responses = Vec::new();
            let mut rng_state = number as u64;
            while started_at.elapsed() < Duration::from_secs(20) {
                // All gateways together get 400 requests a second.
                sleep(Duration::from_micros(random_below(&mut rng_state, 5_000 * gateway_count as u64)))
                    .await;
                if rate_limit.acquire_timeout(1, Duration::from_millis(200)).await.is_err() {
                    continue; // 429 Too Many Requests
                }
                // The minimum of two draws makes some prefixes more popular than others.
                let prefix = random_below(&mut rng_state, REQUEST_PREFIX_COUNT)
                    .min(random_below(&mut rng_state, REQUEST_PREFIX_COUNT));
                let picked = balancer.pick().await?;
                let chosen = match routing {
                    RoutingPolicy::LoadBalancer(_) => picked.as_deref().cloned(),
                    RoutingPolicy::PrefixHash => pick_by_prefix_hash(&services.current().await?, prefix),
                };
                let Some(chosen) = chosen else { continue };
                let workers = Arc::clone(&workers);
                let is_counted = started_at.elapsed() > Duration::from_secs(10);
                let response = tokio::spawn(async move {
                    let _picked = picked;
                    workers[usize::from(chosen.address.port() - 8_000)].handle_request(prefix).await
                });
                if is_counted {
                    responses.push(response);
                }
            }
            let mut hits = 0;
            let total = responses.len();
            for response in responses {
                hits += usize::from(response.await.expect("the request task does not panic")?);
            }
            Ok::<_, Error>((hits, total))
        }));
    }
    let mut hits = 0;
    let mut total = 0;
    for task in tasks {
        let (gateway_hits, gateway_total) = task.await??;
        hits += gateway_hits;
        total += gateway_total;
    }
    Ok(100.0 * hits as f64 / total as f64)
}

/// The requests per second that arrive at each of eight gateways. The list rotates by one every five seconds.
const ARRIVAL_RATE_PER_GATEWAY: [usize; 8] = [500, 200, 40, 20, 10, 10, 10, 10];
/// The time between two batches of requests, in milliseconds.
const REQUEST_BATCH_INTERVAL_MS: usize = 5;

/// Overloads eight gateways, and prints how many requests they admit through a crash and a network partition.
async fn demonstrate_shared_rate_limit() -> Result<(), Error> {
    let network = Network::new();
    let mut gateways = Vec::<(Node, RateLimit)>::new();
    for number in 0..8 {
        let node = start_node(&network, &worker_name(number)).await?;
        let rate_limit = node.rate_limit("model", RATE_LIMIT_PER_SECOND.into()).await?.with_burst(BURST);
        gateways.push((node, rate_limit));
    }
    println!("\nrequests admitted per second, with a limit of {RATE_LIMIT_PER_SECOND}:");
    println!("{:26}{:>8}{:>16}{:>14}", "", "mean", "busiest second", "static split");
    let arrival_rate = |gateway: usize, second: usize| {
        let base_demand = |gateway: usize| ARRIVAL_RATE_PER_GATEWAY[(gateway + second / 5) % 8];
        match gateway {
            // Gateway 3 is killed, and its clients fail over to gateway 4.
            3 if second >= 20 => 0,
            4 if second >= 20 => base_demand(3) + base_demand(4),
            _ => base_demand(gateway),
        }
    };
    let mut admitted_per_step = Vec::new();
    let mut second = 0;
    for (phase, end_second) in
        [("", 5), ("all running", 20), ("one was killed", 30), ("partitioned", 60), ("partition healed", 80)]
    {
        match phase {
            "one was killed" => gateways[3].0.stop().await,
            "partitioned" => network.cut([0, 1, 2, 3].map(worker_name), [4, 5, 6, 7].map(worker_name)),
            "partition healed" => network.heal(),
            _ => {}
        }
        let first_step = admitted_per_step.len();
        let mut fixed_split = 0;
        while second < end_second {
            for step in (0..1_000).step_by(REQUEST_BATCH_INTERVAL_MS) {
                sleep(Duration::from_millis(REQUEST_BATCH_INTERVAL_MS as u64)).await;
                let demand_until = |gateway: usize, step: usize| arrival_rate(gateway, second) * step / 1_000;
                let arrivals = |gateway: usize| {
                    demand_until(gateway, step + REQUEST_BATCH_INTERVAL_MS) - demand_until(gateway, step)
                };
                let count_admitted = |gateway: usize| {
                    (0..arrivals(gateway)).filter(|_| gateways[gateway].1.try_acquire(1).is_ok()).count()
                };
                admitted_per_step.push((0..8).map(count_admitted).sum::<usize>());
            }
            fixed_split += (0..8)
                .map(|gateway| arrival_rate(gateway, second).min(RATE_LIMIT_PER_SECOND as usize / 8))
                .sum::<usize>();
            second += 1;
        }
        let seconds = (admitted_per_step.len() - first_step) * REQUEST_BATCH_INTERVAL_MS / 1_000;
        let steps_per_second = 1_000 / REQUEST_BATCH_INTERVAL_MS;
        let mean = admitted_per_step[first_step..].iter().sum::<usize>() / seconds;
        let fixed_split = fixed_split / seconds;
        let peak_per_second = admitted_per_step[first_step.saturating_sub(steps_per_second)..]
            .windows(steps_per_second)
            .map(|second| second.iter().sum::<usize>())
            .max();
        if !phase.is_empty() {
            println!("{phase:26}{mean:8}{:16}{fixed_split:14}", peak_per_second.unwrap_or(0));
        }
    }
    let rate_limit = &gateways[0].1;
    let started_at = std::time::Instant::now();
    let admitted = (0..100_000).filter(|_| rate_limit.try_acquire(1).is_ok()).count();
    println!(
        "\ntry_acquire takes {} ns per call ({admitted} of 100000 calls were admitted)",
        started_at.elapsed().as_nanos() / 100_000
    );
    Ok(())
}

fn worker_name(number: impl Display) -> String {
    format!("worker-{number}")
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("percentage of requests that reach a worker with their prefix in its cache:");
    println!("{:16}{:>12}{:>12}", "", "1 gateway", "8 gateways");
    for (name, routing) in [
        ("random", RoutingPolicy::LoadBalancer(BalancingStrategy::Random)),
        ("round robin", RoutingPolicy::LoadBalancer(BalancingStrategy::RoundRobin)),
        ("by prefix", RoutingPolicy::PrefixHash),
    ] {
        println!(
            "{name:16}{:12.1}{:12.1}",
            measure_cache_hit_rate(1, routing).await?,
            measure_cache_hit_rate(8, routing).await?
        );
    }
    demonstrate_shared_rate_limit().await?;
    Ok(())
}
