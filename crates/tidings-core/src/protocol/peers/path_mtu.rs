//! How large the datagrams are that get through to a node. News that was lost for its size must not be sent again in
//! the same size.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Version;
use crate::wire::message::FetchPieces;
use crate::wire::size;

/// The sizes that are tried if larger datagrams are lost: what every network carries that IPv6 runs on, and the
/// smallest size allowed.
const FALLBACK_MTUS: [usize; 2] = [1_200, 512];
/// How often in a row the same news has to be lost before each of these sizes is tried.
const LOSSES_PER_FALLBACK: [u8; 2] = [2, 5];
/// How many nodes are remembered, and how long a path is taken for narrow.
const MAX_TRACKED_PATHS: usize = 1_024;
const REDUCED_MTU_LIFETIME: Duration = Duration::from_secs(600);
/// How many of the deltas that were sent are remembered.
const MAX_TRACKED_DELTAS: usize = 8;
/// Of how many owners the last request for pieces is remembered: as many as a node assembles at a time.
const MAX_TRACKED_PIECE_REQUESTS: usize = 4;

/// The paths to nodes that were lately told something.
#[derive(Debug, Default)]
pub(crate) struct PathMtus(BTreeMap<NodeId, PathState>);

#[derive(Debug, Default)]
struct PathState {
    /// What the node was last told: the owners, and the versions that the deltas built upon. Also when that was, and in
    /// how many bytes.
    last_sent_deltas: Vec<(NodeId, Version)>,
    last_sent_at: Moment,
    last_sent_len: usize,
    /// How often in a row the node still lacked that when it was next told something.
    consecutive_losses: u8,
    /// The size that gets through, if larger ones do not, and until when that is believed.
    reduced_mtu: Option<(usize, Moment)>,
    /// The node's last requests for pieces, oldest first.
    piece_requests: Vec<TrackedPieceRequest>,
}

/// A request for pieces, and how often in a row it was repeated.
#[derive(Debug)]
struct TrackedPieceRequest {
    digest_entry: DigestEntry,
    offset: u32,
    repeat_count: u8,
}

impl PathState {
    /// Lowers the size if datagrams of `len` bytes were lost `strikes` times in a row. Returns whether it did.
    fn reduce_mtu_if_lossy(&mut self, len: usize, strikes: u8, now: Moment) -> bool {
        let room = self.reduced_mtu.filter(|(_, until)| *until > now).map_or(usize::MAX, |(size, _)| size);
        let mut sizes = FALLBACK_MTUS.into_iter().zip(LOSSES_PER_FALLBACK);
        let Some((size, _)) = sizes.find(|&(size, enough)| size < len.min(room) && strikes >= enough) else {
            return false;
        };
        self.reduced_mtu = Some((size, now + REDUCED_MTU_LIFETIME));
        true
    }
}

impl PathMtus {
    /// How many bytes a datagram to `id` may have.
    pub(crate) fn max_datagram_size(&self, id: NodeId, now: Moment) -> usize {
        let narrow = self.0.get(&id).and_then(|path| path.reduced_mtu);
        narrow.filter(|(_, until)| *until > now).map_or(usize::MAX, |(size, _)| size)
    }

    /// `id` is told `deltas`. That counts only if it is at least `apart` from the last time. If the node still lacks
    /// what it was told then, it did not get that.
    pub(crate) fn on_deltas_sent(&mut self, id: NodeId, deltas: &[Delta], now: Moment, apart: Duration) {
        if deltas.is_empty() || self.0.len() >= MAX_TRACKED_PATHS && !self.0.contains_key(&id) {
            return;
        }
        let path = self.0.entry(id).or_default();
        if now.since(path.last_sent_at) < apart && !path.last_sent_deltas.is_empty() {
            return;
        }
        let told = || deltas.iter().map(|delta| (delta.owner, delta.base_version()));
        let is_lost = told().any(|one| path.last_sent_deltas.contains(&one));
        path.consecutive_losses = if is_lost { path.consecutive_losses.saturating_add(1) } else { 0 };
        if path.reduce_mtu_if_lossy(path.last_sent_len, path.consecutive_losses, now) {
            path.consecutive_losses = 0;
        }
        path.last_sent_deltas = told().take(MAX_TRACKED_DELTAS).collect();
        path.last_sent_len = size::MESSAGE_OVERHEAD + deltas.iter().map(size::delta_len).sum::<usize>();
        path.last_sent_at = now;
    }

    /// Records that `id` asks for pieces, which go in datagrams of `len` bytes. If it asks for the same offset again,
    /// the piece there was lost.
    pub(crate) fn on_piece_request(&mut self, id: NodeId, fetch: &FetchPieces, len: usize, now: Moment) {
        if self.0.len() >= MAX_TRACKED_PATHS && !self.0.contains_key(&id) {
            return;
        }
        let path = self.0.entry(id).or_default();
        let earlier =
            path.piece_requests.extract_if(.., |request| request.digest_entry.id == fetch.line.id).next();
        let same =
            earlier.filter(|request| (request.digest_entry, request.offset) == (fetch.line, fetch.offset));
        let mut repeats = same.map_or(0, |request| request.repeat_count.saturating_add(1));
        if path.reduce_mtu_if_lossy(len, repeats, now) {
            repeats = 0;
        }
        if path.piece_requests.len() == MAX_TRACKED_PIECE_REQUESTS {
            path.piece_requests.remove(0);
        }
        path.piece_requests.push(TrackedPieceRequest {
            digest_entry: fetch.line,
            offset: fetch.offset,
            repeat_count: repeats,
        });
    }

    /// The nodes that only smaller datagrams than `datagram` reach, and the size that does.
    pub(crate) fn reduced_mtus(&self, datagram: usize, now: Moment) -> impl Iterator<Item = (NodeId, usize)> {
        let narrow = move |(id, path): (&NodeId, &PathState)| {
            Some((*id, path.reduced_mtu.filter(|(_, until)| *until > now)?.0))
        };
        self.0.iter().filter_map(narrow).filter(move |(_, size)| *size < datagram)
    }

    /// `id` is not known any more.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.0.remove(&id);
    }
}
