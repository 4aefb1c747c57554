//! The driver's send path: encodes or encrypts each message, applies any injected faults, and writes it to a
//! socket.
//!
//! Sending also feeds the traffic counters, the record of attempts to reach seeds, and the optional exchange
//! log.

use std::net::SocketAddr;

use tidings_core::{Gossiper, Message, MessageCodec, StreamEnd, StreamId};
use tokio::time::Instant;

use super::Driver;
use super::alias_sockets::AliasSockets;
use super::seed_retry_socket::SeedRetrySocket;
use crate::diagnostics::gossip_exchange_log::ExchangeLog;
use crate::diagnostics::status_builder::{DriverStateView, DriverStats};
use crate::encryption::Encryptor;
use crate::encryption::keyring_manager::read_clock_and_renew_session_if_jumped;
use crate::net::map_to_socket_family;
use crate::runtime::clock::Clock;
use crate::testing::fault_injection::{FaultAction, FaultInjector};
use crate::transport::peer_streams::PeerStreams;
use crate::transport::socket::DatagramSocket;

impl Driver {
    /// Returns a [`Transmitter`] that borrows the driver fields that sending needs.
    pub(crate) fn transmitter(&mut self) -> Transmitter<'_> {
        Transmitter {
            codec: &self.codec,
            socket: &self.network.socket,
            seed_socket: &self.network.seed_socket,
            aliases: &self.network.aliases,
            core: &mut self.core,
            clock: &mut self.clock,
            encryptor: &mut self.encryptor,
            streams: &mut self.network.streams,
            fault_injector: &mut self.fault_injector,
            exchange_log: &mut self.exchange_log,
            stats: &mut self.stats,
        }
    }

    /// Tells the core whether this node is the first node of a new cluster. Such a node may report itself as
    /// joined before it has met another node.
    pub(super) fn update_cluster_founder_flag(&mut self) {
        if !self.core.has_joined() {
            let view = DriverStateView { core: &self.core, now: self.clock.now(), stats: &self.stats };
            let is_founder = view.is_first_node_of_cluster();
            self.core.set_founder(is_founder);
        }
    }

    /// Returns the earlier of `protocol_deadline` and the time at which the next deliberately delayed
    /// datagram is due.
    pub(super) fn next_wakeup(&self, protocol_deadline: Instant) -> Instant {
        self.fault_injector
            .as_ref()
            .map_or(protocol_deadline, |fault_injector| fault_injector.next_wakeup(protocol_deadline))
    }
}

/// The part of the driver that sends datagrams and opens streams, with encryption and injected faults.
pub(crate) struct Transmitter<'a> {
    codec: &'a MessageCodec,
    socket: &'a DatagramSocket,
    seed_socket: &'a SeedRetrySocket,
    aliases: &'a AliasSockets,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    encryptor: &'a mut Option<Encryptor>,
    streams: &'a mut PeerStreams,
    fault_injector: &'a mut Option<Box<FaultInjector>>,
    exchange_log: &'a mut Option<Box<ExchangeLog>>,
    stats: &'a mut DriverStats,
}

impl Transmitter<'_> {
    pub(crate) async fn send_message(&mut self, to: SocketAddr, message: &Message) {
        // The log exists only while a user reads it, so most sends skip this.
        if let Some(exchange_log) = &mut self.exchange_log {
            exchange_log.on_message_sent(to, message);
            self.exchange_log.take_if(|exchange_log| !exchange_log.has_recent_reader());
        }
        if let Some(seeds) = &self.stats.seeds {
            self.stats.seed_attempts.on_message_sent(&seeds.borrow(), to, message);
        }
        let now = read_clock_and_renew_session_if_jumped(self.clock, self.encryptor);
        if let Some(encryption) = &mut self.encryptor {
            encryption.send(now, to, message);
            self.flush_encrypted_datagrams().await;
            return;
        }
        let bytes = self.codec.encode(message);
        self.send_with_injected_faults(to, bytes).await;
    }

    /// Sends the encryptor's queued datagrams, including handshake messages. Also counts the messages that
    /// the encryptor dropped while it waited for a handshake.
    pub(super) async fn flush_encrypted_datagrams(&mut self) {
        while let Some((reason, count)) =
            self.encryptor.as_mut().and_then(Encryptor::poll_dropped_message_count)
        {
            *self.stats.drop_counts.entry(reason).or_default() += count;
        }
        while let Some((to, bytes)) = self.encryptor.as_mut().and_then(Encryptor::poll_datagram) {
            self.send_with_injected_faults(to, bytes).await;
        }
    }

    async fn send_with_injected_faults(&mut self, to: SocketAddr, mut bytes: Vec<u8>) {
        if let Some(fault_injector) = &mut self.fault_injector {
            let len = bytes.len();
            match fault_injector.apply_faults(to, bytes) {
                FaultAction::Deliver(delivered) => bytes = delivered,
                FaultAction::Discard => {
                    self.stats.sent.record_datagram(len);
                    self.stats.record_dropped_message("lost");
                    return;
                }
                FaultAction::Delay => return,
            }
        }
        self.send_on_socket(to, &bytes).await;
    }

    async fn send_on_socket(&mut self, to: SocketAddr, bytes: &[u8]) {
        let socket =
            self.aliases.socket_for(to).or_else(|| self.seed_socket.socket_for(to)).unwrap_or(self.socket);
        match socket.send_to(bytes, map_to_socket_family(to, self.core.config().reach)).await {
            Ok(_) => self.stats.sent.record_datagram(bytes.len()),
            Err(error) => {
                let now = self.clock.now();
                self.core.handle_send_failed(now);
                self.stats.send_errors.record(to, bytes.len(), &error);
                self.stats.record_dropped_message("unsendable");
            }
        }
    }

    /// Opens a stream to `to`, or reports it as refused if an injected partition blocks that address.
    pub(super) fn open_stream(&mut self, stream: StreamId, to: SocketAddr) {
        self.stats.sent.streams += 1;
        if self.fault_injector.as_ref().is_some_and(|fault_injector| fault_injector.is_blocked(to)) {
            let now = self.clock.now();
            self.core.handle_stream_closed(now, stream, StreamEnd::Refused);
            return;
        }
        let is_encrypted = self.encryptor.as_ref().is_none_or(|encryption| encryption.should_encrypt_to(to));
        self.streams.open(stream, to, is_encrypted);
    }

    /// Sends the datagrams whose injected delay has elapsed.
    pub(super) async fn send_delayed_datagrams(&mut self) {
        while let Some((to, bytes)) =
            self.fault_injector.as_deref_mut().and_then(FaultInjector::poll_delayed_datagram)
        {
            self.send_on_socket(to, &bytes).await;
        }
    }
}
