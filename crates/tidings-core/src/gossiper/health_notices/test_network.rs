//! A small cluster for tests, in which deltas arrive only when the test delivers them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::gossiper::api::simulator_hooks::SimulatorHooks;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::wire::health_notice::MAX_NOTICE_DATAGRAM;
use crate::wire::message::{Ack, Body, Rumor};
use crate::{
    ArrivalPath, Config, EventKind, Gossiper, Identity, Key, Message, MessageCodec, MessageSource, Moment,
    NodeName, Revision, Rng, Time, Transmit, Value, WallClock,
};

pub(super) const OWNER: usize = 0;
const STEP: Duration = Duration::from_millis(25);

/// A datagram between the nodes with these indexes.
#[derive(Clone)]
pub(super) struct Datagram {
    pub from: usize,
    pub to: usize,
    pub message: Message,
}

pub(super) struct Network {
    pub nodes: Vec<Gossiper>,
    pub now: Time,
    pub rng: Rng,
    /// The percentage of notices that are lost.
    pub loss_percent: usize,
    /// All notices that were sent.
    pub notices: Vec<Datagram>,
    /// What a reader on each node knows of the owner's keys, if it follows the reported changes.
    readers: Vec<BTreeMap<Key, Value>>,
    /// The newest revision that each node has shown for each key.
    shown_revisions: BTreeMap<(usize, Key), Revision>,
}

pub(super) fn address(index: usize) -> SocketAddr {
    ([10, 0, 0, 1 + u8::try_from(index).unwrap()], 7_000).into()
}

pub(super) fn name(index: usize) -> NodeName {
    NodeName::new(&format!("node-{index}")).unwrap()
}

pub(super) fn encoded_len(message: &Message) -> usize {
    MessageCodec::new("test").encode(message).len()
}

impl Network {
    /// Starts nodes that each gossip only with the previous and the next one.
    pub(super) fn line(count: usize, seed: u64) -> Self {
        let mut network = Self::mesh(count, seed);
        for (index, node) in network.nodes.iter_mut().enumerate() {
            let neighbours = (0..count).filter(|other| other.abs_diff(index) == 1);
            node.handle_neighbours(network.now, neighbours.map(address).collect());
        }
        network.run(5_000);
        network
    }

    pub(super) fn mesh(count: usize, seed: u64) -> Self {
        let now = Time { moment: Moment::from_micros(0), wall: WallClock(1_800_000_000_000) };
        let mut rng = Rng::new(seed);
        let start = |index| {
            let identity = Identity { name: name(index), address: address(index), saved: None };
            Gossiper::new(Config { max_keys: 600, ..Config::new("test") }, identity, rng.next_u64(), now)
                .unwrap()
        };
        let mut nodes: Vec<_> = (0..count).map(start).collect();
        let members = Gossiper::warm_start_nodes(&nodes);
        for node in &mut nodes {
            node.warm_start(now, &members);
        }
        let readers = vec![BTreeMap::new(); count];
        let mut network = Self {
            nodes,
            now,
            rng,
            loss_percent: 0,
            notices: Vec::new(),
            readers,
            shown_revisions: BTreeMap::new(),
        };
        network.run(5_000);
        network
    }

    /// Sets or deletes one of the owner's keys.
    pub(super) fn write(&mut self, key: &str, value: Option<&str>) {
        let entry = crate::Entry::new(value.map(Value::from), crate::Version(0));
        self.nodes[OWNER].write_before_saving(self.now, vec![(Key::new(key).unwrap(), entry)]).unwrap();
    }

    pub(super) fn lookup(&self, viewer: usize, key: &str) -> Option<String> {
        self.nodes[viewer].lookup_value(&name(OWNER), key).map(|(_, entry)| entry.value.to_string())
    }

    pub(super) fn lookup_all(&self, viewer: usize) -> BTreeMap<Key, Value> {
        let state = self.nodes[viewer].lookup_state(&name(OWNER), "", self.now.moment).unwrap();
        state.entries.into_iter().map(|(key, entry)| (key, entry.value)).collect()
    }

    /// Builds the next delta from the owner to `viewer`.
    pub(super) fn next_delta(&self, viewer: usize, max_bytes: usize) -> Option<Delta> {
        let digest_entry = self.nodes[viewer].cluster.digest_entry(name(OWNER).id());
        self.nodes[OWNER].cluster.next_delta(&digest_entry, self.now.moment, max_bytes)
    }

    pub(super) fn apply(&mut self, viewer: usize, delta: Option<Delta>) {
        self.nodes[viewer].apply_deltas(self.now, name(OWNER).id(), ArrivalPath::Stream, delta.as_slice());
        self.check_lookups(viewer);
    }

    pub(super) fn deliver_backlog(&mut self) {
        for viewer in 1..self.nodes.len() {
            self.apply(viewer, self.next_delta(viewer, usize::MAX));
        }
    }

    /// Runs for `millis`. Each datagram takes one step, and those of one step arrive in random order.
    pub(super) fn run(&mut self, millis: u128) {
        for _ in 0..millis / STEP.as_millis() {
            self.now = Time { moment: self.now.moment + STEP, wall: self.now.wall + STEP };
            let mut datagrams = Vec::new();
            for index in 0..self.nodes.len() {
                if self.nodes[index].poll_timeout() <= self.now.moment {
                    self.nodes[index].handle_timeout(self.now);
                }
                self.check_lookups(index);
                datagrams.extend(self.take_output(index));
            }
            self.rng.shuffle(&mut datagrams);
            for mut datagram in datagrams {
                if matches!(datagram.message.body, Body::HealthNotice(_)) {
                    assert!(encoded_len(&datagram.message) <= MAX_NOTICE_DATAGRAM);
                    self.notices.push(datagram.clone());
                    if self.rng.random_below(100) < self.loss_percent {
                        continue;
                    }
                }
                if withhold_deltas(&mut datagram.message.body) {
                    self.deliver(&datagram);
                }
            }
        }
    }

    pub(super) fn take_output(&mut self, from: usize) -> Vec<Datagram> {
        let to_datagram = |action| {
            let Transmit::Datagram { to, message } = action else { return None };
            Some(Datagram { from, to: (0..100).find(|index| address(*index) == to)?, message })
        };
        std::iter::from_fn(|| self.nodes[from].poll_transmit()).filter_map(to_datagram).collect()
    }

    pub(super) fn deliver(&mut self, datagram: &Datagram) {
        let codec = MessageCodec::new("test");
        let bytes = codec.encode(&datagram.message);
        let source = MessageSource::Datagram { from: address(datagram.from), len: bytes.len() };
        let _ = self.nodes[datagram.to].handle_message(self.now, source, codec.decode(&bytes, 0).unwrap());
        self.check_lookups(datagram.to);
    }

    /// Checks that `viewer` has reported every change of its lookups, and that none has gone back in time.
    fn check_lookups(&mut self, viewer: usize) {
        let node = &mut self.nodes[viewer];
        let mut keys: Vec<_> = std::iter::from_fn(|| node.poll_lookup_change()).map(|(_, key)| key).collect();
        while let Some(event) = node.poll_event() {
            if let EventKind::Set { key, .. } | EventKind::Deleted { key, .. } = event.kind {
                keys.push(key);
            }
        }
        for key in keys {
            let Some((generation, entry)) = node.lookup_value(&name(OWNER), &key) else {
                self.readers[viewer].remove(&key);
                continue;
            };
            let was_absent = self.readers[viewer].insert(key.clone(), entry.value).is_none();
            let revision = (generation, entry.version);
            if let Some(shown) = self.shown_revisions.insert((viewer, key.clone()), revision) {
                assert!(
                    shown < revision || (shown == revision && !was_absent),
                    "{key}: {revision:?} after {shown:?}"
                );
            }
        }
        assert_eq!(self.readers[viewer], self.lookup_all(viewer), "a change was not reported");
    }
}

/// Replaces the deltas in `body` with their announcements. Returns whether anything is left to deliver.
fn withhold_deltas(body: &mut Body) -> bool {
    let announce = |delta: Delta| DigestEntry { max: delta.max, ..delta.digest_entry() };
    if let Body::Ack(Ack { digest_entries, deltas, .. }) | Body::Rumor(Rumor { digest_entries, deltas, .. }) =
        body
    {
        digest_entries.extend(deltas.drain(..).map(announce));
    } else if let Body::Ack2(batch) = body {
        batch.deltas.clear();
    }
    !matches!(body, Body::Piece(_))
}
