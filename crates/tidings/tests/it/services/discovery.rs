//! Tests of the readers of service instances, including detached readers, which do not keep their node
//! running.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tidings::internal::DirectoryReader;
use tidings::services::{BalancingStrategy, Directory, Instance, Label, Registration, Services};
use tidings::testing::Network;
use tidings::{Builder, Error, Lifetime, Node};
use tokio::time::{sleep, timeout};

fn web_node_builder(network: &Network, name: &str) -> Builder {
    Node::builder(name).network(network).seeds(["ann"]).register("web", "1", Registration::new(80))
}

fn node_names(instances: &[Instance]) -> Vec<&str> {
    instances.iter().map(|instance| instance.node.as_str()).collect()
}

#[tokio::test(start_paused = true)]
async fn live_service_tracks_the_live_instances_of_one_service() {
    let network = Network::new();
    let ann = web_node_builder(&network, "ann").start().await.unwrap();
    let mut live_service = ann.live_service("Web").await.unwrap();
    assert_eq!(node_names(&live_service.changed().await.unwrap()), ["ann"], "at once");
    let bob = web_node_builder(&network, "bob").start().await.unwrap();
    assert_eq!(node_names(&live_service.changed().await.unwrap()), ["ann", "bob"]);
    let reader = live_service.clone();
    assert_eq!(node_names(&thread::spawn(move || reader.instances()).join().unwrap()), ["ann", "bob"]);

    // Neither an instance of another service nor a failing instance counts as a change.
    bob.register("db", "1", &Registration::new(81)).await.unwrap();
    bob.register("web", "2", &Registration::new(82).failing("no database")).await.unwrap();
    bob.register("web", "1", &Registration::new(83).with_address([10, 0, 0, 7])).await.unwrap();
    let instances = live_service.changed().await.unwrap();
    assert_eq!(
        (node_names(&instances), instances[1].address.to_string()),
        (vec!["ann", "bob"], "10.0.0.7:83".to_owned())
    );

    bob.stop().await;
    assert_eq!(node_names(&live_service.wait_for(|instances| instances.len() < 2).await.unwrap()), ["ann"]);
    let ended = ann.ended();
    drop(ann);
    ended.await;
    assert!(matches!(live_service.wait_for(|instances| instances.len() > 1).await, Err(Error::Stopped)));
    assert!(live_service.instances().is_empty());
    assert!(matches!(bob.live_service("web").await, Err(Error::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn services_reader_first_returns_the_current_instances() {
    let network = Network::new();
    let ann = web_node_builder(&network, "ann").start().await.unwrap();
    let mut services = ann.services().await.unwrap();
    assert_eq!(services.next().await.unwrap().len(), 1);
    let _bob = web_node_builder(&network, "bob").start().await.unwrap();
    assert_eq!(services.next().await.unwrap().len(), 2);
    ann.deregister("web", "1").await.unwrap();
    while node_names(&services.changed().await.unwrap()) != ["bob"] {}
}

#[tokio::test(start_paused = true)]
async fn service_readers_keep_the_node_running_unless_detached() {
    let network = Network::new();
    let node = web_node_builder(&network, "ann").start().await.unwrap();
    let attached_balancer = node.balancer("web", BalancingStrategy::default()).await.unwrap();
    let detached_balancer = attached_balancer.clone().detached();
    let mut services = node.services().await.unwrap().detached();
    let ended = node.ended();
    drop(node);
    assert!(detached_balancer.pick().await.unwrap().is_some() && services.next().await.is_ok());
    drop(attached_balancer);
    ended.await;
    assert!(matches!(detached_balancer.pick().await, Err(Error::Stopped)));
    assert!(matches!(services.changed().await, Err(Error::Stopped)));
}

/// Builder methods never fail, so that they can be chained. `start` reports the error instead.
#[tokio::test(start_paused = true)]
async fn start_reports_the_first_invalid_builder_setting() {
    let network = Network::new();
    let start_error = async |builder: Builder| builder.weight(3).start().await.unwrap_err();
    let new_builder = || web_node_builder(&network, "ann");
    assert!(matches!(
        start_error(new_builder().register("a b", "1", Registration::new(1))).await,
        Error::Service(_)
    ));
    assert!(matches!(
        start_error(new_builder().register("a", "1", Registration::new(0))).await,
        Error::Registration(_)
    ));
    assert!(matches!(start_error(new_builder().set("", "green")).await, Error::Write(_)));
    let twice_invalid = new_builder().set("", "green").register("a b", "1", Registration::new(1));
    assert!(matches!(start_error(twice_invalid).await, Error::Write(_)), "the first thing that is wrong");
    let node = new_builder()
        .set("a", "1")
        .set_with_lifetime([("b", "2")], Lifetime::ephemeral())
        .start()
        .await
        .unwrap();
    assert_eq!(node.live_nodes().await.unwrap().nodes().get("ann").unwrap().keys_with_prefix("b").count(), 1);
}

/// Lets virtual time pass until the reader's cache has expired, and compares its directory with a new one.
async fn assert_matches_new_directory(services: &mut Services, node: &Node) {
    sleep(Duration::from_secs(1)).await;
    let updated = services.directory().await.unwrap();
    let nodes = node.snapshot().await.unwrap().nodes;
    let unresponsive = node.unresponsive_nodes().await.unwrap();
    let rebuilt = Directory::with_membership(&nodes, &unresponsive, node.membership().await.unwrap());
    assert_eq!(*updated, rebuilt);
    assert_eq!(updated.instances(), rebuilt.instances());
}

#[tokio::test(start_paused = true)]
async fn updated_directory_equals_a_rebuilt_one() {
    let network = Network::new();
    let ann = web_node_builder(&network, "ann").start().await.unwrap();
    let mut services = ann.services().await.unwrap();
    let bob = web_node_builder(&network, "bob").start().await.unwrap();
    let writes = [
        ("service/web/0", r#"{"port": 81}"#),
        ("service/web/1/load", "7"),
        ("service/db/_pending", ""),
        ("service/DB/_pending", ""),
        ("service/db/1", r#"{"port": 82}"#),
        ("service/web/1", "malformed"),
    ];
    for (key, value) in writes {
        for owner in [&ann, &bob] {
            owner.set(key, value).await.unwrap();
            assert_matches_new_directory(&mut services, &ann).await;
        }
    }
    for (key, _) in writes {
        for owner in [&ann, &bob] {
            owner.delete(key).await.unwrap();
            assert_matches_new_directory(&mut services, &ann).await;
        }
    }
    bob.register("db", "2", &Registration::new(83)).await.unwrap();
    bob.stop().await;
    let restarted = web_node_builder(&network, "bob").start().await.unwrap();
    for _ in 0..10 {
        assert_matches_new_directory(&mut services, &ann).await;
    }
    restarted.leave().await.unwrap();
    assert_matches_new_directory(&mut services, &ann).await;
    ann.remove("bob").await.unwrap();
    assert_matches_new_directory(&mut services, &ann).await;
}

#[tokio::test(start_paused = true)]
async fn partial_update_is_refused_when_a_node_becomes_stale() {
    let ann = web_node_builder(&Network::new(), "ann").start().await.unwrap();
    let nodes = ann.snapshot().await.unwrap().nodes;
    let build = |unresponsive: &_| Directory::new(&nodes, unresponsive, &[].into(), true);
    let mut unresponsive = ann.unresponsive_nodes().await.unwrap();
    let mut directory = Arc::new(build(&unresponsive));
    assert!(directory.try_update(&[].into(), &build(&unresponsive)));
    unresponsive.outdated.push(ann.name().clone());
    assert!(!directory.try_update(&[].into(), &build(&unresponsive)));
}

#[tokio::test(start_paused = true)]
async fn change_of_one_service_does_not_rebuild_the_others() {
    let ann = web_node_builder(&Network::new(), "ann").start().await.unwrap();
    let mut services = ann.services().await.unwrap();
    assert_matches_new_directory(&mut services, &ann).await;
    let before = services.directory().await.unwrap();
    ann.register("db", "1", &Registration::new(81)).await.unwrap();
    let after = services.directory().await.unwrap();
    assert_eq!((before.instances().len(), after.instances().len()), (1, 2));
    let web = Label::new("web").unwrap();
    assert!(std::ptr::eq(before.instances_of(&web), after.instances_of(&web)));
}

#[tokio::test(start_paused = true)]
async fn reader_catches_up_after_very_many_changes() {
    let ann = web_node_builder(&Network::new(), "ann").start().await.unwrap();
    let mut services = ann.services().await.unwrap();
    assert_matches_new_directory(&mut services, &ann).await;
    for number in 0..4_200 {
        ann.register(&format!("db-{number}"), "1", &Registration::new(81)).await.unwrap();
    }
    assert_eq!(services.current().await.unwrap().len(), 4_201);
}

#[tokio::test(start_paused = true)]
async fn a_change_wakes_only_the_subscribers_of_its_service() {
    let network = Network::new();
    let ann = web_node_builder(&network, "ann").start().await.unwrap();
    let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await.unwrap();
    let cid = Node::builder("cid").network(&network).seeds(["ann"]).start().await.unwrap();
    let _dan = Node::builder("dan").network(&network).seeds(["ann"]).start().await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let reader = DirectoryReader::new(&ann).await.unwrap();
    reader.directory().await.unwrap();
    let mut subscriptions = [Some("web"), Some("db"), None]
        .map(|service| reader.subscribe(service.map(|name| Label::new(name).unwrap())));
    let mut woken = async || {
        sleep(Duration::from_secs(30)).await;
        let mut woken = Vec::new();
        for subscription in &mut subscriptions {
            woken.push(timeout(Duration::ZERO, subscription.changed()).await.is_ok());
        }
        woken
    };

    bob.register("db", "1", &Registration::new(81)).await.unwrap();
    assert_eq!(woken().await, [false, true, true]);
    cid.stop().await;
    assert_eq!(woken().await, [false, false, false], "the node had no instances");
    bob.stop().await;
    assert_eq!(woken().await, [false, true, true]);
}
