//! Detects paths that drop large datagrams (MTU black holes), and lowers the datagram size for those peers.
//!
//! Unlike path MTU discovery, this sends no padded probes. If a peer repeatedly turns out to still lack the same
//! delta or piece, the datagram is assumed to be too large, and the size falls back to 1,200 and then to 512
//! bytes for ten minutes.
//!
//! An outage in one direction causes the same repetition. The last attempts are therefore accompanied by a SYN,
//! and the size is only blamed if the peer answers those. Otherwise the reduction is a precaution, which ends
//! with the peer's next answer.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};
use crate::wire::message::{FetchPieces, Sender};
use crate::wire::size;

/// The datagram sizes to fall back to: one that every IPv6 network carries, and the smallest that can be
/// configured.
const FALLBACKS: [Fallback; 2] = [
    Fallback { mtu: 1_200, losses: 2, selective_losses: 1 },
    Fallback { mtu: 512, losses: 5, selective_losses: 2 },
];
/// For how long a peer can keep asking for a delta only because that is still queued on a slow link.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(200);
/// The maximum number of peers whose paths are tracked.
const MAX_TRACKED_PATHS: usize = 1_024;
/// The time after which a reduced datagram size expires, so that the full size is tried again.
const REDUCED_MTU_LIFETIME: Duration = Duration::from_secs(600);
/// The maximum number of owners whose last delta to a peer is remembered.
const MAX_TRACKED_DELTAS: usize = 8;
/// The maximum number of requests for pieces of a large delta that are remembered per peer. It covers the
/// deltas that a node usually fetches from one peer at a time.
const MAX_TRACKED_PIECE_REQUESTS: usize = 4;

/// A smaller datagram size, and the [`LossSeries`] that leads to it.
struct Fallback {
    mtu: usize,
    /// The number of losses that reduces the size.
    losses: u8,
    /// How many of them must be selective for the size to be blamed.
    selective_losses: u8,
}

/// The loss history and reduced datagram size for each peer that was sent deltas or pieces (datagram-sized
/// fragments of a large delta).
#[derive(Debug, Default)]
pub(crate) struct PathMtus(BTreeMap<NodeId, PathMtuState>);

#[derive(Debug, Default)]
struct PathMtuState {
    /// The incarnation of the peer that the loss history is about.
    generation: Generation,
    /// The last delta of each owner that was sent to the peer, oldest first.
    sent_deltas: Vec<SentDelta>,
    /// When the latest of `sent_deltas` was sent.
    last_sent_at: Moment,
    /// When the latest SYN that the peer has answered was sent. Small datagrams reached the peer at that time.
    last_reached_at: Moment,
    /// The messages whose deltas had to be sent again, since one of their size last seemed to arrive.
    losses: LossSeries,
    /// The estimated size of the smallest of those messages, in bytes.
    smallest_lost_len: usize,
    /// The reduced datagram size in bytes, and the time at which it expires. `None` if the size was never
    /// reduced.
    reduced_mtu: Option<(usize, Moment)>,
    /// The same for losses that may be due to an outage. It is not reported.
    provisional_mtu: Option<(usize, Moment)>,
    /// When the latest `provisional_mtu` would have expired, had the peer not answered.
    provisional_until: Moment,
    /// The peer's most recent request for pieces (datagram-sized fragments) of each owner's delta, oldest
    /// first.
    piece_requests: Vec<TrackedPieceRequest>,
}

/// When a datagram was sent, and when the last answered SYN up to that time was sent.
#[derive(Debug, Clone, Copy)]
struct Transmission {
    sent_at: Moment,
    last_reached_at: Moment,
}

/// Consecutive losses of datagrams.
#[derive(Debug, Clone, Copy, Default)]
struct LossSeries {
    count: u8,
    /// The number of losses that were no outage, because a SYN had reached the peer since the previous loss.
    selective_count: u8,
    first_sent_at: Moment,
    last_sent_at: Moment,
}

impl LossSeries {
    fn record_loss(&mut self, lost: Transmission) {
        if self.count == 0 {
            self.first_sent_at = lost.sent_at;
        } else if lost.last_reached_at > self.last_sent_at {
            self.selective_count = self.selective_count.saturating_add(1);
        }
        self.count = self.count.saturating_add(1);
        self.last_sent_at = lost.sent_at;
    }

    /// Returns whether the next datagram, of `datagram_len` bytes, is among the last before a fallback.
    fn needs_syn(self, datagram_len: usize) -> bool {
        let fallback = FALLBACKS.iter().find(|fallback| fallback.mtu < datagram_len);
        fallback.is_some_and(|fallback| self.count >= fallback.losses - fallback.selective_losses)
    }
}

#[derive(Debug)]
struct SentDelta {
    owner: NodeId,
    generation: Generation,
    base_version: Version,
    /// The version that the peer has once the delta has arrived.
    through: Version,
    /// The estimated size of the message that carried the delta, in bytes.
    message_len: usize,
    transmission: Transmission,
}

/// A peer's request for pieces (datagram-sized fragments of a large delta), and the responses that
/// were lost, as the peer's repetitions of the request show.
#[derive(Debug)]
struct TrackedPieceRequest {
    digest_entry: DigestEntry,
    offset: u32,
    response: Transmission,
    losses: LossSeries,
}

/// Returns the size of a reduction that has not expired, or else `usize::MAX`.
fn active_mtu(reduction: Option<(usize, Moment)>, now: Moment) -> usize {
    reduction.filter(|(_, expires_at)| *expires_at > now).map_or(usize::MAX, |(mtu, _)| mtu)
}

impl PathMtuState {
    /// Infers from `deltas`, which the peer lacks now, what became of the last deltas of the same owners.
    fn judge_earlier_deltas(&mut self, deltas: &[Delta], now: Moment) {
        let mut lost = Vec::new();
        let mut arrived_len = None;
        // If the peer lacks only other owners, the previous message has presumably arrived.
        let previous_len = self.sent_deltas.last().map_or(0, |sent| sent.message_len);
        for delta in deltas {
            let sent = self.sent_deltas.extract_if(.., |sent| sent.owner == delta.owner).next();
            let Some(sent) = sent.filter(|sent| sent.generation == delta.generation) else { continue };
            // The peer may have received a part of the lost delta from another node.
            if delta.base_version() == sent.base_version || delta.base_version() < sent.through {
                lost.push(sent);
            } else {
                arrived_len = arrived_len.max(Some(sent.message_len));
            }
        }
        if let Some(sent) = lost.iter().max_by_key(|sent| (sent.message_len, sent.transmission.sent_at)) {
            let len = sent.message_len;
            self.smallest_lost_len =
                if self.losses.count == 0 { len } else { self.smallest_lost_len.min(len) };
            self.losses.record_loss(sent.transmission);
            if self.reduce_mtu_if_lossy(len, self.losses, now) {
                self.losses = LossSeries::default();
            }
        } else if arrived_len.unwrap_or(previous_len) >= self.smallest_lost_len {
            // A smaller message proves nothing, because it also passes a path that drops the large ones.
            self.losses = LossSeries::default();
        }
    }

    /// Falls back to a smaller datagram size if `losses` of datagrams with `datagram_len` bytes justify that.
    /// Returns whether the size was reduced.
    fn reduce_mtu_if_lossy(&mut self, datagram_len: usize, losses: LossSeries, now: Moment) -> bool {
        let max_len = datagram_len.min(self.current_mtu(now));
        let Some(fallback) =
            FALLBACKS.iter().find(|fallback| fallback.mtu < max_len && losses.count >= fallback.losses)
        else {
            return false;
        };
        let reduction = Some((fallback.mtu, now + REDUCED_MTU_LIFETIME));
        if losses.selective_count >= fallback.selective_losses {
            self.reduced_mtu = reduction;
        } else {
            self.provisional_mtu = reduction;
            self.provisional_until = now + REDUCED_MTU_LIFETIME;
        }
        true
    }

    fn current_mtu(&self, now: Moment) -> usize {
        active_mtu(self.reduced_mtu, now).min(active_mtu(self.provisional_mtu, now))
    }
}

impl PathMtus {
    /// Returns the reduced datagram size for the node `id` in bytes, or `usize::MAX` if its path has no known
    /// limit.
    pub(crate) fn max_datagram_size(&self, id: NodeId, now: Moment) -> usize {
        self.0.get(&id).map_or(usize::MAX, |path| path.current_mtu(now))
    }

    /// Records that the node `id` has answered a SYN that was sent at `sent_at`.
    pub(crate) fn on_syn_answered(&mut self, id: NodeId, sent_at: Moment) {
        let Some(path) = self.0.get_mut(&id) else { return };
        path.provisional_mtu = None;
        path.last_reached_at = path.last_reached_at.max(sent_at);
        let deltas = path.sent_deltas.iter_mut().map(|sent| &mut sent.transmission);
        let pieces = path.piece_requests.iter_mut().map(|request| &mut request.response);
        for transmission in deltas.chain(pieces).filter(|transmission| transmission.sent_at >= sent_at) {
            transmission.last_reached_at = transmission.last_reached_at.max(sent_at);
        }
    }

    /// Returns the state of the path to `peer`, unless too many are tracked. A restart clears the loss history, because
    /// the peer then asks for the same data again.
    fn path_to(&mut self, peer: Sender) -> Option<&mut PathMtuState> {
        if self.0.len() >= MAX_TRACKED_PATHS && !self.0.contains_key(&peer.id) {
            return None;
        }
        let path = self.0.entry(peer.id).or_default();
        let generation = peer.heartbeat.generation;
        if path.generation != generation {
            *path = PathMtuState { generation, reduced_mtu: path.reduced_mtu, ..PathMtuState::default() };
        }
        Some(path)
    }

    /// Records that `deltas` are being sent to `peer`. If one of them overlaps its owner's previous
    /// delta, the earlier message counts as lost. Calls within `min_spacing` of the previous one are ignored,
    /// because that message may still be in transit. Returns whether a SYN should accompany the deltas.
    pub(crate) fn on_deltas_sent(
        &mut self,
        peer: Sender,
        deltas: &[Delta],
        now: Moment,
        min_spacing: Duration,
    ) -> bool {
        if deltas.is_empty() {
            return false;
        }
        let Some(path) = self.path_to(peer) else { return false };
        if now.since(path.last_sent_at) < min_spacing && !path.sent_deltas.is_empty() {
            return false;
        }
        path.judge_earlier_deltas(deltas, now);
        let message_len = size::MESSAGE_OVERHEAD + deltas.iter().map(size::delta_len).sum::<usize>();
        for delta in deltas.iter().take(MAX_TRACKED_DELTAS) {
            if path.sent_deltas.len() == MAX_TRACKED_DELTAS {
                path.sent_deltas.remove(0);
            }
            path.sent_deltas.push(SentDelta {
                owner: delta.owner,
                generation: delta.generation,
                base_version: delta.base_version(),
                through: delta.through,
                message_len,
                transmission: Transmission { sent_at: now, last_reached_at: path.last_reached_at },
            });
        }
        path.last_sent_at = now;
        // A short series may be mere queueing, which a SYN would worsen. It is examined only if it recurs, or if it
        // leads to the first fallback, whose two losses leave no time to wait.
        let may_be_queued = message_len <= FALLBACKS[0].mtu
            && path.provisional_until <= now
            && now.since(path.losses.first_sent_at) < MAX_QUEUE_DELAY;
        path.losses.needs_syn(message_len) && !may_be_queued
    }

    /// Records a request for pieces (datagram-sized fragments of a large delta) from `peer`, to be
    /// answered in datagrams of `datagram_len` bytes. A repeated request for the same offset counts as a loss
    /// of that piece. Returns whether a SYN should accompany the pieces.
    pub(crate) fn on_piece_request(
        &mut self,
        peer: Sender,
        new_request: &FetchPieces,
        datagram_len: usize,
        now: Moment,
    ) -> bool {
        let Some(path) = self.path_to(peer) else { return false };
        let previous_request = path
            .piece_requests
            .extract_if(.., |request| request.digest_entry.id == new_request.digest_entry.id)
            .next();
        let repeated_request = previous_request.filter(|request| {
            (request.digest_entry, request.offset) == (new_request.digest_entry, new_request.offset)
        });
        let mut losses = LossSeries::default();
        if let Some(request) = repeated_request {
            losses = request.losses;
            losses.record_loss(request.response);
        }
        if path.reduce_mtu_if_lossy(datagram_len, losses, now) {
            losses = LossSeries::default();
        }
        if path.piece_requests.len() == MAX_TRACKED_PIECE_REQUESTS {
            path.piece_requests.remove(0);
        }
        path.piece_requests.push(TrackedPieceRequest {
            digest_entry: new_request.digest_entry,
            offset: new_request.offset,
            response: Transmission { sent_at: now, last_reached_at: path.last_reached_at },
            losses,
        });
        losses.needs_syn(datagram_len)
    }

    /// Returns the nodes whose paths are known to drop datagrams of `configured_size`, each with its reduced
    /// size.
    pub(crate) fn reduced_mtus(
        &self,
        configured_size: usize,
        now: Moment,
    ) -> impl Iterator<Item = (NodeId, usize)> {
        let mtus = self.0.iter().map(move |(id, path)| (*id, active_mtu(path.reduced_mtu, now)));
        mtus.filter(move |(_, mtu)| *mtu < configured_size)
    }

    /// Removes the path state of the forgotten node `id`.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.0.remove(&id);
    }
}
