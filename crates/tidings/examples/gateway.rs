//! Gateways before workers that are dear, such as language models. Requests with the same beginning go to the worker that
//! remembers it, and one limit holds for all gateways. All of it runs in this process, on a network and a clock in memory.
//!
//!     cargo run --example gateway

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidings::{BalancingStrategy, Error, Instance, Network, Node, RateLimit, Registration, Ring};
use tokio::time::{Instant, sleep};

const LIMIT: u32 = 500;
const WORKERS: u16 = 10;
/// How many beginnings there are, and how many a worker remembers.
const BEGINNINGS: u64 = 1_000;
const MEMORY: usize = 150;

struct Worker {
    node: Node,
    remembers: Mutex<VecDeque<u64>>,
    under_way: AtomicU32,
}

impl Worker {
    /// Answers a request. Returns whether it remembered the beginning, which saves most of the work.
    async fn answer(&self, beginning: u64) -> Result<bool, Error> {
        let remembered = {
            let mut all = self.remembers.lock().expect("nobody panics");
            let place = all.iter().position(|one| *one == beginning);
            let remembered = place.and_then(|place| all.remove(place)).is_some();
            all.push_back(beginning);
            let surplus = all.len().saturating_sub(MEMORY);
            all.drain(..surplus);
            remembered
        };
        self.node.report_load("model", "1", 1 + self.under_way.fetch_add(1, Relaxed)).await?;
        sleep(Duration::from_millis(if remembered { 50 } else { 250 })).await;
        self.node.report_load("model", "1", self.under_way.fetch_sub(1, Relaxed) - 1).await?;
        Ok(remembered)
    }
}

/// How a gateway chooses a worker.
#[derive(Clone, Copy)]
enum Way {
    By(BalancingStrategy),
    Beginning,
}

/// The first of the workers to which the hash of this beginning leads and that has no more than 1.25 times the usual load.
/// Workers tell their loads, so the requests of all gateways count.
fn owner(instances: &[Instance], beginning: u64) -> Option<Instance> {
    let load = |one: &Instance| one.load.map_or(0.0, |load| load.requests);
    let most = 1.25 * instances.iter().map(load).sum::<f64>() / instances.len() as f64 + 1.0;
    let ring = Ring::from_instances(instances);
    let owners = ring.owners(beginning.to_be_bytes(), 4);
    owners.iter().find(|one| load(one) <= most).or(owners.first()).map(|one| (*one).clone())
}

/// A random number below `bound`.
fn random(state: &mut u64, bound: u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    ((*state >> 33) * bound) >> 31
}

async fn start(network: &Network, name: &str) -> Result<Node, Error> {
    Node::builder(name).network(network).seeds(["worker-0"]).start().await
}

/// How many of a hundred requests find a worker that remembers their beginning.
async fn hits(gateways: usize, way: Way) -> Result<f64, Box<dyn std::error::Error>> {
    let network = Network::new();
    let mut workers = Vec::new();
    for number in 0..WORKERS {
        let node = start(&network, &worker(number)).await?;
        node.register("model", "1", &Registration::new(8_000 + number)).await?;
        workers.push(Worker { node, remembers: Mutex::default(), under_way: AtomicU32::new(0) });
    }
    let workers = Arc::new(workers);
    let mut tasks = Vec::new();
    for number in 0..gateways {
        let node = start(&network, &format!("gateway-{number}")).await?;
        let workers = Arc::clone(&workers);
        tasks.push(tokio::spawn(async move {
            let limit = node.rate_limit("model", LIMIT.into()).await?;
            let balancer = node
                .balancer("model", if let Way::By(by) = way { by } else { BalancingStrategy::default() })
                .await?;
            let mut services = node.services().await?;
            let began = Instant::now();
            let mut answers = Vec::new();
            let mut seed = number as u64;
            while began.elapsed() < Duration::from_secs(20) {
                // All gateways together get 400 requests a second.
                sleep(Duration::from_micros(random(&mut seed, 5_000 * gateways as u64))).await;
                if limit.acquire_timeout(1, Duration::from_millis(200)).await.is_err() {
                    continue; // 429 Too Many Requests
                }
                // Some beginnings are frequent.
                let beginning = random(&mut seed, BEGINNINGS).min(random(&mut seed, BEGINNINGS));
                let picked = balancer.pick().await?;
                let chosen = match way {
                    Way::By(_) => picked.as_deref().cloned(),
                    Way::Beginning => owner(&services.current().await?, beginning),
                };
                let Some(chosen) = chosen else { continue };
                let workers = Arc::clone(&workers);
                let is_counted = began.elapsed() > Duration::from_secs(10);
                let answer = tokio::spawn(async move {
                    let _picked = picked;
                    workers[usize::from(chosen.address.port() - 8_000)].answer(beginning).await
                });
                answers.extend(is_counted.then_some(answer));
            }
            let mut hits = 0;
            let all = answers.len();
            for answer in answers {
                hits += usize::from(answer.await.expect("it does not panic")?);
            }
            Ok::<_, Error>((hits, all))
        }));
    }
    let mut hits = 0;
    let mut all = 0;
    for task in tasks {
        let (some, of) = task.await??;
        hits += some;
        all += of;
    }
    Ok(100.0 * hits as f64 / all as f64)
}

/// How many requests a second come to each of eight gateways. Every five seconds, each gets those of the next one.
const DEMAND: [usize; 8] = [500, 200, 40, 20, 10, 10, 10, 10];
/// How often they come, in milliseconds.
const STEP: usize = 5;

/// Sends more requests to eight gateways than the limit admits, and prints what is admitted while things happen to them.
async fn admitted() -> Result<(), Error> {
    let network = Network::new();
    let mut gateways = Vec::<(Node, RateLimit)>::new();
    for number in 0..8 {
        let node = start(&network, &worker(number)).await?;
        let limit = node.rate_limit("model", LIMIT.into()).await?;
        gateways.push((node, limit));
    }
    println!("\nadmitted a second, with a limit of {LIMIT}:");
    println!("{:26}{:>8}{:>16}{:>14}", "", "mean", "busiest second", "fixed eighths");
    let demand = |gateway: usize, second: usize| {
        let usual = |gateway: usize| DEMAND[(gateway + second / 5) % 8];
        match gateway {
            // Gateway 3 is killed, and its clients turn to the next one.
            3 if second >= 20 => 0,
            4 if second >= 20 => usual(3) + usual(4),
            _ => usual(gateway),
        }
    };
    let mut admitted = Vec::new();
    let mut second = 0;
    for (name, until) in
        [("", 5), ("all run", 20), ("one was killed", 30), ("cut in halves", 60), ("together again", 80)]
    {
        match name {
            "one was killed" => gateways[3].0.stop().await,
            "cut in halves" => network.cut([0, 1, 2, 3].map(worker), [4, 5, 6, 7].map(worker)),
            "together again" => network.heal(),
            _ => {}
        }
        let began = admitted.len();
        let mut fixed = 0;
        while second < until {
            for step in (0..1_000).step_by(STEP) {
                sleep(Duration::from_millis(STEP as u64)).await;
                let until = |gateway: usize, step: usize| demand(gateway, second) * step / 1_000;
                let came = |gateway: usize| until(gateway, step + STEP) - until(gateway, step);
                let admits = |gateway: usize| {
                    (0..came(gateway)).filter(|_| gateways[gateway].1.try_acquire(1).is_ok()).count()
                };
                admitted.push((0..8).map(admits).sum::<usize>());
            }
            fixed += (0..8).map(|gateway| demand(gateway, second).min(LIMIT as usize / 8)).sum::<usize>();
            second += 1;
        }
        let seconds = (admitted.len() - began) * STEP / 1_000;
        let steps = 1_000 / STEP;
        let mean = admitted[began..].iter().sum::<usize>() / seconds;
        let fixed = fixed / seconds;
        let busiest = admitted[began.saturating_sub(steps)..]
            .windows(steps)
            .map(|second| second.iter().sum::<usize>())
            .max();
        if !name.is_empty() {
            println!("{name:26}{mean:8}{:16}{fixed:14}", busiest.unwrap_or(0));
        }
    }
    let limit = &gateways[0].1;
    let began = std::time::Instant::now();
    let admitted = (0..100_000).filter(|_| limit.try_acquire(1).is_ok()).count();
    println!(
        "\nasking for room takes {} ns ({admitted} of 100000 had some)",
        began.elapsed().as_nanos() / 100_000
    );
    Ok(())
}

fn worker(number: impl Display) -> String {
    format!("worker-{number}")
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("requests that find a worker which remembers their beginning, of 100:");
    println!("{:16}{:>12}{:>12}", "", "1 gateway", "8 gateways");
    for (name, way) in [
        ("random", Way::By(BalancingStrategy::Random)),
        ("in turn", Way::By(BalancingStrategy::RoundRobin)),
        ("by beginning", Way::Beginning),
    ] {
        println!("{name:16}{:12.1}{:12.1}", hits(1, way).await?, hits(8, way).await?);
    }
    admitted().await?;
    Ok(())
}
