//! Tests what readers see while a node starts or restarts, and when a node counts as joined.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;
use tidings::membership::LiveNodes;
use tidings::testing::Network;
use tidings::topics::Delivery;
use tidings::{Builder, Node};
use tokio::time::timeout;

const KEY_COUNT: usize = 300;
const MINUTE: Duration = Duration::from_secs(60);

fn builder(name: &str, network: &Network) -> Builder {
    Node::builder(name).network(network)
}

/// Calls `check` on another thread with one snapshot of `node` after the other, while `action` runs.
async fn check_snapshots_during(node: &Node, check: fn(&LiveNodes), action: impl Future<Output = ()>) {
    let watcher = node.live_nodes().await.unwrap();
    let is_done = Arc::new(AtomicBool::new(false));
    let is_reader_done = Arc::clone(&is_done);
    let reader = thread::spawn(move || {
        while !is_reader_done.load(Ordering::Relaxed) {
            check(&watcher.nodes());
        }
    });
    action.await;
    is_done.store(true, Ordering::Relaxed);
    reader.join().unwrap();
}

#[tokio::test(start_paused = true)]
async fn reader_on_another_thread_sees_a_batch_whole() {
    let node = builder("ann", &Network::new()).start().await.unwrap();
    let check = |nodes: &LiveNodes| {
        let ann = nodes.get("ann").unwrap();
        assert_eq!(ann.get("key/0"), ann.get("key/9"));
    };
    let write_batches = async {
        for round in 0..500 {
            node.set_many((0..10).map(|index| (format!("key/{index}"), round.to_string()))).await.unwrap();
        }
    };
    check_snapshots_during(&node, check, write_batches).await;
}

#[tokio::test(start_paused = true)]
async fn node_is_never_live_without_its_builder_keys_or_its_saved_keys() {
    let network = Network::new();
    let ann = builder("ann", &network).patience(600).start().await.unwrap();
    let dir = TempDir::new().unwrap();
    let bob = builder("bob", &network).seeds(["ann"]).data_dir(dir.path());
    let check =
        |nodes: &LiveNodes| assert!(nodes.get("bob").is_none_or(|bob| bob.keys().count() == KEY_COUNT));
    let start_and_restart = async {
        let mut watcher = ann.live_nodes().await.unwrap();
        let mut builder =
            (0..KEY_COUNT).fold(bob.clone(), |bob, index| bob.set(format!("key/{index}"), "x".repeat(50)));
        for rng_seed in 0..4 {
            let node = builder.rng_seed(rng_seed).start().await.unwrap();
            let generation = node.generation().await.unwrap();
            let is_current = |nodes: &LiveNodes| {
                check(nodes);
                nodes.get("bob").is_some_and(|bob| bob.generation == generation)
            };
            watcher.wait_for(is_current).await.unwrap();
            node.stop_for_restart().await.unwrap();
            assert!(watcher.nodes().get("bob").is_some(), "a stop for a restart is no departure");
            builder = bob.clone();
        }
    };
    check_snapshots_during(&ann, check, start_and_restart).await;
}

#[tokio::test(start_paused = true)]
async fn ring_is_incomplete_until_the_node_has_joined() {
    let network = Network::new();
    let bob = builder("bob", &network).seeds(["ann"]).start().await.unwrap();
    assert!(timeout(MINUTE, bob.joined()).await.is_err());
    assert!(!bob.ring().await.unwrap().is_complete());

    let _ann = builder("ann", &network).start().await.unwrap();
    bob.joined().await.unwrap();
    let ring = bob.ring().await.unwrap();
    assert!(ring.is_complete());
    assert_eq!(ring.members().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn remembered_peers_count_as_seeds_until_they_have_departed_or_are_removed() {
    for has_peer_departed in [true, false] {
        let network = Network::new();
        let dir = TempDir::new().unwrap();
        let start_ann = || builder("ann", &network).data_dir(dir.path()).start();
        let ann = start_ann().await.unwrap();
        let bob = builder("bob", &network).seeds(["ann"]).start().await.unwrap();
        ann.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
        bob.joined().await.unwrap();
        if has_peer_departed {
            bob.leave().await.unwrap();
        } else {
            bob.stop().await;
        }
        ann.stop().await;

        let ann = start_ann().await.unwrap();
        assert_eq!(timeout(MINUTE, ann.joined()).await.is_ok(), has_peer_departed);
        if !has_peer_departed {
            ann.remove("bob").await.unwrap();
            ann.joined().await.unwrap();
        }
        ann.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_without_seeds_that_restarts_at_once_joins_with_all_its_state() {
    let network = Network::new();
    let machines = ["ann", "bob", "cid"].map(|name| (name, TempDir::new().unwrap()));
    let mut nodes = Vec::new();
    for (name, dir) in &machines {
        let node = builder(name, &network).data_dir(dir.path()).set("color", "green").start().await.unwrap();
        node.join(["ann"]).await.unwrap();
        nodes.push(node);
    }
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 3).await.unwrap();
    }
    for node in nodes.drain(..) {
        node.stop_for_restart().await.unwrap();
    }

    for (name, dir) in &machines {
        let node = builder(name, &network).data_dir(dir.path()).start().await.unwrap();
        assert!(!node.status().await.unwrap().joined);
        nodes.push(node);
    }
    for node in &nodes {
        timeout(Duration::from_secs(8), node.joined()).await.unwrap().unwrap();
        for (owner, _) in &machines {
            assert!(node.get(owner, "color").await.unwrap().is_some());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn remembered_member_is_missing_until_it_is_forgotten() {
    let network = Network::new();
    let dir = TempDir::new().unwrap();
    let bob = builder("bob", &network).seeds(["ann", "cid"]).data_dir(dir.path()).forget_after(10 * MINUTE);
    let ann = builder("ann", &network).start().await.unwrap();
    let first_run = bob.clone().start().await.unwrap();
    first_run.joined().await.unwrap();
    first_run.stop_for_restart().await.unwrap();
    ann.stop().await;

    let _cid = builder("cid", &network).start().await.unwrap();
    let bob = bob.rng_seed(1).start().await.unwrap();
    tokio::time::sleep(9 * MINUTE).await;
    assert_eq!(bob.missing_members().await.unwrap(), [ann.name().clone()]);
    tokio::time::sleep(2 * MINUTE).await;
    assert!(bob.missing_members().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_node_learns_of_missing_members_when_it_joins() {
    let network = Network::new();
    let dirs = TempDir::new().unwrap();
    let diskless = |name| builder(name, &network).seeds(["ann", "bob"]);
    let on_disk = |name| diskless(name).data_dir(dirs.path().join(name));
    let ann = on_disk("ann").start().await.unwrap();
    let bob = on_disk("bob").start().await.unwrap();
    tokio::time::sleep(MINUTE).await;
    bob.stop().await;
    ann.stop().await;

    // The first new node takes part in the cold start, and the second joins a running cluster.
    let ann = on_disk("ann").rng_seed(1).start().await.unwrap();
    let mut new_nodes = Vec::new();
    for builder in [diskless("cid"), on_disk("dan")] {
        let node = builder.start().await.unwrap();
        node.joined().await.unwrap();
        assert_eq!(node.missing_members().await.unwrap(), [bob.name().clone()], "{}", node.name());
        new_nodes.push(node);
        tokio::time::sleep(MINUTE).await;
    }

    ann.remove("bob").await.unwrap();
    tokio::time::sleep(MINUTE).await;
    let eve = diskless("eve").start().await.unwrap();
    eve.joined().await.unwrap();
    assert!(eve.missing_members().await.unwrap().is_empty());

    let _bob = on_disk("bob").rng_seed(2).start().await.unwrap();
    tokio::time::sleep(MINUTE).await;
    for node in new_nodes {
        assert!(node.missing_members().await.unwrap().is_empty());
    }
}

/// Runs `seed`, `ann` and `bob` for a minute, and stops them. Only `ann` has a data directory.
async fn run_and_stop_cluster(network: &Network, dir: &TempDir) {
    let joiner = |name| builder(name, network).seeds(["seed"]);
    let seed = builder("seed", network).start().await.unwrap();
    let ann = joiner("ann").data_dir(dir.path()).start().await.unwrap();
    let bob = joiner("bob").start().await.unwrap();
    tokio::time::sleep(MINUTE).await;
    for node in [&seed, &ann, &bob] {
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn diskless_founder_learns_of_missing_members_but_only_from_live_peers() {
    let network = Network::new();
    let dir = TempDir::new().unwrap();
    let joiner = |name| builder(name, &network).seeds(["seed"]);
    run_and_stop_cluster(&network, &dir).await;

    let seed = builder("seed", &network).rng_seed(1).start().await.unwrap();
    tokio::time::sleep(MINUTE).await;
    let ann = joiner("ann").data_dir(dir.path()).rng_seed(2).start().await.unwrap();
    tokio::time::sleep(MINUTE).await;
    assert_eq!(seed.missing_members().await.unwrap(), ["bob"]);

    ann.stop().await;
    seed.remove("bob").await.unwrap();
    tokio::time::sleep(MINUTE).await;
    let cid = joiner("cid").start().await.unwrap();
    cid.joined().await.unwrap();
    for node in [seed, cid] {
        assert!(node.missing_members().await.unwrap().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn new_node_learns_of_missing_members_when_their_only_witness_recovers() {
    let network = Network::new();
    let dir = TempDir::new().unwrap();
    let joiner = |name| builder(name, &network).seeds(["seed"]);
    run_and_stop_cluster(&network, &dir).await;

    let _seed = builder("seed", &network).rng_seed(1).start().await.unwrap();
    let _ann = joiner("ann").data_dir(dir.path()).rng_seed(2).start().await.unwrap();
    tokio::time::sleep(MINUTE).await;
    network.cut(["ann"], ["seed", "dan"]);
    tokio::time::sleep(MINUTE).await;
    let dan = joiner("dan").start().await.unwrap();
    dan.joined().await.unwrap();
    network.heal();
    tokio::time::sleep(MINUTE).await;
    assert_eq!(dan.missing_members().await.unwrap(), ["bob"]);
}

#[tokio::test(start_paused = true)]
async fn member_that_left_in_the_same_shutdown_is_missing_but_delays_no_start() {
    let network = Network::new();
    let dirs = TempDir::new().unwrap();
    let on_disk = |name| builder(name, &network).data_dir(dirs.path().join(name));
    let ann = on_disk("ann").start().await.unwrap();
    let retired = on_disk("retired").seeds(["ann"]).start().await.unwrap();
    let diskless = builder("diskless", &network).seeds(["ann"]).start().await.unwrap();
    let worker = on_disk("worker").remember_peers(false).seeds(["ann"]).start().await.unwrap();
    let bob = on_disk("bob").seeds(["ann"]).start().await.unwrap();
    tokio::time::sleep(MINUTE).await;
    retired.leave().await.unwrap();
    tokio::time::sleep(11 * MINUTE).await;
    for node in [&diskless, &worker, &bob, &ann] {
        node.leave().await.unwrap();
        tokio::time::sleep(MINUTE).await;
    }

    for _ in 0..2 {
        let ann = on_disk("ann").start().await.unwrap();
        assert!(ann.status().await.unwrap().joined);
        tokio::time::sleep(MINUTE).await;
        assert_eq!(ann.missing_members().await.unwrap(), [bob.name().clone()]);
        ann.leave().await.unwrap();
    }
    let ann = on_disk("ann").start().await.unwrap();
    ann.remove("bob").await.unwrap();
    ann.stop().await;
    assert!(on_disk("ann").start().await.unwrap().missing_members().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn member_that_a_long_running_peer_does_not_know_is_not_missing() {
    let network = Network::new();
    let dir = TempDir::new().unwrap();
    let node = |name| builder(name, &network).seeds(["ann"]).forget_after(MINUTE);
    let _ann = node("ann").start().await.unwrap();
    let _contact = node("contact").start().await.unwrap();
    let worker = node("worker").start().await.unwrap();
    let bob = node("bob").data_dir(dir.path()).start().await.unwrap();
    tokio::time::sleep(MINUTE).await;
    bob.stop_for_restart().await.unwrap();
    worker.stop().await;
    tokio::time::sleep(4 * MINUTE).await;

    let bob = node("bob").data_dir(dir.path()).rng_seed(1).start().await.unwrap();
    tokio::time::sleep(MINUTE / 10).await;
    assert!(bob.missing_members().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_subscriber_skips_the_old_messages_of_a_crashed_publisher() {
    let network = Network::new();
    let dir = TempDir::new().unwrap();
    let ann = builder("ann", &network).start().await.unwrap();
    let publisher = builder("bob", &network).seeds(["ann"]).data_dir(dir.path());
    let bob = publisher.clone().start().await.unwrap();
    bob.publish("news", "old").await.unwrap();
    // This write also saves the message.
    bob.set("color", "green").await.unwrap();
    bob.stop().await;
    let bob = publisher.rng_seed(1).start().await.unwrap();
    tokio::time::sleep(MINUTE / 3).await;

    let fresh = ann.subscribe("news").await.unwrap();
    let recent = ann.subscribe_since("news", MINUTE / 6).await.unwrap();
    let replaying = ann.subscribe_since("news", MINUTE).await.unwrap();
    bob.publish("news", "new").await.unwrap();
    for (mut subscription, expected) in [(fresh, "new"), (recent, "new"), (replaying, "old")] {
        let Some(Delivery::Message(message)) = subscription.next().await else { panic!("no message") };
        assert_eq!(message.value.as_str(), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn busy_subscriber_gets_a_gap_for_the_first_messages_of_a_vanished_publisher() {
    for restarts in [true, false] {
        let network = Network::new();
        let ann = builder("ann", &network).start().await.unwrap();
        let mut subscription = ann.subscribe("news").await.unwrap();
        let publisher = builder("bob", &network).seeds(["ann"]);
        let mut bob = publisher.clone().start().await.unwrap();
        bob.publish("news", "1").await.unwrap();
        tokio::time::sleep(MINUTE / 20).await;
        bob.leave().await.unwrap();
        if restarts {
            bob = publisher.rng_seed(1).start().await.unwrap();
            bob.publish("news", "2").await.unwrap();
        } else {
            ann.remove("bob").await.unwrap();
        }
        tokio::time::sleep(MINUTE / 20).await;
        let delivery = timeout(MINUTE, subscription.next()).await;
        assert!(matches!(delivery, Ok(Some(Delivery::Gap(_)))), "{delivery:?}");
    }
}
