//! Tests of `Node::live_nodes` and other reads, on in-memory networks with a paused clock.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tidings::membership::LiveNodes;
use tidings::testing::{Network, NetworkFaults};
use tidings::{Error, EventKind, Events, Lifetime, Node, Notice};
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);

async fn start_cluster<const N: usize>(network: &Network, names: [&str; N]) -> [Node; N] {
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(Node::builder(name).network(network).seeds([names[0]]).start().await.unwrap());
    }
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|live_nodes| live_nodes.len() == N).await.unwrap();
    }
    nodes.try_into().unwrap()
}

fn node_names(live_nodes: &LiveNodes) -> Vec<&str> {
    live_nodes.iter().map(|node| node.name.as_str()).collect()
}

/// Follows a cluster through a crash, a partition and a departure, in virtual time.
#[tokio::test(start_paused = true)]
async fn live_nodes_track_writes_crashes_partitions_and_departures() {
    let started_at = Instant::now();
    let network = Network::new();
    let [ann, bob, cid, dan] = start_cluster(&network, ["ann", "bob", "cid", "dan"]).await;
    let mut live_nodes = ann.live_nodes().await.unwrap();
    bob.set("service/web", "10.0.0.7:80").await.unwrap();
    let has_web = |nodes: &LiveNodes| nodes.get("bob").is_some_and(|bob| bob.get("service/web").is_some());
    let nodes = live_nodes.wait_for(has_web).await.unwrap();
    let bob_state = nodes.get("bob").unwrap();
    assert_eq!(
        (bob_state.address, bob_state.get("service/web").unwrap().as_str()),
        (bob.address(), Some("10.0.0.7:80"))
    );
    assert_eq!(bob_state.keys().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["service/web"]);

    // A snapshot that was taken earlier does not change.
    assert!(live_nodes.nodes() == nodes && bob_state != nodes.get("ann").unwrap());
    assert_eq!(bob.live_nodes().await.unwrap().nodes(), nodes, "bob sees the same");
    cid.stop().await;
    assert_eq!(
        node_names(&live_nodes.wait_for(|nodes| nodes.len() == 3).await.unwrap()),
        ["ann", "bob", "dan"]
    );
    assert_eq!(node_names(&nodes), ["ann", "bob", "cid", "dan"]);
    assert_ne!(live_nodes.nodes(), nodes);

    let partition = NetworkFaults::default()
        .cut([ann.address(), bob.address()].into_iter().collect::<std::collections::BTreeSet<_>>());
    dan.inject_faults(&partition).await.unwrap();
    assert_eq!(node_names(&live_nodes.wait_for(|nodes| nodes.len() == 2).await.unwrap()), ["ann", "bob"]);
    dan.inject_faults(&NetworkFaults::default()).await.unwrap();
    live_nodes.wait_for(|nodes| nodes.get("dan").is_some()).await.unwrap();
    bob.leave().await.unwrap();
    assert_eq!(
        node_names(&live_nodes.wait_for(|nodes| nodes.get("bob").is_none()).await.unwrap()),
        ["ann", "dan"]
    );

    assert!(started_at.elapsed() > Duration::from_secs(1), "the failures were detected by the paused clock");
    ann.stop().await;
    assert!(matches!(live_nodes.changed().await, Err(Error::Stopped)));
    assert!(live_nodes.nodes().is_empty(), "nobody routes by what a node knew before it ended");
    assert!(matches!(ann.get("ann", "x").await, Err(Error::Stopped)));
}

/// A waker that polls an event reader once each time it is woken, and records the event if one is ready.
struct EventReadingWaker(Mutex<(Events, Vec<Option<Notice>>)>);

impl Wake for EventReadingWaker {
    fn wake(self: Arc<Self>) {
        let (events, notices) = &mut *self.0.lock().unwrap();
        let poll_result = pin!(events.next()).poll(&mut Context::from_waker(Waker::noop()));
        notices.push(if let Poll::Ready(notice) = poll_result { notice } else { None });
    }
}

/// The event for an unreachable node must be emitted before any `LiveNodesWatcher` wakes. Balancers rely on
/// events, so otherwise an application could see the node disappear from its watcher while its balancer still
/// picks that node's instances.
#[tokio::test(start_paused = true)]
async fn events_are_emitted_before_live_node_watchers_wake() {
    let network = Network::new();
    let [ann, bob] = start_cluster(&network, ["ann", "bob"]).await;
    let mut live_nodes = ann.live_nodes().await.unwrap();
    let mut second_watcher = ann.live_nodes().await.unwrap();
    live_nodes.changed().await.unwrap();
    let waker = Arc::new(EventReadingWaker(Mutex::new((ann.events(), Vec::new()))));
    let mut changed = pin!(live_nodes.changed());
    assert!(changed.as_mut().poll(&mut Context::from_waker(&Arc::clone(&waker).into())).is_pending());
    bob.stop().await;
    second_watcher.wait_for(|nodes| nodes.len() == 1).await.unwrap();
    let notices = std::mem::take(&mut waker.0.lock().unwrap().1);
    let [Some(Notice::Event(event))] = &notices[..] else { panic!("{notices:?}") };
    assert!(event.node == *bob.name() && matches!(event.kind, EventKind::Unreachable { .. }), "{event:?}");
}

#[tokio::test(start_paused = true)]
async fn reads_see_completed_writes_and_no_expired_values() {
    let network = Network::new();
    let [ann, bob] = start_cluster(&network, ["ann", "bob"]).await;
    for number in 0..200 {
        let version = ann.set("number", number.to_string()).await.unwrap();
        let record = ann.get("ann", "number").await.unwrap().unwrap();
        assert_eq!((record.version, record.value.as_str().unwrap()), (version, number.to_string().as_str()));
    }
    ann.delete("number").await.unwrap();
    assert_eq!(ann.get("ann", "number").await.unwrap(), None);
    ann.set_with_lifetime([("lease", "1")], Lifetime::ttl(MINUTE)).await.unwrap();
    let mut live_nodes = bob.live_nodes().await.unwrap();
    let has_lease = |nodes: &LiveNodes| nodes.get("ann").is_some_and(|ann| ann.get("lease").is_some());
    live_nodes.wait_for(has_lease).await.unwrap();
    let remaining_ttl = bob.get("ann", "lease").await.unwrap().unwrap().lifetime.ttl.unwrap();
    assert!(remaining_ttl > MINUTE - Duration::from_secs(5) && remaining_ttl <= MINUTE, "{remaining_ttl:?}");
    tokio::time::sleep(remaining_ttl).await;
    assert_eq!(bob.get("ann", "lease").await.unwrap(), None);
    live_nodes.wait_for(|nodes| !has_lease(nodes)).await.unwrap();
    assert_eq!(bob.get("nobody", "lease").await.unwrap(), None);
    assert_eq!(bob.get("no name", "lease").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_new_watcher_sees_current_nodes_and_initial_keys() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let mut live_nodes = ann.live_nodes().await.unwrap();
    assert_eq!(node_names(&live_nodes.changed().await.unwrap()), ["ann"]);
    let initial_keys = [("job/load", "3"), ("job/address", "10.0.0.7:80")];
    let bob = Node::builder("bob")
        .network(&network)
        .seeds(["ann"])
        .try_set_with_lifetime(initial_keys, Lifetime::ephemeral())
        .unwrap();
    let bob = bob.start().await.unwrap();
    let nodes = live_nodes.changed().await.unwrap();
    let keys: Vec<_> =
        nodes.get("bob").unwrap().keys_with_prefix("job/").map(|(key, _)| key.as_str()).collect();
    assert_eq!(keys, ["job/address", "job/load"]);
    assert_eq!((&nodes).into_iter().count(), 2);
    let duplicate_result = Node::builder("bob").network(&network).seeds(["ann"]).start().await;
    assert!(matches!(duplicate_result, Err(Error::NameTaken { .. })), "{duplicate_result:?}");
    drop(bob);
}

/// The future of `start` must be `Send`, because programs start nodes in their own tasks.
#[tokio::test(start_paused = true)]
async fn a_node_can_be_started_in_a_spawned_task() {
    let network = Network::new();
    let join_result = tokio::spawn(async move { Node::builder("ann").network(&network).start().await }).await;
    assert_eq!(join_result.unwrap().unwrap().name().as_str(), "ann");
    let name_error = Node::builder("no name").start().await.unwrap_err();
    assert_eq!(format!("{name_error:?}"), name_error.to_string(), "an error is shown as people read it");
    let seed_error = Node::builder("ann").seeds(["10.0.0.777"]).start().await.unwrap_err();
    assert!(format!("{seed_error:?}").contains("\nfix: write each seed as HOST:PORT"), "{seed_error:?}");
}

/// A value that does not fit in a datagram travels over a stream, also on the in-memory network.
#[tokio::test(start_paused = true)]
async fn memory_network_carries_streams_and_rejects_duplicate_addresses() {
    let network = Network::new();
    let [ann, bob] = start_cluster(&network, ["ann", "bob"]).await;
    ann.set("large", vec![7; 60_000]).await.unwrap();
    let has_large_value = |nodes: &LiveNodes| {
        nodes.get("ann").and_then(|ann| ann.get("large")).is_some_and(|value| value.len() == 60_000)
    };
    bob.live_nodes().await.unwrap().wait_for(has_large_value).await.unwrap();
    assert!(bob.status().await.unwrap().received.streams + ann.status().await.unwrap().received.streams > 0);
    let bind_result = Node::builder("cid").network(&network).listen(ann.address()).start().await;
    assert!(matches!(bind_result, Err(Error::Bind { .. })), "{bind_result:?}");
}

/// A node that started alone joins the cluster once it is given a seed.
#[tokio::test(start_paused = true)]
async fn add_seeds_keeps_the_existing_seeds() {
    let network = Network::new();
    let [ann, _bob] = start_cluster(&network, ["ann", "bob"]).await;
    let cid = Node::builder("cid").network(&network).start().await.unwrap();
    cid.add_seeds(["bob"]).await.unwrap();
    cid.add_seeds(["nobody"]).await.unwrap();
    ann.live_nodes().await.unwrap().wait_for(|live_nodes| live_nodes.len() == 3).await.unwrap();
    cid.live_nodes().await.unwrap().wait_for(|live_nodes| live_nodes.len() == 3).await.unwrap();
}

#[cfg(feature = "serde")]
#[tokio::test(start_paused = true)]
async fn public_state_types_serialise_to_the_expected_json() {
    use serde_json::json;
    use tidings::{Key, NodeName, Snapshot, Value};

    let network = Network::new();
    let [ann] = start_cluster(&network, ["ann"]).await;
    ann.set_many([("color", &b"green"[..]), ("odd", &[255][..])]).await.unwrap();
    let live_nodes_json = serde_json::to_value(ann.live_nodes().await.unwrap().nodes()).unwrap();
    assert_eq!(live_nodes_json[0]["keys"], json!({"color": "green", "odd": [255]}));
    let snapshot = ann.snapshot().await.unwrap();
    let snapshot_json = serde_json::to_string(&snapshot).unwrap();
    assert_eq!(serde_json::from_str::<Snapshot>(&snapshot_json).unwrap(), snapshot);
    ann.register("web", "1", &tidings::services::Registration::new(80).with_zone("a")).await.unwrap();
    let instances_json = serde_json::to_value(&*ann.live_service("web").await.unwrap().instances()).unwrap();
    let expected = json!([{
        "service": "web", "id": "1", "node": "ann", "address": "10.0.0.1", "port": 80, "tags": {}, "weight": 1, "zone": "a",
        "health": "passing", "live": true
    }]);
    assert_eq!(instances_json, expected);
    let status = serde_json::to_value(ann.status().await.unwrap()).unwrap();
    assert_eq!(
        (&status["name"], &status["mode"], &status["disk"]),
        (&json!("ann"), &json!("push-pull"), &json!("none"))
    );
    ann.set_with_lifetime([("lease", "7")], Lifetime::ephemeral()).await.unwrap();
    let lease = serde_json::to_value(ann.get("ann", "lease").await.unwrap()).unwrap();
    assert_eq!(
        (&lease["value"], &lease["ephemeral"], lease.get("ttl_ms")),
        (&json!("7"), &json!(true), None)
    );
    let mut subscription = ann.subscribe("news").await.unwrap();
    ann.publish("news", "one").await.unwrap();
    let message = serde_json::to_value(subscription.next().await.unwrap()).unwrap();
    assert_eq!((&message["node"], &message["value"]), (&json!("ann"), &json!("one")));
    let views = serde_json::to_value(ann.query_views(MINUTE).await.unwrap()).unwrap();
    let expected = json!({"state": "answered", "name": "ann", "agrees": true, "behind": {}, "not_live": {}});
    assert_eq!(views, json!({"nodes": [expected]}));
    assert!(serde_json::from_str::<NodeName>("\"no name\"").is_err());
    assert_eq!(serde_json::from_str::<Key>("\"a/b\"").unwrap(), "a/b");
    assert_eq!(serde_json::from_str::<Value>("[97]").unwrap(), *"a");
}
