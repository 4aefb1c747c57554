//! Transfers state that is too large for a datagram.
//!
//! A node opens a stream (TCP) and sends a FETCH if it lacks a large part of one owner's state, or much of
//! the cluster's state. The peer responds with frames of deltas and ends with an empty frame. Where streams
//! do not work, for example behind a firewall, the node instead fetches each delta in datagram-sized pieces.
//! This module applies what arrives. `protocol::transfer` decides what to fetch, and has the responding side.

mod pieces;

use std::time::Duration;

use super::Gossiper;
use crate::programs::query::ArrivalPath;
use crate::protocol::digest::is_replica_behind;
use crate::protocol::transfer::handler::TransferHandler;
use crate::protocol::transfer::needs::rejections::RejectionCause;
use crate::protocol::transfer::over_limit_deltas::{AppendOutcome, OverLimitDeltas};
use crate::protocol::transfer::scheduler::{FetchEnd, Subject};
use crate::protocol::transfer::serving::FetchServer;
use crate::protocol::transfer::shadows::ChunkOutcome;
use crate::types::counter_plausibility;
use crate::types::delta::Delta;
use crate::types::delta_chunk::DeltaChunk;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::time::Time;
use crate::wire::message::{Body, DeltaBatch, Message, Sender};
use crate::wire::transfer_section::TransferSection;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError, StreamEnd, StreamId};

/// How long a message on a stream may take before the heartbeats that it relays are aged by that time.
const SLOW_MESSAGE_TIME: Duration = Duration::from_secs(10);

impl Gossiper {
    /// Returns the handler that responds to the fetches of peers.
    pub(super) fn fetch_server(&mut self) -> FetchServer<'_> {
        FetchServer {
            now: self.rounds.now,
            config: &self.config,
            cluster: &self.cluster,
            streams: &mut self.transfers.streams,
            paths: &mut self.paths,
            flow_control: &mut self.local.flow_control,
            address_validator: &mut self.address_validator,
            rng: &mut self.rng,
            outbox: &mut self.outbox,
        }
    }

    /// Returns the handler that opens streams, and requests deltas in datagram-sized pieces where
    /// no stream works.
    pub(super) fn transfer_handler(&mut self) -> TransferHandler<'_> {
        TransferHandler {
            config: &self.config,
            cluster: &self.cluster,
            rtt_estimator: &self.paths.rtt_estimator,
            streams: &mut self.transfers.streams,
            needs: &self.transfers.needs,
            join_progress: &self.lifecycle.join_progress,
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
        } else if !counter_plausibility::are_counters_plausible(now.wall, sender.heartbeat, sender.max) {
            Some(RejectedMessageError::Unbelievable)
        } else {
            None
        };
        if let Some(error) = rejection {
            self.abort_stream(now, stream);
            return Err(error);
        }
        let expects_request =
            self.transfers.streams.inbound.get(&stream).is_some_and(|inbound| inbound.response.is_none());
        let expects_response = self.transfers.streams.outbound.contains_key(&stream);
        if expects_request && let Body::Fetch(fetch) = body {
            self.fetch_server().receive_fetch(now, stream, sender.id, fetch);
        } else if matches!(body, Body::Watch | Body::Unwatch) && !expects_response {
            if expects_request && body == Body::Watch && self.is_crash_watch_active() {
                self.watch_handler().accept(stream, sender);
            } else {
                // This is no error: both ends may close a watch connection at the same time.
                self.transfer_handler().close_stream(stream);
            }
        } else if !expects_response
            && self.shared_state().is_some()
            && let Body::Transfer(TransferSection::Store(message)) = body
        {
            // The shared keys bound their own streams.
            self.transfers.streams.inbound.remove(&stream);
            self.with_store_link(|shared, link| {
                shared.on_frame(link, (sender.id, stream), message.0, now.wall);
            });
        } else if expects_response && let Body::Ack2(batch) = body {
            self.receive_fetch_response(now, stream, len, sender, &batch, None);
        } else if expects_response && let Body::Transfer(section) = body {
            self.receive_fetch_response(now, stream, len, sender, &DeltaBatch::default(), Some(section));
        } else {
            self.abort_stream(now, stream);
            return Err(RejectedMessageError::Unsolicited);
        }
        Ok(())
    }

    /// Handles a transfer `section` that arrived in a datagram.
    pub(super) fn receive_transfer_report(&mut self, received: &DatagramMetadata, section: TransferSection) {
        let &DatagramMetadata { now, source_address: from, sender, .. } = received;
        match section {
            TransferSection::Progress(progress) => {
                self.fetch_server().receive_progress(received, progress);
                self.with_store_link(|shared, link| shared.on_progress(sender.id, progress.fetch, link.now));
            }
            TransferSection::Wait { fetch, delay } => {
                // A wait starts a search for other sources, which a stranger must not be able to cause. A stranger
                // cannot guess the ID of a pull.
                if self.address_validator.is_validated(from, now.moment) {
                    self.transfers.receive_wait(&mut self.rng, now, sender.id, fetch, delay);
                }
                self.with_store_link(|shared, link| shared.on_busy(link, fetch));
            }
            TransferSection::Store(message) => {
                self.with_store_link(|shared, link| {
                    shared.on_datagram(link, (sender.id, from), message.0, now.wall);
                });
            }
            TransferSection::Chunk(_) | TransferSection::Congested => {}
        }
    }

    fn receive_fetch_response(
        &mut self,
        now: Time,
        stream: StreamId,
        len: usize,
        sender: Sender,
        batch: &DeltaBatch,
        section: Option<TransferSection>,
    ) {
        let Some(outbound) = self.transfers.streams.outbound.get_mut(&stream) else { return };
        let fetch = outbound.fetch.id;
        let peer = outbound.fetch.route.peer;
        let delay = outbound.on_message(now.moment);
        self.transfers.scheduler.on_bytes(fetch, outbound.count_message(len), now.moment);
        let mut last_owner = batch.deltas.last().map(|delta| delta.owner);
        let outcome = match section {
            Some(TransferSection::Chunk(chunk)) => {
                last_owner = Some(chunk.partial_delta.owner);
                Some(self.stage_chunk(now, *chunk))
            }
            Some(TransferSection::Wait { delay, .. }) => {
                self.transfer_handler().close_stream(stream);
                return self.transfers.receive_wait(&mut self.rng, now, peer, fetch, delay);
            }
            Some(TransferSection::Progress(_) | TransferSection::Congested | TransferSection::Store(_))
            | None => None,
        };
        let deltas = match &outcome {
            Some(ChunkOutcome::Gap) => return self.abort_stream(now, stream),
            Some(ChunkOutcome::Complete(delta)) => std::slice::from_ref(&**delta),
            _ => &batch.deltas,
        };
        let previous_entries: Vec<DigestEntry> =
            deltas.iter().map(|delta| self.cluster.digest_entry(delta.owner)).collect();
        let is_owner_too_large = !self.apply_frame(now, stream, sender.id, deltas, delay)
            || matches!(outcome, Some(ChunkOutcome::TooLarge(_)));
        let updated_owners = previous_entries
            .iter()
            .filter(|digest_entry| self.cluster.compare_digest_entry(digest_entry).is_gt())
            .map(|digest_entry| digest_entry.id);
        let updated_owners: Vec<_> = updated_owners.collect();
        let Some(outbound) = self.transfers.streams.outbound.get_mut(&stream) else { return };
        outbound.is_filling_shadow = outcome == Some(ChunkOutcome::Staged);
        if outbound.over_limit_deltas.is_none() {
            let has_updates = outbound.is_filling_shadow || !updated_owners.is_empty();
            self.transfers.scheduler.on_applied(fetch, has_updates, now.moment);
        }
        outbound.updated_owners.extend(updated_owners);
        let subjects = &outbound.fetch.subjects;
        let is_only_owner_too_large =
            is_owner_too_large && subjects.len() == 1 && !subjects.contains(&Subject::Everything);
        // The rest of a rejected owner could take minutes. The next stream leaves it out.
        let has_met_oversized_owner = (is_owner_too_large || outbound.over_limit_deltas.is_some())
            && !outbound.is_refetch
            && last_owner.is_some_and(|owner| self.transfers.needs.is_oversized(owner));
        if deltas.is_empty() && outcome.is_none() || is_only_owner_too_large {
            let Some(outbound) = self.transfer_handler().close_stream(stream) else { return };
            self.transfers.streams.record_success(outbound.fetch.route.address);
            self.fetch_planner().on_fetch_complete(now, fetch, &outbound.updated_owners);
            self.join_tracker().on_stream_complete(&outbound, sender);
        } else if has_met_oversized_owner || outbound.is_over_byte_or_time_limit(now.moment) {
            self.transfer_handler().close_stream(stream);
            self.transfers.scheduler.on_end(fetch, FetchEnd::Interrupted, now.moment);
        }
    }

    /// Applies the `deltas` of a frame that arrived `delay` after the previous one. Returns `false` if an owner's
    /// state exceeds this node's limits.
    fn apply_frame(
        &mut self,
        now: Time,
        stream: StreamId,
        from: NodeId,
        deltas: &[Delta],
        delay: Duration,
    ) -> bool {
        let opened_at =
            self.transfers.streams.outbound.get(&stream).map_or(now.moment, |outbound| outbound.opened_at);
        let is_slow = delay > SLOW_MESSAGE_TIME;
        // After a long delay, an old heartbeat may be due to that delay, and not to a cluster that is larger
        // than known so far.
        self.raise_expected_cluster_size(now, deltas, &[], !is_slow);
        let mut is_within_limits = true;
        for delta in deltas {
            // An owner may have crashed while its heartbeat was in transit. So may the sender, whose kernel
            // keeps sending. Without other signs of life of the sender, however, the stream has to count as one.
            let aged_delta = if self.transfer_handler().is_restart_of_monitored_node(delta) {
                Some(with_older_heartbeat(delta, now.moment.since(opened_at)))
            } else {
                (is_slow && delta.owner != from).then(|| with_older_heartbeat(delta, delay))
            };
            is_within_limits &=
                self.apply_fetched_delta(now, stream, from, aged_delta.as_ref().unwrap_or(delta));
        }
        is_within_limits
    }

    /// Closes a stream on which an unacceptable message has arrived.
    fn abort_stream(&mut self, now: Time, stream: StreamId) {
        if let Some(outbound) = self.transfer_handler().close_stream(stream) {
            self.fetch_planner().on_fetch_failed(now, outbound.fetch.id);
        }
    }

    /// Ends the transfers that have timed out, requests overdue pieces again, and advances the held deltas.
    pub(super) fn expire_transfers(&mut self, now: Time) {
        if self.transfers.streams.next_deadline().is_none_or(|deadline| deadline > now.moment) {
            return;
        }
        for stream in self.transfers.streams.timed_out_streams(now.moment) {
            if let Some(outbound) = self.transfer_handler().close_stream(stream) {
                self.fetch_planner().on_stream_failed(now, &outbound, StreamEnd::Stalled);
            }
        }
        for fetch in self.transfers.streams.reassembler.take_failed_fetches(now.moment) {
            self.fetch_planner().on_fetch_failed(now, fetch);
        }
        let timeout = self.transfer_handler().piece_timeout();
        for request in self.transfers.streams.reassembler.poll_retries(now.moment, timeout) {
            self.transfer_handler().request_pieces(request);
        }
        // Nothing is known about the path to the owner of a held delta, which may be much slower.
        self.advance_held_deltas(now, timeout.max(self.config.interval / 4));
    }

    /// Applies a delta from `stream`. A delta that exceeds this node's size limits may be held back and
    /// merged with the next ones, whose deletions can make it fit. Returns `false` if the owner's state
    /// exceeds the limits whatever follows.
    fn apply_fetched_delta(&mut self, now: Time, stream: StreamId, from: NodeId, delta: &Delta) -> bool {
        let limits = StateSize { keys: 2 * self.config.max_keys, bytes: 2 * self.config.max_bytes };
        let backlog = self
            .transfers
            .streams
            .outbound
            .get_mut(&stream)
            .and_then(|outbound| outbound.over_limit_deltas.take());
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
        if let Some(outbound) = self.transfers.streams.outbound.get_mut(&stream) {
            outbound.over_limit_deltas = backlog;
        }
        true
    }

    /// Adds `chunk` to a shadow replica. The caller has to apply the delta if that completes it.
    fn stage_chunk(&mut self, now: Time, chunk: DeltaChunk) -> ChunkOutcome {
        let delta = &chunk.partial_delta;
        if !is_replica_behind(&self.cluster, now, &delta.digest_entry()) {
            return ChunkOutcome::Redundant;
        }
        let offered = DigestEntry { max: delta.max, ..delta.digest_entry() };
        let name = delta.introduction.as_ref().map(|introduction| introduction.name.clone());
        let outcome = self.transfers.streams.shadows.add_chunk(chunk, now.moment);
        if let ChunkOutcome::Complete(delta) = &outcome {
            self.lag_tracker().doubt_overtaken_transfer(now, &delta.digest_entry());
        } else if let ChunkOutcome::TooLarge(size) = outcome {
            let has_too_many_keys = size.keys > 2 * self.config.max_keys;
            let cause = if has_too_many_keys { RejectionCause::Keys } else { RejectionCause::Bytes };
            self.rejection_tracker().refuse_large_owner(now, offered, name, cause);
        }
        outcome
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
