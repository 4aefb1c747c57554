//! The streams of a node: those on which it fetches, those on which it serves, and addresses where none works.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::transfer::backlog::DeltaBacklog;
use crate::protocol::transfer::pieces::{DeltaReassembler, EncodedDeltaCache};
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::transport::{StreamEnd, StreamId};

/// All open streams, and what replaces them where none works.
///
/// Invariant: there are at most [`Self::MAX_OUTBOUND_STREAMS`] and [`Self::MAX_INBOUND_STREAMS`] of them.
#[derive(Debug)]
pub(crate) struct Streams {
    last_stream_id: u64,
    pub(crate) outbound: BTreeMap<StreamId, OutboundStream>,
    pub(crate) inbound: BTreeMap<StreamId, InboundStream>,
    failures_by_address: BTreeMap<SocketAddr, StreamFailures>,
    /// What was fetched in vain, until when it is not fetched again, and how long that wait is.
    fetch_backoffs: BTreeMap<(NodeId, FetchScope), (Moment, Duration)>,
    pub(crate) reassembler: DeltaReassembler,
    pub(crate) encoded_deltas: EncodedDeltaCache,
    block_duration: Duration,
}

/// A stream that this node opened.
#[derive(Debug)]
pub(crate) struct OutboundStream {
    pub peer_address: SocketAddr,
    pub peer_id: NodeId,
    /// The owners that it was opened for, and whether it was opened for all others, too.
    pub requested_owners: BTreeSet<NodeId>,
    pub is_full_fetch: bool,
    /// The owners of which news came.
    pub updated_owners: BTreeSet<NodeId>,
    pub bytes_received: usize,
    /// The deltas of an owner that do not fit one by one.
    pub backlog: Option<DeltaBacklog>,
    opened_at: Moment,
    /// When the last whole message arrived, or the stream was opened.
    last_message_at: Moment,
    /// When it counts as stalled, unless more bytes arrive before that.
    deadline: Moment,
}

/// What a fetch is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FetchScope {
    /// The state of one owner.
    Owner,
    /// Everything that a node knows.
    Everything,
}

/// A stream that another node opened.
#[derive(Debug)]
pub(crate) struct InboundStream {
    /// What the other node lacks, as its digest entries. `None` until it asked.
    pub peer_lacks: Option<VecDeque<DigestEntry>>,
    /// When the first answer was sent on it.
    pub first_response_at: Option<Moment>,
    /// When it is closed. Each answer adds the time that it takes on the slowest link.
    deadline: Moment,
}

/// An address to which streams failed.
#[derive(Debug)]
struct StreamFailures {
    blocked_until: Moment,
    failure_score: u32,
    last_failure: StreamEnd,
}

/// How long a stream may be silent.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, a stream ends with the next whole message. The rest is fetched anew, perhaps from a faster node.
const MAX_STREAM_DURATION: Duration = Duration::from_secs(60);
/// The slowest reader that is served, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 1 << 10;

impl OutboundStream {
    /// Records that a whole message arrived. Returns how long it was on its way, if that is too long to ignore.
    pub(crate) fn on_message(&mut self, now: Moment) -> Option<Duration> {
        self.deadline = now + STALL_TIMEOUT;
        Some(now.since(std::mem::replace(&mut self.last_message_at, now)))
            .filter(|delay| *delay > STALL_TIMEOUT)
    }

    /// Whether the stream has had its share of time or bytes. A backlog gets the time that it needs.
    pub(crate) fn is_budget_exhausted(&self, now: Moment) -> bool {
        self.bytes_received > Streams::MAX_BYTES_PER_STREAM
            || self.backlog.is_none() && now.since(self.opened_at) >= MAX_STREAM_DURATION
    }
}

impl InboundStream {
    /// Records that an answer of `len` bytes is being sent.
    pub(crate) fn on_response_sent(&mut self, len: usize, now: Moment) {
        if self.first_response_at.is_none() {
            self.first_response_at = Some(now);
            self.deadline = now + MAX_STREAM_DURATION;
        }
        self.deadline = self.deadline + Duration::from_millis(len as u64 * 1_000 / MIN_BYTES_PER_SECOND);
    }
}

impl Streams {
    /// How many streams a node opens at a time, and how many it lets others open.
    const MAX_OUTBOUND_STREAMS: usize = 4;
    const MAX_INBOUND_STREAMS: usize = 16;
    /// How many bytes one stream brings at most: what is left is fetched by the next one.
    pub(crate) const MAX_BYTES_PER_STREAM: usize = 64 << 20;
    /// How many addresses to which streams failed are kept.
    const MAX_BLOCKED_ADDRESSES: usize = 1_024;
    /// After how many broken streams no stream is tried at an address.
    const FAILURE_SCORE_TO_BLOCK: u32 = 3;

    pub(crate) fn new(config: &Config) -> Self {
        Self {
            last_stream_id: 0,
            outbound: BTreeMap::new(),
            inbound: BTreeMap::new(),
            failures_by_address: BTreeMap::new(),
            fetch_backoffs: BTreeMap::new(),
            reassembler: DeltaReassembler::new(config.max_stream_message_len()),
            encoded_deltas: EncodedDeltaCache::default(),
            block_duration: 30 * config.interval,
        }
    }

    /// Notes a stream to be opened to `with` at `to`. `None` if there are enough.
    pub(crate) fn open(
        &mut self,
        to: SocketAddr,
        with: NodeId,
        owners: BTreeSet<NodeId>,
        has_much: bool,
        now: Moment,
    ) -> Option<StreamId> {
        if self.outbound.len() >= Self::MAX_OUTBOUND_STREAMS {
            return None;
        }
        let id = self.allocate_stream_id();
        let fetching = OutboundStream {
            peer_address: to,
            peer_id: with,
            requested_owners: owners,
            is_full_fetch: has_much,
            updated_owners: BTreeSet::new(),
            bytes_received: 0,
            backlog: None,
            opened_at: now,
            last_message_at: now,
            deadline: now + STALL_TIMEOUT,
        };
        self.outbound.insert(id, fetching);
        Some(id)
    }

    /// Notes a stream that another node opened. `None` if there are enough.
    pub(crate) fn accept(&mut self, now: Moment) -> Option<StreamId> {
        if self.inbound.len() >= Self::MAX_INBOUND_STREAMS {
            return None;
        }
        let id = self.allocate_stream_id();
        self.inbound.insert(
            id,
            InboundStream { peer_lacks: None, first_response_at: None, deadline: now + STALL_TIMEOUT },
        );
        Some(id)
    }

    fn allocate_stream_id(&mut self) -> StreamId {
        self.last_stream_id += 1;
        StreamId(self.last_stream_id)
    }

    /// Bytes went over `stream`. If this node opened it, it has not stalled.
    pub(crate) fn record_progress(&mut self, stream: StreamId, now: Moment) {
        if let Some(fetching) = self.outbound.get_mut(&stream) {
            fetching.deadline = now + STALL_TIMEOUT;
        }
    }

    /// Fetching `what` brought nothing, or what is refused here. It is not tried for a while, which is longer each
    /// time.
    pub(crate) fn back_off_fetch(&mut self, what: (NodeId, FetchScope), now: Moment) {
        const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
        const MAX_BACKOFF: Duration = Duration::from_secs(600);
        if self.fetch_backoffs.len() >= Self::MAX_BLOCKED_ADDRESSES
            && !self.fetch_backoffs.contains_key(&what)
        {
            self.fetch_backoffs.pop_first();
        }
        if self.is_fetch_backed_off(what, now) {
            return; // Several were under way at once.
        }
        let wait =
            self.fetch_backoffs.get(&what).map_or(INITIAL_BACKOFF, |(_, wait)| (2 * *wait).min(MAX_BACKOFF));
        self.fetch_backoffs.insert(what, (now + wait, wait));
    }

    /// News of `owner` came, so that it is worth a try again.
    pub(crate) fn on_owner_updated(&mut self, owner: NodeId) {
        if !self.fetch_backoffs.is_empty() {
            self.fetch_backoffs.remove(&(owner, FetchScope::Owner));
            self.fetch_backoffs.remove(&(owner, FetchScope::Everything));
        }
        // The news that a stream was opened for may come another way first.
        for fetching in
            self.outbound.values_mut().filter(|fetching| fetching.requested_owners.contains(&owner))
        {
            fetching.updated_owners.insert(owner);
        }
    }

    /// Whether `what` is not to be fetched for now.
    pub(crate) fn is_fetch_backed_off(&self, what: (NodeId, FetchScope), now: Moment) -> bool {
        self.fetch_backoffs.get(&what).is_some_and(|(until, _)| *until > now)
    }

    /// Whether `owner` is being fetched by itself, by stream or in pieces.
    pub(crate) fn is_fetching(&self, owner: NodeId) -> bool {
        self.reassembler.is_fetching(owner)
            || self.outbound.values().any(|fetching| fetching.requested_owners.contains(&owner))
    }

    /// Whether nothing is being fetched, by stream or in pieces.
    pub(crate) fn is_idle(&self) -> bool {
        self.outbound.is_empty() && self.reassembler.is_empty()
    }

    /// Whether everything is being fetched.
    pub(crate) fn has_full_fetch(&self) -> bool {
        self.outbound.values().any(|fetching| fetching.is_full_fetch)
    }

    /// The streams whose time has run out by `now`.
    pub(crate) fn timed_out_streams(&self, now: Moment) -> Vec<StreamId> {
        let fetching = self.outbound.iter().map(|(&id, fetching)| (id, fetching.deadline));
        let serving = self.inbound.iter().map(|(&id, serving)| (id, serving.deadline));
        fetching.chain(serving).filter(|(_, deadline)| *deadline <= now).map(|(id, _)| id).collect()
    }

    /// When the next one runs out of time, or something is to be asked for again.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        let fetching = self.outbound.values().map(|fetching| fetching.deadline);
        let serving = self.inbound.values().map(|serving| serving.deadline);
        fetching.chain(serving).chain(self.reassembler.next_retry_at()).min()
    }

    /// A stream to `address` failed. Returns whether no stream is tried there for a while.
    pub(crate) fn record_failure(&mut self, address: SocketAddr, end: StreamEnd, now: Moment) -> bool {
        let until = now + self.block_duration;
        self.failures_by_address.retain(|_, blocked| blocked.blocked_until > now);
        if self.failures_by_address.len() >= Self::MAX_BLOCKED_ADDRESSES
            && !self.failures_by_address.contains_key(&address)
        {
            self.failures_by_address.pop_first();
        }
        let blocked = self.failures_by_address.entry(address).or_insert(StreamFailures {
            blocked_until: until,
            failure_score: 0,
            last_failure: end,
        });
        blocked.blocked_until = until;
        blocked.last_failure = end;
        blocked.failure_score += match end {
            StreamEnd::Refused | StreamEnd::Stalled => Self::FAILURE_SCORE_TO_BLOCK,
            StreamEnd::Broken => 1,
        };
        blocked.failure_score >= Self::FAILURE_SCORE_TO_BLOCK
    }

    /// A stream to `address` brought what it was opened for.
    pub(crate) fn record_success(&mut self, address: SocketAddr) {
        self.failures_by_address.remove(&address);
    }

    /// Whether no stream is tried at `address`.
    pub(crate) fn is_blocked(&self, address: SocketAddr, now: Moment) -> bool {
        self.failures_by_address.get(&address).is_some_and(|blocked| {
            blocked.blocked_until > now && blocked.failure_score >= Self::FAILURE_SCORE_TO_BLOCK
        })
    }

    /// The addresses where no stream works, and why. An address where streams stall stays in the list while the next
    /// stream is tried there, since that takes a while to fail.
    pub(crate) fn blocked_addresses(&self, now: Moment) -> impl Iterator<Item = (SocketAddr, StreamEnd)> {
        let is_listed = move |blocked: &StreamFailures| {
            let retry =
                if blocked.last_failure == StreamEnd::Stalled { 2 * STALL_TIMEOUT } else { Duration::ZERO };
            blocked.failure_score >= Self::FAILURE_SCORE_TO_BLOCK && blocked.blocked_until + retry > now
        };
        let blocked = self.failures_by_address.iter().filter(move |(_, blocked)| is_listed(blocked));
        blocked.map(|(&address, blocked)| (address, blocked.last_failure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// T3: if several streams at once bring nothing, that counts as one try.
    #[test]
    fn what_is_fetched_in_vain_is_left_alone_for_ten_seconds_and_then_for_twenty() {
        let at = |seconds: i64| Moment::from_micros(seconds * 1_000_000);
        let mut streams = Streams::new(&Config::new("test"));
        let what = (NodeId(1), FetchScope::Owner);
        for _ in 0..4 {
            streams.back_off_fetch(what, at(0));
        }
        assert!(streams.is_fetch_backed_off(what, at(9)) && !streams.is_fetch_backed_off(what, at(10)));
        streams.back_off_fetch(what, at(10));
        assert!(streams.is_fetch_backed_off(what, at(29)) && !streams.is_fetch_backed_off(what, at(30)));
        streams.back_off_fetch(what, at(30));
        streams.on_owner_updated(NodeId(1));
        assert!(!streams.is_fetch_backed_off(what, at(31)), "news of it came");
    }
}
