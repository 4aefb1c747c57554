//! Tests of publishing and subscribing to topics, between nodes on loopback sockets.

use std::net::SocketAddr;
use std::time::Duration;

use tidings::config::TopicOverflow;
use tidings::topics::{Delivery, PublishError, Subscription};
use tidings::{Builder, Error, Node};

fn node_builder(name: &str, seeds: &[SocketAddr]) -> Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name)
        .cluster("topics")
        .listen(([127, 0, 0, 1], 0))
        .seeds(seeds)
        .interval(Duration::from_millis(100))
}

async fn next_delivery_text(subscription: &mut Subscription) -> String {
    match subscription.next().await.expect("the node runs") {
        Delivery::Message(message) => format!("{} {}", message.node, message.value),
        Delivery::Gap(gap) => format!("{} lacks {:?}", gap.node, gap.missed),
        Delivery::Query(_) | _ => unreachable!("it answers no queries"),
    }
}

#[tokio::test]
async fn subscription_delivers_in_order_and_resumes_on_another_node() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    ann.publish("news", "before").await.unwrap();
    let mut backlog_subscription = bob.subscribe_since("news", Duration::from_secs(60)).await.unwrap();
    assert_eq!(next_delivery_text(&mut backlog_subscription).await, "ann before");
    let mut subscription = bob.subscribe("news").await.unwrap();
    for index in 0..300 {
        ann.publish("news", index.to_string()).await.unwrap();
        ann.publish("other", "nobody reads this").await.unwrap();
    }
    for index in 0..200 {
        assert_eq!(next_delivery_text(&mut subscription).await, format!("ann {index}"));
    }
    let mut resumed_subscription = ann.resume_subscription("news", subscription.position()).await.unwrap();
    for index in 200..300 {
        assert_eq!(next_delivery_text(&mut resumed_subscription).await, format!("ann {index}"));
    }
    bob.publish("news", "the last").await.unwrap();
    assert_eq!(next_delivery_text(&mut resumed_subscription).await, "bob the last");
    ann.stop().await;
    assert!(resumed_subscription.next().await.is_none());
}

/// Returns the builder of a node that has room for three messages, and refuses more.
fn refusing_builder() -> Builder {
    node_builder("ann", &[]).topic_limits(4, 1_000_000).topic_overflow(TopicOverflow::Refuse)
}

#[tokio::test(start_paused = true)]
async fn default_node_accepts_more_messages_than_it_can_retain() {
    let network = tidings::testing::Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let mut subscription = ann.subscribe("news").await.unwrap();
    for index in 0..9_000 {
        ann.publish("news", index.to_string()).await.unwrap();
        assert_eq!(next_delivery_text(&mut subscription).await, format!("ann {index}"));
    }
}

#[tokio::test]
async fn over_limit_publish_fails_and_keeps_retained_messages() {
    let ann = refusing_builder().start().await.unwrap();
    let mut subscription = ann.subscribe("news").await.unwrap();
    for index in 0..3 {
        ann.publish("news", index.to_string()).await.unwrap();
    }
    let error = ann.publish("news", "3").await.unwrap_err();
    assert!(matches!(error, Error::Publish(PublishError::Full { .. })), "{error}");
    for index in 0..3 {
        assert_eq!(next_delivery_text(&mut subscription).await, format!("ann {index}"));
    }
    let oversize_message = vec![0; 70_000];
    let error = ann.publish("news", &oversize_message).await.unwrap_err();
    assert!(matches!(error, Error::Publish(PublishError::TooLong { len: 70_000, .. })), "{error}");
    assert!(matches!(ann.publish("", "x").await, Err(Error::Topic(_))));
    assert!(matches!(ann.resume_subscription("news", b"?").await, Err(Error::Position)));
}

#[tokio::test]
async fn publishing_to_full_storage_waits_for_message_expiry() {
    let short_retention = Duration::from_secs(1);
    let ann = refusing_builder().retention(short_retention).start().await.unwrap();
    let mut subscription = ann.subscribe("news").await.unwrap();
    for index in 0..6 {
        ann.publish("news", index.to_string()).await.unwrap();
        assert_eq!(next_delivery_text(&mut subscription).await, format!("ann {index}"));
    }
}

/// A subscription copies only part of a large backlog at a time, so this covers the boundaries between
/// batches.
#[tokio::test]
async fn a_large_backlog_arrives_complete_and_in_order() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let large_message = |index: usize| format!("{index:020000}");
    for index in 0..60 {
        ann.publish("news", large_message(index)).await.unwrap();
    }
    let mut subscription = ann.subscribe_since("news", Duration::from_secs(60)).await.unwrap();
    for index in 0..60 {
        assert!(
            next_delivery_text(&mut subscription).await == format!("ann {}", large_message(index)),
            "message {index}"
        );
    }
    ann.publish("news", "the last").await.unwrap();
    assert_eq!(next_delivery_text(&mut subscription).await, "ann the last");
}
