//! Tests that the counters' pages do not count among a program's keys.

use tidings::{EventKind, Notice};
use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn pages_wake_only_the_readers_that_name_them() {
    let (nodes, counters) = start_cluster(&Network::new(), 2).await;
    let node = &nodes[0];
    let mut watcher = node.live_nodes().await.unwrap();
    let mut keys = node.live_keys("").await.unwrap();
    let mut pages = node.live_keys("_counters/").await.unwrap();
    let mut watch = node.watch("_").await.unwrap();
    let mut page_watch = node.watch("_counters/").await.unwrap();
    let mut events = node.events();
    watcher.changed().await.unwrap();
    keys.next().await.unwrap();
    pages.next().await.unwrap();
    watch.take_state();
    page_watch.take_state();

    counters[1].increment("login", 1, HOUR).unwrap();
    sleep(5 * SECOND).await;
    assert!(timeout(SECOND, watcher.changed()).await.is_err());
    assert!(timeout(SECOND, keys.next()).await.is_err());
    assert!(timeout(SECOND, watch.next()).await.is_err());
    assert!(timeout(SECOND, events.next()).await.is_err());
    assert!(watcher.nodes().iter().all(|node| node.keys().next().is_none()));
    assert!(node.snapshot().await.unwrap().nodes.iter().all(|state| state.entries.is_empty()));

    let page = pages.next().await.unwrap().added.pop().unwrap().key;
    let Some(Notice::Event(event)) = page_watch.next().await else { panic!("no event") };
    assert!(matches!(event.kind, EventKind::Set { .. }));
    // The other node takes its first snapshot only now.
    for node in &nodes {
        assert!(node.get("node-1", &page).await.unwrap().is_some());
    }
    nodes[1].set("color", "green").await.unwrap();
    assert_eq!(watcher.changed().await.unwrap().get("node-1").unwrap().keys().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn replacing_all_keys_keeps_the_counts() {
    let network = Network::new();
    let (node, counters) = start(builder(&network, 0)).await;
    counters.increment("login", 5, HOUR).unwrap();
    sleep(5 * SECOND).await;
    node.replace_prefix("", [("role", "api")]).await.unwrap();
    let (_newcomer, counters) = start(builder(&network, 1)).await;
    sleep(MINUTE).await;
    assert_eq!(counters.get("login").unwrap().value, 5);
}
