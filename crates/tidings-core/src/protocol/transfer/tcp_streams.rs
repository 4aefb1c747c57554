//! The bookkeeping for TCP streams, which carry state that is too large for datagrams.
//!
//! A node fetches on outbound streams and serves on inbound ones. This module enforces their limits and
//! deadlines, blocks addresses at which streams fail, and backs off fetches that bring nothing. The driver
//! does the actual I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::lifecycle::join_progress::InitialSyncPeer;
use crate::protocol::transfer::delta_pieces::{DeltaReassembler, EncodedDeltaCache};
use crate::protocol::transfer::held_deltas::HeldDeltas;
use crate::protocol::transfer::over_limit_deltas::OverLimitDeltas;
use crate::protocol::transfer::pinned_replicas::PinnedReplicas;
use crate::protocol::transfer::scheduler::{PlannedFetch, Subject};
use crate::protocol::transfer::shadows::Shadows;
use crate::protocol::transfer::uploads::Uploads;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::time::Moment;
use crate::wire::transfer_section::{TransferPart, TransferRequest, TransferSection};
use crate::wire::transport::{StreamEnd, StreamId};

/// The open streams of a node, their failure history, and the UDP transfers (deltas split into datagram-sized
/// pieces) that replace streams where those fail.
///
/// Invariant: at most [`Self::MAX_INBOUND_STREAMS`] inbound streams are open. The scheduler limits the
/// outbound ones.
#[derive(Debug)]
pub(crate) struct Streams {
    last_stream_id: u64,
    pub(crate) outbound: BTreeMap<StreamId, OutboundStream>,
    pub(crate) inbound: BTreeMap<StreamId, InboundStream>,
    failures_by_address: BTreeMap<SocketAddr, StreamFailures>,
    /// The addresses at which streams probably stall, and until when pieces are preferred there.
    silent_addresses: BTreeMap<SocketAddr, Moment>,
    /// The fetches that brought nothing usable and must not be repeated yet. Each value holds when the
    /// backoff ends and how long it is.
    fetch_backoffs: BTreeMap<(NodeId, FetchScope), (Moment, Duration)>,
    pub(crate) reassembler: DeltaReassembler,
    pub(crate) encoded_deltas: EncodedDeltaCache,
    pub(crate) held_deltas: HeldDeltas,
    pub(crate) shadows: Shadows,
    pub(crate) pinned_replicas: PinnedReplicas,
    pub(crate) uploads: Uploads,
    address_block_duration: Duration,
}

/// A stream that this node opened to fetch state from a peer.
#[derive(Debug)]
pub(crate) struct OutboundStream {
    pub fetch: PlannedFetch,
    /// The incarnation of the peer, if its complete response is enough for this node to join.
    pub sync_peer: Option<InitialSyncPeer>,
    /// Whether the stream was opened for one owner that had already been rejected as too large.
    pub is_refetch: bool,
    /// The owners for which updates have arrived since the stream was opened.
    pub updated_owners: BTreeSet<NodeId>,
    /// The total length of the complete messages that have arrived.
    message_bytes: usize,
    /// The number of bytes that have arrived, including those of an incomplete message.
    received_bytes: usize,
    /// The merged deltas of an owner that exceed the limits if applied one by one. `None` if no delta is held
    /// back.
    pub over_limit_deltas: Option<OverLimitDeltas>,
    /// Whether the last frame added a chunk to a shadow replica, so that the peer has pinned the rest.
    pub is_filling_shadow: bool,
    pub opened_at: Moment,
    /// The time at which the last complete message arrived or, before the first one, at which the stream was
    /// opened.
    last_message_at: Moment,
    /// The time at which the stream counts as stalled, unless more bytes arrive first.
    stall_deadline: Moment,
}

/// The amount of state that a fetch requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FetchScope {
    /// The state of one owner.
    SingleOwner,
    /// The state of all owners that one peer knows.
    AllOwners,
}

/// A stream that a peer opened to fetch state from this node.
#[derive(Debug)]
pub(crate) struct InboundStream {
    /// `None` until the peer's request arrives.
    pub response: Option<PendingResponse>,
    /// The time at which the first response was sent. `None` before that.
    pub first_response_at: Option<Moment>,
    /// The time at which the stream is closed. Each response extends this by its transfer time at
    /// [`MIN_BYTES_PER_SECOND`].
    close_deadline: Moment,
}

/// What remains to be sent in response to a FETCH.
#[derive(Debug)]
pub(crate) struct PendingResponse {
    pub peer: NodeId,
    /// The peer's digest entries for the owners that still have to be sent.
    pub peer_lacks: VecDeque<DigestEntry>,
    pub request: TransferRequest,
    /// Whether both nodes allow the frames to be compressed.
    pub is_compressed: bool,
    /// The section for the last frame, if an owner was left out because the peer has to wait for it.
    pub wait: Option<TransferSection>,
}

impl PendingResponse {
    /// Records that `part` is being sent after `peer_entry`, and queues what the peer will still lack.
    pub(crate) fn advance(&mut self, cluster: &Cluster, peer_entry: DigestEntry, part: &TransferPart) {
        let cursors = &mut self.request.chunks.cursors;
        cursors.retain(|cursor| cursor.owner != peer_entry.id);
        cursors.extend(part.end());
        let delta = part.delta();
        if part.end().is_some() {
            self.peer_lacks.push_front(peer_entry);
        } else if delta.through < delta.max {
            self.peer_lacks.push_front(delta.digest_entry());
        } else if cluster.compare_digest_entry(&delta.digest_entry()).is_gt() {
            // The owner has written since its replica was pinned, and must not keep the others waiting.
            self.peer_lacks.push_back(delta.digest_entry());
        }
    }
}

/// The recent failures of streams to one address.
#[derive(Debug)]
struct StreamFailures {
    blocked_until: Moment,
    failure_score: u32,
    last_failure: StreamEnd,
}

/// The number of bytes of an incomplete message that count as progress.
const MIN_PROGRESS_BYTES: usize = 4 << 10;
/// The time without progress after which a stream counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which an outbound stream is closed at the next message boundary. The rest is fetched on a
/// new stream, which limits how long heartbeats and expiring values can age in socket buffers.
const MAX_STREAM_DURATION: Duration = Duration::from_secs(60);
/// The lowest read rate at which a peer is still served, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 1 << 10;

impl OutboundStream {
    /// Records that `len` bytes have arrived.
    pub(crate) fn on_bytes(&mut self, len: usize, now: Moment) {
        let received_bytes = self.received_bytes.saturating_add(len);
        if received_bytes / MIN_PROGRESS_BYTES > self.received_bytes / MIN_PROGRESS_BYTES {
            self.stall_deadline = now + STALL_TIMEOUT;
        }
        self.received_bytes = received_bytes;
    }

    /// Returns why the stream failed, given the reason that the driver `reported`. A stalled stream looks broken
    /// if the peer's timeout fires first.
    pub(crate) fn failure_cause(&self, reported: StreamEnd, now: Moment) -> StreamEnd {
        let was_stalling = now + STALL_TIMEOUT / 2 > self.stall_deadline;
        if reported == StreamEnd::Broken && was_stalling { StreamEnd::Stalled } else { reported }
    }

    /// Counts a complete message of `len` bytes, and returns how many of them the driver had not reported.
    pub(crate) fn count_message(&mut self, len: usize) -> usize {
        self.message_bytes = self.message_bytes.saturating_add(len);
        let unreported_bytes = self.message_bytes.saturating_sub(self.received_bytes);
        self.received_bytes += unreported_bytes;
        unreported_bytes
    }

    /// Records that a complete message has arrived, and returns the time since the previous message. The
    /// heartbeats in the message may be that much older than their stated age.
    pub(crate) fn on_message(&mut self, now: Moment) -> Duration {
        self.stall_deadline = now + STALL_TIMEOUT;
        let transfer_time = now.since(self.last_message_at);
        self.last_message_at = now;
        transfer_time
    }

    /// Returns whether the stream has exceeded its byte limit or its time limit. The time limit does not
    /// apply while deltas are held back in `over_limit_deltas` to be merged.
    pub(crate) fn is_over_byte_or_time_limit(&self, now: Moment) -> bool {
        self.message_bytes > Streams::MAX_BYTES_PER_STREAM
            || self.over_limit_deltas.is_none() && now.since(self.opened_at) >= MAX_STREAM_DURATION
    }
}

impl InboundStream {
    /// Records that a response of `len` bytes is being sent, and extends the stream's deadline accordingly.
    pub(crate) fn on_response_sent(&mut self, len: usize, now: Moment) {
        if self.first_response_at.is_none() {
            self.first_response_at = Some(now);
            self.close_deadline = now + MAX_STREAM_DURATION;
        }
        self.close_deadline =
            self.close_deadline + Duration::from_millis(len as u64 * 1_000 / MIN_BYTES_PER_SECOND);
    }
}

impl Streams {
    /// The maximum number of concurrent streams that this node accepts.
    const MAX_INBOUND_STREAMS: usize = 16;
    /// The number of received bytes after which an outbound stream is closed. The next stream fetches the
    /// rest.
    pub(crate) const MAX_BYTES_PER_STREAM: usize = 64 << 20;
    /// The maximum number of addresses whose stream failures are remembered. It also limits the number of
    /// fetch backoffs.
    const MAX_BLOCKED_ADDRESSES: usize = 1_024;
    /// The failure score at which an address is blocked for streams. A broken stream scores 1, and a refused
    /// or stalled stream blocks the address at once.
    const FAILURE_SCORE_TO_BLOCK: u32 = 3;

    pub(crate) fn new(config: &Config) -> Self {
        let replica_limits = StateSize { keys: config.max_keys, bytes: config.max_bytes }.times(2);
        Self {
            last_stream_id: 0,
            outbound: BTreeMap::new(),
            inbound: BTreeMap::new(),
            failures_by_address: BTreeMap::new(),
            silent_addresses: BTreeMap::new(),
            fetch_backoffs: BTreeMap::new(),
            reassembler: DeltaReassembler::new(config.max_stream_message_len()),
            encoded_deltas: EncodedDeltaCache::default(),
            held_deltas: HeldDeltas::default(),
            shadows: Shadows::new(replica_limits),
            pinned_replicas: PinnedReplicas::new(replica_limits),
            uploads: Uploads::default(),
            address_block_duration: 30 * config.interval,
        }
    }

    /// Frees what unfinished transfers have left behind. Call it once in each round.
    pub(crate) fn expire(&mut self, cluster: &Cluster, now: Moment) {
        self.shadows.expire(cluster, now);
        self.pinned_replicas.expire(now);
        self.encoded_deltas.expire(now);
        self.uploads.expire(now);
    }

    /// Registers a new outbound stream for `fetch`, and returns its id.
    pub(crate) fn open(
        &mut self,
        fetch: PlannedFetch,
        sync_peer: Option<InitialSyncPeer>,
        is_refetch: bool,
        now: Moment,
    ) -> StreamId {
        let id = self.allocate_stream_id();
        let outbound_stream = OutboundStream {
            fetch,
            sync_peer,
            is_refetch,
            updated_owners: BTreeSet::new(),
            message_bytes: 0,
            received_bytes: 0,
            over_limit_deltas: None,
            is_filling_shadow: false,
            opened_at: now,
            last_message_at: now,
            stall_deadline: now + STALL_TIMEOUT,
        };
        self.outbound.insert(id, outbound_stream);
        id
    }

    /// Registers a stream that a peer has opened, and returns its id. Returns `None` if too many inbound
    /// streams are open.
    pub(crate) fn accept(&mut self, now: Moment) -> Option<StreamId> {
        if self.inbound.len() >= Self::MAX_INBOUND_STREAMS {
            return None;
        }
        let id = self.allocate_stream_id();
        self.inbound.insert(
            id,
            InboundStream { response: None, first_response_at: None, close_deadline: now + STALL_TIMEOUT },
        );
        Some(id)
    }

    pub(crate) fn allocate_stream_id(&mut self) -> StreamId {
        self.last_stream_id += 1;
        StreamId(self.last_stream_id)
    }

    /// Records that bytes were transferred on `stream`, which postpones the stall deadline of an outbound
    /// stream.
    pub(crate) fn record_progress(&mut self, stream: StreamId, now: Moment) {
        if let Some(outbound_stream) = self.outbound.get_mut(&stream) {
            outbound_stream.stall_deadline = now + STALL_TIMEOUT;
        }
    }

    /// Records that a fetch brought nothing, or only state that this node rejects. `fetch_target` is not
    /// fetched again for ten seconds, and each further failure doubles that, up to ten minutes.
    pub(crate) fn back_off_fetch(&mut self, fetch_target: (NodeId, FetchScope), now: Moment) {
        const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
        const MAX_BACKOFF: Duration = Duration::from_secs(600);
        if self.fetch_backoffs.len() >= Self::MAX_BLOCKED_ADDRESSES
            && !self.fetch_backoffs.contains_key(&fetch_target)
        {
            self.fetch_backoffs.pop_first();
        }
        if self.is_fetch_backed_off(fetch_target, now) {
            return; // Concurrent fetches count as one failure.
        }
        let backoff = self
            .fetch_backoffs
            .get(&fetch_target)
            .map_or(INITIAL_BACKOFF, |(_, backoff)| (2 * *backoff).min(MAX_BACKOFF));
        self.fetch_backoffs.insert(fetch_target, (now + backoff, backoff));
    }

    /// Records that an update of `owner` has arrived, which clears the fetch backoffs for that node.
    pub(crate) fn on_owner_updated(&mut self, owner: NodeId) {
        if !self.fetch_backoffs.is_empty() {
            self.fetch_backoffs.remove(&(owner, FetchScope::SingleOwner));
            self.fetch_backoffs.remove(&(owner, FetchScope::AllOwners));
        }
        // The update that a stream was opened for may arrive another way first, and that must not count as a
        // fruitless fetch.
        for outbound_stream in self
            .outbound
            .values_mut()
            .filter(|outbound_stream| outbound_stream.fetch.subjects.contains(&Subject::Owner(owner)))
        {
            outbound_stream.updated_owners.insert(owner);
        }
    }

    /// Returns whether `fetch_target` must not be fetched at `now`, because an earlier fetch brought nothing.
    pub(crate) fn is_fetch_backed_off(&self, fetch_target: (NodeId, FetchScope), now: Moment) -> bool {
        self.fetch_backoffs.get(&fetch_target).is_some_and(|(backoff_end, _)| *backoff_end > now)
    }

    /// Returns the outbound and inbound streams whose deadlines have passed at `now`.
    pub(crate) fn timed_out_streams(&self, now: Moment) -> Vec<StreamId> {
        let outbound = self.outbound.iter().map(|(&id, stream)| (id, stream.stall_deadline));
        let inbound = self.inbound.iter().map(|(&id, stream)| (id, stream.close_deadline));
        outbound.chain(inbound).filter(|(_, deadline)| *deadline <= now).map(|(id, _)| id).collect()
    }

    /// Returns the earliest time at which a stream times out, a request for pieces (datagram-sized
    /// fragments of a large delta) must be repeated, or a held delta is due.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        let outbound = self.outbound.values().map(|stream| stream.stall_deadline);
        let inbound = self.inbound.values().map(|stream| stream.close_deadline);
        outbound
            .chain(inbound)
            .chain(self.reassembler.next_retry_at())
            .chain(self.held_deltas.next_deadline())
            .min()
    }

    /// Records that a stream to `address` has failed. Returns whether the address is now blocked for streams.
    pub(crate) fn record_failure(&mut self, address: SocketAddr, failure: StreamEnd, now: Moment) -> bool {
        let blocked_until = now + self.address_block_duration;
        self.failures_by_address.retain(|_, failures| failures.blocked_until > now);
        if self.failures_by_address.len() >= Self::MAX_BLOCKED_ADDRESSES
            && !self.failures_by_address.contains_key(&address)
        {
            self.failures_by_address.pop_first();
        }
        let failures = self.failures_by_address.entry(address).or_insert(StreamFailures {
            blocked_until,
            failure_score: 0,
            last_failure: failure,
        });
        failures.blocked_until = blocked_until;
        failures.last_failure = failure;
        failures.failure_score += match failure {
            StreamEnd::Refused | StreamEnd::Stalled => Self::FAILURE_SCORE_TO_BLOCK,
            StreamEnd::Broken => 1,
        };
        failures.failure_score >= Self::FAILURE_SCORE_TO_BLOCK
    }

    /// Records that `stream` was closed because it lost a race. A trial is too short for a stall timeout. If the
    /// stream was silent, its address gets pieces as soon as streams to some address are known to fail.
    pub(crate) fn record_defeat(&mut self, stream: &OutboundStream, now: Moment) {
        self.silent_addresses.retain(|_, until| *until > now);
        if stream.received_bytes < MIN_PROGRESS_BYTES {
            self.silent_addresses.insert(stream.fetch.route.address, now + self.address_block_duration);
        }
    }

    pub(crate) fn prefers_pieces(&self, address: SocketAddr, now: Moment) -> bool {
        self.silent_addresses.get(&address).is_some_and(|until| *until > now)
            && self.blocked_addresses(now).next().is_some()
    }

    /// Records that a stream to `address` has succeeded, which clears the failures of that address.
    pub(crate) fn record_success(&mut self, address: SocketAddr) {
        self.failures_by_address.remove(&address);
    }

    /// Records that the node at `address` has restarted, which explains a refused stream.
    pub(crate) fn on_peer_restarted(&mut self, address: SocketAddr) {
        self.failures_by_address
            .retain(|other, failures| *other != address || failures.last_failure != StreamEnd::Refused);
    }

    /// Returns whether `address` is blocked for new streams because of recent failures.
    pub(crate) fn is_blocked(&self, address: SocketAddr, now: Moment) -> bool {
        self.failures_by_address.get(&address).is_some_and(|failures| {
            failures.blocked_until > now && failures.failure_score >= Self::FAILURE_SCORE_TO_BLOCK
        })
    }

    /// Returns the addresses at which streams fail, each with its last failure. If streams to an address
    /// stall, the address stays listed for a while after it is unblocked, because the next attempt takes that
    /// long to fail.
    pub(crate) fn blocked_addresses(&self, now: Moment) -> impl Iterator<Item = (SocketAddr, StreamEnd)> {
        let is_listed = move |failures: &StreamFailures| {
            let retry_grace =
                if failures.last_failure == StreamEnd::Stalled { 2 * STALL_TIMEOUT } else { Duration::ZERO };
            failures.failure_score >= Self::FAILURE_SCORE_TO_BLOCK
                && failures.blocked_until + retry_grace > now
        };
        self.failures_by_address
            .iter()
            .filter(move |(_, failures)| is_listed(failures))
            .map(|(&address, failures)| (address, failures.last_failure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fetch that brings nothing is not repeated for a growing delay. Several concurrent failures count as
    /// one (rule T3 in docs/protocol/transfers.md).
    #[test]
    fn empty_fetches_back_off_for_ten_then_twenty_seconds() {
        let at_seconds = |seconds: i64| Moment::from_micros(seconds * 1_000_000);
        let mut streams = Streams::new(&Config::new("test"));
        let fetch_target = (NodeId(1), FetchScope::SingleOwner);
        for _ in 0..4 {
            streams.back_off_fetch(fetch_target, at_seconds(0));
        }
        assert!(
            streams.is_fetch_backed_off(fetch_target, at_seconds(9))
                && !streams.is_fetch_backed_off(fetch_target, at_seconds(10))
        );
        streams.back_off_fetch(fetch_target, at_seconds(10));
        assert!(
            streams.is_fetch_backed_off(fetch_target, at_seconds(29))
                && !streams.is_fetch_backed_off(fetch_target, at_seconds(30))
        );
        streams.back_off_fetch(fetch_target, at_seconds(30));
        streams.on_owner_updated(NodeId(1));
        assert!(!streams.is_fetch_backed_off(fetch_target, at_seconds(31)), "news of it came");
    }
}
