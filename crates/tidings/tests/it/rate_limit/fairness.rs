//! Callers that wait, short-lived nodes, and costly requests.

use std::time::Duration;

use tidings::Node;
use tidings::rate_limit::RateLimit;
use tidings::testing::Network;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const TWO_A_MINUTE: f64 = 2.0 / 60.0;

async fn start_node(network: &Network, index: usize) -> Node {
    let node =
        Node::builder(format!("node-{index}")).network(network).seeds(["node-0"]).start().await.unwrap();
    node.joined().await.unwrap();
    node
}

async fn start(network: &Network, index: usize, rate: f64) -> (Node, RateLimit) {
    let node = start_node(network, index).await;
    let limit = node.rate_limit("api", rate).await.unwrap().with_burst(SECOND);
    (node, limit)
}

/// Makes 500 requests a second for `seconds`, and returns how many were admitted.
fn saturate(limit: RateLimit, seconds: u32) -> JoinHandle<u32> {
    tokio::spawn(async move {
        let mut admitted = 0;
        for _ in 0..500 * seconds {
            admitted += u32::from(limit.try_acquire(1).is_ok());
            sleep(SECOND / 500).await;
        }
        admitted
    })
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_waits_gets_its_share_and_gives_it_back() {
    for rate in [2, 10, 100] {
        let network = Network::new();
        let (_busy_node, busy) = start(&network, 0, f64::from(rate)).await;
        let (_waiting_node, waiting) = start(&network, 1, f64::from(rate)).await;
        saturate(busy.clone(), 10).await.unwrap();
        let busy_count = saturate(busy.clone(), 30);
        let started_at = Instant::now();
        let mut waiting_count = 0;
        while started_at.elapsed() < 30 * SECOND {
            waiting.acquire_timeout(1, MINUTE).await.unwrap();
            waiting_count += 1;
        }
        let busy_count = busy_count.await.unwrap();
        let summary = format!("{waiting_count} and {busy_count} at {rate} a second");
        println!("{summary}");
        assert!(
            waiting_count.min(busy_count) >= rate * 10 && waiting_count + busy_count <= rate * 31 + 2,
            "{summary}"
        );
        saturate(busy.clone(), 90).await.unwrap();
        assert!(busy.share() > 0.9 * f64::from(rate), "{busy:?} at {rate} a second");
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_make_one_request_each_get_no_free_token() {
    let network = Network::new();
    let _running = start(&network, 0, TWO_A_MINUTE).await;
    let mut admitted = 0;
    for index in 1..=20 {
        let (node, limit) = start(&network, index, TWO_A_MINUTE).await;
        admitted += u32::from(limit.try_acquire(1).is_ok());
        node.leave().await.unwrap();
    }
    assert_eq!(admitted, 0);

    let started_at = Instant::now();
    for index in 21..25 {
        let (node, limit) = start(&network, index, TWO_A_MINUTE).await;
        limit.acquire_timeout(1, MINUTE).await.unwrap();
        node.leave().await.unwrap();
    }
    assert!((2 * MINUTE..3 * MINUTE).contains(&started_at.elapsed()), "{:?}", started_at.elapsed());
}

/// Runs jobs in `lane_count` lanes for two minutes, each on a node of its own, and returns the admitted requests' cost.
async fn run_jobs(rate: f64, lane_count: usize, work: Duration, cost: u32) -> u32 {
    let network = Network::new();
    let _running = start(&network, 0, rate).await;
    let ends_at = Instant::now() + 2 * MINUTE;
    let mut lanes = JoinSet::new();
    for lane in 1..=lane_count {
        let network = network.clone();
        lanes.spawn(async move {
            let mut admitted = 0;
            while Instant::now() < ends_at {
                let node = start_node(&network, lane).await;
                sleep(work).await;
                let limit = node.rate_limit("api", rate).await.unwrap().with_burst(SECOND);
                let timeout = ends_at.saturating_duration_since(Instant::now());
                admitted += cost * u32::from(limit.acquire_timeout(cost, timeout).await.is_ok());
                node.leave().await.unwrap();
            }
            admitted
        });
    }
    lanes.join_all().await.into_iter().sum()
}

#[tokio::test(start_paused = true)]
async fn short_lived_nodes_leave_no_debt_behind() {
    let admitted = run_jobs(1_000.0, 1, Duration::ZERO, 20_000).await;
    assert!((40_000..=120_000).contains(&admitted), "{admitted}");
}

#[tokio::test(start_paused = true)]
async fn a_costly_job_gets_the_shares_of_idle_nodes() {
    let network = Network::new();
    let mut nodes = Vec::new();
    for index in 0..9 {
        sleep(SECOND).await;
        nodes.push(start(&network, index, 1_000.0).await);
    }
    assert_eq!(nodes[8].1.acquire_timeout(8_000, 12 * SECOND).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn jobs_that_work_before_their_request_share_the_limit() {
    let admitted = run_jobs(0.5, 4, 2 * SECOND, 1).await;
    assert!((30..=64).contains(&admitted), "{admitted}");
}

#[tokio::test(start_paused = true)]
async fn a_long_running_node_has_its_first_token() {
    let network = Network::new();
    let mut workers = Vec::new();
    for index in 0..16 {
        workers.push(start(&network, index, TWO_A_MINUTE).await);
    }
    let late_user = start_node(&network, 16).await;
    sleep(5 * MINUTE).await;
    let mut limits: Vec<_> = workers.iter().map(|(_, limit)| limit.clone()).collect();
    limits.push(late_user.rate_limit("api", TWO_A_MINUTE).await.unwrap());
    for limit in limits {
        assert_eq!([(); 2].map(|()| limit.try_acquire(1).is_ok()), [true, false]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_fits_the_burst_can_pass() {
    let node = Node::builder("alone").network(&Network::new()).start().await.unwrap();
    let limit = node.rate_limit("tokens", 100_000.0 / 3_600.0).await.unwrap().with_burst(60 * MINUTE);
    assert_eq!(limit.acquire_timeout(100_001, Duration::MAX).await, Err(Duration::MAX));
    assert_eq!(limit.try_acquire(100_000), Ok(()));
}
