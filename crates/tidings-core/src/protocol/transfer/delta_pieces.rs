//! Transfers a delta that is too large for one datagram as a series of UDP pieces. This is the fallback for
//! peers to which no TCP stream can be opened.
//!
//! The receiver drives the transfer with a [`DeltaReassembler`], which requests pieces in bursts and retries
//! lost ones. The sender serves them from an [`EncodedDeltaCache`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::lru_list::LruList;
use super::piece_pacing::{MAX_WINDOW, PiecePacing};
use super::reassembly::Reassembly;
use crate::types::delta_chunk::ChunkRequest;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeName;
use crate::types::state_size::StateSize;
use crate::types::time::Moment;
use crate::wire;
use crate::wire::message::{FetchPieces, Piece};
use crate::wire::transfer_section::{FetchId, TransferPart, TransferRequest};

/// The minimum length in bytes of every piece (fragment) of a large delta but the last. Even the smallest
/// allowed datagram has space for more.
const MIN_PIECE_LEN: usize = 256;
/// The time without progress after which a transfer is abandoned. The total time is unlimited, because links
/// can be slow.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The receiving side of transfers that split a large delta into datagram-sized pieces. It reassembles one
/// delta, of at most `max_delta_len` bytes, for each of the scheduler's fetches.
#[derive(Debug)]
pub(crate) struct DeltaReassembler {
    partial_deltas: BTreeMap<FetchId, PartialDelta>,
    /// The fetch that last completed a delta, and the pacing with which it goes on to the next.
    last_completed: Option<(FetchId, PiecePacing)>,
    max_delta_len: usize,
}

/// A delta that is being fetched in pieces, and has not arrived completely.
#[derive(Debug)]
struct PartialDelta {
    request: TransferRequest,
    digest_entry: DigestEntry,
    peer_address: SocketAddr,
    exchange_id: u32,
    /// The time at which the transfer is abandoned unless it makes progress first.
    stall_deadline: Moment,
    retry_at: Moment,
    retry_count: u32,
    reassembly: Reassembly,
    /// The number of new pieces still expected in response to the last request.
    pieces_outstanding: u32,
    /// The offset that was last requested again.
    retried_offset: Option<u32>,
    pacing: PiecePacing,
}

/// A request for pieces (datagram-sized fragments of a large delta), with the address and exchange id to send
/// it with.
pub(crate) struct PieceRequest {
    pub peer_address: SocketAddr,
    pub exchange_id: u32,
    pub message_body: FetchPieces,
}

/// The result of handling a received piece (a datagram-sized fragment of a large delta).
pub(crate) enum ReassemblyOutcome {
    /// The piece matches no pending request.
    Unsolicited,
    /// The piece is a duplicate, or could not be buffered.
    Ignored,
    /// The delta is still incomplete, and more of the requested pieces are expected.
    Incomplete,
    /// All requested pieces have arrived, and the caller should send this request for the next ones.
    RequestMore(PieceRequest),
    /// The piece completed this delta or chunk.
    Complete(Box<TransferPart>),
    /// The delta is longer than this node accepts. Holds the sender's digest entry for the owner, and the
    /// owner's name if the delta includes it.
    TooLong(DigestEntry, Option<NodeName>),
    /// The pieces do not form a valid delta. Holds the label under which the drop is counted.
    Invalid(&'static str),
}

impl PartialDelta {
    /// Requests the next burst. On a slow link it requests only the first gap, and after a timeout only one
    /// piece, because the others may merely be waiting in a queue.
    fn next_request(&mut self, retry_at: Moment) -> PieceRequest {
        self.retry_at = retry_at;
        let offset = u32::try_from(self.reassembly.len()).expect("a delta's total length is a u32");
        let gap_pieces = self.reassembly.out_of_order_pieces().next().map(|(next_offset, len)| {
            let count = (next_offset - self.reassembly.len()).div_ceil(len.max(MIN_PIECE_LEN));
            u32::try_from(count).unwrap_or(u32::MAX).min(self.pacing.window())
        });
        let window = self.pacing.window();
        let count = if self.pacing.can_repeat_bursts() {
            let buffered_count = u32::try_from(self.reassembly.out_of_order_pieces().len()).unwrap_or(window);
            self.pieces_outstanding = window.saturating_sub(buffered_count).max(1);
            window
        } else if self.retry_count == 0 {
            self.pieces_outstanding = gap_pieces.unwrap_or(window);
            self.pieces_outstanding
        } else {
            // Without a gap, the rest of a burst that has not begun may still arrive.
            if gap_pieces.is_some() || self.pacing.has_burst_begun() {
                self.pieces_outstanding = 1;
            }
            1
        };
        self.pacing.on_request();
        if self.retry_count > 0 {
            self.retried_offset = Some(offset);
        }
        PieceRequest {
            peer_address: self.peer_address,
            exchange_id: self.exchange_id,
            message_body: FetchPieces {
                digest_entry: self.digest_entry,
                offset,
                count,
                transfer: self.request.clone(),
            },
        }
    }

    /// Stores `piece`, and returns whether it was new and could be buffered.
    fn insert_piece(&mut self, piece: &Piece, now: Moment) -> bool {
        let assembled_len = self.reassembly.len();
        let is_new = self.reassembly.insert(piece.offset as usize, &piece.bytes);
        self.pieces_outstanding = self.pieces_outstanding.saturating_sub(is_new.into());
        if self.reassembly.len() > assembled_len {
            self.retry_count = 0;
            self.stall_deadline = now + STALL_TIMEOUT;
        }
        is_new
    }
}

impl DeltaReassembler {
    /// The maximum number of times in a row that a request is repeated without progress.
    const MAX_RETRIES: u32 = 8;

    pub(crate) fn new(max_delta_len: usize) -> Self {
        Self { partial_deltas: BTreeMap::new(), last_completed: None, max_delta_len }
    }

    pub(crate) fn close(&mut self, fetch: FetchId) {
        self.partial_deltas.remove(&fetch);
    }

    /// Returns the fetch that requested `piece`, if there is one.
    pub(crate) fn find_fetch(&self, from: SocketAddr, exchange_id: u32, piece: &Piece) -> Option<FetchId> {
        self.partial_deltas.iter().find_map(|(&fetch, partial)| {
            let request = (partial.peer_address, partial.exchange_id, partial.digest_entry);
            (request == (from, exchange_id, piece.digest_entry)).then_some(fetch)
        })
    }

    /// Starts to fetch the delta that follows `digest_entry` from `peer_address`, and returns the first
    /// request to send.
    pub(crate) fn start_fetch(
        &mut self,
        request: TransferRequest,
        digest_entry: DigestEntry,
        peer_address: SocketAddr,
        exchange_id: u32,
        now: Moment,
        timeout: Duration,
    ) -> PieceRequest {
        let fetch = request.fetch;
        let pacing = self.last_completed.take_if(|(id, _)| *id == fetch).unwrap_or_default().1;
        let retry_at = now + pacing.retry_delay(timeout, 0);
        let mut partial = PartialDelta {
            request,
            digest_entry,
            peer_address,
            exchange_id,
            stall_deadline: now + STALL_TIMEOUT,
            retry_at,
            retry_count: 0,
            reassembly: Reassembly::default(),
            pieces_outstanding: 0,
            retried_offset: None,
            pacing,
        };
        let request = partial.next_request(retry_at);
        self.partial_deltas.insert(fetch, partial);
        request
    }

    /// Handles a received piece. If the delta is still incomplete, the request is repeated unless another
    /// piece arrives within `timeout`.
    pub(crate) fn on_piece(
        &mut self,
        fetch: FetchId,
        piece: &Piece,
        now: Moment,
        timeout: Duration,
    ) -> ReassemblyOutcome {
        let owner = piece.digest_entry.id;
        let Some(partial) = self.partial_deltas.get_mut(&fetch) else {
            return ReassemblyOutcome::Unsolicited;
        };
        let is_last_piece = piece.offset as usize + piece.bytes.len() == piece.total as usize;
        if piece.total as usize > self.max_delta_len {
            if piece.offset > 0 {
                return ReassemblyOutcome::Incomplete; // Wait for the first piece, because only that one identifies the owner.
            }
            self.partial_deltas.remove(&fetch);
            return match wire::peek_delta_owner(&piece.bytes) {
                Ok((entry, name)) if entry.id == owner => ReassemblyOutcome::TooLong(entry, name),
                Ok(_) | Err(_) => ReassemblyOutcome::Invalid("too_large"),
            };
        }
        if piece.bytes.len() < MIN_PIECE_LEN && !is_last_piece {
            self.partial_deltas.remove(&fetch);
            return ReassemblyOutcome::Invalid("too_large");
        }
        if !partial.reassembly.accepts(piece.total as usize, piece.checksum) {
            // The sender has encoded the delta anew. Starting again with it could go on for ever.
            self.partial_deltas.remove(&fetch);
            return ReassemblyOutcome::Invalid("stale");
        }
        if !partial.insert_piece(piece, now) {
            if Some(piece.offset) <= partial.retried_offset {
                partial.pacing.on_needless_retry(timeout);
            }
            return ReassemblyOutcome::Ignored;
        }
        partial.pacing.on_new_piece(now, timeout);
        if !partial.reassembly.is_complete() {
            // On a slow link, the rest of the burst is still in transit, and an early retry would only add
            // congestion.
            partial.retry_at = now + partial.pacing.retry_delay(timeout, partial.retry_count);
            return if partial.pieces_outstanding == 0 {
                ReassemblyOutcome::RequestMore(partial.next_request(partial.retry_at))
            } else {
                ReassemblyOutcome::Incomplete
            };
        }
        let Some(partial) = self.partial_deltas.remove(&fetch) else {
            return ReassemblyOutcome::Unsolicited;
        };
        self.last_completed = Some((fetch, partial.pacing));
        let Some(bytes) = partial.reassembly.finish() else { return ReassemblyOutcome::Invalid("checksum") };
        match TransferPart::decode(&bytes) {
            Ok(mut part) if part.delta().owner == owner => {
                for (_, entry) in &mut part.delta_mut().entries {
                    *entry = entry.with_ttl_reduced_by(piece.age);
                }
                ReassemblyOutcome::Complete(Box::new(part))
            }
            Ok(_) | Err(_) => ReassemblyOutcome::Invalid("malformed"),
        }
    }

    /// Removes and returns the fetches that have stalled or have used up their retries.
    pub(crate) fn take_failed_fetches(&mut self, now: Moment) -> Vec<FetchId> {
        let mut failed = Vec::new();
        self.partial_deltas.retain(|&fetch, partial| {
            let is_exhausted = partial.retry_at <= now && partial.retry_count >= Self::MAX_RETRIES;
            let has_failed = is_exhausted || partial.stall_deadline <= now;
            failed.extend(has_failed.then_some(fetch));
            !has_failed
        });
        failed
    }

    /// Returns the requests that must be repeated at `now`, and schedules their next retries after at least
    /// `timeout`.
    pub(crate) fn poll_retries(&mut self, now: Moment, timeout: Duration) -> Vec<PieceRequest> {
        let mut requests = Vec::new();
        for partial in self.partial_deltas.values_mut().filter(|partial| partial.retry_at <= now) {
            partial.retry_count += 1;
            requests
                .push(partial.next_request(now + partial.pacing.retry_delay(timeout, partial.retry_count)));
        }
        requests
    }

    pub(crate) fn next_retry_at(&self) -> Option<Moment> {
        self.partial_deltas.values().map(|partial| partial.retry_at.min(partial.stall_deadline)).min()
    }
}

/// The sending side of transfers that split a large delta into datagram-sized pieces: a cache of encoded
/// deltas. It ensures that all pieces of a transfer come from the same bytes, even if the owner writes in the
/// meantime.
#[derive(Debug)]
pub(crate) struct EncodedDeltaCache(LruList<EncodedDelta>);

#[derive(Debug)]
struct EncodedDelta {
    digest_entry: DigestEntry,
    chunks: ChunkRequest,
    encoded_at: Moment,
    checksum: u32,
    encoded_bytes: Vec<u8>,
}

impl Default for EncodedDeltaCache {
    fn default() -> Self {
        Self(LruList::new(Self::MAX_CACHED_DELTAS, StateSize { keys: 0, bytes: Self::MAX_CACHED_BYTES }))
    }
}

impl EncodedDeltaCache {
    /// The maximum number of cached deltas. Fast peers ask for many between two requests of a slow one.
    const MAX_CACHED_DELTAS: usize = 512;
    /// The maximum total size of the cached deltas in bytes. The newest delta is kept regardless of its size.
    const MAX_CACHED_BYTES: usize = 16 << 20;
    /// The time after which an unused delta is evicted.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

    /// Returns the pieces that `request` asks for, each of at most `max_piece_len` bytes. Calls
    /// `build_part` if they are not cached.
    pub(crate) fn requested_pieces(
        &mut self,
        request: &FetchPieces,
        max_piece_len: usize,
        now: Moment,
        build_part: impl FnOnce() -> Option<TransferPart>,
    ) -> Vec<Piece> {
        self.expire(now);
        let digest_entry = request.digest_entry;
        let chunks = &request.transfer.chunks;
        let cached = self.0.take(|cached| cached.digest_entry == digest_entry && cached.chunks == *chunks);
        let encode = || {
            let encoded_bytes = build_part()?.encode();
            let checksum = crc32fast::hash(&encoded_bytes);
            Some(EncodedDelta {
                digest_entry,
                chunks: chunks.clone(),
                encoded_at: now,
                checksum,
                encoded_bytes,
            })
        };
        let Some(cached) = cached.or_else(encode) else { return Vec::new() };
        let pieces = cached.pieces(request, max_piece_len, now);
        let size = StateSize { keys: 0, bytes: cached.encoded_bytes.len() };
        self.0.insert(cached, size, now);
        pieces
    }

    pub(crate) fn expire(&mut self, now: Moment) {
        self.0.expire(now - Self::IDLE_TIMEOUT);
    }
}

impl EncodedDelta {
    fn pieces(&self, request: &FetchPieces, max_piece_len: usize, now: Moment) -> Vec<Piece> {
        let Ok(total) = u32::try_from(self.encoded_bytes.len()) else { return Vec::new() };
        let requested_bytes = self.encoded_bytes.get(request.offset as usize..).unwrap_or_default();
        let age = now.since(self.encoded_at);
        let build_piece = |(offset, bytes): (u32, &[u8])| Piece {
            digest_entry: self.digest_entry,
            total,
            checksum: self.checksum,
            age,
            offset,
            bytes: bytes.to_vec(),
        };
        (request.offset..total)
            .step_by(max_piece_len)
            .zip(requested_bytes.chunks(max_piece_len))
            .take(request.count.min(MAX_WINDOW) as usize)
            .map(build_piece)
            .collect()
    }
}
