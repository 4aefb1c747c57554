//! Tests of cluster-wide rate limits, on an in-memory network with a paused clock.

use std::time::Duration;

use tidings::rate_limit::RateLimit;
use tidings::testing::Network;
use tidings::{Error, Node};
use tokio::time::sleep;

mod burst;
mod expiring_counters;
mod fairness;
mod first_second_admission;
mod strict;

const RATE_LIMIT_PER_SECOND: f64 = 400.0;
/// A burst that keeps the requests of any one second within 5 % of the limit.
const SMALL_BURST: Duration = Duration::from_millis(50);

async fn start_nodes_with_limit<const N: usize>(network: &Network) -> [(Node, RateLimit); N] {
    let mut nodes = Vec::new();
    for index in 0..N {
        let node =
            Node::builder(format!("node-{index}")).network(network).seeds(["node-0"]).start().await.unwrap();
        let limit = node.rate_limit("api", RATE_LIMIT_PER_SECOND).await.unwrap().with_burst(SMALL_BURST);
        nodes.push((node, limit));
    }
    nodes.try_into().expect("there are N")
}

/// Sends `demand[i]` requests per second to node `i` for `seconds`. Returns how many requests each node
/// admitted, and the highest total of all nodes in any one second.
async fn count_admitted_requests<const N: usize>(
    nodes: &[(Node, RateLimit); N],
    demand: [u32; N],
    seconds: usize,
) -> ([usize; N], usize) {
    let mut admitted = [0; N];
    let mut admitted_per_ms = Vec::new();
    for elapsed_ms in 0..1_000 * u32::try_from(seconds).unwrap() {
        sleep(Duration::from_millis(1)).await;
        let admitted_before: usize = admitted.iter().sum();
        for ((admitted, demand), (_, limit)) in admitted.iter_mut().zip(demand).zip(nodes) {
            let arrivals = (elapsed_ms + 1) * demand / 1_000 - elapsed_ms * demand / 1_000;
            *admitted += (0..arrivals).filter(|_| limit.try_acquire(1).is_ok()).count();
        }
        admitted_per_ms.push(admitted.iter().sum::<usize>() - admitted_before);
    }
    let peak_per_second = admitted_per_ms.windows(1_000).map(|window| window.iter().sum()).max();
    (admitted, peak_per_second.unwrap_or(0))
}

#[tokio::test(start_paused = true)]
async fn the_busiest_node_gets_most_of_the_limit() {
    let nodes = start_nodes_with_limit::<4>(&Network::new()).await;
    count_admitted_requests(&nodes, [100, 100, 100, 100], 5).await;
    for busy_index in 0..4 {
        let request_rates = [0, 1, 2, 3].map(|index| if index == busy_index { 1_000 } else { 10 });
        count_admitted_requests(&nodes, request_rates, 1).await;
        let (admitted, peak_per_second) = count_admitted_requests(&nodes, request_rates, 4).await;
        let total_admitted: usize = admitted.iter().sum();
        assert!(total_admitted > 4 * 380, "{admitted:?} of 1600");
        assert!(peak_per_second <= 420 + 4, "{peak_per_second} in a second");
    }
}

#[tokio::test(start_paused = true)]
async fn limit_holds_during_a_partition_until_reserved_shares_expire() {
    let network = Network::new();
    let nodes = start_nodes_with_limit::<4>(&network).await;
    for (index, (_, limit)) in nodes.iter().enumerate() {
        // Nodes 0 and 1 take over the shares of unreachable nodes after 40 seconds, whereas nodes 2 and 3
        // never do.
        let limit = limit.clone();
        let _ = if index < 2 {
            limit.with_unreachable_share_ttl(Duration::from_secs(40))
        } else {
            limit.strict()
        };
    }
    count_admitted_requests(&nodes, [300, 300, 300, 300], 5).await;
    network.cut(["node-0", "node-1"], ["node-2", "node-3"]);
    count_admitted_requests(&nodes, [300, 300, 300, 300], 10).await;
    let (_, peak_per_second) = count_admitted_requests(&nodes, [1_000, 10, 10, 1_000], 5).await;
    assert!(peak_per_second <= 424, "{peak_per_second} in a second");
    let (admitted, peak_per_second) = count_admitted_requests(&nodes, [1_000, 10, 10, 1_000], 20).await;
    assert!(
        peak_per_second <= 424 && admitted.iter().sum::<usize>() > 20 * 380,
        "{peak_per_second} in a second, {admitted:?}"
    );
    count_admitted_requests(&nodes, [1_000, 10, 10, 1_000], 20).await;
    let (admitted, _) = count_admitted_requests(&nodes, [1_000, 10, 10, 1_000], 10).await;
    assert!((3_800..4_200).contains(&(admitted[0] + admitted[1])), "{admitted:?}");
    assert!((1_800..2_200).contains(&(admitted[2] + admitted[3])), "{admitted:?}");
    network.heal();
    count_admitted_requests(&nodes, [1_000, 10, 10, 1_000], 10).await;
    let (_, peak_per_second) = count_admitted_requests(&nodes, [1_000, 10, 10, 1_000], 10).await;
    assert!(peak_per_second <= 424, "{peak_per_second} in a second");
}

#[tokio::test(start_paused = true)]
async fn node_departure_or_dropped_limit_releases_the_share() {
    let nodes = start_nodes_with_limit::<3>(&Network::new()).await;
    count_admitted_requests(&nodes, [300, 300, 300], 5).await;
    let [(ann, ann_limit), (bob, bob_limit), (cid, cid_limit)] = nodes;
    bob.leave().await.unwrap();
    assert_eq!((bob_limit.try_acquire(1), bob_limit.share()), (Err(Duration::from_secs(1)), 0.0));
    drop(cid_limit);
    let remaining = [(ann, ann_limit)];
    count_admitted_requests(&remaining, [1_000], 5).await;
    let ([admitted], _) = count_admitted_requests(&remaining, [1_000], 5).await;
    assert!((1_950..2_050).contains(&admitted), "{admitted} of 2000");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(cid.get("node-2", "limit/api").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn limit_holds_if_each_request_asks_for_it_by_name() {
    let node = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    // The second limit's requests are so rare that it outlives a pause only because it is not replenished yet.
    let cases = [
        ("frequent", 5.0, 100, Duration::from_millis(100), 53..=56),
        ("rare", 0.005, 7, Duration::from_secs(70), 3..=3),
    ];
    for (name, per_second, request_count, pause, expected) in cases {
        let mut admitted = 0;
        for _ in 0..request_count {
            let limit = node.rate_limit(name, per_second).await.unwrap().with_burst(Duration::from_secs(1));
            admitted += u32::from(limit.try_acquire(1).is_ok());
            drop(limit);
            sleep(pause).await;
        }
        assert!(expected.contains(&admitted), "{name}: {admitted}");
    }
    assert_eq!(node.get("ann", "limit/frequent").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn limit_without_a_handle_keeps_its_burst_between_requests() {
    let nodes = start_nodes_with_limit::<2>(&Network::new()).await.map(|(node, _)| node);
    let limit = async || {
        nodes[1].rate_limit("api", RATE_LIMIT_PER_SECOND).await.unwrap().with_burst(Duration::from_secs(1))
    };
    limit().await;
    for _ in 0..3 {
        sleep(Duration::from_secs(20)).await;
        for _ in 0..6 {
            assert_eq!(limit().await.try_acquire(1), Ok(()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_limits_fail_and_the_lowest_configured_rate_wins() {
    let [(ann, ann_limit), (bob, bob_limit)] = start_nodes_with_limit::<2>(&Network::new()).await;
    for (name, rate, expected_message) in [
        ("api", 0.0, "invalid rate limit of 0 requests per second"),
        ("api", -1.0, "-1 requests"),
        ("api", f64::NAN, "NaN requests"),
        ("api", f64::INFINITY, "inf requests"),
        ("", 5.0, "invalid rate limit name \"\""),
        ("a\nb", 5.0, "invalid rate limit name"),
    ] {
        let error = ann.rate_limit(name, rate).await.unwrap_err();
        assert!(matches!(error, Error::Limit(_)) && error.to_string().contains(expected_message), "{error}");
    }
    assert_eq!((ann_limit.try_acquire(0), ann_limit.try_acquire(u32::MAX)), (Ok(()), Err(Duration::MAX)));
    assert_eq!(ann_limit.acquire_timeout(u32::MAX, Duration::from_secs(9)).await, Err(Duration::MAX));
    for _ in 0..40 {
        assert_eq!(ann_limit.acquire_timeout(1, Duration::from_secs(1)).await, Ok(()));
    }
    // When the rates differ, the lower one applies to both nodes, and both warn about it.
    bob.rate_limit("api", 100.0).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!((ann_limit.share() + bob_limit.share() - 100.0).abs() < 1.0, "{ann_limit:?} {bob_limit:?}");
    for node in [&ann, &bob] {
        let warnings = node.status().await.unwrap().warnings;
        assert!(warnings.iter().any(|warning| warning.contains("the lowest rate applies")), "{warnings:?}");
    }
    bob.rate_limit("api", RATE_LIMIT_PER_SECOND).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!(
        (ann_limit.share() + bob_limit.share() - RATE_LIMIT_PER_SECOND).abs() < 4.0,
        "{ann_limit:?} {bob_limit:?}"
    );
    assert_eq!(ann.status().await.unwrap().warnings, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_late_node_with_little_demand_gets_a_share() {
    let network = Network::new();
    let start = async |name: &str| {
        let node = Node::builder(name).network(&network).seeds(["early"]).start().await.unwrap();
        let limit = node.rate_limit("api", 100_000.0).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        (node, limit)
    };
    let nodes = [start("early").await, start("late").await];
    let (admitted, _) = count_admitted_requests(&nodes, [100, 100], 10).await;
    assert_eq!(admitted, [1_000, 1_000]);
}

#[tokio::test(start_paused = true)]
async fn every_idle_newcomer_gets_a_share_beside_a_busy_node() {
    let nodes = start_nodes_with_limit::<5>(&Network::new()).await.map(|(node, _)| node);
    let busy = [(
        nodes[0].clone(),
        nodes[0].rate_limit("new", RATE_LIMIT_PER_SECOND).await.unwrap().with_burst(SMALL_BURST),
    )];
    count_admitted_requests(&busy, [1_000], 5).await;
    let mut limits = Vec::new();
    for node in &nodes[1..] {
        limits.push(node.rate_limit("new", RATE_LIMIT_PER_SECOND).await.unwrap().with_burst(SMALL_BURST));
        count_admitted_requests(&busy, [1_000], 2).await;
        assert!(limits.iter().all(|limit| limit.share() > 0.0), "{limits:?}");
    }
}

/// Whether the published demands add up to exactly the limit depends on the phase of the updates.
#[tokio::test(start_paused = true)]
async fn a_node_that_becomes_idle_gives_up_its_share() {
    for delay_ms in (0..60).step_by(10) {
        let network = Network::new();
        let ann = Node::builder("ann").network(&network).start().await.unwrap();
        let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await.unwrap();
        if delay_ms > 0 {
            sleep(Duration::from_millis(delay_ms)).await;
        }
        let limits =
            [ann.rate_limit("api", 100.0).await.unwrap(), bob.rate_limit("api", 100.0).await.unwrap()];
        for (busy_limits, ticks) in [(&limits[..], 1_500), (&limits[1..], 100)] {
            for _ in 0..ticks {
                for limit in busy_limits {
                    for _ in 0..10 {
                        let _ = limit.try_acquire(1);
                    }
                }
                sleep(Duration::from_millis(10)).await;
            }
        }
        assert!(limits[1].share() > 95.0, "{limits:?} after a delay of {delay_ms} ms");
    }
}
