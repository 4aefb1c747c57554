//! Receives datagrams and streams from other nodes, and passes their messages to the core.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::is_same_machine;
use tidings_core::internal::{Body, MessageParts};
use tidings_core::{Message, MessageSource, Mode, Moment, NodeId, StreamEnd, StreamId};
use tokio::time::Instant;

use super::Driver;
use super::network_io::SocketId;
use crate::diagnostics::seed_contacts;
use crate::encryption::keyring_manager::read_clock_and_renew_session_if_jumped;
use crate::net::canonical_address;
use crate::transport::ByteStream;
use crate::transport::peer_streams::{ENCRYPTED_PREFIX_BYTE, StreamEvent};
use crate::transport::recent_message_drops::DROP_WARNING_WINDOW;

/// The maximum number of datagrams to receive in a row before the event loop handles other work.
const MAX_RECEIVE_BATCH: usize = 64;
/// The shortest time limit for one batch of datagrams. The limit is one gossip interval if that is longer.
const MIN_RECEIVE_BATCH_TIME: Duration = Duration::from_secs(1);
/// The maximum number of datagrams to discard in a row, so that a flood cannot keep the node discarding.
const MAX_DISCARD_BATCH: usize = 4_096;
/// How long the driver stops reading datagrams after a socket error. All other work continues meanwhile.
const SOCKET_ERROR_BACKOFF: Duration = Duration::from_millis(10);

impl Driver {
    /// Handles the result of accepting a stream from another node. Drops the stream if too many are open.
    pub(super) fn on_stream_accepted(&mut self, accepted: io::Result<(ByteStream, SocketAddr)>) {
        match accepted {
            Ok((stream, from)) => {
                self.network.accept_paused_until = None;
                self.stats.received.streams += 1;
                match self.core.handle_stream(self.clock.now()) {
                    Some(stream_id) => {
                        self.network.streams.accept(stream_id, stream, self.stats.accepts_plaintext);
                    }
                    None => {
                        tracing::debug!(
                            %from,
                            "refused an incoming TCP stream, because the limit on concurrent streams has \
                             been reached"
                        );
                    }
                }
            }
            Err(error) => {
                // The stream is still in the accept queue, so an immediate retry would most likely fail as
                // well. All other work continues during the backoff.
                self.network.accept_paused_until = Some(Instant::now() + Duration::from_secs(1));
                self.stats.accept_errors.record(self.core.address(), 0, &error);
                self.stats.record_dropped_message("socket");
            }
        }
    }

    pub(super) fn on_stream_event(&mut self, stream: StreamId, event: StreamEvent) {
        let now = self.clock.now();
        match event {
            StreamEvent::Message(message, len) => {
                self.stats.received.stream_bytes += len as u64;
                let result = self.core.handle_message(now, MessageSource::Stream { stream, len }, *message);
                if let Err(rejected) = result {
                    tracing::debug!(
                        stream = stream.0, %rejected,
                        "rejected a gossip message received over a stream"
                    );
                }
            }
            StreamEvent::InvalidData(reason) => self.stats.record_dropped_message(reason),
            StreamEvent::BytesRead(len) => self.core.handle_stream_bytes(now, stream, len),
            StreamEvent::MessageWritten => self.core.handle_stream_written(now, stream),
            StreamEvent::Closed(stream_end) => self.on_stream_closed(stream, stream_end),
            StreamEvent::Unsupported => {
                self.stats.transport_lacks_streams = true;
                self.on_stream_closed(stream, StreamEnd::Refused);
            }
        }
    }

    fn on_stream_closed(&mut self, stream: StreamId, stream_end: StreamEnd) {
        self.network.streams.close(stream);
        self.core.handle_stream_closed(self.clock.now(), stream, stream_end);
    }

    /// Receives up to [`MAX_RECEIVE_BATCH`] datagrams from one socket.
    /// A socket error is counted and starts a short backoff, but does not stop the node.
    pub(super) async fn receive_datagram_batch(
        &mut self,
        readable: io::Result<()>,
        socket_id: SocketId,
        buffer: &mut [u8],
    ) {
        self.network.receive_paused_until = None;
        let deadline = Instant::now() + self.core.config().interval.max(MIN_RECEIVE_BATCH_TIME);
        let mut result = readable;
        for _ in 0..MAX_RECEIVE_BATCH {
            if result.is_err() {
                break;
            }
            if socket_id == SocketId::Main && Instant::now() > deadline {
                return self.discard_waiting_datagrams(buffer);
            }
            // The socket is looked up each time, because handling the previous datagram may have rebound it.
            let other_socket = match socket_id {
                SocketId::Main => None,
                SocketId::SeedRetry => self.network.seed_socket.socket(),
                SocketId::Alias(alias) => self.network.aliases.socket(alias),
            };
            match other_socket.unwrap_or(&self.network.socket).try_recv_from(buffer) {
                Ok((len, from)) => {
                    let from = canonical_address(from);
                    if let SocketId::Alias(alias) = socket_id {
                        self.network.aliases.begin_request(alias, from);
                    }
                    self.receive_datagram(buffer.get(..len).unwrap_or_default(), from);
                    self.transmitter().flush_encrypted_datagrams().await;
                    self.flush_core_output().await;
                    self.network.aliases.end_request();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => result = Err(error),
            }
        }
        if let Err(error) = result {
            tracing::warn!(%error, "the gossip socket reported an error");
            self.stats.record_dropped_message("socket");
            self.network.receive_paused_until = Some(Instant::now() + SOCKET_ERROR_BACKOFF);
        }
    }

    /// Empties the gossip socket, because this node is too slow for its backlog (rule D9 in
    /// docs/protocol/failure-detection.md). It would otherwise spend all its time on requests whose senders
    /// have given up, and never catch up.
    fn discard_waiting_datagrams(&mut self, buffer: &mut [u8]) {
        for _ in 0..MAX_DISCARD_BATCH {
            if self.network.socket.try_recv_from(buffer).is_err() {
                return;
            }
            self.stats.record_dropped_message("stale");
        }
    }

    /// Decrypts and decodes one datagram, and passes its message to the core. Counts the datagram if it is
    /// rejected.
    pub(super) fn receive_datagram(&mut self, bytes: &[u8], from: SocketAddr) {
        self.stats.received.record_datagram(bytes.len());
        if bytes.is_empty() {
            // Another node is testing whether this port is still open.
            return;
        }
        self.deliver_join_key_hint(bytes, from);
        let now = read_clock_and_renew_session_if_jumped(&mut self.clock, &mut self.encryptor);
        let decoded = if let Some(encryption) = &mut self.encryptor {
            let decoded = encryption.decrypt_datagram(now, from, bytes);
            let key = encryption.unknown_peer_key_fingerprint(now, DROP_WARNING_WINDOW);
            if let (Some(key), None) = (&key, &self.stats.unknown_peer_key_fingerprint) {
                tracing::warn!(
                    key, %from,
                    "another node uses an encryption key that this node does not have"
                );
            }
            self.stats.unknown_peer_key_fingerprint = key;
            decoded
        } else if let [ENCRYPTED_PREFIX_BYTE, 1..=3, ..] = bytes {
            self.stats.record_peer_key_fingerprint(bytes);
            Err("encrypted")
        } else {
            let message = self.codec.decode(bytes, 0).map_err(|error| error.reason());
            message.map(|message| Some((message, bytes.len())))
        };
        let is_hint_of_unknown_key = matches!(bytes, [ENCRYPTED_PREFIX_BYTE, 3, ..])
            && self.stats.unknown_peer_key_fingerprint.is_some();
        if is_hint_of_unknown_key || matches!(decoded, Err("key" | "plain" | "encrypted")) {
            self.stats.last_key_mismatch_at = Some(Instant::now());
        }
        match decoded {
            Ok(Some((message, len))) => {
                if self.deliver_join_reply(&message) {
                    return;
                }
                if let Some(exchange_log) = &mut self.exchange_log {
                    exchange_log.on_message_received(&message);
                }
                let source = MessageSource::Datagram { from, len };
                let answered_exchange = seed_contacts::answered_exchange_id(&message);
                let sender = message.sender().id;
                let is_reply = is_reply(&message);
                let now = self.clock.now();
                if let Err(rejected) = self.core.handle_message(now, source, message) {
                    self.stats.record_rejected_sender(rejected.reason(), from);
                    tracing::debug!(%from, %rejected, "rejected a gossip message");
                    return;
                }
                self.record_contact(sender, from, is_reply, now.moment);
                if let Some(exchange) = answered_exchange {
                    self.stats.seed_attempts.on_exchange_answered(exchange);
                    self.stats.has_seed_news = true;
                    self.on_peer_answered(sender);
                }
            }
            Ok(None) => {}
            Err(reason) => {
                tracing::debug!(%from, reason, "rejected a datagram that could not be decrypted or decoded");
                self.stats.record_rejected_sender(reason, from);
                self.stats.record_dropped_message(reason);
            }
        }
    }

    /// Records a datagram from `sender`, unless that is this node itself or a stranger such as `tidings
    /// doctor`. A node that is joining cannot tell strangers from the members whose state it still lacks.
    fn record_contact(&mut self, sender: NodeId, from: SocketAddr, is_reply: bool, now: Moment) {
        let has_joined = self.core.has_joined();
        if sender == self.core.name().id() || (has_joined && self.core.member_state(sender).is_none()) {
            return;
        }
        let ip = self.core.advertised_ip(sender).unwrap_or(from.ip());
        // A node in push mode expects no replies, so any datagram has to do.
        let is_reply = is_reply || self.core.config().mode == Mode::Push;
        self.stats.life_cycle.has_heard_other_machine |= !is_same_machine(ip, self.core.address().ip());
        // The message may have changed the members.
        self.review_life_cycle_if_due();
        let history = &mut self.stats.life_cycle.contact_history;
        history.record_datagram((sender, ip), is_reply, has_joined, now, self.core.config().interval);
    }
}

/// Returns whether `message` shows that its sender receives this node's messages.
fn is_reply(message: &Message) -> bool {
    if matches!(message.body(), Body::Ack2(_)) {
        // Direct pushes are ACK2s too, but are unsolicited.
        return message.exchange() != 0;
    }
    matches!(message.body(), Body::Ack(_) | Body::ProbeReport(_))
}
