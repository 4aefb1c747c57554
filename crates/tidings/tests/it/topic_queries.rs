//! Tests of queries to the subscribers of a topic, between nodes on loopback sockets.

use std::net::SocketAddr;
use std::time::Duration;

use tidings::topics::{Delivery, Subscription};
use tidings::{Builder, Error, Node};

fn node_builder(name: &str, seeds: &[SocketAddr]) -> Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name)
        .cluster("queries")
        .listen(([127, 0, 0, 1], 0))
        .seeds(seeds)
        .interval(Duration::from_millis(100))
}

/// Answers the next query with `prefix` followed by the query's value. Then sends a second answer, which must
/// be ignored.
async fn answer_next_query(mut subscription: Subscription, prefix: &str) {
    subscription.answer_queries();
    while let Some(delivery) = subscription.next().await {
        if let Delivery::Query(query) = delivery {
            assert!(query.answer(format!("{prefix} {}", query.value)).await.unwrap());
            assert!(query.answer("only the first answer counts").await.unwrap());
            return;
        }
    }
}

#[tokio::test]
async fn a_query_collects_answers_and_counts_unresponsive_subscribers() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    while ann.members().await.unwrap().len() < 2 {
        tokio::task::yield_now().await;
    }
    // This subscriber does not answer queries, so the query does not wait for it.
    let _reader = bob.subscribe("load").await.unwrap();
    for (node, prefix) in [(&ann, "a"), (&bob, "b"), (&bob, "c")] {
        tokio::spawn(answer_next_query(node.subscribe("load").await.unwrap(), prefix));
    }
    // The subscribers only start to answer queries once their tasks have run.
    tokio::task::yield_now().await;
    let long_timeout = Duration::from_secs(60);
    let result = ann.query("load", "now", long_timeout).await.unwrap();
    let mut values: Vec<_> = result.answers.iter().map(|answer| answer.value.to_string()).collect();
    values.sort();
    assert_eq!(values, ["a now", "b now", "c now"]);
    assert!(result.missing.is_empty() && result.silent.is_empty(), "{result:?}");

    let silent_subscriber = bob.subscribe("load").await.unwrap();
    silent_subscriber.answer_queries();
    let result = ann.query("load", "again", Duration::from_secs(1)).await.unwrap();
    assert_eq!(
        result.missing.into_iter().map(|(node, count)| (node.to_string(), count)).collect::<Vec<_>>(),
        [("bob".to_owned(), 1)]
    );
    assert!(!ann.answer_query("0123456789abcdef-0", "nobody asked").await.unwrap());
    assert!(matches!(ann.query("load", vec![0; 70_000], long_timeout).await, Err(Error::Publish(_))));
}
