//! Histories that seeds rarely generate, with expectations beyond the checker's.

use crate::cluster::Cluster;
use crate::history::Step::{Count, Crash, Found, Leave, LoseDisk, Start, Unplug, Wait, Write};
use crate::history::{History, NodeSpec, Step};

const SETTLE: Step = Wait { millis: 25_000 };

/// Runs `steps` on `node_count` machines without disks, of which the first `seed_count` are seeds.
async fn run(node_count: u8, seed_count: usize, steps: &[Step]) -> Cluster {
    run_with_disks(false, node_count, seed_count, steps).await
}

async fn run_with_disks(has_disk: bool, node_count: u8, seed_count: usize, steps: &[Step]) -> Cluster {
    let nodes = (1..=node_count).map(|machine| NodeSpec { machine, has_disk }).collect();
    let mut cluster = Cluster::new(&History { nodes, seed_count, delay_millis: 1, steps: Vec::new() });
    cluster.run(steps).await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn declared_founder_ends_its_followers_wait_for_silent_seeds() {
    let cluster = run(3, 3, &[Start(0), Found(0), Start(1), Wait { millis: 3_000 }]).await;
    assert!(cluster.answers(1).await.keys.is_some());
}

#[tokio::test(start_paused = true)]
async fn only_holder_that_has_left_without_a_disk_is_not_awaited() {
    let network = tidings::testing::Network::new();
    let builder = |name| tidings::Node::builder(name).network(&network).seeds(["relay"]);
    let _relay = builder("relay").start().await.unwrap();
    let holder = builder("holder").shared_keys(true).start().await.unwrap();
    holder.shared().unwrap().set("color", "red").await.unwrap();
    holder.leave().await.unwrap();
    let successor = builder("successor").shared_keys(true).start().await.unwrap();
    assert_eq!(successor.shared().unwrap().get("color").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn quick_rolling_restart_without_disks_loses_no_count() {
    let mut steps =
        vec![Start(0), Start(1), Start(2), SETTLE, Write(0), Count { node: 0, counters: 20_000 }, SETTLE];
    for node in 0..3 {
        steps.extend([Leave(node), Start(node), Wait { millis: 3_000 }]);
    }
    let mut cluster = run(3, 3, &steps).await;
    for _ in 0..100 {
        cluster.run(&[Wait { millis: 200 }]).await.unwrap();
        for node in 0..3 {
            assert!(cluster.answers(node).await.counts.is_none_or(|counts| counts.len() == 8));
        }
    }
    cluster.heal().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restarted_node_waits_for_a_long_takeover() {
    let steps =
        [Start(0), Start(1), SETTLE, Count { node: 1, counters: 6_000 }, SETTLE, Crash(1), Start(1), SETTLE];
    assert_eq!(run(2, 1, &steps).await.answers(1).await.counts.map(|counts| counts.len()), Some(8));
}

#[tokio::test(start_paused = true)]
async fn seed_without_its_disk_searches_again_after_a_second_restart() {
    let steps = [Start(0), Start(1), SETTLE, Crash(0), LoseDisk(0), Start(0), Crash(0), Start(0)];
    let instances = run_with_disks(true, 2, 1, &steps).await.answers(0).await.instances;
    assert!(instances.as_ref().is_none_or(|nodes| nodes.len() == 2), "{instances:?}");
}

#[tokio::test(start_paused = true)]
async fn node_without_its_disk_waits_for_its_counts_after_a_second_restart() {
    let mut steps = vec![Start(0), Start(1), SETTLE, Count { node: 1, counters: 1 }, SETTLE];
    steps.extend([Crash(1), LoseDisk(1), Start(1), Crash(1), Start(1)]);
    let mut cluster = run_with_disks(true, 2, 1, &steps).await;
    for _ in 0..50 {
        assert!(cluster.answers(1).await.counts.is_none_or(|counts| counts.len() == 1));
        cluster.run(&[Wait { millis: 100 }]).await.unwrap();
    }
    cluster.heal().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restarted_nodes_do_not_wait_for_an_outdated_one() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let network = tidings::testing::Network::new();
    let start = |name, dir: &tempfile::TempDir| {
        let builder = tidings::Node::builder(name).network(&network).seeds(["ann", "slow"]);
        builder.shared_keys(true).data_dir(dir.path()).start()
    };
    let (ann, slow) = (start("ann", &dirs[0]).await.unwrap(), start("slow", &dirs[1]).await.unwrap());
    slow.shared().unwrap().ready().await.unwrap();
    ann.shared().unwrap().ready().await.unwrap();
    ann.shared().unwrap().set("color", "red").await.unwrap().confirmed().await.unwrap();
    slow.stop().await;
    for index in 0..8 {
        ann.shared().unwrap().set(&index.to_string(), vec![0; 400_000]).await.unwrap();
    }
    ann.stop().await;
    let (ann, slow) = (start("ann", &dirs[0]).await.unwrap(), start("slow", &dirs[1]).await.unwrap());
    // Each page of the slow node's download takes a round trip.
    let delay = tidings::testing::NetworkFaults::default().delay(std::time::Duration::from_millis(200));
    slow.inject_faults(&delay).await.unwrap();
    ann.shared().unwrap().ready().await.unwrap();
    assert!(slow.shared().unwrap().status().await.unwrap().not_ready.is_some());
}

#[tokio::test(start_paused = true)]
async fn waking_seed_is_awaited_until_its_state_has_arrived() {
    for pause in (12_000..13_000).step_by(100) {
        let network = tidings::testing::Network::new();
        let builder = |name| tidings::Node::builder(name).network(&network).shared_keys(true);
        let old = builder("old").start().await.unwrap();
        old.shared().unwrap().set("color", "red").await.unwrap();
        let guard = old.pause().await.unwrap();
        let mut nodes = Vec::new();
        for name in ["ann", "bob"] {
            nodes.push(builder(name).seeds(["ann", "bob", "old"]).start().await.unwrap());
        }
        tokio::time::sleep(std::time::Duration::from_millis(pause)).await;
        drop(guard);
        let shared = nodes[0].shared().unwrap();
        shared.ready().await.unwrap();
        assert!(shared.get("color").await.unwrap().is_some(), "after {pause} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_its_disk_waits_for_an_announced_takeover() {
    let mut steps = vec![Start(0), Start(1), Start(2), SETTLE, Count { node: 1, counters: 6_000 }, SETTLE];
    steps.extend([Crash(2), Crash(1), LoseDisk(1), Start(1), Wait { millis: 1_000 }, Start(2)]);
    let mut cluster = run_with_disks(true, 3, 1, &steps).await;
    for _ in 0..50 {
        assert!(cluster.answers(2).await.counts.is_none_or(|counts| counts.len() == 8));
        cluster.run(&[Wait { millis: 200 }]).await.unwrap();
    }
    cluster.heal().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rebooted_machine_is_cut_off_as_a_whole() {
    let nodes = [(1, true), (1, false), (2, true)].map(|(machine, has_disk)| NodeSpec { machine, has_disk });
    let mut cluster = Cluster::new(&History { nodes: nodes.to_vec(), seed_count: 3, ..History::default() });
    cluster.run(&[Start(0), Start(1), Start(2), SETTLE, Write(0), SETTLE, Unplug(0)]).await.unwrap();
    for _ in 0..2 {
        cluster.run(&[Crash(0), Crash(1), Start(0), Start(1), SETTLE, Write(1), SETTLE]).await.unwrap();
    }
    for node in 0..2 {
        let answers = cluster.answers(node).await;
        assert!(answers.is_cut_off() && answers.keys.is_some(), "{answers:?}");
        assert_eq!((answers.instances, answers.confirmed_keys.len()), (None, 0));
    }
    cluster.heal().await.unwrap();
}
