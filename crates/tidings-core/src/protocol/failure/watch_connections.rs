//! The idle TCP connections through which a node learns at once that a peer's process has ended.
//!
//! The kernel closes the sockets of a process that dies. As in JGroups' `FD_SOCK`, each node therefore keeps
//! a connection to its successor on the ring of ids. Both ends watch the connection, so every node has two
//! watchers. A closed connection is only a hint, which starts a [`crash_check`](super::crash_check).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::transfer::tcp_streams::Streams;
use crate::state::cluster::Cluster;
use crate::state::outbox::{self, Outbox};
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::version::Generation;
use crate::wire::message::{Body, Sender};
use crate::wire::transport::StreamId;
use crate::wire::transport::Transmit;

/// The maximum number of watch connections that other nodes may have open to this node. More than one is
/// needed while nodes disagree about the ring, or if they may gossip only with certain neighbours.
const MAX_INBOUND_WATCHES: usize = 4;
/// The number of extra probes with which a node finds out whether its successor accepts watch connections.
const MAX_SUCCESSOR_PROBES: u32 = 3;
/// The number of rounds for which a node waits for the response to its WATCH message.
const RESPONSE_TIMEOUT_ROUNDS: u64 = 10;
/// The number of rounds between keepalives, which stop NATs and firewalls from forgetting the connection, and
/// reveal if they have.
const KEEPALIVE_ROUNDS: u64 = 60;
/// The maximum number of rounds between two attempts to connect to the same successor.
const MAX_BACKOFF_ROUNDS: u64 = 64;

/// One run of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Incarnation {
    pub id: NodeId,
    pub generation: Generation,
}

impl Incarnation {
    fn of_sender(sender: Sender) -> Self {
        Self { id: sender.id, generation: sender.heartbeat.generation }
    }

    /// Returns whether the node is live, and this is its newest known incarnation.
    pub(crate) fn is_live_in(self, cluster: &Cluster) -> bool {
        cluster.member_state(self.id) == Some(MemberState::Live)
            && cluster.endpoint(self.id).is_some_and(|endpoint| endpoint.generation() == self.generation)
    }
}

/// A node's open watch connections, and its attempts to connect to its successor.
#[derive(Debug, Default)]
pub(crate) struct WatchConnections {
    outbound: Option<OutboundWatch>,
    inbound: BTreeMap<StreamId, Incarnation>,
    attempts: ConnectAttempts,
    /// The inbound connections on which a keepalive waits for its response. Responses are sent once per round, so
    /// that a peer cannot fill the connection with them.
    unanswered_keepalives: BTreeSet<StreamId>,
}

#[derive(Debug, Clone, Copy)]
struct OutboundWatch {
    stream: StreamId,
    peer: Incarnation,
    /// The round in which this node last sent a WATCH message.
    sent_in_round: u64,
    /// Whether the peer has responded to that message.
    is_answered: bool,
    /// Whether the peer has responded, which proves that the connection leads to that incarnation.
    is_established: bool,
}

/// The attempts to connect to one successor. They start afresh when the successor changes.
#[derive(Debug, Default)]
struct ConnectAttempts {
    successor: Option<Incarnation>,
    probes_sent: u32,
    backoff_rounds: u64,
    next_attempt_round: u64,
}

impl WatchConnections {
    /// Returns whether `stream` is a watch connection.
    pub(crate) fn contains(&self, stream: StreamId) -> bool {
        self.inbound.contains_key(&stream) || self.outbound.is_some_and(|watch| watch.stream == stream)
    }

    /// Returns whether `stream` is a watch connection that the peer has opened.
    pub(crate) fn is_inbound(&self, stream: StreamId) -> bool {
        self.inbound.contains_key(&stream)
    }

    /// Returns whether a connection from the node `id` would be accepted without closing another node's.
    pub(crate) fn has_capacity_for(&self, id: NodeId) -> bool {
        self.inbound.values().filter(|peer| peer.id != id).count() < MAX_INBOUND_WATCHES
    }

    /// Returns the peer of each established watch connection.
    pub(crate) fn watched_peers(&self) -> impl Iterator<Item = Incarnation> {
        let outbound = self.outbound.filter(|watch| watch.is_established).map(|watch| watch.peer);
        self.inbound.values().copied().chain(outbound)
    }

    /// Forgets `stream`, and returns its peer if it was an established watch connection.
    pub(crate) fn remove(&mut self, stream: StreamId) -> Option<Incarnation> {
        match self.outbound.take_if(|watch| watch.stream == stream) {
            Some(watch) => watch.is_established.then_some(watch.peer),
            None => self.inbound.remove(&stream),
        }
    }
}

/// Opens, accepts and closes watch connections.
pub(crate) struct WatchHandler<'a> {
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub watches: &'a mut WatchConnections,
    pub streams: &'a mut Streams,
    pub outbox: &'a mut Outbox,
}

impl WatchHandler<'_> {
    /// Follows changes of the ring, closes the connections that are no longer useful, and sends keepalives.
    pub(crate) fn begin_round(&mut self) {
        let successor = self.successor();
        if self.watches.attempts.successor != successor {
            self.watches.attempts = ConnectAttempts { successor, ..ConnectAttempts::default() };
        }
        while let Some((&stream, _)) =
            self.watches.inbound.iter().find(|(_, peer)| !peer.is_live_in(self.cluster))
        {
            self.unwatch(stream);
        }
        for stream in std::mem::take(&mut self.watches.unanswered_keepalives) {
            if self.watches.is_inbound(stream) {
                self.send(stream, Body::Watch);
            }
        }
        let Some(watch) = self.watches.outbound else { return };
        let round = self.cluster.round();
        let idle_rounds = round - watch.sent_in_round;
        let has_timed_out = !watch.is_answered && idle_rounds >= RESPONSE_TIMEOUT_ROUNDS;
        if has_timed_out || Some(watch.peer) != successor {
            self.unwatch(watch.stream);
        } else if idle_rounds >= KEEPALIVE_ROUNDS {
            self.watches.attempts.backoff_rounds = 0;
            self.watches.outbound = Some(OutboundWatch { sent_in_round: round, is_answered: false, ..watch });
            self.send(watch.stream, Body::Watch);
        }
    }

    /// Returns the next live node on the ring with which this node may gossip.
    fn successor(&self) -> Option<Incarnation> {
        let ids = self.cluster.endpoints().ids();
        let (before, after) = ids.split_at(ids.partition_point(|id| *id <= self.cluster.local_id()));
        let id = after.iter().chain(before).copied().find(|&id| {
            self.cluster.member_state(id) == Some(MemberState::Live) && self.address_book.can_gossip_with(id)
        })?;
        Some(Incarnation { id, generation: self.cluster.endpoint(id)?.generation() })
    }

    /// Returns the successor if this node has no connection to it, and the next attempt is due.
    fn successor_to_connect(&self) -> Option<Incarnation> {
        let attempts = &self.watches.attempts;
        let is_due = self.watches.outbound.is_none() && self.cluster.round() >= attempts.next_attempt_round;
        attempts.successor.filter(|_| is_due)
    }

    /// Returns the successor if the caller should probe it, because its ACK will say whether it accepts a
    /// watch connection. After a few probes, this node waits until a regular round picks the successor.
    pub(crate) fn poll_successor_probe(&mut self) -> Option<NodeId> {
        let successor = self.successor_to_connect()?;
        if self.watches.attempts.probes_sent == MAX_SUCCESSOR_PROBES {
            return None;
        }
        self.watches.attempts.probes_sent += 1;
        Some(successor.id)
    }

    /// Connects to `sender` at `address` if it is this node's successor and has no connection yet.
    pub(crate) fn connect_if_successor(&mut self, sender: Sender, address: SocketAddr) {
        let peer = Incarnation::of_sender(sender);
        if self.successor_to_connect() != Some(peer) {
            return;
        }
        let round = self.cluster.round();
        let attempts = &mut self.watches.attempts;
        attempts.backoff_rounds = (2 * attempts.backoff_rounds).clamp(1, MAX_BACKOFF_ROUNDS);
        attempts.next_attempt_round = round + attempts.backoff_rounds;
        attempts.probes_sent = 0;
        let stream = self.streams.allocate_stream_id();
        self.watches.outbound = Some(OutboundWatch {
            stream,
            peer,
            sent_in_round: round,
            is_answered: false,
            is_established: false,
        });
        self.outbox.transmits.push_back(Transmit::Open { stream, to: address });
        self.send(stream, Body::Watch);
    }

    /// Turns the inbound `stream` into a watch connection, which frees its slot for state transfers.
    pub(crate) fn accept(&mut self, stream: StreamId, sender: Sender) {
        self.streams.inbound.remove(&stream);
        if let Some((&previous, _)) = self.watches.inbound.iter().find(|(_, peer)| peer.id == sender.id) {
            self.unwatch(previous);
        }
        // The oldest connection gives way, because its other end may have vanished without closing it.
        if self.watches.inbound.len() >= MAX_INBOUND_WATCHES
            && let Some(&oldest) = self.watches.inbound.keys().next()
        {
            self.unwatch(oldest);
        }
        self.watches.inbound.insert(stream, Incarnation::of_sender(sender));
        self.send(stream, Body::Watch);
    }

    /// Handles a message on the watch connection `stream`. Anything but a WATCH from the expected incarnation
    /// ends the watch.
    pub(crate) fn on_message(&mut self, stream: StreamId, sender: Sender, body: &Body) {
        if !matches!(body, Body::Watch) {
            self.close(stream);
        } else if let Some(watch) = self.watches.outbound.as_mut().filter(|watch| watch.stream == stream) {
            watch.is_established = watch.peer == Incarnation::of_sender(sender);
            watch.is_answered = true;
            if !watch.is_established {
                self.unwatch(stream);
            }
        } else {
            self.watches.unanswered_keepalives.insert(stream);
        }
    }

    /// Closes all watch connections in a way that their peers do not mistake for a crash.
    pub(crate) fn unwatch_all(&mut self) {
        let outbound = self.watches.outbound.map(|watch| watch.stream);
        for stream in std::mem::take(&mut self.watches.inbound).into_keys().chain(outbound) {
            self.unwatch(stream);
        }
    }

    fn unwatch(&mut self, stream: StreamId) {
        self.send(stream, Body::Unwatch);
        self.close(stream);
    }

    fn close(&mut self, stream: StreamId) {
        self.watches.remove(stream);
        self.outbox.transmits.push_back(Transmit::Close { stream });
    }

    fn send(&mut self, stream: StreamId, body: Body) {
        let message = outbox::build_message(self.cluster, 0, body);
        self.outbox.transmits.push_back(Transmit::Frame { stream, message });
    }
}
