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
const SIZES: [usize; 2] = [1_200, 512];
/// How often in a row the same news has to be lost before each of these sizes is tried.
const STRIKES: [u8; 2] = [2, 5];
/// How many nodes are remembered, and how long a path is taken for narrow.
const MOST: usize = 1_024;
const LASTS: Duration = Duration::from_secs(600);
/// How many of the deltas that were sent are remembered.
const TOLD: usize = 8;
/// Of how many owners the last request for pieces is remembered: as many as a node assembles at a time.
const REQUESTS: usize = 4;

/// The paths to nodes that were lately told something.
#[derive(Debug, Default)]
pub(crate) struct Paths(BTreeMap<NodeId, Path>);

#[derive(Debug, Default)]
struct Path {
    /// What the node was last told: the owners, and the versions that the deltas built upon. Also when that was, and in
    /// how many bytes.
    told: Vec<(NodeId, Version)>,
    at: Moment,
    len: usize,
    /// How often in a row the node still lacked that when it was next told something.
    strikes: u8,
    /// The size that gets through, if larger ones do not, and until when that is believed.
    narrow: Option<(usize, Moment)>,
    /// The node's last requests for pieces, oldest first.
    requests: Vec<PieceRequest>,
}

/// A request for pieces, and how often in a row it was repeated.
#[derive(Debug)]
struct PieceRequest {
    entry: DigestEntry,
    offset: u32,
    repeats: u8,
}

impl Path {
    /// Lowers the size if datagrams of `len` bytes were lost `strikes` times in a row. Returns whether it did.
    fn narrow_if_lost(&mut self, len: usize, strikes: u8, now: Moment) -> bool {
        let room = self.narrow.filter(|(_, until)| *until > now).map_or(usize::MAX, |(size, _)| size);
        let mut sizes = SIZES.into_iter().zip(STRIKES);
        let Some((size, _)) = sizes.find(|&(size, enough)| size < len.min(room) && strikes >= enough) else {
            return false;
        };
        self.narrow = Some((size, now + LASTS));
        true
    }
}

impl Paths {
    /// How many bytes a datagram to `id` may have.
    pub(crate) fn room(&self, id: NodeId, now: Moment) -> usize {
        let narrow = self.0.get(&id).and_then(|path| path.narrow);
        narrow.filter(|(_, until)| *until > now).map_or(usize::MAX, |(size, _)| size)
    }

    /// `id` is told `deltas`. That counts only if it is at least `apart` from the last time. If the node still lacks
    /// what it was told then, it did not get that.
    pub(crate) fn tell(&mut self, id: NodeId, deltas: &[Delta], now: Moment, apart: Duration) {
        if deltas.is_empty() || self.0.len() >= MOST && !self.0.contains_key(&id) {
            return;
        }
        let path = self.0.entry(id).or_default();
        if now.since(path.at) < apart && !path.told.is_empty() {
            return;
        }
        let told = || deltas.iter().map(|delta| (delta.owner, delta.after()));
        let is_lost = told().any(|one| path.told.contains(&one));
        path.strikes = if is_lost { path.strikes.saturating_add(1) } else { 0 };
        if path.narrow_if_lost(path.len, path.strikes, now) {
            path.strikes = 0;
        }
        path.told = told().take(TOLD).collect();
        path.len = size::GREETING + deltas.iter().map(size::delta).sum::<usize>();
        path.at = now;
    }

    /// Records that `id` asks for pieces, which go in datagrams of `len` bytes. If it asks for the same offset again,
    /// the piece there was lost.
    pub(crate) fn on_piece_request(&mut self, id: NodeId, fetch: &FetchPieces, len: usize, now: Moment) {
        if self.0.len() >= MOST && !self.0.contains_key(&id) {
            return;
        }
        let path = self.0.entry(id).or_default();
        let earlier = path.requests.extract_if(.., |request| request.entry.id == fetch.line.id).next();
        let same = earlier.filter(|request| (request.entry, request.offset) == (fetch.line, fetch.offset));
        let mut repeats = same.map_or(0, |request| request.repeats.saturating_add(1));
        if path.narrow_if_lost(len, repeats, now) {
            repeats = 0;
        }
        if path.requests.len() == REQUESTS {
            path.requests.remove(0);
        }
        path.requests.push(PieceRequest { entry: fetch.line, offset: fetch.offset, repeats });
    }

    /// The nodes that only smaller datagrams than `datagram` reach, and the size that does.
    pub(crate) fn narrow(&self, datagram: usize, now: Moment) -> impl Iterator<Item = (NodeId, usize)> {
        let narrow =
            move |(id, path): (&NodeId, &Path)| Some((*id, path.narrow.filter(|(_, until)| *until > now)?.0));
        self.0.iter().filter_map(narrow).filter(move |(_, size)| *size < datagram)
    }

    /// `id` is not known any more.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.0.remove(&id);
    }
}
