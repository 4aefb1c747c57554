//! Tests of how much a new rate limit admits in its first second, before any node has used it.

use std::time::Duration;

use tidings::Node;
use tidings::rate_limit::RateLimit;
use tidings::testing::{Network, NetworkFaults};
use tokio::time::sleep;

const RATE_LIMIT_PER_SECOND: u32 = 500;

/// Starts `size` nodes that all know each other, and whose datagrams are delayed by `delay`.
async fn start_cluster(size: usize, delay: Duration) -> Vec<Node> {
    let network = Network::new();
    let mut nodes = Vec::new();
    for index in 0..size {
        let builder = Node::builder(format!("node-{index}")).network(&network).seeds(["node-0"]);
        nodes.push(builder.start().await.unwrap());
    }
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|live_nodes| live_nodes.len() == size).await.unwrap();
        node.inject_faults(&NetworkFaults::default().delay(delay)).await.unwrap();
    }
    // This lets the rumors about the joins die down. It takes no real time, because the clock is paused.
    sleep(Duration::from_secs(10)).await;
    nodes
}

/// The workload of one node: when it creates its handle to the shared rate limit, and how many requests it
/// receives from then on.
#[derive(Clone, Copy)]
struct NodeWorkload {
    limit_created_at_ms: u32,
    requests_per_second: u32,
}

/// Runs each workload in `users` on the corresponding node for three seconds. Asserts that the requests
/// admitted in any one second exceed `rate` by at most 5 % plus one request per workload. Returns how many
/// requests all nodes together admitted in the first second.
async fn count_admitted_in_first_second(
    nodes: &[Node],
    name: &str,
    rate: u32,
    users: &[NodeWorkload],
) -> usize {
    let mut limits: Vec<Option<RateLimit>> = vec![None; users.len()];
    let mut admitted_per_ms = vec![0; 3_000];
    for (elapsed_ms, admitted) in (0..).zip(&mut admitted_per_ms) {
        for ((node, user), limit) in nodes.iter().zip(users).zip(&mut limits) {
            if elapsed_ms == user.limit_created_at_ms {
                *limit =
                    Some(node.rate_limit(name, rate.into()).await.unwrap().with_burst(super::SMALL_BURST));
            }
            let Some(limit) = limit else { continue };
            let requests = (elapsed_ms + 1) * user.requests_per_second / 1_000
                - elapsed_ms * user.requests_per_second / 1_000;
            *admitted += (0..requests).filter(|_| limit.try_acquire(1).is_ok()).count();
        }
        sleep(Duration::from_millis(1)).await;
    }
    let peak_per_second: usize =
        admitted_per_ms.windows(1_000).map(|window| window.iter().sum()).max().unwrap();
    assert!(
        peak_per_second <= rate as usize * 105 / 100 + users.len(),
        "{name}: {peak_per_second} in one second"
    );
    admitted_per_ms[..1_000].iter().sum()
}

#[tokio::test(start_paused = true)]
async fn a_simultaneously_created_limit_admits_requests_immediately() {
    let nodes = start_cluster(4, Duration::from_millis(1)).await;
    for stagger_ms in [0, 10, 40] {
        let users = [0, 1, 2, 3]
            .map(|index| NodeWorkload { limit_created_at_ms: index * stagger_ms, requests_per_second: 250 });
        let admitted = count_admitted_in_first_second(
            &nodes,
            &format!("{stagger_ms} ms apart"),
            RATE_LIMIT_PER_SECOND,
            &users,
        )
        .await;
        assert!(admitted >= 440, "{stagger_ms} ms apart: {admitted} of {RATE_LIMIT_PER_SECOND}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_low_request_rate_at_one_node_is_admitted() {
    let nodes = start_cluster(4, Duration::from_millis(1)).await;
    let users =
        [20, 0, 0, 0].map(|demand| NodeWorkload { limit_created_at_ms: 0, requests_per_second: demand });
    assert_eq!(count_admitted_in_first_second(&nodes, "all create it", 100, &users).await, 20);
    assert_eq!(count_admitted_in_first_second(&nodes, "one creates it", 100, &users[..1]).await, 20);
}

#[tokio::test(start_paused = true)]
async fn a_high_request_rate_at_one_node_is_mostly_admitted() {
    let nodes = start_cluster(4, Duration::from_millis(1)).await;
    let users =
        [400, 0, 0, 0].map(|demand| NodeWorkload { limit_created_at_ms: 0, requests_per_second: demand });
    let admitted =
        count_admitted_in_first_second(&nodes, "all create it", RATE_LIMIT_PER_SECOND, &users).await;
    assert!(admitted >= 280, "{admitted} of 400");
}

#[tokio::test(start_paused = true)]
async fn nodes_without_the_limit_reserve_no_share() {
    let nodes = start_cluster(16, Duration::from_millis(1)).await;
    for (name, user_count) in [("one", 1), ("two", 2), ("five", 5)] {
        let users = vec![NodeWorkload { limit_created_at_ms: 0, requests_per_second: 1_000 }; user_count];
        let admitted = count_admitted_in_first_second(&nodes, name, RATE_LIMIT_PER_SECOND, &users).await;
        assert!(admitted >= 330, "{name}: {admitted} of {RATE_LIMIT_PER_SECOND}");
    }
}

/// The first node to create a rate limit soon takes over the shares of the nodes that do not use it. The
/// limit must hold whether those nodes create it just before, during or after that takeover.
#[tokio::test(start_paused = true)]
async fn staggered_creation_does_not_exceed_the_rate_limit() {
    for delay_ms in [1, 60] {
        let nodes = start_cluster(4, Duration::from_millis(delay_ms)).await;
        for start_ms in (0..1_400).step_by(70) {
            for other_count in [1, 3] {
                let mut users = vec![NodeWorkload { limit_created_at_ms: 0, requests_per_second: 1_000 }];
                users.extend(vec![
                    NodeWorkload { limit_created_at_ms: start_ms, requests_per_second: 1_000 };
                    other_count
                ]);
                let name = format!("{other_count} more after {start_ms} ms with a delay of {delay_ms} ms");
                count_admitted_in_first_second(&nodes, &name, RATE_LIMIT_PER_SECOND, &users).await;
            }
        }
    }
}

/// The first node gets no requests, so it gives away its share of the rate limit while the other nodes start
/// to use the limit.
#[tokio::test(start_paused = true)]
async fn the_limit_is_never_exceeded_while_shares_are_transferred() {
    let nodes = start_cluster(5, Duration::from_millis(1)).await;
    for start_ms in (496..700).step_by(31) {
        let users = [(0, 0), (start_ms / 2, 1_000), (start_ms, 1_000)].map(|(start_ms, demand)| {
            NodeWorkload { limit_created_at_ms: start_ms, requests_per_second: demand }
        });
        count_admitted_in_first_second(
            &nodes,
            &format!("the last after {start_ms} ms"),
            RATE_LIMIT_PER_SECOND,
            &users,
        )
        .await;
    }
}
