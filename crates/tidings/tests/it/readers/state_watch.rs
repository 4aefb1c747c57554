//! Tests of `Node::watch`, which delivers a node's current state and then its changes. No test here waits for
//! a fixed time.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tidings::{Event, EventKind, Key, MemberState, Node, Notice, Snapshot, Value, Version, Watch};

fn node_builder(name: &str, seeds: &[SocketAddr]) -> tidings::Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    let listen_address = (Ipv4Addr::LOCALHOST, 0);
    Node::builder(name)
        .cluster(crate::cluster_of_this_test())
        .listen(listen_address)
        .seeds(seeds)
        .interval(Duration::from_millis(20))
}

/// Returns a one-line summary of the watch's next item: an event, or a report of missed events.
async fn next_event_summary(watch: &mut Watch) -> String {
    match watch.next().await {
        Some(Notice::Event(event)) => summarise_event(&event),
        Some(Notice::Gap { .. }) => "gap".to_owned(),
        None => "the end".to_owned(),
    }
}

/// Returns one-line summaries of the watch's next `count` items (events, or reports of missed events).
async fn next_event_summaries(watch: &mut Watch, count: usize) -> Vec<String> {
    let mut summaries = Vec::new();
    for _ in 0..count {
        summaries.push(next_event_summary(watch).await);
    }
    summaries
}

fn summarise_event(event: &Event) -> String {
    let node = &event.node;
    match &event.kind {
        EventKind::Joined => format!("{node} joined"),
        EventKind::Live => format!("{node} live"),
        EventKind::Unreachable { .. } => format!("{node} unreachable"),
        EventKind::Departed => format!("{node} departed"),
        EventKind::Forgotten { .. } => format!("{node} forgotten"),
        EventKind::Restarted => format!("{node} restarted"),
        EventKind::StreamFailed { .. } => format!("no stream to {node}"),
        EventKind::Set { key, value, .. } => format!("{node} {key}={value}"),
        EventKind::Deleted { key, .. } => format!("{node} {key} deleted"),
    }
}

#[tokio::test]
async fn a_watch_delivers_the_current_state_and_then_the_changes() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    ann.set_many([("color", "green"), ("shape", "round")]).await.unwrap();
    let mut watch = ann.watch("").await.unwrap();
    ann.set("color", "blue").await.unwrap();
    ann.delete("shape").await.unwrap();
    let initial_state = ["ann joined", "ann live", "ann color=green", "ann shape=round"];
    assert_eq!(next_event_summaries(&mut watch, 4).await, initial_state);
    assert_eq!(next_event_summaries(&mut watch, 2).await, ["ann color=blue", "ann shape deleted"]);
    ann.stop().await;
    assert_eq!(next_event_summary(&mut watch).await, "the end");
}

#[tokio::test]
async fn prefix_filter_does_not_hide_membership_changes() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let mut watch = ann.watch("none/").await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    assert_eq!(
        next_event_summaries(&mut watch, 4).await,
        ["ann joined", "ann live", "bob joined", "bob live"]
    );
    let mut later_watch = ann.watch("none/").await.unwrap();
    assert_eq!(
        next_event_summaries(&mut later_watch, 4).await,
        ["ann joined", "ann live", "bob joined", "bob live"]
    );
    bob.leave().await.unwrap();
    for watch in [&mut watch, &mut later_watch] {
        assert_eq!(next_event_summary(watch).await, "bob departed");
    }
    let mut final_watch = ann.watch("").await.unwrap();
    assert_eq!(
        next_event_summaries(&mut final_watch, 4).await,
        ["ann joined", "ann live", "bob joined", "bob departed"]
    );
}

#[tokio::test]
async fn a_watch_filters_keys_by_prefix() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    ann.set_many([("a/1", "x"), ("b/1", "x")]).await.unwrap();
    let mut watch = ann.watch("a/").await.unwrap();
    ann.delete("b/1").await.unwrap();
    ann.set_many([("a", "y"), ("a/2", "y"), ("b/2", "y")]).await.unwrap();
    ann.delete("a/1").await.unwrap();
    let summaries = next_event_summaries(&mut watch, 5).await;
    assert_eq!(summaries, ["ann joined", "ann live", "ann a/1=x", "ann a/2=y", "ann a/1 deleted"]);
}

#[tokio::test]
async fn a_lagging_watch_reports_missed_events_and_resyncs() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let mut watch = ann.watch("").await.unwrap();
    let start_position = watch.position();
    for index in 0..4_099 {
        ann.set("count", index.to_string()).await.unwrap();
    }
    assert_eq!(next_event_summaries(&mut watch, 2).await, ["ann joined", "ann live"]);
    assert_eq!(watch.next().await, Some(Notice::Gap { missed: 3 }));
    assert_eq!(next_event_summaries(&mut watch, 3).await, ["ann joined", "ann live", "ann count=4098"]);
    assert_eq!(watch.position() - start_position, 4_099);
    ann.set("count", "last").await.unwrap();
    assert_eq!(next_event_summary(&mut watch).await, "ann count=last");
    assert_eq!(watch.position() - start_position, 4_100);
}

#[tokio::test]
async fn a_caught_up_watch_matches_the_node_event_position() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let mut watch = ann.watch("").await.unwrap();
    watch.take_state();
    ann.set_many([("a", "1"), ("b", "2")]).await.unwrap();
    let position = ann.event_position().await.unwrap();
    assert_eq!(position, watch.position() + 2);
    assert_eq!(next_event_summaries(&mut watch, 2).await, ["ann a=1", "ann b=2"]);
    assert_eq!(watch.position(), position);
}

#[tokio::test]
async fn a_filtered_watch_catches_up_although_the_last_event_is_unrelated() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let mut watch = ann.watch("cfg/").await.unwrap();
    ann.set("cfg/a", "1").await.unwrap();
    ann.set("other", "1").await.unwrap();
    let goal = ann.event_position().await.unwrap();
    assert_eq!(next_event_summaries(&mut watch, 2).await, ["ann joined", "ann live"]);
    assert!(watch.position() < goal);
    assert_eq!(next_event_summary(&mut watch).await, "ann cfg/a=1");
    assert_eq!(watch.position(), goal);
}

#[tokio::test]
async fn a_watch_shows_where_the_initial_and_the_repeated_state_end() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let mut watch = ann.watch("count").await.unwrap();
    for index in 0..4_097 {
        ann.set("count", index.to_string()).await.unwrap();
    }
    assert!(!watch.is_synced());
    let mut synced_after = Vec::new();
    for _ in 0..6 {
        let summary = next_event_summary(&mut watch).await;
        synced_after.push(format!("{summary}: {}", watch.is_synced()));
    }
    let initial = ["ann joined: false", "ann live: true"];
    let repeated = ["gap: false", "ann joined: false", "ann live: false", "ann count=4096: true"];
    assert_eq!(synced_after, [&initial[..], &repeated[..]].concat());
}

#[tokio::test]
async fn neither_unrelated_keys_nor_one_large_batch_cause_a_gap() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let mut watch = ann.watch("cfg/").await.unwrap();
    watch.take_state();
    for prefix in ["other", "more", "cfg"] {
        ann.set_many((0..5_000).map(|index| (format!("{prefix}/{index}"), "1"))).await.unwrap();
    }
    assert!(
        next_event_summaries(&mut watch, 5_000).await.iter().all(|summary| summary.starts_with("ann cfg/"))
    );
    assert_eq!(watch.position(), ann.event_position().await.unwrap());
}

#[tokio::test]
async fn take_state_returns_the_initial_state_in_one_call() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    ann.set("color", "green").await.unwrap();
    let mut watch = ann.watch("").await.unwrap();
    let state: Vec<_> = watch.take_state().iter().map(summarise_event).collect();
    assert_eq!(state, ["ann joined", "ann live", "ann color=green"]);
    ann.set("color", "blue").await.unwrap();
    assert_eq!(next_event_summary(&mut watch).await, "ann color=blue");
}

/// The cluster state as a reader rebuilds it from events: each node's member state and keys, by node name.
#[derive(Debug, Default, PartialEq)]
struct ReplayedState(BTreeMap<String, (Option<MemberState>, VersionedValues)>);

type VersionedValues = BTreeMap<Key, (Version, Value)>;

impl ReplayedState {
    fn from_snapshot(snapshot: Snapshot) -> Self {
        let to_entry = |node: tidings::NodeState| {
            let keys = node.entries.into_iter().map(|(key, record)| (key, (record.version, record.value)));
            (node.member.name.to_string(), (Some(node.member.standing), keys.collect()))
        };
        Self(snapshot.nodes.into_iter().map(to_entry).collect())
    }

    fn apply_event(&mut self, event: &Event) {
        if let EventKind::Forgotten { .. } = event.kind {
            self.0.remove(event.node.as_str());
            return;
        }
        let (member_state, keys) = self.0.entry(event.node.to_string()).or_default();
        match &event.kind {
            EventKind::Live => *member_state = Some(MemberState::Live),
            EventKind::Unreachable { .. } => *member_state = Some(MemberState::Unreachable),
            EventKind::Departed => *member_state = Some(MemberState::Departed),
            EventKind::Set { key, value, version } => {
                keys.insert(key.clone(), (*version, value.clone()));
            }
            EventKind::Deleted { key, .. } => drop(keys.remove(key)),
            EventKind::Joined
            | EventKind::Restarted
            | EventKind::Forgotten { .. }
            | EventKind::StreamFailed { .. } => {}
        }
    }
}

/// A reader that misses events discards its state, and then applies the events that follow. It must end up
/// with the same state as a snapshot.
#[tokio::test]
async fn replaying_a_lagged_watch_reproduces_the_snapshot() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    bob.set("color", "green").await.unwrap();
    let mut watch = ann.watch("").await.unwrap();
    while next_event_summary(&mut watch).await != "bob color=green" {}
    ann.set("early", "x").await.unwrap();
    assert_eq!(next_event_summary(&mut watch).await, "ann early=x");
    for index in 0..4_200 {
        ann.set(format!("key-{}", index % 7), index.to_string()).await.unwrap();
    }
    for key in ["early", "key-3"] {
        ann.delete(key).await.unwrap();
    }
    assert!(matches!(watch.next().await, Some(Notice::Gap { .. })));
    let mut replayed = ReplayedState::default();
    let Some(Notice::Event(first_event)) = watch.next().await else { panic!("the state comes next") };
    replayed.apply_event(&first_event);
    for event in &watch.take_state() {
        replayed.apply_event(event);
    }
    assert_eq!(replayed, ReplayedState::from_snapshot(ann.snapshot().await.unwrap()));
    ann.set("late", "x").await.unwrap();
    ann.delete("key-5").await.unwrap();
    for _ in 0..2 {
        let Some(Notice::Event(event)) = watch.next().await else { panic!("a change comes next") };
        replayed.apply_event(&event);
    }
    assert_eq!(replayed, ReplayedState::from_snapshot(ann.snapshot().await.unwrap()));
}

/// Each reader can be turned into a `futures` stream, for use with stream combinators.
#[tokio::test(start_paused = true)]
async fn events_watches_and_subscriptions_convert_into_streams() {
    use futures_util::StreamExt as _;

    let network = tidings::testing::Network::new();
    let node = Node::builder("ann").network(&network).set("color", "green").start().await.unwrap();
    let events = node.events().into_stream();
    let watch_stream = node.watch("color").await.unwrap().into_stream();
    let mut messages = node.subscribe("news").await.unwrap().into_stream();
    node.publish("news", "one").await.unwrap();
    assert!(messages.next().await.is_some());
    node.set("color", "red").await.unwrap();
    drop(node);
    let written_value = async |notice: Notice| {
        let Notice::Event(event) = notice else { return None };
        if let EventKind::Set { value, .. } = event.kind { Some(value.to_string()) } else { None }
    };
    assert_eq!(events.filter_map(written_value).collect::<Vec<_>>().await, ["red"]);
    assert_eq!(watch_stream.filter_map(written_value).collect::<Vec<_>>().await, ["green", "red"]);
    assert!(messages.next().await.is_none() && messages.next().await.is_none());
}
