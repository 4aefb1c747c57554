//! Tests of how a balancer routes requests. It prefers the local zone, and avoids busy instances. If no
//! instance is live, it falls back to one whose node is unreachable.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings::membership::{LiveNode, LiveNodes};
use tidings::services::{Balancer, BalancingStrategy, LookupError, Registration, ZonePreference};
use tidings::testing::Network;
use tidings::{Builder, Error, Node};

fn web_node_builder(network: &Network, name: &str) -> Builder {
    Node::builder(name).network(network).seeds(["ann"]).register("web", "1", Registration::new(80))
}

/// Makes `requests` choices with `balancer`, and returns how many went to each node.
async fn count_requests_by_node(balancer: &Balancer, requests: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for _ in 0..requests {
        let picked = balancer.choose().await.unwrap();
        *counts.entry(picked.node.to_string()).or_default() += 1;
    }
    counts
}

/// The instances have no zone of their own, so they inherit the zone of their node.
#[tokio::test(start_paused = true)]
async fn balancer_prefers_the_local_zone_while_capacity_suffices() {
    let network = Network::new();
    let start_in_zone = async |name, zone| web_node_builder(&network, name).zone(zone).start().await.unwrap();
    let nodes =
        [start_in_zone("ann", "a").await, start_in_zone("bob", "b").await, start_in_zone("cyd", "b").await];
    let balancer = nodes[0].balancer("web", BalancingStrategy::default()).await.unwrap();
    nodes[0].live_service("web").await.unwrap().wait_for(|instances| instances.len() == 3).await.unwrap();
    assert_eq!(
        count_requests_by_node(&balancer, 30).await.into_iter().collect::<Vec<_>>(),
        [("ann".to_owned(), 30)]
    );
    let balancer = balancer.with_zone_preference(ZonePreference::Any);
    assert_eq!(count_requests_by_node(&balancer, 30).await.len(), 3);
    let balancer = balancer.with_zone_preference("b".parse().unwrap());
    assert_eq!(count_requests_by_node(&balancer, 30).await.into_keys().collect::<Vec<_>>(), ["bob", "cyd"]);
    let balancer = balancer.with_zone_preference(ZonePreference::Zone("c".to_owned()));
    assert!(matches!(balancer.choose().await, Err(Error::NoInstance(LookupError::NoneLive))));

    // Ann's zone now gets two thirds of the callers, but only a third of the instance weight.
    let balancer = balancer.with_zone_preference(ZonePreference::Near);
    nodes[2].deregister("web", "1").await.unwrap();
    nodes[1].register("web", "1", &Registration::new(80).with_weight(2)).await.unwrap();
    let _extra_callers = [
        Node::builder("dan").network(&network).seeds(["ann"]).zone("a").start().await.unwrap(),
        Node::builder("eve").network(&network).seeds(["ann"]).zone("a").start().await.unwrap(),
        Node::builder("fay").network(&network).seeds(["ann"]).zone("a").start().await.unwrap(),
    ];
    let has_new_instances =
        |instances: &[tidings::services::Instance]| instances.len() == 2 && instances[1].weight == 2;
    nodes[0].live_service("web").await.unwrap().wait_for(has_new_instances).await.unwrap();
    nodes[0].live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 6).await.unwrap();
    let counts = count_requests_by_node(&balancer, 1_000).await;
    assert!((450..550).contains(&counts["ann"]), "{counts:?}");
}

/// The load that an instance reports includes the requests of all callers, not only those of this balancer.
#[tokio::test(start_paused = true)]
async fn least_load_strategy_follows_reported_instance_loads() {
    let network = Network::new();
    let [ann, bob] = [web_node_builder(&network, "ann"), web_node_builder(&network, "bob")];
    let ann = ann.start().await.unwrap();
    let bob = bob.start().await.unwrap();
    ann.live_service("web").await.unwrap().wait_for(|instances| instances.len() == 2).await.unwrap();
    let balancer = ann.balancer("web", BalancingStrategy::LeastLoad).await.unwrap();
    for (busy, idle, expected_node) in [(&ann, &bob, "bob"), (&bob, &ann, "ann")] {
        busy.report_load("web", "1", 40).await.unwrap();
        idle.report_load("web", "1", 4).await.unwrap();
        let reported_load =
            |node: &LiveNode| Some(node.get("service/web/1/load")?.as_str()?.split(' ').next()?.to_owned());
        let has_load = |nodes: &LiveNodes, node: &Node, expected_load: &str| {
            nodes.get(node.name().as_str()).and_then(reported_load).is_some_and(|load| load == expected_load)
        };
        let has_both_loads = |nodes: &LiveNodes| has_load(nodes, busy, "40") && has_load(nodes, idle, "4");
        ann.live_nodes().await.unwrap().wait_for(has_both_loads).await.unwrap();
        assert_eq!(
            count_requests_by_node(&balancer, 9).await.into_keys().collect::<Vec<_>>(),
            [expected_node]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn balancer_falls_back_to_unreachable_but_not_departed_nodes() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let balancer = ann.balancer("web", BalancingStrategy::default()).await.unwrap();
    assert!(matches!(balancer.choose().await, Err(Error::NoInstance(LookupError::NoSuchService))));
    let bob = web_node_builder(&network, "bob").start().await.unwrap();
    let mut live_service = ann.live_service("web").await.unwrap();
    live_service.wait_for(|instances| instances.len() == 1).await.unwrap();

    bob.stop().await;
    let doubtful = live_service
        .wait_for(|instances| instances.iter().all(|instance| instance.is_doubtful))
        .await
        .unwrap();
    assert_eq!((doubtful.len(), doubtful[0].is_live, live_service.try_instances().is_ok()), (1, false, true));
    assert!(balancer.choose().await.unwrap().is_doubtful);

    let bob = web_node_builder(&network, "bob").start().await.unwrap();
    live_service.wait_for(|instances| instances[0].is_live).await.unwrap();
    bob.leave().await.unwrap();
    live_service.wait_for(<[_]>::is_empty).await.unwrap();
    assert_eq!(live_service.try_instances().err(), Some(LookupError::NoneLive));
    assert!(balancer.pick().await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn lookups_return_unknown_until_the_node_has_joined() {
    let network = Network::new();
    let unjoined_node = Node::builder("bob").network(&network).seeds(["ann"]).start().await.unwrap();
    let balancer = unjoined_node.balancer("web", BalancingStrategy::default()).await.unwrap();
    let live_service = unjoined_node.live_service("web").await.unwrap();
    assert!(matches!(balancer.choose().await, Err(Error::NoInstance(LookupError::Unknown))));
    assert!(
        live_service.try_instances().err() == Some(LookupError::Unknown)
            && live_service.instances().is_empty()
    );
    let _ann = web_node_builder(&network, "ann").start().await.unwrap();
    live_service.clone().wait_for(|instances| instances.len() == 1).await.unwrap();
    assert!(balancer.choose().await.is_ok());
}

async fn start_with_two_instances() -> Node {
    let node = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    for port in [1, 2] {
        node.register("web", &port.to_string(), &Registration::new(port)).await.unwrap();
    }
    node
}

async fn picked_ports(balancer: &Balancer) -> Vec<u16> {
    let mut ports = Vec::new();
    for _ in 0..64 {
        ports.push(balancer.choose().await.unwrap().address.port());
    }
    ports
}

#[tokio::test(start_paused = true)]
async fn a_filter_may_change_its_verdict() {
    let node = start_with_two_instances().await;
    let (deny, denied) = tokio::sync::watch::channel(0);
    let strategy = BalancingStrategy::RoundRobin;
    let balancer =
        node.balancer_with_filter("web", strategy, move |web| web.address.port() != *denied.borrow());
    let balancer = balancer.await.unwrap();
    for (denied_port, other_port) in [(1, 2), (2, 1)] {
        deny.send_replace(denied_port);
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(picked_ports(&balancer).await, [other_port; 64]);
    }
}

#[tokio::test(start_paused = true)]
async fn picks_on_an_in_memory_network_are_deterministic() {
    let run = async || {
        let node = start_with_two_instances().await;
        let pick =
            async || picked_ports(&node.balancer("web", BalancingStrategy::Random).await.unwrap()).await;
        [pick().await, pick().await]
    };
    let picks = run().await;
    assert_eq!(picks, run().await);
    assert_ne!(picks[0], picks[1], "each balancer has its own seed");
}
