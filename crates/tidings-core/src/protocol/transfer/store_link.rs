//! The network as the shared keys use it: datagrams, their pieces, and streams of their own.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::peers::route_table::RouteTable;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::transfer::tcp_streams::Streams;
use crate::state::cluster::Cluster;
use crate::state::outbox::{self, Outbox};
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::wire::message::{Body, Message};
use crate::wire::size::MESSAGE_OVERHEAD;
use crate::wire::store_message::{STORE_PIECE_OVERHEAD, StoreBody, StoreMessage, StorePiece};
use crate::wire::transfer_section::{Progress, TransferSection};
use crate::wire::transport::{StreamEnd, StreamId, Transmit};

/// Sends the messages of the shared keys during one `Gossiper` call.
pub(crate) struct StoreLink<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub routes: RouteTable<'a>,
    pub rtt_estimator: &'a RttEstimator,
    pub address_validator: &'a AddressValidator,
    pub streams: &'a mut Streams,
    pub rng: &'a mut Rng,
    pub outbox: &'a mut Outbox,
}

/// A page or a push, encoded for sending in pieces.
#[derive(Debug)]
pub(crate) struct EncodedBody {
    pub token: u64,
    checksum: u32,
    bytes: Vec<u8>,
}

impl EncodedBody {
    pub(crate) fn new(token: u64, body: &StoreBody) -> Self {
        let bytes = body.encode();
        Self { token, checksum: crc32fast::hash(&bytes), bytes }
    }
}

impl StoreLink<'_> {
    pub(crate) fn response_timeout(&self, peer: NodeId) -> Duration {
        self.rtt_estimator.response_timeout(Some(peer), self.config.interval)
    }

    /// Returns whether `peer` runs on this node's machine.
    pub(crate) fn is_local(&self, peer: NodeId) -> bool {
        self.cluster.is_on_own_machine(peer)
    }

    /// Returns how many bytes of a page or a push fit into one datagram on the path to `peer`.
    pub(crate) fn max_piece_len(&self, peer: NodeId) -> usize {
        self.routes.max_datagram_bytes(Some(peer)) - MESSAGE_OVERHEAD - STORE_PIECE_OVERHEAD
    }

    /// Sends `body`, which must fit into the smallest datagram, to the known address of `peer`.
    pub(crate) fn send(&mut self, peer: NodeId, body: StoreBody) {
        if let Some(address) = self.routes.address_to_try(peer) {
            self.send_to(address, body);
        }
    }

    pub(crate) fn send_to(&mut self, address: SocketAddr, body: StoreBody) {
        self.outbox.send_transfer_section(self.cluster, address, to_section(body));
    }

    /// Sends those bytes of `body` that are within `range`.
    pub(crate) fn send_pieces(
        &mut self,
        address: SocketAddr,
        body: &EncodedBody,
        range: Range<usize>,
        piece_len: usize,
    ) {
        let EncodedBody { token, checksum, bytes } = body;
        let end = range.end.min(bytes.len());
        for offset in (range.start..end).step_by(piece_len) {
            let piece = StorePiece {
                token: *token,
                checksum: *checksum,
                total_len: bytes.len(),
                offset,
                bytes: bytes[offset..end.min(offset + piece_len)].to_vec(),
            };
            self.send_to(address, StoreBody::Piece(piece));
        }
    }

    pub(crate) fn report_progress(&mut self, peer: NodeId, progress: Progress) {
        if let Some(address) = self.routes.address_to_try(peer) {
            self.outbox.send_transfer_section(self.cluster, address, TransferSection::Progress(progress));
        }
    }

    /// Records how a stream to `peer` has fared, where `None` is a success.
    pub(crate) fn record_stream_outcome(&mut self, peer: NodeId, failure: Option<StreamEnd>) {
        match (self.routes.stream_address(peer), failure) {
            (Some(address), Some(failure)) => _ = self.streams.record_failure(address, failure, self.now),
            (Some(address), None) => self.streams.record_success(address),
            (None, _) => {}
        }
    }

    /// Opens a stream to `peer`, unless streams to its address are known to fail, or stall at any address. Behind a
    /// firewall, each new source would otherwise cost another stall.
    pub(crate) fn open_stream(&mut self, peer: NodeId) -> Option<StreamId> {
        let to = self.routes.stream_address(peer).filter(|&to| !self.streams.is_blocked(to, self.now))?;
        if self.streams.blocked_addresses(self.now).any(|(_, failure)| failure == StreamEnd::Stalled) {
            return None;
        }
        let stream = self.streams.allocate_stream_id();
        self.outbox.transmits.push_back(Transmit::Open { stream, to });
        Some(stream)
    }

    pub(crate) fn send_frame(&mut self, stream: StreamId, body: StoreBody, is_compressed: bool) {
        let message = outbox::build_message(self.cluster, 0, Body::Transfer(to_section(body)));
        self.outbox
            .transmits
            .push_back(Transmit::Frame { stream, message: Message { is_compressed, ..message } });
    }

    pub(crate) fn close_stream(&mut self, stream: StreamId) {
        self.outbox.transmits.push_back(Transmit::Close { stream });
    }
}

fn to_section(body: StoreBody) -> TransferSection {
    TransferSection::Store(Box::new(StoreMessage(body)))
}
