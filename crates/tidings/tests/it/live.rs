//! What a node knows, at hand; and clusters in memory, whose time passes in no time.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tidings::{Error, EventKind, Events, Lifetime, LiveNodes, Network, NetworkFaults, Node, Notice};
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);

async fn cluster<const N: usize>(network: &Network, names: [&str; N]) -> [Node; N] {
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(Node::builder(name).network(network).seeds([names[0]]).start().await.unwrap());
    }
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|live| live.len() == N).await.unwrap();
    }
    nodes.try_into().unwrap()
}

fn names(live: &LiveNodes) -> Vec<&str> {
    live.iter().map(|node| node.name.as_str()).collect()
}

/// Minutes of a cluster's life: a crash, a partition, and a departure.
#[tokio::test(start_paused = true)]
async fn live_nodes_are_current_and_can_be_awaited() {
    let began = Instant::now();
    let network = Network::new();
    let [ann, bob, cid, dan] = cluster(&network, ["ann", "bob", "cid", "dan"]).await;
    let mut live = ann.live_nodes().await.unwrap();
    bob.set("service/web", "10.0.0.7:80").await.unwrap();
    let has_web = |nodes: &LiveNodes| nodes.get("bob").is_some_and(|bob| bob.get("service/web").is_some());
    let nodes = live.wait_for(has_web).await.unwrap();
    let bob_now = nodes.get("bob").unwrap();
    assert_eq!(
        (bob_now.address, bob_now.get("service/web").unwrap().as_str()),
        (bob.address(), Some("10.0.0.7:80"))
    );
    assert_eq!(bob_now.keys().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["service/web"]);

    // A reading of before stays as it was.
    assert!(live.nodes() == nodes && bob_now != nodes.get("ann").unwrap());
    assert_eq!(bob.live_nodes().await.unwrap().nodes(), nodes, "bob sees the same");
    cid.stop().await;
    assert_eq!(names(&live.wait_for(|nodes| nodes.len() == 3).await.unwrap()), ["ann", "bob", "dan"]);
    assert_eq!(names(&nodes), ["ann", "bob", "cid", "dan"]);
    assert_ne!(live.nodes(), nodes);

    let apart = NetworkFaults::default()
        .cut([ann.address(), bob.address()].into_iter().collect::<std::collections::BTreeSet<_>>());
    dan.inject_faults(&apart).await.unwrap();
    assert_eq!(names(&live.wait_for(|nodes| nodes.len() == 2).await.unwrap()), ["ann", "bob"]);
    dan.inject_faults(&NetworkFaults::default()).await.unwrap();
    live.wait_for(|nodes| nodes.get("dan").is_some()).await.unwrap();
    bob.leave().await.unwrap();
    assert_eq!(names(&live.wait_for(|nodes| nodes.get("bob").is_none()).await.unwrap()), ["ann", "dan"]);

    assert!(began.elapsed() > Duration::from_secs(1), "the failures were detected by the paused clock");
    ann.stop().await;
    assert!(matches!(live.changed().await, Err(Error::Stopped)));
    assert!(live.nodes().is_empty(), "nobody routes by what a node knew before it ended");
    assert!(matches!(ann.get("ann", "x").await, Err(Error::Stopped)));
}

/// Reads an event when it is woken, if there is one.
struct ReadsEvents(Mutex<(Events, Vec<Option<Notice>>)>);

impl Wake for ReadsEvents {
    fn wake(self: Arc<Self>) {
        let (events, found) = &mut *self.0.lock().unwrap();
        let next = pin!(events.next()).poll(&mut Context::from_waker(Waker::noop()));
        found.push(if let Poll::Ready(notice) = next { notice } else { None });
    }
}

/// A balancer learns from the events that an instance is dead, and its caller from the live nodes.
#[tokio::test(start_paused = true)]
async fn whoever_sees_a_change_of_the_live_nodes_finds_its_event_told() {
    let network = Network::new();
    let [ann, bob] = cluster(&network, ["ann", "bob"]).await;
    let mut live = ann.live_nodes().await.unwrap();
    let mut other = ann.live_nodes().await.unwrap();
    live.changed().await.unwrap();
    let reader = Arc::new(ReadsEvents(Mutex::new((ann.events(), Vec::new()))));
    let mut changed = pin!(live.changed());
    assert!(changed.as_mut().poll(&mut Context::from_waker(&Arc::clone(&reader).into())).is_pending());
    bob.stop().await;
    other.wait_for(|nodes| nodes.len() == 1).await.unwrap();
    let found = std::mem::take(&mut reader.0.lock().unwrap().1);
    let [Some(Notice::Event(event))] = &found[..] else { panic!("{found:?}") };
    assert!(event.node == *bob.name() && matches!(event.kind, EventKind::Unreachable { .. }), "{event:?}");
}

#[tokio::test(start_paused = true)]
async fn a_read_shows_each_write_that_has_returned_and_nothing_that_has_expired() {
    let network = Network::new();
    let [ann, bob] = cluster(&network, ["ann", "bob"]).await;
    for number in 0..200 {
        let version = ann.set("number", number.to_string()).await.unwrap();
        let found = ann.get("ann", "number").await.unwrap().unwrap();
        assert_eq!((found.version, found.value.as_str().unwrap()), (version, number.to_string().as_str()));
    }
    ann.delete("number").await.unwrap();
    assert_eq!(ann.get("ann", "number").await.unwrap(), None);
    ann.set_with_lifetime([("lease", "1")], Lifetime::ttl(MINUTE)).await.unwrap();
    let mut live = bob.live_nodes().await.unwrap();
    let has_lease = |nodes: &LiveNodes| nodes.get("ann").is_some_and(|ann| ann.get("lease").is_some());
    live.wait_for(has_lease).await.unwrap();
    let left = bob.get("ann", "lease").await.unwrap().unwrap().lifetime.ttl.unwrap();
    assert!(left > MINUTE - Duration::from_secs(5) && left <= MINUTE, "{left:?}");
    tokio::time::sleep(left).await;
    assert_eq!(bob.get("ann", "lease").await.unwrap(), None);
    live.wait_for(|nodes| !has_lease(nodes)).await.unwrap();
    assert_eq!(bob.get("nobody", "lease").await.unwrap(), None);
    assert_eq!(bob.get("no name", "lease").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_new_reader_is_told_what_there_is_and_nodes_begin_with_their_keys() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let mut live = ann.live_nodes().await.unwrap();
    assert_eq!(names(&live.changed().await.unwrap()), ["ann"]);
    let pairs = [("job/load", "3"), ("job/address", "10.0.0.7:80")];
    let bob = Node::builder("bob")
        .network(&network)
        .seeds(["ann"])
        .try_set_with_lifetime(pairs, Lifetime::ephemeral())
        .unwrap();
    let bob = bob.start().await.unwrap();
    let nodes = live.changed().await.unwrap();
    let keys: Vec<_> =
        nodes.get("bob").unwrap().keys_with_prefix("job/").map(|(key, _)| key.as_str()).collect();
    assert_eq!(keys, ["job/address", "job/load"]);
    assert_eq!((&nodes).into_iter().count(), 2);
    let again = Node::builder("bob").network(&network).seeds(["ann"]).start().await;
    assert!(matches!(again, Err(Error::NameTaken { .. })), "{again:?}");
    drop(bob);
}

/// Programs start nodes in tasks of their own.
#[tokio::test(start_paused = true)]
async fn a_node_can_be_started_by_a_task() {
    let network = Network::new();
    let started = tokio::spawn(async move { Node::builder("ann").network(&network).start().await }).await;
    assert_eq!(started.unwrap().unwrap().name().as_str(), "ann");
    let unknown = Node::builder("no name").start().await.unwrap_err();
    assert_eq!(format!("{unknown:?}"), unknown.to_string(), "an error is shown as people read it");
    let seed = Node::builder("ann").seeds(["10.0.0.777"]).start().await.unwrap_err();
    assert!(format!("{seed:?}").contains("\nfix: give each seed as host:port"), "{seed:?}");
}

/// What does not fit a datagram goes by stream, also in memory.
#[tokio::test(start_paused = true)]
async fn a_network_in_memory_has_streams_and_refuses_an_address_that_is_taken() {
    let network = Network::new();
    let [ann, bob] = cluster(&network, ["ann", "bob"]).await;
    ann.set("large", vec![7; 60_000]).await.unwrap();
    let has_it = |nodes: &LiveNodes| {
        nodes.get("ann").and_then(|ann| ann.get("large")).is_some_and(|value| value.len() == 60_000)
    };
    bob.live_nodes().await.unwrap().wait_for(has_it).await.unwrap();
    assert!(bob.status().await.unwrap().received.streams + ann.status().await.unwrap().received.streams > 0);
    let taken = Node::builder("cid").network(&network).listen(ann.address()).start().await;
    assert!(matches!(taken, Err(Error::Bind { .. })), "{taken:?}");
}

/// A node that began alone meets others when it is told of them.
#[tokio::test(start_paused = true)]
async fn seeds_are_added_to_those_that_there_are() {
    let network = Network::new();
    let [ann, _bob] = cluster(&network, ["ann", "bob"]).await;
    let cid = Node::builder("cid").network(&network).start().await.unwrap();
    cid.add_seeds(["bob"]).await.unwrap();
    cid.add_seeds(["nobody"]).await.unwrap();
    ann.live_nodes().await.unwrap().wait_for(|live| live.len() == 3).await.unwrap();
    cid.live_nodes().await.unwrap().wait_for(|live| live.len() == 3).await.unwrap();
}

#[cfg(feature = "serde")]
#[tokio::test(start_paused = true)]
async fn what_is_known_can_be_serialised() {
    use serde_json::json;
    use tidings::{Key, NodeName, Snapshot, Value};

    let network = Network::new();
    let [ann] = cluster(&network, ["ann"]).await;
    ann.set_many([("color", &b"green"[..]), ("odd", &[255][..])]).await.unwrap();
    let live = serde_json::to_value(ann.live_nodes().await.unwrap().nodes()).unwrap();
    assert_eq!(live[0]["keys"], json!({"color": "green", "odd": [255]}));
    let snapshot = ann.snapshot().await.unwrap();
    let text = serde_json::to_string(&snapshot).unwrap();
    assert_eq!(serde_json::from_str::<Snapshot>(&text).unwrap(), snapshot);
    ann.register("web", "1", &tidings::Registration::new(80).with_zone("a")).await.unwrap();
    let web = serde_json::to_value(&*ann.live_service("web").await.unwrap().instances()).unwrap();
    let expected = json!([{
        "service": "web", "id": "1", "node": "ann", "address": "10.0.0.1", "port": 80, "tags": {}, "weight": 1, "zone": "a",
        "health": "passing", "live": true
    }]);
    assert_eq!(web, expected);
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
    let mut news = ann.subscribe("news").await.unwrap();
    ann.publish("news", "one").await.unwrap();
    let message = serde_json::to_value(news.next().await.unwrap()).unwrap();
    assert_eq!((&message["node"], &message["value"]), (&json!("ann"), &json!("one")));
    let views = serde_json::to_value(ann.query_views(MINUTE).await.unwrap()).unwrap();
    let expected = json!({"state": "answered", "name": "ann", "agrees": true, "behind": {}, "not_live": {}});
    assert_eq!(views, json!({"nodes": [expected]}));
    assert!(serde_json::from_str::<NodeName>("\"no name\"").is_err());
    assert_eq!(serde_json::from_str::<Key>("\"a/b\"").unwrap(), "a/b");
    assert_eq!(serde_json::from_str::<Value>("[97]").unwrap(), *"a");
}
