//! Sends datagrams, unless there is trouble on purpose, and notes exchanges while somebody looks at them.

use std::net::SocketAddr;

use tidings_core::{Message, StreamEnd, StreamId};
use tokio::time::Instant;

use super::key_manager::now_for_encryption;
use super::seed_socket::SeedSocket;
use super::{Driver, to_socket_family};
use crate::clock::Clock;
use crate::encryption::Encryptor;
use crate::exchange_log::{Exchange, ExchangeLog};
use crate::fault_injection::{FaultAction, FaultInjector};
use crate::socket::DatagramSocket;
use crate::status_report::DriverStats;
use crate::status_report::DriverView;
use crate::streams::Streams;
use tidings_core::Gossiper;
use tidings_core::MessageCodec;

impl Driver {
    /// Borrows what sending may change.
    pub(super) fn transmitter(&mut self) -> Transmitter<'_> {
        Transmitter {
            codec: &self.codec,
            socket: &self.socket,
            seed_socket: &self.seed_socket,
            core: &mut self.core,
            clock: &mut self.clock,
            encryption: &mut self.encryption,
            streams: &mut self.streams,
            fault_injector: &mut self.fault_injector,
            exchange_log: &mut self.exchange_log,
            stats: &mut self.stats,
        }
    }

    /// Tells the core whether its answers may say that this node is informed, although it has met no other node yet.
    pub(super) fn update_founder_flag(&mut self) {
        if !self.core.has_joined() {
            let view = DriverView {
                core: &self.core,
                now: self.clock.now(),
                stats: &self.stats,
                events: &self.events,
            };
            let is_founder = view.is_founder();
            self.core.set_founder(is_founder);
        }
    }

    /// When to wake, if nothing but the core and late datagrams matter.
    pub(super) fn next_wakeup(&self, core: Instant) -> Instant {
        self.fault_injector.as_ref().map_or(core, |trouble| trouble.next_wakeup(core))
    }

    /// The last exchanges. From now on they are noted for a while.
    pub(super) fn recent_exchanges(&mut self) -> Vec<Exchange> {
        self.exchange_log.get_or_insert_with(|| Box::new(ExchangeLog::new())).read()
    }
}

/// Sends datagrams and opens streams, with encryption and injected faults.
pub(super) struct Transmitter<'a> {
    codec: &'a MessageCodec,
    socket: &'a DatagramSocket,
    seed_socket: &'a SeedSocket,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    encryption: &'a mut Option<Encryptor>,
    streams: &'a mut Streams,
    fault_injector: &'a mut Option<Box<FaultInjector>>,
    exchange_log: &'a mut Option<Box<ExchangeLog>>,
    stats: &'a mut DriverStats,
}

impl Transmitter<'_> {
    pub(super) async fn send_message(&mut self, to: SocketAddr, message: &Message) {
        // Most of the time, nobody looks.
        if let Some(exchanges) = &mut self.exchange_log {
            exchanges.on_message_sent(to, message);
            self.exchange_log.take_if(|exchanges| !exchanges.has_recent_reader());
        }
        if let Some(seeds) = &self.stats.seeds {
            self.stats.seed_attempts.on_message_sent(&seeds.borrow(), to, message);
        }
        let now = now_for_encryption(self.clock, self.encryption);
        if let Some(encryption) = &mut self.encryption {
            encryption.send(now, to, message);
            return self.flush_encrypted().await;
        }
        let bytes = self.codec.encode(message);
        self.send_with_faults(to, bytes).await;
    }

    /// Sends what was sealed, and greetings. Counts what could not wait for an answer to them.
    pub(super) async fn flush_encrypted(&mut self) {
        while let Some((reason, times)) = self.encryption.as_mut().and_then(Encryptor::poll_dropped) {
            *self.stats.dropped.entry(reason).or_default() += times;
        }
        while let Some((to, bytes)) = self.encryption.as_mut().and_then(Encryptor::poll_datagram) {
            self.send_with_faults(to, bytes).await;
        }
    }

    async fn send_with_faults(&mut self, to: SocketAddr, mut bytes: Vec<u8>) {
        if let Some(trouble) = &mut self.fault_injector {
            let len = bytes.len();
            match trouble.apply(to, bytes) {
                FaultAction::Deliver(whole) => bytes = whole,
                FaultAction::Discard => {
                    self.stats.sent.record_datagram(len);
                    return self.stats.count_drop("lost");
                }
                FaultAction::Delay => return,
            }
        }
        self.send_on_socket(to, &bytes).await;
    }

    async fn send_on_socket(&mut self, to: SocketAddr, bytes: &[u8]) {
        let socket = self.seed_socket.socket_for(to).unwrap_or(self.socket);
        match socket.send_to(bytes, to_socket_family(to, self.core.config().reach)).await {
            Ok(_) => self.stats.sent.record_datagram(bytes.len()),
            Err(error) => {
                let now = self.clock.now();
                self.core.handle_send_failed(now, to);
                self.stats.send_errors.record(to, bytes.len(), &error);
                self.stats.count_drop("unsendable");
            }
        }
    }

    /// Opens a stream, unless the network is cut there.
    pub(super) fn open_stream(&mut self, stream: StreamId, to: SocketAddr) {
        self.stats.sent.streams += 1;
        if self.fault_injector.as_ref().is_some_and(|trouble| trouble.is_blocked(to)) {
            let now = self.clock.now();
            return self.core.handle_stream_closed(now, stream, StreamEnd::Refused);
        }
        let is_sealed = self.encryption.as_ref().is_none_or(|encryption| encryption.is_encrypted_to(to));
        self.streams.open(stream, to, is_sealed);
    }

    /// Sends the datagrams that were late on purpose.
    pub(super) async fn send_delayed(&mut self) {
        while let Some((to, bytes)) = self.fault_injector.as_deref_mut().and_then(FaultInjector::poll_delayed)
        {
            self.send_on_socket(to, &bytes).await;
        }
    }
}
