//! Tests of `Node::replace_prefix`, and of the size of the state that writes leave behind.

use std::time::Duration;

use tidings::services::Registration;
use tidings::testing::Network;
use tidings::{Builder, Error, Lifetime, Node, WriteError};
use tokio::time::sleep;

const NOTHING: [(&str, &str); 0] = [];

fn ann_builder() -> Builder {
    Node::builder("ann").network(&Network::new())
}

async fn own_keys(node: &Node) -> Vec<String> {
    let entries = node.state(node.name()).await.unwrap().unwrap().entries;
    entries.iter().map(|(key, entry)| format!("{key}={}", entry.value)).collect()
}

#[tokio::test(start_paused = true)]
async fn rewriting_an_unchanged_list_causes_no_events_on_a_peer() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await.unwrap();
    let tasks = || (0..500).map(|index| (format!("task/{index}"), "running"));
    let version = bob.replace_prefix("task/", tasks()).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let position = ann.event_position().await.unwrap();
    assert!(position > 500);
    for _ in 0..10 {
        assert_eq!(bob.replace_prefix("task/", tasks()).await.unwrap(), version);
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(ann.event_position().await.unwrap(), position);
}

#[tokio::test(start_paused = true)]
async fn a_replacement_takes_writes_into_account_that_wait_for_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let builder = ann_builder().data_dir(dir.path());
    let ann = builder.clone().start().await.unwrap();
    ann.set_many([("task/1", "a"), ("tasks", "kept")]).await.unwrap();
    ann.set_with_lifetime([("task/3", "a")], Lifetime::ephemeral()).await.unwrap();
    let (first, second) = tokio::join!(
        biased;
        ann.set_many([("task/1", "b"), ("task/2", "b")]),
        ann.replace_prefix("task/", [("task/1", "a"), ("task/3", "a")]),
    );
    assert!(first.unwrap() < second.unwrap());
    ann.stop().await;
    assert_eq!(own_keys(&builder.start().await.unwrap()).await, ["task/1=a", "task/3=a", "tasks=kept"]);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_replacement_changes_nothing() {
    let ann = ann_builder().set("task/1", "a").start().await.unwrap();
    let result = ann.replace_prefix("task/", [("2", "a")]).await;
    assert!(matches!(result, Err(Error::OutsidePrefix { .. })), "{result:?}");
    let result = ann.replace_prefix("task/", [("task/1", "a"), ("task/1", "a")]).await;
    assert!(matches!(result, Err(Error::Write(WriteError::Repeated { .. }))), "{result:?}");
    assert_eq!(own_keys(&ann).await, ["task/1=a"]);
}

#[tokio::test(start_paused = true)]
async fn an_empty_prefix_spares_the_keys_of_the_protocol() {
    let ann = ann_builder().set("color", "green").start().await.unwrap();
    ann.replace_prefix("", NOTHING).await.unwrap();
    assert!(own_keys(&ann).await.is_empty());
    assert_eq!(ann.descriptions().await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn writes_wait_while_tombstones_fill_the_state() {
    let ann =
        ann_builder().interval(Duration::from_millis(200)).state_limits(100, 1 << 20).start().await.unwrap();
    for index in 0..1_000 {
        ann.replace_prefix("task/", [(format!("task/{index}"), "running")]).await.unwrap();
    }
    assert_eq!(own_keys(&ann).await, ["task/999=running"]);
}

#[tokio::test(start_paused = true)]
async fn the_status_reports_the_size_of_the_state() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let before = ann.status().await.unwrap().own_state;
    ann.set_many([("a", "123"), ("bc", "4")]).await.unwrap();
    let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await.unwrap();
    bob.joined().await.unwrap();
    let after = ann.status().await.unwrap().own_state;
    assert_eq!((after.keys - before.keys, after.bytes - before.bytes), (2, 7));
    let status = bob.status().await.unwrap();
    assert_eq!(status.cluster_state.keys, status.own_state.keys + after.keys);
    assert_eq!(status.cluster_state.bytes, status.own_state.bytes + after.bytes);
}

#[tokio::test(start_paused = true)]
async fn the_keys_of_the_library_are_spared_unless_the_prefix_lies_among_them() {
    let node = ann_builder().start().await.unwrap();
    node.register("web", "1", &Registration::new(80)).await.unwrap();
    node.set_maintenance(Some("disk swap")).await.unwrap();
    let limit = node.rate_limit("api", 100.0).await.unwrap();
    limit.try_acquire(1).unwrap();
    node.set("service_port", "1").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    for (prefix, expected) in
        [("", "limit/api service/_maintenance service/web/1"), ("service/", "limit/api service/_maintenance")]
    {
        node.replace_prefix(prefix, NOTHING).await.unwrap();
        let pairs = own_keys(&node).await;
        assert_eq!(Vec::from_iter(pairs.iter().flat_map(|pair| pair.split('=').next())).join(" "), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn without_room_for_both_lists_the_old_one_is_emptied_first() {
    let node = ann_builder().start().await.unwrap();
    let list = |name: &'static str| (0..9_000).map(move |index| (format!("task/{name}{index}"), ""));
    node.replace_prefix("task/", list("a")).await.unwrap();
    let result = node.replace_prefix("task/", list("b")).await;
    assert!(matches!(result, Err(Error::Write(WriteError::TooManyKeys { .. }))), "{result:?}");
    node.replace_prefix("task/", NOTHING).await.unwrap();
    node.replace_prefix("task/", list("b")).await.unwrap();
}
