//! Strict rate limits, which also hold during a partition.

use std::ops::Range;
use std::time::Duration;

use tidings::Node;
use tidings::rate_limit::RateLimit;
use tidings::testing::Network;
use tidings_core::Rng;
use tokio::time::sleep;

use super::{RATE_LIMIT_PER_SECOND, count_admitted_requests, start_nodes_with_limit};
use crate::sample::sampled_test;

#[tokio::test(start_paused = true)]
async fn strict_limit_holds_if_it_is_created_during_a_partition() {
    // The first delay ends before any node has noticed the partition.
    for delay in [Duration::from_millis(100), Duration::from_secs(30)] {
        let network = Network::new();
        let mut nodes = start_nodes_with_limit::<4>(&network).await;
        sleep(Duration::from_secs(10)).await;
        network.cut(["node-0", "node-1"], ["node-2", "node-3"]);
        sleep(delay).await;
        for (node, limit) in &mut nodes[..3] {
            *limit = node
                .rate_limit("new", RATE_LIMIT_PER_SECOND)
                .await
                .unwrap()
                .with_burst(super::SMALL_BURST)
                .strict();
        }
        let (admitted, peak_per_second) = count_admitted_requests(&nodes, [1_000, 10, 1_000, 0], 20).await;
        assert!(peak_per_second <= 424, "{peak_per_second} in a second");
        // Node 2 also takes the part of node 3, which is within reach and does not use the limit.
        assert!(admitted[2] > 15 * 200, "{admitted:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn strict_limit_holds_if_a_partition_begins_while_capacity_is_free() {
    for (has_user_left, delay_ms) in [(false, 100), (false, 1_200), (true, 100), (true, 900)] {
        let network = Network::new();
        let mut nodes = start_nodes_with_limit::<4>(&network).await;
        sleep(Duration::from_secs(10)).await;
        // The share of node 3 is free because that node either leaves, or never uses the limit.
        for (node, limit) in &mut nodes[..3 + usize::from(has_user_left)] {
            *limit = node
                .rate_limit("new", RATE_LIMIT_PER_SECOND)
                .await
                .unwrap()
                .with_burst(super::SMALL_BURST)
                .strict();
        }
        if has_user_left {
            sleep(Duration::from_secs(10)).await;
            nodes[3].0.leave().await.unwrap();
        }
        sleep(Duration::from_millis(delay_ms)).await;
        network.cut(["node-0", "node-1"], ["node-2", "node-3"]);
        let (_, peak_per_second) = count_admitted_requests(&nodes, [1_000, 10, 1_000, 0], 20).await;
        assert!(peak_per_second <= 424, "{peak_per_second} in a second: {has_user_left}, {delay_ms} ms");

        network.heal();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(total_share(&nodes[..3]).round(), RATE_LIMIT_PER_SECOND, "{has_user_left}, {delay_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn strict_limit_leaves_a_share_for_a_missing_member() {
    let network = Network::new();
    let dir = tempfile::tempdir().unwrap();
    let builder = |name| Node::builder(name).network(&network).seeds(["ann", "cid"]);
    let ann = builder("ann").data_dir(dir.path()).start().await.unwrap();
    let bob = builder("bob").start().await.unwrap();
    sleep(Duration::from_secs(30)).await;
    bob.stop().await;
    ann.stop().await;

    let ann = builder("ann").data_dir(dir.path()).rng_seed(1).start().await.unwrap();
    let _cid = builder("cid").start().await.unwrap();
    let limit = ann.rate_limit("api", 300.0).await.unwrap().with_burst(super::SMALL_BURST).strict();
    sleep(Duration::from_secs(30)).await;
    assert_eq!(limit.share().round(), 200.0);
    ann.remove("bob").await.unwrap();
    sleep(Duration::from_secs(10)).await;
    assert_eq!(limit.share().round(), 300.0);
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_partition_can_raise_a_strict_limit() {
    let network = Network::new();
    let nodes = start_nodes_with_limit::<4>(&network).await.map(|(node, limit)| (node, limit.strict()));
    sleep(Duration::from_secs(10)).await;
    network.cut(["node-0"], ["node-1", "node-2", "node-3"]);
    sleep(Duration::from_secs(30)).await;
    for (node, _) in &nodes {
        node.rate_limit("api", 800.0).await.unwrap();
    }
    sleep(Duration::from_secs(30)).await;
    assert_eq!(nodes.each_ref().map(|(_, limit)| limit.share().round()), [200.0; 4]);
}

#[tokio::test(start_paused = true)]
async fn new_user_of_a_strict_limit_does_not_take_what_the_other_side_has_taken() {
    for delay_ms in (0..4_000).step_by(250) {
        let network = Network::new();
        let [(ann, _), (bob, _)] = start_nodes_with_limit(&network).await;
        sleep(Duration::from_secs(10)).await;
        let early = ann
            .rate_limit("new", RATE_LIMIT_PER_SECOND)
            .await
            .unwrap()
            .with_burst(super::SMALL_BURST)
            .strict();
        sleep(Duration::from_millis(delay_ms)).await;
        network.cut(["node-0"], ["node-1"]);
        sleep(Duration::from_secs(30)).await;
        let late = bob
            .rate_limit("new", RATE_LIMIT_PER_SECOND)
            .await
            .unwrap()
            .with_burst(super::SMALL_BURST)
            .strict();
        sleep(Duration::from_secs(30)).await;
        let total_share = early.share() + late.share();
        assert!((200.0..=400.0).contains(&total_share), "{early:?} and {late:?} after {delay_ms} ms");
    }
}

/// Sends each user its demand for `tenths` of a second, and checks that the shares stay within `rate`.
async fn assert_shares_stay_within(rate: f64, users: &[(RateLimit, u32)], tenths: usize, seed: u64) {
    for _ in 0..tenths {
        for (limit, demand) in users {
            let _ = limit.try_acquire(demand / 10);
        }
        sleep(Duration::from_millis(100)).await;
        let total_share: f64 = users.iter().map(|(limit, _)| limit.share()).sum();
        assert!(total_share <= 1.005 * rate, "seed {seed}: {users:?} exceed {rate}");
    }
}

async fn strict_limit_holds_through_random_changes_around_a_partition(seeds: Range<u64>) {
    // In seed 93, a claim is pending when the partition heals. In seed 246, a transfer arrives only then.
    for seed in seeds.chain([93, 246]) {
        let mut rng = Rng::new(seed);
        let network = Network::new();
        let mut unused_nodes = start_nodes_with_limit::<6>(&network).await.map(|(node, _)| node).to_vec();
        sleep(Duration::from_secs(10)).await;
        let mut names: Vec<_> = unused_nodes.iter().map(|node| node.name().to_string()).collect();
        rng.shuffle(&mut names);
        let mut rate = RATE_LIMIT_PER_SECOND;
        let mut nodes: Vec<Node> = Vec::new();
        let mut users = Vec::new();
        let partition_step = rng.random_below(6);
        for step in 0..9 {
            match rng.random_below(4) {
                0 => {
                    rate *= 1.5;
                    for node in &nodes {
                        node.rate_limit("new", rate).await.unwrap();
                    }
                }
                1 if nodes.len() > 1 => {
                    drop(users.remove(0));
                    nodes.remove(0).leave().await.unwrap();
                }
                _ => {
                    let Some(node) = unused_nodes.pop() else { continue };
                    let demand = *rng.pick(&[0, 50, 2_000]).unwrap();
                    users.push((
                        node.rate_limit("new", rate).await.unwrap().with_burst(super::SMALL_BURST).strict(),
                        demand,
                    ));
                    nodes.push(node);
                }
            }
            if step == partition_step {
                assert_shares_stay_within(rate, &users, rng.random_below(30), seed).await;
                // The two cuts leave two or three sides.
                for _ in 0..2 {
                    let (left, right) = names.split_at(1 + rng.random_below(names.len() - 1));
                    network.cut(left.iter().map(String::as_str), right.iter().map(String::as_str));
                }
            }
            assert_shares_stay_within(rate, &users, rng.random_below(80), seed).await;
        }
        network.heal();
        assert_shares_stay_within(rate, &users, 300, seed).await;
    }
}

sampled_test!(strict_limit_holds_through_random_changes_around_a_partition, small: 0..2, full: 0..10);

fn total_share(nodes: &[(Node, RateLimit)]) -> f64 {
    nodes.iter().map(|(_, limit)| limit.share()).sum()
}

#[tokio::test(start_paused = true)]
async fn sides_that_created_a_strict_limit_apart_can_lower_it() {
    let network = Network::new();
    let mut nodes = start_nodes_with_limit::<2>(&network).await;
    sleep(Duration::from_secs(10)).await;
    network.cut(["node-0"], ["node-1"]);
    for rate in [400.0, 200.0] {
        for (node, limit) in &mut nodes {
            *limit = node.rate_limit("new", rate).await.unwrap().with_burst(super::SMALL_BURST).strict();
        }
        sleep(Duration::from_secs(20)).await;
        assert_eq!(total_share(&nodes).round(), rate);
    }
}

#[tokio::test(start_paused = true)]
async fn gossip_settles_if_an_unreachable_node_holds_more_than_a_lowered_limit() {
    let nodes =
        start_nodes_with_limit::<2>(&Network::new()).await.map(|(node, limit)| (node, limit.strict()));
    let [(ann, _), (bob, _)] = &nodes;
    sleep(Duration::from_secs(10)).await;
    bob.stop().await;
    ann.rate_limit("api", 1.0).await.unwrap();
    sleep(Duration::from_secs(30)).await;
    let ledger = ann.get("node-0", "limit/api").await.unwrap();
    sleep(Duration::from_secs(30)).await;
    assert_eq!(ann.get("node-0", "limit/api").await.unwrap(), ledger);
}

#[tokio::test(start_paused = true)]
async fn pause_at_the_start_of_a_partition_strands_at_most_half_of_a_strict_limit() {
    let network = Network::new();
    let nodes = start_nodes_with_limit::<2>(&network).await.map(|(node, limit)| (node, limit.strict()));
    count_admitted_requests(&nodes, [400, 400], 10).await;
    network.cut(["node-0"], ["node-1"]);
    sleep(Duration::from_secs(30)).await;
    assert_eq!(total_share(&nodes).round(), 200.0);

    network.heal();
    sleep(Duration::from_secs(30)).await;
    count_admitted_requests(&nodes, [1_000, 0], 3).await;
    assert!(nodes[0].1.share() > 380.0, "{nodes:?}");
}

#[tokio::test(start_paused = true)]
async fn strict_limit_fills_within_seconds_in_a_large_cluster() {
    let network = Network::new();
    let mut nodes = Vec::new();
    for index in 0..40 {
        nodes.push(
            Node::builder(format!("node-{index}")).network(&network).seeds(["node-0"]).start().await.unwrap(),
        );
    }
    sleep(Duration::from_secs(10)).await;
    let limit = nodes[0]
        .rate_limit("api", RATE_LIMIT_PER_SECOND)
        .await
        .unwrap()
        .with_burst(super::SMALL_BURST)
        .strict();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(limit.share(), RATE_LIMIT_PER_SECOND);
}
