//! Tests of draining, which takes a service instance out of service on all nodes before it shuts down.

use std::time::Duration;

use tidings::Node;
use tidings::services::{DrainReport, Registration};
use tidings::testing::{Network, NetworkFaults};
use tokio::time::Instant;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts `size` nodes with 1 ms of network delay, and waits until all of them see the `web` instance of the
/// first node.
async fn start_cluster(network: &Network, size: usize) -> Vec<Node> {
    let mut nodes = Vec::new();
    for index in 0..size {
        let node = Node::builder(format!("node-{index}")).network(network).seeds(["node-0"]);
        nodes.push(node.start().await.unwrap());
    }
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|live_nodes| live_nodes.len() == size).await.unwrap();
        node.inject_faults(&NetworkFaults::default().delay(Duration::from_millis(1))).await.unwrap();
    }
    nodes[0].register("web", "1", &Registration::new(80)).await.unwrap();
    for node in &nodes {
        node.live_service("web").await.unwrap().wait_for(|instances| instances.len() == 1).await.unwrap();
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_drain_reaches_a_hundred_nodes_within_100_ms() {
    let nodes = start_cluster(&Network::new(), 100).await;
    for _ in 0..10 {
        let started_at = Instant::now();
        let report = nodes[0].drain("web", "1", DRAIN_TIMEOUT).await.unwrap();
        let elapsed = started_at.elapsed();
        assert!(report.silent.is_empty(), "{report:?}");
        assert_eq!(report.known_by.len(), 99);
        assert!(elapsed <= Duration::from_millis(100), "{elapsed:?}");
        for node in &nodes {
            let live_service = node.live_service("web").await.unwrap();
            assert!(live_service.instances().is_empty(), "{} still names it", node.name());
        }
        nodes[0].register("web", "1", &Registration::new(80)).await.unwrap();
        for node in &nodes {
            node.live_service("web").await.unwrap().wait_for(|instances| instances.len() == 1).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_drain_report_lists_unresponsive_nodes() {
    let network = Network::new();
    let nodes = start_cluster(&network, 4).await;
    let pause_guard = nodes[2].pause().await.unwrap();
    let DrainReport { known_by, silent, .. } =
        nodes[0].drain("web", "1", Duration::from_millis(500)).await.unwrap();
    assert_eq!(known_by.len(), 2);
    assert_eq!(silent.iter().map(ToString::to_string).collect::<Vec<_>>(), ["node-2"]);
    drop(pause_guard);
    let second_report = nodes[0].drain("web", "1", DRAIN_TIMEOUT).await.unwrap();
    assert_eq!((second_report.known_by.len(), second_report.silent.len()), (3, 0));
    assert!(nodes[0].drain("web", "2", DRAIN_TIMEOUT).await.is_err(), "there is no such instance");
}

/// A leaving node waits for only one other node to confirm its departure. Without a drain first, the
/// remaining nodes would learn only later that its instances are gone.
#[tokio::test(start_paused = true)]
async fn leave_drains_all_instances_before_returning() {
    let network = Network::new();
    let mut nodes = start_cluster(&network, 30).await;
    nodes[0].register("web", "2", &Registration::new(81).failing("no database")).await.unwrap();
    let leaving_node = nodes.remove(0);
    leaving_node.leave().await.unwrap();
    for node in &nodes {
        assert!(node.live_service("web").await.unwrap().instances().is_empty(), "{}", node.name());
    }
}
