//! Tests cluster-wide queries: collecting answers, deadlines, limits and malformed replies.
//!
//! A query spreads by gossip, and each node replies directly to the requester. Most tests run on
//! `TestNetwork`, which loses, duplicates and delays datagrams according to a random seed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::internal::{
    Body, Delta, DeltaBatch, DeltaSpan, HeartbeatState, Introduction, MessageParts, ReplyPart, ReplyReceipt,
    Sender, SimulatorHooks,
};
use tidings_core::{
    Config, Entry, Generation, Gossiper, Heartbeat, Key, MemberState, Message, MessageCodec, MessageSource,
    Moment, NodeName, PublishError, QueryId, QueryReply, RejectedMessageError, Transmit, Value, Version,
    WriteError,
};

use crate::network::{
    NetworkFaults, START_WALL_MILLIS, TestNetwork, address, node_name, poll_whole_save, start_node,
    time_at_millis, topic,
};

/// Asserts that `replies` has each node's subscriber count and each subscriber's answer exactly once, and
/// ends with [`QueryReply::Over`].
fn assert_replies_complete(replies: &[QueryReply], subscribers: &BTreeMap<NodeName, (u32, usize)>) {
    let mut subscriber_counts = BTreeMap::new();
    let mut answers = BTreeSet::new();
    for (index, reply) in replies.iter().enumerate() {
        match reply {
            QueryReply::Subscribers { node, count } => {
                assert_eq!(subscriber_counts.insert(node.clone(), *count), None);
            }
            QueryReply::Answer { node, nth, value } => {
                assert!(*nth < subscriber_counts[node] && answers.insert((node.clone(), *nth)));
                let prefix = format!("{node} {nth} x");
                assert!(value.as_bytes().starts_with(prefix.as_bytes()));
                assert_eq!(value.as_bytes().len(), prefix.len() - 1 + subscribers[node].1);
            }
            QueryReply::Over => assert_eq!(index + 1, replies.len()),
            QueryReply::NotUnderstood { .. } | QueryReply::Dropped { .. } | _ => panic!("{reply:?}"),
        }
    }
    assert_eq!(
        subscriber_counts,
        subscribers.iter().map(|(node, (count, _))| (node.clone(), *count)).collect()
    );
    assert_eq!(answers.len(), subscriber_counts.values().sum::<u32>() as usize);
    assert_eq!(replies.last(), Some(&QueryReply::Over));
}

#[test]
fn each_subscriber_answers_once_and_directly_to_the_requester() {
    let mut network = TestNetwork::new(&["ann", "bob", "cid", "dan"], 1);
    let version_before = network.nodes[1].own_version();
    let id = network.start_query(3_000);
    network.run_for_millis(200);
    assert_replies_complete(&network.drain_replies(id), &network.subscribers);
    // Each of the three other nodes sends its count and its answers, and gets a receipt for each datagram.
    assert!(network.reply_datagram_count <= 3 * 4, "{}", network.reply_datagram_count);
    assert_eq!(network.nodes[1].own_version(), version_before, "no answer is in the state");
    network.run_for_millis(1_000);
    assert!(
        network
            .nodes
            .iter()
            .all(|node| node.bookkeeping_stats(time_at_millis(network.now_millis).moment).queries == 0)
    );
}

/// The nodes spread their replies over time, and send them directly instead of gossiping them.
#[test]
fn hundred_nodes_answer_quickly_with_at_most_four_datagrams_each() {
    let names: Vec<_> = (0..100).map(|number| format!("n{number}")).collect();
    let mut network = TestNetwork::new(&names.iter().map(String::as_str).collect::<Vec<_>>(), 1);
    network.run_for_millis(10_000);
    for (count, _) in network.subscribers.values_mut() {
        *count = 1;
    }
    let id = network.start_query(3_000);
    let started_at = network.now_millis;
    let mut replies = Vec::new();
    while replies.last() != Some(&QueryReply::Over) {
        network.run_for_millis(1);
        replies.extend(network.drain_replies(id));
    }
    assert_replies_complete(&replies, &network.subscribers);
    let elapsed_millis = network.now_millis - started_at;
    let datagram_count = network.reply_datagram_count;
    assert!(
        (80..300).contains(&elapsed_millis) && datagram_count <= 4 * 99,
        "{elapsed_millis} ms, {datagram_count} datagrams"
    );
}

#[test]
fn answers_arrive_exactly_once_despite_loss_duplication_and_delay() {
    for seed in 0..40 {
        let mut network = TestNetwork::new(&["ann", "bob", "cid", "dan", "eve"], seed);
        let max_delay_millis = if seed % 2 == 0 { 0 } else { 30 };
        network.faults = NetworkFaults { loss_percent: 25, duplicate_percent: 25, max_delay_millis };
        let lengths = [0, 10, 1_000, 5_000, 60_000];
        let lengths = lengths.into_iter().cycle().skip(usize::try_from(seed).unwrap());
        for ((_, answer_len), length) in network.subscribers.values_mut().zip(lengths) {
            *answer_len = 1 + length;
        }
        let id = network.start_query(20_000);
        network.run_for_millis(19_000);
        assert_replies_complete(&network.drain_replies(id), &network.subscribers);
        network.run_for_millis(10_000);
        assert!(
            network
                .nodes
                .iter()
                .all(|node| node.bookkeeping_stats(time_at_millis(network.now_millis).moment).queries == 0),
            "seed {seed}"
        );
    }
}

#[test]
fn query_times_out_when_a_node_never_replies() {
    let mut network = TestNetwork::new(&["ann", "bob", "cid"], 1);
    let cid_subscribers = network.subscribers.remove(&node_name("cid")).unwrap();
    let id = network.start_query(1_000);
    network.run_for_millis(900);
    let replies = network.drain_replies(id);
    assert_eq!(replies.len(), 3, "two nodes, and one subscriber: {replies:?}");
    // From now on cid replies, but only to new queries, because it has already been offered the first one.
    network.subscribers.insert(node_name("cid"), cid_subscribers);
    network.run_for_millis(200);
    assert_eq!(network.drain_replies(id), [QueryReply::Over]);
    let id = network.start_query(20_000);
    network.run_for_millis(200);
    assert_replies_complete(&network.drain_replies(id), &network.subscribers);
}

#[test]
fn query_includes_new_nodes_and_skips_crashed_nodes() {
    let mut network = TestNetwork::new(&["ann", "bob", "cid"], 1);
    let crashed_node = network.nodes.pop().unwrap();
    let subscribers = network.subscribers.remove(crashed_node.name()).unwrap();
    let id = network.start_query(30_000);
    network.run_for_millis(500);
    let mut new_node = start_node("dan", Config::new("test"), network.now_millis);
    new_node.handle_seeds(time_at_millis(network.now_millis), vec![address("ann")]);
    network.nodes.push(new_node);
    network.subscribers.insert(node_name("dan"), subscribers);
    network.run_for_millis(10_000);
    assert_replies_complete(&network.drain_replies(id), &network.subscribers);
}

#[test]
fn node_runs_at_most_sixteen_concurrent_queries() {
    let mut network = TestNetwork::new(&["ann", "bob"], 1);
    network.subscribers.clear();
    let ids: Vec<_> = (0..16).map(|_| network.start_query(2_000)).collect();
    let try_query = |network: &mut TestNetwork| {
        network.nodes[0].query(
            time_at_millis(network.now_millis),
            &topic(),
            Value::from("who?"),
            Duration::from_secs(2),
        )
    };
    assert_eq!(try_query(&mut network), Err(PublishError::TooManyQueries { most: 16 }));
    network.run_for_millis(100);
    assert_eq!(network.nodes[1].bookkeeping_stats(time_at_millis(network.now_millis).moment).queries, 16);
    network.nodes[0].cancel_query(time_at_millis(network.now_millis), ids[3]);
    assert_eq!(network.drain_replies(ids[3]), [QueryReply::Over]);
    network.nodes[0].cancel_query(time_at_millis(network.now_millis), ids[3]);
    assert_eq!(network.drain_replies(ids[3]), []);
    network.run_for_millis(100);
    assert_eq!(network.nodes[1].bookkeeping_stats(time_at_millis(network.now_millis).moment).queries, 15);
    assert!(try_query(&mut network).is_ok());
    let oversized_value = Value::from([0; Value::MAX_LEN]);
    let result = network.nodes[0].query(
        time_at_millis(network.now_millis),
        &topic(),
        oversized_value,
        Duration::from_secs(2),
    );
    assert!(matches!(result, Err(PublishError::TooLong { .. })), "{result:?}");
    network.nodes[0].leave(time_at_millis(network.now_millis));
    assert_eq!(std::iter::from_fn(|| network.nodes[0].poll_reply()).count(), 16);
    assert_eq!(try_query(&mut network), Err(WriteError::Leaving.into()));
}

/// A query does not count against the limits for ordinary keys, and does not wait for the disk.
#[test]
fn query_starts_immediately_and_is_never_saved() {
    let config = Config { durable: true, max_keys: 4, max_bytes: 100, ..Config::new("test") };
    let mut ann = start_node("ann", config, 0);
    let persist = poll_whole_save(&mut ann).unwrap();
    ann.handle_persisted(time_at_millis(0), persist.mark);
    ann.handle_timeout(time_at_millis(0));
    ann.query(time_at_millis(0), &topic(), Value::from("who?"), Duration::from_secs(9)).unwrap();
    let id = ann.poll_query().unwrap().id;
    let key = |number: u8| Key::new(&format!("k{number}")).unwrap();
    ann.set(time_at_millis(1), (0..4).map(|number| (key(number), Value::from([0; 20])))).unwrap();
    assert!(ann.set(time_at_millis(1), [(key(5), Value::from(""))]).is_err());
    let saved = poll_whole_save(&mut ann).unwrap().saved;
    assert_eq!(saved.entries.len(), 4, "{:?}", saved.entries);
    // There is no other node to wait for.
    assert_eq!(ann.poll_reply(), None);
    ann.handle_subscriber_count(time_at_millis(2), id, 0);
    let replies: Vec<_> = std::iter::from_fn(|| ann.poll_reply()).map(|(_, reply)| reply).collect();
    assert_eq!(replies, [QueryReply::Subscribers { node: node_name("ann"), count: 0 }, QueryReply::Over]);
}

/// Builds a message from the node `sender_name`, as it would send just after starting.
fn message_from(sender_name: &str, exchange: u32, body: Body) -> Message {
    let heartbeat_state =
        HeartbeatState { generation: Generation(START_WALL_MILLIS), heartbeat: Heartbeat(1) };
    let sender = Sender { id: node_name(sender_name).id(), heartbeat: heartbeat_state, max: Version(1) };
    Message::new(sender, exchange, body)
}

/// Makes the member `member_name` known to `node`. The member owns `key`, whose `value` expires one minute
/// after the start.
fn introduce_member(node: &mut Gossiper, now_millis: u64, member_name: &str, key: &str, value: &[u8]) {
    let expires = Moment::default() + Duration::from_secs(60);
    let entry = Entry { expires, ..Entry::new(Some(Value::from(value)), Version(1)) };
    let heartbeat = Heartbeat(1);
    let age = Duration::ZERO;
    let delta = Delta {
        owner: node_name(member_name).id(),
        generation: Generation(START_WALL_MILLIS),
        introduction: Some(Introduction {
            name: node_name(member_name),
            address: address(member_name),
            heartbeat,
            age,
            is_unreachable: false,
        }),
        span: DeltaSpan::After(Version(0)),
        through: Version(1),
        gc: Version(0),
        max: Version(1),
        entries: vec![(Key::new(key).unwrap(), entry)],
    };
    let batch = DeltaBatch { deltas: vec![delta], ..DeltaBatch::default() };
    deliver_message(node, now_millis, member_name, message_from(member_name, 0, Body::Ack2(batch))).unwrap();
}

fn deliver_message(
    node: &mut Gossiper,
    now_millis: u64,
    sender_name: &str,
    message: Message,
) -> Result<(), RejectedMessageError> {
    let len = MessageCodec::new("test").encode(&message).len();
    node.handle_message(
        time_at_millis(now_millis),
        MessageSource::Datagram { from: address(sender_name), len },
        message,
    )
}

/// Drains the outgoing queue of `node`. Returns the query replies and their acknowledgements (receipts) from
/// the queue, each with its encoded length.
fn drain_query_messages(node: &mut Gossiper) -> Vec<(usize, Message)> {
    let transmits = std::iter::from_fn(|| node.poll_transmit());
    let datagrams = transmits.filter_map(|transmit| {
        let Transmit::Datagram { message, .. } = transmit else { return None };
        Some((MessageCodec::new("test").encode(&message).len(), message))
    });
    datagrams.filter(|(_, message)| matches!(message.body(), Body::Reply(_) | Body::Receipt(_))).collect()
}

/// Encodes a query as the value of a `tidings/query/` key. Kind 1 is a query to the subscribers of a topic.
fn encoded_query(kind: u8) -> Vec<u8> {
    [&[kind, 0, 0, 0, 0, 0, 0, 0, 9, 4], &b"news"[..], &[1], b"?"].concat()
}

/// Rule A1 of docs/protocol/addresses.md limits what is sent to an address that has not been validated, so
/// that replies cannot amplify traffic.
#[test]
fn unvalidated_address_gets_at_most_ten_short_replies() {
    let mut bob = start_node("bob", Config::new("test"), 0);
    bob.handle_timeout(time_at_millis(0));
    introduce_member(&mut bob, 0, "eve", "tidings/query/0", &encoded_query(1));
    let id = bob.poll_query().unwrap().id;
    bob.handle_subscriber_count(time_at_millis(0), id, 1_000);
    assert!(
        (0..100).all(|nth| bob.answer_query(time_at_millis(0), id, nth, Value::from([0; 9_000])) == Ok(true))
    );
    let too_long = bob.answer_query(time_at_millis(0), id, 100, Value::from([0; Value::MAX_LEN + 1]));
    assert!(matches!(too_long, Err(PublishError::TooLong { .. })));
    let mut sent_replies = Vec::new();
    for now in 0..50_000 {
        bob.handle_timeout(time_at_millis(now));
        sent_replies.extend(drain_query_messages(&mut bob));
    }
    assert_eq!(sent_replies.len(), 10);
    assert!(sent_replies.iter().all(|(len, _)| *len <= 80), "{sent_replies:?}");
    // A receipt that echoes the random exchange number validates the address.
    let &Body::Reply(ReplyPart { query, start, .. }) = sent_replies[0].1.body() else {
        panic!("{sent_replies:?}")
    };
    let receipt = |start| Body::Receipt(ReplyReceipt { query, start, through: 1 });
    let exchange = sent_replies[0].1.exchange();
    let wrong_start_result =
        deliver_message(&mut bob, 50_000, "eve", message_from("eve", exchange, receipt(!start)));
    assert_eq!(wrong_start_result, Err(RejectedMessageError::Unsolicited));
    deliver_message(&mut bob, 50_000, "eve", message_from("eve", !exchange, receipt(start))).unwrap();
    assert!(drain_query_messages(&mut bob).is_empty());
    deliver_message(&mut bob, 50_000, "eve", message_from("eve", exchange, receipt(start))).unwrap();
    assert_eq!(drain_query_messages(&mut bob).len(), 8);
}

#[test]
fn node_answers_at_most_1024_queries_at_a_time() {
    let mut bob = start_node("bob", Config::new("test"), 0);
    bob.handle_timeout(time_at_millis(0));
    for number in 0..1_030 {
        introduce_member(&mut bob, number, &format!("n{number}"), "tidings/query/0", &encoded_query(1));
    }
    let stats = bob.bookkeeping_stats(time_at_millis(1_030).moment);
    assert_eq!((stats.queries, bob.drop_counts().get("query_full")), (1_024, Some(&6)));
    let query_ids: BTreeSet<_> = std::iter::from_fn(|| bob.poll_query()).map(|query| query.id).collect();
    assert_eq!(query_ids.len(), 1_024, "the ids differ although all queries use the same random number");
    bob.handle_timeout(time_at_millis(70_000));
    assert_eq!(bob.bookkeeping_stats(time_at_millis(70_000).moment).queries, 0);
}

#[test]
fn query_of_an_unknown_kind_gets_a_not_understood_reply() {
    let mut bob = start_node("bob", Config::new("test"), 0);
    bob.handle_timeout(time_at_millis(0));
    introduce_member(&mut bob, 0, "eve", "tidings/query/0", &encoded_query(2));
    assert_eq!(bob.poll_query(), None);
    bob.handle_timeout(time_at_millis(100));
    let messages = drain_query_messages(&mut bob);
    assert!(
        matches!(&messages[..], [(_, message)] if matches!(message.body(), Body::Reply(part) if part.bytes == [0])),
        "{messages:?}"
    );
}

/// Starts a node that knows the members `member_names`, and lets it send a query. Returns the node and the
/// query's id.
fn start_requester(member_names: &[&str]) -> (Gossiper, QueryId) {
    let mut ann = start_node("ann", Config::new("test"), 0);
    ann.handle_timeout(time_at_millis(0));
    for member_name in member_names {
        introduce_member(&mut ann, 0, member_name, "k", b"v");
    }
    let id = ann.query(time_at_millis(0), &topic(), Value::from("?"), Duration::from_secs(9)).unwrap();
    (ann, id)
}

/// Delivers one fragment of a query reply from `sender_name` to `ann`, the node that sent the query. Returns
/// the offset within the reply that `ann` acknowledges, or `None` if it sends no acknowledgement.
fn deliver_reply_part(
    ann: &mut Gossiper,
    sender_name: &str,
    query: QueryId,
    offset: usize,
    bytes: &[u8],
) -> Option<u32> {
    let offset = u32::try_from(offset).unwrap();
    let part = ReplyPart { query, start: 7, offset, bytes: bytes.to_vec() };
    let _ = deliver_message(ann, 1, sender_name, message_from(sender_name, 3, Body::Reply(part)));
    let messages = drain_query_messages(ann);
    let [(_, message)] = &messages[..] else { return None };
    let body = message.body();
    let Body::Receipt(receipt) = body else { panic!("{body:?}") };
    Some(receipt.through)
}

#[test]
fn oversized_answers_are_dropped_without_blocking_other_nodes() {
    let (mut ann, id) = start_requester(&["bob", "cid"]);
    assert_eq!(deliver_reply_part(&mut ann, "bob", id, 0, &[0xff, 0x7f]), Some(2));
    let encode_index = |nth: u8| if nth < 128 { vec![nth] } else { vec![nth, 1] };
    let encode_answer = |nth| [&encode_index(nth)[..], &[0x80, 0x80, 0x04], &[0; Value::MAX_LEN]].concat();
    let mut offset = 2;
    let first_dropped = (0..=u8::MAX).find(|&nth| {
        let answer = encode_answer(nth);
        offset += answer.len();
        deliver_reply_part(&mut ann, "bob", id, offset - answer.len(), &answer) == Some(u32::MAX)
    });
    assert_eq!(first_dropped, Some(255), "256 answers and their headers exceed sixteen mebibytes");
    assert_eq!(deliver_reply_part(&mut ann, "cid", id, 0, &[2, 0, 1, b'x']), Some(4));
    let replies: Vec<_> = std::iter::from_fn(|| ann.poll_reply()).map(|(_, reply)| reply).collect();
    let [.., dropped, subscribers_reply, answer] = &replies[..] else { panic!("{}", replies.len()) };
    assert_eq!(*dropped, QueryReply::Dropped { node: node_name("bob") });
    assert_eq!(*subscribers_reply, QueryReply::Subscribers { node: node_name("cid"), count: 1 });
    assert_eq!(*answer, QueryReply::Answer { node: node_name("cid"), nth: 0, value: Value::from("x") });
    assert_eq!(ann.drop_counts().get("query_full"), Some(&1));
}

#[test]
fn malformed_bytes_end_the_senders_reply_stream() {
    let two_subscribers = |node| QueryReply::Subscribers { node: node_name(node), count: 2 };
    let answer =
        |nth, value: &str| QueryReply::Answer { node: node_name("bob"), nth, value: Value::from(value) };
    let dropped = QueryReply::Dropped { node: node_name("bob") };
    for (parts, expected_confirmed, expected) in [
        (vec![(0, &[3, 1, 1, b'x'][..])], Some(4), vec![two_subscribers("bob"), answer(1, "x")]),
        (vec![(0, &[3, 1, 1]), (0, &[3, 1, 1, b'x'])], Some(4), vec![two_subscribers("bob"), answer(1, "x")]),
        (vec![(0, &[3]), (2, &[1, b'x'])], Some(1), vec![two_subscribers("bob")]),
        (vec![(0, &[3, 2, 0])], Some(u32::MAX), vec![dropped.clone()]),
        (
            vec![(0, &[3, 1, 0]), (3, &[1, 0])],
            Some(u32::MAX),
            vec![two_subscribers("bob"), answer(1, ""), dropped.clone()],
        ),
        (vec![(0, &[3]), (1, &[0, 0x81, 0x80, 4])], Some(u32::MAX), vec![two_subscribers("bob"), dropped]),
        (vec![(0, &[0, 9, 9])], Some(u32::MAX), vec![QueryReply::NotUnderstood { node: node_name("bob") }]),
    ] {
        let (mut ann, id) = start_requester(&["bob", "cid"]);
        let mut last_confirmed = None;
        for (offset, bytes) in &parts {
            last_confirmed = Some(deliver_reply_part(&mut ann, "bob", id, *offset, bytes));
        }
        assert_eq!(last_confirmed, Some(expected_confirmed), "{parts:?}");
        let replies: Vec<_> = std::iter::from_fn(|| ann.poll_reply()).map(|(_, reply)| reply).collect();
        assert_eq!(replies, expected, "{parts:?}");
    }
    let (mut ann, id) = start_requester(&["bob"]);
    assert_eq!(deliver_reply_part(&mut ann, "eve", id, 0, &[1]), None, "eve is not a member");
    assert_eq!(deliver_reply_part(&mut ann, "bob", QueryId(id.0 ^ 1), 0, &[1]), None);
}

/// The node cid has missed a write, and the node dan has crashed. Every node must report dan as unreachable,
/// and cid must report that it lacks the write.
#[test]
fn cluster_view_query_reports_missing_updates_and_down_members() {
    let mut network = TestNetwork::new(&["ann", "bob", "cid", "dan"], 3);
    let dan = network.nodes.pop().unwrap();
    network.run_for_millis(20_000);
    let cid = network.nodes.pop().unwrap();
    network.nodes[1]
        .set(time_at_millis(network.now_millis), [(Key::new("color").unwrap(), Value::from("green"))])
        .unwrap();
    network.run_for_millis(200);
    network.nodes.push(cid);
    let now = time_at_millis(network.now_millis);
    let id = network.nodes[0].query_views(now, Duration::from_secs(3)).unwrap();
    network.answer_queries_and_send(0);
    network.run_for_millis(3_000);
    let mut views = BTreeMap::new();
    for reply in network.drain_replies(id) {
        if let QueryReply::View(view) = reply {
            assert_eq!(view.not_live, BTreeMap::from([(dan.name().clone(), MemberState::Unreachable)]));
            views.insert(view.node.to_string(), (view.agrees, view.behind));
        }
    }
    let up_to_date = (true, BTreeMap::new());
    let behind_bob = (false, BTreeMap::from([(node_name("bob"), 1)]));
    let expected = [("ann", up_to_date.clone()), ("bob", up_to_date), ("cid", behind_bob)];
    assert_eq!(views, BTreeMap::from(expected.map(|(node, view)| (node.to_owned(), view))));
}
