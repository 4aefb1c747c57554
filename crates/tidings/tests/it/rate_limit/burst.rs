//! Rate limits with a burst, under requests that arrive at random.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use tidings::Node;
use tidings::internal::set_rate_limit_head_start;
use tidings::rate_limit::RateLimit;
use tidings::testing::Network;
use tidings_core::Rng;
use tokio::time::{Instant, sleep};

use crate::sample::sampled_test;

const SECOND: Duration = Duration::from_secs(1);

async fn start(network: &Network, node_count: usize, per_second: f64) -> Vec<(Node, RateLimit)> {
    let mut nodes = Vec::new();
    for index in 0..node_count {
        let node = Node::builder(format!("n{index}")).network(network).seeds(["n0"]).start().await.unwrap();
        let limit = node.rate_limit("api", per_second).await.unwrap().with_burst(SECOND);
        nodes.push((node, limit));
    }
    sleep(5 * SECOND).await;
    nodes
}

/// Starts eight nodes one after the other, which share ten requests a second with the default burst.
async fn start_eight_with_default_burst() -> Vec<(Node, RateLimit)> {
    let network = Network::new();
    let mut nodes = Vec::new();
    for index in 0..8 {
        let node = Node::builder(format!("n{index}")).network(&network).seeds(["n0"]).start().await.unwrap();
        let limit = node.rate_limit("api", 10.0).await.unwrap();
        nodes.push((node, limit));
        sleep(index * SECOND / 10).await;
    }
    sleep(10 * SECOND).await;
    nodes
}

/// Sends requests to random nodes at random moments. Returns how many were sent, and how many admitted.
async fn offer(nodes: &[(Node, RateLimit)], per_second: usize, seconds: usize, seed: u64) -> (usize, usize) {
    let mut rng = Rng::new(seed);
    let mut sent = 0;
    let mut admitted = 0;
    for _ in 0..100 * seconds {
        sleep(Duration::from_millis(10)).await;
        for _ in 0..100 {
            if rng.random_ratio(per_second, 10_000) {
                sent += 1;
                admitted += usize::from(rng.pick(nodes).unwrap().1.try_acquire(1).is_ok());
            }
        }
    }
    (sent, admitted)
}

async fn random_requests_at_half_the_limit_pass(seeds: Range<u64>) {
    for (node_count, limit) in [(1, 10_u16), (8, 100)] {
        for seed in seeds.clone() {
            let nodes = start(&Network::new(), node_count, limit.into()).await;
            let (sent, admitted) = offer(&nodes, usize::from(limit / 2), 120, seed).await;
            println!("{node_count} nodes rejected {} of {sent}", sent - admitted);
            assert!(100 * admitted >= 97 * sent, "{node_count} nodes admitted {admitted} of {sent}");
        }
    }
}

sampled_test!(random_requests_at_half_the_limit_pass, small: 0..1, full: 0..3);

#[tokio::test(start_paused = true)]
async fn overload_gets_the_limit_plus_the_burst() {
    for (node_count, limit) in [(1, 10_u16), (8, 100)] {
        let nodes = start(&Network::new(), node_count, limit.into()).await;
        let limit = usize::from(limit);
        let (_, admitted) = offer(&nodes, 5 * limit, 60, 1).await;
        println!("{node_count} nodes admitted {admitted} in a minute");
        assert!(
            (57 * limit..=61 * limit + node_count).contains(&admitted),
            "{admitted} with a limit of {limit}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn default_burst_admits_light_traffic_and_bounds_an_overload() {
    let nodes = start_eight_with_default_burst().await;
    let (sent, admitted) = offer(&nodes, 3, 300, 1).await;
    println!("eight nodes rejected {} of {sent}", sent - admitted);
    assert!(100 * admitted >= 99 * sent, "admitted {admitted} of {sent}");
    sleep(10 * SECOND).await;
    let (_, admitted) = offer(&nodes, 50, 60, 1).await;
    println!("eight nodes admitted {admitted} in a minute");
    assert!((570..=600 + 8 * 4 + 8).contains(&admitted), "{admitted}");
}

/// Starts a worker's node and its limit of ten a second, in a process that has already run for `head_start`.
async fn start_worker(network: &Network, name: &str, seed: &str, head_start: Duration) -> (Node, RateLimit) {
    let node = Node::builder(name).network(network).seeds([seed]).start().await.unwrap();
    node.joined().await.unwrap();
    set_rate_limit_head_start(&node, head_start);
    let limit = node.rate_limit("api", 10.0).await.unwrap();
    (node, limit)
}

#[tokio::test(start_paused = true)]
async fn workers_that_start_in_their_first_requests_admit_light_traffic() {
    let mut rejected = 0;
    for seed in 0..20 {
        let network = Network::new();
        let mut rng = Rng::new(seed);
        let mut workers = Vec::new();
        let forked_at = Instant::now();
        sleep(3 * SECOND).await;
        for _ in 0..30 {
            while !rng.random_ratio(3, 100) {
                sleep(SECOND / 100).await;
            }
            let index = workers.len().min(*rng.pick(&[0, 1, 2, 3, 4, 5, 6, 7]).unwrap());
            if index == workers.len() {
                workers.push(start_worker(&network, &format!("n{index}"), "n0", forked_at.elapsed()).await);
            }
            rejected += usize::from(workers[index].1.try_acquire(1).is_err());
        }
    }
    println!("cold workers rejected {rejected} of 600");
    assert!(rejected <= 12, "{rejected} of 600");
}

#[tokio::test(start_paused = true)]
async fn new_worker_admits_only_what_its_process_has_earned() {
    let network = Network::new();
    let _first = start_worker(&network, "n0", "n0", Duration::ZERO).await;
    for (name, head_start, expected) in [("young", Duration::ZERO, 0..=0), ("old", 60 * SECOND, 2..=4)] {
        let (node, limit) = start_worker(&network, name, "n0", head_start).await;
        let admitted = (0..50).filter(|_| limit.try_acquire(1).is_ok()).count();
        assert!(expected.contains(&admitted), "{name}: {admitted}");
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn shares_of_idle_nodes_even_out() {
    let shares: Vec<_> =
        start_eight_with_default_burst().await.iter().map(|(_, limit)| limit.share()).collect();
    assert!(shares.iter().all(|share| *share > 0.7 * 10.0 / 8.0), "{shares:?}");
    assert!(shares.iter().sum::<f64>() < 10.01, "{shares:?}");
}

#[tokio::test(start_paused = true)]
async fn default_burst_is_a_second_or_four_requests() {
    let node = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    for (name, per_second, expected) in [("fast", 100.0, 100), ("slow", 0.1, 4)] {
        let limit = node.rate_limit(name, per_second).await.unwrap();
        assert_eq!((0..200).filter(|_| limit.try_acquire(1).is_ok()).count(), expected);
    }
    let strict = node.rate_limit("strict", 100.0).await.unwrap().with_burst(SECOND / 20);
    assert_eq!((0..200).filter(|_| strict.try_acquire(1).is_ok()).count(), 5);
}

#[tokio::test(start_paused = true)]
async fn only_a_lone_node_starts_with_the_burst() {
    let network = Network::new();
    let count_admitted = async |node: &Node| {
        let limit = node.rate_limit("api", 10.0).await.unwrap();
        (0..50).filter(|_| limit.clone().with_burst(SECOND).try_acquire(1).is_ok()).count()
    };
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    assert_eq!(count_admitted(&ann).await, 10);
    let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await.unwrap();
    bob.joined().await.unwrap();
    sleep(SECOND).await;
    assert_eq!(count_admitted(&bob).await, 1);
}

#[tokio::test(start_paused = true)]
async fn partition_does_not_enlarge_the_burst() {
    let network = Network::new();
    let nodes = start(&network, 4, 100.0).await;
    network.cut(["n0", "n1"], ["n2", "n3"]);
    sleep(30 * SECOND).await;
    let drain = |(_, limit): &(Node, RateLimit)| (0..200).filter(|_| limit.try_acquire(1).is_ok()).count();
    let admitted: usize = nodes.iter().map(drain).sum();
    assert!((96..=104).contains(&admitted), "{admitted}");
}

/// Runs a lone node that offers `costs` to a limit of five a minute, and returns how many it admits.
async fn run_script(network: &Network, data_dir: &Path, costs: &[u32]) -> usize {
    let node = Node::builder("job").network(network).data_dir(data_dir).start().await.unwrap();
    let limit = node.rate_limit("api", 5.0 / 60.0).await.unwrap().with_burst(60 * SECOND);
    let admitted = costs.iter().filter(|cost| limit.try_acquire(**cost).is_ok()).count();
    node.stop().await;
    admitted
}

#[tokio::test(start_paused = true)]
async fn lone_node_gets_only_what_it_has_earned_since_its_last_run() {
    let dir = tempfile::tempdir().unwrap();
    let network = Network::new();
    // Runs that admit nothing do not count as a use.
    for (pause, expected) in [(0, 5), (0, 0), (7, 0), (7, 1), (26, 2), (3_600, 5)] {
        sleep(pause * SECOND).await;
        assert_eq!(run_script(&network, dir.path(), &[1; 9]).await, expected, "after {pause} s");
    }
    sleep(62 * SECOND).await;
    // This request leaves a debt of two minutes.
    assert_eq!(run_script(&network, dir.path(), &[15]).await, 1);
    for (pause, expected) in [(100, 0), (35, 1)] {
        sleep(pause * SECOND).await;
        assert_eq!(run_script(&network, dir.path(), &[1; 9]).await, expected, "after {pause} s");
    }
}

#[tokio::test(start_paused = true)]
async fn last_use_is_written_ahead_and_once_a_second() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder("job").network(&Network::new()).data_dir(dir.path()).start().await.unwrap();
    let limit = node.rate_limit("api", 1_000.0).await.unwrap();
    let mut versions = BTreeSet::new();
    for _ in 0..300 {
        limit.acquire_timeout(1, Duration::ZERO).await.unwrap();
        versions.insert(std::fs::read(dir.path().join("rate-limits")).unwrap());
        sleep(SECOND / 100).await;
    }
    assert_eq!(versions.len(), 3);
}
