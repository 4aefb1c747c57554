//! Queries, between cores that are driven by hand, over a network that loses, doubles and delays datagrams from a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{
    Body, Config, Delta, DeltaBatch, DeltaSpan, Entry, Generation, Gossiper, Heartbeat, HeartbeatState,
    Identity, Introduction, Key, MemberState, Message, MessageCodec, MessageSource, Moment, NodeName,
    PublishError, QueryId, QueryReply, RejectedMessageError, ReplyPart, ReplyReceipt, Rng, Sender, Time,
    Topic, Transmit, Value, Version, WallClock, WriteError,
};

const LIFE: u64 = 1_800_000_000_000;

pub(crate) fn at(millis: u64) -> Time {
    let moment = Moment::default() + Duration::from_millis(millis);
    Time { moment, wall: WallClock(LIFE + millis) }
}

fn name(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

fn address(name: &str) -> SocketAddr {
    let [.., b, c, d] = self::name(name).id().0.to_be_bytes();
    ([10, b, c, d], 1).into()
}

fn node(name: &str, config: Config, now: u64) -> Gossiper {
    let me = Identity { name: self::name(name), address: address(name), saved: None };
    Gossiper::new(config, me, u64::from(name.as_bytes()[0]), at(now)).unwrap()
}

fn topic() -> Topic {
    Topic::new("news").unwrap()
}

/// Nodes whose users answer each question at once.
pub(crate) struct Net {
    pub(crate) nodes: Vec<Gossiper>,
    /// How many subscribers each node has, and how long their answers are. A node that is not here says nothing.
    subscribers: BTreeMap<NodeName, (u32, usize)>,
    pub(crate) now: u64,
    rng: Rng,
    /// How many of a hundred datagrams are lost, how many come twice, and by how many milliseconds they are late at most.
    pub(crate) faults: (usize, usize, usize),
    ways: BTreeMap<(u64, u64), (SocketAddr, SocketAddr, Vec<u8>)>,
    sent: u64,
    /// How many datagrams with replies or receipts were sent.
    replies: u64,
    /// How many times a value of the key `traced` came to each node.
    pub(crate) copies: BTreeMap<SocketAddr, u32>,
}

impl Net {
    pub(crate) fn new(names: &[&str], seed: u64) -> Self {
        let mut nodes: Vec<_> = names.iter().map(|name| node(name, Config::new("test"), 0)).collect();
        let last = address(names[names.len() - 1]);
        nodes.iter_mut().for_each(|node| node.handle_seeds(at(0), vec![last]));
        let subscribers = (0..).zip(names).map(|(count, &name)| (self::name(name), (count, 10))).collect();
        let ways = BTreeMap::new();
        let rng = Rng::new(seed);
        let mut net = Self {
            nodes,
            subscribers,
            now: 0,
            rng,
            faults: (0, 0, 0),
            ways,
            sent: 0,
            replies: 0,
            copies: BTreeMap::new(),
        };
        net.run(5_000);
        net
    }

    pub(crate) fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now += 1;
            while self.ways.first_key_value().is_some_and(|((due, _), _)| *due <= self.now) {
                let (_, (from, to, bytes)) = self.ways.pop_first().unwrap();
                self.deliver(from, to, &bytes);
            }
            for place in 0..self.nodes.len() {
                let node = &mut self.nodes[place];
                if node.poll_timeout() <= at(self.now).moment {
                    node.handle_timeout(at(self.now));
                    assert!(node.poll_timeout() > at(self.now).moment, "it would be called for ever");
                }
                self.drain(place);
            }
        }
    }

    fn deliver(&mut self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        let message = MessageCodec::new("test").decode(bytes).unwrap();
        let Some(place) = self.nodes.iter().position(|node| node.address() == to) else { return };
        let peer = MessageSource::Datagram { from, len: bytes.len() };
        let copies = copies_in(&message);
        if self.nodes[place].handle_message(at(self.now), peer, message).is_ok() {
            *self.copies.entry(to).or_default() += copies;
        }
        self.drain(place);
    }

    pub(crate) fn drain(&mut self, place: usize) {
        let now = at(self.now);
        let node = &mut self.nodes[place];
        while let Some(query) = node.poll_query() {
            assert_eq!((query.topic, query.value), (topic(), Value::from("who?")));
            let Some(&(count, len)) = self.subscribers.get(node.name()) else { continue };
            node.handle_subscriber_count(now, query.id, count);
            for nth in 0..count {
                let content = format!("{} {nth} {}", node.name(), "x".repeat(len));
                assert_eq!(node.answer_query(now, query.id, nth, Value::from(content)), Ok(true));
                assert!(node.answer_query(now, query.id, nth, Value::from("again")).is_ok());
            }
            assert_eq!(node.answer_query(now, query.id, count, Value::from("of nobody")), Ok(false));
            node.handle_subscriber_count(now, query.id, count + 1);
        }
        let from = node.address();
        let sent: Vec<_> = std::iter::from_fn(|| node.poll_transmit()).collect();
        for sent in sent {
            let Transmit::Datagram { to, message } = sent else { continue };
            self.replies += u64::from(matches!(message.body, Body::Reply(_) | Body::Receipt(_)));
            let bytes = MessageCodec::new("test").encode(&message);
            assert!(bytes.len() <= 1_200);
            let (lost, twice, late) = self.faults;
            if self.rng.random_ratio(lost, 100) {
                continue;
            }
            for _ in 0..1 + usize::from(self.rng.random_ratio(twice, 100)) {
                let due = self.now + 1 + self.rng.random_below(late + 1) as u64;
                self.ways.insert((due, self.sent), (from, to, bytes.clone()));
                self.sent += 1;
            }
        }
    }

    fn ask(&mut self, wait: u64) -> QueryId {
        let id = self.nodes[0]
            .query(at(self.now), &topic(), Value::from("who?"), Duration::from_millis(wait))
            .unwrap();
        self.drain(0);
        id
    }

    /// What has come of the query `id` of the first node.
    pub(crate) fn replies_to(&mut self, id: QueryId) -> Vec<QueryReply> {
        let all = std::iter::from_fn(|| self.nodes[0].poll_reply());
        all.map(|(of, reply)| (assert_eq!(of, id), reply).1).collect()
    }
}

/// How many values of the key `traced` a message brings.
fn copies_in(message: &Message) -> u32 {
    let deltas = if let Body::Ack(ack) = &message.body {
        &ack.deltas
    } else if let Body::Ack2(news) = &message.body {
        &news.deltas
    } else if let Body::Push(push) = &message.body {
        &push.deltas
    } else if let Body::Rumor(rumor) = &message.body {
        &rumor.deltas
    } else {
        return 0;
    };
    let entries = deltas.iter().flat_map(|delta| &delta.entries);
    u32::try_from(entries.filter(|(key, _)| key.as_str() == "traced").count()).unwrap()
}

/// The replies, with the subscribers of each node and all their answers, in any order, and nothing twice.
fn are_whole(replies: &[QueryReply], subscribers: &BTreeMap<NodeName, (u32, usize)>) {
    let mut said = BTreeMap::new();
    let mut answers = BTreeSet::new();
    for (place, reply) in replies.iter().enumerate() {
        match reply {
            QueryReply::Subscribers { node, count } => assert_eq!(said.insert(node.clone(), *count), None),
            QueryReply::Answer { node, nth, value } => {
                assert!(*nth < said[node] && answers.insert((node.clone(), *nth)));
                let start = format!("{node} {nth} x");
                assert!(value.as_bytes().starts_with(start.as_bytes()));
                assert_eq!(value.as_bytes().len(), start.len() - 1 + subscribers[node].1);
            }
            QueryReply::Over => assert_eq!(place + 1, replies.len()),
            QueryReply::NotUnderstood { .. } | QueryReply::Dropped { .. } | _ => panic!("{reply:?}"),
        }
    }
    assert_eq!(said, subscribers.iter().map(|(node, (count, _))| (node.clone(), *count)).collect());
    assert_eq!(answers.len(), said.values().sum::<u32>() as usize);
    assert_eq!(replies.last(), Some(&QueryReply::Over));
}

#[test]
fn each_subscriber_answers_once_and_straight_to_the_asker() {
    let mut net = Net::new(&["ann", "bob", "cid", "dan"], 1);
    let before = net.nodes[1].own_version();
    let id = net.ask(3_000);
    net.run(200);
    are_whole(&net.replies_to(id), &net.subscribers);
    // A count, the answers, and a receipt for each datagram.
    assert!(net.replies <= 3 * 4, "{}", net.replies);
    assert_eq!(net.nodes[1].own_version(), before, "no answer is in the state");
    net.run(1_000);
    assert!(net.nodes.iter().all(|node| node.bookkeeping_stats(at(net.now).moment).queries == 0));
}

/// Not all answer at the same moment, and no answer is copied from node to node.
#[test]
fn a_hundred_nodes_answer_soon_and_in_four_datagrams_each() {
    let names: Vec<_> = (0..100).map(|number| format!("n{number}")).collect();
    let mut net = Net::new(&names.iter().map(String::as_str).collect::<Vec<_>>(), 1);
    net.run(10_000);
    net.subscribers.values_mut().for_each(|(count, _)| *count = 1);
    let id = net.ask(3_000);
    let begun = net.now;
    let mut replies = Vec::new();
    while replies.last() != Some(&QueryReply::Over) {
        net.run(1);
        replies.extend(net.replies_to(id));
    }
    are_whole(&replies, &net.subscribers);
    let took = net.now - begun;
    let sent = net.replies;
    assert!((80..300).contains(&took) && sent <= 4 * 99, "{took} ms, {sent} datagrams");
}

#[test]
fn answers_come_once_whatever_is_lost_doubled_or_late() {
    for seed in 0..40 {
        let mut net = Net::new(&["ann", "bob", "cid", "dan", "eve"], seed);
        net.faults = (25, 25, if seed % 2 == 0 { 0 } else { 30 });
        let lengths = [0, 10, 1_000, 5_000, 60_000];
        let lengths = lengths.into_iter().cycle().skip(usize::try_from(seed).unwrap());
        net.subscribers.values_mut().zip(lengths).for_each(|((_, len), length)| *len = 1 + length);
        let id = net.ask(20_000);
        net.run(19_000);
        are_whole(&net.replies_to(id), &net.subscribers);
        net.run(10_000);
        assert!(
            net.nodes.iter().all(|node| node.bookkeeping_stats(at(net.now).moment).queries == 0),
            "seed {seed}"
        );
    }
}

#[test]
fn whoever_says_nothing_is_missing_when_the_time_is_over() {
    let mut net = Net::new(&["ann", "bob", "cid"], 1);
    let silent = net.subscribers.remove(&name("cid")).unwrap();
    let id = net.ask(1_000);
    net.run(900);
    let replies = net.replies_to(id);
    assert_eq!(replies.len(), 3, "two nodes, and one subscriber: {replies:?}");
    // A node that comes while the query lasts hears it, too.
    net.subscribers.insert(name("cid"), silent);
    net.run(200);
    assert_eq!(net.replies_to(id), [QueryReply::Over]);
    let id = net.ask(20_000);
    net.run(200);
    are_whole(&net.replies_to(id), &net.subscribers);
}

#[test]
fn a_newcomer_answers_and_a_node_that_is_gone_is_not_awaited() {
    let mut net = Net::new(&["ann", "bob", "cid"], 1);
    let gone = net.nodes.pop().unwrap();
    let awaited = net.subscribers.remove(gone.name()).unwrap();
    let id = net.ask(30_000);
    net.run(500);
    let mut newcomer = node("dan", Config::new("test"), net.now);
    newcomer.handle_seeds(at(net.now), vec![address("ann")]);
    net.nodes.push(newcomer);
    net.subscribers.insert(name("dan"), awaited);
    net.run(10_000);
    are_whole(&net.replies_to(id), &net.subscribers);
}

#[test]
fn a_query_is_over_when_its_user_says_so_and_a_seventeenth_one_waits() {
    let mut net = Net::new(&["ann", "bob"], 1);
    net.subscribers.clear();
    let ids: Vec<_> = (0..16).map(|_| net.ask(2_000)).collect();
    let ask = |net: &mut Net| {
        net.nodes[0].query(at(net.now), &topic(), Value::from("who?"), Duration::from_secs(2))
    };
    assert_eq!(ask(&mut net), Err(PublishError::Full { wait: Duration::from_secs(2) }));
    net.run(100);
    assert_eq!(net.nodes[1].bookkeeping_stats(at(net.now).moment).queries, 16);
    net.nodes[0].cancel_query(at(net.now), ids[3]);
    assert_eq!(net.replies_to(ids[3]), [QueryReply::Over]);
    net.nodes[0].cancel_query(at(net.now), ids[3]);
    assert_eq!(net.replies_to(ids[3]), []);
    net.run(100);
    assert_eq!(net.nodes[1].bookkeeping_stats(at(net.now).moment).queries, 15);
    assert!(ask(&mut net).is_ok());
    let long = Value::from([0; Value::MAX_LEN]);
    let refused = net.nodes[0].query(at(net.now), &topic(), long, Duration::from_secs(2));
    assert!(matches!(refused, Err(PublishError::TooLong { .. })), "{refused:?}");
    net.nodes[0].leave(at(net.now));
    assert_eq!(std::iter::from_fn(|| net.nodes[0].poll_reply()).count(), 16);
    assert_eq!(ask(&mut net), Err(WriteError::Leaving.into()));
}

/// A question takes nothing from the keys of the user, is never saved, and needs no disk.
#[test]
fn a_question_shows_at_once_and_is_gone_after_a_restart() {
    let config = Config { durable: true, max_keys: 4, max_bytes: 100, ..Config::new("test") };
    let mut ann = node("ann", config, 0);
    let persist = ann.poll_persist().unwrap();
    ann.handle_persisted(at(0), persist.mark);
    ann.handle_timeout(at(0));
    ann.query(at(0), &topic(), Value::from("who?"), Duration::from_secs(9)).unwrap();
    let id = ann.poll_query().unwrap().id;
    let key = |number: u8| Key::new(&format!("k{number}")).unwrap();
    ann.set(at(1), (0..4).map(|number| (key(number), Value::from([0; 20])))).unwrap();
    assert!(ann.set(at(1), [(key(5), Value::from(""))]).is_err());
    let saved = ann.poll_persist().unwrap().saved;
    assert_eq!(saved.entries.len(), 4, "{:?}", saved.entries);
    // There is no other node to wait for.
    assert_eq!(ann.poll_reply(), None);
    ann.handle_subscriber_count(at(2), id, 0);
    let told: Vec<_> = std::iter::from_fn(|| ann.poll_reply()).map(|(_, reply)| reply).collect();
    assert_eq!(told, [QueryReply::Subscribers { node: name("ann"), count: 0 }, QueryReply::Over]);
}

/// A message of `from`, which has just begun to live.
fn message(from: &str, exchange: u32, body: Body) -> Message {
    let head = HeartbeatState { generation: Generation(LIFE), heartbeat: Heartbeat(1) };
    let sender = Sender { id: name(from).id(), head, max: Version(1) };
    Message { sender, exchange, body }
}

/// Tells `node` that there is a node `who`, with `value` under `key` for a minute.
fn introduce(node: &mut Gossiper, now: u64, who: &str, key: &str, value: &[u8]) {
    let expires = Moment::default() + Duration::from_secs(60);
    let entry = Entry { expires, ..Entry::new(Some(Value::from(value)), Version(1)) };
    let heartbeat = Heartbeat(1);
    let age = Duration::ZERO;
    let delta = Delta {
        owner: name(who).id(),
        generation: Generation(LIFE),
        introduction: Some(Introduction {
            name: name(who),
            address: address(who),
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
    let news = DeltaBatch { deltas: vec![delta], ..DeltaBatch::default() };
    tell(node, now, who, message(who, 0, Body::Ack2(news))).unwrap();
}

fn tell(node: &mut Gossiper, now: u64, from: &str, message: Message) -> Result<(), RejectedMessageError> {
    let len = MessageCodec::new("test").encode(&message).len();
    node.handle_message(at(now), MessageSource::Datagram { from: address(from), len }, message)
}

/// The messages of queries that `node` sends, with their lengths.
fn said(node: &mut Gossiper) -> Vec<(usize, Message)> {
    let sent = std::iter::from_fn(|| node.poll_transmit());
    let datagrams = sent.filter_map(|sent| {
        let Transmit::Datagram { message, .. } = sent else { return None };
        Some((MessageCodec::new("test").encode(&message).len(), message))
    });
    datagrams.filter(|(_, message)| matches!(message.body, Body::Reply(_) | Body::Receipt(_))).collect()
}

/// The value of an entry with a question of this kind: to the subscribers of a topic, if that is 1.
fn question(kind: u8) -> Vec<u8> {
    [&[kind, 0, 0, 0, 0, 0, 0, 0, 9, 4], &b"news"[..], &[1], b"?"].concat()
}

/// A1: what nobody has shown to receive is small, and is sent a few times.
#[test]
fn an_address_that_is_not_proved_gets_ten_short_replies_at_most() {
    let mut bob = node("bob", Config::new("test"), 0);
    bob.handle_timeout(at(0));
    introduce(&mut bob, 0, "eve", "tidings/query/0", &question(1));
    let id = bob.poll_query().unwrap().id;
    bob.handle_subscriber_count(at(0), id, 1_000);
    assert!((0..100).all(|nth| bob.answer_query(at(0), id, nth, Value::from([0; 9_000])) == Ok(true)));
    let too_long = bob.answer_query(at(0), id, 100, Value::from([0; Value::MAX_LEN + 1]));
    assert!(matches!(too_long, Err(PublishError::TooLong { .. })));
    let mut first = Vec::new();
    for now in 0..50_000 {
        bob.handle_timeout(at(now));
        first.extend(said(&mut bob));
    }
    assert_eq!(first.len(), 10);
    assert!(first.iter().all(|(len, _)| *len <= 80), "{first:?}");
    // Whoever shows the number got it at that address.
    let Body::Reply(ReplyPart { query, start, .. }) = first[0].1.body else { panic!("{first:?}") };
    let receipt = |start| Body::Receipt(ReplyReceipt { query, start, through: 1 });
    let number = first[0].1.exchange;
    let forged = tell(&mut bob, 50_000, "eve", message("eve", number, receipt(!start)));
    assert_eq!(forged, Err(RejectedMessageError::Unsolicited));
    tell(&mut bob, 50_000, "eve", message("eve", !number, receipt(start))).unwrap();
    assert!(said(&mut bob).is_empty());
    tell(&mut bob, 50_000, "eve", message("eve", number, receipt(start))).unwrap();
    assert_eq!(said(&mut bob).len(), 8);
}

#[test]
fn a_node_answers_a_thousand_questions_at_a_time() {
    let mut bob = node("bob", Config::new("test"), 0);
    bob.handle_timeout(at(0));
    for number in 0..1_030 {
        introduce(&mut bob, number, &format!("n{number}"), "tidings/query/0", &question(1));
    }
    let load = bob.bookkeeping_stats(at(1_030).moment);
    assert_eq!((load.queries, bob.drop_counts().get("query_full")), (1_024, Some(&6)));
    let asked: BTreeSet<_> = std::iter::from_fn(|| bob.poll_query()).map(|query| query.id).collect();
    assert_eq!(asked.len(), 1_024, "all nodes ask with the same random number");
    bob.handle_timeout(at(70_000));
    assert_eq!(bob.bookkeeping_stats(at(70_000).moment).queries, 0);
}

#[test]
fn a_question_of_a_later_release_is_not_understood() {
    let mut bob = node("bob", Config::new("test"), 0);
    bob.handle_timeout(at(0));
    introduce(&mut bob, 0, "eve", "tidings/query/0", &question(2));
    assert_eq!(bob.poll_query(), None);
    bob.handle_timeout(at(100));
    let said = said(&mut bob);
    assert!(
        matches!(&said[..], [(_, Message { body: Body::Reply(part), .. })] if part.bytes == [0]),
        "{said:?}"
    );
}

/// An asker whom each of `others` has told of itself, and its query.
fn asker(others: &[&str]) -> (Gossiper, QueryId) {
    let mut ann = node("ann", Config::new("test"), 0);
    ann.handle_timeout(at(0));
    others.iter().for_each(|other| introduce(&mut ann, 0, other, "k", b"v"));
    let id = ann.query(at(0), &topic(), Value::from("?"), Duration::from_secs(9)).unwrap();
    (ann, id)
}

/// Tells `ann` a part of what `from` answers. Returns up to where that is confirmed.
fn reply(ann: &mut Gossiper, from: &str, query: QueryId, offset: usize, bytes: &[u8]) -> Option<u32> {
    let offset = u32::try_from(offset).unwrap();
    let part = ReplyPart { query, start: 7, offset, bytes: bytes.to_vec() };
    let _ = tell(ann, 1, from, message(from, 3, Body::Reply(part)));
    let said = said(ann);
    let [(_, Message { body, .. })] = &said[..] else { return None };
    let Body::Receipt(receipt) = body else { panic!("{body:?}") };
    Some(receipt.through)
}

#[test]
fn an_asker_takes_in_sixteen_mebibytes_and_hears_all_the_same_who_is_there() {
    let (mut ann, id) = asker(&["bob", "cid"]);
    assert_eq!(reply(&mut ann, "bob", id, 0, &[0xff, 0x7f]), Some(2));
    let start = |nth: u8| if nth < 128 { vec![nth] } else { vec![nth, 1] };
    let answer = |nth| [&start(nth)[..], &[0x80, 0x80, 0x04], &[0; Value::MAX_LEN]].concat();
    let mut offset = 2;
    let left = (0..=u8::MAX).find(|&nth| {
        let answer = answer(nth);
        offset += answer.len();
        reply(&mut ann, "bob", id, offset - answer.len(), &answer) == Some(u32::MAX)
    });
    assert_eq!(left, Some(255), "all 256 have sixteen mebibytes without what is beside them");
    assert_eq!(reply(&mut ann, "cid", id, 0, &[2, 0, 1, b'x']), Some(4));
    let told: Vec<_> = std::iter::from_fn(|| ann.poll_reply()).map(|(_, reply)| reply).collect();
    let [.., dropped, count, answer] = &told[..] else { panic!("{}", told.len()) };
    assert_eq!(*dropped, QueryReply::Dropped { node: name("bob") });
    assert_eq!(*count, QueryReply::Subscribers { node: name("cid"), count: 1 });
    assert_eq!(*answer, QueryReply::Answer { node: name("cid"), nth: 0, value: Value::from("x") });
    assert_eq!(ann.drop_counts().get("query_full"), Some(&1));
}

#[test]
fn bytes_that_are_no_answers_end_what_a_node_says() {
    let told = |node| QueryReply::Subscribers { node: name(node), count: 2 };
    let answer = |nth, value: &str| QueryReply::Answer { node: name("bob"), nth, value: Value::from(value) };
    let dropped = QueryReply::Dropped { node: name("bob") };
    for (parts, through, expected) in [
        (vec![(0, &[3, 1, 1, b'x'][..])], Some(4), vec![told("bob"), answer(1, "x")]),
        (vec![(0, &[3, 1, 1]), (0, &[3, 1, 1, b'x'])], Some(4), vec![told("bob"), answer(1, "x")]),
        (vec![(0, &[3]), (2, &[1, b'x'])], Some(1), vec![told("bob")]),
        (vec![(0, &[3, 2, 0])], Some(u32::MAX), vec![dropped.clone()]),
        (
            vec![(0, &[3, 1, 0]), (3, &[1, 0])],
            Some(u32::MAX),
            vec![told("bob"), answer(1, ""), dropped.clone()],
        ),
        (vec![(0, &[3]), (1, &[0, 0x81, 0x80, 4])], Some(u32::MAX), vec![told("bob"), dropped]),
        (vec![(0, &[0, 9, 9])], Some(u32::MAX), vec![QueryReply::NotUnderstood { node: name("bob") }]),
    ] {
        let (mut ann, id) = asker(&["bob", "cid"]);
        let last = parts.iter().map(|(offset, bytes)| reply(&mut ann, "bob", id, *offset, bytes)).last();
        assert_eq!(last, Some(through), "{parts:?}");
        let told: Vec<_> = std::iter::from_fn(|| ann.poll_reply()).map(|(_, reply)| reply).collect();
        assert_eq!(told, expected, "{parts:?}");
    }
    let (mut ann, id) = asker(&["bob"]);
    assert_eq!(reply(&mut ann, "eve", id, 0, &[1]), None, "nobody knows eve");
    assert_eq!(reply(&mut ann, "bob", QueryId(id.0 ^ 1), 0, &[1]), None);
}

/// A node that missed a write and a node that is gone show in the views of all.
#[test]
fn each_node_says_what_it_lacks_and_whom_it_does_not_take_for_live() {
    let mut net = Net::new(&["ann", "bob", "cid", "dan"], 3);
    let dan = net.nodes.pop().unwrap();
    net.run(20_000);
    let cid = net.nodes.pop().unwrap();
    net.nodes[1].set(at(net.now), [(Key::new("color").unwrap(), Value::from("green"))]).unwrap();
    net.run(200);
    net.nodes.push(cid);
    let now = at(net.now);
    let id = net.nodes[0].query_views(now, Duration::from_secs(3)).unwrap();
    net.drain(0);
    net.run(3_000);
    let mut views = BTreeMap::new();
    for reply in net.replies_to(id) {
        if let QueryReply::View(view) = reply {
            assert_eq!(view.not_live, BTreeMap::from([(dan.name().clone(), MemberState::Unreachable)]));
            views.insert(view.node.to_string(), (view.agrees, view.behind));
        }
    }
    let nothing = (true, BTreeMap::new());
    let cid = (false, BTreeMap::from([(name("bob"), 1)]));
    let expected = [("ann", nothing.clone()), ("bob", nothing), ("cid", cid)];
    assert_eq!(views, BTreeMap::from(expected.map(|(node, view)| (node.to_owned(), view))));
}
