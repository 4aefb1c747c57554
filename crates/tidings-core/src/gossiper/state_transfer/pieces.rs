//! Receives the deltas and chunks that arrive in datagram-sized pieces.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::programs::query::ArrivalPath;
use crate::protocol::digest::is_replica_behind;
use crate::protocol::transfer::delta_pieces::ReassemblyOutcome;
use crate::protocol::transfer::held_deltas::{HeldDelta, presume_unreachable, refresh_heartbeat};
use crate::protocol::transfer::needs::rejections::RejectionCause;
use crate::protocol::transfer::shadows::ChunkOutcome;
use crate::types::delta::Delta;
use crate::types::delta_chunk::DeltaChunk;
use crate::types::digest_entry::DigestEntry;
use crate::types::time::Time;
use crate::wire::message::Piece;
use crate::wire::transfer_section::{FetchId, TransferPart};
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

impl Gossiper {
    pub(in crate::gossiper) fn receive_piece(
        &mut self,
        received: &DatagramMetadata,
        piece: &Piece,
    ) -> Result<(), RejectedMessageError> {
        let &DatagramMetadata { now, source_address: from, sender, exchange_id, .. } = received;
        let timeout = self.transfer_handler().piece_timeout();
        let fetch = self.transfers.streams.reassembler.find_fetch(from, exchange_id, piece);
        let fetch = fetch.ok_or(RejectedMessageError::Unsolicited)?;
        let outcome = self.transfers.streams.reassembler.on_piece(fetch, piece, now.moment, timeout);
        if !matches!(outcome, ReassemblyOutcome::Ignored) {
            self.transfers.scheduler.on_bytes(fetch, piece.bytes.len(), now.moment);
        }
        match outcome {
            ReassemblyOutcome::Unsolicited => return Err(RejectedMessageError::Unsolicited),
            ReassemblyOutcome::Ignored | ReassemblyOutcome::Incomplete => {}
            ReassemblyOutcome::RequestMore(request) => self.transfer_handler().request_pieces(request),
            ReassemblyOutcome::Complete(part) => {
                self.on_direct_contact(now, sender);
                match *part {
                    TransferPart::Delta(delta) => {
                        self.on_reassembled_delta(received, fetch, piece.digest_entry, delta);
                    }
                    TransferPart::Chunk(chunk) => {
                        self.on_reassembled_chunk(received, fetch, piece.digest_entry, chunk);
                    }
                }
            }
            ReassemblyOutcome::TooLong(missing, name) => {
                self.rejection_tracker().refuse_large_owner(now, missing, name, RejectionCause::Bytes);
                self.fetch_planner().on_fetch_complete(now, fetch, &BTreeSet::new());
            }
            ReassemblyOutcome::Invalid(reason) => {
                self.fetch_planner().on_fetch_failed(now, fetch);
                self.count_drop(reason);
            }
        }
        Ok(())
    }

    /// Stages a chunk that has arrived in response to the digest entry `requested`, and asks for the next.
    fn on_reassembled_chunk(
        &mut self,
        received: &DatagramMetadata,
        fetch: FetchId,
        requested: DigestEntry,
        chunk: DeltaChunk,
    ) {
        let &DatagramMetadata { now, source_address: from, .. } = received;
        let is_needed = is_replica_behind(&self.cluster, now, &chunk.partial_delta.digest_entry());
        let end = chunk.end();
        match self.stage_chunk(now, chunk) {
            ChunkOutcome::Complete(delta) => self.on_reassembled_delta(received, fetch, requested, *delta),
            ChunkOutcome::Gap => self.fetch_planner().on_fetch_failed(now, fetch),
            outcome @ (ChunkOutcome::Staged | ChunkOutcome::Redundant) if is_needed => {
                self.transfers.scheduler.on_applied(fetch, outcome == ChunkOutcome::Staged, now.moment);
                self.transfer_handler().fetch_in_pieces(now, fetch, from, requested.id, end);
            }
            ChunkOutcome::Staged | ChunkOutcome::Redundant | ChunkOutcome::TooLarge(_) => {
                self.fetch_planner().complete_piecewise_fetch(now, fetch, requested);
            }
        }
    }

    /// Applies a delta that has arrived in response to the digest entry `requested`, and asks for the next.
    fn on_reassembled_delta(
        &mut self,
        received: &DatagramMetadata,
        fetch: FetchId,
        requested: DigestEntry,
        mut delta: Delta,
    ) {
        let &DatagramMetadata { now, source_address: from, sender, .. } = received;
        if !refresh_heartbeat(&mut delta, sender) && self.fetch_planner().should_probe_owner_first(&delta) {
            presume_unreachable(&mut delta);
            if self.transfers.streams.held_deltas.can_hold(delta.owner) {
                self.transfers.streams.held_deltas.hold(delta, fetch, sender.id, now.moment);
                return;
            }
        }
        let held_by_peer = DigestEntry { max: delta.max, ..delta.digest_entry() };
        let summary = self.apply_deltas(now, sender.id, ArrivalPath::Stream, &[delta]);
        self.transfers.scheduler.on_applied(fetch, summary.has_updates, now.moment);
        let has_advanced = self.cluster.compare_digest_entry(&requested).is_gt();
        if has_advanced && self.fetch_planner().should_fetch(now, &held_by_peer) {
            self.transfer_handler().fetch_in_pieces(now, fetch, from, requested.id, None);
        } else {
            self.fetch_planner().complete_piecewise_fetch(now, fetch, requested);
        }
    }

    /// Probes the owners of the held deltas, and applies the deltas that need not wait any longer.
    pub(super) fn advance_held_deltas(&mut self, now: Time, probe_timeout: Duration) {
        for address in self.transfers.streams.held_deltas.poll_probes(now.moment, probe_timeout) {
            self.send_syn(now, address, None, None, self.config.datagram.min(512));
        }
        for HeldDelta { delta, fetch, peer, .. } in
            self.transfers.streams.held_deltas.take_released(now.moment)
        {
            let digest_entry = delta.digest_entry();
            let summary = self.apply_deltas(now, peer, ArrivalPath::Stream, &[delta]);
            self.transfers.scheduler.on_applied(fetch, summary.has_updates, now.moment);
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
