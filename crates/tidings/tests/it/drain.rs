//! Instances that are taken out of service before they end.

use std::time::Duration;

use tidings::{DrainReport, Health, Instance, Lifetime, Network, NetworkFaults, Node, Registration};
use tokio::time::Instant;

const LONG: Duration = Duration::from_secs(10);

/// Nodes that know each other, a millisecond apart, with an instance at the first one.
async fn cluster(network: &Network, size: usize) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 0..size {
        let node = Node::builder(format!("node-{number}")).network(network).seeds(["node-0"]);
        nodes.push(node.start().await.unwrap());
    }
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|live| live.len() == size).await.unwrap();
        node.inject_faults(&NetworkFaults::default().delay(Duration::from_millis(1))).await.unwrap();
    }
    nodes[0].register("web", "1", &Registration::new(80)).await.unwrap();
    for node in &nodes {
        node.live_service("web").await.unwrap().wait_for(|all| all.len() == 1).await.unwrap();
    }
    nodes
}

async fn web(node: &Node) -> Instance {
    node.services().await.unwrap().current().await.unwrap()[0].clone()
}

#[tokio::test(start_paused = true)]
async fn a_hundred_nodes_know_of_a_drain_within_100_ms() {
    let nodes = cluster(&Network::new(), 100).await;
    for _ in 0..10 {
        let begun = Instant::now();
        let drained = nodes[0].drain("web", "1", LONG).await.unwrap();
        let took = begun.elapsed();
        assert!(drained.silent.is_empty() && drained.older.is_empty(), "{drained:?}");
        assert_eq!(drained.known_by.len(), 99);
        assert!(took <= Duration::from_millis(100), "{took:?}");
        for node in &nodes {
            let live = node.live_service("web").await.unwrap();
            assert!(live.instances().is_empty(), "{} still names it", node.name());
        }
        nodes[0].register("web", "1", &Registration::new(80)).await.unwrap();
        for node in &nodes {
            node.live_service("web").await.unwrap().wait_for(|all| all.len() == 1).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_do_not_answer_are_named() {
    let network = Network::new();
    let nodes = cluster(&network, 4).await;
    let paused = nodes[2].pause().await.unwrap();
    let DrainReport { known_by, silent, older, .. } =
        nodes[0].drain("web", "1", Duration::from_millis(500)).await.unwrap();
    assert_eq!((known_by.len(), older.len()), (2, 0));
    assert_eq!(silent.iter().map(ToString::to_string).collect::<Vec<_>>(), ["node-2"]);
    drop(paused);
    let again = nodes[0].drain("web", "1", LONG).await.unwrap();
    assert_eq!((again.known_by.len(), again.silent.len()), (3, 0));
    assert!(nodes[0].drain("web", "2", LONG).await.is_err(), "there is no such instance");
}

/// One node confirms a departure, and without a drain the others would learn of it later.
#[tokio::test(start_paused = true)]
async fn all_nodes_know_that_instances_are_gone_before_their_node_has_left() {
    let network = Network::new();
    let mut nodes = cluster(&network, 30).await;
    nodes[0].register("web", "2", &Registration::new(81).failing("no database")).await.unwrap();
    let leaves = nodes.remove(0);
    leaves.leave().await.unwrap();
    for node in &nodes {
        assert!(node.live_service("web").await.unwrap().instances().is_empty(), "{}", node.name());
    }
}

#[tokio::test]
async fn instances_are_back_after_a_restart_as_they_were() {
    let dir = tempfile::tempdir().unwrap();
    let start = || Node::builder("ann").listen(([127, 0, 0, 1], 0)).data_dir(dir.path()).start();
    let node = start().await.unwrap();
    node.register("web", "1", &Registration::new(80).with_tag("version", "2")).await.unwrap();
    let in_maintenance = br#"{"port": 81, "health": "maintenance"}"#;
    node.set("service/web/2", in_maintenance).await.unwrap();
    node.set("service/web/3", br#"{"port": 82, "owner": "me"}"#).await.unwrap();
    node.set_with_lifetime([("service/web/4", r#"{"port": 83}"#)], Lifetime::ephemeral()).await.unwrap();
    node.drain("web", "1", LONG).await.unwrap();
    assert_eq!(web(&node).await.reason.as_deref(), Some("it was drained"));
    node.leave().await.unwrap();

    let node = start().await.unwrap();
    let all = node.services().await.unwrap().current().await.unwrap();
    let healths: Vec<_> = all.iter().map(|one| (one.id.as_str(), one.health)).collect();
    assert_eq!(healths, [("1", Health::Passing), ("2", Health::Maintenance), ("3", Health::Passing)]);
    assert_eq!(all[0].tags["version"], "2");
    let own = node.get("ann", "service/web/3").await.unwrap().unwrap();
    assert!(own.value.as_str().unwrap().contains(r#""owner":"me""#), "{}", own.value);
}
