//! Detects paths that drop large datagrams (MTU black holes), and lowers the datagram size for those peers.
//!
//! Unlike path MTU discovery, this sends no probes. If a peer repeatedly turns out to still lack the same
//! delta or piece, the datagram is assumed to be too large, and the size falls back to 1,200 and then to 512
//! bytes for ten minutes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::delta::Delta;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::{Generation, Version};
use crate::wire::message::{FetchPieces, Sender};
use crate::wire::size;

/// The datagram sizes to fall back to, in bytes: one that every IPv6 network carries, and the smallest that
/// can be configured.
const FALLBACK_MTUS: [usize; 2] = [1_200, 512];
/// The number of consecutive losses of the same data that triggers each of the [`FALLBACK_MTUS`].
const LOSSES_PER_MTU_FALLBACK: [u8; 2] = [2, 5];
/// The maximum number of peers whose paths are tracked.
const MAX_TRACKED_PATHS: usize = 1_024;
/// The time after which a reduced datagram size expires, so that the full size is tried again.
const REDUCED_MTU_LIFETIME: Duration = Duration::from_secs(600);
/// The maximum number of owners whose last delta to a peer is remembered.
const MAX_TRACKED_DELTAS: usize = 8;
/// The maximum number of requests for pieces of a large delta that are remembered per peer. It covers the
/// deltas that a node usually fetches from one peer at a time.
const MAX_TRACKED_PIECE_REQUESTS: usize = 4;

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
    /// The number of messages whose deltas had to be sent again, since one of their size last seemed to arrive.
    consecutive_losses: u8,
    /// The estimated size of the smallest of those messages, in bytes.
    smallest_lost_len: usize,
    /// The reduced datagram size in bytes, and the time at which it expires. `None` if the size was never
    /// reduced.
    reduced_mtu: Option<(usize, Moment)>,
    /// The peer's most recent request for pieces (datagram-sized fragments) of each owner's delta, oldest
    /// first.
    piece_requests: Vec<TrackedPieceRequest>,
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
}

/// A peer's request for pieces (datagram-sized fragments of a large delta), and the number of consecutive
/// times that the peer has repeated it.
#[derive(Debug)]
struct TrackedPieceRequest {
    digest_entry: DigestEntry,
    offset: u32,
    repeat_count: u8,
}

impl PathMtuState {
    /// Infers from `deltas`, which the peer lacks now, what became of the last deltas of the same owners.
    fn judge_earlier_deltas(&mut self, deltas: &[Delta], now: Moment) {
        let mut lost_len = None;
        let mut arrived_len = None;
        // If the peer lacks only other owners, the previous message has presumably arrived.
        let previous_len = self.sent_deltas.last().map_or(0, |sent| sent.message_len);
        for delta in deltas {
            let sent = self.sent_deltas.extract_if(.., |sent| sent.owner == delta.owner).next();
            let Some(sent) = sent.filter(|sent| sent.generation == delta.generation) else { continue };
            // The peer may have received a part of the lost delta from another node.
            if delta.base_version() == sent.base_version || delta.base_version() < sent.through {
                lost_len = lost_len.max(Some(sent.message_len));
            } else {
                arrived_len = arrived_len.max(Some(sent.message_len));
            }
        }
        if let Some(len) = lost_len {
            self.smallest_lost_len =
                if self.consecutive_losses == 0 { len } else { self.smallest_lost_len.min(len) };
            self.consecutive_losses = self.consecutive_losses.saturating_add(1);
            if self.reduce_mtu_if_lossy(len, self.consecutive_losses, now) {
                self.consecutive_losses = 0;
            }
        } else if arrived_len.unwrap_or(previous_len) >= self.smallest_lost_len {
            // A smaller message proves nothing, because it also passes a path that drops the large ones.
            self.consecutive_losses = 0;
        }
    }

    /// Falls back to a smaller datagram size if `consecutive_losses` of datagrams with `datagram_len` bytes
    /// justify that. Returns whether the size was reduced.
    fn reduce_mtu_if_lossy(&mut self, datagram_len: usize, consecutive_losses: u8, now: Moment) -> bool {
        let current_mtu =
            self.reduced_mtu.filter(|(_, expires_at)| *expires_at > now).map_or(usize::MAX, |(mtu, _)| mtu);
        let mut fallbacks = FALLBACK_MTUS.into_iter().zip(LOSSES_PER_MTU_FALLBACK);
        let Some((mtu, _)) = fallbacks.find(|&(mtu, required_losses)| {
            mtu < datagram_len.min(current_mtu) && consecutive_losses >= required_losses
        }) else {
            return false;
        };
        self.reduced_mtu = Some((mtu, now + REDUCED_MTU_LIFETIME));
        true
    }
}

impl PathMtus {
    /// Returns the reduced datagram size for the node `id` in bytes, or `usize::MAX` if its path has no known
    /// limit.
    pub(crate) fn max_datagram_size(&self, id: NodeId, now: Moment) -> usize {
        let reduced_mtu = self.0.get(&id).and_then(|path| path.reduced_mtu);
        reduced_mtu.filter(|(_, expires_at)| *expires_at > now).map_or(usize::MAX, |(mtu, _)| mtu)
    }

    /// Returns the state of the path to `peer`, unless too many are tracked. A restart clears the loss history, because
    /// the peer then asks for the same data again.
    fn path_to(&mut self, peer: Sender) -> Option<&mut PathMtuState> {
        if self.0.len() >= MAX_TRACKED_PATHS && !self.0.contains_key(&peer.id) {
            return None;
        }
        let path = self.0.entry(peer.id).or_default();
        let generation = peer.head.generation;
        if path.generation != generation {
            *path = PathMtuState { generation, reduced_mtu: path.reduced_mtu, ..PathMtuState::default() };
        }
        Some(path)
    }

    /// Records that `deltas` are being sent to `peer`. If one of them overlaps its owner's previous
    /// delta, the earlier message counts as lost. Calls within `min_spacing` of the previous one are ignored,
    /// because that message may still be in transit.
    pub(crate) fn on_deltas_sent(
        &mut self,
        peer: Sender,
        deltas: &[Delta],
        now: Moment,
        min_spacing: Duration,
    ) {
        if deltas.is_empty() {
            return;
        }
        let Some(path) = self.path_to(peer) else { return };
        if now.since(path.last_sent_at) < min_spacing && !path.sent_deltas.is_empty() {
            return;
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
            });
        }
        path.last_sent_at = now;
    }

    /// Records a request for pieces (datagram-sized fragments of a large delta) from `peer`, to be
    /// answered in datagrams of `datagram_len` bytes. A repeated request for the same offset counts as a loss
    /// of that piece.
    pub(crate) fn on_piece_request(
        &mut self,
        peer: Sender,
        new_request: &FetchPieces,
        datagram_len: usize,
        now: Moment,
    ) {
        let Some(path) = self.path_to(peer) else { return };
        let previous_request = path
            .piece_requests
            .extract_if(.., |request| request.digest_entry.id == new_request.line.id)
            .next();
        let repeated_request = previous_request.filter(|request| {
            (request.digest_entry, request.offset) == (new_request.line, new_request.offset)
        });
        let mut repeat_count = repeated_request.map_or(0, |request| request.repeat_count.saturating_add(1));
        if path.reduce_mtu_if_lossy(datagram_len, repeat_count, now) {
            repeat_count = 0;
        }
        if path.piece_requests.len() == MAX_TRACKED_PIECE_REQUESTS {
            path.piece_requests.remove(0);
        }
        path.piece_requests.push(TrackedPieceRequest {
            digest_entry: new_request.line,
            offset: new_request.offset,
            repeat_count,
        });
    }

    /// Returns the nodes whose datagram size is currently reduced below `configured_size`, each with its
    /// reduced size.
    pub(crate) fn reduced_mtus(
        &self,
        configured_size: usize,
        now: Moment,
    ) -> impl Iterator<Item = (NodeId, usize)> {
        let active_mtu = move |(id, path): (&NodeId, &PathMtuState)| {
            Some((*id, path.reduced_mtu.filter(|(_, expires_at)| *expires_at > now)?.0))
        };
        self.0.iter().filter_map(active_mtu).filter(move |(_, mtu)| *mtu < configured_size)
    }

    /// Removes the path state of the forgotten node `id`.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.0.remove(&id);
    }
}
