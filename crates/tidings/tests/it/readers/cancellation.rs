//! Cancels the methods of every reader at each of their await points.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt as _;
use tidings::services::{BalancingStrategy, Registration};
use tidings::testing::Network;
use tidings::topics::Delivery;
use tidings::{Builder, Event, EventKind, Node, Notice};
use tokio::task::unconstrained;
use tokio::time::sleep;

fn builder() -> Builder {
    Node::builder("ann").network(&Network::new())
}

/// Polls `future` once, and drops it.
fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    unconstrained(future).now_or_never()
}

/// Fills the command queue of a paused node, and returns how many commands that took.
fn fill_queue(node: &Node) -> usize {
    std::iter::from_fn(|| poll_once(node.set_warnings("test", Vec::new()))).count()
}

/// Returns what `read` yields although no call is polled twice. The calls are cancelled while they wait for room in
/// the command queue, for the driver's answer, and for a change. They may have only one command queued.
async fn read_cancelling<T>(node: &Node, mut read: impl AsyncFnMut() -> T) -> Vec<T> {
    let mut items = Vec::new();
    let mut capacity = None;
    for _ in 0..20 {
        let pause = node.pause().await.unwrap();
        let is_first = capacity.is_none();
        let capacity = *capacity.get_or_insert_with(|| fill_queue(node));
        for _ in 0..10 {
            items.extend(std::iter::from_fn(|| poll_once(read())));
        }
        let queued_count = capacity - fill_queue(node);
        assert!(is_first || queued_count <= 1, "{queued_count} commands were queued");
        drop(pause);
        // This outlasts the cached service directory.
        sleep(Duration::from_millis(700)).await;
    }
    items
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|index| format!("key/{index:04}")).collect()
}

async fn write_keys(node: &Node, count: usize) {
    for batch in keys(count).chunks(100) {
        node.set_many(batch.iter().map(|key| (key, "x"))).await.unwrap();
    }
}

fn set_keys(notices: &[Notice]) -> Vec<String> {
    let key_of = |notice: &Notice| {
        let Notice::Event(Event { kind: EventKind::Set { key, .. }, .. }) = notice else { return None };
        Some(key.to_string())
    };
    notices.iter().filter_map(key_of).collect()
}

#[tokio::test(start_paused = true)]
async fn a_watch_delivers_every_key_once_also_after_a_gap() {
    let node = builder().start().await.unwrap();
    let mut watch = node.watch("key/").await.unwrap();
    for count in [0, 10, 5_000, 10] {
        write_keys(&node, count).await;
        let notices = read_cancelling(&node, async || watch.next().await.unwrap()).await;
        assert_eq!(matches!(notices[0], Notice::Gap { .. }), count == 5_000);
        assert!(set_keys(&notices) == keys(count) && watch.is_synced(), "{count}");
    }
}

#[tokio::test(start_paused = true)]
async fn events_are_delivered_or_counted_in_a_gap() {
    let node = builder().start().await.unwrap();
    let mut events = node.events();
    for count in [0, 10, 5_000, 10] {
        write_keys(&node, count).await;
        let notices = read_cancelling(&node, async || events.next().await.unwrap()).await;
        let missed = if let Some(Notice::Gap { missed }) = notices.first() { *missed } else { 0 };
        assert_eq!(set_keys(&notices), keys(count)[usize::try_from(missed).unwrap()..]);
    }
}

#[tokio::test(start_paused = true)]
async fn live_keys_and_live_nodes_report_each_change_once() {
    let node = builder().start().await.unwrap();
    let mut view = node.live_keys("key/").await.unwrap();
    let mut watcher = node.live_nodes().await.unwrap();
    let mut added = Vec::new();
    for count in [0, 10, 1_500, 5_000] {
        let has_all =
            |nodes: &tidings::membership::LiveNodes| nodes.get("ann").unwrap().keys().count() == count;
        assert_eq!(poll_once(watcher.clone().wait_for(has_all)).is_some(), count == 0);
        write_keys(&node, count).await;
        let diffs = read_cancelling(&node, async || view.next().await.unwrap()).await;
        added.extend(diffs.iter().flat_map(|diff| &diff.added).map(|added| added.key.to_string()));
        assert_eq!(added, keys(count));
        let lists = read_cancelling(&node, async || watcher.changed().await.unwrap()).await;
        assert!(matches!(&lists[..], [nodes] if has_all(nodes)));
        assert!(poll_once(watcher.wait_for(has_all)).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscription_delivers_every_message_once_also_after_a_gap() {
    let node = builder().start().await.unwrap();
    let mut subscription = node.subscribe("news").await.unwrap();
    for has_gap in [false, true] {
        if has_gap {
            node.publish("news", "expires").await.unwrap();
            sleep(Duration::from_secs(120)).await;
        }
        let mut expected = Vec::from_iter(has_gap.then_some(None));
        for _ in 0..40 {
            expected.push(Some(node.publish("news", "x".repeat(10_000)).await.unwrap()));
        }
        let deliveries = read_cancelling(&node, async || subscription.next().await.unwrap()).await;
        let seq_of =
            |delivery| if let Delivery::Message(message) = delivery { Some(message.seq) } else { None };
        assert_eq!(Vec::from_iter(deliveries.into_iter().map(seq_of)), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn services_report_each_change_once_even_before_the_node_has_joined() {
    for builder in [builder(), builder().seeds(["absent"])] {
        let node = builder.start().await.unwrap();
        let mut services = node.services().await.unwrap();
        for count in 1..=3 {
            node.register("web", &count.to_string(), &Registration::new(80)).await.unwrap();
            assert_eq!(read_cancelling(&node, async || services.next().await.unwrap().len()).await, [count]);
        }
        // The answer to a cancelled call must not pass for the current list.
        node.register("web", "4", &Registration::new(80)).await.unwrap();
        assert_eq!(services.current().await.unwrap().len(), 4);
        assert_eq!(read_cancelling(&node, async || services.changed().await.unwrap().len()).await, [4]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_live_service_and_a_balancer_lose_nothing() {
    let node = builder().start().await.unwrap();
    let mut service = node.live_service("web").await.unwrap();
    let balancer = node.balancer("web", BalancingStrategy::RoundRobin).await.unwrap();
    for count in 1..=3 {
        assert!(poll_once(service.wait_for(|instances| instances.len() == count)).is_none());
        node.register("web", &count.to_string(), &Registration::new(80)).await.unwrap();
        assert_eq!(read_cancelling(&node, async || service.changed().await.unwrap().len()).await, [count]);
    }
    drop(service);
    let mut picked = BTreeSet::new();
    for _ in 0..3 {
        sleep(Duration::from_secs(2)).await;
        assert!(poll_once(balancer.choose()).is_none());
        sleep(Duration::from_millis(1)).await;
        picked.insert(poll_once(balancer.choose()).unwrap().unwrap().id.clone());
    }
    assert_eq!(picked.len(), 3, "a cancelled pick takes no turn");
}
