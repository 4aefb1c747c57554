//! Sends the requests of a fetch, on a stream or in datagrams.

use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::digest;
use crate::protocol::lifecycle::join_progress::JoinProgress;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::transfer::delta_pieces::PieceRequest;
use crate::protocol::transfer::needs::Needs;
use crate::protocol::transfer::scheduler::{PlannedFetch, Route, Subject, Transport};
use crate::protocol::transfer::tcp_streams::{OutboundStream, Streams};
use crate::state::cluster::Cluster;
use crate::state::outbox::{self, Outbox};
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::delta_chunk::{ChunkCursor, ChunkRequest};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
use crate::types::version::Version;
use crate::wire::message::{Body, Fetch};
use crate::wire::transfer_section::{FetchId, TransferRequest};
use crate::wire::transport::StreamId;
use crate::wire::transport::Transmit;

/// The maximum size of a FETCH request on a stream, in bytes.
const MAX_FETCH_REQUEST_BYTES: usize = 256 << 10;

/// Opens streams. Where no stream works, requests each delta in datagram-sized pieces.
pub(crate) struct TransferHandler<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub rtt_estimator: &'a RttEstimator,
    pub streams: &'a mut Streams,
    pub needs: &'a Needs,
    pub join_progress: &'a JoinProgress,
    pub rng: &'a mut Rng,
    pub outbox: &'a mut Outbox,
}

impl TransferHandler<'_> {
    /// Sends the first request of `fetch`, on a new stream or in a datagram.
    pub(crate) fn start_fetch(&mut self, now: Time, fetch: &PlannedFetch) {
        let Route { peer, address, transport } = fetch.route;
        let mut owners = fetch.subjects.iter().filter_map(|subject| subject.owner());
        if transport == Transport::Pieces
            && let Some(owner) = owners.next()
        {
            // A datagram has space for only one cursor.
            let cursor = self.streams.shadows.cursors().find(|cursor| cursor.owner == owner).cloned();
            self.fetch_in_pieces(now, fetch.id, address, owner, cursor);
            return;
        }
        let mut digest_entries: Vec<_> = owners.map(|owner| self.cluster.digest_entry(owner)).collect();
        let is_refetch =
            fetch.subjects.len() == 1 && digest_entries.iter().any(|entry| self.needs.is_oversized(entry.id));
        let mut window = None;
        if fetch.subjects.contains(&Subject::Everything) {
            window = digest::build_window(self.cluster, NodeId(0), MAX_FETCH_REQUEST_BYTES);
            // Claiming every version makes the peer leave these owners out.
            let oversized = self.needs.oversized_entries();
            digest_entries.extend(oversized.map(|entry| DigestEntry { max: Version(u64::MAX), ..entry }));
        }
        let is_whole_state = window.as_ref().is_some_and(|window| window.last == NodeId(u64::MAX));
        let sync_peer = self.join_progress.sync_peer(peer).filter(|_| is_whole_state);
        let stream = self.streams.open(fetch.clone(), sync_peer, is_refetch, now.moment);
        self.outbox.transmits.push_back(Transmit::Open { stream, to: address });
        let is_wanted = |cursor: &&ChunkCursor| {
            window.is_some() || fetch.subjects.contains(&Subject::Owner(cursor.owner))
        };
        let cursors = self.streams.shadows.cursors().filter(is_wanted).cloned().collect();
        let transfer = self.transfer_request(fetch.id, cursors, is_refetch);
        let request =
            Fetch { digest_entries, window, accepts_compression: self.config.compression, transfer };
        let message = outbox::build_message(self.cluster, 0, Body::Fetch(request));
        self.outbox.transmits.push_back(Transmit::Frame { stream, message });
    }

    pub(crate) fn close_fetch(&mut self, now: Time, fetch: FetchId) {
        self.streams.reassembler.close(fetch);
        if let Some((&stream, _)) =
            self.streams.outbound.iter().find(|(_, outbound)| outbound.fetch.id == fetch)
            && let Some(outbound) = self.close_stream(stream)
        {
            self.streams.record_defeat(&outbound, now.moment);
        }
    }

    fn transfer_request(
        &self,
        fetch: FetchId,
        cursors: Vec<ChunkCursor>,
        is_refetch: bool,
    ) -> TransferRequest {
        // The first chunk of a whole delta shows whether a rejected owner has become small enough.
        let chunks =
            ChunkRequest { wants_whole_deltas: is_refetch || !self.join_progress.has_joined(), cursors };
        TransferRequest { fetch, chunks }
    }

    /// Closes `stream`. If this node opened it, returns its state, so that the caller can end its fetch.
    pub(crate) fn close_stream(&mut self, stream: StreamId) -> Option<OutboundStream> {
        self.outbox.transmits.push_back(Transmit::Close { stream });
        self.streams.inbound.remove(&stream);
        self.streams.outbound.remove(&stream)
    }

    /// Returns how long to wait for the next piece (datagram-sized fragment) of a large delta before
    /// requesting the piece again.
    pub(crate) fn piece_timeout(&self) -> Duration {
        self.rtt_estimator.response_timeout(None, self.config.interval)
    }

    pub(crate) fn fetch_in_pieces(
        &mut self,
        now: Time,
        fetch: FetchId,
        to: SocketAddr,
        owner: NodeId,
        cursor: Option<ChunkCursor>,
    ) {
        let transfer = self.transfer_request(fetch, Vec::from_iter(cursor), self.needs.is_oversized(owner));
        let digest_entry = self.cluster.digest_entry(owner);
        #[allow(clippy::cast_possible_truncation)] // The low 32 bits are random too.
        let exchange_id = self.rng.next_u64() as u32;
        let timeout = self.piece_timeout();
        let request = self.streams.reassembler.start_fetch(
            transfer,
            digest_entry,
            to,
            exchange_id,
            now.moment,
            timeout,
        );
        self.request_pieces(request);
    }

    pub(crate) fn request_pieces(&mut self, request: PieceRequest) {
        let body = Body::FetchPieces(request.message_body);
        self.outbox.send_datagram(self.cluster, request.peer_address, request.exchange_id, body);
    }

    /// Returns whether `delta` brings a later incarnation of a node that is live or unreachable. That
    /// incarnation's datagrams have counted as signs of life during the transfer.
    pub(crate) fn is_restart_of_monitored_node(&self, delta: &Delta) -> bool {
        matches!(self.cluster.member_state(delta.owner), Some(MemberState::Live | MemberState::Unreachable))
            && delta.generation > self.cluster.digest_entry(delta.owner).generation
    }
}
