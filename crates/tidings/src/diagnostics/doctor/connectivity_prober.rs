//! The prober of a diagnosis: sends datagrams and opens streams to all target addresses concurrently.
//!
//! It uses the protocol's messages without running a `Gossiper`, so it does not join the cluster. Unanswered
//! probes are repeated on every tick, for up to three seconds.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::{
    Body, ConnectivityResponse, Fetch, HeartbeatState, MessageParts, NameHolder, Padding, ProcessId, Sender,
    TransferRequest, padding_to,
};
use tidings_core::{
    Config, Generation, Heartbeat, Message, MessageCodec, Moment, NodeId, NodeName, Rng, StreamEnd, StreamId,
    Version,
};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::diagnosis::{ClockDifference, StreamDiagnosis};
use super::probe_target::{ProbeKind, ProbeTarget};
use crate::encryption::Encryptor;
use crate::error::Error;
use crate::net::{canonical_address, map_to_socket_family};
use crate::runtime::clock::wall_clock_now;
use crate::transport::peer_streams::{ENCRYPTED_PREFIX_BYTE, PeerStreams, StreamEvent};
use crate::transport::socket::{StreamConnector, icmp_errors};

/// The interval at which unanswered diagnostic probes are sent again. Each such retry is called a tick.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The number of retry intervals (ticks) after which the prober gives up.
const MAX_RETRY_TICKS: u32 = 12;
/// The number of retry intervals (ticks) after which an unanswered stream is opened again, because its first
/// packets may have been lost.
const STREAM_RETRY_TICKS: u32 = 4;
/// A seed may report that this node's name is in use at another address. This is the maximum number of such
/// addresses that are probed.
const MAX_NAME_CONFLICT_TARGETS: usize = 4;
/// The maximum size of a message that is read from a stream, in bytes. The prober tests a stream by sending a
/// fetch request that asks for no state, so the reply is short.
const MAX_STREAM_MESSAGE_BYTES: usize = 64 << 10;

/// The state of one diagnosis run, which probes all targets and collects their replies.
pub(super) struct Prober {
    local_id: NodeId,
    /// A random sender ID, used for all probes except the check for a name conflict. It keeps peers from
    /// attributing those probes to the node that is being diagnosed.
    random_sender_id: NodeId,
    config: Config,
    /// The size of the largest datagram that the node sends, in bytes, including encryption.
    max_datagram_bytes: usize,
    rng: Rng,
    codec: MessageCodec,
    encryptor: Option<Encryptor>,
    accepts_plaintext: bool,
    streams: PeerStreams,
    /// For each stream id, the index of its target and whether encryption was requested for the stream.
    opened_streams: Vec<(usize, bool)>,
    stream_events: mpsc::Receiver<(StreamId, StreamEvent)>,
    started_at: Instant,
    elapsed_retry_ticks: u32,
    /// The probes sent so far, by exchange id: the index of the target, the kind of probe and the time of
    /// sending.
    sent_probes: BTreeMap<u32, (usize, ProbeKind, Instant)>,
    targets: Vec<ProbeTarget>,
}

impl Prober {
    /// Creates a prober for the node `name`. `max_datagram_bytes` is the size of the node's largest datagram,
    /// including the overhead of `encryptor`.
    pub(super) fn new(
        name: &NodeName,
        config: &Config,
        max_datagram_bytes: usize,
        mut encryptor: Option<Encryptor>,
        accepts_plaintext: bool,
    ) -> Result<Self, Error> {
        let entropy = getrandom::u64()
            .map_err(|error| Error::Bind { address: ([0; 4], 0).into(), source: error.into() })?;
        let mut rng = Rng::new(entropy);
        let codec = MessageCodec::new(&config.cluster);
        let (mut streams, stream_events) =
            PeerStreams::new(codec.clone(), MAX_STREAM_MESSAGE_BYTES, StreamConnector::Tcp);
        if let Some(encryptor) = &mut encryptor {
            encryptor.set_accept_plaintext(accepts_plaintext);
            streams.set_cipher_factory(encryptor.cipher_factory());
        }
        Ok(Self {
            local_id: name.id(),
            random_sender_id: NodeId(rng.next_u64()),
            config: config.clone(),
            max_datagram_bytes,
            rng,
            codec,
            encryptor,
            accepts_plaintext,
            streams,
            opened_streams: Vec::new(),
            stream_events,
            started_at: Instant::now(),
            elapsed_retry_ticks: 0,
            sent_probes: BTreeMap::new(),
            targets: Vec::new(),
        })
    }

    /// Adds a target, unless its address is already being probed.
    pub(super) fn add_target(&mut self, mut target: ProbeTarget) {
        target.is_ip_version_supported = self.config.reach.covers(target.address);
        if self.targets.iter().all(|existing| existing.address != target.address) {
            self.targets.push(target);
        }
    }

    /// Probes all targets from `socket` until all are done or three seconds have passed, and returns them
    /// with their results.
    ///
    /// If a seed reports that the diagnosed node's name is in use at some address, that address is probed
    /// too, unless it is `own_address`. `own_address` is the diagnosed node's address, or `None` if that
    /// address cannot be bound, for example because the node is running.
    pub(super) async fn probe_all(
        mut self,
        socket: &UdpSocket,
        own_address: Option<SocketAddr>,
    ) -> Vec<ProbeTarget> {
        let mut ticker = interval(RETRY_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut buffer = vec![0; 65_535];
        while !self
            .targets
            .iter()
            .all(|target| target.is_done(self.elapsed_retry_ticks, self.local_id, self.max_datagram_bytes))
        {
            tokio::select! {
                _ = ticker.tick() => {
                    if self.elapsed_retry_ticks == MAX_RETRY_TICKS {
                        break;
                    }
                    for target_index in 0..self.targets.len() {
                        self.probe_target(socket, target_index).await;
                        if self.elapsed_retry_ticks.is_multiple_of(STREAM_RETRY_TICKS) && self.targets[target_index].should_open_stream() {
                            self.open_stream(target_index, true);
                        }
                    }
                    self.elapsed_retry_ticks += 1;
                }
                Ok((len, from)) = icmp_errors::recv_from(socket, &mut buffer) => {
                    if let Some(target_index) = self.receive_datagram(buffer.get(..len).unwrap_or_default(), canonical_address(from), own_address) {
                        self.probe_target(socket, target_index).await;
                    }
                    self.flush_encrypted_datagrams(socket).await;
                }
                Some((stream, event)) = self.stream_events.recv() => self.on_stream_event(stream, &event),
            }
        }
        self.targets
    }

    /// Sends the probes that are due for one target.
    async fn probe_target(&mut self, socket: &UdpSocket, target_index: usize) {
        let now = self.now();
        if let Some(encryptor) = &mut self.encryptor {
            encryptor.handle_timeout(now);
        }
        let to = self.targets[target_index].address;
        for kind in self.targets[target_index].due_probes(
            self.elapsed_retry_ticks,
            self.local_id,
            self.max_datagram_bytes,
            self.encryptor.is_some(),
        ) {
            let message = self.build_probe(target_index, kind);
            match &mut self.encryptor {
                Some(encryptor) if kind != ProbeKind::IdentifyNodeInPlaintext => {
                    encryptor.send(now, to, &message);
                }
                _ => self.send_datagram(socket, to, &self.codec.encode(&message)).await,
            }
        }
        self.flush_encrypted_datagrams(socket).await;
    }

    fn build_probe(&mut self, target_index: usize, kind: ProbeKind) -> Message {
        #[allow(clippy::cast_possible_truncation)] // The low 32 bits of a random number are still random.
        let exchange_id = self.rng.next_u64() as u32;
        self.sent_probes.insert(exchange_id, (target_index, kind, Instant::now()));
        let process_id = ProcessId(self.rng.next_u64());
        let (sender_id, body) = match kind {
            ProbeKind::IdentifyNode | ProbeKind::IdentifyNodeInPlaintext => {
                (self.random_sender_id, Body::NameQuery(process_id))
            }
            ProbeKind::CheckNameConflict => (self.local_id, Body::NameQuery(process_id)),
            ProbeKind::CheckDatagramSize(_) => (self.random_sender_id, Body::ConnectivityCheck(Padding(0))),
        };
        let mut message = Message::new(probe_sender_header(sender_id), exchange_id, body);
        if let ProbeKind::CheckDatagramSize(len) = kind {
            // The padding leaves room for the encryption overhead.
            let len = len.saturating_sub(self.max_datagram_bytes - self.config.datagram);
            *message.body_mut() = Body::ConnectivityCheck(padding_to(len, &message).unwrap_or_default());
        }
        message
    }

    async fn flush_encrypted_datagrams(&mut self, socket: &UdpSocket) {
        while let Some((to, bytes)) = self.encryptor.as_mut().and_then(Encryptor::poll_datagram) {
            self.send_datagram(socket, to, &bytes).await;
        }
    }

    async fn send_datagram(&mut self, socket: &UdpSocket, to: SocketAddr, bytes: &[u8]) {
        let send_result = socket.send_to(bytes, map_to_socket_family(to, self.config.reach)).await;
        if let (Err(error), Some(target)) =
            (send_result, self.targets.iter_mut().find(|target| target.address == to))
        {
            target.send_error = Some(error.to_string());
        }
    }

    /// Handles a received datagram. If a target should be probed right away as a result, returns that
    /// target's index.
    fn receive_datagram(
        &mut self,
        bytes: &[u8],
        from: SocketAddr,
        own_address: Option<SocketAddr>,
    ) -> Option<usize> {
        if let &[ENCRYPTED_PREFIX_BYTE, 3, byte_0, byte_1, byte_2, byte_3] = bytes {
            self.on_unknown_encryption_key(
                from,
                format!("{:08x}", u32::from_be_bytes([byte_0, byte_1, byte_2, byte_3])),
            );
        }
        let is_plaintext = bytes.first() != Some(&ENCRYPTED_PREFIX_BYTE);
        let now = self.now();
        let message = match &mut self.encryptor {
            Some(encryptor) if !is_plaintext || self.accepts_plaintext => {
                encryptor.decrypt_datagram(now, from, bytes).ok()??.0
            }
            _ => self.codec.decode(bytes, 0).ok()?,
        };
        let &(target_index, kind, sent_at) = self.sent_probes.get(&message.exchange())?;
        let target = self.targets.get_mut(target_index)?;
        let is_first_reply = target.responder.is_none();
        match (message.body().clone(), kind) {
            // The probe itself came back, so the address leads to this socket.
            (Body::NameQuery(_) | Body::ConnectivityCheck(_), _) => {
                target.routes_back_to_self = true;
                return None;
            }
            (Body::NameQueryResponse(name_holder), ProbeKind::CheckNameConflict) => {
                target.name_conflict_reply = Some(name_holder);
            }
            (Body::NameQueryResponse(_), ProbeKind::IdentifyNode) => {}
            (Body::NameQueryResponse(_), ProbeKind::IdentifyNodeInPlaintext) => {
                target.is_plaintext_only = true;
            }
            (Body::ConnectivityResponse(response), ProbeKind::CheckDatagramSize(len)) => {
                target.largest_answered_probe_bytes = target.largest_answered_probe_bytes.max(len);
                target.diagnostic_reply = Some(response);
                let clock_offset = estimate_clock_difference(&response, sent_at.elapsed());
                // The measurement with the smallest error is kept.
                if target.clock_difference.is_none_or(|previous| clock_offset.error < previous.error) {
                    target.clock_difference = Some(clock_offset);
                }
            }
            _ => return None,
        }
        target.responder = Some(message.sender());
        let holder_address = target.name_conflict_reply.and_then(|name_holder| match name_holder {
            NameHolder::At(address) => Some(address),
            NameHolder::Gone(address) => address,
            NameHolder::Me(_) | NameHolder::Replacement(_) | NameHolder::Nobody => None,
        });
        if kind == ProbeKind::CheckNameConflict
            && let Some(address) = holder_address
        {
            return self.on_name_conflict_report(from, address, own_address);
        }
        is_first_reply.then_some(target_index)
    }

    /// Records that the node at `from` uses an encryption key that this node lacks, identified by
    /// `fingerprint`.
    fn on_unknown_encryption_key(&mut self, from: SocketAddr, fingerprint: String) {
        let is_known_key =
            self.encryptor.as_ref().is_some_and(|encryptor| encryptor.fingerprints().contains(&fingerprint));
        if let Some(target) = self.targets.iter_mut().find(|target| target.address == from && !is_known_key) {
            target.unknown_key_fingerprint = Some(fingerprint);
        }
    }

    /// Handles a report from the node at `from` that this node's name is in use at `address`, which may just
    /// be this node's former address.
    ///
    /// Adds `address` as a probe target and returns the target's index. Returns `None` instead if `address`
    /// is `own_address`, is another machine's loopback address, or is already a target, or if the limit on
    /// such targets is reached.
    fn on_name_conflict_report(
        &mut self,
        from: SocketAddr,
        address: SocketAddr,
        own_address: Option<SocketAddr>,
    ) -> Option<usize> {
        let conflict_target_count = self.targets.iter().filter(|target| !target.is_seed).count();
        let is_remote_loopback = address.ip().is_loopback() && !from.ip().is_loopback();
        let is_known = self.targets.iter().any(|target| target.address == address);
        if Some(address) == own_address
            || is_remote_loopback
            || is_known
            || conflict_target_count >= MAX_NAME_CONFLICT_TARGETS
        {
            return None;
        }
        self.add_target(ProbeTarget::for_name_conflict(address));
        Some(self.targets.len() - 1)
    }

    /// Opens a stream to a target and sends a fetch request that asks for no state, which every node answers.
    fn open_stream(&mut self, target_index: usize, is_encrypted: bool) {
        let stream = StreamId(self.opened_streams.len() as u64);
        self.opened_streams.push((target_index, is_encrypted));
        self.streams.open(stream, self.targets[target_index].address, is_encrypted);
        let body = Body::Fetch(Fetch {
            digest_entries: Vec::new(),
            window: None,
            accepts_compression: false,
            transfer: TransferRequest::default(),
        });
        let message = Message::new(probe_sender_header(self.random_sender_id), 0, body);
        self.streams.send(stream, &message);
    }

    fn on_stream_event(&mut self, StreamId(stream): StreamId, event: &StreamEvent) {
        let opened_stream = usize::try_from(stream).ok().and_then(|stream| self.opened_streams.get(stream));
        let Some(&(target_index, is_encrypted)) = opened_stream else { return };
        let target = &mut self.targets[target_index];
        target.stream_diagnosis = match (event, target.stream_diagnosis) {
            (StreamEvent::Message(..), _) | (_, StreamDiagnosis::Answered) => StreamDiagnosis::Answered,
            (StreamEvent::Closed(StreamEnd::Refused), previous) if previous != StreamDiagnosis::Opened => {
                StreamDiagnosis::Refused
            }
            _ => StreamDiagnosis::Opened,
        };
        let has_ended = matches!(event, StreamEvent::Closed(_));
        if has_ended
            && target.stream_diagnosis == StreamDiagnosis::Opened
            && is_encrypted
            && self.accepts_plaintext
        {
            // The other node may have no keys, and this node accepts plaintext, so the stream is retried
            // unencrypted.
            self.open_stream(target_index, false);
            return;
        }
        target.is_stream_check_done |= has_ended || target.stream_diagnosis == StreamDiagnosis::Answered;
    }

    fn now(&self) -> Moment {
        Moment::default() + self.started_at.elapsed()
    }
}

/// Returns a sender header with the lowest generation, heartbeat and version, which every node accepts as
/// plausible.
fn probe_sender_header(sender_id: NodeId) -> Sender {
    let heartbeat_state = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(0) };
    Sender { id: sender_id, heartbeat: heartbeat_state, max: Version(0) }
}

/// Estimates how far the responder's clock is ahead, assuming that the responder read its clock halfway
/// through `round_trip`. Both clocks have a resolution of one millisecond.
fn estimate_clock_difference(response: &ConnectivityResponse, round_trip: Duration) -> ClockDifference {
    let half_round_trip_ms = i64::try_from(round_trip.as_millis() / 2).unwrap_or(i64::MAX);
    let [remote_ms, local_ms] =
        [response.clock, wall_clock_now()].map(|clock| i64::try_from(clock.0).unwrap_or(i64::MAX));
    ClockDifference {
        ahead: remote_ms.saturating_sub(local_ms).saturating_add(half_round_trip_ms),
        error: round_trip / 2 + Duration::from_millis(2),
    }
}
