//! A limit that nodes share, on a network and a clock in memory.

use std::time::Duration;

use tidings::{Error, Network, Node, RateLimit};
use tokio::time::sleep;

mod first_second;

const LIMIT: f64 = 400.0;

async fn nodes<const N: usize>(network: &Network) -> [(Node, RateLimit); N] {
    let mut all = Vec::new();
    for number in 0..N {
        let node =
            Node::builder(format!("node-{number}")).network(network).seeds(["node-0"]).start().await.unwrap();
        let limit = node.rate_limit("api", LIMIT).await.unwrap();
        all.push((node, limit));
    }
    all.try_into().expect("there are N")
}

/// Sends so many requests a second to each node. Returns how many each has admitted, and the most that all together admitted
/// in a second.
async fn send<const N: usize>(
    nodes: &[(Node, RateLimit); N],
    demand: [u32; N],
    seconds: usize,
) -> ([usize; N], usize) {
    let mut admitted = [0; N];
    let mut steps = Vec::new();
    for step in 0..1_000 * u32::try_from(seconds).unwrap() {
        sleep(Duration::from_millis(1)).await;
        let before: usize = admitted.iter().sum();
        for ((admitted, demand), (_, limit)) in admitted.iter_mut().zip(demand).zip(nodes) {
            let came = (step + 1) * demand / 1_000 - step * demand / 1_000;
            *admitted += (0..came).filter(|_| limit.try_acquire(1).is_ok()).count();
        }
        steps.push(admitted.iter().sum::<usize>() - before);
    }
    let busiest = steps.windows(1_000).map(|second| second.iter().sum()).max();
    (admitted, busiest.unwrap_or(0))
}

#[tokio::test(start_paused = true)]
async fn shares_follow_the_requests() {
    let nodes = nodes::<4>(&Network::new()).await;
    send(&nodes, [100, 100, 100, 100], 5).await;
    for busy in 0..4 {
        let demand = [0, 1, 2, 3].map(|node| if node == busy { 1_000 } else { 10 });
        send(&nodes, demand, 1).await;
        let (admitted, busiest) = send(&nodes, demand, 4).await;
        let all: usize = admitted.iter().sum();
        assert!(all > 4 * 380, "{admitted:?} of 1600");
        assert!(busiest <= 420 + 4, "{busiest} in a second");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_lets_no_more_through_until_the_time_is_over() {
    let network = Network::new();
    let nodes = nodes::<4>(&network).await;
    for (node, (_, limit)) in nodes.iter().enumerate() {
        // One side gives up the shares of the other one, and that one never does.
        let limit = limit.clone();
        let _ =
            if node < 2 { limit.with_unreachable_share_ttl(Duration::from_secs(40)) } else { limit.strict() };
    }
    send(&nodes, [300, 300, 300, 300], 5).await;
    network.cut(["node-0", "node-1"], ["node-2", "node-3"]);
    send(&nodes, [300, 300, 300, 300], 10).await;
    let (_, busiest) = send(&nodes, [1_000, 10, 10, 1_000], 5).await;
    assert!(busiest <= 424, "{busiest} in a second");
    let (admitted, busiest) = send(&nodes, [1_000, 10, 10, 1_000], 20).await;
    assert!(
        busiest <= 424 && admitted.iter().sum::<usize>() > 20 * 380,
        "{busiest} in a second, {admitted:?}"
    );
    send(&nodes, [1_000, 10, 10, 1_000], 20).await;
    let (admitted, _) = send(&nodes, [1_000, 10, 10, 1_000], 10).await;
    assert!((3_800..4_200).contains(&(admitted[0] + admitted[1])), "{admitted:?}");
    assert!((1_800..2_200).contains(&(admitted[2] + admitted[3])), "{admitted:?}");
    network.heal();
    send(&nodes, [1_000, 10, 10, 1_000], 10).await;
    let (_, busiest) = send(&nodes, [1_000, 10, 10, 1_000], 10).await;
    assert!(busiest <= 424, "{busiest} in a second");
}

#[tokio::test(start_paused = true)]
async fn whoever_ends_leaves_its_share() {
    let nodes = nodes::<3>(&Network::new()).await;
    send(&nodes, [300, 300, 300], 5).await;
    let [(ann, of_ann), (bob, of_bob), (cid, of_cid)] = nodes;
    bob.leave().await.unwrap();
    assert_eq!((of_bob.try_acquire(1), of_bob.share()), (Err(Duration::from_secs(1)), 0.0));
    drop(of_cid);
    let alone = [(ann, of_ann)];
    send(&alone, [1_000], 5).await;
    let ([admitted], _) = send(&alone, [1_000], 5).await;
    assert!((1_950..2_050).contains(&admitted), "{admitted} of 2000");
    assert_eq!(cid.get("node-2", "limit/api").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn what_can_be_no_limit_is_refused() {
    let [(ann, one), (bob, other)] = nodes::<2>(&Network::new()).await;
    for (name, number, why) in [
        ("api", 0.0, "0 requests a second can't be a limit"),
        ("api", -1.0, "-1 requests"),
        ("api", f64::NAN, "NaN requests"),
        ("api", f64::INFINITY, "inf requests"),
        ("", 5.0, "\"\" can't be the name of a limit"),
        ("a\nb", 5.0, "can't be the name"),
    ] {
        let refused = ann.rate_limit(name, number).await.unwrap_err();
        assert!(matches!(refused, Error::Limit(_)) && refused.to_string().contains(why), "{refused}");
    }
    assert_eq!((one.try_acquire(0), one.try_acquire(u32::MAX)), (Ok(()), Err(Duration::MAX)));
    assert_eq!(one.acquire_timeout(u32::MAX, Duration::from_secs(9)).await, Err(Duration::MAX));
    for _ in 0..40 {
        assert_eq!(one.acquire_timeout(1, Duration::from_secs(1)).await, Ok(()));
    }
    // The lowest of two numbers holds for both nodes, and both say so.
    bob.rate_limit("api", 100.0).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!((one.share() + other.share() - 100.0).abs() < 1.0, "{one:?} {other:?}");
    for node in [&ann, &bob] {
        let warnings = node.status().await.unwrap().warnings;
        assert!(warnings.iter().any(|warning| warning.contains("the lowest holds")), "{warnings:?}");
    }
    bob.rate_limit("api", LIMIT).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!((one.share() + other.share() - LIMIT).abs() < 4.0, "{one:?} {other:?}");
    assert_eq!(ann.status().await.unwrap().warnings, Vec::<String>::new());
}
