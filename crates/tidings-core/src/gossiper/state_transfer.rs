//! Transfers state that is too large for a datagram.
//!
//! A node opens a stream (TCP) and sends a FETCH if it lacks a large part of one owner's state, or much of
//! the cluster's state. The peer responds with frames of deltas and ends with an empty frame. Where streams
//! do not work, for example behind a firewall, the node instead fetches each delta in datagram-sized pieces.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use super::peer_routing::RouteTable;
use crate::programs::query::ArrivalPath;
use crate::protocol::digest;
use crate::protocol::peers::join_progress::JoinProgress;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::transfer::delta_pieces::{PieceRequest, ReassemblyOutcome};
use crate::protocol::transfer::over_limit_deltas::{AppendOutcome, OverLimitDeltas};
use crate::protocol::transfer::rejected_owners::{RejectedOwners, RejectionCause};
use crate::protocol::transfer::tcp_streams::{FetchScope, OutboundStream, Streams};
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint_state::EndpointState;
use crate::state::event::EventKind;
use crate::state::outbox::{self, Outbox};
use crate::state::owner::flow_control::FlowControl;
use crate::types::config::Config;
use crate::types::counter_plausibility;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::state_size::StateSize;
use crate::types::time::Time;
use crate::types::version::{Heartbeat, HeartbeatState};
use crate::wire::envelope::NetworkAction;
use crate::wire::message::{Body, DeltaBatch, DigestWindow, Fetch, FetchPieces, Message, Piece, Sender};
use crate::wire::size;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError, StreamEnd, StreamId};

/// The maximum bytes of deltas in one stream frame, unless a single version is larger.
const MAX_FRAME_BYTES: usize = 64 << 10;
/// The minimum age reported for the heartbeat in a delta that is sent in datagram-sized pieces. It keeps a
/// slow transfer from making a crashed node look alive. The age is capped at half the time after which nodes
/// are forgotten.
const PIECEWISE_MIN_HEARTBEAT_AGE: Duration = Duration::from_secs(3_600);
/// The maximum size of a FETCH request on a stream, in bytes.
const MAX_FETCH_REQUEST_BYTES: usize = 256 << 10;
/// A node fetches a peer's whole state if it lacks the updates of at least this many owners. Gossip resolves
/// smaller differences with a sketch (an invertible Bloom lookup table).
const FULL_FETCH_MIN_OWNERS: usize = 32;

impl Gossiper {
    /// Returns the handler that opens and serves streams, and requests deltas in datagram-sized pieces where
    /// no stream works.
    pub(super) fn transfer_handler(&mut self) -> TransferHandler<'_> {
        TransferHandler {
            config: &self.config,
            cluster: &self.cluster,
            rtt_estimator: &self.rtt_estimator,
            routes: RouteTable {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                address_book: &self.address_book,
                overridden_addresses: &self.overridden_addresses,
                path_mtus: &self.path_mtus,
            },
            streams: &mut self.streams,
            rejected_owners: &mut self.rejected_owners,
            join_progress: &mut self.join_progress,
            flow_control: &mut self.flow_control,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// Handles a `message` that arrived on `stream`. An unexpected message closes the stream.
    pub(super) fn receive_frame(
        &mut self,
        now: Time,
        stream: StreamId,
        len: usize,
        message: Message,
    ) -> Result<(), RejectedMessageError> {
        let Message { sender, body, .. } = message;
        if self.watches.contains(stream) {
            self.watch_handler().on_message(stream, sender, &body);
            return Ok(());
        }
        let rejection = if !self.is_active() {
            Some(RejectedMessageError::Absent)
        } else if sender.id == self.cluster.local_id() {
            Some(RejectedMessageError::OwnName)
        } else if !counter_plausibility::are_counters_plausible(now.wall, sender.head, sender.max) {
            Some(RejectedMessageError::Unbelievable)
        } else {
            None
        };
        if let Some(error) = rejection {
            self.transfer_handler().close_stream(stream);
            return Err(error);
        }
        let expects_request =
            self.streams.inbound.get(&stream).is_some_and(|inbound| inbound.unsent_peer_entries.is_none());
        let expects_response = self.streams.outbound.contains_key(&stream);
        if expects_request && let Body::Fetch(fetch) = &body {
            self.transfer_handler().receive_fetch(now, stream, sender, fetch);
        } else if matches!(body, Body::Watch | Body::Unwatch) && !expects_response {
            if expects_request && body == Body::Watch && self.is_crash_watch_active() {
                self.watch_handler().accept(stream, sender);
            } else {
                // This is no error: both ends may close a watch connection at the same time.
                self.transfer_handler().close_stream(stream);
            }
        } else if expects_response && let Body::Ack2(batch) = &body {
            self.receive_fetch_response(now, stream, len, sender, batch);
        } else {
            self.transfer_handler().close_stream(stream);
            return Err(RejectedMessageError::Unsolicited);
        }
        Ok(())
    }

    fn receive_fetch_response(
        &mut self,
        now: Time,
        stream: StreamId,
        len: usize,
        sender: Sender,
        batch: &DeltaBatch,
    ) {
        let delay =
            self.streams.outbound.get_mut(&stream).and_then(|outbound| outbound.on_message(now.moment));
        // After a long delay, an old heartbeat may be due to that delay, and not to a cluster that is larger
        // than known so far.
        self.raise_expected_cluster_size(now, &batch.deltas, &[], delay.is_none());
        let previous_entries: Vec<DigestEntry> =
            batch.deltas.iter().map(|delta| self.cluster.digest_entry(delta.owner)).collect();
        let mut is_owner_too_large = false;
        for delta in &batch.deltas {
            // The sender was running a moment ago, but any other owner may have crashed while its heartbeat
            // was in transit.
            let aged_delta =
                delay.filter(|_| delta.owner != sender.id).map(|delay| with_older_heartbeat(delta, delay));
            is_owner_too_large |=
                !self.apply_fetched_delta(now, stream, sender.id, aged_delta.as_ref().unwrap_or(delta));
        }
        let updated_owners = previous_entries
            .iter()
            .filter(|digest_entry| self.cluster.compare_digest_entry(digest_entry).is_gt())
            .map(|digest_entry| digest_entry.id);
        let updated_owners: Vec<_> = updated_owners.collect();
        let Some(outbound) = self.streams.outbound.get_mut(&stream) else { return };
        outbound.updated_owners.extend(updated_owners);
        outbound.bytes_received += len;
        if batch.deltas.is_empty() {
            self.join_progress.on_stream_complete(stream, (sender.id, sender.head.generation));
        }
        let is_only_owner_too_large =
            is_owner_too_large && !outbound.is_full_fetch && outbound.requested_owners.len() == 1;
        if batch.deltas.is_empty() || is_only_owner_too_large {
            let peer_address = outbound.peer_address;
            // Fetches that brought nothing are not repeated immediately.
            let mut futile_fetches: Vec<_> = outbound
                .requested_owners
                .difference(&outbound.updated_owners)
                .map(|&owner| (owner, FetchScope::SingleOwner))
                .collect();
            if outbound.is_full_fetch && outbound.updated_owners.is_empty() {
                futile_fetches.push((outbound.peer_id, FetchScope::AllOwners));
            }
            for fetch in futile_fetches {
                self.streams.back_off_fetch(fetch, now.moment);
            }
            self.streams.record_success(peer_address);
            self.transfer_handler().close_stream(stream);
        } else if outbound.is_over_byte_or_time_limit(now.moment) {
            self.transfer_handler().close_stream(stream);
        }
    }

    /// Applies a delta from `stream`. A delta that exceeds this node's size limits may be held back and
    /// merged with the next ones, whose deletions can make it fit. Returns `false` if the owner's state
    /// exceeds the limits whatever follows.
    fn apply_fetched_delta(&mut self, now: Time, stream: StreamId, from: NodeId, delta: &Delta) -> bool {
        let limits = StateSize { keys: 2 * self.config.max_keys, bytes: 2 * self.config.max_bytes };
        let backlog =
            self.streams.outbound.get_mut(&stream).and_then(|outbound| outbound.over_limit_deltas.take());
        let backlog = backlog.filter(|backlog| backlog.is_continued_by(delta));
        let backlog = match backlog.map(|backlog| backlog.append(delta, limits)) {
            Some(AppendOutcome::TooLarge) => return false,
            Some(AppendOutcome::Partial(backlog)) => Some(backlog),
            Some(AppendOutcome::Complete(complete_delta)) => {
                self.apply_deltas(now, from, ArrivalPath::Stream, &[complete_delta]);
                None
            }
            None => {
                let summary = self.apply_deltas(now, from, ArrivalPath::Stream, std::slice::from_ref(delta));
                (summary.has_rejected_delta && delta.through < delta.max)
                    .then(|| OverLimitDeltas::new(delta.clone()))
            }
        };
        if let Some(outbound) = self.streams.outbound.get_mut(&stream) {
            outbound.over_limit_deltas = backlog;
        }
        true
    }

    /// Sends the requested pieces (datagram-sized fragments) of a large delta. The response is much larger
    /// than the request, so only a validated address gets it.
    pub(super) fn receive_fetch_pieces(
        &mut self,
        received: &DatagramMetadata,
        fetch: FetchPieces,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        if !self.address_validator.is_validated(from, now.moment) {
            return Err(RejectedMessageError::Unproved);
        }
        let datagram_size = self.routes().max_datagram_bytes(Some(sender.id)).min(1_200);
        self.path_mtus.on_piece_request(sender.id, &fetch, datagram_size, now.moment);
        let max_piece_bytes = datagram_size.min(self.path_mtus.max_datagram_size(sender.id, now.moment))
            - size::MESSAGE_OVERHEAD
            - size::PIECE_OVERHEAD;
        let cluster = &self.cluster;
        let build_delta = || {
            let mut delta =
                cluster.next_delta(&fetch.line, now.moment, cluster.next_delta_len(&fetch.line))?;
            if let Some(introduction) = &mut delta.introduction {
                // Ageing the heartbeat ensures that the pieces cannot make a node look alive, however long
                // they are in transit.
                introduction.age = introduction
                    .age
                    .max(PIECEWISE_MIN_HEARTBEAT_AGE.min(self.config.effective_forget_after() / 2));
            }
            Some(delta)
        };
        for piece in
            self.streams.encoded_deltas.requested_pieces(&fetch, max_piece_bytes, now.moment, build_delta)
        {
            self.send_datagram(from, exchange_id, Body::Piece(piece));
        }
        Ok(())
    }

    pub(super) fn receive_piece(
        &mut self,
        received: &DatagramMetadata,
        piece: &Piece,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        let timeout = self.transfer_handler().piece_timeout();
        match self.streams.reassembler.on_piece(from, exchange_id, piece, now.moment, timeout) {
            ReassemblyOutcome::Unsolicited => return Err(RejectedMessageError::Unsolicited),
            ReassemblyOutcome::Incomplete => {}
            ReassemblyOutcome::RequestMore(request) => self.transfer_handler().request_pieces(request),
            ReassemblyOutcome::Complete(delta) => {
                self.on_direct_contact(now, sender);
                let held_before = self.cluster.digest_entry(delta.owner);
                let held_by_peer = DigestEntry { max: delta.max, ..delta.digest_entry() };
                if self.apply_deltas(now, sender.id, ArrivalPath::Stream, &[*delta]).has_rejected_delta {
                    self.streams.back_off_fetch((piece.line.id, FetchScope::SingleOwner), now.moment);
                } else if self.cluster.compare_digest_entry(&held_before).is_gt() {
                    // Ask the same peer for the rest. With any other peer, this node would first try a
                    // stream, and might wait for its timeout before each further version.
                    self.transfer_handler().start_fetch(now, from, sender.id, &[held_by_peer], false);
                }
            }
            ReassemblyOutcome::TooLong(missing, name) => {
                self.rejection_tracker().record_rejection(now, missing, name, RejectionCause::Bytes);
                self.streams.back_off_fetch((missing.id, FetchScope::SingleOwner), now.moment);
                self.count_drop("too_large");
            }
            ReassemblyOutcome::Invalid(reason) => self.count_drop(reason),
        }
        Ok(())
    }
}

/// Returns a copy of `delta` whose heartbeat is older by `delay`.
fn with_older_heartbeat(delta: &Delta, delay: Duration) -> Delta {
    let mut delta = delta.clone();
    if let Some(introduction) = &mut delta.introduction {
        introduction.age = introduction.age.saturating_add(delay);
    }
    delta
}

/// Opens and serves streams. Where no stream works, requests each delta in datagram-sized pieces.
pub(super) struct TransferHandler<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    rtt_estimator: &'a RttEstimator,
    routes: RouteTable<'a>,
    streams: &'a mut Streams,
    rejected_owners: &'a mut RejectedOwners,
    join_progress: &'a mut JoinProgress,
    flow_control: &'a mut FlowControl,
    rng: &'a mut Rng,
    outbox: &'a mut Outbox,
}

impl TransferHandler<'_> {
    /// Starts fetching the state of `large_owners` (owners whose updates do not fit into a datagram) from
    /// `peer_id`. Also fetches that peer's whole state if `wants_full_fetch` is set. Returns whether a fetch
    /// of the whole state is now in progress.
    pub(super) fn start_fetch(
        &mut self,
        now: Time,
        from: SocketAddr,
        peer_id: NodeId,
        large_owners: &[DigestEntry],
        wants_full_fetch: bool,
    ) -> bool {
        // A full fetch includes the large owners, and a second copy would halve the speed of a slow link.
        let is_covering_fetch = |outbound: &OutboundStream| {
            outbound.is_full_fetch && (outbound.peer_id == peer_id || !self.join_progress.has_joined())
        };
        if self.streams.outbound.values().any(is_covering_fetch) {
            return true;
        }
        let mut digest_entries = Vec::new();
        for offered in large_owners {
            if self.should_fetch(now, offered) {
                self.rejected_owners.on_fetch_started(offered, now.moment);
                digest_entries.push(self.cluster.digest_entry(offered.id));
            }
        }
        let is_backed_off = self.streams.is_fetch_backed_off((peer_id, FetchScope::AllOwners), now.moment);
        let is_full_fetch = wants_full_fetch && !is_backed_off && !self.streams.has_full_fetch();
        if digest_entries.is_empty() && !is_full_fetch {
            return self.streams.has_full_fetch();
        }
        let to = self.routes.stream_address(peer_id).unwrap_or(from);
        if self.streams.is_blocked(to, now.moment) {
            for digest_entry in digest_entries {
                self.fetch_in_pieces(now, from, digest_entry);
            }
            return false;
        }
        let requested_owners: BTreeSet<_> =
            digest_entries.iter().map(|digest_entry| digest_entry.id).collect();
        let opened = self.streams.open(to, peer_id, requested_owners, is_full_fetch, now.moment);
        if let Some(stream) = opened {
            let window = if is_full_fetch { self.digest_for_full_fetch() } else { None };
            if window.as_ref().is_some_and(|window| window.last == NodeId(u64::MAX)) {
                self.join_progress.on_full_state_stream_opened(stream, peer_id);
            }
            self.outbox.transmits.push_back(NetworkAction::Open { stream, to });
            self.send_frame(stream, Body::Fetch(Fetch { lines: digest_entries, window }));
        }
        self.streams.has_full_fetch()
    }

    /// Returns the digest that this node sends to fetch a peer's whole state. Updates that exceed this node's
    /// limits are listed as if this node held them, because otherwise they could fill the stream.
    fn digest_for_full_fetch(&self) -> Option<DigestWindow> {
        let mut window = digest::build_window(self.cluster, NodeId(0), MAX_FETCH_REQUEST_BYTES)?;
        for digest_entry in &mut window.lines {
            *digest_entry = self.rejected_owners.missing_entry(digest_entry.id).unwrap_or(*digest_entry);
        }
        Some(window)
    }

    /// Returns whether this node should fetch the state that `digest_entry` describes. The state must be
    /// plausible and newer than the local replica, and no fetch of it may be running or in backoff.
    pub(super) fn should_fetch(&self, now: Time, digest_entry: &DigestEntry) -> bool {
        let heartbeat_state = HeartbeatState { generation: digest_entry.generation, heartbeat: Heartbeat(0) };
        digest_entry.id != self.cluster.local_id()
            && counter_plausibility::are_counters_plausible(now.wall, heartbeat_state, digest_entry.max)
            && self.cluster.compare_digest_entry(digest_entry).is_lt()
            && !self.streams.is_fetching(digest_entry.id)
            && (!self.streams.is_fetch_backed_off((digest_entry.id, FetchScope::SingleOwner), now.moment)
                || self.rejected_owners.is_worth_refetching(digest_entry, now.moment))
    }

    fn send_frame(&mut self, stream: StreamId, body: Body) {
        let message = outbox::build_message(self.cluster, 0, body);
        self.outbox.transmits.push_back(NetworkAction::Frame { stream, envelope: message.into() });
    }

    fn close_stream(&mut self, stream: StreamId) {
        self.streams.outbound.remove(&stream);
        self.streams.inbound.remove(&stream);
        self.outbox.transmits.push_back(NetworkAction::Close { stream });
    }

    /// Starts serving a FETCH request. Stream data may have been in transit for a long time, so the request
    /// is no evidence that its sender is running.
    fn receive_fetch(&mut self, now: Time, stream: StreamId, sender: Sender, fetch: &Fetch) {
        let peer_lacks =
            digest::find_outdated_peer_entries(self.cluster, &fetch.lines, fetch.window.as_ref(), self.rng);
        if let Some(inbound) = self.streams.inbound.get_mut(&stream) {
            inbound.unsent_peer_entries = Some(peer_lacks.into());
        }
        self.serve_next_frame(now, stream);
        self.fetch_from_requester_if_behind(now, sender.id, fetch);
    }

    /// Fetches the state of the node that sent `fetch`, if the request shows that this node lacks the updates
    /// of many nodes.
    ///
    /// This happens only if one of this node's own streams has recently failed. Otherwise this node is
    /// already fetching from some peer. The condition also keeps nodes that join together from all fetching
    /// from each other, since each has something that another lacks.
    fn fetch_from_requester_if_behind(&mut self, now: Time, from: NodeId, fetch: &Fetch) {
        if self.streams.blocked_addresses(now.moment).next().is_none() {
            return;
        }
        let Some(address) = self.cluster.endpoint(from).map(EndpointState::address) else { return };
        let requester_entries = fetch.window.iter().flat_map(|window| &window.lines);
        if requester_entries.filter(|digest_entry| self.should_fetch(now, digest_entry)).count()
            >= FULL_FETCH_MIN_OWNERS
        {
            self.start_fetch(now, address, from, &[], true);
        }
    }

    /// Sends the next frame of deltas on the inbound `stream`. An empty frame ends the response and closes
    /// the stream.
    pub(super) fn serve_next_frame(&mut self, now: Time, stream: StreamId) {
        let Some(peer_lacks) =
            self.streams.inbound.get_mut(&stream).and_then(|inbound| inbound.unsent_peer_entries.as_mut())
        else {
            return;
        };
        let mut deltas = Vec::new();
        let mut remaining_bytes = MAX_FRAME_BYTES;
        while let Some(peer_entry) = peer_lacks.front_mut() {
            let min_bytes = if deltas.is_empty() { self.cluster.next_delta_len(peer_entry) } else { 0 };
            match self.cluster.next_delta(peer_entry, now.moment, remaining_bytes.max(min_bytes)) {
                Some(delta) => {
                    remaining_bytes = remaining_bytes.saturating_sub(size::delta_len(&delta));
                    *peer_entry =
                        DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
                    deltas.push(delta);
                    if self.cluster.compare_digest_entry(peer_entry).is_gt() {
                        continue;
                    }
                }
                None if !deltas.is_empty() && self.cluster.compare_digest_entry(peer_entry).is_gt() => break,
                None => {}
            }
            peer_lacks.pop_front();
        }
        let is_last_frame = deltas.is_empty();
        let frame_bytes = deltas.iter().map(size::delta_len).sum();
        self.send_frame(stream, Body::Ack2(DeltaBatch { deltas, ..DeltaBatch::default() }));
        if is_last_frame {
            let first_response_at =
                self.streams.inbound.get(&stream).and_then(|inbound| inbound.first_response_at);
            if let Some(started_at) = first_response_at {
                self.flow_control.on_stream_served(now.moment.since(started_at));
            }
            self.close_stream(stream);
        } else if let Some(inbound) = self.streams.inbound.get_mut(&stream) {
            inbound.on_response_sent(frame_bytes, now.moment);
        }
    }

    /// Closes the streams that have timed out, and requests the overdue pieces (datagram-sized fragments) of
    /// large deltas again.
    pub(super) fn expire_streams(&mut self, now: Time) {
        if self.streams.next_deadline().is_none_or(|deadline| deadline > now.moment) {
            return;
        }
        for stream in self.streams.timed_out_streams(now.moment) {
            let outbound = self.streams.outbound.remove(&stream);
            self.close_stream(stream);
            if let Some(outbound) = outbound {
                self.on_stream_failed(now, outbound, StreamEnd::Stalled);
            }
        }
        for request in self.streams.reassembler.poll_retries(now.moment, self.piece_timeout()) {
            self.request_pieces(request);
        }
    }

    /// Records the failure of an outbound stream. If streams to that address now count as blocked, the deltas
    /// requested on the stream are fetched over UDP instead, in datagram-sized pieces.
    pub(super) fn on_stream_failed(&mut self, now: Time, outbound: OutboundStream, end: StreamEnd) {
        let OutboundStream { peer_address, peer_id, requested_owners, .. } = outbound;
        self.outbox.count_dropped_message("stream_failed");
        if self.streams.record_failure(peer_address, end, now.moment) {
            self.outbox.emit_event(
                self.cluster,
                now.wall,
                peer_id,
                EventKind::StreamFailed { address: peer_address, end },
            );
            let gossip_address = self.cluster.endpoint(peer_id).map_or(peer_address, EndpointState::address);
            for owner in requested_owners {
                let digest_entry = self.cluster.digest_entry(owner);
                self.fetch_in_pieces(now, gossip_address, digest_entry);
            }
        }
    }

    /// Returns how long to wait for the next piece (datagram-sized fragment) of a large delta before
    /// requesting the piece again.
    fn piece_timeout(&self) -> Duration {
        self.rtt_estimator.response_timeout(None, self.config.interval)
    }

    fn fetch_in_pieces(&mut self, now: Time, to: SocketAddr, digest_entry: DigestEntry) {
        #[allow(clippy::cast_possible_truncation)] // The low 32 bits are random too.
        let exchange_id = self.rng.next_u64() as u32;
        let retry_at = now.moment + self.piece_timeout();
        let request =
            self.streams.reassembler.start_fetch(digest_entry, to, exchange_id, now.moment, retry_at);
        if let Some(request) = request {
            self.request_pieces(request);
        }
    }

    fn request_pieces(&mut self, request: PieceRequest) {
        self.outbox.send_datagram(
            self.cluster,
            request.peer_address,
            request.exchange_id,
            Body::FetchPieces(request.message_body),
        );
    }
}
