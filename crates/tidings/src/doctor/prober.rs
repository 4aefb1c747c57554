//! Asks all addresses at the same time, by datagrams and by streams.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::wire::padding_to;
use tidings_core::{
    Body, CheckResponse, Config, Fetch, Generation, Heartbeat, HeartbeatState, Message, MessageCodec, Moment,
    NameHolder, NodeId, NodeName, Padding, ProcessId, Rng, Sender, StreamEnd, StreamId, Version,
};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::diagnosis::{ClockDifference, StreamDiagnosis};
use super::target::{ProbeKind, ProbeTarget};
use crate::clock::wall_clock_now;
use crate::encryption::Encryptor;
use crate::error::Error;
use crate::seeds::{canonical_address, to_socket_family};
use crate::socket::StreamConnector;
use crate::streams::{ENCRYPTED_MARKER, StreamEvent, Streams};

/// How often open questions are asked again, and how many times.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_TICKS: u32 = 12;
/// Each so many turns, another stream is opened where none was answered: the first packets of one may be lost.
const STREAM_RETRY_TICKS: u32 = 4;
/// How many addresses are asked that other nodes named.
const MAX_CONFLICT_TARGETS: usize = 4;
/// The longest message on a stream that is read. The answer to an empty request is short.
const MAX_STREAM_MESSAGE_BYTES: usize = 64 << 10;

/// Asks, and keeps what came back.
pub(super) struct Prober {
    local_id: NodeId,
    /// Who asks, wherever the node's own name does not matter. So no node takes the question for one of the node.
    anonymous_id: NodeId,
    config: Config,
    /// The length of the node's longest datagram.
    max_datagram_bytes: usize,
    rng: Rng,
    codec: MessageCodec,
    sealer: Option<Encryptor>,
    accepts_plaintext: bool,
    streams: Streams,
    /// The place of the address that each stream goes to, and whether it is encrypted if this node has keys.
    opened_streams: Vec<(usize, bool)>,
    stream_events: mpsc::Receiver<(StreamId, StreamEvent)>,
    started_at: Instant,
    tick: u32,
    /// The questions by their numbers: the place of the address, what was asked, and when.
    sent_probes: BTreeMap<u32, (usize, ProbeKind, Instant)>,
    targets: Vec<ProbeTarget>,
}

impl Prober {
    /// Asks for the node `name` with this configuration. Its longest datagram has `full` bytes, which leaves room for the
    /// encryption by `sealer`.
    pub(super) fn new(
        name: &NodeName,
        config: &Config,
        full: usize,
        mut sealer: Option<Encryptor>,
        accepts_plain: bool,
    ) -> Result<Self, Error> {
        let entropy = getrandom::u64()
            .map_err(|error| Error::Bind { address: ([0; 4], 0).into(), source: error.into() })?;
        let mut rng = Rng::new(entropy);
        let seal = MessageCodec::new(&config.cluster);
        let (mut streams, news) = Streams::new(seal.clone(), MAX_STREAM_MESSAGE_BYTES, StreamConnector::Tcp);
        if let Some(sealer) = &mut sealer {
            sealer.set_accept_plaintext(accepts_plain);
            streams.set_cipher_factory(sealer.cipher_factory());
        }
        Ok(Self {
            local_id: name.id(),
            anonymous_id: NodeId(rng.next_u64()),
            config: config.clone(),
            max_datagram_bytes: full,
            rng,
            codec: seal,
            sealer,
            accepts_plaintext: accepts_plain,
            streams,
            opened_streams: Vec::new(),
            stream_events: news,
            started_at: Instant::now(),
            tick: 0,
            sent_probes: BTreeMap::new(),
            targets: Vec::new(),
        })
    }

    /// Adds an address, unless it is there.
    pub(super) fn add_target(&mut self, mut target: ProbeTarget) {
        target.is_ip_version_supported = self.config.reach.covers(target.address);
        if self.targets.iter().all(|known| known.address != target.address) {
            self.targets.push(target);
        }
    }

    /// Asks from `socket` until all have answered, or for three seconds. If the node does not run, its `own` address is not
    /// asked when others name it.
    pub(super) async fn probe_all(mut self, socket: &UdpSocket, own: Option<SocketAddr>) -> Vec<ProbeTarget> {
        let mut turns = interval(RETRY_INTERVAL);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut buffer = vec![0; 65_535];
        while !self
            .targets
            .iter()
            .all(|target| target.is_done(self.tick, self.local_id, self.max_datagram_bytes))
        {
            tokio::select! {
                _ = turns.tick() => {
                    if self.tick == MAX_TICKS {
                        break;
                    }
                    for place in 0..self.targets.len() {
                        self.probe_target(socket, place).await;
                        if self.tick.is_multiple_of(STREAM_RETRY_TICKS) && self.targets[place].should_open_stream() {
                            self.open_stream(place, true);
                        }
                    }
                    self.tick += 1;
                }
                Ok((len, from)) = socket.recv_from(&mut buffer) => {
                    if let Some(place) = self.receive_datagram(buffer.get(..len).unwrap_or_default(), canonical_address(from), own) {
                        self.probe_target(socket, place).await;
                    }
                    self.flush_encrypted(socket).await;
                }
                Some((stream, news)) = self.stream_events.recv() => self.on_stream_event(stream, &news),
            }
        }
        self.targets
    }

    /// Asks what is open at an address.
    async fn probe_target(&mut self, socket: &UdpSocket, place: usize) {
        let now = self.now();
        if let Some(sealer) = &mut self.sealer {
            sealer.handle_timeout(now);
        }
        let to = self.targets[place].address;
        for what in self.targets[place].due_probes(
            self.tick,
            self.local_id,
            self.max_datagram_bytes,
            self.sealer.is_some(),
        ) {
            let message = self.build_probe(place, what);
            match &mut self.sealer {
                Some(sealer) if what != ProbeKind::IdentifyInPlaintext => sealer.send(now, to, &message),
                _ => self.send_datagram(socket, to, &self.codec.encode(&message)).await,
            }
        }
        self.flush_encrypted(socket).await;
    }

    fn build_probe(&mut self, place: usize, what: ProbeKind) -> Message {
        #[allow(clippy::cast_possible_truncation)] // The low half of a random word is as random.
        let number = self.rng.next_u64() as u32;
        self.sent_probes.insert(number, (place, what, Instant::now()));
        let process = ProcessId(self.rng.next_u64());
        let (id, body) = match what {
            ProbeKind::Identify | ProbeKind::IdentifyInPlaintext => (self.anonymous_id, Body::Who(process)),
            ProbeKind::NameConflict => (self.local_id, Body::Who(process)),
            ProbeKind::DatagramSize(_) => (self.anonymous_id, Body::Check(Padding(0))),
        };
        let mut message = Message { sender: probe_sender(id), exchange: number, body };
        if let ProbeKind::DatagramSize(len) = what {
            // Encryption takes the rest.
            let len = len.saturating_sub(self.max_datagram_bytes - self.config.datagram);
            message.body = Body::Check(padding_to(len, &message).unwrap_or_default());
        }
        message
    }

    async fn flush_encrypted(&mut self, socket: &UdpSocket) {
        while let Some((to, bytes)) = self.sealer.as_mut().and_then(Encryptor::poll_datagram) {
            self.send_datagram(socket, to, &bytes).await;
        }
    }

    async fn send_datagram(&mut self, socket: &UdpSocket, to: SocketAddr, bytes: &[u8]) {
        let sent = socket.send_to(bytes, to_socket_family(to, self.config.reach)).await;
        if let (Err(error), Some(target)) =
            (sent, self.targets.iter_mut().find(|target| target.address == to))
        {
            target.send_error = Some(error.to_string());
        }
    }

    /// Takes a datagram. Returns the place of the address that answered, if there is more to ask now.
    fn receive_datagram(&mut self, bytes: &[u8], from: SocketAddr, own: Option<SocketAddr>) -> Option<usize> {
        if let &[ENCRYPTED_MARKER, 3, a, b, c, d] = bytes {
            self.on_key_hint(from, format!("{:08x}", u32::from_be_bytes([a, b, c, d])));
        }
        let is_plain = bytes.first() != Some(&ENCRYPTED_MARKER);
        let now = self.now();
        let message = match &mut self.sealer {
            Some(sealer) if !is_plain || self.accepts_plaintext => {
                sealer.decrypt_datagram(now, from, bytes).ok()??.0
            }
            _ => self.codec.decode(bytes).ok()?,
        };
        let &(place, what, at) = self.sent_probes.get(&message.exchange)?;
        let target = self.targets.get_mut(place)?;
        let is_first = target.responder.is_none();
        match (message.body, what) {
            // The question itself came back.
            (Body::Who(_) | Body::Check(_), _) => {
                target.loops_back = true;
                return None;
            }
            (Body::Namesake(namesake), ProbeKind::NameConflict) => target.name_check_reply = Some(namesake),
            (Body::Namesake(_), ProbeKind::Identify) => {}
            (Body::Namesake(_), ProbeKind::IdentifyInPlaintext) => target.is_plaintext_only = true,
            (Body::Seen(seen), ProbeKind::DatagramSize(len)) => {
                target.max_answered_bytes = target.max_answered_bytes.max(len);
                target.diagnostic_reply = Some(seen);
                let clock = clock_difference(&seen, at.elapsed());
                target.clock_difference =
                    Some(target.clock_difference.filter(|known| known.error <= clock.error).unwrap_or(clock));
            }
            _ => return None,
        }
        target.responder = Some(message.sender);
        let named = target.name_check_reply.and_then(|namesake| match namesake {
            NameHolder::At(address) => Some(address),
            NameHolder::Gone(address) => address,
            NameHolder::Me(_) | NameHolder::Replacement(_) | NameHolder::Nobody => None,
        });
        if let Some(address) = named.filter(|_| what == ProbeKind::NameConflict) {
            return self.on_name_conflict(from, address, own);
        }
        is_first.then_some(place)
    }

    /// The node at `from` says which key is in use there.
    fn on_key_hint(&mut self, from: SocketAddr, key: String) {
        let is_here = self.sealer.as_ref().is_some_and(|sealer| sealer.fingerprints().contains(&key));
        if let Some(target) = self.targets.iter_mut().find(|target| target.address == from && !is_here) {
            target.unknown_key_fingerprint = Some(key);
        }
    }

    /// The node at `from` knows the name of this one at `address`. That may be where it was before.
    fn on_name_conflict(
        &mut self,
        from: SocketAddr,
        address: SocketAddr,
        own: Option<SocketAddr>,
    ) -> Option<usize> {
        let named = self.targets.iter().filter(|target| !target.is_seed).count();
        let is_elsewhere = address.ip().is_loopback() && !from.ip().is_loopback();
        let is_known = self.targets.iter().any(|target| target.address == address);
        if Some(address) == own || is_elsewhere || is_known || named >= MAX_CONFLICT_TARGETS {
            return None;
        }
        self.add_target(ProbeTarget::for_name_conflict(address));
        Some(self.targets.len() - 1)
    }

    /// Opens a stream, and asks for nothing on it: even that is answered.
    fn open_stream(&mut self, place: usize, is_sealed: bool) {
        let stream = StreamId(self.opened_streams.len() as u64);
        self.opened_streams.push((place, is_sealed));
        self.streams.open(stream, self.targets[place].address, is_sealed);
        let body = Body::Fetch(Fetch { lines: Vec::new(), window: None });
        self.streams.send(stream, &Message { sender: probe_sender(self.anonymous_id), exchange: 0, body });
    }

    fn on_stream_event(&mut self, StreamId(stream): StreamId, news: &StreamEvent) {
        let opened = usize::try_from(stream).ok().and_then(|stream| self.opened_streams.get(stream));
        let Some(&(place, is_sealed)) = opened else { return };
        let target = &mut self.targets[place];
        target.stream = match (news, target.stream) {
            (StreamEvent::Message(..), _) | (_, StreamDiagnosis::Answered) => StreamDiagnosis::Answered,
            (StreamEvent::Closed(StreamEnd::Refused), before) if before != StreamDiagnosis::Opened => {
                StreamDiagnosis::Refused
            }
            _ => StreamDiagnosis::Opened,
        };
        let has_ended = matches!(news, StreamEvent::Closed(_));
        if has_ended && target.stream == StreamDiagnosis::Opened && is_sealed && self.accepts_plaintext {
            // The node there may have no keys, and this one speaks with such nodes, too.
            return self.open_stream(place, false);
        }
        target.has_stream_ended |= has_ended || target.stream == StreamDiagnosis::Answered;
    }

    fn now(&self) -> Moment {
        Moment::default() + self.started_at.elapsed()
    }
}

/// A sender of whose numbers each node believes all.
fn probe_sender(id: NodeId) -> Sender {
    let head = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(0) };
    Sender { id, head, max: Version(0) }
}

/// How far the clock in an answer is ahead, which came after `took`. Both clocks are read in whole milliseconds.
fn clock_difference(seen: &CheckResponse, took: Duration) -> ClockDifference {
    let half = i64::try_from(took.as_millis() / 2).unwrap_or(i64::MAX);
    let [theirs, ours] =
        [seen.clock, wall_clock_now()].map(|clock| i64::try_from(clock.0).unwrap_or(i64::MAX));
    ClockDifference {
        ahead: theirs.saturating_sub(ours).saturating_add(half),
        error: took / 2 + Duration::from_millis(2),
    }
}
