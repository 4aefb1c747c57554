//! Tests of `Node::live_keys`, on an in-memory network with a paused clock.

use std::time::Duration;

use futures_util::StreamExt as _;
use tidings::membership::{LiveKey, LiveKeys, LiveKeysDiff};
use tidings::testing::Network;
use tidings::{Lifetime, Node};
use tokio::time::timeout;

const MINUTE: Duration = Duration::from_secs(60);

fn summarise(diff: &LiveKeysDiff) -> Vec<String> {
    let lists = [("+", &diff.added), ("~", &diff.changed), ("-", &diff.removed)];
    let mut lines = Vec::new();
    for (sign, keys) in lists {
        lines.extend(
            keys.iter().map(|LiveKey { node, key, value, .. }| format!("{sign}{node} {key}={value}")),
        );
    }
    lines
}

async fn next_summary(view: &mut LiveKeys) -> Vec<String> {
    summarise(&timeout(MINUTE, view.next()).await.expect("a difference").expect("the node is running"))
}

#[tokio::test(start_paused = true)]
async fn the_view_follows_keys_and_liveness() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let mut view = ann.live_keys("task/").await.unwrap();
    assert!(next_summary(&mut view).await.is_empty());

    let builder = Node::builder("bob").network(&network).seeds(["ann"]);
    let bob = builder.set("task/1", "a").set("task/2", "a").set("tasks", "2").start().await.unwrap();
    assert_eq!(next_summary(&mut view).await, ["+bob task/1=a", "+bob task/2=a"]);
    bob.replace_prefix("task/", [("task/2", "b"), ("task/3", "a")]).await.unwrap();
    assert_eq!(next_summary(&mut view).await, ["+bob task/3=a", "~bob task/2=b", "-bob task/1=a"]);
    assert_eq!(view.iter().map(|key| key.key.to_string()).collect::<Vec<_>>(), ["task/2", "task/3"]);

    bob.set_many([("task/2", "b"), ("task", "other"), ("tasks", "other")]).await.unwrap();
    assert!(timeout(MINUTE, view.next()).await.is_err(), "repeated values and other keys are no change");

    network.cut(["ann"], ["bob"]);
    assert_eq!(next_summary(&mut view).await, ["-bob task/2=b", "-bob task/3=a"]);
    network.heal();
    assert_eq!(next_summary(&mut view).await, ["+bob task/2=b", "+bob task/3=a"]);
}

#[tokio::test(start_paused = true)]
async fn an_expired_key_is_removed_however_late_the_view_is_read() {
    let ann = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    ann.set_with_lifetime([("task/1", "a")], Lifetime::ttl(MINUTE)).await.unwrap();
    let mut view = ann.live_keys("task/").await.unwrap().into_stream();
    assert_eq!(summarise(&view.next().await.unwrap()), ["+ann task/1=a"]);
    tokio::time::sleep(2 * MINUTE).await;
    assert_eq!(summarise(&timeout(MINUTE, view.next()).await.unwrap().unwrap()), ["-ann task/1=a"]);
    ann.stop().await;
    assert_eq!(view.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_restart_with_many_saved_keys_changes_nothing() {
    let network = Network::new();
    let dir = tempfile::tempdir().unwrap();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let builder = Node::builder("bob").network(&network).seeds(["ann"]).data_dir(dir.path());
    let bob = builder.clone().start().await.unwrap();
    let mut view = ann.live_keys("task/").await.unwrap();
    view.next().await;
    bob.replace_prefix("task/", (0..500).map(|index| (format!("task/{index}"), "running"))).await.unwrap();
    assert_eq!(next_summary(&mut view).await.len(), 500);

    let restart = async {
        bob.stop_for_restart().await.unwrap();
        builder.start().await.unwrap()
    };
    let (diff, _bob) = tokio::join!(timeout(MINUTE, view.next()), restart);
    assert!(diff.is_err(), "{diff:?}");
}
