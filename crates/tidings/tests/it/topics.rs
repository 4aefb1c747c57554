//! Messages on topics, between nodes on sockets.

use std::net::SocketAddr;
use std::time::Duration;

use tidings::{Builder, Delivery, Error, Node, PublishError, Subscription};

fn builder(name: &str, seeds: &[SocketAddr]) -> Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name)
        .cluster("topics")
        .listen(([127, 0, 0, 1], 0))
        .seeds(seeds)
        .interval(Duration::from_millis(100))
}

async fn next(subscription: &mut Subscription) -> String {
    match subscription.next().await.expect("the node runs") {
        Delivery::Message(message) => format!("{} {}", message.node, message.value),
        Delivery::Gap(gap) => format!("{} lacks {:?}", gap.node, gap.missed),
        Delivery::Query(_) | _ => unreachable!("it answers no queries"),
    }
}

#[tokio::test]
async fn messages_come_in_order_and_a_reader_goes_on_at_another_node() {
    let ann = builder("ann", &[]).start().await.unwrap();
    let bob = builder("bob", &[ann.address()]).start().await.unwrap();
    ann.publish("news", "before").await.unwrap();
    let mut all = bob.subscribe_since("news", Duration::from_secs(60)).await.unwrap();
    assert_eq!(next(&mut all).await, "ann before");
    let mut news = bob.subscribe("news").await.unwrap();
    for count in 0..300 {
        ann.publish("news", count.to_string()).await.unwrap();
        ann.publish("other", "nobody reads this").await.unwrap();
    }
    for count in 0..200 {
        assert_eq!(next(&mut news).await, format!("ann {count}"));
    }
    let mut rest = ann.resume_subscription("news", news.position()).await.unwrap();
    for count in 200..300 {
        assert_eq!(next(&mut rest).await, format!("ann {count}"));
    }
    bob.publish("news", "the last").await.unwrap();
    assert_eq!(next(&mut rest).await, "bob the last");
    ann.stop().await;
    assert!(rest.next().await.is_none());
}

#[tokio::test]
async fn what_is_too_much_is_refused_and_nothing_young_is_lost() {
    let ann = builder("ann", &[]).topic_limits(4, 1_000_000).start().await.unwrap();
    let mut news = ann.subscribe("news").await.unwrap();
    for count in 0..3 {
        ann.publish("news", count.to_string()).await.unwrap();
    }
    let refused = ann.publish("news", "3").await.unwrap_err();
    assert!(matches!(refused, Error::Publish(PublishError::Full { .. })), "{refused}");
    for count in 0..3 {
        assert_eq!(next(&mut news).await, format!("ann {count}"));
    }
    let long = vec![0; 70_000];
    let refused = ann.publish("news", &long).await.unwrap_err();
    assert!(matches!(refused, Error::Publish(PublishError::TooLong { len: 70_000, .. })), "{refused}");
    assert!(matches!(ann.publish("", "x").await, Err(Error::Topic(_))));
    assert!(matches!(ann.resume_subscription("news", b"?").await, Err(Error::Position)));
}

#[tokio::test]
async fn a_publisher_that_has_no_room_for_a_while_waits() {
    let short = Duration::from_secs(1);
    let ann = builder("ann", &[]).topic_limits(4, 1_000_000).retention(short).start().await.unwrap();
    let mut news = ann.subscribe("news").await.unwrap();
    for count in 0..6 {
        ann.publish("news", count.to_string()).await.unwrap();
        assert_eq!(next(&mut news).await, format!("ann {count}"));
    }
}

/// A subscription copies only a part of a large backlog at a time.
#[tokio::test]
async fn a_large_backlog_arrives_whole_and_in_order() {
    let ann = builder("ann", &[]).start().await.unwrap();
    let message = |count: usize| format!("{count:020000}");
    for count in 0..60 {
        ann.publish("news", message(count)).await.unwrap();
    }
    let mut news = ann.subscribe_since("news", Duration::from_secs(60)).await.unwrap();
    for count in 0..60 {
        assert!(next(&mut news).await == format!("ann {}", message(count)), "message {count}");
    }
    ann.publish("news", "the last").await.unwrap();
    assert_eq!(next(&mut news).await, "ann the last");
}
