//! Responds to fetches, on streams and in pieces.

use std::time::Duration;

use crate::protocol::digest;
use crate::protocol::peers::Paths;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::transfer::tcp_streams::{PendingResponse, Streams};
use crate::state::cluster::Cluster;
use crate::state::outbox;
use crate::state::outbox::Outbox;
use crate::state::owner::flow_control::FlowControl;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::{Moment, Time};
use crate::wire::message::{Body, DeltaBatch, Fetch, FetchPieces, Message};
use crate::wire::size::{self, MAX_FRAME_BYTES};
use crate::wire::transfer_section::{Progress, TransferPart, TransferRequest, TransferSection};
use crate::wire::transport::Transmit;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError, StreamId};

/// The bytes of small versions that travel as one delta in pieces.
const PIECEWISE_BATCH_BYTES: usize = 32 << 10;

/// The number of entries at the start of a backlog that are searched for a publication.
const PUBLICATION_LOOKAHEAD: usize = 4;

/// The minimum age reported for the heartbeat in a delta that is sent in datagram-sized pieces. It keeps a
/// slow transfer from making a crashed node look alive. The age is capped at half the time after which nodes
/// are forgotten.
const PIECEWISE_MIN_HEARTBEAT_AGE: Duration = Duration::from_secs(3_600);

/// The longest backlog of keys that a peer may pull in datagrams, in bytes.
const MAX_PULLED_BYTES: usize = 16 << 10;

/// Builds and sends the responses to the fetches of peers.
pub(crate) struct FetchServer<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub streams: &'a mut Streams,
    pub paths: &'a mut Paths,
    pub flow_control: &'a mut FlowControl,
    pub address_validator: &'a mut AddressValidator,
    pub rng: &'a mut Rng,
    pub outbox: &'a mut Outbox,
}

impl FetchServer<'_> {
    /// Starts serving a FETCH request. Stream data may have been in transit for a long time, so the request
    /// is no evidence that its sender is running.
    pub(crate) fn receive_fetch(&mut self, now: Time, stream: StreamId, peer: NodeId, fetch: Fetch) {
        let peer_lacks = digest::find_outdated_peer_entries(
            self.cluster,
            &fetch.digest_entries,
            fetch.window.as_ref(),
            self.rng,
        );
        if let Some(inbound) = self.streams.inbound.get_mut(&stream) {
            inbound.response = Some(PendingResponse {
                peer,
                peer_lacks: peer_lacks.into(),
                request: fetch.transfer,
                is_compressed: fetch.accepts_compression && self.config.compression,
                wait: None,
            });
        }
        self.serve_next_frame(now, stream);
    }

    /// Sends the next frame on the inbound `stream`. A frame without data ends the response and closes the
    /// stream.
    pub(crate) fn serve_next_frame(&mut self, now: Time, stream: StreamId) {
        let Some(mut inbound) = self.streams.inbound.remove(&stream) else { return };
        if let Some(response) = &mut inbound.response {
            let message = self.build_frame(now, response);
            let frame_bytes = message.body.transferred_deltas().iter().map(size::delta_len).sum();
            self.outbox.transmits.push_back(Transmit::Frame { stream, message });
            if frame_bytes == 0 {
                if let Some(started_at) = inbound.first_response_at.filter(|_| response.wait.is_none()) {
                    self.flow_control.on_stream_served(now.moment.since(started_at));
                }
                self.outbox.transmits.push_back(Transmit::Close { stream });
                return;
            }
            inbound.on_response_sent(frame_bytes, now.moment);
        }
        self.streams.inbound.insert(stream, inbound);
    }

    /// Builds a frame with either some deltas or one chunk.
    fn build_frame(&mut self, now: Time, response: &mut PendingResponse) -> Message {
        let mut deltas = Vec::new();
        let mut section = None;
        let mut remaining_bytes = MAX_FRAME_BYTES;
        while section.is_none()
            && let Some(&peer_entry) = response.peer_lacks.front()
        {
            let request = &response.request;
            if !deltas.is_empty() && self.indivisible_len(&peer_entry, request) > remaining_bytes {
                break;
            }
            response.peer_lacks.pop_front();
            if let Some(wait) = self.admit_upload(now, response.peer, &peer_entry, request) {
                response.wait = Some(wait);
                continue;
            }
            let Some(part) = self.next_part(now, &peer_entry, request, remaining_bytes) else { continue };
            response.advance(self.cluster, peer_entry, &part);
            remaining_bytes = remaining_bytes.saturating_sub(size::delta_len(part.delta()));
            match part {
                TransferPart::Delta(delta) => deltas.push(delta),
                TransferPart::Chunk(chunk) => section = Some(TransferSection::Chunk(Box::new(chunk))),
            }
        }
        if deltas.is_empty() && section.is_none() {
            section.clone_from(&response.wait);
        }
        let body = section
            .map_or_else(|| Body::Ack2(DeltaBatch { deltas, ..DeltaBatch::default() }), Body::Transfer);
        Message { is_compressed: response.is_compressed, ..outbox::build_message(self.cluster, 0, body) }
    }

    /// Returns an upper bound on the size of the next delta that the peer can apply. Counting may stop beyond
    /// one frame.
    fn indivisible_len(&self, peer_entry: &DigestEntry, request: &TransferRequest) -> usize {
        let entry_bytes = if request.chunks.wants_whole_deltas {
            self.cluster.estimate_missing_bytes(peer_entry, MAX_FRAME_BYTES)
        } else {
            self.cluster.next_version_len(peer_entry, MAX_FRAME_BYTES)
        };
        entry_bytes + size::MAX_DELTA_HEADER_LEN
    }

    /// Builds what follows `peer_entry`, in `max_bytes` unless even the smallest step is larger.
    fn next_part(
        &mut self,
        now: Time,
        peer_entry: &DigestEntry,
        request: &TransferRequest,
        max_bytes: usize,
    ) -> Option<TransferPart> {
        let min_bytes = self.indivisible_len(peer_entry, request);
        if min_bytes <= MAX_FRAME_BYTES {
            let delta = self.cluster.next_delta(peer_entry, now.moment, max_bytes.max(min_bytes));
            return delta.map(TransferPart::Delta);
        }
        self.streams
            .pinned_replicas
            .next_chunk(self.cluster, peer_entry, &request.chunks, now.moment, MAX_FRAME_BYTES)
            .map(TransferPart::Chunk)
    }

    /// Returns the section that tells `peer` to wait, unless it may have what follows `peer_entry` now.
    fn admit_upload(
        &mut self,
        now: Time,
        peer: NodeId,
        peer_entry: &DigestEntry,
        request: &TransferRequest,
    ) -> Option<TransferSection> {
        let fetch = request.fetch;
        let replica = self.cluster.endpoint(peer_entry.id)?.replica();
        // Publications could expire during the wait.
        if peer_entry.generation == replica.generation()
            && replica
                .entries_after(peer_entry.max)
                .take(PUBLICATION_LOOKAHEAD)
                .any(|(key, _)| key.is_publication())
        {
            return None;
        }
        // Counting a long backlog for every frame would take quadratic time.
        let mut missing_bytes = self.cluster.estimate_missing_bytes(peer_entry, MAX_FRAME_BYTES);
        if missing_bytes > MAX_FRAME_BYTES {
            missing_bytes = missing_bytes.max(replica.bytes());
        }
        let delay = self.streams.uploads.admit(peer_entry.id, peer, fetch, missing_bytes, now.moment)?;
        Some(TransferSection::Wait { fetch, delay })
    }

    pub(crate) fn receive_progress(&mut self, received: &DatagramMetadata, progress: Progress) {
        let &DatagramMetadata { now, source_address: from, sender, .. } = received;
        if let Some(delay) = self.streams.uploads.on_progress(sender.id, progress, now.moment)
            && self.address_validator.try_charge_rate_limit(from, 1, now.moment)
        {
            self.outbox.send_transfer_section(
                self.cluster,
                from,
                TransferSection::Wait { fetch: progress.fetch, delay },
            );
        }
    }

    /// Sends the requested pieces (datagram-sized fragments) of a large delta. The response is much larger
    /// than the request, so only a validated address gets it.
    pub(crate) fn receive_fetch_pieces(
        &mut self,
        received: &DatagramMetadata,
        fetch: &FetchPieces,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        if !self.address_validator.is_validated(from, now.moment) {
            return Err(RejectedMessageError::Unproved);
        }
        if fetch.offset == 0
            && let Some(wait) = self.admit_upload(now, sender.id, &fetch.digest_entry, &fetch.transfer)
        {
            self.outbox.send_transfer_section(self.cluster, from, wait);
            return Ok(());
        }
        let datagram_size = self
            .paths
            .routes(self.now, self.config, self.cluster)
            .max_datagram_bytes(Some(sender.id))
            .min(1_200);
        if self.paths.path_mtus.on_piece_request(sender, fetch, datagram_size, now.moment) {
            self.outbox.nodes_awaiting_writes.insert(sender.id);
        }
        let max_piece_bytes = datagram_size
            .min(self.paths.path_mtus.max_datagram_size(sender.id, now.moment))
            - size::MESSAGE_OVERHEAD
            - size::PIECE_OVERHEAD;
        let mut cache = std::mem::take(&mut self.streams.encoded_deltas);
        let pieces = cache.requested_pieces(fetch, max_piece_bytes, now.moment, || {
            self.next_piecewise_part(now, &fetch.digest_entry, &fetch.transfer)
        });
        self.streams.encoded_deltas = cache;
        for piece in pieces {
            self.outbox.send_datagram(self.cluster, from, exchange_id, Body::Piece(piece));
        }
        Ok(())
    }

    fn next_piecewise_part(
        &mut self,
        now: Time,
        peer_entry: &DigestEntry,
        request: &TransferRequest,
    ) -> Option<TransferPart> {
        let mut part = self.next_part(now, peer_entry, request, PIECEWISE_BATCH_BYTES)?;
        let delta = part.delta_mut();
        let shows_departure = delta.through == delta.max
            && self.cluster.endpoint(delta.owner).is_some_and(|owner| owner.has_departed());
        if let Some(introduction) = delta.introduction.as_mut().filter(|_| !shows_departure) {
            // Ageing the heartbeat ensures that the pieces cannot make a node look alive, however long
            // they are in transit. A departed node would only be forgotten too early.
            let min_age = PIECEWISE_MIN_HEARTBEAT_AGE.min(self.config.effective_forget_after() / 2);
            if introduction.age < min_age {
                introduction.age = min_age;
                // Only a later heartbeat can correct the age, and a crashed node produces no more.
                introduction.heartbeat.0 = introduction.heartbeat.0.saturating_sub(1);
            }
        }
        Some(part)
    }

    /// Lists owners as oversized instead of sending the beginning of a long backlog of keys. Unlike fetches, pulls
    /// and exchanges do not adapt to a slow uplink.
    pub(crate) fn refer_backlogs_to_fetches(
        &self,
        deltas: &mut Vec<Delta>,
        oversized: &mut Vec<DigestEntry>,
    ) {
        let has_backlog = |delta: &mut Delta| {
            delta.through < delta.max
                && !delta.entries.iter().any(|(key, _)| key.is_topic_or_query_key())
                && oversized.iter().all(|entry| entry.id != delta.owner)
                && self.cluster.estimate_missing_bytes(&delta.digest_entry(), MAX_PULLED_BYTES)
                    > MAX_PULLED_BYTES
        };
        let backlogs: Vec<_> = deltas.extract_if(.., has_backlog).collect();
        oversized.extend(backlogs.iter().map(|delta| self.cluster.digest_entry(delta.owner)));
    }
}
