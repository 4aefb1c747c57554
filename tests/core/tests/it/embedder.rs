//! Two nodes as a program drives them that was written for a released `tidings-core`: it matches all that the drive loop
//! tells it, without `_` and without `..`. A variant or a field more of [`Transmit`], [`Peer`], [`Event`] or [`Persist`] would
//! break it, and then this does not compile.
//!
//! What these two nodes do not need is called at the end, with its types, by functions that never run. A release adds
//! lines there, and changes none.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{
    Arrival, Config, ConfigError, Conflict, Delivery, Event, EventKind, Generation, Gossiper, Identity, Key,
    Lifetime, Message, Moment, NodeId, NodeName, Outcome, Peer, Persist, PersistMark, Policy, PublishError,
    Query, QueryId, Question, Rejected, RemoveError, Removed, Reply, Request, RequestError, RequestId, Saved,
    Seal, Standing, StreamEnd, StreamId, Time, Topic, TopicReader, Transmit, Unanswered, Value, Version,
    View, WallClock, WriteError,
};

/// One end of a stream: whose it is, and what that one calls it.
type End = (usize, StreamId);

/// What is under way to a node.
enum Way {
    Datagram { from: SocketAddr, bytes: Vec<u8> },
    Wish { other: End },
    Frame { stream: StreamId, bytes: Vec<u8> },
    Written { stream: StreamId },
    Closed { stream: StreamId },
}

struct Driver {
    nodes: Vec<Gossiper>,
    seal: Seal,
    now: Time,
    ways: Vec<(usize, Way)>,
    /// The other end of each stream that is open, and the frames that wait until it is.
    links: BTreeMap<End, End>,
    waiting: BTreeMap<End, Vec<Vec<u8>>>,
    streams: usize,
    saved: usize,
    told: Vec<(usize, String)>,
}

fn address(number: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 7_000 + u16::try_from(number).unwrap()))
}

fn key(key: &str) -> Key {
    Key::new(key).unwrap()
}

impl Driver {
    fn new(count: usize) -> Self {
        let now = Time { moment: Moment::default(), wall: WallClock(1_800_000_000_000) };
        let start = |number: usize| {
            let name = NodeName::new(&format!("node-{number}")).unwrap();
            let me = Identity { name, address: address(number), saved: None };
            let config = Config { durable: number == 0, ..Config::new("test") };
            let mut node = Gossiper::new(config, me, number as u64, now).unwrap();
            node.handle_seeds(now, vec![address(0)]);
            node
        };
        let nodes = (0..count).map(start).collect();
        let seal = Seal::new("test");
        let links = BTreeMap::new();
        let waiting = BTreeMap::new();
        Self { nodes, seal, now, ways: Vec::new(), links, waiting, streams: 0, saved: 0, told: Vec::new() }
    }

    /// Sleeps until the earliest time-out, and then does all that there is to do.
    fn step(&mut self) {
        let next = self.nodes.iter().map(Gossiper::poll_timeout).min().unwrap().max(self.now.moment);
        self.now.wall = self.now.wall + next.since(self.now.moment);
        self.now.moment = next;
        for number in 0..self.nodes.len() {
            self.nodes[number].handle_timeout(self.now);
            self.drain(number);
        }
        while !self.ways.is_empty() {
            let (to, way) = self.ways.remove(0);
            self.arrive(to, way);
            self.drain(to);
        }
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..1_000 {
            if holds(self) {
                return;
            }
            self.step();
        }
        panic!("never: {what}");
    }

    fn drain(&mut self, number: usize) {
        while let Some(Persist { mark, saved }) = self.nodes[number].poll_persist() {
            assert!(saved.generation > Generation(0));
            self.saved += 1;
            self.nodes[number].handle_persisted(self.now, mark);
        }
        while let Some(sent) = self.nodes[number].poll_transmit() {
            self.send(number, sent);
        }
        while let Some(Event { at: _, node, generation: _, kind }) = self.nodes[number].poll_event() {
            let told = match kind {
                EventKind::Joined => "joined",
                EventKind::Live => "live",
                EventKind::Unreachable { phi: _, cause: _ } => "unreachable",
                EventKind::Departed => "departed",
                EventKind::Forgotten { remembered_for: _ } => "forgotten",
                EventKind::Restarted => "restarted",
                EventKind::StreamFailed { address: _, end: _ } => "no stream",
                EventKind::Set { key: _, value: _, version: _ } => "set",
                EventKind::Deleted { key: _, version: _ } => "deleted",
            };
            self.told.push((number, format!("{node} {told}")));
        }
    }

    fn send(&mut self, by: usize, sent: Transmit) {
        match sent {
            Transmit::Datagram { to, message } => {
                let bytes = self.seal.encode(&message);
                self.ways.push((usize::from(to.port()) - 7_000, Way::Datagram { from: address(by), bytes }));
            }
            Transmit::Open { stream, to } => {
                self.streams += 1;
                self.waiting.insert((by, stream), Vec::new());
                self.ways.push((usize::from(to.port()) - 7_000, Way::Wish { other: (by, stream) }));
            }
            Transmit::Frame { stream, message } => self.send_frame((by, stream), self.seal.encode(&message)),
            Transmit::Close { stream } => {
                if let Some((to, stream)) = self.links.remove(&(by, stream)) {
                    self.links.remove(&(to, stream));
                    self.ways.push((to, Way::Closed { stream }));
                }
            }
        }
    }

    fn send_frame(&mut self, end: End, bytes: Vec<u8>) {
        let (by, stream) = end;
        match (self.links.get(&end), self.waiting.get_mut(&end)) {
            (Some(&(to, other)), _) => {
                self.ways.push((to, Way::Frame { stream: other, bytes }));
                self.ways.push((by, Way::Written { stream }));
            }
            (None, Some(waiting)) => waiting.push(bytes),
            (None, None) => {}
        }
    }

    fn arrive(&mut self, to: usize, way: Way) {
        let now = self.now;
        let open = |seal: &Seal, bytes: &[u8]| -> Message { seal.decode(bytes).unwrap() };
        match way {
            Way::Datagram { from, bytes } => {
                let peer = Peer::Datagram { from, len: bytes.len() };
                let message = open(&self.seal, &bytes);
                self.nodes[to].handle_message(now, peer, message).unwrap();
            }
            Way::Wish { other } => {
                let stream = self.nodes[to].handle_stream(now).unwrap();
                self.links.extend([((to, stream), other), (other, (to, stream))]);
                self.waiting
                    .remove(&other)
                    .into_iter()
                    .flatten()
                    .for_each(|bytes| self.send_frame(other, bytes));
            }
            Way::Frame { stream, bytes } => {
                let peer = Peer::Stream { stream, len: bytes.len() };
                let message = open(&self.seal, &bytes);
                self.nodes[to].handle_message(now, peer, message).unwrap();
            }
            Way::Written { stream } => self.nodes[to].handle_stream_written(now, stream),
            Way::Closed { stream } => self.nodes[to].handle_stream_closed(now, stream, StreamEnd::Broken),
        }
    }
}

#[test]
fn a_program_of_a_released_core_drives_todays() {
    let mut driver = Driver::new(2);
    let now = driver.now;
    driver.until("the first takes part", |driver| driver.nodes[0].has_begun());
    driver.nodes[0].set(driver.now, [(key("color"), Value::from("green"))]).unwrap();
    driver.nodes[0].set(driver.now, [(key("large"), Value::from(vec![7; 60 << 10]))]).unwrap();
    let first = driver.nodes[0].name().clone();
    let holds = |driver: &Driver, key: &str| driver.nodes[1].value(&first, key).is_some();
    driver.until("both values are known", |driver| holds(driver, "color") && holds(driver, "large"));
    assert!(
        driver.streams > 0
            && driver.saved > 0
            && driver.now.moment.since(now.moment) < Duration::from_secs(60)
    );
    driver.nodes[0].leave(driver.now);
    driver.drain(0);
    driver.until("the first has left", |driver| driver.nodes[0].has_left());
    driver.until("it is known", |driver| driver.nodes[1].standing(first.id()) == Some(Standing::Departed));
    let told: Vec<_> = driver.told.iter().filter(|(by, _)| *by == 1).map(|(_, told)| told.as_str()).collect();
    for event in ["node-0 joined", "node-0 live", "node-0 set", "node-0 departed"] {
        assert!(told.contains(&event), "{event}: {told:?}");
    }
}

#[allow(dead_code)]
fn tell(node: &mut Gossiper, now: Time, address: SocketAddr, (peer, message): (Peer, Message)) {
    node.handle_timeout(now);
    node.handle_seeds(now, vec![address]);
    node.handle_neighbours(now, vec![address]);
    node.handle_remembered(vec![address]);
    node.handle_other_port(now, address);
    node.handle_send_failed(now);
    node.handle_persisted(now, PersistMark(1));
    node.handle_persist_failed(now, PersistMark(1));
    node.handle_subscribers(now, QueryId(1), 1_u32);
    let _: Result<(), Rejected> = node.handle_message(now, peer, message);
    let _: Option<StreamId> = node.handle_stream(now);
    node.handle_stream_written(now, StreamId(1));
    node.handle_stream_closed(now, StreamId(1), StreamEnd::Refused);
}

#[allow(dead_code)]
fn drain(node: &mut Gossiper, now: Time) {
    let _: Moment = node.poll_timeout();
    let _: Option<Transmit> = node.poll_transmit();
    let _: Option<Event> = node.poll_event();
    let _: Option<SocketAddr> = node.poll_led_back();
    let _: Option<NodeName> = node.poll_moved();
    let _: Option<(NodeName, Value)> = node.poll_description();
    let _: Option<(NodeId, Option<Topic>)> = node.poll_published();
    let _: Option<Query> = node.poll_query();
    if let Some(Persist { mark: PersistMark(_), saved }) = node.poll_persist() {
        let Saved { generation, accepted, max, gc, entries: _, wall } = saved;
        let _: ([Generation; 2], [Version; 2], WallClock) = ([generation, accepted], [max, gc], wall);
    }
    if let Some(question) = node.poll_question() {
        let _: &Question = &question;
        node.handle_decision(now, &question, Err::<(), String>(String::new()));
    }
    let answer: Option<(RequestId, Result<Outcome, Unanswered>)> = node.poll_answer();
    match answer {
        None | Some((_, Ok(_) | Err(Unanswered::Late | Unanswered::Left | Unanswered::Unsaved))) => {}
    }
    let reply: Option<(QueryId, Reply)> = node.poll_reply();
    match reply.map(|(_, reply)| reply) {
        Some(Reply::Subscribers { node, count }) => drop::<(NodeName, u32)>((node, count)),
        Some(Reply::Answer { node, nth, value }) => drop::<(NodeName, u32, Value)>((node, nth, value)),
        Some(Reply::View(view)) => drop::<View>(view),
        Some(Reply::Arrival(arrival)) => drop::<Arrival>(arrival),
        Some(Reply::NotUnderstood { node } | Reply::Dropped { node }) => drop::<NodeName>(node),
        Some(Reply::Over | _) | None => {}
    }
    let _: [bool; 3] = [node.has_begun(), node.has_left(), node.is_departure_confirmed()];
    if let Some(Conflict { here, there, at_start }) = node.conflict() {
        let _: ([SocketAddr; 2], bool) = ([here, there], at_start);
    }
}

#[allow(dead_code)]
fn command(node: &mut Gossiper, now: Time, name: &NodeName, (request, value): (Request, Value)) {
    let _: Result<Version, WriteError> = node.set(now, [(key("color"), value.clone())]);
    let _: Result<Version, WriteError> =
        node.set_for(now, vec![(key("color"), value.clone())], Lifetime::default());
    let _: Result<Version, WriteError> = node.delete(now, key("color"));
    let _: Result<Version, WriteError> = node.change(now, request.clone());
    let _: Result<Version, WriteError> = node.describe(now, value);
    let _: Result<RequestId, RequestError> = node.request(now, name, request, Duration::ZERO);
    node.withdraw(now, RequestId::default());
    node.set_policy(Policy::Keys(vec![String::new()]));
    node.set_policy(Policy::Decided);
    let _: Result<(), ConfigError> = node.set_patience(3_u32);
    let _: Result<Removed, RemoveError> = node.remove(now, name);
    node.leave(now);
}

#[allow(dead_code)]
fn publish_and_ask(node: &mut Gossiper, now: Time, topic: &Topic, (request, value): (Request, Value)) {
    let _: Result<u64, PublishError> = node.publish(now, topic, value.clone());
    let mut reader: TopicReader = node.reader(now, topic.clone(), Duration::ZERO);
    let position: Vec<u8> = reader.position(now.wall);
    let _: Option<TopicReader> = node.resumed_reader(now, topic.clone(), &position).ok();
    let _: Vec<Delivery> = node.read(now, &mut reader, NodeId(1));
    let _: Result<QueryId, PublishError> = node.query(now, topic, value.clone(), Duration::ZERO);
    let _: Result<QueryId, PublishError> = node.ask_views(now, Duration::ZERO);
    let _: Result<(QueryId, Version), PublishError> = node.trace(now, request, Duration::ZERO);
    let _: Result<bool, PublishError> = node.answer(now, QueryId(1), 0_u32, value);
    node.cancel_query(now, QueryId(1));
}
