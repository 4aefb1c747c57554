//! The virtual clock and the network of `Gossiper`s that the tests share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::{Body, MessageParts};
use tidings_core::{
    Config, Gossiper, Identity, Message, MessageCodec, MessageSource, Moment, NodeName, PersistMark, QueryId,
    QueryReply, Rng, SavePayload, SaveRequest, SavedState, Time, Topic, Transmit, Value, WallClock,
};

pub(crate) const START_WALL_MILLIS: u64 = 1_800_000_000_000;

pub(crate) fn time_at_millis(millis: u64) -> Time {
    let moment = Moment::default() + Duration::from_millis(millis);
    Time { moment, wall: WallClock(START_WALL_MILLIS + millis) }
}

pub(crate) fn time_at_second(seconds: u64) -> Time {
    time_at_millis(1_000 * seconds)
}

pub(crate) fn node_name(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

pub(crate) fn address(name: &str) -> SocketAddr {
    let [.., b, c, d] = node_name(name).id().0.to_be_bytes();
    ([10, b, c, d], 1).into()
}

pub(crate) fn start_node(name: &str, config: Config, now_millis: u64) -> Gossiper {
    restart_node(name, None, config, now_millis)
}

/// Starts the node `name` with the state that an earlier incarnation has `saved`.
pub(crate) fn restart_node(
    name: &str,
    saved: Option<SavedState>,
    config: Config,
    now_millis: u64,
) -> Gossiper {
    let identity = Identity { name: node_name(name), address: address(name), saved };
    Gossiper::new(config, identity, u64::from(name.as_bytes()[0]), time_at_millis(now_millis)).unwrap()
}

/// Takes the node's next save, as a driver without a journal does.
pub(crate) fn poll_whole_save(node: &mut Gossiper) -> Option<WholeSave> {
    let SaveRequest { mark, what } = node.poll_save(0)?;
    let SavePayload::Whole(saved) = what else { panic!("changes never fit into zero bytes") };
    Some(WholeSave { mark, saved })
}

pub(crate) struct WholeSave {
    pub(crate) mark: PersistMark,
    pub(crate) saved: SavedState,
}

pub(crate) fn topic() -> Topic {
    Topic::new("news").unwrap()
}

/// The faults that a [`TestNetwork`] injects.
#[derive(Clone, Copy, Default)]
pub(crate) struct NetworkFaults {
    /// The percentage of datagrams that are lost.
    pub(crate) loss_percent: usize,
    /// The percentage of the remaining datagrams that are delivered twice.
    pub(crate) duplicate_percent: usize,
    /// The longest random delay of a datagram, on top of the fixed latency of one millisecond.
    pub(crate) max_delay_millis: usize,
}

/// An encoded message, and the address of its sender.
pub(crate) struct Datagram {
    pub(crate) from: SocketAddr,
    pub(crate) bytes: Vec<u8>,
}

/// A simulated cluster.
///
/// [`run_for_millis`](Self::run_for_millis) fires the timers and delivers datagrams with a latency, and the
/// subscribers at each node answer every query immediately. A test that fires the timers itself calls
/// [`deliver_until_quiet`](Self::deliver_until_quiet) instead.
pub(crate) struct TestNetwork {
    pub(crate) nodes: Vec<Gossiper>,
    /// The number of subscribers at each node, and the number of filler bytes in each of their answers. A
    /// node without an entry never replies.
    pub(crate) subscribers: BTreeMap<NodeName, (u32, usize)>,
    pub(crate) now_millis: u64,
    pub(crate) rng: Rng,
    pub(crate) faults: NetworkFaults,
    /// The source, destination and bytes of each datagram in flight, by delivery time and datagram id.
    in_flight: BTreeMap<(u64, u64), (SocketAddr, SocketAddr, Vec<u8>)>,
    next_datagram_id: u64,
    /// The number of datagrams sent so far that carry a query reply or its acknowledgement.
    pub(crate) reply_datagram_count: u64,
    /// The number of copies of the key `traced` that each node has received.
    pub(crate) traced_write_copies: BTreeMap<SocketAddr, u32>,
    /// The datagrams that `deliver_until_quiet` has sent, in order and including the lost ones.
    pub(crate) sent_datagrams: Vec<Datagram>,
    /// The number of datagrams that their receiver has rejected, or whose address no node has.
    pub(crate) rejected_count: usize,
}

impl TestNetwork {
    pub(crate) fn new(names: &[&str], seed: u64) -> Self {
        let mut nodes: Vec<_> = names.iter().map(|name| start_node(name, Config::new("test"), 0)).collect();
        let seed_address = address(names[names.len() - 1]);
        for node in &mut nodes {
            node.handle_seeds(time_at_millis(0), vec![seed_address]);
        }
        let subscribers = (0..).zip(names).map(|(count, &name)| (node_name(name), (count, 10))).collect();
        let mut network = Self { subscribers, rng: Rng::new(seed), ..Self::from_nodes(nodes) };
        network.run_for_millis(5_000);
        network
    }

    /// Connects `nodes`, without subscribers or faults. The clock starts at zero.
    pub(crate) fn from_nodes(nodes: Vec<Gossiper>) -> Self {
        Self {
            nodes,
            subscribers: BTreeMap::new(),
            now_millis: 0,
            rng: Rng::new(0),
            faults: NetworkFaults::default(),
            in_flight: BTreeMap::new(),
            next_datagram_id: 0,
            reply_datagram_count: 0,
            traced_write_copies: BTreeMap::new(),
            sent_datagrams: Vec::new(),
            rejected_count: 0,
        }
    }

    pub(crate) fn now(&self) -> Time {
        time_at_millis(self.now_millis)
    }

    pub(crate) fn run_for_millis(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now_millis += 1;
            while self
                .in_flight
                .first_key_value()
                .is_some_and(|((deliver_at, _), _)| *deliver_at <= self.now_millis)
            {
                let (_, (from, to, bytes)) = self.in_flight.pop_first().unwrap();
                if let Some(index) = self.deliver(from, to, &bytes) {
                    self.answer_queries_and_send(index);
                }
            }
            for index in 0..self.nodes.len() {
                let node = &mut self.nodes[index];
                if node.poll_timeout() <= time_at_millis(self.now_millis).moment {
                    node.handle_timeout(time_at_millis(self.now_millis));
                    assert!(
                        node.poll_timeout() > time_at_millis(self.now_millis).moment,
                        "the deadline must advance after a timeout"
                    );
                }
                self.answer_queries_and_send(index);
            }
        }
    }

    /// Delivers datagrams while the clock stands still, until no node has any left. The node at `first_index`
    /// always sends before the others. Of the faults, only loss applies.
    pub(crate) fn deliver_until_quiet(&mut self, first_index: usize) {
        let codec = MessageCodec::new("test");
        while let Some((from, transmit)) = (first_index..self.nodes.len())
            .chain(0..first_index)
            .find_map(|index| Some((self.nodes[index].address(), self.nodes[index].poll_transmit()?)))
        {
            let Transmit::Datagram { to, message } = transmit else { continue };
            let bytes = codec.encode(&message);
            if !self.rng.random_ratio(self.faults.loss_percent, 100) {
                self.deliver(from, to, &bytes);
            }
            self.sent_datagrams.push(Datagram { from, bytes });
        }
    }

    /// Passes a datagram to the node at the address `to`, and returns the index of that node.
    pub(crate) fn deliver(&mut self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) -> Option<usize> {
        let message = MessageCodec::new("test").decode(bytes, 0).unwrap();
        let Some(index) = self.nodes.iter().position(|node| node.address() == to) else {
            self.rejected_count += 1;
            return None;
        };
        let source = MessageSource::Datagram { from, len: bytes.len() };
        let copies = count_traced_write_copies(&message);
        if self.nodes[index].handle_message(time_at_millis(self.now_millis), source, message).is_ok() {
            *self.traced_write_copies.entry(to).or_default() += copies;
        } else {
            self.rejected_count += 1;
        }
        Some(index)
    }

    /// Answers the queries that the node at `index` has received, and sends its outgoing datagrams.
    pub(crate) fn answer_queries_and_send(&mut self, index: usize) {
        let now = time_at_millis(self.now_millis);
        let node = &mut self.nodes[index];
        while let Some(query) = node.poll_query() {
            assert_eq!((query.topic, query.value), (topic(), Value::from("who?")));
            let Some(&(count, answer_len)) = self.subscribers.get(node.name()) else { continue };
            node.handle_subscriber_count(now, query.id, count);
            for nth in 0..count {
                let content = format!("{} {nth} {}", node.name(), "x".repeat(answer_len));
                assert_eq!(node.answer_query(now, query.id, nth, Value::from(content)), Ok(true));
                assert!(node.answer_query(now, query.id, nth, Value::from("again")).is_ok());
            }
            assert_eq!(node.answer_query(now, query.id, count, Value::from("of nobody")), Ok(false));
            node.handle_subscriber_count(now, query.id, count + 1);
        }
        let from = node.address();
        let transmits: Vec<_> = std::iter::from_fn(|| node.poll_transmit()).collect();
        for transmit in transmits {
            let Transmit::Datagram { to, message } = transmit else { continue };
            self.reply_datagram_count +=
                u64::from(matches!(message.body(), Body::Reply(_) | Body::Receipt(_)));
            let bytes = MessageCodec::new("test").encode(&message);
            assert!(bytes.len() <= 1_200);
            let NetworkFaults { loss_percent, duplicate_percent, max_delay_millis } = self.faults;
            if self.rng.random_ratio(loss_percent, 100) {
                continue;
            }
            let copies = 1 + usize::from(self.rng.random_ratio(duplicate_percent, 100));
            for _ in 0..copies {
                let deliver_at = self.now_millis + 1 + self.rng.random_below(max_delay_millis + 1) as u64;
                self.in_flight.insert((deliver_at, self.next_datagram_id), (from, to, bytes.clone()));
                self.next_datagram_id += 1;
            }
        }
    }

    pub(crate) fn start_query(&mut self, timeout_millis: u64) -> QueryId {
        let id = self.nodes[0]
            .query(
                time_at_millis(self.now_millis),
                &topic(),
                Value::from("who?"),
                Duration::from_millis(timeout_millis),
            )
            .unwrap();
        self.answer_queries_and_send(0);
        id
    }

    /// Drains the replies that the first node has received, and asserts that they all belong to the query
    /// `id`.
    pub(crate) fn drain_replies(&mut self, id: QueryId) -> Vec<QueryReply> {
        let mut replies = Vec::new();
        while let Some((query_id, reply)) = self.nodes[0].poll_reply() {
            assert_eq!(query_id, id);
            replies.push(reply);
        }
        replies
    }
}

/// Returns the number of entries for the key `traced` in the deltas of `message`.
fn count_traced_write_copies(message: &Message) -> u32 {
    let deltas = if let Body::Ack(ack) = message.body() {
        &ack.deltas
    } else if let Body::Ack2(batch) = message.body() {
        &batch.deltas
    } else if let Body::Push(push) = message.body() {
        &push.deltas
    } else if let Body::Rumor(rumor) = message.body() {
        &rumor.deltas
    } else {
        return 0;
    };
    let entries = deltas.iter().flat_map(|delta| &delta.entries);
    u32::try_from(entries.filter(|(key, _)| key.as_str() == "traced").count()).unwrap()
}
