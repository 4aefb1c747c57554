//! Services at hand: their live instances, and readers that do not keep a node running.

use std::thread;

use tidings::{BalancingStrategy, Builder, Error, Instance, Lifetime, Network, Node, Registration};

fn web(network: &Network, name: &str) -> Builder {
    Node::builder(name).network(network).seeds(["ann"]).register("web", "1", Registration::new(80))
}

fn nodes(all: &[Instance]) -> Vec<&str> {
    all.iter().map(|one| one.node.as_str()).collect()
}

#[tokio::test(start_paused = true)]
async fn the_live_instances_of_a_service_are_at_hand() {
    let network = Network::new();
    let ann = web(&network, "ann").start().await.unwrap();
    let mut live = ann.live_service("Web").await.unwrap();
    assert_eq!(nodes(&live.changed().await.unwrap()), ["ann"], "at once");
    let bob = web(&network, "bob").start().await.unwrap();
    assert_eq!(nodes(&live.changed().await.unwrap()), ["ann", "bob"]);
    let reader = live.clone();
    assert_eq!(nodes(&thread::spawn(move || reader.instances()).join().unwrap()), ["ann", "bob"]);

    // Neither another service nor one that fails is news.
    bob.register("db", "1", &Registration::new(81)).await.unwrap();
    bob.register("web", "2", &Registration::new(82).failing("no database")).await.unwrap();
    bob.register("web", "1", &Registration::new(83).with_address([10, 0, 0, 7])).await.unwrap();
    let changed = live.changed().await.unwrap();
    assert_eq!(
        (nodes(&changed), changed[1].address.to_string()),
        (vec!["ann", "bob"], "10.0.0.7:83".to_owned())
    );

    bob.stop().await;
    assert_eq!(nodes(&live.wait_for(|all| all.len() < 2).await.unwrap()), ["ann"]);
    let ended = ann.ended();
    drop(ann);
    ended.await;
    assert!(matches!(live.wait_for(|all| all.len() > 1).await, Err(Error::Stopped)));
    assert!(live.instances().is_empty());
    assert!(matches!(bob.live_service("web").await, Err(Error::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn a_reader_of_all_services_begins_with_what_there_is() {
    let network = Network::new();
    let ann = web(&network, "ann").start().await.unwrap();
    let mut services = ann.services().await.unwrap();
    assert_eq!(services.next().await.unwrap().len(), 1);
    let _bob = web(&network, "bob").start().await.unwrap();
    assert_eq!(services.next().await.unwrap().len(), 2);
    ann.deregister("web", "1").await.unwrap();
    while nodes(&services.changed().await.unwrap()) != ["bob"] {}
}

#[tokio::test(start_paused = true)]
async fn only_readers_that_are_not_detached_keep_a_node_running() {
    let network = Network::new();
    let node = web(&network, "ann").start().await.unwrap();
    let held = node.balancer("web", BalancingStrategy::default()).await.unwrap();
    let loose = held.clone().detached();
    let mut services = node.services().await.unwrap().detached();
    let ended = node.ended();
    drop(node);
    assert!(loose.pick().await.unwrap().is_some() && services.next().await.is_ok());
    drop(held);
    ended.await;
    assert!(matches!(loose.pick().await, Err(Error::Stopped)));
    assert!(matches!(services.changed().await, Err(Error::Stopped)));
}

/// A chain of settings goes on, whatever is wrong in it, and the start says it.
#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_begin_with_something_says_so_at_the_start() {
    let network = Network::new();
    let wrong = async |builder: Builder| builder.weight(3).start().await.unwrap_err();
    let begin = || web(&network, "ann");
    assert!(matches!(wrong(begin().register("a b", "1", Registration::new(1))).await, Error::Service(_)));
    assert!(matches!(wrong(begin().register("a", "1", Registration::new(0))).await, Error::Registration(_)));
    assert!(matches!(wrong(begin().set("", "green")).await, Error::Write(_)));
    let first = begin().set("", "green").register("a b", "1", Registration::new(1));
    assert!(matches!(wrong(first).await, Error::Write(_)), "the first thing that is wrong");
    let node =
        begin().set("a", "1").set_with_lifetime([("b", "2")], Lifetime::ephemeral()).start().await.unwrap();
    assert_eq!(node.live_nodes().await.unwrap().nodes().get("ann").unwrap().keys_with_prefix("b").count(), 1);
}
