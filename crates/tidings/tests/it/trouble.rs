//! Trouble on purpose, and what it does to nodes on sockets.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings::{Error, MemberState, NetworkFaults, Node};

async fn start(name: &str, seed: Option<&Node>) -> Node {
    Node::builder(name)
        .cluster("trouble")
        .listen(([127, 0, 0, 1], 0))
        .seeds(seed.map(|seed| seed.address().to_string()))
        .interval(Duration::from_millis(50))
        .start()
        .await
        .unwrap()
}

/// Waits until `node` takes `other` for `state`.
async fn sees(node: &Node, other: &str, state: MemberState) {
    let is_seen = async || {
        let members = node.members().await.unwrap();
        members.iter().any(|member| member.name.as_str() == other && member.standing == state)
    };
    while !is_seen().await {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn what_is_cut_off_is_unreachable_until_the_cut_ends() {
    let ann = start("ann", None).await;
    let bob = start("bob", Some(&ann)).await;
    sees(&ann, "bob", MemberState::Live).await;
    for (node, other) in [(&ann, &bob), (&bob, &ann)] {
        node.inject_faults(&NetworkFaults::default().cut(BTreeSet::from([other.address()]))).await.unwrap();
    }
    sees(&ann, "bob", MemberState::Unreachable).await;
    sees(&bob, "ann", MemberState::Unreachable).await;
    assert!(ann.status().await.unwrap().dropped["lost"] > 0);
    for node in [&ann, &bob] {
        node.inject_faults(&NetworkFaults::default()).await.unwrap();
    }
    sees(&ann, "bob", MemberState::Live).await;
    sees(&bob, "ann", MemberState::Live).await;
}

#[tokio::test]
async fn a_paused_node_does_nothing_until_it_goes_on() {
    let ann = start("ann", None).await;
    let bob = start("bob", Some(&ann)).await;
    sees(&ann, "bob", MemberState::Live).await;
    let paused = bob.pause().await.unwrap();
    let asked = tokio::spawn({
        let bob = bob.clone();
        async move { bob.status().await }
    });
    sees(&ann, "bob", MemberState::Unreachable).await;
    assert!(!asked.is_finished());
    drop(paused);
    assert_eq!(asked.await.unwrap().unwrap().name.as_str(), "bob");
    sees(&ann, "bob", MemberState::Live).await;
}

#[tokio::test]
async fn late_datagrams_arrive() {
    let ann = start("ann", None).await;
    let bob = start("bob", Some(&ann)).await;
    sees(&ann, "bob", MemberState::Live).await;
    let delay = Duration::from_millis(300);
    bob.inject_faults(&NetworkFaults::default().delay(delay)).await.unwrap();
    let begun = std::time::Instant::now();
    bob.set("late", "1").await.unwrap();
    while ann.get("bob", "late").await.unwrap().is_none() {
        tokio::task::yield_now().await;
    }
    assert!(begun.elapsed() >= delay, "{:?}", begun.elapsed());
    for trouble in
        [NetworkFaults::default().loss(0.91), NetworkFaults::default().delay(Duration::from_secs(11))]
    {
        assert!(matches!(bob.inject_faults(&trouble).await, Err(Error::Config(_))), "{trouble:?}");
    }
}

#[tokio::test]
async fn exchanges_say_who_was_asked_and_who_answered() {
    let ann = start("ann", None).await;
    let bob = start("bob", Some(&ann)).await;
    assert_eq!(ann.exchanges().await.unwrap(), [], "nobody looked until now");
    let last = async |is_answered| loop {
        let found = ann.exchanges().await.unwrap().into_iter().find(|one| one.is_answered == is_answered);
        if let Some(exchange) = found {
            return exchange;
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(last(true).await.address, bob.address());
    let address = bob.address();
    bob.stop().await;
    sees(&ann, "bob", MemberState::Unreachable).await;
    assert_eq!(last(false).await.address, address);
}
