//! Receives gossip at the seed addresses that this machine has besides the node's listen address.
//!
//! A seed may be a second or a floating address of its machine. The node answers there, but never advertises such an
//! alias, because it may move to another machine. A node that listens on all addresses needs a socket there too, because
//! its responses would otherwise come from the primary address, and the handshake for encryption would fail.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

use crate::net::{map_to_socket_family, socket_address_family};
use crate::seeds::is_alias;
use crate::transport::ByteStream;
use crate::transport::binding::bind_sockets;
use crate::transport::socket::{DatagramSocket, StreamListener, Udp};

const MAX_ALIASES: usize = 16;
const MIN_SEARCH_PAUSE: Duration = Duration::from_millis(500);
/// The pause between two searches for new aliases, for each seed address, because testing one opens a socket.
const SEARCH_PAUSE_PER_ADDRESS: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct AliasSockets {
    sockets: BTreeMap<SocketAddr, (DatagramSocket, Option<StreamListener>)>,
    /// The aliases that could not be bound, so that each is logged only once.
    unavailable: BTreeSet<SocketAddr>,
    next_search_at: Option<Instant>,
    /// The alias and the sender of the datagram that is being handled.
    request: Option<(SocketAddr, SocketAddr)>,
}

impl AliasSockets {
    pub(super) fn socket(&self, alias: SocketAddr) -> Option<&DatagramSocket> {
        self.sockets.get(&alias).map(|(socket, _)| socket)
    }

    /// Sends the datagrams for `sender` from `alias` until [`end_request`](Self::end_request), because the sender
    /// and its firewall expect the response from the address that was asked.
    pub(super) fn begin_request(&mut self, alias: SocketAddr, sender: SocketAddr) {
        self.request = Some((alias, sender));
    }

    pub(super) fn end_request(&mut self) {
        self.request = None;
    }

    /// Returns the socket for a datagram to `to`, if it responds to a request that arrived at an alias.
    pub(super) fn socket_for(&self, to: SocketAddr) -> Option<&DatagramSocket> {
        let (alias, _) = self.request.filter(|(_, sender)| *sender == to)?;
        self.socket(alias)
    }

    /// Waits until an alias has a datagram to read, and returns that alias.
    pub(super) async fn readable(&self) -> (SocketAddr, io::Result<()>) {
        let mut waits: Vec<_> = self
            .sockets
            .iter()
            .map(|(alias, (socket, _))| Box::pin(async move { (*alias, socket.readable().await) }))
            .collect();
        poll_fn(|context| first_ready(waits.iter_mut().map(|wait| wait.as_mut().poll(context)))).await
    }

    /// Waits for the next stream that another node opens to an alias.
    pub(super) async fn accept(&self) -> io::Result<(ByteStream, SocketAddr)> {
        let listeners = self.sockets.values().filter_map(|(_, listener)| listener.as_ref());
        let mut waits: Vec<_> = listeners.map(|listener| Box::pin(listener.accept())).collect();
        poll_fn(|context| first_ready(waits.iter_mut().map(|wait| wait.as_mut().poll(context)))).await
    }

    pub(super) fn is_search_due(&self) -> bool {
        self.next_search_at.is_none_or(|search_at| search_at <= Instant::now())
    }

    /// Binds those of `seeds` that are aliases of the socket `main`, and closes the aliases that are no longer seeds.
    pub(super) async fn search(&mut self, seeds: &BTreeSet<SocketAddr>, main: &Udp) {
        let pause = SEARCH_PAUSE_PER_ADDRESS * u32::try_from(seeds.len()).unwrap_or(u32::MAX);
        self.next_search_at = Some(Instant::now() + pause.max(MIN_SEARCH_PAUSE));
        let Ok(listen) = main.local_addr() else { return };
        self.sockets.retain(|alias, _| seeds.contains(alias));
        self.unavailable.retain(|alias| seeds.contains(alias));
        for &seed in seeds {
            if self.sockets.len() == MAX_ALIASES
                || self.sockets.contains_key(&seed)
                || !is_alias(seed, listen)
            {
                continue;
            }
            let bound = if listen.ip().is_unspecified() {
                let address = map_to_socket_family(seed, socket_address_family(listen));
                main.bind_beside(address).map(|socket| (DatagramSocket::Udp(socket), None))
            } else {
                bind_sockets(seed).await.map(|(socket, listener, _)| (socket, Some(listener)))
            };
            match bound {
                Ok(sockets) => {
                    tracing::info!(%seed, "the node also listens at a seed address that this machine has");
                    self.sockets.insert(seed, sockets);
                }
                // Another node may listen there.
                Err(error) if self.unavailable.insert(seed) => {
                    tracing::info!(%seed, %error, "the node cannot listen at a seed address that this machine has");
                }
                Err(_) => {}
            }
        }
    }
}

fn first_ready<T>(mut polls: impl Iterator<Item = Poll<T>>) -> Poll<T> {
    polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
}
