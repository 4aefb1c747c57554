//! Tests of `Node::wait_for_silent`, on an in-memory network.

use std::time::Duration;

use tidings::testing::Network;
use tidings::{Error, Node};
use tokio::time::{Instant, timeout};

/// The gossip interval. It is long, so that a stopped node stays silent for several checks before it becomes
/// unreachable.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How late the node may poll for unresponsive nodes, beyond the requested interval.
const POLL_DELAY_TOLERANCE: Duration = Duration::from_secs(2);

/// Starts two nodes, and waits until the first knows the second.
async fn start_two_nodes(network: &Network) -> [Node; 2] {
    let builder = |name| Node::builder(name).network(network).interval(GOSSIP_INTERVAL).patience(100);
    let ann = builder("ann").start().await.unwrap();
    let bob = builder("bob").seeds(["ann"]).start().await.unwrap();
    ann.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    [ann, bob]
}

/// Waits until `node` reports another node as silent: still live, but not responding.
async fn wait_until_any_node_is_silent(node: &Node) {
    timeout(20 * GOSSIP_INTERVAL, node.wait_for_silent(Duration::ZERO)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_node_is_reported_at_the_next_poll() {
    let [ann, bob] = start_two_nodes(&Network::new()).await;
    let mut pending_wait = Box::pin(ann.wait_for_silent(POLL_INTERVAL));
    assert!(timeout(30 * POLL_INTERVAL, &mut pending_wait).await.is_err(), "all answer");
    bob.stop().await;
    wait_until_any_node_is_silent(&ann).await;
    let unresponsive = timeout(POLL_INTERVAL + POLL_DELAY_TOLERANCE, pending_wait).await.unwrap().unwrap();
    assert_eq!(unresponsive.nodes.iter().map(|name| name.as_str()).collect::<Vec<_>>(), ["bob"]);
}

#[tokio::test(start_paused = true)]
async fn concurrent_waiters_use_independent_poll_intervals() {
    let [ann, bob] = start_two_nodes(&Network::new()).await;
    bob.stop().await;
    wait_until_any_node_is_silent(&ann).await;
    let started_at = Instant::now();
    let measure_wait = async |check_interval| {
        timeout(20 * GOSSIP_INTERVAL, ann.wait_for_silent(check_interval)).await.unwrap().unwrap();
        started_at.elapsed()
    };
    let (long_wait, short_wait) = tokio::join!(measure_wait(3 * POLL_INTERVAL), measure_wait(POLL_INTERVAL));
    assert!((POLL_INTERVAL..=POLL_INTERVAL + POLL_DELAY_TOLERANCE).contains(&short_wait), "{short_wait:?}");
    assert!(
        (3 * POLL_INTERVAL..=3 * POLL_INTERVAL + POLL_DELAY_TOLERANCE).contains(&long_wait),
        "{long_wait:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn stopping_the_local_node_fails_pending_waiters() {
    let [ann, _bob] = start_two_nodes(&Network::new()).await;
    let mut pending_wait = Box::pin(ann.wait_for_silent(Duration::MAX));
    assert!(timeout(POLL_INTERVAL, &mut pending_wait).await.is_err());
    ann.clone().stop().await;
    assert!(matches!(pending_wait.await, Err(Error::Stopped)));
}
