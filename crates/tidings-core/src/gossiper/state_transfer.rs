//! Transfers state that is too large for a datagram.
//!
//! A node opens a stream (TCP) and sends a FETCH if it lacks a large part of one owner's state, or much of
//! the cluster's state. The peer responds with frames of deltas and ends with an empty frame. Where streams
//! do not work, for example behind a firewall, the node instead fetches each delta in datagram-sized pieces.
//! `fetching.rs` decides what to fetch, and from whom.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use crate::programs::query::ArrivalPath;
use crate::protocol::digest;
use crate::protocol::peers::join_progress::JoinProgress;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::transfer::delta_pieces::{PieceRequest, ReassemblyOutcome};
use crate::protocol::transfer::held_deltas::{HeldDelta, presume_unreachable, refresh_heartbeat};
use crate::protocol::transfer::needs::Needs;
use crate::protocol::transfer::needs::rejections::RejectionCause;
use crate::protocol::transfer::over_limit_deltas::{AppendOutcome, OverLimitDeltas};
use crate::protocol::transfer::scheduler::{FetchEnd, FetchId, PlannedFetch, Route, Subject, Transport};
use crate::protocol::transfer::tcp_streams::{OutboundStream, Streams};
use crate::state::cluster::Cluster;
use crate::state::event::EventKind;
use crate::state::outbox::{self, Outbox};
use crate::state::owner::flow_control::FlowControl;
use crate::types::config::Config;
use crate::types::counter_plausibility;
use crate::types::delta::{Delta, Introduction};
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::state_size::StateSize;
use crate::types::time::Time;
use crate::wire::envelope::{Envelope, NetworkAction};
use crate::wire::message::{Body, DeltaBatch, DigestWindow, Fetch, FetchPieces, Message, Piece, Sender};
use crate::wire::size;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError, StreamEnd, StreamId};

/// How long a message on a stream may take before the heartbeats that it relays are aged by that time.
const SLOW_MESSAGE_TIME: Duration = Duration::from_secs(10);
/// The maximum bytes of deltas in one stream frame, unless a single version is larger.
const MAX_FRAME_BYTES: usize = 64 << 10;
/// The minimum age reported for the heartbeat in a delta that is sent in datagram-sized pieces. It keeps a
/// slow transfer from making a crashed node look alive. The age is capped at half the time after which nodes
/// are forgotten.
const PIECEWISE_MIN_HEARTBEAT_AGE: Duration = Duration::from_secs(3_600);
/// The maximum size of a FETCH request on a stream, in bytes.
const MAX_FETCH_REQUEST_BYTES: usize = 256 << 10;

impl Gossiper {
    /// Returns the handler that opens and serves streams, and requests deltas in datagram-sized pieces where
    /// no stream works.
    pub(super) fn transfer_handler(&mut self) -> TransferHandler<'_> {
        TransferHandler {
            config: &self.config,
            cluster: &self.cluster,
            rtt_estimator: &self.rtt_estimator,
            allows_compression: self.extended_config.compression,
            streams: &mut self.streams,
            needs: &self.needs,
            join_progress: &self.join_progress,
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
        envelope: Envelope,
    ) -> Result<(), RejectedMessageError> {
        let Message { sender, body, .. } = envelope.message;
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
            self.abort_stream(now, stream);
            return Err(error);
        }
        let expects_request =
            self.streams.inbound.get(&stream).is_some_and(|inbound| inbound.unsent_peer_entries.is_none());
        let expects_response = self.streams.outbound.contains_key(&stream);
        if expects_request && let Body::Fetch(fetch) = &body {
            self.transfer_handler().receive_fetch(now, stream, fetch, envelope.accepts_compression);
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
            self.abort_stream(now, stream);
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
        let outbound = self.streams.outbound.get_mut(&stream);
        let delay = outbound.map(|outbound| outbound.on_message(now.moment)).unwrap_or_default();
        let is_slow = delay > SLOW_MESSAGE_TIME;
        // After a long delay, an old heartbeat may be due to that delay, and not to a cluster that is larger
        // than known so far.
        self.raise_expected_cluster_size(now, &batch.deltas, &[], !is_slow);
        let previous_entries: Vec<DigestEntry> =
            batch.deltas.iter().map(|delta| self.cluster.digest_entry(delta.owner)).collect();
        let mut is_owner_too_large = false;
        for delta in &batch.deltas {
            // An owner may have crashed while its heartbeat was in transit. So may the sender, whose kernel
            // keeps sending. Without other signs of life of the sender, however, the stream has to count as one.
            let is_stale = self.is_restart_of_monitored_node(delta) || is_slow && delta.owner != sender.id;
            let aged_delta = is_stale.then(|| with_older_heartbeat(delta, delay));
            is_owner_too_large |=
                !self.apply_fetched_delta(now, stream, sender.id, aged_delta.as_ref().unwrap_or(delta));
        }
        let updated_owners = previous_entries
            .iter()
            .filter(|digest_entry| self.cluster.compare_digest_entry(digest_entry).is_gt())
            .map(|digest_entry| digest_entry.id);
        let updated_owners: Vec<_> = updated_owners.collect();
        let Some(outbound) = self.streams.outbound.get_mut(&stream) else { return };
        let fetch = outbound.fetch.id;
        self.scheduler.on_bytes(fetch, outbound.count_message(len), now.moment);
        if outbound.over_limit_deltas.is_none() {
            self.scheduler.on_applied(fetch, !updated_owners.is_empty(), now.moment);
        }
        outbound.updated_owners.extend(updated_owners);
        let subjects = &outbound.fetch.subjects;
        let is_only_owner_too_large =
            is_owner_too_large && subjects.len() == 1 && !subjects.contains(&Subject::Everything);
        if batch.deltas.is_empty() || is_only_owner_too_large {
            let Some(outbound) = self.transfer_handler().close_stream(stream) else { return };
            self.streams.record_success(outbound.fetch.route.address);
            self.fetch_planner().on_fetch_complete(now, fetch, &outbound.updated_owners);
            self.join_tracker().on_stream_complete(&outbound, sender);
        } else if outbound.is_over_byte_or_time_limit(now.moment) {
            self.transfer_handler().close_stream(stream);
            self.scheduler.on_end(fetch, FetchEnd::Interrupted, now.moment);
        }
    }

    /// Returns whether `delta` brings a later incarnation of a node that is live or unreachable. That
    /// incarnation's datagrams have counted as signs of life during the transfer.
    fn is_restart_of_monitored_node(&self, delta: &Delta) -> bool {
        matches!(self.cluster.member_state(delta.owner), Some(MemberState::Live | MemberState::Unreachable))
            && delta.generation > self.cluster.digest_entry(delta.owner).generation
    }

    /// Closes a stream on which an unacceptable message has arrived.
    fn abort_stream(&mut self, now: Time, stream: StreamId) {
        if let Some(outbound) = self.transfer_handler().close_stream(stream) {
            self.fetch_planner().on_fetch_failed(now, outbound.fetch.id);
        }
    }

    /// Ends the transfers that have timed out, requests overdue pieces again, and advances the held deltas.
    pub(super) fn expire_transfers(&mut self, now: Time) {
        if self.streams.next_deadline().is_none_or(|deadline| deadline > now.moment) {
            return;
        }
        for stream in self.streams.timed_out_streams(now.moment) {
            if let Some(outbound) = self.transfer_handler().close_stream(stream) {
                self.on_stream_failed(now, &outbound.fetch, StreamEnd::Stalled);
            }
        }
        for fetch in self.streams.reassembler.take_failed_fetches(now.moment) {
            self.fetch_planner().on_fetch_failed(now, fetch);
        }
        let timeout = self.transfer_handler().piece_timeout();
        for request in self.streams.reassembler.poll_retries(now.moment, timeout) {
            self.transfer_handler().request_pieces(request);
        }
        // Nothing is known about the path to the owner of a held delta, which may be much slower.
        self.advance_held_deltas(now, timeout.max(self.config.interval / 4));
    }

    /// Records the failure of an outbound stream. If streams to that address now count as blocked, the peer
    /// remains a source, from which the scheduler fetches in pieces.
    pub(super) fn on_stream_failed(&mut self, now: Time, fetch: &PlannedFetch, end: StreamEnd) {
        let Route { peer, address, .. } = fetch.route;
        self.count_drop("stream_failed");
        if self.streams.record_failure(address, end, now.moment) {
            self.emit_event(now, peer, EventKind::StreamFailed { address, end });
            self.scheduler.on_end(fetch.id, FetchEnd::Interrupted, now.moment);
        } else {
            self.fetch_planner().on_fetch_failed(now, fetch.id);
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
            let shows_departure = delta.through == delta.max
                && cluster.endpoint(delta.owner).is_some_and(|owner| owner.has_departed());
            if let Some(introduction) = delta.introduction.as_mut().filter(|_| !shows_departure) {
                // Ageing the heartbeat ensures that the pieces cannot make a node look alive, however long
                // they are in transit. A departed node would only be forgotten too early.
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
        let fetch = self.streams.reassembler.find_fetch(from, exchange_id, piece);
        let fetch = fetch.ok_or(RejectedMessageError::Unsolicited)?;
        let outcome = self.streams.reassembler.on_piece(fetch, piece, now.moment, timeout);
        if !matches!(outcome, ReassemblyOutcome::Ignored) {
            self.scheduler.on_bytes(fetch, piece.bytes.len(), now.moment);
        }
        match outcome {
            ReassemblyOutcome::Unsolicited => return Err(RejectedMessageError::Unsolicited),
            ReassemblyOutcome::Ignored | ReassemblyOutcome::Incomplete => {}
            ReassemblyOutcome::RequestMore(request) => self.transfer_handler().request_pieces(request),
            ReassemblyOutcome::Complete(mut delta) => {
                self.on_direct_contact(now, sender);
                if !refresh_heartbeat(&mut delta, sender) && self.should_probe_owner_first(&delta) {
                    presume_unreachable(&mut delta);
                    if self.streams.held_deltas.can_hold(delta.owner) {
                        self.streams.held_deltas.hold(*delta, fetch, sender.id, now.moment);
                        return Ok(());
                    }
                }
                let owner = delta.owner;
                let held_by_peer = DigestEntry { max: delta.max, ..delta.digest_entry() };
                let summary = self.apply_deltas(now, sender.id, ArrivalPath::Stream, &[*delta]);
                self.scheduler.on_applied(fetch, summary.has_updates, now.moment);
                let has_advanced = self.cluster.compare_digest_entry(&piece.line).is_gt();
                if has_advanced && self.fetch_planner().should_fetch(now, &held_by_peer) {
                    self.transfer_handler().fetch_in_pieces(now, fetch, from, owner);
                } else {
                    self.fetch_planner().on_fetch_complete(
                        now,
                        fetch,
                        &BTreeSet::from_iter(has_advanced.then_some(owner)),
                    );
                }
            }
            ReassemblyOutcome::TooLong(missing, name) => {
                self.rejection_tracker().record_rejection(now, missing, name, RejectionCause::Bytes);
                self.needs.on_refused_update(missing.id);
                self.fetch_planner().on_fetch_complete(now, fetch, &BTreeSet::new());
                self.count_drop("too_large");
            }
            ReassemblyOutcome::Invalid(reason) => {
                self.fetch_planner().on_fetch_failed(now, fetch);
                self.count_drop(reason);
            }
        }
        Ok(())
    }

    /// Returns whether the reassembled `delta` introduces an incarnation that this node can probe.
    fn should_probe_owner_first(&self, delta: &Delta) -> bool {
        let is_routable = |introduction: &Introduction| {
            self.address_book.is_routable(&self.cluster, self.config.reach, delta.owner, introduction.address)
        };
        delta.introduction.as_ref().is_some_and(is_routable)
            && delta.generation > self.cluster.digest_entry(delta.owner).generation
            && delta.owner != self.cluster.local_id()
            && !self.address_book.has_neighbours()
    }

    /// Probes the owners of the held deltas, and applies the deltas that need not wait any longer.
    fn advance_held_deltas(&mut self, now: Time, probe_timeout: Duration) {
        for address in self.streams.held_deltas.poll_probes(now.moment, probe_timeout) {
            self.send_syn(now, address, None, None, self.config.datagram.min(512));
        }
        for HeldDelta { delta, fetch, peer, .. } in self.streams.held_deltas.take_released(now.moment) {
            let digest_entry = delta.digest_entry();
            let summary = self.apply_deltas(now, peer, ArrivalPath::Stream, &[delta]);
            self.scheduler.on_applied(fetch, summary.has_updates, now.moment);
            let has_arrived = self.cluster.compare_digest_entry(&digest_entry).is_ge();
            self.fetch_planner().on_fetch_complete(
                now,
                fetch,
                &BTreeSet::from_iter(has_arrived.then_some(digest_entry.id)),
            );
            self.join_tracker().join_if_caught_up();
        }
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
    allows_compression: bool,
    streams: &'a mut Streams,
    needs: &'a Needs,
    join_progress: &'a JoinProgress,
    flow_control: &'a mut FlowControl,
    rng: &'a mut Rng,
    outbox: &'a mut Outbox,
}

impl TransferHandler<'_> {
    /// Sends the first request of `fetch`, on a new stream or in a datagram.
    pub(super) fn start_fetch(&mut self, now: Time, fetch: &PlannedFetch) {
        let Route { peer, address, transport } = fetch.route;
        let mut owners = fetch.subjects.iter().filter_map(|subject| subject.owner());
        if transport == Transport::Pieces
            && let Some(owner) = owners.next()
        {
            self.fetch_in_pieces(now, fetch.id, address, owner);
            return;
        }
        let lines = owners.map(|owner| self.cluster.digest_entry(owner)).collect();
        let window =
            if fetch.subjects.contains(&Subject::Everything) { self.digest_for_full_fetch() } else { None };
        let is_whole_state = window.as_ref().is_some_and(|window| window.last == NodeId(u64::MAX));
        let sync_peer = self.join_progress.sync_peer(peer).filter(|_| is_whole_state);
        let stream = self.streams.open(fetch.clone(), sync_peer, now.moment);
        self.outbox.transmits.push_back(NetworkAction::Open { stream, to: address });
        self.send_frame(stream, Body::Fetch(Fetch { lines, window }));
    }

    pub(super) fn close_fetch(&mut self, now: Time, fetch: FetchId) {
        self.streams.reassembler.close(fetch);
        if let Some((&stream, _)) =
            self.streams.outbound.iter().find(|(_, outbound)| outbound.fetch.id == fetch)
            && let Some(outbound) = self.close_stream(stream)
        {
            self.streams.record_defeat(&outbound, now.moment);
        }
    }

    /// Returns the digest that this node sends to fetch a peer's whole state. Updates that exceed this node's
    /// limits are listed as if this node held them, because otherwise they could fill the stream.
    fn digest_for_full_fetch(&self) -> Option<DigestWindow> {
        let mut window = digest::build_window(self.cluster, NodeId(0), MAX_FETCH_REQUEST_BYTES)?;
        for digest_entry in &mut window.lines {
            *digest_entry = self.needs.rejected_entry(digest_entry.id).unwrap_or(*digest_entry);
        }
        Some(window)
    }

    fn send_frame(&mut self, stream: StreamId, body: Body) {
        let mut envelope = Envelope::from(outbox::build_message(self.cluster, 0, body));
        match self.streams.inbound.get(&stream) {
            Some(inbound) => envelope.is_compressed = inbound.is_compressed,
            None => envelope.accepts_compression = self.allows_compression,
        }
        self.outbox.transmits.push_back(NetworkAction::Frame { stream, envelope });
    }

    /// Closes `stream`. If this node opened it, returns its state, so that the caller can end its fetch.
    fn close_stream(&mut self, stream: StreamId) -> Option<OutboundStream> {
        self.outbox.transmits.push_back(NetworkAction::Close { stream });
        self.streams.inbound.remove(&stream);
        self.streams.outbound.remove(&stream)
    }

    /// Starts serving a FETCH request. Stream data may have been in transit for a long time, so the request
    /// is no evidence that its sender is running.
    fn receive_fetch(&mut self, now: Time, stream: StreamId, fetch: &Fetch, accepts_compression: bool) {
        let peer_lacks =
            digest::find_outdated_peer_entries(self.cluster, &fetch.lines, fetch.window.as_ref(), self.rng);
        if let Some(inbound) = self.streams.inbound.get_mut(&stream) {
            inbound.unsent_peer_entries = Some(peer_lacks.into());
            inbound.is_compressed = accepts_compression && self.allows_compression;
        }
        self.serve_next_frame(now, stream);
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

    /// Returns how long to wait for the next piece (datagram-sized fragment) of a large delta before
    /// requesting the piece again.
    fn piece_timeout(&self) -> Duration {
        self.rtt_estimator.response_timeout(None, self.config.interval)
    }

    fn fetch_in_pieces(&mut self, now: Time, fetch: FetchId, to: SocketAddr, owner: NodeId) {
        let digest_entry = self.cluster.digest_entry(owner);
        #[allow(clippy::cast_possible_truncation)] // The low 32 bits are random too.
        let exchange_id = self.rng.next_u64() as u32;
        let retry_at = now.moment + self.piece_timeout();
        let request =
            self.streams.reassembler.start_fetch(fetch, digest_entry, to, exchange_id, now.moment, retry_at);
        self.request_pieces(request);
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
