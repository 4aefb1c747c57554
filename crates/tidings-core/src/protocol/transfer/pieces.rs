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
const BURST: u32 = 16;
/// Fewest bytes of a piece, unless it is the last one. Even the smallest datagram has room for more.
const LEAST: usize = 256;
/// How long an assembly may go without progress. There is no limit on its whole time, since links can be slow.
const STALL: Duration = Duration::from_secs(10);
/// The longest wait before pieces are asked for again, unless a round trip takes longer.
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);

/// Deltas that are being put together, by their owners.
///
/// Invariant: at most [`Self::MOST`], each of at most `longest` bytes.
#[derive(Debug)]
pub(crate) struct Assemblies {
    parts: BTreeMap<NodeId, Assembly>,
    longest: usize,
}

/// A delta of which some pieces came in.
#[derive(Debug)]
struct Assembly {
    line: DigestEntry,
    to: SocketAddr,
    number: u32,
    /// When the delta is given up, unless more of it arrives before that.
    ends: Moment,
    retry_at: Moment,
    tries: u32,
    /// The length and the checksum of the whole, once a piece came in.
    whole: Option<(u32, u32)>,
    /// The bytes that came in without a gap, and the pieces that came in beyond one.
    bytes: Vec<u8>,
    ahead: BTreeMap<u32, Vec<u8>>,
    /// How many more new pieces the last burst may bring.
    awaited: usize,
}

/// A request for pieces, and where it goes.
pub(crate) struct Request {
    pub to: SocketAddr,
    pub number: u32,
    pub fetch: FetchPieces,
}

/// What a piece led to.
pub(crate) enum Put {
    /// No request asked for it.
    Unasked,
    /// More pieces are to come.
    Wait,
    /// More pieces are to be asked for.
    Ask(Request),
    /// It was the last one. The delta is whole.
    Whole(Box<Delta>),
    /// The delta is longer than this node accepts. It would have led to this digest entry, of an owner with this name.
    TooLong(DigestEntry, Option<NodeName>),
    /// The bytes are no valid delta. This is the reason under which that is counted.
    Bad(&'static str),
}

impl Assembly {
    fn request(&mut self, retry_at: Moment) -> Request {
        self.retry_at = retry_at;
        self.awaited = (BURST as usize).saturating_sub(self.ahead.len()).max(1);
        let offset = u32::try_from(self.bytes.len()).expect("no more than a whole");
        Request {
            to: self.to,
            number: self.number,
            fetch: FetchPieces { line: self.line, offset, count: BURST },
        }
    }

    /// How long to wait after a repeated request. Once pieces have arrived, silence suggests a congested link, so the
    /// wait doubles each time. A peer that never answered is given up quickly, so that another one can be asked.
    fn backoff(&self, timeout: Duration) -> Duration {
        let doublings = if self.whole.is_some() { self.tries } else { 0 };
        (timeout * (1 << doublings)).min(LONGEST_BACKOFF).max(timeout)
    }

    /// Takes `piece`, and returns whether it is new. Pieces may come in any order, and may overlap if the sender has
    /// changed their size.
    fn take(&mut self, piece: &Piece, now: Moment) -> bool {
        let whole = (piece.total, piece.checksum);
        if self.whole.replace(whole) != Some(whole) {
            // The owner wrote again, so that earlier pieces are of no use.
            self.bytes.clear();
            self.ahead.clear();
        }
        let start = piece.offset as usize;
        let assembled = self.bytes.len();
        let has_room = start <= assembled || self.ahead.len() < BURST as usize;
        if start + piece.bytes.len() <= assembled || self.ahead.contains_key(&piece.offset) || !has_room {
            return false;
        }
        self.awaited = self.awaited.saturating_sub(1);
        self.ahead.insert(piece.offset, piece.bytes.clone());
        while let Some(next) =
            self.ahead.first_entry().filter(|next| *next.key() as usize <= self.bytes.len())
        {
            let (offset, bytes) = next.remove_entry();
            let overlap = self.bytes.len() - offset as usize;
            self.bytes.extend_from_slice(bytes.get(overlap..).unwrap_or_default());
            self.tries = 0;
            self.ends = now + STALL;
        }
        true
    }
}

impl Assemblies {
    const MOST: usize = 4;
    /// How often pieces are asked for again without an answer.
    const TRIES: u32 = 8;

    pub(crate) fn new(longest: usize) -> Self {
        Self { parts: BTreeMap::new(), longest }
    }

    pub(crate) fn is_fetching(&self, owner: NodeId) -> bool {
        self.parts.contains_key(&owner)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Begins to fetch the delta for a node at `line` from `to`, under `number`. `None` if enough is being fetched.
    pub(crate) fn begin(
        &mut self,
        line: DigestEntry,
        to: SocketAddr,
        number: u32,
        now: Moment,
        retry_at: Moment,
    ) -> Option<Request> {
        if self.parts.len() >= Self::MOST || self.is_fetching(line.id) {
            return None;
        }
        let mut assembly = Assembly {
            line,
            to,
            number,
            ends: now + STALL,
            retry_at,
            tries: 0,
            whole: None,
            bytes: Vec::new(),
            ahead: BTreeMap::new(),
            awaited: 0,
        };
        let request = assembly.request(retry_at);
        self.parts.insert(line.id, assembly);
        Some(request)
    }

    /// Takes a piece that came from `from`, under `number`. The next piece is awaited for `timeout`.
    pub(crate) fn put(
        &mut self,
        from: SocketAddr,
        number: u32,
        piece: &Piece,
        now: Moment,
        timeout: Duration,
    ) -> Put {
        let owner = piece.line.id;
        let asked = |assembly: &&mut Assembly| {
            (assembly.to, assembly.number, assembly.line) == (from, number, piece.line)
        };
        let Some(assembly) = self.parts.get_mut(&owner).filter(asked) else { return Put::Unasked };
        let is_last = piece.offset as usize + piece.bytes.len() == piece.total as usize;
        if piece.total as usize > self.longest {
            if piece.offset > 0 {
                return Put::Wait; // Only the first piece says whose delta this is.
            }
            self.parts.remove(&owner);
            return match wire::read_delta_owner(&piece.bytes) {
                Ok((entry, name)) if entry.id == owner => Put::TooLong(entry, name),
                Ok(_) | Err(_) => Put::Bad("too_large"),
            };
        }
        if piece.bytes.len() < LEAST && !is_last {
            self.parts.remove(&owner);
            return Put::Bad("too_large");
        }
        if !assembly.take(piece, now) {
            return Put::Wait;
        }
        if assembly.bytes.len() < piece.total as usize {
            // On a slow link, the rest of the burst is still on its way. Asking again would only fill the link.
            assembly.retry_at = now + timeout;
            return if assembly.awaited == 0 { Put::Ask(assembly.request(now + timeout)) } else { Put::Wait };
        }
        let Some(assembly) = self.parts.remove(&owner) else { return Put::Unasked };
        if crc32fast::hash(&assembly.bytes) != piece.checksum {
            return Put::Bad("checksum");
        }
        match wire::read_one_delta(&assembly.bytes) {
            Ok(mut delta) if delta.owner == owner => {
                delta.entries.iter_mut().for_each(|(_, entry)| *entry = entry.aged(piece.age));
                Put::Whole(Box::new(delta))
            }
            Ok(_) | Err(_) => Put::Bad("malformed"),
        }
    }

    /// The requests to repeat at `now`, each awaited for `timeout` or longer. A delta that was asked for too often is
    /// given up.
    pub(crate) fn retry(&mut self, now: Moment, timeout: Duration) -> Vec<Request> {
        for assembly in self.parts.values_mut().filter(|assembly| assembly.retry_at <= now) {
            assembly.tries += 1;
        }
        self.parts.retain(|_, assembly| assembly.tries <= Self::TRIES && assembly.ends > now);
        let due = self.parts.values_mut().filter(|assembly| assembly.retry_at <= now);
        due.map(|assembly| assembly.request(now + assembly.backoff(timeout))).collect()
    }

    pub(crate) fn next_retry(&self) -> Option<Moment> {
        self.parts.values().map(|assembly| assembly.retry_at.min(assembly.ends)).min()
    }
}

/// Deltas as bytes, kept while others ask for their pieces. All pieces have to be of the same bytes.
#[derive(Debug, Default)]
pub(crate) struct Cuts(VecDeque<Cut>);

#[derive(Debug)]
struct Cut {
    line: DigestEntry,
    made: Moment,
    used: Moment,
    checksum: u32,
    bytes: Vec<u8>,
}

impl Cuts {
    /// How many deltas are kept, how many bytes they have together, and for how long an unused one is kept. The newest
    /// is kept whatever its size.
    const MOST: usize = 16;
    const MOST_BYTES: usize = 16 << 20;
    const KEPT: Duration = Duration::from_secs(10);

    /// The pieces that `fetch` asks for, of at most `room` bytes each. `cut` makes the delta, if it is not kept.
    pub(crate) fn pieces(
        &mut self,
        fetch: &FetchPieces,
        room: usize,
        now: Moment,
        cut: impl FnOnce() -> Option<Delta>,
    ) -> Vec<Piece> {
        self.0.retain(|cut| now.since(cut.used) < Self::KEPT);
        if !self.0.iter().any(|cut| cut.line == fetch.line) {
            let Some(delta) = cut() else { return Vec::new() };
            let bytes = wire::write_one_delta(&delta);
            let checksum = crc32fast::hash(&bytes);
            self.0.push_front(Cut { line: fetch.line, made: now, used: now, checksum, bytes });
            let mut sum = 0;
            let most = |(place, cut): (usize, &Cut)| {
                sum += cut.bytes.len();
                place == 0 || (place < Self::MOST && sum <= Self::MOST_BYTES)
            };
            let kept = self.0.iter().enumerate().map(most).take_while(|kept| *kept).count();
            self.0.truncate(kept);
        }
        let Some(cut) = self.0.iter_mut().find(|cut| cut.line == fetch.line) else { return Vec::new() };
        cut.used = now;
        let Ok(total) = u32::try_from(cut.bytes.len()) else { return Vec::new() };
        let rest = cut.bytes.get(fetch.offset as usize..).unwrap_or_default();
        let parts = rest.chunks(room).take(fetch.count.min(BURST) as usize);
        let offsets = (0..).map(|part| fetch.offset + part * u32::try_from(room).unwrap_or(u32::MAX));
        let piece = |(offset, bytes): (u32, &[u8])| {
            let line = cut.line;
            let checksum = cut.checksum;
            let age = now.since(cut.made);
            Piece { line, total, checksum, age, offset, bytes: bytes.to_vec() }
        };
        offsets.zip(parts).map(piece).collect()
    }
}
