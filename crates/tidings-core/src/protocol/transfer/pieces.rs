//! State that fits no datagram, in pieces. This is for peers to which no stream works.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, NodeName};
use crate::types::time::Moment;
use crate::wire;
use crate::wire::message::{FetchPieces, Piece};

/// How many pieces are asked for at a time.
const PIECES_PER_REQUEST: u32 = 16;
/// Fewest bytes of a piece, unless it is the last one. Even the smallest datagram has room for more.
const MIN_PIECE_LEN: usize = 256;
/// How long an assembly may go without progress. There is no limit on its whole time, since links can be slow.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait before pieces are asked for again, unless a round trip takes longer.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Deltas that are being put together, by their owners.
///
/// Invariant: at most [`Self::MOST`], each of at most `longest` bytes.
#[derive(Debug)]
pub(crate) struct DeltaReassembler {
    by_owner: BTreeMap<NodeId, PartialDelta>,
    max_delta_len: usize,
}

/// A delta of which some pieces came in.
#[derive(Debug)]
struct PartialDelta {
    digest_entry: DigestEntry,
    peer_address: SocketAddr,
    exchange_id: u32,
    /// When the delta is given up, unless more of it arrives before that.
    stall_deadline: Moment,
    retry_at: Moment,
    retry_count: u32,
    /// The length and the checksum of the whole, once a piece came in.
    total_len_and_checksum: Option<(u32, u32)>,
    /// The bytes that came in without a gap, and the pieces that came in beyond one.
    contiguous_bytes: Vec<u8>,
    out_of_order_pieces: BTreeMap<u32, Vec<u8>>,
    /// How many more new pieces the last burst may bring.
    pieces_outstanding: usize,
}

/// A request for pieces, and where it goes.
pub(crate) struct PieceRequest {
    pub peer_address: SocketAddr,
    pub exchange_id: u32,
    pub fetch: FetchPieces,
}

/// What a piece led to.
pub(crate) enum ReassemblyOutcome {
    /// No request asked for it.
    Unsolicited,
    /// More pieces are to come.
    Incomplete,
    /// More pieces are to be asked for.
    RequestMore(PieceRequest),
    /// It was the last one. The delta is whole.
    Complete(Box<Delta>),
    /// The delta is longer than this node accepts. It would have led to this digest entry, of an owner with this name.
    TooLong(DigestEntry, Option<NodeName>),
    /// The bytes are no valid delta. This is the reason under which that is counted.
    Invalid(&'static str),
}

impl PartialDelta {
    fn next_request(&mut self, retry_at: Moment) -> PieceRequest {
        self.retry_at = retry_at;
        self.pieces_outstanding =
            (PIECES_PER_REQUEST as usize).saturating_sub(self.out_of_order_pieces.len()).max(1);
        let offset = u32::try_from(self.contiguous_bytes.len()).expect("no more than a whole");
        PieceRequest {
            peer_address: self.peer_address,
            exchange_id: self.exchange_id,
            fetch: FetchPieces { line: self.digest_entry, offset, count: PIECES_PER_REQUEST },
        }
    }

    /// How long to wait after a repeated request. Once pieces have arrived, silence suggests a congested link, so the
    /// wait doubles each time. A peer that never answered is given up quickly, so that another one can be asked.
    fn backoff(&self, timeout: Duration) -> Duration {
        let doublings = if self.total_len_and_checksum.is_some() { self.retry_count } else { 0 };
        (timeout * (1 << doublings)).min(MAX_BACKOFF).max(timeout)
    }

    /// Takes `piece`, and returns whether it is new. Pieces may come in any order, and may overlap if the sender has
    /// changed their size.
    fn insert_piece(&mut self, piece: &Piece, now: Moment) -> bool {
        let whole = (piece.total, piece.checksum);
        if self.total_len_and_checksum.replace(whole) != Some(whole) {
            // The owner wrote again, so that earlier pieces are of no use.
            self.contiguous_bytes.clear();
            self.out_of_order_pieces.clear();
        }
        let start = piece.offset as usize;
        let assembled = self.contiguous_bytes.len();
        let has_room = start <= assembled || self.out_of_order_pieces.len() < PIECES_PER_REQUEST as usize;
        if start + piece.bytes.len() <= assembled
            || self.out_of_order_pieces.contains_key(&piece.offset)
            || !has_room
        {
            return false;
        }
        self.pieces_outstanding = self.pieces_outstanding.saturating_sub(1);
        self.out_of_order_pieces.insert(piece.offset, piece.bytes.clone());
        while let Some(next) = self
            .out_of_order_pieces
            .first_entry()
            .filter(|next| *next.key() as usize <= self.contiguous_bytes.len())
        {
            let (offset, bytes) = next.remove_entry();
            let overlap = self.contiguous_bytes.len() - offset as usize;
            self.contiguous_bytes.extend_from_slice(bytes.get(overlap..).unwrap_or_default());
            self.retry_count = 0;
            self.stall_deadline = now + STALL_TIMEOUT;
        }
        true
    }
}

impl DeltaReassembler {
    const MAX_CONCURRENT_DELTAS: usize = 4;
    /// How often pieces are asked for again without an answer.
    const MAX_RETRIES: u32 = 8;

    pub(crate) fn new(longest: usize) -> Self {
        Self { by_owner: BTreeMap::new(), max_delta_len: longest }
    }

    pub(crate) fn is_fetching(&self, owner: NodeId) -> bool {
        self.by_owner.contains_key(&owner)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_owner.is_empty()
    }

    /// Begins to fetch the delta for a node at `line` from `to`, under `number`. `None` if enough is being fetched.
    pub(crate) fn start_fetch(
        &mut self,
        line: DigestEntry,
        to: SocketAddr,
        number: u32,
        now: Moment,
        retry_at: Moment,
    ) -> Option<PieceRequest> {
        if self.by_owner.len() >= Self::MAX_CONCURRENT_DELTAS || self.is_fetching(line.id) {
            return None;
        }
        let mut assembly = PartialDelta {
            digest_entry: line,
            peer_address: to,
            exchange_id: number,
            stall_deadline: now + STALL_TIMEOUT,
            retry_at,
            retry_count: 0,
            total_len_and_checksum: None,
            contiguous_bytes: Vec::new(),
            out_of_order_pieces: BTreeMap::new(),
            pieces_outstanding: 0,
        };
        let request = assembly.next_request(retry_at);
        self.by_owner.insert(line.id, assembly);
        Some(request)
    }

    /// Takes a piece that came from `from`, under `number`. The next piece is awaited for `timeout`.
    pub(crate) fn on_piece(
        &mut self,
        from: SocketAddr,
        number: u32,
        piece: &Piece,
        now: Moment,
        timeout: Duration,
    ) -> ReassemblyOutcome {
        let owner = piece.line.id;
        let asked = |assembly: &&mut PartialDelta| {
            (assembly.peer_address, assembly.exchange_id, assembly.digest_entry) == (from, number, piece.line)
        };
        let Some(assembly) = self.by_owner.get_mut(&owner).filter(asked) else {
            return ReassemblyOutcome::Unsolicited;
        };
        let is_last = piece.offset as usize + piece.bytes.len() == piece.total as usize;
        if piece.total as usize > self.max_delta_len {
            if piece.offset > 0 {
                return ReassemblyOutcome::Incomplete; // Only the first piece says whose delta this is.
            }
            self.by_owner.remove(&owner);
            return match wire::peek_delta_owner(&piece.bytes) {
                Ok((entry, name)) if entry.id == owner => ReassemblyOutcome::TooLong(entry, name),
                Ok(_) | Err(_) => ReassemblyOutcome::Invalid("too_large"),
            };
        }
        if piece.bytes.len() < MIN_PIECE_LEN && !is_last {
            self.by_owner.remove(&owner);
            return ReassemblyOutcome::Invalid("too_large");
        }
        if !assembly.insert_piece(piece, now) {
            return ReassemblyOutcome::Incomplete;
        }
        if assembly.contiguous_bytes.len() < piece.total as usize {
            // On a slow link, the rest of the burst is still on its way. Asking again would only fill the link.
            assembly.retry_at = now + timeout;
            return if assembly.pieces_outstanding == 0 {
                ReassemblyOutcome::RequestMore(assembly.next_request(now + timeout))
            } else {
                ReassemblyOutcome::Incomplete
            };
        }
        let Some(assembly) = self.by_owner.remove(&owner) else { return ReassemblyOutcome::Unsolicited };
        if crc32fast::hash(&assembly.contiguous_bytes) != piece.checksum {
            return ReassemblyOutcome::Invalid("checksum");
        }
        match wire::decode_delta(&assembly.contiguous_bytes) {
            Ok(mut delta) if delta.owner == owner => {
                delta.entries.iter_mut().for_each(|(_, entry)| *entry = entry.with_ttl_reduced_by(piece.age));
                ReassemblyOutcome::Complete(Box::new(delta))
            }
            Ok(_) | Err(_) => ReassemblyOutcome::Invalid("malformed"),
        }
    }

    /// The requests to repeat at `now`, each awaited for `timeout` or longer. A delta that was asked for too often is
    /// given up.
    pub(crate) fn poll_retries(&mut self, now: Moment, timeout: Duration) -> Vec<PieceRequest> {
        for assembly in self.by_owner.values_mut().filter(|assembly| assembly.retry_at <= now) {
            assembly.retry_count += 1;
        }
        self.by_owner
            .retain(|_, assembly| assembly.retry_count <= Self::MAX_RETRIES && assembly.stall_deadline > now);
        let due = self.by_owner.values_mut().filter(|assembly| assembly.retry_at <= now);
        due.map(|assembly| assembly.next_request(now + assembly.backoff(timeout))).collect()
    }

    pub(crate) fn next_retry_at(&self) -> Option<Moment> {
        self.by_owner.values().map(|assembly| assembly.retry_at.min(assembly.stall_deadline)).min()
    }
}

/// Deltas as bytes, kept while others ask for their pieces. All pieces have to be of the same bytes.
#[derive(Debug, Default)]
pub(crate) struct EncodedDeltaCache(VecDeque<EncodedDelta>);

#[derive(Debug)]
struct EncodedDelta {
    digest_entry: DigestEntry,
    encoded_at: Moment,
    last_used_at: Moment,
    checksum: u32,
    bytes: Vec<u8>,
}

impl EncodedDeltaCache {
    /// How many deltas are kept, how many bytes they have together, and for how long an unused one is kept. The newest
    /// is kept whatever its size.
    const MAX_CACHED_DELTAS: usize = 16;
    const MAX_CACHED_BYTES: usize = 16 << 20;
    const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

    /// The pieces that `fetch` asks for, of at most `room` bytes each. `cut` makes the delta, if it is not kept.
    pub(crate) fn requested_pieces(
        &mut self,
        fetch: &FetchPieces,
        room: usize,
        now: Moment,
        cut: impl FnOnce() -> Option<Delta>,
    ) -> Vec<Piece> {
        self.0.retain(|cut| now.since(cut.last_used_at) < Self::IDLE_TIMEOUT);
        if !self.0.iter().any(|cut| cut.digest_entry == fetch.line) {
            let Some(delta) = cut() else { return Vec::new() };
            let bytes = wire::encode_delta(&delta);
            let checksum = crc32fast::hash(&bytes);
            self.0.push_front(EncodedDelta {
                digest_entry: fetch.line,
                encoded_at: now,
                last_used_at: now,
                checksum,
                bytes,
            });
            let mut sum = 0;
            let most = |(place, cut): (usize, &EncodedDelta)| {
                sum += cut.bytes.len();
                place == 0 || (place < Self::MAX_CACHED_DELTAS && sum <= Self::MAX_CACHED_BYTES)
            };
            let kept = self.0.iter().enumerate().map(most).take_while(|kept| *kept).count();
            self.0.truncate(kept);
        }
        let Some(cut) = self.0.iter_mut().find(|cut| cut.digest_entry == fetch.line) else {
            return Vec::new();
        };
        cut.last_used_at = now;
        let Ok(total) = u32::try_from(cut.bytes.len()) else { return Vec::new() };
        let rest = cut.bytes.get(fetch.offset as usize..).unwrap_or_default();
        let parts = rest.chunks(room).take(fetch.count.min(PIECES_PER_REQUEST) as usize);
        let offsets = (0..).map(|part| fetch.offset + part * u32::try_from(room).unwrap_or(u32::MAX));
        let piece = |(offset, bytes): (u32, &[u8])| {
            let line = cut.digest_entry;
            let checksum = cut.checksum;
            let age = now.since(cut.encoded_at);
            Piece { line, total, checksum, age, offset, bytes: bytes.to_vec() }
        };
        offsets.zip(parts).map(piece).collect()
    }
}
