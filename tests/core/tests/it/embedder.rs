//! A complete driver, with streams and a disk, that uses only the supported interface of `tidings-core`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{
    Config, Event, EventKind, Generation, Gossiper, Identity, Key, MemberState, MessageCodec, MessageSource,
    Moment, NodeName, SavePayload, SaveRequest, StreamEnd, StreamId, Time, Transmit, Value, WallClock,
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
    codec: MessageCodec,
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
        let codec = MessageCodec::new("test");
        let links = BTreeMap::new();
        let waiting = BTreeMap::new();
        Self { nodes, codec, now, ways: Vec::new(), links, waiting, streams: 0, saved: 0, told: Vec::new() }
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
        while let Some(SaveRequest { mark, what }) = self.nodes[number].poll_save(0) {
            let SavePayload::Whole(saved) = what else { panic!("{what:?}") };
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
                let bytes = self.codec.encode(&message);
                self.ways.push((usize::from(to.port()) - 7_000, Way::Datagram { from: address(by), bytes }));
            }
            Transmit::Open { stream, to } => {
                self.streams += 1;
                self.waiting.insert((by, stream), Vec::new());
                self.ways.push((usize::from(to.port()) - 7_000, Way::Wish { other: (by, stream) }));
            }
            Transmit::Frame { stream, message } => self.send_frame((by, stream), self.codec.encode(&message)),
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
        match way {
            Way::Datagram { from, bytes } => {
                let peer = MessageSource::Datagram { from, len: bytes.len() };
                let message = self.codec.decode(&bytes, 0).unwrap();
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
                let peer = MessageSource::Stream { stream, len: bytes.len() };
                let message =
                    self.codec.decode(&bytes, self.nodes[to].config().max_stream_message_len()).unwrap();
                self.nodes[to].handle_message(now, peer, message).unwrap();
            }
            Way::Written { stream } => self.nodes[to].handle_stream_written(now, stream),
            Way::Closed { stream } => self.nodes[to].handle_stream_closed(now, stream, StreamEnd::Broken),
        }
    }
}

#[test]
fn a_driver_needs_only_the_supported_interface() {
    let mut driver = Driver::new(2);
    let now = driver.now;
    driver.until("the first takes part", |driver| driver.nodes[0].has_started());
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
    driver.until("it is known", |driver| {
        driver.nodes[1].member_state(first.id()) == Some(MemberState::Departed)
    });
    let told: Vec<_> = driver.told.iter().filter(|(by, _)| *by == 1).map(|(_, told)| told.as_str()).collect();
    for event in ["node-0 joined", "node-0 live", "node-0 set", "node-0 departed"] {
        assert!(told.contains(&event), "{event}: {told:?}");
    }
}
