//! Sends datagrams, unless there is trouble on purpose, and notes exchanges while somebody looks at them.

use std::net::SocketAddr;

use tidings_core::{Message, StreamEnd, StreamId};
use tokio::time::Instant;

use super::keys::sealing_time;
use super::other_port::OtherPort;
use super::{Driver, as_sent};
use crate::clock::Clock;
use crate::encryption::Sealer;
use crate::exchanges::{Exchange, Exchanges};
use crate::socket::Socket;
use crate::streams::Streams;
use crate::trouble::{Fate, Troubled};
use crate::view::Books;
use crate::view::View;
use tidings_core::Gossiper;
use tidings_core::Seal;

impl Driver {
    /// Borrows what sending may change.
    pub(super) fn transmitter(&mut self) -> Transmitter<'_> {
        Transmitter {
            seal: &self.seal,
            socket: &self.socket,
            other_port: &self.other_port,
            core: &mut self.core,
            clock: &mut self.clock,
            encryption: &mut self.encryption,
            streams: &mut self.streams,
            trouble: &mut self.trouble,
            exchanges: &mut self.exchanges,
            books: &mut self.books,
        }
    }

    /// Tells the core whether its answers may say that this node is informed, although it has met no other node yet.
    pub(super) fn update_founder(&mut self) {
        if !self.core.has_joined() {
            let view =
                View { core: &self.core, now: self.clock.now(), books: &self.books, events: &self.events };
            let is_founder = view.is_founder();
            self.core.set_founder(is_founder);
        }
    }

    /// When to wake, if nothing but the core and late datagrams matter.
    pub(super) fn wake_at(&self, core: Instant) -> Instant {
        self.trouble.as_ref().map_or(core, |trouble| trouble.wake(core))
    }

    /// The last exchanges. From now on they are noted for a while.
    pub(super) fn ask_for_exchanges(&mut self) -> Vec<Exchange> {
        self.exchanges.get_or_insert_with(|| Box::new(Exchanges::new())).ask()
    }
}

/// Sends datagrams and opens streams, with encryption and injected faults.
pub(super) struct Transmitter<'a> {
    seal: &'a Seal,
    socket: &'a Socket,
    other_port: &'a OtherPort,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    encryption: &'a mut Option<Sealer>,
    streams: &'a mut Streams,
    trouble: &'a mut Option<Box<Troubled>>,
    exchanges: &'a mut Option<Box<Exchanges>>,
    books: &'a mut Books,
}

impl Transmitter<'_> {
    pub(super) async fn send(&mut self, to: SocketAddr, message: &Message) {
        // Most of the time, nobody looks.
        if let Some(exchanges) = &mut self.exchanges {
            exchanges.send(to, message);
            self.exchanges.take_if(|exchanges| !exchanges.are_wanted());
        }
        if let Some(seeds) = &self.books.seeds {
            self.books.attempts.send(&seeds.borrow(), to, message);
        }
        let now = sealing_time(self.clock, self.encryption);
        if let Some(encryption) = &mut self.encryption {
            encryption.send(now, to, message);
            return self.send_sealed().await;
        }
        let bytes = self.seal.encode(message);
        self.send_bytes(to, bytes).await;
    }

    /// Sends what was sealed, and greetings. Counts what could not wait for an answer to them.
    pub(super) async fn send_sealed(&mut self) {
        while let Some((reason, times)) = self.encryption.as_mut().and_then(Sealer::poll_dropped) {
            *self.books.dropped.entry(reason).or_default() += times;
        }
        while let Some((to, bytes)) = self.encryption.as_mut().and_then(Sealer::poll_datagram) {
            self.send_bytes(to, bytes).await;
        }
    }

    async fn send_bytes(&mut self, to: SocketAddr, mut bytes: Vec<u8>) {
        if let Some(trouble) = &mut self.trouble {
            let len = bytes.len();
            match trouble.meet(to, bytes) {
                Fate::Sent(whole) => bytes = whole,
                Fate::Lost => {
                    self.books.sent.datagram(len);
                    return self.books.count_drop("lost");
                }
                Fate::Late => return,
            }
        }
        self.send_at_once(to, &bytes).await;
    }

    async fn send_at_once(&mut self, to: SocketAddr, bytes: &[u8]) {
        let socket = self.other_port.towards(to).unwrap_or(self.socket);
        match socket.send_to(bytes, as_sent(to, self.core.config().reach)).await {
            Ok(_) => self.books.sent.datagram(bytes.len()),
            Err(error) => {
                let now = self.clock.now();
                self.core.handle_unsent(now, to);
                self.books.unsent.note(to, bytes.len(), &error);
                self.books.count_drop("unsendable");
            }
        }
    }

    /// Opens a stream, unless the network is cut there.
    pub(super) fn open_stream(&mut self, stream: StreamId, to: SocketAddr) {
        self.books.sent.streams += 1;
        if self.trouble.as_ref().is_some_and(|trouble| trouble.is_cut(to)) {
            let now = self.clock.now();
            return self.core.handle_stream_closed(now, stream, StreamEnd::Refused);
        }
        let is_sealed = self.encryption.as_ref().is_none_or(|encryption| encryption.is_sealed(to));
        self.streams.open(stream, to, is_sealed);
    }

    /// Sends the datagrams that were late on purpose.
    pub(super) async fn send_late(&mut self) {
        while let Some((to, bytes)) = self.trouble.as_deref_mut().and_then(Troubled::poll_late) {
            self.send_at_once(to, &bytes).await;
        }
    }
}
