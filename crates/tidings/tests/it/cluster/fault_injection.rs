//! Tests of fault injection (partitions, delays and pauses) and of the exchange log, with nodes on loopback
//! sockets.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings::testing::NetworkFaults;
use tidings::{Error, MemberState, Node};

async fn start_node(name: &str, seed: Option<&Node>) -> Node {
    Node::builder(name)
        .cluster("trouble")
        .listen(([127, 0, 0, 1], 0))
        .seeds(seed.map(|seed| seed.address().to_string()))
        .interval(Duration::from_millis(50))
        .start()
        .await
        .unwrap()
}

/// Waits until `node` sees the member `member_name` in the given `state`.
async fn wait_for_member_state(node: &Node, member_name: &str, state: MemberState) {
    let has_state = async || {
        let members = node.members().await.unwrap();
        members.iter().any(|member| member.name.as_str() == member_name && member.standing == state)
    };
    while !has_state().await {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn partitioned_nodes_are_unreachable_until_the_partition_heals() {
    let ann = start_node("ann", None).await;
    let bob = start_node("bob", Some(&ann)).await;
    wait_for_member_state(&ann, "bob", MemberState::Live).await;
    for (node, peer) in [(&ann, &bob), (&bob, &ann)] {
        node.inject_faults(&NetworkFaults::default().cut(BTreeSet::from([peer.address()]))).await.unwrap();
    }
    wait_for_member_state(&ann, "bob", MemberState::Unreachable).await;
    wait_for_member_state(&bob, "ann", MemberState::Unreachable).await;
    assert!(ann.status().await.unwrap().dropped["lost"] > 0);
    for node in [&ann, &bob] {
        node.inject_faults(&NetworkFaults::default()).await.unwrap();
    }
    wait_for_member_state(&ann, "bob", MemberState::Live).await;
    wait_for_member_state(&bob, "ann", MemberState::Live).await;
}

#[tokio::test]
async fn a_paused_node_is_unresponsive_until_resumed() {
    let ann = start_node("ann", None).await;
    let bob = start_node("bob", Some(&ann)).await;
    wait_for_member_state(&ann, "bob", MemberState::Live).await;
    let pause_guard = bob.pause().await.unwrap();
    let status_task = tokio::spawn({
        let bob = bob.clone();
        async move { bob.status().await }
    });
    wait_for_member_state(&ann, "bob", MemberState::Unreachable).await;
    assert!(!status_task.is_finished());
    drop(pause_guard);
    assert_eq!(status_task.await.unwrap().unwrap().name.as_str(), "bob");
    wait_for_member_state(&ann, "bob", MemberState::Live).await;
}

#[tokio::test]
async fn delayed_datagrams_arrive_after_the_delay() {
    let ann = start_node("ann", None).await;
    let bob = start_node("bob", Some(&ann)).await;
    wait_for_member_state(&ann, "bob", MemberState::Live).await;
    let delay = Duration::from_millis(300);
    bob.inject_faults(&NetworkFaults::default().delay(delay)).await.unwrap();
    let started_at = std::time::Instant::now();
    bob.set("late", "1").await.unwrap();
    while ann.get("bob", "late").await.unwrap().is_none() {
        tokio::task::yield_now().await;
    }
    assert!(started_at.elapsed() >= delay, "{:?}", started_at.elapsed());
    for invalid_faults in
        [NetworkFaults::default().loss(0.91), NetworkFaults::default().delay(Duration::from_secs(11))]
    {
        assert!(
            matches!(bob.inject_faults(&invalid_faults).await, Err(Error::Config(_))),
            "{invalid_faults:?}"
        );
    }
}

#[tokio::test]
async fn exchange_log_records_answered_and_unanswered_gossip() {
    let ann = start_node("ann", None).await;
    let bob = start_node("bob", Some(&ann)).await;
    assert_eq!(ann.exchanges().await.unwrap(), [], "nobody looked until now");
    let wait_for_exchange = async |is_answered| loop {
        let matching =
            ann.exchanges().await.unwrap().into_iter().find(|exchange| exchange.is_answered == is_answered);
        if let Some(exchange) = matching {
            return exchange;
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(wait_for_exchange(true).await.address, bob.address());
    let address = bob.address();
    bob.stop().await;
    wait_for_member_state(&ann, "bob", MemberState::Unreachable).await;
    assert_eq!(wait_for_exchange(false).await.address, address);
}
