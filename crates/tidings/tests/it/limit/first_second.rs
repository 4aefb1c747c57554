//! The first second of a limit that no node has used before.

use std::time::Duration;

use tidings::{Network, NetworkFaults, Node, RateLimit};
use tokio::time::sleep;

const LIMIT: u32 = 500;

/// A cluster whose nodes all know each other, and whose datagrams take `delay`.
async fn cluster(size: usize, delay: Duration) -> Vec<Node> {
    let network = Network::new();
    let mut nodes = Vec::new();
    for number in 0..size {
        let builder = Node::builder(format!("node-{number}")).network(&network).seeds(["node-0"]);
        nodes.push(builder.start().await.unwrap());
    }
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|live| live.len() == size).await.unwrap();
        node.inject_faults(&NetworkFaults::default().delay(delay)).await.unwrap();
    }
    // The clock is virtual. This lets the rumors about the joins die down.
    sleep(Duration::from_secs(10)).await;
    nodes
}

/// A node that creates the limit in the millisecond `from`, and then gets `demand` requests a second.
#[derive(Clone, Copy)]
struct User {
    from: u32,
    demand: u32,
}

/// Runs for three seconds. Returns how many requests all nodes admitted in the first second, after checking the bound for
/// every second.
async fn first_second(nodes: &[Node], name: &str, rate: u32, users: &[User]) -> usize {
    let mut limits: Vec<Option<RateLimit>> = vec![None; users.len()];
    let mut admitted = vec![0; 3_000];
    for (step, admitted) in (0..).zip(&mut admitted) {
        for ((node, user), limit) in nodes.iter().zip(users).zip(&mut limits) {
            if step == user.from {
                *limit = Some(node.rate_limit(name, rate.into()).await.unwrap());
            }
            let Some(limit) = limit else { continue };
            let requests = (step + 1) * user.demand / 1_000 - step * user.demand / 1_000;
            *admitted += (0..requests).filter(|_| limit.try_acquire(1).is_ok()).count();
        }
        sleep(Duration::from_millis(1)).await;
    }
    let busiest: usize = admitted.windows(1_000).map(|second| second.iter().sum()).max().unwrap();
    assert!(busiest <= rate as usize * 105 / 100 + users.len(), "{name}: {busiest} in one second");
    admitted[..1_000].iter().sum()
}

#[tokio::test(start_paused = true)]
async fn nodes_that_create_a_limit_together_can_use_it_at_once() {
    let nodes = cluster(4, Duration::from_millis(1)).await;
    for apart in [0, 10, 40] {
        let users = [0, 1, 2, 3].map(|node| User { from: node * apart, demand: 250 });
        let admitted = first_second(&nodes, &format!("{apart} ms apart"), LIMIT, &users).await;
        assert!(admitted >= 440, "{apart} ms apart: {admitted} of {LIMIT}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_demand_at_one_node_is_admitted() {
    let nodes = cluster(4, Duration::from_millis(1)).await;
    let users = [20, 0, 0, 0].map(|demand| User { from: 0, demand });
    assert_eq!(first_second(&nodes, "all create it", 100, &users).await, 20);
    assert_eq!(first_second(&nodes, "one creates it", 100, &users[..1]).await, 20);
}

#[tokio::test(start_paused = true)]
async fn a_large_demand_at_one_node_is_mostly_admitted() {
    let nodes = cluster(4, Duration::from_millis(1)).await;
    let users = [400, 0, 0, 0].map(|demand| User { from: 0, demand });
    let admitted = first_second(&nodes, "all create it", LIMIT, &users).await;
    assert!(admitted >= 280, "{admitted} of 400");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_do_not_use_a_limit_do_not_hold_it_back() {
    let nodes = cluster(16, Duration::from_millis(1)).await;
    for (name, users) in [("one", 1), ("two", 2), ("five", 5)] {
        let users = vec![User { from: 0, demand: 1_000 }; users];
        let admitted = first_second(&nodes, name, LIMIT, &users).await;
        assert!(admitted >= 330, "{name}: {admitted} of {LIMIT}");
    }
}

/// Nodes create the limit just before, while and after the first one takes what nobody else has.
#[tokio::test(start_paused = true)]
async fn the_bound_holds_whenever_the_other_nodes_create_the_limit() {
    for delay in [1, 60] {
        let nodes = cluster(4, Duration::from_millis(delay)).await;
        for from in (0..1_400).step_by(70) {
            for others in [1, 3] {
                let mut users = vec![User { from: 0, demand: 1_000 }];
                users.extend(vec![User { from, demand: 1_000 }; others]);
                let name = format!("{others} more after {from} ms with a delay of {delay} ms");
                first_second(&nodes, &name, LIMIT, &users).await;
            }
        }
    }
}

/// The first node is idle, so it gives its share away while the others start.
#[tokio::test(start_paused = true)]
async fn the_bound_holds_while_shares_change_hands() {
    let nodes = cluster(5, Duration::from_millis(1)).await;
    for from in (496..700).step_by(31) {
        let users = [(0, 0), (from / 2, 1_000), (from, 1_000)].map(|(from, demand)| User { from, demand });
        first_second(&nodes, &format!("the last after {from} ms"), LIMIT, &users).await;
    }
}
