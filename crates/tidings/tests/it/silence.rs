//! Waiting for nodes that do not answer, in a network in memory.

use std::time::Duration;

use tidings::{Error, Network, Node};
use tokio::time::{Instant, timeout};

/// A node that stops is silent for some intervals before it is unreachable. With this one, that spans several checks.
const INTERVAL: Duration = Duration::from_secs(30);
const EVERY: Duration = Duration::from_secs(10);
/// How much later the node may check.
const LATE: Duration = Duration::from_secs(2);

/// Two nodes that know each other.
async fn pair(network: &Network) -> [Node; 2] {
    let builder = |name| Node::builder(name).network(network).interval(INTERVAL).patience(100);
    let ann = builder("ann").start().await.unwrap();
    let bob = builder("bob").seeds(["ann"]).start().await.unwrap();
    ann.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    [ann, bob]
}

/// Returns as soon as `node` finds another one silent.
async fn until_silent(node: &Node) {
    timeout(20 * INTERVAL, node.wait_for_silent(Duration::ZERO)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_wait_ends_at_the_first_check_that_finds_a_silent_node() {
    let [ann, bob] = pair(&Network::new()).await;
    let mut waiting = Box::pin(ann.wait_for_silent(EVERY));
    assert!(timeout(30 * EVERY, &mut waiting).await.is_err(), "all answer");
    bob.stop().await;
    until_silent(&ann).await;
    let silence = timeout(EVERY + LATE, waiting).await.unwrap().unwrap();
    assert_eq!(silence.nodes.iter().map(|name| name.as_str()).collect::<Vec<_>>(), ["bob"]);
}

#[tokio::test(start_paused = true)]
async fn each_caller_has_its_own_period() {
    let [ann, bob] = pair(&Network::new()).await;
    bob.stop().await;
    until_silent(&ann).await;
    let began = Instant::now();
    let waited = async |every| {
        timeout(20 * INTERVAL, ann.wait_for_silent(every)).await.unwrap().unwrap();
        began.elapsed()
    };
    let (long, short) = tokio::join!(waited(3 * EVERY), waited(EVERY));
    assert!((EVERY..=EVERY + LATE).contains(&short), "{short:?}");
    assert!((3 * EVERY..=3 * EVERY + LATE).contains(&long), "{long:?}");
}

#[tokio::test(start_paused = true)]
async fn the_wait_ends_with_the_node() {
    let [ann, _bob] = pair(&Network::new()).await;
    let mut waiting = Box::pin(ann.wait_for_silent(Duration::MAX));
    assert!(timeout(EVERY, &mut waiting).await.is_err());
    ann.clone().stop().await;
    assert!(matches!(waiting.await, Err(Error::Stopped)));
}
