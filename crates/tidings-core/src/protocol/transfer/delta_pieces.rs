//! Transfers a delta that is too large for one datagram as a series of UDP pieces. This is the fallback for
//! peers to which no TCP stream can be opened.
//!
//! The receiver drives the transfer with a [`DeltaReassembler`], which requests pieces in bursts and retries
//! lost ones. The sender serves them from an [`EncodedDeltaCache`].

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::transfer::scheduler::FetchId;
use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeName;
use crate::types::time::Moment;
use crate::wire;
use crate::wire::message::{FetchPieces, Piece};

/// The number of pieces (datagram-sized fragments of a large delta) requested at a time.
const PIECES_PER_REQUEST: u32 = 16;
/// The minimum length in bytes of every piece (fragment) of a large delta but the last. Even the smallest
/// allowed datagram has space for more.
const MIN_PIECE_LEN: usize = 256;
/// The time without progress after which a transfer is abandoned. The total time is unlimited, because links
/// can be slow.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum delay before pieces are requested again, unless the round-trip timeout is longer.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The receiving side of transfers that split a large delta into datagram-sized pieces. It reassembles one
/// delta, of at most `max_delta_len` bytes, for each of the scheduler's fetches.
#[derive(Debug)]
pub(crate) struct DeltaReassembler {
    partial_deltas: BTreeMap<FetchId, PartialDelta>,
    max_delta_len: usize,
}

/// A delta that is being fetched in pieces, and has not arrived completely.
#[derive(Debug)]
struct PartialDelta {
    digest_entry: DigestEntry,
    peer_address: SocketAddr,
    exchange_id: u32,
    /// The time at which the transfer is abandoned unless it makes progress first.
    stall_deadline: Moment,
    retry_at: Moment,
    retry_count: u32,
    /// The length and CRC-32 of the whole encoded delta. `None` until the first piece arrives.
    total_len_and_checksum: Option<(u32, u32)>,
    /// The prefix of the encoded delta that has arrived without a gap.
    contiguous_bytes: Vec<u8>,
    /// The pieces that arrived after a gap, by offset.
    out_of_order_pieces: BTreeMap<u32, Vec<u8>>,
    /// The number of new pieces still expected in response to the last request.
    pieces_outstanding: usize,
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
    /// The piece completed this delta.
    Complete(Box<Delta>),
    /// The delta is longer than this node accepts. Holds the sender's digest entry for the owner, and the
    /// owner's name if the delta includes it.
    TooLong(DigestEntry, Option<NodeName>),
    /// The pieces do not form a valid delta. Holds the label under which the drop is counted.
    Invalid(&'static str),
}

impl PartialDelta {
    fn next_request(&mut self, retry_at: Moment) -> PieceRequest {
        self.retry_at = retry_at;
        self.pieces_outstanding =
            (PIECES_PER_REQUEST as usize).saturating_sub(self.out_of_order_pieces.len()).max(1);
        let offset = u32::try_from(self.contiguous_bytes.len()).expect("a delta's total length is a u32");
        PieceRequest {
            peer_address: self.peer_address,
            exchange_id: self.exchange_id,
            message_body: FetchPieces { line: self.digest_entry, offset, count: PIECES_PER_REQUEST },
        }
    }

    /// Returns how long to wait after a repeated request. If some pieces have arrived and then no more, the
    /// link is probably congested, so the delay doubles with each retry. For a peer that never responded the
    /// delay stays at `timeout`, so that another peer can be tried soon.
    fn retry_delay(&self, timeout: Duration) -> Duration {
        let doublings = if self.total_len_and_checksum.is_some() { self.retry_count } else { 0 };
        (timeout * (1 << doublings)).min(MAX_BACKOFF).max(timeout)
    }

    /// Stores `piece`, and returns whether it was new and could be buffered. Pieces may arrive in any order,
    /// and may overlap if the sender has changed their size.
    fn insert_piece(&mut self, piece: &Piece, now: Moment) -> bool {
        let len_and_checksum = (piece.total, piece.checksum);
        if self.total_len_and_checksum.replace(len_and_checksum) != Some(len_and_checksum) {
            // The sender encoded a different delta, for example after another write, so the earlier pieces
            // are useless.
            self.contiguous_bytes.clear();
            self.out_of_order_pieces.clear();
        }
        let piece_start = piece.offset as usize;
        let assembled_len = self.contiguous_bytes.len();
        let has_capacity =
            piece_start <= assembled_len || self.out_of_order_pieces.len() < PIECES_PER_REQUEST as usize;
        if piece_start + piece.bytes.len() <= assembled_len
            || self.out_of_order_pieces.contains_key(&piece.offset)
            || !has_capacity
        {
            return false;
        }
        self.pieces_outstanding = self.pieces_outstanding.saturating_sub(1);
        self.out_of_order_pieces.insert(piece.offset, piece.bytes.clone());
        while let Some(first_piece) = self
            .out_of_order_pieces
            .first_entry()
            .filter(|first_piece| *first_piece.key() as usize <= self.contiguous_bytes.len())
        {
            let (offset, bytes) = first_piece.remove_entry();
            let overlap = self.contiguous_bytes.len() - offset as usize;
            self.contiguous_bytes.extend_from_slice(bytes.get(overlap..).unwrap_or_default());
            self.retry_count = 0;
            self.stall_deadline = now + STALL_TIMEOUT;
        }
        true
    }
}

impl DeltaReassembler {
    /// The maximum number of times in a row that a request is repeated without progress.
    const MAX_RETRIES: u32 = 8;

    pub(crate) fn new(max_delta_len: usize) -> Self {
        Self { partial_deltas: BTreeMap::new(), max_delta_len }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.partial_deltas.is_empty()
    }

    pub(crate) fn close(&mut self, fetch: FetchId) {
        self.partial_deltas.remove(&fetch);
    }

    /// Returns the fetch that requested `piece`, if there is one.
    pub(crate) fn find_fetch(&self, from: SocketAddr, exchange_id: u32, piece: &Piece) -> Option<FetchId> {
        self.partial_deltas.iter().find_map(|(&fetch, partial)| {
            let request = (partial.peer_address, partial.exchange_id, partial.digest_entry);
            (request == (from, exchange_id, piece.line)).then_some(fetch)
        })
    }

    /// Starts to fetch the delta that follows `digest_entry` from `peer_address`, and returns the first
    /// request to send.
    pub(crate) fn start_fetch(
        &mut self,
        fetch: FetchId,
        digest_entry: DigestEntry,
        peer_address: SocketAddr,
        exchange_id: u32,
        now: Moment,
        retry_at: Moment,
    ) -> PieceRequest {
        let mut partial = PartialDelta {
            digest_entry,
            peer_address,
            exchange_id,
            stall_deadline: now + STALL_TIMEOUT,
            retry_at,
            retry_count: 0,
            total_len_and_checksum: None,
            contiguous_bytes: Vec::new(),
            out_of_order_pieces: BTreeMap::new(),
            pieces_outstanding: 0,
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
        let owner = piece.line.id;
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
        if !partial.insert_piece(piece, now) {
            return ReassemblyOutcome::Ignored;
        }
        if partial.contiguous_bytes.len() < piece.total as usize {
            // On a slow link, the rest of the burst is still in transit, and an early retry would only add
            // congestion.
            partial.retry_at = now + timeout;
            return if partial.pieces_outstanding == 0 {
                ReassemblyOutcome::RequestMore(partial.next_request(now + timeout))
            } else {
                ReassemblyOutcome::Incomplete
            };
        }
        let Some(partial) = self.partial_deltas.remove(&fetch) else {
            return ReassemblyOutcome::Unsolicited;
        };
        if crc32fast::hash(&partial.contiguous_bytes) != piece.checksum {
            return ReassemblyOutcome::Invalid("checksum");
        }
        match wire::decode_delta(&partial.contiguous_bytes) {
            Ok(mut delta) if delta.owner == owner => {
                for (_, entry) in &mut delta.entries {
                    *entry = entry.with_ttl_reduced_by(piece.age);
                }
                ReassemblyOutcome::Complete(Box::new(delta))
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
            requests.push(partial.next_request(now + partial.retry_delay(timeout)));
        }
        requests
    }

    pub(crate) fn next_retry_at(&self) -> Option<Moment> {
        self.partial_deltas.values().map(|partial| partial.retry_at.min(partial.stall_deadline)).min()
    }
}

/// The sending side of transfers that split a large delta into datagram-sized pieces: a cache of encoded
/// deltas, newest first. It ensures that all pieces of a transfer come from the same bytes, even if the owner
/// writes in the meantime.
#[derive(Debug, Default)]
pub(crate) struct EncodedDeltaCache(VecDeque<EncodedDelta>);

#[derive(Debug)]
struct EncodedDelta {
    digest_entry: DigestEntry,
    encoded_at: Moment,
    last_used_at: Moment,
    checksum: u32,
    encoded_bytes: Vec<u8>,
}

impl EncodedDeltaCache {
    /// The maximum number of cached deltas.
    const MAX_CACHED_DELTAS: usize = 16;
    /// The maximum total size of the cached deltas in bytes. The newest delta is kept regardless of its size.
    const MAX_CACHED_BYTES: usize = 16 << 20;
    /// The time after which an unused delta is evicted.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

    /// Returns the pieces that `request` asks for, each of at most `max_piece_len` bytes. Calls `build_delta`
    /// if the delta is not cached.
    pub(crate) fn requested_pieces(
        &mut self,
        request: &FetchPieces,
        max_piece_len: usize,
        now: Moment,
        build_delta: impl FnOnce() -> Option<Delta>,
    ) -> Vec<Piece> {
        self.0.retain(|cached| now.since(cached.last_used_at) < Self::IDLE_TIMEOUT);
        if !self.0.iter().any(|cached| cached.digest_entry == request.line) {
            let Some(delta) = build_delta() else { return Vec::new() };
            let bytes = wire::encode_delta(&delta);
            let checksum = crc32fast::hash(&bytes);
            self.0.push_front(EncodedDelta {
                digest_entry: request.line,
                encoded_at: now,
                last_used_at: now,
                checksum,
                encoded_bytes: bytes,
            });
            self.evict_beyond_limits();
        }
        let Some(cached) = self.0.iter_mut().find(|cached| cached.digest_entry == request.line) else {
            return Vec::new();
        };
        cached.last_used_at = now;
        let Ok(total) = u32::try_from(cached.encoded_bytes.len()) else { return Vec::new() };
        let requested_bytes = cached.encoded_bytes.get(request.offset as usize..).unwrap_or_default();
        let chunks =
            requested_bytes.chunks(max_piece_len).take(request.count.min(PIECES_PER_REQUEST) as usize);
        let offsets =
            (0..).map(|index| request.offset + index * u32::try_from(max_piece_len).unwrap_or(u32::MAX));
        let build_piece = |(offset, bytes): (u32, &[u8])| {
            let digest_entry = cached.digest_entry;
            let checksum = cached.checksum;
            let age = now.since(cached.encoded_at);
            Piece { line: digest_entry, total, checksum, age, offset, bytes: bytes.to_vec() }
        };
        offsets.zip(chunks).map(build_piece).collect()
    }

    /// Evicts the oldest deltas until the cache is within its limits. The newest delta always stays.
    fn evict_beyond_limits(&mut self) {
        let mut total_bytes = 0;
        let mut kept_count = 0;
        for cached in self.0.iter().take(Self::MAX_CACHED_DELTAS) {
            total_bytes += cached.encoded_bytes.len();
            if kept_count > 0 && total_bytes > Self::MAX_CACHED_BYTES {
                break;
            }
            kept_count += 1;
        }
        self.0.truncate(kept_count);
    }
}
