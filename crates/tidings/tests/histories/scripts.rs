//! Histories that seeds rarely generate, with expectations beyond the checker's.

use crate::cluster::Cluster;
use crate::history::Step::{Count, Crash, Found, Leave, Start, Wait, Write};
use crate::history::{History, NodeSpec, Step};

const SETTLE: Step = Wait { millis: 25_000 };

/// Runs `steps` on `node_count` machines without disks, of which the first `seed_count` are seeds.
async fn run(node_count: u8, seed_count: usize, steps: &[Step]) -> Cluster {
    let nodes = (1..=node_count).map(|machine| NodeSpec { machine, has_disk: false }).collect();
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
