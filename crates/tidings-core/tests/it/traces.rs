//! Traces, beside what really happened.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{
    ArrivalPath, EventKind, Key, NodeName, PublishError, QueryId, QueryReply, Request, TraceArrival, Value,
    WriteError,
};

use crate::queries::{Net, at};

fn trace(net: &mut Net, value: &str, wait: u64) -> QueryId {
    let request = Request::new(Key::new("traced").unwrap(), Some(Value::from(value)));
    let (id, version) = net.nodes[0].trace_write(at(net.now), request, Duration::from_millis(wait)).unwrap();
    assert_eq!(net.nodes[0].own_version(), version);
    net.drain(0);
    id
}

fn arrivals(replies: Vec<QueryReply>) -> BTreeMap<NodeName, TraceArrival> {
    let arrivals = replies.into_iter().filter_map(|reply| {
        if let QueryReply::Arrival(arrival) = reply {
            return Some((arrival.node.clone(), arrival));
        }
        assert_eq!(reply, QueryReply::Over);
        None
    });
    arrivals.collect()
}

/// When each node had the write, by the clock of the simulation.
fn truth(net: &mut Net, begun: u64) -> BTreeMap<NodeName, u64> {
    let wall = at(begun).wall;
    let came = net.nodes.iter_mut().filter_map(|node| {
        let mut events = std::iter::from_fn(|| node.poll_event());
        let set = events
            .find(|event| matches!(&event.kind, EventKind::Set { key, .. } if key.as_str() == "traced"));
        Some((node.name().clone(), u64::try_from(set?.at.since(wall).as_millis()).unwrap()))
    });
    came.collect()
}

const NAMES: [&str; 12] =
    ["ann", "bob", "cid", "dan", "eve", "fay", "gus", "hal", "ida", "jim", "kim", "leo"];

#[test]
fn a_trace_says_when_each_node_had_the_write() {
    for seed in 0..30 {
        let mut net = Net::new(&NAMES, seed);
        let late = usize::try_from(seed % 3).unwrap() * 10;
        net.faults = if seed % 2 == 0 { (0, 0, late) } else { (20, 20, late) };
        let begun = net.now;
        let id = trace(&mut net, "hello", 20_000);
        net.run(20_000);
        let replies = net.replies_to(id);
        let truth = truth(&mut net, begun);
        assert_eq!(replies.last(), Some(&QueryReply::Over));
        let arrivals = arrivals(replies);
        assert_eq!(arrivals.len(), NAMES.len(), "seed {seed}: {arrivals:?}");
        // Now and then, a round is faster.
        let told = arrivals.values().filter(|arrival| arrival.way == ArrivalPath::Rumor).count();
        assert!(told >= if seed % 2 == 0 { 9 } else { 6 }, "seed {seed}: {arrivals:?}");
        for (node, arrival) in arrivals {
            let after = truth[&node] as f64;
            let error = arrival.error.as_secs_f64() * 1e3;
            let said = arrival.after.as_secs_f64() * 1e3;
            assert!((said - after).abs() <= error, "seed {seed}: at {after} ms, and not {arrival:?}");
            let came = net.copies.get(&address_of(&net, &node)).copied().unwrap_or(0);
            assert_eq!(arrival.copies, came, "seed {seed}: {arrival:?}");
            assert_eq!(arrival.way == ArrivalPath::Own, node.as_str() == "ann");
            // The version, the length of the key and of the value, and both.
            assert_eq!(arrival.bytes, u64::from(came) * (1 + 1 + 1 + 6 + 1 + 5));
        }
    }
}

fn address_of(net: &Net, name: &NodeName) -> std::net::SocketAddr {
    net.nodes.iter().find(|node| node.name() == name).unwrap().address()
}

/// Copies are counted for a second.
#[test]
fn a_trace_takes_a_second_more_and_leaves_nothing_behind() {
    let mut net = Net::new(&["ann", "bob", "cid"], 1);
    let id = trace(&mut net, "hello", 9_000);
    net.run(900);
    assert_eq!(arrivals(net.replies_to(id)).len(), 1, "only the writer's own");
    net.run(300);
    let replies = net.replies_to(id);
    assert_eq!((replies.len(), replies.last()), (3, Some(&QueryReply::Over)));
    net.run(300);
    assert!(net.nodes.iter().all(|node| node.bookkeeping_stats(at(net.now).moment).queries == 0));
}

#[test]
fn a_write_that_is_refused_asks_nothing() {
    let mut net = Net::new(&["ann", "bob"], 1);
    let now = at(net.now);
    let mut trace = |key: &str, value: &[u8]| {
        let request = Request::new(Key::new(key).unwrap(), Some(Value::from(value)));
        net.nodes[0].trace_write(now, request, Duration::from_secs(3)).map(|_| ())
    };
    let reserved = trace("tidings/x", b"");
    assert!(matches!(reserved, Err(PublishError::Write(WriteError::Reserved { .. }))), "{reserved:?}");
    let long = trace("k", &[0; Value::MAX_LEN + 1]);
    assert!(matches!(long, Err(PublishError::Write(WriteError::ValueTooLong { .. }))), "{long:?}");
    assert_eq!(net.nodes[0].bookkeeping_stats(now.moment).queries, 0);
    assert_eq!(net.nodes[0].poll_reply(), None);
}
