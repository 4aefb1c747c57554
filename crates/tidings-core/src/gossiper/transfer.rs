//! State that goes by stream, or in pieces where no stream works.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use super::addresses::RouteTable;
use crate::programs::query::ArrivalPath;
use crate::protocol::digest;
use crate::protocol::peers::joining::JoinProgress;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::transfer::backlog::{AppendOutcome, DeltaBacklog};
use crate::protocol::transfer::pieces::{PieceRequest, ReassemblyOutcome};
use crate::protocol::transfer::rejections::{RejectedOwners, RejectionCause};
use crate::protocol::transfer::streams::{FetchScope, OutboundStream, Streams};
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint::EndpointState;
use crate::state::event::EventKind;
use crate::state::outbox::{self, Outbox};
use crate::state::owner::flow_control::FlowControl;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::plausibility;
use crate::types::rng::Rng;
use crate::types::state_size::StateSize;
use crate::types::time::{Moment, Time};
use crate::types::version::{Heartbeat, HeartbeatState};
use crate::wire::message::{Body, DeltaBatch, DigestWindow, Fetch, FetchPieces, Message, Piece, Sender};
use crate::wire::size;
use crate::wire::transport::{Envelope, RejectedMessageError, StreamEnd, StreamId, Transmit};

/// How many bytes of deltas a message on a stream has, unless one version takes more.
const MAX_FRAME_BYTES: usize = 64 << 10;
/// The least age of a heartbeat that comes in pieces, unless the node would be forgotten for that.
const MIN_PIECED_HEARTBEAT_AGE: Duration = Duration::from_secs(3_600);
/// Most bytes of a request on a stream.
const MAX_FETCH_REQUEST_BYTES: usize = 256 << 10;
/// From how many owners on a node fetches everything, if it lacks them. A sketch settles fewer.
const FULL_FETCH_MIN_OWNERS: usize = 32;

impl Gossiper {
    /// Borrows what transfers may change.
    pub(super) fn transfer_handler(&mut self) -> TransferHandler<'_> {
        TransferHandler {
            config: &self.config,
            cluster: &self.cluster,
            round_trips: &self.round_trips,
            routes: RouteTable {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                displaced_addresses: &self.displaced_addresses,
                path_mtus: &self.path_mtus,
            },
            streams: &mut self.streams,
            rejections: &mut self.rejections,
            joining: &mut self.joining,
            flow_control: &mut self.flow_control,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// Says that another node opened a stream. Returns its number. `None` if the driver has to close it, because there
    /// are enough.
    pub fn handle_stream(&mut self, now: Time) -> Option<StreamId> {
        self.begin_call(now);
        let accepted = if self.is_active() { self.streams.accept(now.moment) } else { None };
        if accepted.is_none() {
            self.count_drop("stream_refused");
        }
        self.end_call(now);
        accepted
    }

    /// Says that all that was to be sent on `stream` was written, so that there is room for more.
    pub fn handle_stream_written(&mut self, now: Time, stream: StreamId) {
        self.begin_call(now);
        self.streams.record_progress(stream, now.moment);
        self.transfer_handler().serve_next_frame(now, stream);
        self.end_call(now);
    }

    /// Says that some kilobytes of a message have arrived on `stream`. Without this, a stream on which a message takes
    /// more than ten seconds counts as stalled.
    pub fn handle_stream_progress(&mut self, now: Time, stream: StreamId) {
        self.begin_call(now);
        self.streams.record_progress(stream, now.moment);
        self.end_call(now);
    }

    /// Says that `stream` ended by itself.
    pub fn handle_stream_closed(&mut self, now: Time, stream: StreamId, end: StreamEnd) {
        self.begin_call(now);
        self.streams.inbound.remove(&stream);
        if let Some(fetching) = self.streams.outbound.remove(&stream) {
            self.transfer_handler().on_stream_failed(now, fetching, end);
        }
        self.end_call(now);
    }

    /// The addresses at which no stream worked lately, and why. State that is too large for a datagram comes from there
    /// in pieces.
    #[must_use]
    pub fn blocked_streams(&self, now: Moment) -> Vec<(SocketAddr, StreamEnd)> {
        self.streams.blocked_addresses(now).collect()
    }

    /// Takes `message`, which came on `stream`. A message that is not expected there ends the stream.
    pub(super) fn receive_frame(
        &mut self,
        now: Time,
        stream: StreamId,
        len: usize,
        message: Message,
    ) -> Result<(), RejectedMessageError> {
        let Message { sender, body, .. } = message;
        let refused = if !self.is_active() {
            Some(RejectedMessageError::Absent)
        } else if sender.id == self.cluster.local_id() {
            Some(RejectedMessageError::OwnName)
        } else if !plausibility::is_plausible(now.wall, sender.head, sender.max) {
            Some(RejectedMessageError::Unbelievable)
        } else {
            None
        };
        if let Some(rejected) = refused {
            self.transfer_handler().close_stream(stream);
            return Err(rejected);
        }
        let may_ask = self.streams.inbound.get(&stream).is_some_and(|serving| serving.peer_lacks.is_none());
        let may_tell = self.streams.outbound.contains_key(&stream);
        if let (true, Body::Fetch(fetch)) = (may_ask, &body) {
            self.transfer_handler().receive_fetch(now, stream, sender, fetch);
        } else if let (true, Body::Ack2(news)) = (may_tell, &body) {
            self.receive_fetch_response(now, stream, len, sender, news);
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
        news: &DeltaBatch,
    ) {
        let delay =
            self.streams.outbound.get_mut(&stream).and_then(|fetching| fetching.on_message(now.moment));
        // After a long delay, an old heartbeat is not just a sign of a cluster that is larger than known so far.
        self.anticipate_unknown_nodes(now, &news.deltas, &[], delay.is_none());
        let before: Vec<DigestEntry> =
            news.deltas.iter().map(|delta| self.cluster.digest_entry(delta.owner)).collect();
        let mut is_hopeless = false;
        for delta in &news.deltas {
            // The sender has run until just now. Any other owner may have crashed while its heartbeat was on its way.
            let aged =
                delay.filter(|_| delta.owner != sender.id).map(|delay| with_older_heartbeat(delta, delay));
            is_hopeless |= !self.apply_fetched_delta(now, stream, sender.id, aged.as_ref().unwrap_or(delta));
        }
        let brought =
            before.iter().filter(|line| self.cluster.compare_digest_entry(line).is_gt()).map(|line| line.id);
        let brought: Vec<_> = brought.collect();
        let Some(fetching) = self.streams.outbound.get_mut(&stream) else { return };
        fetching.updated_owners.extend(brought);
        fetching.bytes_received += len;
        if news.deltas.is_empty() {
            self.joining.on_stream_complete(stream, (sender.id, sender.head.generation));
        }
        if news.deltas.is_empty()
            || is_hopeless && !fetching.is_full_fetch && fetching.requested_owners.len() == 1
        {
            let OutboundStream {
                peer_address: to,
                peer_id: with,
                requested_owners: owners,
                updated_owners: brought,
                is_full_fetch: has_much,
                ..
            } = fetching;
            let to = *to;
            let with = *with;
            let is_futile = *has_much && brought.is_empty();
            let futile: Vec<_> =
                owners.difference(brought).map(|&owner| (owner, FetchScope::Owner)).collect();
            let everything = is_futile.then_some((with, FetchScope::Everything));
            futile
                .into_iter()
                .chain(everything)
                .for_each(|what| self.streams.back_off_fetch(what, now.moment));
            self.streams.record_success(to);
            self.transfer_handler().close_stream(stream);
        } else if fetching.is_budget_exhausted(now.moment) {
            self.transfer_handler().close_stream(stream);
        }
    }

    /// Applies a delta from `stream`, or adds it to the stream's backlog. Returns `false` if the owner turns out to be
    /// too large whatever follows.
    fn apply_fetched_delta(&mut self, now: Time, stream: StreamId, from: NodeId, delta: &Delta) -> bool {
        let limits = StateSize { keys: 2 * self.config.max_keys, bytes: 2 * self.config.max_bytes };
        let backlog = self.streams.outbound.get_mut(&stream).and_then(|fetching| fetching.backlog.take());
        let backlog = backlog.filter(|backlog| backlog.is_continued_by(delta));
        let backlog = match backlog.map(|backlog| backlog.append(delta, limits)) {
            Some(AppendOutcome::TooLarge) => return false,
            Some(AppendOutcome::Partial(backlog)) => Some(backlog),
            Some(AppendOutcome::Complete(whole)) => {
                self.apply_deltas(now, from, ArrivalPath::Stream, &[whole]);
                None
            }
            None => {
                let brought = self.apply_deltas(now, from, ArrivalPath::Stream, std::slice::from_ref(delta));
                (brought.is_rejected && delta.through < delta.max).then(|| DeltaBacklog::new(delta.clone()))
            }
        };
        if let Some(fetching) = self.streams.outbound.get_mut(&stream) {
            fetching.backlog = backlog;
        }
        true
    }

    /// Another node asks for pieces of a delta. That gets many bytes for few, so only a proved address gets them.
    pub(super) fn receive_fetch_pieces(
        &mut self,
        received: &Envelope,
        fetch: FetchPieces,
    ) -> Result<(), RejectedMessageError> {
        let &Envelope { now, from, sender, exchange_id: exchange, .. } = received;
        if !self.address_validator.is_validated(from, now.moment) {
            return Err(RejectedMessageError::Unproved);
        }
        let datagram = self.routes().max_datagram_bytes(Some(sender.id)).min(1_200);
        self.path_mtus.on_piece_request(sender.id, &fetch, datagram, now.moment);
        let room = datagram.min(self.path_mtus.max_datagram_size(sender.id, now.moment))
            - size::MESSAGE_OVERHEAD
            - size::PIECE_OVERHEAD;
        let cluster = &self.cluster;
        let cut = || {
            let mut delta =
                cluster.next_delta(&fetch.line, now.moment, cluster.next_delta_len(&fetch.line))?;
            if let Some(who) = &mut delta.introduction {
                // However long the pieces are on their way, they make no node look alive.
                who.age = who.age.max(MIN_PIECED_HEARTBEAT_AGE.min(self.config.effective_forget_after() / 2));
            }
            Some(delta)
        };
        for piece in self.streams.encoded_deltas.requested_pieces(&fetch, room, now.moment, cut) {
            self.send_datagram(from, exchange, Body::Piece(piece));
        }
        Ok(())
    }

    pub(super) fn receive_piece(
        &mut self,
        received: &Envelope,
        piece: &Piece,
    ) -> Result<(), RejectedMessageError> {
        let &Envelope { now, from, sender, exchange_id: exchange, .. } = received;
        let timeout = self.transfer_handler().piece_timeout();
        match self.streams.reassembler.on_piece(from, exchange, piece, now.moment, timeout) {
            ReassemblyOutcome::Unsolicited => return Err(RejectedMessageError::Unsolicited),
            ReassemblyOutcome::Incomplete => {}
            ReassemblyOutcome::RequestMore(request) => self.transfer_handler().request_pieces(request),
            ReassemblyOutcome::Complete(delta) => {
                self.on_direct_contact(now, sender);
                if self.apply_deltas(now, sender.id, ArrivalPath::Stream, &[*delta]).is_rejected {
                    self.streams.back_off_fetch((piece.line.id, FetchScope::Owner), now.moment);
                }
            }
            ReassemblyOutcome::TooLong(missing, name) => {
                self.rejection_tracker().record_rejection(now, missing, name, RejectionCause::Bytes);
                self.streams.back_off_fetch((missing.id, FetchScope::Owner), now.moment);
                self.count_drop("too_large");
            }
            ReassemblyOutcome::Invalid(reason) => self.count_drop(reason),
        }
        Ok(())
    }
}

/// `delta` with a heartbeat that is older by `delay`.
fn with_older_heartbeat(delta: &Delta, delay: Duration) -> Delta {
    let mut delta = delta.clone();
    if let Some(introduction) = &mut delta.introduction {
        introduction.age = introduction.age.saturating_add(delay);
    }
    delta
}

/// Opens and serves streams, and requests pieces where no stream works.
pub(super) struct TransferHandler<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    round_trips: &'a RttEstimator,
    routes: RouteTable<'a>,
    streams: &'a mut Streams,
    rejections: &'a mut RejectedOwners,
    joining: &'a mut JoinProgress,
    flow_control: &'a mut FlowControl,
    rng: &'a mut Rng,
    outbox: &'a mut Outbox,
}

impl TransferHandler<'_> {
    /// Fetches the `large` owners, and everything if `has_much` says that `id` has much. Returns whether everything is
    /// being fetched.
    pub(super) fn start_fetch(
        &mut self,
        now: Time,
        from: SocketAddr,
        id: NodeId,
        large: &[DigestEntry],
        has_much: bool,
    ) -> bool {
        // A stream for everything brings the large owners too. A second copy would halve the speed of a slow link.
        let is_covered = |fetching: &OutboundStream| {
            fetching.is_full_fetch && (fetching.peer_id == id || !self.joining.has_joined())
        };
        if self.streams.outbound.values().any(is_covered) {
            return true;
        }
        let mut lines = Vec::new();
        for offered in large {
            if self.should_fetch(now, offered) {
                self.rejections.on_fetch(offered, now.moment);
                lines.push(self.cluster.digest_entry(offered.id));
            }
        }
        let is_futile = self.streams.is_fetch_backed_off((id, FetchScope::Everything), now.moment);
        let has_much = has_much && !is_futile && !self.streams.has_full_fetch();
        if lines.is_empty() && !has_much {
            return self.streams.has_full_fetch();
        }
        let to = self.routes.stream_address(id).unwrap_or(from);
        if self.streams.is_blocked(to, now.moment) {
            lines.into_iter().for_each(|line| self.fetch_in_pieces(now, from, line));
            return false;
        }
        let owners: BTreeSet<_> = lines.iter().map(|line| line.id).collect();
        let opened = self.streams.open(to, id, owners, has_much, now.moment);
        if let Some(stream) = opened {
            let window = has_much.then(|| self.full_fetch_window()).flatten();
            if window.as_ref().is_some_and(|window| window.last == NodeId(u64::MAX)) {
                self.joining.on_full_fetch(stream, id);
            }
            self.outbox.transmits.push_back(Transmit::Open { stream, to });
            self.send_frame(stream, Body::Fetch(Fetch { lines, window }));
        }
        self.streams.has_full_fetch()
    }

    /// All that this node holds, for a request for everything. It skips the updates that this node has rejected, which
    /// could fill the stream.
    fn full_fetch_window(&self) -> Option<DigestWindow> {
        let mut window = digest::build_window(self.cluster, NodeId(0), MAX_FETCH_REQUEST_BYTES)?;
        for entry in &mut window.lines {
            *entry = self.rejections.missing_entry(entry.id).unwrap_or(*entry);
        }
        Some(window)
    }

    /// Whether this node would fetch the state that `line` names.
    pub(super) fn should_fetch(&self, now: Time, line: &DigestEntry) -> bool {
        let head = HeartbeatState { generation: line.generation, heartbeat: Heartbeat(0) };
        line.id != self.cluster.local_id()
            && plausibility::is_plausible(now.wall, head, line.max)
            && self.cluster.compare_digest_entry(line).is_lt()
            && !self.streams.is_fetching(line.id)
            && (!self.streams.is_fetch_backed_off((line.id, FetchScope::Owner), now.moment)
                || self.rejections.is_worth_refetching(line, now.moment))
    }

    fn send_frame(&mut self, stream: StreamId, body: Body) {
        let message = outbox::build_message(self.cluster, 0, body);
        self.outbox.transmits.push_back(Transmit::Frame { stream, message });
    }

    fn close_stream(&mut self, stream: StreamId) {
        self.streams.outbound.remove(&stream);
        self.streams.inbound.remove(&stream);
        self.outbox.transmits.push_back(Transmit::Close { stream });
    }

    /// What a stream brings may have been on its way for long. So it does not show that its sender runs.
    fn receive_fetch(&mut self, now: Time, stream: StreamId, sender: Sender, fetch: &Fetch) {
        let lacks = digest::find_peer_lacks(self.cluster, &fetch.lines, fetch.window.as_ref(), self.rng);
        if let Some(serving) = self.streams.inbound.get_mut(&stream) {
            serving.peer_lacks = Some(lacks.into());
        }
        self.serve_next_frame(now, stream);
        self.fetch_from_requester_if_behind(now, sender.id, fetch);
    }

    /// Whoever asks for everything says what it has itself. A node that lacks much of that asks in turn, if a stream of its
    /// own failed lately. All others have asked somebody, and while many join, each has something that another one lacks.
    fn fetch_from_requester_if_behind(&mut self, now: Time, from: NodeId, fetch: &Fetch) {
        if self.streams.blocked_addresses(now.moment).next().is_none() {
            return;
        }
        let Some(address) = self.cluster.endpoint(from).map(EndpointState::address) else { return };
        let shown = fetch.window.iter().flat_map(|window| &window.lines);
        if shown.filter(|line| self.should_fetch(now, line)).count() >= FULL_FETCH_MIN_OWNERS {
            self.start_fetch(now, address, from, &[], true);
        }
    }

    /// Sends the next part of what was asked for on `stream`. An empty part ends it.
    fn serve_next_frame(&mut self, now: Time, stream: StreamId) {
        let Some(lacks) =
            self.streams.inbound.get_mut(&stream).and_then(|serving| serving.peer_lacks.as_mut())
        else {
            return;
        };
        let mut deltas = Vec::new();
        let mut room = MAX_FRAME_BYTES;
        while let Some(theirs) = lacks.front_mut() {
            let least = if deltas.is_empty() { self.cluster.next_delta_len(theirs) } else { 0 };
            match self.cluster.next_delta(theirs, now.moment, room.max(least)) {
                Some(delta) => {
                    room = room.saturating_sub(size::delta_len(&delta));
                    *theirs =
                        DigestEntry { id: delta.owner, generation: delta.generation, max: delta.through };
                    deltas.push(delta);
                    if self.cluster.compare_digest_entry(theirs).is_gt() {
                        continue;
                    }
                }
                None if !deltas.is_empty() && self.cluster.compare_digest_entry(theirs).is_gt() => break,
                None => {}
            }
            lacks.pop_front();
        }
        let is_over = deltas.is_empty();
        let len = deltas.iter().map(size::delta_len).sum();
        self.send_frame(stream, Body::Ack2(DeltaBatch { deltas, ..DeltaBatch::default() }));
        if is_over {
            let told = self.streams.inbound.get(&stream).and_then(|serving| serving.first_response_at);
            told.into_iter().for_each(|first| self.flow_control.on_stream_served(now.moment.since(first)));
            self.close_stream(stream);
        } else if let Some(serving) = self.streams.inbound.get_mut(&stream) {
            serving.on_response_sent(len, now.moment);
        }
    }

    /// Ends the streams whose time has run out, and asks again for pieces that did not come.
    pub(super) fn expire_streams(&mut self, now: Time) {
        if self.streams.next_deadline().is_none_or(|next| next > now.moment) {
            return;
        }
        for stream in self.streams.timed_out_streams(now.moment) {
            let fetching = self.streams.outbound.remove(&stream);
            self.close_stream(stream);
            if let Some(fetching) = fetching {
                self.on_stream_failed(now, fetching, StreamEnd::Stalled);
            }
        }
        for request in self.streams.reassembler.poll_retries(now.moment, self.piece_timeout()) {
            self.request_pieces(request);
        }
    }

    /// A stream failed. If none works there, the owners that it was opened for come in pieces.
    fn on_stream_failed(&mut self, now: Time, fetching: OutboundStream, end: StreamEnd) {
        let OutboundStream { peer_address: to, peer_id: with, requested_owners: owners, .. } = fetching;
        self.outbox.count_drop("stream_failed");
        if self.streams.record_failure(to, end, now.moment) {
            self.outbox.emit_event(
                self.cluster,
                now.wall,
                with,
                EventKind::StreamFailed { address: to, end },
            );
            let to = self.cluster.endpoint(with).map_or(to, EndpointState::address);
            for owner in owners {
                let line = self.cluster.digest_entry(owner);
                self.fetch_in_pieces(now, to, line);
            }
        }
    }

    /// How long to wait for the next piece before asking again.
    fn piece_timeout(&self) -> Duration {
        self.round_trips.response_timeout(None, self.config.interval)
    }

    fn fetch_in_pieces(&mut self, now: Time, to: SocketAddr, line: DigestEntry) {
        #[allow(clippy::cast_possible_truncation)] // The low half of a random word is as random.
        let number = self.rng.next_u64() as u32;
        let retry_at = now.moment + self.piece_timeout();
        let request = self.streams.reassembler.start_fetch(line, to, number, now.moment, retry_at);
        if let Some(request) = request {
            self.request_pieces(request);
        }
    }

    fn request_pieces(&mut self, request: PieceRequest) {
        self.outbox.send_datagram(
            self.cluster,
            request.peer_address,
            request.exchange_id,
            Body::FetchPieces(request.fetch),
        );
    }
}
