//! Tests traced writes, which ask every node when and how a write reached it.
//!
//! The reports are compared with the arrival times and copies that the test network observed.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{
    ArrivalPath, EventKind, Key, NodeName, PublishError, QueryId, QueryReply, Request, TraceArrival, Value,
    WriteError,
};

use crate::network::{NetworkFaults, TestNetwork, time_at_millis};

fn start_traced_write(network: &mut TestNetwork, value: &str, timeout_millis: u64) -> QueryId {
    let request = Request::new(Key::new("traced").unwrap(), Some(Value::from(value)));
    let (id, version) = network.nodes[0]
        .trace_write(time_at_millis(network.now_millis), request, Duration::from_millis(timeout_millis))
        .unwrap();
    assert_eq!(network.nodes[0].own_version(), version);
    network.answer_queries_and_send(0);
    id
}

fn arrivals_by_node(replies: Vec<QueryReply>) -> BTreeMap<NodeName, TraceArrival> {
    let arrivals = replies.into_iter().filter_map(|reply| {
        if let QueryReply::Arrival(arrival) = reply {
            return Some((arrival.node.clone(), arrival));
        }
        assert_eq!(reply, QueryReply::Over);
        None
    });
    arrivals.collect()
}

/// Returns when each node applied the traced write, in simulated milliseconds after `started_at`.
fn actual_arrival_millis(network: &mut TestNetwork, started_at: u64) -> BTreeMap<NodeName, u64> {
    let start_wall = time_at_millis(started_at).wall;
    let arrivals = network.nodes.iter_mut().filter_map(|node| {
        let mut events = std::iter::from_fn(|| node.poll_event());
        let set_event = events
            .find(|event| matches!(&event.kind, EventKind::Set { key, .. } if key.as_str() == "traced"));
        Some((node.name().clone(), u64::try_from(set_event?.at.since(start_wall).as_millis()).unwrap()))
    });
    arrivals.collect()
}

const NODE_NAMES: [&str; 12] =
    ["ann", "bob", "cid", "dan", "eve", "fay", "gus", "hal", "ida", "jim", "kim", "leo"];

#[test]
fn trace_reports_when_each_node_received_the_write() {
    for seed in 0..30 {
        let mut network = TestNetwork::new(&NODE_NAMES, seed);
        let max_delay_millis = usize::try_from(seed % 3).unwrap() * 10;
        let fault_percent = if seed % 2 == 0 { 0 } else { 20 };
        network.faults =
            NetworkFaults { loss_percent: fault_percent, duplicate_percent: fault_percent, max_delay_millis };
        let started_at = network.now_millis;
        let id = start_traced_write(&mut network, "hello", 20_000);
        network.run_for_millis(20_000);
        let replies = network.drain_replies(id);
        let actual_arrivals = actual_arrival_millis(&mut network, started_at);
        assert_eq!(replies.last(), Some(&QueryReply::Over));
        let arrivals = arrivals_by_node(replies);
        assert_eq!(arrivals.len(), NODE_NAMES.len(), "seed {seed}: {arrivals:?}");
        // Most nodes get the write by rumor, but a gossip round is sometimes faster.
        let rumor_count = arrivals.values().filter(|arrival| arrival.way == ArrivalPath::Rumor).count();
        assert!(rumor_count >= if seed % 2 == 0 { 9 } else { 6 }, "seed {seed}: {arrivals:?}");
        for (node, arrival) in arrivals {
            let actual_millis = actual_arrivals[&node] as f64;
            let error_millis = arrival.error.as_secs_f64() * 1e3;
            let reported_millis = arrival.after.as_secs_f64() * 1e3;
            assert!(
                (reported_millis - actual_millis).abs() <= error_millis,
                "seed {seed}: at {actual_millis} ms, and not {arrival:?}"
            );
            let received_copies =
                network.traced_write_copies.get(&node_address(&network, &node)).copied().unwrap_or(0);
            assert_eq!(arrival.copies, received_copies, "seed {seed}: {arrival:?}");
            assert_eq!(arrival.way == ArrivalPath::Own, node.as_str() == "ann");
            // One copy has a flags byte, the version, and the key and the value with their length prefixes.
            assert_eq!(arrival.bytes, u64::from(received_copies) * (1 + 1 + 1 + 6 + 1 + 5));
        }
    }
}

fn node_address(network: &TestNetwork, name: &NodeName) -> std::net::SocketAddr {
    network.nodes.iter().find(|node| node.name() == name).unwrap().address()
}

/// After receiving a traced write, a node counts duplicate copies of it for one second, and only then reports
/// to the node that started the trace.
#[test]
fn write_trace_ends_and_cleans_up_after_one_second() {
    let mut network = TestNetwork::new(&["ann", "bob", "cid"], 1);
    let id = start_traced_write(&mut network, "hello", 9_000);
    network.run_for_millis(900);
    assert_eq!(arrivals_by_node(network.drain_replies(id)).len(), 1, "only the writer's own");
    network.run_for_millis(300);
    let replies = network.drain_replies(id);
    assert_eq!((replies.len(), replies.last()), (3, Some(&QueryReply::Over)));
    network.run_for_millis(300);
    assert!(
        network
            .nodes
            .iter()
            .all(|node| node.bookkeeping_stats(time_at_millis(network.now_millis).moment).queries == 0)
    );
}

#[test]
fn rejected_write_starts_no_tracing_query() {
    let mut network = TestNetwork::new(&["ann", "bob"], 1);
    let now = time_at_millis(network.now_millis);
    let mut try_trace = |key: &str, value: &[u8]| {
        let request = Request::new(Key::new(key).unwrap(), Some(Value::from(value)));
        network.nodes[0].trace_write(now, request, Duration::from_secs(3)).map(|_| ())
    };
    let reserved_key_result = try_trace("tidings/x", b"");
    assert!(
        matches!(reserved_key_result, Err(PublishError::Write(WriteError::Reserved { .. }))),
        "{reserved_key_result:?}"
    );
    let long_value_result = try_trace("k", &[0; Value::MAX_LEN + 1]);
    assert!(
        matches!(long_value_result, Err(PublishError::Write(WriteError::ValueTooLong { .. }))),
        "{long_value_result:?}"
    );
    assert_eq!(network.nodes[0].bookkeeping_stats(now.moment).queries, 0);
    assert_eq!(network.nodes[0].poll_reply(), None);
}
