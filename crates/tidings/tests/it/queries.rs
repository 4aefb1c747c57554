//! Queries to the subscribers of a topic, between nodes on sockets.

use std::net::SocketAddr;
use std::time::Duration;

use tidings::{Builder, Delivery, Error, Node, Subscription};

fn builder(name: &str, seeds: &[SocketAddr]) -> Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name)
        .cluster("queries")
        .listen(([127, 0, 0, 1], 0))
        .seeds(seeds)
        .interval(Duration::from_millis(100))
}

/// Answers the next query with `answer`, and with the question itself.
async fn answer(mut subscription: Subscription, answer: &str) {
    subscription.answer_queries();
    while let Some(delivery) = subscription.next().await {
        if let Delivery::Query(query) = delivery {
            assert!(query.answer(format!("{answer} {}", query.value)).await.unwrap());
            assert!(query.answer("only the first answer counts").await.unwrap());
            return;
        }
    }
}

#[tokio::test]
async fn all_subscribers_are_asked_and_who_does_not_answer_is_named() {
    let ann = builder("ann", &[]).start().await.unwrap();
    let bob = builder("bob", &[ann.address()]).start().await.unwrap();
    while ann.members().await.unwrap().len() < 2 {
        tokio::task::yield_now().await;
    }
    // This one only reads, and is not waited for.
    let _reader = bob.subscribe("load").await.unwrap();
    for (node, text) in [(&ann, "a"), (&bob, "b"), (&bob, "c")] {
        tokio::spawn(answer(node.subscribe("load").await.unwrap(), text));
    }
    // These two begin to answer once their tasks run.
    tokio::task::yield_now().await;
    let long = Duration::from_secs(60);
    let all = ann.query("load", "now", long).await.unwrap();
    let mut values: Vec<_> = all.answers.iter().map(|answer| answer.value.to_string()).collect();
    values.sort();
    assert_eq!(values, ["a now", "b now", "c now"]);
    assert!(all.missing.is_empty() && all.silent.is_empty() && all.older.is_empty(), "{all:?}");

    let quiet = bob.subscribe("load").await.unwrap();
    quiet.answer_queries();
    let all = ann.query("load", "again", Duration::from_secs(1)).await.unwrap();
    assert_eq!(
        all.missing.into_iter().map(|(node, number)| (node.to_string(), number)).collect::<Vec<_>>(),
        [("bob".to_owned(), 1)]
    );
    assert!(!ann.answer_query("0123456789abcdef-0", "nobody asked").await.unwrap());
    assert!(matches!(ann.query("load", vec![0; 70_000], long).await, Err(Error::Publish(_))));
}
