//! Where the requests of a program go: near first, away from busy instances, and never nowhere by mistake.

use std::collections::BTreeMap;

use tidings::{
    Balancer, BalancingStrategy, Builder, Error, LiveNode, LiveNodes, LookupError, Network, Node,
    Registration, ZonePreference,
};

fn web(network: &Network, name: &str) -> Builder {
    Node::builder(name).network(network).seeds(["ann"]).register("web", "1", Registration::new(80))
}

/// How many of `requests` go to each node.
async fn spread(balancer: &Balancer, requests: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for _ in 0..requests {
        let picked = balancer.choose().await.unwrap();
        *counts.entry(picked.node.to_string()).or_default() += 1;
    }
    counts
}

/// The instances have no zone of their own, and so that of their node.
#[tokio::test(start_paused = true)]
async fn requests_stay_in_the_zone_of_their_node_unless_it_has_no_room() {
    let network = Network::new();
    let start = async |name, zone| web(&network, name).zone(zone).start().await.unwrap();
    let nodes = [start("ann", "a").await, start("bob", "b").await, start("cyd", "b").await];
    let balancer = nodes[0].balancer("web", BalancingStrategy::default()).await.unwrap();
    nodes[0].live_service("web").await.unwrap().wait_for(|all| all.len() == 3).await.unwrap();
    assert_eq!(spread(&balancer, 30).await.into_iter().collect::<Vec<_>>(), [("ann".to_owned(), 30)]);
    let balancer = balancer.with_zone_preference(ZonePreference::Any);
    assert_eq!(spread(&balancer, 30).await.len(), 3);
    let balancer = balancer.with_zone_preference("b".parse().unwrap());
    assert_eq!(spread(&balancer, 30).await.into_keys().collect::<Vec<_>>(), ["bob", "cyd"]);
    let balancer = balancer.with_zone_preference(ZonePreference::Zone("c".to_owned()));
    assert!(matches!(balancer.choose().await, Err(Error::NoInstance(LookupError::NoneLive))));

    // The zone of ann has two thirds of the callers now, and a third of the instances.
    let balancer = balancer.with_zone_preference(ZonePreference::Near);
    nodes[2].deregister("web", "1").await.unwrap();
    nodes[1].register("web", "1", &Registration::new(80).with_weight(2)).await.unwrap();
    let _more = [
        Node::builder("dan").network(&network).seeds(["ann"]).zone("a").start().await.unwrap(),
        Node::builder("eve").network(&network).seeds(["ann"]).zone("a").start().await.unwrap(),
        Node::builder("fay").network(&network).seeds(["ann"]).zone("a").start().await.unwrap(),
    ];
    let is_known = |all: &[tidings::Instance]| all.len() == 2 && all[1].weight == 2;
    nodes[0].live_service("web").await.unwrap().wait_for(is_known).await.unwrap();
    nodes[0].live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 6).await.unwrap();
    let counts = spread(&balancer, 1_000).await;
    assert!((450..550).contains(&counts["ann"]), "{counts:?}");
}

/// What an instance told of its load has the requests of all callers in it.
#[tokio::test(start_paused = true)]
async fn the_requests_of_all_callers_count() {
    let network = Network::new();
    let [ann, bob] = [web(&network, "ann"), web(&network, "bob")];
    let ann = ann.start().await.unwrap();
    let bob = bob.start().await.unwrap();
    ann.live_service("web").await.unwrap().wait_for(|all| all.len() == 2).await.unwrap();
    let balancer = ann.balancer("web", BalancingStrategy::LeastLoad).await.unwrap();
    for (busy, idle, name) in [(&ann, &bob, "bob"), (&bob, &ann, "ann")] {
        busy.report_load("web", "1", 40).await.unwrap();
        idle.report_load("web", "1", 4).await.unwrap();
        let load =
            |node: &LiveNode| Some(node.get("service/web/1/load")?.as_str()?.split(' ').next()?.to_owned());
        let is_told = |nodes: &LiveNodes, name: &Node, text: &str| {
            nodes.get(name.name().as_str()).and_then(load).is_some_and(|load| load == text)
        };
        let are_told = |nodes: &LiveNodes| is_told(nodes, busy, "40") && is_told(nodes, idle, "4");
        ann.live_nodes().await.unwrap().wait_for(are_told).await.unwrap();
        assert_eq!(spread(&balancer, 9).await.into_keys().collect::<Vec<_>>(), [name]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_instance_is_there_until_it_is_known_to_be_gone() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let balancer = ann.balancer("web", BalancingStrategy::default()).await.unwrap();
    assert!(matches!(balancer.choose().await, Err(Error::NoInstance(LookupError::NoSuchService))));
    let bob = web(&network, "bob").start().await.unwrap();
    let mut live = ann.live_service("web").await.unwrap();
    live.wait_for(|all| all.len() == 1).await.unwrap();

    bob.stop().await;
    let lost = live.wait_for(|all| all.iter().all(|one| one.is_doubtful)).await.unwrap();
    assert_eq!((lost.len(), lost[0].is_live, live.try_instances().is_ok()), (1, false, true));
    assert!(balancer.choose().await.unwrap().is_doubtful);

    let bob = web(&network, "bob").start().await.unwrap();
    live.wait_for(|all| all[0].is_live).await.unwrap();
    bob.leave().await.unwrap();
    live.wait_for(<[_]>::is_empty).await.unwrap();
    assert_eq!(live.try_instances().err(), Some(LookupError::NoneLive));
    assert!(balancer.pick().await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_not_joined_says_that_it_does_not_know() {
    let network = Network::new();
    let lost = Node::builder("bob").network(&network).seeds(["ann"]).start().await.unwrap();
    let balancer = lost.balancer("web", BalancingStrategy::default()).await.unwrap();
    let live = lost.live_service("web").await.unwrap();
    assert!(matches!(balancer.choose().await, Err(Error::NoInstance(LookupError::Unknown))));
    assert!(live.try_instances().err() == Some(LookupError::Unknown) && live.instances().is_empty());
    let _ann = web(&network, "ann").start().await.unwrap();
    live.clone().wait_for(|all| all.len() == 1).await.unwrap();
    assert!(balancer.choose().await.is_ok());
}
